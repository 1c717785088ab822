//! Crash states inside a test: a disk in memory, a store that writes to it, a check of what a crash leaves.
//!
//! I own the disk that a test sees, with files in the manner of `std::fs` and errors on request, and the way from
//! there to the core, which makes the states and knows no store. [`record`] runs the store once; [`explore`] gives
//! each state in which a crash may leave the disk to a check, as a disk on which the store may recover, and
//! crashes in those recoveries too. One thread writes at a time. I have no links and rename files alone.
//!
//! ```
//! use crashcheck_core::disk::{Disk, explore, record};
//! use std::io::{self, Write};
//!
//! fn save(disk: &Disk, value: &str) -> io::Result<()> {
//!     let mut file = disk.create("conf.tmp")?;
//!     file.write_all(value.as_bytes())?;
//!     file.sync_all()?; // Without this, conf may be empty.
//!     disk.rename("conf.tmp", "conf")?;
//!     disk.sync_dir("")?; // Without this, what was acknowledged may be lost.
//!     disk.ack(value);
//!     Ok(())
//! }
//!
//! let recording = record(|disk| {
//!     save(disk, "one")?;
//!     save(disk, "two")
//! })?;
//! let report = explore(&recording, |disk, acks| match (disk.read("conf"), acks) {
//!     (Ok(value), []) if value == b"one" => Ok(()),
//!     (Ok(value), _) if value == b"two" || acks == ["one"] && value == b"one" => Ok(()),
//!     (Err(_), []) => Ok(()),
//!     (found, acks) => Err(format!("{found:?} after {acks:?}")),
//! });
//! assert!(report.passed(), "{report}");
//! # Ok::<(), io::Error>(())
//! ```

use std::fmt;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::choices::{Bounds, Tears};
use crate::explore::{explore as explore_run, Sink};
use crate::image::{pages_of, Image};
use crate::minimise::minimise_state;
use crate::replay::replay;
use crate::subject::{Checked, Subject, Violation};
use crate::trace::{Cut, Ino, Op, Trace};

mod fault;
mod inner;
mod inode;
mod names;

pub use fault::{Call, CallKind, Fault, Faults, SyncFailure};

use inner::{fail_whole, Inner};

/// The one property: the check passes.
const CHECK: &str = "check";

/// A disk in memory, which its clones share. Paths are relative, with `/` between parts; the root is `""`, always
/// there, and durable. A call fails as in a file system, or as [`Disk::set_faults`] says.
#[derive(Clone, Default)]
pub struct Disk {
    inner: Arc<Mutex<Inner>>,
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Disk").finish_non_exhaustive()
    }
}

impl Disk {
    fn of(inner: Inner) -> Self {
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    /// A disk that holds these files; every page of them counts as written.
    #[must_use]
    pub fn from_image(image: Image) -> Self {
        Self::of(Inner::from_image(image))
    }

    /// Another disk with the same files and capacity. A check that goes on to write does so there: what it writes to
    /// its own disk is taken for a recovery, in which a crash may come.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self::of(self.lock().copy())
    }

    /// What a reader sees now: what a killed process leaves.
    #[must_use]
    pub fn image(&self) -> Image {
        self.lock().image()
    }

    /// What a power loss leaves that keeps nothing but what is synced.
    ///
    /// # Panics
    /// If the disk never recorded, had faults or was told to [`Disk::track`].
    #[must_use]
    pub fn durable_image(&self) -> Image {
        self.lock().durable_image()
    }

    /// Keeps what is durable apart from now on, which costs something. What is there when this begins is durable.
    pub fn track(&self) {
        self.lock().track(false);
    }

    /// Begins a recording: what is there is durable, and an earlier recording is dropped.
    pub fn record(&self) {
        self.lock().record();
    }

