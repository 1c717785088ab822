//! One member's directory, from when it joins the mirror until it is taken out of service.
//!
//! It tracks the current names of the files that are open for writing, so that a rejoining member can open
//! the same ones. During a resync it keeps the files that a rollback needs. No lock is held during I/O.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Weak};

use seawall_format::mirror::{Badge, NAME, Role, Side};
use seawall_format::segment::parse_name;

use super::handle::Handle;
use super::journal::{kept_name, parent, publish};
use super::{role_file, unless};
use crate::sync::{Mutex, lock};
use crate::vfs::write::write_all_at;
use crate::vfs::{Access, DynFile, DynVfs, File, read_or_fill};

/// Bytes that are copied at once.
const PIECE: u64 = 1 << 20;

/// What has happened to the recorded files since the resync began. Empty for a member that is not being resynchronised.
#[derive(Default)]
pub(crate) struct JournalState {
    /// Files that must be kept before they change.
    pub untouched: BTreeSet<String>,
    /// Files that were kept by a rename. A descriptor that was opened before that refers to the kept file.
    pub moved: BTreeSet<String>,
}

/// Files that are open for writing, each with the name that it has now.
pub(crate) type WritableFiles = Vec<(Weak<Handle>, String)>;

/// A member's directory during one period of service.
pub(crate) struct Dir {
    pub member: Side,
    pub vfs: DynVfs,
    /// Counts how often the member has joined. A handle from an earlier period may refer to another file.
    pub life: u64,
    /// Its locked `MIRROR` file.
    pub lock: Mutex<Option<Arc<DynFile>>>,
    pub written: Mutex<WritableFiles>,
    /// The current names of its files that a resync has not yet copied to the other member.
    pub uncopied: Mutex<BTreeSet<String>>,
    /// The files that it keeps for a rollback while it is resynchronised.
    pub recorded: Mutex<JournalState>,
}

impl Dir {
    pub(crate) fn new(member: Side, vfs: DynVfs, life: u64, locked: Option<Arc<DynFile>>) -> Arc<Self> {
        let (written, uncopied, recorded) = Default::default();
        Arc::new(Self { member, vfs, life, lock: Mutex::new(locked), written, uncopied, recorded })
    }

    /// Writes its badge. Durable on return.
    pub(crate) fn write_role(&self, badge: &Badge) -> io::Result<()> {
        assert_eq!(badge.side, self.member, "the badge belongs to another member");
        role_file::write(&*self.role_file()?, badge)?;
        if badge.role != Role::Copy {
            *lock(&self.recorded) = JournalState::default();
        }
        Ok(())
    }

    /// Whether the disk has both copies of its badge.
    pub(super) fn has_role(&self) -> io::Result<bool> {
        role_file::is_intact(&*self.role_file()?)
    }

    /// Its locked `MIRROR` file, which is created again if it was deleted from outside.
    fn role_file(&self) -> io::Result<Arc<DynFile>> {
        let file = lock(&self.lock).clone().expect("a member is locked before it is written");
        if file.is_named(NAME)? {
            return Ok(file);
        }
        // The old handle holds the lock on the directory.
        let file = Arc::new(self.vfs.create(NAME)?.holding(Some(file)));
        file.try_lock()?.then_some(()).ok_or(ErrorKind::ResourceBusy)?;
        self.vfs.sync_dir("")?;
        let deleted = lock(&self.lock).replace(file.clone());
        drop(deleted);
        Ok(file)
    }

    pub(crate) fn create(&self, path: &str) -> io::Result<DynFile> {
        self.vacate(path)?;
        self.vfs.create(path)
    }

    pub(crate) fn open_for_writing(&self, path: &str) -> io::Result<DynFile> {
        self.keep_by_copy(path)?;
        self.vfs.open(path, Access::ReadWrite)
    }

    /// Registers this member's handle of a file that is open for writing.
    pub(crate) fn attach(&self, handle: &Arc<Handle>, path: &str, file: DynFile) {
        handle.keep(self, file);
        let mut written = lock(&self.written);
        written.retain(|(handle, _)| handle.strong_count() > 0);
        written.push((Arc::downgrade(handle), path.to_owned()));
    }

