//! The simulated disk with the signatures of release 948f855.
//!
//! It wraps [`crashcheck_core::disk`], in which `Disk::list` reads one directory and `File::len` can fail.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Deref;

use crashcheck_core::choices::Bounds;
use crashcheck_core::disk as current;
pub use crashcheck_core::disk::{Recording, Report, bounds};

/// A disk in memory. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Disk(current::Disk);

/// An open file.
#[derive(Debug)]
pub struct File(current::File);

impl Deref for Disk {
    type Target = current::Disk;

    fn deref(&self) -> &current::Disk {
        &self.0
    }
}

impl Disk {
    /// An independent disk with the same files.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self(self.0.copy())
    }

    /// Creates an empty directory.
    ///
    /// # Errors
    /// If its parent does not exist, or the name is taken: `IsADirectory` if by a directory.
    pub fn create_dir(&self, path: &str) -> io::Result<()> {
        if self.0.list(path).is_ok() {
            return Err(io::Error::new(io::ErrorKind::IsADirectory, path));
        }
        self.0.create_dir(path)
    }

    /// Creates a file, or truncates an existing one.
    ///
    /// # Errors
    /// If its directory does not exist.
    pub fn create(&self, path: &str) -> io::Result<File> {
        self.0.create(path).map(File)
    }

    /// Opens a file for reading and writing.
    ///
    /// # Errors
    /// If it does not exist.
    pub fn open(&self, path: &str) -> io::Result<File> {
        self.0.open(path).map(File)
    }

    /// The paths of all files and directories, in ascending order.
    #[must_use]
    pub fn list(&self) -> Vec<String> {
        let image = self.0.image();
        let mut paths: Vec<String> = image.files.into_keys().chain(image.dirs).collect();
        paths.sort();
        paths
    }
}

impl Deref for File {
    type Target = current::File;

    fn deref(&self) -> &current::File {
        &self.0
    }
}

#[expect(clippy::len_without_is_empty, reason = "as std::fs::Metadata")]
impl File {
    /// The length in bytes.
    ///
    /// # Panics
    /// If a fault is injected into this call.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.0.len().expect("no fault is injected")
    }
}

impl Read for File {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for File {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Seek for File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.0.seek(to)
    }
}

/// Runs a store on an empty disk.
///
/// # Errors
/// The error of `run`.
pub fn record<E>(run: impl FnOnce(&Disk) -> Result<(), E>) -> Result<Recording, E> {
    current::record(|disk| run(&Disk(disk.clone())))
}

/// Checks every crash state of a recording: see [`crashcheck_core::disk::explore`].
pub fn explore(
    recording: &Recording,
    check: impl Fn(&Disk, &[String]) -> Result<(), String> + Sync,
) -> Report {
    explore_within(recording, &bounds(), check)
}

/// Like [`explore`], within other bounds.
pub fn explore_within(
    recording: &Recording,
    bounds: &Bounds,
    check: impl Fn(&Disk, &[String]) -> Result<(), String> + Sync,
) -> Report {
    current::explore_within(recording, bounds, |disk, acks| check(&Disk(disk.clone()), acks))
}