    /// Ends the recording and hands it out.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn take_trace(&self) -> Trace {
        self.lock().trace.take().expect("nothing was recorded")
    }

    /// Puts a mark into the recording, if there is one.
    pub fn mark(&self, mark: u32) {
        self.lock().note(|| Op::Mark(mark));
    }

    /// The store says that something is durable.
    ///
    /// # Panics
    /// If it said so 2^32 times.
    pub fn ack(&self, text: impl Into<String>) {
        let mut inner = self.lock();
        let number = u32::try_from(inner.acks.len()).expect("fewer acknowledgements than 2^32");
        inner.acks.push(text.into());
        inner.note(|| Op::Mark(number));
    }

    /// Asks `faults` before every call from now on, and counts calls from 0; or stops asking. What a failed sync put
    /// in doubt stays so.
    pub fn set_faults(&self, faults: Option<Faults>) {
        let mut inner = self.lock();
        if faults.is_some() {
            inner.track(false);
        }
        let before = std::mem::replace(&mut inner.faults, faults);
        inner.calls = 0;
        drop((inner, before));
    }

    /// Limits the disk to this many blocks of [`PAGE`](crate::image::PAGE) bytes. A page takes one when it is written,
    /// if only with zeros, and gives it back when it is cut off, or its file is neither named nor open. A write that
    /// does not fit is short, and an error if nothing of it fits.
    pub fn set_capacity(&self, blocks: Option<u64>) {
        self.lock().capacity = blocks;
    }

    /// A panic inside the lock is a failed assertion; files must still close after it.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the disk for one call, after asking what shall go wrong with it.
    fn enter(
        &self,
        kind: CallKind,
        path: impl Fn(&Inner) -> String,
        offset: u64,
        bytes: usize,
    ) -> (MutexGuard<'_, Inner>, Option<Fault>) {
        let mut inner = self.lock();
        let Some(faults) = inner.faults.clone() else {
            return (inner, None);
        };
        let call = Call { number: inner.calls, kind, path: path(&inner), offset, bytes };
        inner.calls += 1;
        drop(inner);
        let fault = faults(&call);
        // They may have been replaced meanwhile, and what they hold is dropped under no lock.
        drop(faults);
        (self.lock(), fault)
    }

    /// As `enter`, for a call on a path that can only fail whole.
    fn enter_path(&self, kind: CallKind, path: &str) -> io::Result<MutexGuard<'_, Inner>> {
        let (inner, fault) = self.enter(kind, |_| path.to_owned(), 0, 0);
        fail_whole(fault)?;
        Ok(inner)
    }

    fn file(&self, mut inner: MutexGuard<'_, Inner>, ino: Ino) -> File {
        let (description, seen) = inner.describe(ino);
        File { disk: self.clone(), ino, description, seen: AtomicU64::new(seen), at: 0 }
    }

    /// A new, empty directory.
    pub fn create_dir(&self, path: &str) -> io::Result<()> {
        self.enter_path(CallKind::CreateDir, path)?.create_dir(path)
    }

    /// A file to write: a new one, or an old one cut to nothing.
    pub fn create(&self, path: &str) -> io::Result<File> {
        match self.create_new(path) {
            Err(e) if e.kind() == ErrorKind::AlreadyExists => {
                let file = self.open(path)?;
                file.set_len(0).map(|()| file)
            }
            made => made,
        }
    }

    /// A file that was not there.
    pub fn create_new(&self, path: &str) -> io::Result<File> {
        let mut inner = self.enter_path(CallKind::Create, path)?;
        let ino = inner.create(path)?;
        Ok(self.file(inner, ino))
    }

    /// A file that is there, to read and to write, from its start.
    pub fn open(&self, path: &str) -> io::Result<File> {
        let inner = self.enter_path(CallKind::Open, path)?;
        let ino = inner.lookup(path)?;
        Ok(self.file(inner, ino))
    }

    /// All bytes of a file.
    pub fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open(path)?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// The names in a directory, ascending.
    pub fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.enter_path(CallKind::List, dir)?.list(dir)
    }

    /// Renames a file, over another if there is one.
    pub fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.enter_path(CallKind::Rename, from)?.rename(from, to)
    }

    /// Removes a file; who has it open keeps it.
    pub fn remove(&self, path: &str) -> io::Result<()> {
        self.enter_path(CallKind::Remove, path)?.remove(path)
    }

    /// Makes the names in a directory durable.
    pub fn sync_dir(&self, path: &str) -> io::Result<()> {
        let (mut inner, fault) = self.enter(CallKind::SyncDir, |_| path.to_owned(), 0, 0);
        inner.sync_dir(path, fault)
    }

    /// Bytes that may still be written.
    pub fn available_space(&self) -> io::Result<u64> {
        Ok(self.enter_path(CallKind::AvailableSpace, "")?.available_space())
    }
}

