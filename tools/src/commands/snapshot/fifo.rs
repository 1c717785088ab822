//! Opens the FIFO between `import --ask` and `export --only`.
//!
//! Opening a FIFO blocks until its other end is opened, which never happens if that command has failed. The two commands also
//! share a pipe, which shows when the other has exited.

use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use crashcheck_console::escape::word;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLLS_UNTIL_NOTICE: u64 = 60;

/// Calls `open`, unless the path is a FIFO and the command `other`, at the far end of `pipe`, exits first.
pub(super) fn open_unless_abandoned<T: Send + 'static>(
    path: &Path,
    open: fn(&Path) -> T,
    pipe: Option<impl AsFd>,
    other: &str,
) -> Option<T> {
    let (sender, opened) = channel();
    let owned = path.to_owned();
    let is_fifo = path.metadata().is_ok_and(|found| found.file_type().is_fifo());
    if !is_fifo || thread::Builder::new().spawn(move || drop(sender.send(open(&owned)))).is_err() {
        return Some(open(path));
    }
    let mut polls = 0;
    loop {
        if let Ok(result) = opened.recv_timeout(POLL_INTERVAL) {
            return Some(result);
        } else if pipe.as_ref().is_some_and(is_closed) {
            return None;
        }
        polls += 1;
        if polls == POLLS_UNTIL_NOTICE {
            eprintln!(
                "seawall: waiting for `seawall snapshot {other} {}`",
                word(&path.display().to_string())
            );
        }
    }
}

/// Whether the far end is closed, and nothing is left to read.
fn is_closed(pipe: &impl AsFd) -> bool {
    let mut watched = [PollFd::new(pipe, PollFlags::IN)];
    let events = poll(&mut watched, Some(&Timespec::default())).map(|_| watched[0].revents());
    events.is_ok_and(|events| !events.is_empty() && !events.contains(PollFlags::IN))
}
