//! One member's directory, from when it joins the mirror until it is taken out of service.
//!
//! It tracks the current names of the files that are open for writing, so that a rejoining member can open
//! the same ones. No lock is held during I/O.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Weak};

use seawall_format::mirror::{Badge, Role, Side};

use super::handle::Handle;
use super::journal::JournalState;
use super::{role_file, unless};
use crate::sync::{Mutex, lock};
use crate::vfs::{Access, Vfs};

/// Files that are open for writing, each with the name that it has now.
pub(crate) type WritableFiles<V> = Vec<(Weak<Handle<V>>, String)>;

/// A member's directory during one period of service.
pub(crate) struct Dir<V: Vfs> {
    pub side: Side,
    pub vfs: V,
    /// Counts how often the member has joined. A handle from an earlier period may refer to another file.
    pub life: u64,
    /// Its locked `MIRROR` file.
    pub lock: Mutex<Option<Arc<V::File>>>,
    pub written: Mutex<WritableFiles<V>>,
    /// The current names of its files that a resync has not yet copied to the other member.
    pub uncopied: Mutex<BTreeSet<String>>,
    /// The files that it keeps for a rollback while it is resynchronised.
    pub recorded: Mutex<JournalState>,
}

impl<V: Vfs> Dir<V> {
    pub(crate) fn new(side: Side, vfs: V, life: u64, locked: Option<Arc<V::File>>) -> Arc<Self> {
        let (written, uncopied, recorded) = Default::default();
        Arc::new(Self { side, vfs, life, lock: Mutex::new(locked), written, uncopied, recorded })
    }

    /// Writes its badge. Durable on return.
    pub(crate) fn write_role(&self, badge: &Badge) -> io::Result<()> {
        assert_eq!(badge.side, self.side, "a side wears its own badge");
        let file = lock(&self.lock).clone().expect("a side that is written is locked");
        role_file::write::<V>(&file, badge)?;
        if badge.role != Role::Copy {
            *lock(&self.recorded) = JournalState::default();
        }
        Ok(())
    }

    pub(crate) fn create(&self, path: &str) -> io::Result<V::File> {
        self.vacate(path)?;
        self.vfs.create(path)
    }

    pub(crate) fn open_for_writing(&self, path: &str) -> io::Result<V::File> {
        self.keep_by_copy(path)?;
        self.vfs.open(path, Access::ReadWrite)
    }

    /// Registers this member's handle of a file that is open for writing.
    pub(crate) fn attach(&self, handle: &Arc<Handle<V>>, path: &str, file: V::File) {
        handle.keep(self, file);
        let mut written = lock(&self.written);
        written.retain(|(handle, _)| handle.strong_count() > 0);
        written.push((Arc::downgrade(handle), path.to_owned()));
    }

    pub(crate) fn is_written(&self, path: &str) -> bool {
        lock(&self.written).iter().any(|(handle, name)| name == path && handle.strong_count() > 0)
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

    pub(crate) fn remove(&self, path: &str) -> io::Result<()> {
        if !self.keep_by_rename(path)? {
            unless(io::ErrorKind::NotFound, self.vfs.remove(path))?;
        }
        self.unname(path);
        Ok(())
    }

    fn unname(&self, path: &str) {
        lock(&self.written).retain(|(_, name)| name != path);
        lock(&self.uncopied).remove(path);
    }
}
