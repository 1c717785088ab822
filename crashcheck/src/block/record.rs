//! Sets up and tears down one block-level recording: the image, the FUSE server, the loop device and the mount.

use std::fs::File;
use std::io::{BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};

use anyhow::Context;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use crate::block::disk::Disk;
use crate::block::fs::FileSystem;
use crate::block::log::{self, Entry};
use crate::block::mounts::{DEVICE, MOUNTED, Mounts, file, is_free, unmount};
use crate::block::present::Loop;
use crate::block::server::{DISK, FIFOS, IMAGE, LOG, SERVER, SLOW};
use crate::block::tools::AMPLE;

/// A run that is being recorded.
#[derive(Debug)]
pub struct Recording {
    fs: FileSystem,
    server: Child,
    /// Closing this stops the server.
    _input: ChildStdin,
    on: Loop,
    marks: File,
}

impl Recording {
    /// Mounts `base` on a device that records.
    ///
    /// # Errors
    /// If it cannot.
    pub fn start(
        _: &Mounts,
        base: &Disk,
        fs: FileSystem,
        options: &str,
        max_log: u64,
    ) -> anyhow::Result<Self> {
        base.store_at(&file(IMAGE))?;
        for fifo in FIFOS.map(file).iter().filter(|fifo| !fifo.exists()) {
            mkfifo(fifo, Mode::from_bits_truncate(0o600)).context("a FIFO")?;
        }
        let mut server = Command::new("/proc/self/exe")
            .args([SERVER, &max_log.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("the recording device")?;
        let input = server.stdin.take().expect("it is piped");
        let out = server.stdout.as_mut().expect("it is piped");
        out.read_exact(&mut [0]).context("the recording device did not start")?;
        let marks = writer(FIFOS[0])?;
        let on = Loop::mount(&Path::new(DEVICE).join(DISK), fs, options, AMPLE)?;
        Ok(Self { fs, server, _input: input, on, marks })
    }

    /// Adds a mark to the log, before all later requests.
    ///
    /// # Errors
    /// If the recording device is gone.
    pub fn mark(&mut self, text: &str) -> anyhow::Result<()> {
        self.marks.write_all(format!("{text}\n").as_bytes()).context("the recording device is gone")
    }

    /// Lets the device's next write take some milliseconds.
    pub(crate) fn slow_down(&mut self) -> anyhow::Result<()> {
        self.mark(SLOW)
    }

    /// The two outputs that a workload writes to: acknowledgements are marks, the rest goes to standard error.
    ///
    /// # Errors
    /// If the recording device is gone.
    pub fn outputs(&self) -> anyhow::Result<[File; 2]> {
        Ok([writer(FIFOS[1])?, writer(FIFOS[2])?])
    }

    /// Unmounts, takes the device down, and gives back the log.
    ///
    /// # Errors
    /// If something still uses the file system, or the recording device failed.
    pub fn finish(self) -> anyhow::Result<Vec<Entry>> {
        let Self { fs, mut server, _input, on, marks } = self;
        let quiet = unmount(MOUNTED).context("unmounting what was recorded")? && is_free(&on.device);
        fs.forget(&on.device)?;
        drop((on, marks));
        let gone = unmount(DEVICE).context("unmounting the recording device")?;
        anyhow::ensure!(quiet && gone, "something still uses the file system after the workload's end");
        let status = server.wait()?;
        anyhow::ensure!(status.success(), "the recording device failed: {status}");
        log::read(&mut BufReader::new(File::open(file(LOG))?))
    }
}

fn writer(fifo: &str) -> anyhow::Result<File> {
    File::options().write(true).open(file(fifo)).context("a FIFO")
}
