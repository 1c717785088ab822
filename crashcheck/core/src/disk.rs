//! An in-memory disk for crash tests, with an API like `std::fs` and fault injection.
//!
//! [`record`] runs a workload once. [`explore`] then passes each crash state to your check, as a disk on which the
//! store can recover, and also tests crashes during that recovery. The disk supports one writing thread at a time, and
//! has no symbolic links or directory renames.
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
use crate::explore::{Sink, explore as explore_run};
use crate::image::{Image, pages_of};
use crate::minimise::minimise_state;
use crate::replay::replay;
use crate::subject::{Checked, Subject, Violation};
use crate::trace::{Cut, Ino, Op, Trace};

mod bad_sectors;
mod fault;
mod inner;
mod inode;
mod names;

pub use fault::{Call, CallKind, Fate, Fault, Faults, SyncFailure};

use inner::{Inner, fail_whole};

/// The property name reported when the user's check fails.
const CHECK: &str = "check";

/// An in-memory disk. Clones share the same files. Paths are relative and `/`-separated; the root is `""`, and always
/// exists. Calls fail as they would on a file system, or as injected with [`Disk::set_faults`].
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

    /// Creates a disk with the given files. Every page counts as allocated.
    #[must_use]
    pub fn from_image(image: Image) -> Self {
        Self::of(Inner::from_image(image))
    }

    /// Returns an independent disk with the same files and capacity. Use it in a check to test writes after recovery,
    /// because [`explore`] treats writes to the original as part of the recovery and crashes during them.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self::of(self.lock().copy())
    }

    /// Returns the current contents, including unsynced changes. This is what killing the process would leave.
    #[must_use]
    pub fn image(&self) -> Image {
        self.lock().image()
    }

    /// Returns the contents after a power failure that loses every unsynced change.
    ///
    /// # Panics
    /// If tracking was never enabled by [`Disk::track`], [`Disk::record`] or [`Disk::set_faults`].
    #[must_use]
    pub fn durable_image(&self) -> Image {
        self.lock().durable_image()
    }

    /// Returns an independent disk as killing the process would leave it: no file is open, and unsynced changes are
    /// still at risk. Hard links, bad sectors and the capacity are kept.
    #[must_use]
    pub fn after_kill(&self) -> Self {
        Self::of(self.lock().after_kill())
    }

    /// Like [`Disk::after_kill`], followed by a power failure. `fate` decides what becomes of each unsynced page, file
    /// size and directory entry. Without [tracking](Disk::track), nothing is unsynced.
    #[must_use]
    pub fn after_power_loss(&self, mut fate: impl FnMut() -> Fate) -> Self {
        let mut inner = self.lock().after_kill();
        inner.lose_power(&mut fate);
        Self::of(inner)
    }

    /// Starts tracking which changes are synced, at some cost. The contents when tracking starts count as durable.
    pub fn track(&self) {
        self.lock().track(false);
    }

    /// Starts a new recording, discarding any previous one. The current contents count as durable.
    pub fn record(&self) {
        self.lock().record();
    }

    /// Ends the recording and returns it.
    ///
    /// # Panics
    /// If no recording is in progress.
    #[must_use]
    pub fn take_trace(&self) -> Trace {
        self.lock().trace.take().expect("nothing was recorded")
    }

    /// Adds an [`Op::Mark`] to the recording, if one is in progress.
    pub fn mark(&self, mark: u32) {
        self.lock().note(|| Op::Mark(mark));
    }

    /// Records an acknowledgement: from now on, the store considers `text` durable.
    ///
    /// # Panics
    /// After 2^32 acknowledgements.
    pub fn ack(&self, text: impl Into<String>) {
        let mut inner = self.lock();
        let number = u32::try_from(inner.acks.len()).expect("fewer acknowledgements than 2^32");
        inner.acks.push(text.into());
        inner.note(|| Op::Mark(number));
    }

    /// Installs or removes the fault injector, and resets the call counter. Changes covered by an earlier failed sync
    /// remain at risk.
    pub fn set_faults(&self, faults: Option<Faults>) {
        let mut inner = self.lock();
        if faults.is_some() {
            inner.track(false);
        }
        let before = std::mem::replace(&mut inner.faults, faults);
        inner.calls = 0;
        drop((inner, before));
    }

    /// Limits the disk to this many blocks of [`PAGE`](crate::image::PAGE) bytes. Writing a page allocates a block,
    /// even for zeros. Truncation frees blocks, as does closing an unlinked file. A write that does not fit is short,
    /// or fails if nothing fits.
    pub fn set_capacity(&self, blocks: Option<u64>) {
        self.lock().capacity = blocks;
    }

    /// Makes the 4 KiB sector of a file that contains `offset` unreadable, until a write covers all of it. Reads that reach
    /// it fail with `EIO`, and so do writes to a part of it. Images and copies of the disk do not have the fault.
    pub fn add_bad_sector(&self, path: &str, offset: u64) -> io::Result<()> {
        let mut inner = self.lock();
        let ino = inner.lookup(path)?;
        inner.inode_mut(ino).add_bad_sector(offset);
        Ok(())
    }

    /// Returns the path and offset of each [bad sector](Disk::add_bad_sector).
    #[must_use]
    pub fn bad_sectors(&self) -> Vec<(String, u64)> {
        self.lock().bad_sectors()
    }

    /// Changes bytes of a file on the medium and in the cache, as a media fault does. Bytes beyond the end of the file are
    /// ignored. This is not recorded, and makes nothing else durable.
    pub fn corrupt(&self, path: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut inner = self.lock();
        let ino = inner.lookup(path)?;
        inner.inode_mut(ino).corrupt(offset, bytes);
        Ok(())
    }

    /// Ignores lock poisoning, so that files can still be dropped after a failed assertion.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Consults the fault injector, then locks the disk for one call.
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
        // The injector may have been replaced, so this may be its last reference. Drop it outside the lock.
        drop(faults);
        (self.lock(), fault)
    }

    /// Like `enter`, for a call on a path that cannot partially fail.
    fn enter_path(&self, kind: CallKind, path: &str) -> io::Result<MutexGuard<'_, Inner>> {
        let (inner, fault) = self.enter(kind, |_| path.to_owned(), 0, 0);
        fail_whole(fault)?;
        Ok(inner)
    }

    fn file(&self, mut inner: MutexGuard<'_, Inner>, ino: Ino) -> File {
        let (handle, seen) = inner.open_handle(ino);
        File { disk: self.clone(), ino, handle, seen: AtomicU64::new(seen), at: 0 }
    }

    /// Creates an empty directory.
    pub fn create_dir(&self, path: &str) -> io::Result<()> {
        self.enter_path(CallKind::CreateDir, path)?.create_dir(path)
    }

    /// Creates a file, or truncates it if it exists.
    pub fn create(&self, path: &str) -> io::Result<File> {
        match self.create_new(path) {
            Err(e) if e.kind() == ErrorKind::AlreadyExists => {
                let file = self.open(path)?;
                file.set_len(0).map(|()| file)
            }
            made => made,
        }
    }

    /// Creates a file, and fails if it exists.
    pub fn create_new(&self, path: &str) -> io::Result<File> {
        let mut inner = self.enter_path(CallKind::Create, path)?;
        let ino = inner.create(path)?;
        Ok(self.file(inner, ino))
    }

    /// Opens an existing file for reading and writing, at offset 0.
    pub fn open(&self, path: &str) -> io::Result<File> {
        let inner = self.enter_path(CallKind::Open, path)?;
        let ino = inner.lookup(path)?;
        Ok(self.file(inner, ino))
    }

    /// Reads a whole file.
    pub fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open(path)?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Returns the names in a directory, sorted.
    pub fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.enter_path(CallKind::List, dir)?.list(dir)
    }

    /// Renames a file, replacing any file at `to`.
    pub fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.enter_path(CallKind::Rename, from)?.rename(from, to)
    }

    /// Gives a file a second name, which must not exist. A fault injector sees this as the creation of `to`. In an
    /// [`Image`], each name is a file of its own.
    pub fn hard_link(&self, from: &str, to: &str) -> io::Result<()> {
        self.enter_path(CallKind::Create, to)?.hard_link(from, to)
    }

    /// Unlinks a file. Open handles remain usable.
    pub fn remove(&self, path: &str) -> io::Result<()> {
        self.enter_path(CallKind::Remove, path)?.remove(path)
    }

    /// Makes a directory's entries durable, like fsync on a directory.
    pub fn sync_dir(&self, path: &str) -> io::Result<()> {
        let (mut inner, fault) = self.enter(CallKind::SyncDir, |_| path.to_owned(), 0, 0);
        inner.sync_dir(path, fault)
    }

    /// Returns the free space in bytes.
    pub fn available_space(&self) -> io::Result<u64> {
        Ok(self.enter_path(CallKind::AvailableSpace, "")?.available_space())
    }
}

