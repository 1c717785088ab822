//! Times writes and syncs on temporary files, which are unnamed where the file system allows it.
//!
//! Each measurement stops after one second or [`MOST`] writes.

use std::fmt;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::fs::OFlags;
use serde::Serialize;

use super::place::{Disks, Place};

/// The default write alignment of a store.
pub(super) const PAGE: usize = 4096;
const SECTOR: usize = 512;
const MOST: usize = 200;
const LONGEST: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize)]
pub(super) struct Trial {
    /// Sequential 4096-byte writes, each followed by a sync.
    pub(super) syncs: Latency,
    /// The change in the disks' counters during `syncs`.
    pub(super) wrote: Disks,
    /// Like `syncs`, with 512-byte writes.
    pub(super) sectors: Latency,
    /// Writes with `O_DIRECT` and `O_DSYNC`; `None` if they fail.
    pub(super) direct: Option<Latency>,
    /// Like `syncs`, while another thread writes and syncs 1 MiB blocks.
    pub(super) crowded: Latency,
    pub(super) lock: Lock,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Latency {
    pub(super) count: u64,
    pub(super) median: Duration,
    pub(super) p99: Duration,
}

/// The result of locking a file twice through different file handles.
#[derive(Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Lock {
    Works,
    Shared,
    Refused(String),
}

impl fmt::Display for Latency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |time: Duration| time.as_secs_f64() * 1000.0;
        write!(f, "median {:.2} ms, p99 {:.2} ms", ms(self.median), ms(self.p99))
    }
}

impl Trial {
    pub(super) fn run(dir: &Path, place: &Place) -> io::Result<Self> {
        let file = full_of_zeros(dir)?;
        let synced = |len: usize| {
            let bytes = vec![1; len];
            measure(|n| {
                file.write_all_at(&bytes, (n * len) as u64)?;
                file.sync_data()
            })
        };
        let before = place.written();
        let syncs = synced(PAGE)?;
        let wrote = place.written().since(before);
        Ok(Self {
            syncs,
            wrote,
            sectors: synced(SECTOR)?,
            direct: direct(&file).ok(),
            crowded: beside_a_neighbour(dir, || synced(PAGE))?,
            lock: lock(&file),
        })
    }
}

/// Zero-fills a file like a preallocated segment, so that later syncs need no metadata update.
fn full_of_zeros(dir: &Path) -> io::Result<File> {
    let file = tempfile::tempfile_in(dir)?;
    file.write_all_at(&vec![0; MOST * PAGE], 0)?;
    file.sync_all()?;
    Ok(file)
}

fn measure(mut write: impl FnMut(usize) -> io::Result<()>) -> io::Result<Latency> {
    let begun = Instant::now();
    let mut times = Vec::with_capacity(MOST);
    while times.len() < MOST && begun.elapsed() < LONGEST {
        let start = Instant::now();
        write(times.len())?;
        times.push(start.elapsed());
    }
    times.sort_unstable();
    Ok(Latency {
        count: times.len() as u64,
        median: times[times.len() / 2],
        p99: times[times.len() * 99 / 100],
    })
}

/// Opens an independent handle to a file, which may be unnamed.
fn reopened(file: &File, flags: OFlags) -> io::Result<File> {
    let flags = i32::try_from(flags.bits()).expect("flags of open are an int");
    OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(flags)
        .open(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

fn direct(file: &File) -> io::Result<Latency> {
    let file = reopened(file, OFlags::DIRECT | OFlags::DSYNC)?;
    // O_DIRECT requires an aligned buffer.
    let room = vec![1; 2 * PAGE];
    let bytes = &room[room.as_ptr().align_offset(PAGE)..][..PAGE];
    measure(|n| file.write_all_at(bytes, (n * PAGE) as u64))
}

fn beside_a_neighbour(dir: &Path, measured: impl FnOnce() -> io::Result<Latency>) -> io::Result<Latency> {
    const MIB: usize = 1 << 20;
    let file = tempfile::tempfile_in(dir)?;
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let neighbour = scope.spawn(|| {
            let bytes = vec![1; MIB];
            for n in (0..16).cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
                file.write_all_at(&bytes, (n * MIB) as u64)?;
                file.sync_data()?;
            }
            io::Result::Ok(())
        });
        let measured = measured();
        is_over.store(true, Ordering::Relaxed);
        neighbour.join().expect("it does not panic")?;
        measured
    })
}

fn lock(file: &File) -> Lock {
    let taken = |file: &File| match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(e)) => Err(e),
    };
    match taken(file).and_then(|_| taken(&reopened(file, OFlags::empty())?)) {
        Ok(false) => Lock::Works,
        Ok(true) => Lock::Shared,
        Err(e) => Lock::Refused(e.to_string()),
    }
}
