//! A file that is open on one or both members of a mirror.
//!
//! A read-only handle is opened on a member when it is first read there, which keeps a healthy mirror at one descriptor for
//! each file. That is only correct while the name still refers to the same file. So a handle is detached from its name
//! before the name is renamed, replaced or removed, and from then on it is never opened by name again.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Weak};

use super::dir::Dir;
use crate::sync::{Mutex, lock};
use crate::vfs::{Access, DynFile};

/// The descriptors of one file.
pub(crate) struct Handle {
    /// The name by which it was opened.
    pub path: String,
    pub access: Access,
    state: Mutex<HandleState>,
}

struct HandleState {
    /// The descriptor on each member, with the [`Dir::life`] in which it was opened.
    files: [Option<(u64, Arc<DynFile>)>; 2],
    /// The name may refer to another file by now.
    is_detached: bool,
}

impl HandleState {
    fn is_open(&self) -> bool {
        self.files.iter().any(Option::is_some)
    }
}

impl Handle {
    pub(crate) fn new(path: &str, access: Access) -> Arc<Self> {
        let state = Mutex::new(HandleState { files: [None, None], is_detached: false });
        Arc::new(Self { path: path.to_owned(), access, state })
    }

    pub(super) fn keep(&self, dir: &Dir, file: DynFile) {
        let before = lock(&self.state).files[dir.member].replace((dir.life, Arc::new(file)));
        drop(before);
    }

    /// Its descriptor on a member, if it is open there.
    pub(crate) fn open_on(&self, dir: &Dir) -> Option<Arc<DynFile>> {
        let state = lock(&self.state);
        state.files[dir.member].as_ref().filter(|(life, _)| *life == dir.life).map(|(_, file)| file.clone())
    }

    /// Its descriptor on a member, opened now if necessary. `NotFound` if the name no longer identifies the file.
    pub(crate) fn on(&self, dir: &Dir) -> io::Result<Arc<DynFile>> {
        if let Some(file) = self.open_on(dir) {
            return Ok(file);
        } else if self.access == Access::ReadWrite {
            return Err(ErrorKind::NotFound.into());
        }
        let file = Arc::new(dir.vfs.open(&self.path, self.access)?);
        // Checked after the open, because a handle is detached before its name changes. The first open decides which file
        // the handle refers to, so it cannot be wrong.
        let mut state = lock(&self.state);
        if state.is_detached && state.is_open() {
            drop(state);
            return self.open_on(dir).ok_or(ErrorKind::NotFound.into());
        }
        let before = state.files[dir.member].replace((dir.life, file.clone()));
        drop((state, before));
        Ok(file)
    }

    /// Any descriptor that it has.
    pub(crate) fn anywhere(&self) -> Option<Arc<DynFile>> {
        lock(&self.state).files.iter().flatten().map(|(_, file)| file.clone()).next()
    }

    /// Detaches it. Returns whether it is open and its name referred to that file until now.
    fn detach(&self) -> bool {
        let mut state = lock(&self.state);
        !std::mem::replace(&mut state.is_detached, true) && state.is_open()
    }

    /// Opens a detached handle on a member that is about to change the name, so that the file stays readable on both.
    pub(super) fn open_before_change(&self, dir: &Dir) {
        if self.open_on(dir).is_none()
            && let Ok(file) = dir.vfs.open(&self.path, Access::Again)
        {
            self.keep(dir, file);
        }
    }
}

/// The read-only handles of a mirror, and the names that are being changed.
pub(super) struct Names {
    handles: Vec<Weak<Handle>>,
    changing: Vec<String>,
}

impl Names {
    pub(super) fn new() -> Self {
        Self { handles: Vec::new(), changing: Vec::new() }
    }

    /// A read-only handle that is not open yet.
    pub(super) fn handle(&mut self, path: &str, access: Access) -> Arc<Handle> {
        let handle = Handle::new(path, access);
        if self.changing.iter().any(|name| name == path) {
            handle.detach();
            return handle;
        }
        if self.handles.len() == self.handles.capacity() {
            self.handles.retain(|handle| handle.strong_count() > 0);
            self.handles.reserve(self.handles.len());
        }
        self.handles.push(Arc::downgrade(&handle));
        handle
    }

    /// Starts a change of these names. Returns every live handle, so that the caller drops them outside the lock.
    pub(super) fn begin_change(&mut self, paths: &[&str]) -> Vec<Arc<Handle>> {
        self.changing.extend(paths.iter().map(|path| (*path).to_owned()));
        self.handles.iter().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn end_change(&mut self, paths: &[&str]) {
        for path in paths {
            let at = self.changing.iter().position(|name| name == path).expect("the change was begun");
            self.changing.swap_remove(at);
        }
    }
}

/// Detaches the handles that have one of these names. Returns those that each member should open before it changes them.
pub(super) fn detach(handles: &[Arc<Handle>], paths: &[&str]) -> Vec<Weak<Handle>> {
    let affected = handles.iter().filter(|handle| paths.contains(&handle.path.as_str()));
    affected.filter(|handle| handle.detach()).map(Arc::downgrade).collect()
}
