//! A neighbour on the same file system, which writes and syncs large files as a state machine does.
//!
//! It keeps a fixed pace, so that every engine meets the same load.

use std::io::{self, Write};
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const FILE_MIB: u64 = 16;
const PERIOD: Duration = Duration::from_millis(250);
pub(crate) const DESCRIPTION: &str =
    "A neighbour wrote and synced a new 16 MiB file four times a second, on the same file system.";

/// The neighbour's thread, which ends when this is dropped.
pub(crate) struct Neighbour {
    running: Sender<()>,
    thread: JoinHandle<io::Result<u64>>,
}

impl Neighbour {
    pub(crate) fn start(dir: &Path) -> Self {
        let ((running, stopped), dir) = (channel(), dir.to_owned());
        let thread = std::thread::spawn(move || {
            let (block, mut written, mut previous) = (vec![7; 1 << 20], 0, None);
            loop {
                let (begun, mut file) = (Instant::now(), tempfile::tempfile_in(&dir)?);
                (0..FILE_MIB).try_for_each(|_| file.write_all(&block))?;
                file.sync_all()?;
                written += FILE_MIB << 20;
                // Closing the previous file deletes it.
                drop(previous.replace(file));
                if stopped.recv_timeout(PERIOD.saturating_sub(begun.elapsed()))
                    != Err(RecvTimeoutError::Timeout)
                {
                    return Ok(written);
                }
            }
        });
        Self { running, thread }
    }

    /// Waits for the current file, and returns the bytes that were written.
    pub(crate) fn stop(self) -> io::Result<u64> {
        drop(self.running);
        self.thread.join().expect("the neighbour does not panic")
    }
}
