//! Bug injection: a file-system wrapper that makes the engine misbehave in one chosen way.
//!
//! A [`Fault`] is enabled for one thread. One that drops, delays or changes a call takes effect on a [`FaultyVfs`], where
//! `#[track_caller]` identifies the call site. The others are the engine's failpoints, and take effect on any file system.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use seawall::internals::enable_failpoints;
use seawall::vfs::mem::MemVfs;
use seawall::vfs::os::OsVfs;
use seawall::vfs::{Access, File, Vfs, read_exact_at};
use seawall_format::frame::{self, FrameKind};
use seawall_format::layout::Field;
use seawall_format::mirror;
use seawall_format::segment::is_spare;

mod bugs;
mod misread;
mod operations;
mod reorder;
mod site;
mod unchecked;

pub use bugs::Bug;
pub use misread::{Harm, Misread, Source, with_misread};
use reorder::Order;
pub use site::Site;
pub(crate) use site::locate;
pub use unchecked::Unchecked;

thread_local! {
    static CURRENT: Cell<Option<Fault>> = const { Cell::new(None) };
    static SEEN: RefCell<Option<BTreeSet<(Site, bool)>>> = const { RefCell::new(None) };
}

/// A defect to inject into the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A named bug: a failpoint in the engine, or a change to one of its file operations.
    Bug(Bug),
    /// Skips the call at this site.
    LeftOut(Site),
    /// Treats an error from the call at this site as success.
    Ignored(Site),
    /// Accepts this structure even if its checksum is wrong.
    Unchecked(Unchecked),
    /// Omits the duplicate of frames of this kind.
    Once(FrameKind),
    /// Retries a bad read from the page cache instead of the disk.
    Believed,
}

impl Fault {
    /// The released name of [`Fault::named`].
    #[deprecated(note = "use `Fault::named`")]
    pub fn planted() -> impl Iterator<Item = Self> {
        Self::named()
    }

    /// Returns every named bug.
    pub fn named() -> impl Iterator<Item = Self> {
        let once = [FrameKind::Batch, FrameKind::Checkpoint].map(Self::Once);
        let of_bytes =
            Unchecked::ALL.iter().copied().map(Self::Unchecked).chain(once).chain([Self::Believed]);
        Bug::ALL.iter().copied().map(Self::Bug).chain(of_bytes)
    }

    /// The name of the bug.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.texts().0
    }

    /// A one-line description of the bug.
    #[must_use]
    pub fn text(self) -> &'static str {
        self.texts().1
    }

    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::Bug(bug) => (bug.name(), bug.text()),
            Self::LeftOut(site) => (site.call, "this call is skipped"),
            Self::Ignored(site) => (site.call, "an error from this call is ignored"),
            Self::Unchecked(what) => what.known(),
            Self::Once(FrameKind::Checkpoint) => ("OneCarriedCopy", "the state header is not duplicated"),
            Self::Once(_) => ("OneVoteCopy", "a frame with a vote is not duplicated"),
            Self::Believed => ("MisreadBelieved", "a bad read is retried from the page cache, not the disk"),
        }
    }
}

/// The calls that can be skipped.
pub const SYNCS: [&str; 3] = ["sync_data", "sync_all", "sync_dir"];

/// A file system whose root path can be resolved again.
pub trait Reresolve: Vfs {
    /// Returns the file system at whatever the root path refers to now.
    #[must_use]
    fn anew(&self) -> Self {
        self.clone()
    }
}

impl Reresolve for MemVfs {}

impl Reresolve for OsVfs {
    fn anew(&self) -> Self {
        Self::at(self.root())
    }
}

/// Wraps a file system and applies the current thread's [`Fault`].
#[derive(Clone, Default)]
pub struct FaultyVfs<V = MemVfs>(pub V);

/// A file of a [`FaultyVfs`], and the name under which it was opened.
pub struct FaultyFile<F> {
    file: Arc<F>,
    name: String,
    /// Whether the bug concerns a mirror's second member, and this file is on it.
    is_on_second: bool,
    /// Opens another handle of the file, if the bug needs that.
    reopen: Option<Reopen<F>>,
}

type Reopen<F> = Box<dyn Fn(&F) -> Option<F> + Send + Sync>;

impl<V: Reresolve> FaultyVfs<V> {
    fn vfs(&self) -> V {
        if current_bug() == Some(Bug::ResolvedAnew) { self.0.anew() } else { self.0.clone() }
    }

    fn wrap(&self, file: V::File, path: &str) -> FaultyFile<V::File> {
        let is_on_second = matches!(current_bug(), Some(Bug::MirrorNotLocked | Bug::MirrorSyncsOneSide))
            && operations::is_second_member(&self.0);
        let reopen = (current_bug() == Some(Bug::DescriptionTooLate)).then(|| -> Reopen<V::File> {
            let vfs = self.0.clone();
            Box::new(move |file| operations::reopen(&vfs, file))
        });
        FaultyFile { file: file.into(), name: path.to_owned(), is_on_second, reopen }
    }
}

