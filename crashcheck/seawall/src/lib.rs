//! The engine as the checker's first subject.
//!
//! I own nothing but the order of the parts: [`oracle`] says what a store must hold, [`step`] and
//! [`generate`] which sequences are run, [`execute`] (with [`observe`] and the errors of `faults`) runs
//! one on the real engine, [`subject`] recovers a crash state of it, [`judge`] asks every property, and
//! [`campaign`] does that for a budget and signs a [`certificate`]. [`planted`] and [`mutants`] show that
//! all of it finds bugs; [`replicas`] damages several stores that heal each other, and [`amnesia`] loses some;
//! [`media`] and [`flip`]
//! damage what [`truth`] still proves, and [`misread`] damages a read alone; [`kill`] kills a real process on a real directory; [`reader`] asks a
//! second reader of the format about the same bytes; [`spec`] writes traces for the specification. What goes through
//! numbered cases does so by [`tally`]. [`mirror`] tries a store in two directories.
//! [`scenario`] combines features at random, with long-lived handles and cost bounds.

/// Declares an enum from a table: each value with what is known of it.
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
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            pub(crate) fn known(self) -> $known {
                match self { $(Self::$name => $value,)* }
            }
        }
    };
}

pub mod amnesia;
pub mod backup;
pub mod calls;
pub mod campaign;
pub mod certificate;
pub mod cli;
pub mod execute;
pub mod flip;
pub mod generate;
pub mod judge;
pub mod kept;
pub mod kill;
pub mod media;
pub mod mirror;
pub mod misread;
pub mod mutants;
pub mod observe;
pub mod oracle;
pub mod planted;
pub mod reader;
pub mod replicas;
pub mod scenario;
pub mod scoreboard;
pub mod spec;
pub mod step;
pub mod subject;
pub mod swept;
pub mod tally;
pub mod transfer;
pub mod truth;

use std::any::Any;
use std::cell::Cell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Once, mpsc};
use std::time::Duration;

thread_local! {
    static QUIET: Cell<u32> = const { Cell::new(0) };
}

/// The texts of several things, with a separator between them.
pub fn list<T>(all: impl IntoIterator<Item = T>, separator: &str, one: impl Fn(T) -> String) -> String {
    all.into_iter().map(one).collect::<Vec<_>>().join(separator)
}

/// A number for a value; equal for equal values, in one build.
pub fn number_of(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The result of `f`, or what its panic said, which is not printed: whoever asks tells of it.
///
/// # Errors
/// If it panics.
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

/// The result of `f`, from a thread of its own. One that takes longer is left to itself: it waits for something that will
/// not come.
///
/// # Errors
/// If it panics or takes longer than `limit`.
pub fn within<T: Send + 'static>(
    limit: Duration,
    f: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let (sender, result) = mpsc::channel();
    // Nobody listens any more if it took too long.
    std::thread::spawn(move || drop(sender.send(quiet_result(f))));
    match result.recv_timeout(limit) {
        Ok(result) => result.map_err(|panic| format!("a panic: {panic}")),
        Err(_) => Err(format!("no answer within {limit:?}")),
    }
}