/// An open file: read, written and sought as a `std::fs::File` is. Works on after its name is gone.
#[derive(Debug)]
pub struct File {
    disk: Disk,
    ino: Ino,
    description: u32,
    /// How many of the file's sync errors it was told of, or came after.
    seen: AtomicU64,
    at: u64,
}

#[expect(clippy::len_without_is_empty, reason = "as std::fs::Metadata")]
impl File {
    fn enter(&self, kind: CallKind, offset: u64, bytes: usize) -> (MutexGuard<'_, Inner>, Option<Fault>) {
        self.disk.enter(kind, |inner| inner.name_of(self.ino), offset, bytes)
    }

    /// As `enter`, for a call that can only fail whole.
    fn enter_whole(&self, kind: CallKind, offset: u64) -> io::Result<MutexGuard<'_, Inner>> {
        let (inner, fault) = self.enter(kind, offset, 0);
        fail_whole(fault)?;
        Ok(inner)
    }

    /// The length.
    pub fn len(&self) -> io::Result<u64> {
        Ok(self.enter_whole(CallKind::Len, 0)?.inode(self.ino).live.len)
    }

    /// Reads what is at an offset; how much that was.
    pub fn read_at(&self, mut buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let (inner, fault) = self.enter(CallKind::Read, offset, buffer.len());
        if let Some(Fault::ShortRead(most)) = fault {
            let short = most.min(buffer.len());
            buffer = &mut buffer[..short];
        } else {
            fail_whole(fault)?;
        }
        Ok(inner.inode(self.ino).live.read(offset, buffer))
    }

    /// Writes at an offset; how much of it that was.
    pub fn write_at(&self, mut data: &[u8], offset: u64) -> io::Result<usize> {
        let (mut inner, fault) = self.enter(CallKind::Write, offset, data.len());
        if let Some(Fault::ShortWrite(most)) = fault {
            data = &data[..most.min(data.len())];
        } else {
            fail_whole(fault)?;
        }
        inner.write(self.ino, data, offset)
    }

    /// Drops from the cache the pages that begin in a range, but for what waits for a sync (posix_fadvise(2),
    /// `POSIX_FADV_DONTNEED`). What a failed sync left in the cache alone is lost by it.
    pub fn forget(&self, bytes: Range<u64>) {
        let pages = pages_of(bytes.start)..pages_of(bytes.end);
        self.disk.lock().inode_mut(self.ino).forget(pages);
    }

    /// Sets the length; what a longer one adds is zero.
    pub fn set_len(&self, len: u64) -> io::Result<()> {
        self.enter_whole(CallKind::SetLen, len)?.set_len(self.ino, len)
    }

    /// fdatasync.
    pub fn sync_data(&self) -> io::Result<()> {
        let (mut inner, fault) = self.enter(CallKind::SyncData, 0, 0);
        inner.sync(self.ino, false, fault, &self.seen)
    }

    /// fsync.
    pub fn sync_all(&self) -> io::Result<()> {
        let (mut inner, fault) = self.enter(CallKind::SyncAll, 0, 0);
        inner.sync(self.ino, true, fault, &self.seen)
    }

    /// Takes the file's lock until this closes, or says `false` if another has it.
    pub fn try_lock(&self) -> io::Result<bool> {
        Ok(self.enter_whole(CallKind::TryLock, 0)?.try_lock(self.ino, self.description))
    }

    /// Whether some page takes no block.
    pub fn has_hole(&self) -> io::Result<bool> {
        Ok(self.enter_whole(CallKind::Len, 0)?.inode(self.ino).has_hole())
    }

    /// Whether a path names this file.
    pub fn is_named(&self, path: &str) -> io::Result<bool> {
        Ok(self.enter_whole(CallKind::IsNamed, 0)?.lookup(path).ok() == Some(self.ino))
    }
}