/// Looks up a bug by name.
///
/// # Errors
/// If there is no such bug.
pub fn parse(name: &str) -> Result<Fault, String> {
    Fault::named().find(|bug| bug.name() == name).ok_or_else(|| format!("unknown bug {name:?}"))
}

/// Returns this thread's fault, so that it can be passed on to a spawned thread.
#[must_use]
pub fn current() -> Option<Fault> {
    CURRENT.get()
}

fn current_bug() -> Option<Bug> {
    if let Some(Fault::Bug(bug)) = CURRENT.get() { Some(bug) } else { None }
}

/// Runs `f` with a fault enabled in this thread, and restores the previous one afterwards, even on panic.
pub fn with<T>(fault: Option<Fault>, f: impl FnOnce() -> T) -> T {
    struct Restore(Option<Fault>);
    impl Drop for Restore {
        fn drop(&mut self) {
            enable(self.0);
        }
    }
    let _restore = Restore(enable(fault));
    f()
}

/// Returns the fault that was enabled before.
fn enable(fault: Option<Fault>) -> Option<Fault> {
    reorder::catch_up();
    operations::forget_history();
    let before = CURRENT.replace(fault);
    enable_failpoints(current_bug().map(Bug::name));
    before
}

/// Returns the sites from which `f` called a [`FaultyVfs`] in this thread, each with whether the call failed. A site
/// that both failed and succeeded appears twice.
pub fn sites(f: impl FnOnce()) -> BTreeSet<(Site, bool)> {
    SEEN.set(Some(BTreeSet::new()));
    f();
    SEEN.take().unwrap_or_default()
}

/// Discards the sites recorded so far, because no crash point precedes this moment.
pub fn forget_sites() {
    SEEN.with_borrow_mut(|seen| seen.iter_mut().for_each(BTreeSet::clear));
}

/// Makes a call on the file `name`, subject to the current fault. `done` is the value to return when faking success.
#[track_caller]
fn call<T>(
    call: &'static str,
    name: &str,
    done: T,
    make: impl FnOnce(Site) -> io::Result<T>,
) -> io::Result<T> {
    let site = Site::of_caller(call);
    if CURRENT.get() == Some(Fault::LeftOut(site))
        || current_bug().is_some_and(|bug| operations::omits(bug, site, name))
    {
        return Ok(done);
    }
    let order = current_bug().map(|bug| reorder::order(bug, site));
    if order == Some(Order::InTurn) {
        reorder::catch_up();
    }
    let result = make(site);
    if order == Some(Order::OvertakesLast) {
        reorder::catch_up();
    }
    SEEN.with_borrow_mut(|seen| {
        if let Some(seen) = seen {
            seen.insert((site, result.is_err()));
        }
    });
    if CURRENT.get() == Some(Fault::Ignored(site)) { result.or(Ok(done)) } else { result }
}

impl<V: Reresolve> Vfs for FaultyVfs<V> {
    type File = FaultyFile<V::File>;

    const PIECE: usize = V::PIECE;

    const OPEN_FILES: usize = V::OPEN_FILES;

    fn create_root(&self) -> io::Result<()> {
        self.vfs().create_root()
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.vfs().create_dir(path)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        reorder::note_listing();
        self.vfs().list(dir)
    }

    fn create(&self, path: &str) -> io::Result<Self::File> {
        let file = self.vfs().create(path)?;
        if current_bug() == Some(Bug::BackupNotMarked) && path == "BACKUP" {
            self.0.remove(path)?;
        }
        Ok(self.wrap(file, path))
    }

    fn open(&self, path: &str, access: Access) -> io::Result<Self::File> {
        self.vfs().open(path, access).map(|file| self.wrap(file, path))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        call("rename", to, (), |site| {
            let is_early = current_bug() == Some(Bug::MergeEmptiesEarly) && site.is_in("log/rewrite/");
            let replaced = is_early.then(|| self.0.open(to, Access::ReadWrite)).transpose()?;
            self.vfs().rename(from, to).inspect(|()| replaced.iter().for_each(File::release))
        })
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        call("remove", path, (), |_| self.vfs().remove(path))
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        call("sync_dir", dir, (), |_| self.vfs().sync_dir(dir))
    }

    fn available_space(&self) -> io::Result<u64> {
        self.vfs().available_space()
    }

    fn entropy(&self) -> io::Result<[u8; 16]> {
        self.vfs().entropy()
    }
}

