//! A file system under an engine that is wrong in one way.
//!
//! I own the one place where a fault of the engine can be on: [`PlantedVfs`], for the thread that switched it on. A
//! [`Fault`] is a bug that is planted in the engine's code, or one call to the file system that it leaves out or whose
//! error it ignores; the latter need nothing in the engine, for a call says where it comes from. The engine over any
//! other file system asks a constant. I do not know how faults are found (see mutants).

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::panic::Location;

use seawall::internals::Bug;
use seawall::vfs::mem::MemVfs;
use seawall::vfs::os::OsVfs;
use seawall::vfs::{Access, File, Vfs, read_exact_at};
use seawall_format::frame::{self, FrameKind};
use seawall_format::layout::Field;

mod misread;
mod unchecked;

pub use misread::{Harm, Misread, Source, with_misread};
pub use unchecked::Unchecked;

thread_local! {
    static CURRENT: Cell<Option<Fault>> = const { Cell::new(None) };
    static SEEN: RefCell<Option<BTreeSet<(Site, bool)>>> = const { RefCell::new(None) };
}

/// What is wrong with the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A bug that its code holds.
    Bug(Bug),
    /// It does not make this call.
    LeftOut(Site),
    /// It takes an error of this call for success.
    Ignored(Site),
    /// It believes this, whatever the checksum says.
    Unchecked(Unchecked),
    /// It writes frames of this kind once that it must write twice.
    Once(FrameKind),
    /// It reads again what the page cache holds, and not what the disk does.
    Believed,
}

impl Fault {
    /// The planted bugs: those in the engine's code, and those that this file system is enough for.
    pub fn planted() -> impl Iterator<Item = Self> {
        let once = [FrameKind::Batch, FrameKind::Checkpoint].map(Self::Once);
        let of_bytes =
            Unchecked::ALL.iter().copied().map(Self::Unchecked).chain(once).chain([Self::Believed]);
        Bug::ALL.iter().copied().map(Self::Bug).chain(of_bytes)
    }

    /// The name of a planted bug.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.texts().0
    }

    /// The bug in one line.
    #[must_use]
    pub fn text(self) -> &'static str {
        self.texts().1
    }

    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::Bug(bug) => (bug.name(), bug.text()),
            Self::LeftOut(site) => (site.call, "this call is not made"),
            Self::Ignored(site) => (site.call, "an error of this call is taken for success"),
            Self::Unchecked(what) => what.known(),
            Self::Once(FrameKind::Checkpoint) => {
                ("OneCarriedCopy", "the state carried forward is written once")
            }
            Self::Once(_) => ("OneVoteCopy", "a vote is written once in its batch"),
            Self::Believed => ("MisreadBelieved", "what was misread is read again from the page cache alone"),
        }
    }
}

/// A place in the engine's source that calls the file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Site {
    /// The source file, from the workspace.
    pub file: &'static str,
    /// The line in it, from 1.
    pub line: u32,
    /// What is called.
    pub call: &'static str,
}

/// The calls that can be left out.
pub const SYNCS: [&str; 3] = ["sync_data", "sync_all", "sync_dir"];

/// A file system whose directory can be looked up anew.
pub trait Anew: Vfs {
    /// What the directory's path names now.
    #[must_use]
    fn anew(&self) -> Self {
        self.clone()
    }
}

impl Anew for MemVfs {}

impl Anew for OsVfs {
    fn anew(&self) -> Self {
        Self::at(self.root())
    }
}

/// A file system, and the engine over it with one fault.
#[derive(Clone, Default)]
pub struct PlantedVfs<V = MemVfs>(pub V);

/// A file of a [`PlantedVfs`], and the name under which it was opened.
pub struct PlantedFile<F> {
    file: F,
    name: String,
}

impl<V: Anew> PlantedVfs<V> {
    fn vfs(&self) -> V {
        if Self::planted(Bug::ResolvedAnew) { self.0.anew() } else { self.0.clone() }
    }
}

/// The planted bug of a name.
///
/// # Errors
/// If no bug has it.
pub fn parse(name: &str) -> Result<Fault, String> {
    Fault::planted().find(|bug| bug.name() == name).ok_or_else(|| format!("no bug is called {name:?}"))
}

/// The fault that is on in this thread: one that is started for it needs it too.
#[must_use]
pub fn current() -> Option<Fault> {
    CURRENT.get()
}

