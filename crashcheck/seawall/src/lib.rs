//! Crash and fault-injection testing of the seawall engine, built on `crashcheck-core`.
//!
//! A [`campaign`] is the main loop. It takes sequences of [`step`]s from [`generate`], runs each on the real engine
//! ([`execute`]), recovers every crash state ([`subject`]), and checks the result ([`observe`], [`judge`]) against an
//! in-memory model ([`oracle`]). [`certificate`] reports what was covered. Tests write their sequences as typed [`op`]s.
//!
//! - Corruption: [`media`], [`availability`], [`flip`], [`misread`] and [`replicas`].
//! - Individual features: [`mirror`], [`backup`], [`transfer`] and node [`replacement`].
//! - Real processes and directories: [`kill`].
//! - Independent checks: a second [`reader`] of the format, and traces for the TLA+ [`spec`].
//! - Tests of the checker itself: [`inject`] injects bugs, and [`mutants`] shows that they are caught.

/// Declares an enum with a constant value attached to each variant.
#[macro_export]
macro_rules! table {
    ($(#[$about:meta])* $vis:vis enum $enum:ident: $known:ty {
        $($(#[$doc:meta])* $name:ident = $value:expr,)*
    }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        $vis enum $enum {
            $($(#[$doc])* $name,)*
        }

        impl $enum {
            /// Every variant, in declaration order.
            $vis const ALL: &[Self] = &[$(Self::$name,)*];

            pub(crate) fn known(self) -> $known {
                match self { $(Self::$name => $value,)* }
            }
        }
    };
}

mod agreement;
pub mod audit;
pub mod availability;
pub mod backup;
pub mod calls;
pub mod campaign;
pub mod certificate;
pub mod cli;
pub mod execute;
pub mod flip;
pub mod generate;
pub mod inject;
pub mod judge;
pub mod kill;
pub mod media;
pub mod mirror;
pub mod misread;
pub mod mutants;
pub mod op;
pub mod reader;
pub mod replacement;
pub mod replicas;
pub mod scoreboard;
pub mod spec;
pub mod step;
pub mod subject;
pub mod tally;
pub mod temp_dir;
pub mod transfer;
pub mod watermarks;

pub use seawall_testkit::{model as oracle, observe};

// The released names of these modules.
#[doc(hidden)]
pub use {audit as kept, replacement as amnesia, temp_dir as swept, watermarks as truth};

/// The released names of [`inject`] and its types.
#[deprecated(note = "use `inject`")]
pub mod planted {
    pub use crate::inject::*;
    pub use crate::inject::{FaultyFile as PlantedFile, FaultyVfs as PlantedVfs, Reresolve as Anew};
}

use std::any::Any;
use std::cell::Cell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Once, mpsc};
use std::time::Duration;

thread_local! {
    static QUIET: Cell<u32> = const { Cell::new(0) };
}

/// Formats each item and joins the results with a separator.
pub fn list<T>(all: impl IntoIterator<Item = T>, separator: &str, one: impl Fn(T) -> String) -> String {
    all.into_iter().map(one).collect::<Vec<_>>().join(separator)
}

/// Hashes a value. The result is stable only within one build.
pub fn number_of(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Runs `f` and catches a panic without printing it.
///
/// # Errors
/// Returns the panic message.
pub fn quiet_result<T>(f: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if QUIET.get() == 0 {
                print(info);
            }
        }));
    });
    QUIET.set(QUIET.get() + 1);
    let result = catch_unwind(AssertUnwindSafe(f));
    QUIET.set(QUIET.get() - 1);
    result.map_err(|cause: Box<dyn Any + Send>| {
        let text = cause.downcast_ref::<String>().map(String::as_str);
        text.or_else(|| cause.downcast_ref::<&str>().copied()).unwrap_or("no message").to_owned()
    })
}

/// Runs `f` on a new thread with a timeout. A thread that times out is assumed to be stuck and is leaked.
///
/// # Errors
/// If it panics or takes longer than `limit`.
pub fn within<T: Send + 'static>(
    limit: Duration,
    f: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let (sender, result) = mpsc::channel();
    // The receiver is gone after a timeout.
    std::thread::spawn(move || drop(sender.send(quiet_result(f))));
    match result.recv_timeout(limit) {
        Ok(result) => result.map_err(|panic| format!("a panic: {panic}")),
        Err(_) => Err(format!("timed out after {limit:?}")),
    }
}