impl Drop for File {
    fn drop(&mut self) {
        self.disk.lock().close(self.ino, self.description);
    }
}

impl Read for File {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = self.read_at(buffer, self.at)?;
        self.at += n as u64;
        Ok(n)
    }
}

impl Write for File {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let n = self.write_at(data, self.at)?;
        self.at += n as u64;
        Ok(n)
    }

    /// Does nothing: what is written is written, and durable when it is synced.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let at = match to {
            SeekFrom::Start(at) => Some(at),
            SeekFrom::Current(by) => self.at.checked_add_signed(by),
            SeekFrom::End(by) => self.len()?.checked_add_signed(by),
        };
        self.at = at.ok_or(ErrorKind::InvalidInput)?;
        Ok(self.at)
    }
}

/// What a store did to its disk.
#[derive(Clone, Debug)]
pub struct Recording {
    pub(crate) trace: Trace,
    acks: Vec<String>,
}

/// Runs a store on an empty disk.
///
/// # Errors
/// That of the store.
pub fn record<E>(run: impl FnOnce(&Disk) -> Result<(), E>) -> Result<Recording, E> {
    let disk = Disk::default();
    disk.record();
    run(&disk)?;
    let acks = disk.lock().acks.clone();
    Ok(Recording { trace: disk.take_trace(), acks })
}

/// What became of an exploration.
#[derive(Clone, Debug)]
pub struct Report {
    /// Different states, each of which was checked.
    pub states: u64,
    /// How many of them failed.
    pub failed: u64,
    /// The first failure, made as small as it goes: what was kept and lost, and what the check said.
    pub example: Option<String>,
}

impl Report {
    /// Whether no state failed. None is no state failing either: a recording has at least one.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.failed == 0
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} crash states failed", self.failed, self.states)?;
        self.example.as_ref().map_or(Ok(()), |example| write!(f, "; the first:\n{example}"))
    }
}

/// The bounds of [`explore`]: one unit torn in a state, recoveries crashed once.
#[must_use]
pub fn bounds() -> Bounds {
    Bounds { tears: Tears::One, nested_depth: 1, ..Bounds::default() }
}

/// Checks every crash state of a recording, and those of the recoveries that the check performs. The check
/// gets a disk of its own for each, and what had been acknowledged before the crash; what it writes there is
/// a recovery, so what must still work after that is tried on a [`Disk::copy`].
pub fn explore(
    recording: &Recording,
    check: impl Fn(&Disk, &[String]) -> Result<(), String> + Sync,
) -> Report {
    explore_within(recording, &bounds(), check)
}

/// The same, within other bounds: another profile, fewer states.
pub fn explore_within(
    recording: &Recording,
    bounds: &Bounds,
    check: impl Fn(&Disk, &[String]) -> Result<(), String> + Sync,
) -> Report {
    let (subject, mut sink) = (Checks(check), Sink::new(0, 0));
    explore_run(&subject, recording, bounds, &mut sink);
    let example = sink.findings.first().map(|(id, finding)| {
        let id = minimise_state(&subject, recording, bounds, id, finding.property);
        replay(&subject, recording, bounds, &id).map_or_else(|e| e.to_string(), |replayed| replayed.text)
    });
    let failed = sink.counters.violations.values().sum();
    Report { states: sink.counters.distinct, failed, example }
}

/// A check as a subject of the core.
struct Checks<F>(F);

impl<F: Fn(&Disk, &[String]) -> Result<(), String> + Sync> Subject for Checks<F> {
    type Run = Recording;
    type Exposed = ();

    fn trace<'a>(&self, run: &'a Recording) -> &'a Trace {
        &run.trace
    }

    fn check(&self, run: &Recording, cut: Cut, image: Image, _: Option<&()>, record: bool) -> Checked<()> {
        let disk = Disk::from_image(image);
        if record {
            disk.record();
        }
        let said = (self.0)(&disk, &run.acks[..cut.marks]);
        let violation = |text| Violation { property: CHECK, silent: false, false_alarm: false, text };
        let violations = said.err().map(violation).into_iter().collect();
        let trace = record.then(|| disk.take_trace());
        Checked { violations, trace, exposed: None }
    }
}