/// Runs `f` with a fault switched on in this thread; off again afterwards, also after a panic.
pub fn with<T>(fault: Option<Fault>, f: impl FnOnce() -> T) -> T {
    struct Restore(Option<Fault>);
    impl Drop for Restore {
        fn drop(&mut self) {
            CURRENT.set(self.0);
        }
    }
    let _restore = Restore(CURRENT.replace(fault));
    f()
}

/// The places from which `f` called the file system of a [`PlantedVfs`] in this thread, and whether the call failed;
/// with both a place is in it twice.
pub fn sites(f: impl FnOnce()) -> BTreeSet<(Site, bool)> {
    SEEN.set(Some(BTreeSet::new()));
    f();
    SEEN.take().unwrap_or_default()
}

/// What was called until now counts no more: no crash comes so early.
pub fn forget_sites() {
    SEEN.with_borrow_mut(|seen| seen.iter_mut().for_each(BTreeSet::clear));
}

/// Makes a call, unless the fault at hand is that it is not made. `done` is what it gives when all is well.
#[track_caller]
fn call<T>(call: &'static str, done: T, make: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let place = Location::caller();
    let site = Site { file: place.file(), line: place.line(), call };
    if CURRENT.get() == Some(Fault::LeftOut(site)) {
        return Ok(done);
    }
    let result = make();
    SEEN.with_borrow_mut(|seen| {
        if let Some(seen) = seen {
            seen.insert((site, result.is_err()));
        }
    });
    if CURRENT.get() == Some(Fault::Ignored(site)) { result.or(Ok(done)) } else { result }
}

impl<V: Anew> Vfs for PlantedVfs<V> {
    type File = PlantedFile<V::File>;

    const PIECE: usize = V::PIECE;

    const OPEN_FILES: usize = V::OPEN_FILES;

    fn create_root(&self) -> io::Result<()> {
        self.vfs().create_root()
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.vfs().create_dir(path)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.vfs().list(dir)
    }

    fn create(&self, path: &str) -> io::Result<Self::File> {
        self.vfs().create(path).map(|file| PlantedFile { file, name: path.to_owned() })
    }

    fn open(&self, path: &str, access: Access) -> io::Result<Self::File> {
        self.vfs().open(path, access).map(|file| PlantedFile { file, name: path.to_owned() })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        call("rename", (), || self.vfs().rename(from, to))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        call("remove", (), || self.vfs().remove(path))
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        call("sync_dir", (), || self.vfs().sync_dir(dir))
    }

    fn available_space(&self) -> io::Result<u64> {
        self.vfs().available_space()
    }

    fn entropy(&self) -> io::Result<[u8; 16]> {
        self.vfs().entropy()
    }

    fn planted(bug: Bug) -> bool {
        CURRENT.get() == Some(Fault::Bug(bug))
    }
}

impl<F: File> PlantedFile<F> {
    /// Reads as a file whose bytes are believed.
    fn read_believed(&self, what: Unchecked, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut bytes = vec![0; usize::try_from(self.file.len()?).expect("stores under test are small")];
        read_exact_at(&self.file, &mut bytes, 0)?;
        what.mend(&mut bytes);
        let rest = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..)).unwrap_or_default();
        let len = rest.len().min(buf.len());
        buf[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }
}

/// Whether these are the first bytes of a frame's twin, and of which kind.
fn twin(bytes: &[u8]) -> Option<FrameKind> {
    let header_at = frame::HEADER_LEN - frame::Header::LEN;
    let raw = bytes.starts_with(&frame::MAGIC).then(|| bytes.get(header_at..))??;
    frame::Header::take(&mut &raw[..]).filter(|header| header.is_twin).map(|header| header.kind)
}

impl<F: File> File for PlantedFile<F> {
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
        call("write_at", buf.len(), || self.file.write_at(buf, offset))
    }

    fn allocate(&self, len: u64) -> io::Result<bool> {
        call("allocate", true, || self.file.allocate(len))
    }

    fn release(&self) {
        self.file.release();
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        call("set_len", (), || self.file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        call("sync_data", (), || self.file.sync_data())
    }

    fn sync_all(&self) -> io::Result<()> {
        call("sync_all", (), || self.file.sync_all())
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.file.try_lock()
    }

    fn is_shared(&self) -> io::Result<bool> {
        self.file.is_shared()
    }

    fn has_hole(&self) -> io::Result<bool> {
        self.file.has_hole()
    }

    fn is_named(&self, path: &str) -> io::Result<bool> {
        self.file.is_named(path)
    }
}