impl<F: File> FaultyFile<F> {
    /// Whether the bug postpones this call. If so, `later` returns the call to make then.
    #[track_caller]
    fn postpones<C, T>(&self, call: &'static str, later: impl FnOnce() -> C) -> bool
    where
        C: FnOnce(&F) -> io::Result<T> + 'static,
    {
        let site = Site::of_caller(call);
        let is_postponed = current_bug().is_some_and(|bug| reorder::order(bug, site) == Order::Postponed);
        if is_postponed {
            let (file, later) = (self.file.clone(), later());
            reorder::postpone(move || drop(later(&file)));
        }
        is_postponed
    }

    /// Whether the bug skips this sync because it is on a mirror's second member.
    #[track_caller]
    fn skips_sync(&self) -> bool {
        let is_mirrored = Site::of_caller("sync").is_in("mirror/vfs.rs");
        self.is_on_second && is_mirrored && current_bug() == Some(Bug::MirrorSyncsOneSide)
    }

    /// Reads the file with the checksums of `what` recomputed, so that they always match.
    fn read_believed(&self, what: Unchecked, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut bytes = vec![0; usize::try_from(self.file.len()?).expect("stores under test are small")];
        if read_exact_at(&*self.file, &mut bytes, 0).is_err() {
            // A bad sector elsewhere in the file must not fail this read, or it would count as a catch of the bug.
            return self.file.read_at(buf, offset);
        }
        what.mend(&mut bytes);
        let rest = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..)).unwrap_or_default();
        let len = rest.len().min(buf.len());
        buf[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }
}

/// Returns the frame kind if these bytes start a duplicate frame.
fn twin(bytes: &[u8]) -> Option<FrameKind> {
    let header_at = frame::HEADER_LEN - frame::Header::LEN;
    let raw = bytes.starts_with(&frame::MAGIC).then(|| bytes.get(header_at..))??;
    frame::Header::take(&mut &raw[..]).filter(|header| header.is_twin).map(|header| header.kind)
}

impl<F: File> File for FaultyFile<F> {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        match CURRENT.get() {
            Some(Fault::Unchecked(what)) if what.is_in(&self.name) => self.read_believed(what, buf, offset),
            _ => {
                let len = self.file.read_at(buf, offset)?;
                misread::give(&self.name, offset, &mut buf[..len]);
                Ok(len)
            }
        }
    }

    fn forget(&self, offset: u64, len: u64) {
        if CURRENT.get() != Some(Fault::Believed) {
            misread::forget(&self.name, offset, len);
            self.file.forget(offset, len);
        }
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<usize> {
        if matches!(CURRENT.get(), Some(Fault::Once(kind)) if twin(buf) == Some(kind)) {
            return Ok(buf.len());
        }
        misread::forget(&self.name, offset, buf.len() as u64);
        let later = || {
            let bytes = buf.to_vec();
            move |file: &F| file.write_at(&bytes, offset)
        };
        if self.postpones("write_at", later) {
            return Ok(buf.len());
        }
        call("write_at", &self.name, buf.len(), |site| {
            operations::write_at(current_bug(), site, (&*self.file, &self.name), buf, offset)
        })
    }

    fn allocate(&self, len: u64) -> io::Result<bool> {
        if current_bug() == Some(Bug::AllocatedWithHoles) {
            return self.file.set_len(len).map(|()| true);
        }
        call("allocate", &self.name, true, |_| self.file.allocate(len))
    }

    fn map(&self) -> Option<Box<dyn seawall::vfs::Mapping>> {
        self.file.map()
    }

    fn release(&self) {
        self.file.release();
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        if self.postpones("set_len", || move |file: &F| file.set_len(len)) {
            return Ok(());
        }
        call("set_len", &self.name, (), |_| self.file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.skips_sync() || self.postpones("sync_data", || F::sync_data) {
            return Ok(());
        }
        call("sync_data", &self.name, (), |site| {
            let late =
                self.reopen.as_ref().filter(|_| site.is_commit_sync()).and_then(|reopen| reopen(&self.file));
            operations::sync_data(current_bug(), site, late.as_ref().unwrap_or(&self.file))
        })
    }

    fn sync_all(&self) -> io::Result<()> {
        if self.skips_sync() || self.postpones("sync_all", || F::sync_all) {
            return Ok(());
        }
        call("sync_all", &self.name, (), |_| self.file.sync_all())
    }

    fn try_lock(&self) -> io::Result<bool> {
        reorder::begin_recovery();
        let is_skipped = match current_bug() {
            Some(Bug::MirrorNotLocked) => self.is_on_second && self.name == mirror::NAME,
            bug => bug == Some(Bug::LockIgnored),
        };
        Ok(is_skipped || self.file.try_lock()?)
    }

    fn is_shared(&self) -> io::Result<bool> {
        self.file.is_shared()
    }

    fn has_hole(&self) -> io::Result<bool> {
        let is_believed = current_bug() == Some(Bug::HolesBelieved) && is_spare(&self.name);
        Ok(self.file.has_hole()? && !is_believed)
    }

    fn is_named(&self, path: &str) -> io::Result<bool> {
        self.file.is_named(path)
    }
}