/// An open file, similar to `std::fs::File`. It remains usable after it is unlinked.
#[derive(Debug)]
pub struct File {
    disk: Disk,
    ino: Ino,
    handle: u32,
    /// How many of the file's sync errors this handle has reported, or that predate it.
    seen: AtomicU64,
    at: u64,
}

#[expect(clippy::len_without_is_empty, reason = "as std::fs::Metadata")]
impl File {
    fn enter(&self, kind: CallKind, offset: u64, bytes: usize) -> (MutexGuard<'_, Inner>, Option<Fault>) {
        self.disk.enter(kind, |inner| inner.name_of(self.ino), offset, bytes)
    }

    /// Like `enter`, for a call that cannot partially fail.
    fn enter_whole(&self, kind: CallKind, offset: u64) -> io::Result<MutexGuard<'_, Inner>> {
        let (inner, fault) = self.enter(kind, offset, 0);
        fail_whole(fault)?;
        Ok(inner)
    }

    /// Returns the file's size in bytes.
    pub fn len(&self) -> io::Result<u64> {
        Ok(self.enter_whole(CallKind::Len, 0)?.inode(self.ino).live.len)
    }

    /// Reads at `offset` and returns the number of bytes read.
    pub fn read_at(&self, mut buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let (inner, fault) = self.enter(CallKind::Read, offset, buffer.len());
        if let Some(Fault::ShortRead(most)) = fault {
            let short = most.min(buffer.len());
            buffer = &mut buffer[..short];
        } else {
            fail_whole(fault)?;
        }
        let inode = inner.inode(self.ino);
        let readable = inode.bad_sectors.readable(offset, buffer.len())?;
        Ok(inode.live.read(offset, &mut buffer[..readable]))
    }

    /// Writes at `offset` and returns the number of bytes written.
    pub fn write_at(&self, mut data: &[u8], offset: u64) -> io::Result<usize> {
        let (mut inner, fault) = self.enter(CallKind::Write, offset, data.len());
        if let Some(Fault::ShortWrite(most)) = fault {
            data = &data[..most.min(data.len())];
        } else {
            fail_whole(fault)?;
        }
        inner.write(self.ino, data, offset)
    }

    /// Evicts the clean pages that start in a range from the cache, like `POSIX_FADV_DONTNEED`. Data that a failed sync
    /// left only in the cache is lost.
    pub fn forget(&self, bytes: Range<u64>) {
        let pages = pages_of(bytes.start)..pages_of(bytes.end);
        self.disk.lock().inode_mut(self.ino).forget(pages);
    }

    /// Truncates the file, or extends it with zeros.
    pub fn set_len(&self, len: u64) -> io::Result<()> {
        self.enter_whole(CallKind::SetLen, len)?.set_len(self.ino, len)
    }

    /// Makes the data and any size increase durable, like fdatasync.
    pub fn sync_data(&self) -> io::Result<()> {
        let (mut inner, fault) = self.enter(CallKind::SyncData, 0, 0);
        inner.sync(self.ino, false, fault, &self.seen)
    }

    /// Makes the data and the size durable, like fsync.
    pub fn sync_all(&self) -> io::Result<()> {
        let (mut inner, fault) = self.enter(CallKind::SyncAll, 0, 0);
        inner.sync(self.ino, true, fault, &self.seen)
    }

    /// Locks the file until this handle is dropped. Returns `false` if another handle holds the lock.
    pub fn try_lock(&self) -> io::Result<bool> {
        Ok(self.enter_whole(CallKind::TryLock, 0)?.try_lock(self.ino, self.handle))
    }

    /// Returns whether the file has an unallocated page.
    pub fn has_hole(&self) -> io::Result<bool> {
        Ok(self.enter_whole(CallKind::Len, 0)?.inode(self.ino).has_hole())
    }

    /// Returns the number of names that the file has.
    #[must_use]
    pub fn links(&self) -> u32 {
        self.disk.lock().inode(self.ino).links
    }

    /// Returns whether `path` currently refers to this file.
    pub fn is_named(&self, path: &str) -> io::Result<bool> {
        Ok(self.enter_whole(CallKind::IsNamed, 0)?.lookup(path).ok() == Some(self.ino))
    }
}

