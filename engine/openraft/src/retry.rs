//! Retries of temporary errors.
//!
//! openraft stops a group at the first storage error, so the adapter waits out errors that can go away by themselves.
//! Only calls that changed nothing are retried. A failed write or fsync poisons the engine and is never retried.

use std::io;
use std::time::Duration;

use seawall::replica::supervised::{is_driven_by_caller, raw};
use seawall::vfs::{OutOfDescriptors, Vfs};
use seawall::{Engine, Error, SnapshotFault};

/// How long a call waits for a free file descriptor.
const DESCRIPTOR_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a write waits for disk space. It is short because the group answers nothing meanwhile, not even a vote request.
const SPACE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a read is retried after any other error of the operating system.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const FIRST_DELAY: Duration = Duration::from_millis(1);
const LONGEST_DELAY: Duration = Duration::from_millis(100);

/// For how long a call that failed with `error` is worth retrying.
fn timeout(error: &io::Error) -> Duration {
    let of_snapshot = |fault: &SnapshotFault| match fault {
        SnapshotFault::Unreadable { descriptors: Some(_), .. } => DESCRIPTOR_TIMEOUT,
        _ => Duration::ZERO,
    };
    let Some(source) = error.get_ref() else { return Duration::ZERO };
    match source.downcast_ref() {
        Some(Error::OutOfDescriptors { .. }) => DESCRIPTOR_TIMEOUT,
        Some(Error::NoSpace { .. }) => SPACE_TIMEOUT,
        Some(Error::Io { doing: "read" | "open", .. }) => READ_TIMEOUT,
        _ if OutOfDescriptors::carried(error).is_some() => DESCRIPTOR_TIMEOUT,
        _ => source.downcast_ref().map_or(Duration::ZERO, of_snapshot),
    }
}

/// Exponential backoff for one call.
#[derive(Default)]
pub(crate) struct Backoff {
    waited: Duration,
}

impl Backoff {
    fn next_delay(&mut self, error: io::Error) -> io::Result<Duration> {
        if self.waited >= timeout(&error) {
            return Err(error);
        }
        let delay = self.waited.clamp(FIRST_DELAY, LONGEST_DELAY);
        self.waited += delay;
        Ok(delay)
    }

    /// Sleeps until the next attempt. Returns `error` if it is permanent or has lasted too long.
    pub(crate) async fn wait(&mut self, error: io::Error) -> io::Result<()> {
        tokio::time::sleep(self.next_delay(error)?).await;
        Ok(())
    }
}

/// Calls `attempt` until it succeeds or its error is not worth another retry.
pub(crate) async fn retry<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut backoff = Backoff::default();
    loop {
        let error = match attempt() {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        backoff.wait(error).await?;
    }
}

/// Like [`retry`], for the adapter's blocking calls.
pub(crate) fn retry_blocking<T, V: Vfs>(
    engine: &Engine<V>,
    mut attempt: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let mut backoff = Backoff::default();
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            // Such a store has no thread that could free space meanwhile.
            Err(error) if error.kind() == io::ErrorKind::StorageFull && is_driven_by_caller(raw(engine)) => {
                return Err(error);
            }
            Err(error) => std::thread::sleep(backoff.next_delay(error)?),
        }
    }
}
