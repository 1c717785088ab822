//! Turns a panic or a hang of the code under test into an error.

use std::any::Any;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Once, mpsc};
use std::time::Duration;

thread_local! {
    static QUIET: Cell<u32> = const { Cell::new(0) };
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