    /// Fails if a segment that is open for writing was deleted or replaced from outside, because no open would find its data.
    pub(super) fn check_name(&self, handle: &Arc<Handle>, file: &DynFile) -> io::Result<()> {
        let is_it = |(other, name): &&(Weak<Handle>, String)| {
            other.as_ptr() == Arc::as_ptr(handle) && parse_name(name).is_some()
        };
        let name = lock(&self.written).iter().find(is_it).map(|(_, name)| name.clone());
        match name {
            Some(name) if !file.is_named(&name)? => {
                Err(io::Error::new(ErrorKind::NotFound, format!("{name} was deleted or replaced")))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn is_written(&self, path: &str) -> bool {
        lock(&self.written).iter().any(|(handle, name)| name == path && handle.strong_count() > 0)
    }

    /// Opens a file for reading. One that was deleted from outside can still be read while it is open for writing.
    pub(crate) fn open_to_copy(&self, path: &str) -> io::Result<Arc<DynFile>> {
        self.vfs.open(path, Access::Again).map(Arc::new).or_else(|e| {
            let written = lock(&self.written).clone();
            let mut handles =
                written.iter().filter(|(_, name)| name == path && e.kind() == ErrorKind::NotFound);
            let file = handles.find_map(|(handle, _)| handle.upgrade()?.open_on(self));
            file.ok_or(e)
        })
    }

    pub(crate) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.keep_by_copy(from)?;
        self.keep_by_rename(to)?;
        self.vacate(to)?;
        self.vfs.rename(from, to)?;
        self.unname(to);
        for (_, name) in lock(&self.written).iter_mut().filter(|(_, name)| name == from) {
            to.clone_into(name);
        }
        let mut uncopied = lock(&self.uncopied);
        if uncopied.remove(from) {
            uncopied.insert(to.to_owned());
        }
        Ok(())
    }

    #[track_caller] // So that `mutate-calls` attributes the removal to the caller.
    pub(crate) fn remove(&self, path: &str) -> io::Result<()> {
        if !self.keep_by_rename(path)? {
            unless(ErrorKind::NotFound, self.vfs.remove(path))?;
        }
        self.unname(path);
        Ok(())
    }

    fn unname(&self, path: &str) {
        lock(&self.written).retain(|(_, name)| name != path);
        lock(&self.uncopied).remove(path);
    }

    pub(crate) fn is_untouched(&self, path: &str) -> bool {
        lock(&self.recorded).untouched.contains(path)
    }

    pub(crate) fn was_moved(&self, path: &str) -> bool {
        lock(&self.recorded).moved.contains(path)
    }

    /// Keeps a recorded file that is about to lose its name. Returns whether it was one, and is therefore gone.
    fn keep_by_rename(&self, path: &str) -> io::Result<bool> {
        if !self.is_untouched(path) {
            return Ok(false);
        }
        unless(ErrorKind::NotFound, self.vfs.rename(path, &kept_name(path)))?;
        let mut recorded = lock(&self.recorded);
        recorded.untouched.remove(path);
        recorded.moved.insert(path.to_owned());
        Ok(true)
    }

    /// Frees a name for another file. The rename that keeps the recorded file must be durable first.
    fn vacate(&self, path: &str) -> io::Result<()> {
        if self.was_moved(path) { self.vfs.sync_dir(parent(path)) } else { Ok(()) }
    }

    /// Keeps a recorded file that is about to be written or renamed. Durable on return.
    pub(crate) fn keep_by_copy(&self, path: &str) -> io::Result<()> {
        if !self.is_untouched(path) {
            return Ok(());
        }
        let from = self.vfs.open(path, Access::Again)?;
        let mut is_unreadable = false;
        let copied = publish(&self.vfs, &kept_name(path), |to| {
            let (len, mut piece) = (from.len()?, Vec::new());
            (0..len.div_ceil(PIECE)).map(|n| n * PIECE).try_for_each(|at| {
                piece.resize(usize::try_from(PIECE.min(len - at)).expect("a piece is small"), 0);
                read_or_fill(&from, &mut piece, at).inspect_err(|_| is_unreadable = true)?;
                write_all_at(to, &piece, at)?;
                to.sync_data()
            })
        });
        if is_unreadable {
            // An unreadable file must not fail every attempt: the next one finds the name free, and copies the whole file.
            self.keep_by_rename(path)?;
        }
        copied.map(|()| _ = lock(&self.recorded).untouched.remove(path))
    }
}