impl Drop for File {
    fn drop(&mut self) {
        self.disk.lock().close(self.ino, self.handle);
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

    /// Does nothing: writes are unbuffered, and only a sync makes them durable.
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

/// The operations and acknowledgements of one workload, as returned by [`record`].
#[derive(Clone, Debug)]
pub struct Recording {
    pub(crate) trace: Trace,
    acks: Vec<String>,
}

/// Runs a workload on an empty disk and records it.
///
/// # Errors
/// Returns the workload's error.
pub fn record<E>(run: impl FnOnce(&Disk) -> Result<(), E>) -> Result<Recording, E> {
    let disk = Disk::default();
    disk.record();
    run(&disk)?;
    let acks = disk.lock().acks.clone();
    Ok(Recording { trace: disk.take_trace(), acks })
}

/// The result of [`explore`].
#[derive(Clone, Debug)]
pub struct Report {
    /// The number of distinct states checked.
    pub states: u64,
    /// The number of states that failed.
    pub failed: u64,
    /// The first failure, minimised: which changes were kept and lost, and the check's message.
    pub example: Option<String>,
}

impl Report {
    /// Returns whether every state passed. Even an empty recording has one state.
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

/// Returns the bounds that [`explore`] uses: one torn sector per state, and one crash during recovery.
#[must_use]
pub fn bounds() -> Bounds {
    Bounds { tears: Tears::One, nested_depth: 1, ..Bounds::default() }
}

/// Checks the crash states of a recording, within [`bounds()`]. For each state, `check` receives a fresh disk and the
/// acknowledgements made before the crash. Its writes count as recovery, and crashes during them are explored too. To
/// test writes after recovery, use [`Disk::copy`].
pub fn explore(
    recording: &Recording,
    check: impl Fn(&Disk, &[String]) -> Result<(), String> + Sync,
) -> Report {
    explore_within(recording, &bounds(), check)
}

/// Like [`explore`], with custom bounds such as another file system profile.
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

/// Adapts a check closure to [`Subject`].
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
        let verdict = (self.0)(&disk, &run.acks[..cut.marks]);
        let violation = |text| Violation { property: CHECK, silent: false, false_alarm: false, text };
        let violations = verdict.err().map(violation).into_iter().collect();
        let trace = record.then(|| disk.take_trace());
        Checked { violations, trace, exposed: None }
    }
}
