//! The state behind a disk's lock, and the implementation of each call.
//!
//! A write changes what readers see. When tracking is on, a separate durable view changes only on a sync: directory
//! entries on a directory sync, data and size increases on fdatasync, and truncations on fsync. An inode number is a
//! fixed index into `inodes`. All behaviour is deterministic.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::fault::{Fate, Fault, Faults, SyncFailure};
use super::inode::Inode;
use super::names::{Change, Names, Tree, parent};
use crate::image::{Content, Image, PAGE};
use crate::trace::{Ino, Op, Step, Trace};

/// The number of free blocks reported when no capacity is set.
const PLENTY: u64 = 1 << 31;

/// The maximum file size, since `off_t` is signed.
const MAX_LEN: u64 = i64::MAX as u64;

/// The state shared by all clones of a disk.
#[derive(Default)]
pub(super) struct Inner {
    names: Names,
    inodes: Vec<Inode>,
    /// Whether the durable view is maintained.
    tracking: bool,
    /// The recording in progress.
    pub(super) trace: Option<Trace>,
    /// The acknowledgements so far.
    pub(super) acks: Vec<String>,
    pub(super) faults: Option<Faults>,
    pub(super) calls: u64,
    pub(super) capacity: Option<u64>,
    handles: u32,
}

/// Turns an injected fault into an error, for a call that cannot partially fail.
pub(super) fn fail_whole(fault: Option<Fault>) -> io::Result<()> {
    match fault {
        None => Ok(()),
        Some(Fault::Errno(number)) => Err(io::Error::from_raw_os_error(number)),
        Some(other) => panic!("{other:?} cannot be injected into this call"),
    }
}

impl Inner {
    pub(super) fn from_image(image: Image) -> Self {
        let mut inodes = Vec::with_capacity(image.files.len() + 4);
        let add = |(path, content)| {
            inodes.push(Inode::new(content));
            (path, Ino(number(inodes.len() - 1)))
        };
        let files = image.files.into_iter().map(add).collect();
        let dirs = image.dirs;
        Self { names: Names::new(Tree { dirs, files }), inodes, ..Self::default() }
    }

    /// Returns an independent disk with the same files and capacity.
    pub(super) fn copy(&self) -> Self {
        Self {
            names: Names::new(self.names.live.clone()),
            inodes: self.inodes.iter().map(Inode::copy).collect(),
            capacity: self.capacity,
            ..Self::default()
        }
    }

    pub(super) fn after_kill(&self) -> Self {
        Self {
            names: self.names.clone(),
            inodes: self.inodes.iter().map(Inode::closed).collect(),
            tracking: self.tracking,
            capacity: self.capacity,
            ..Self::default()
        }
    }

    /// No file may be open.
    pub(super) fn lose_power(&mut self, fate: &mut impl FnMut() -> Fate) {
        self.names.lose_power(fate);
        self.inodes.iter_mut().for_each(|inode| inode.links = 0);
        for ino in self.names.live.files.values() {
            self.inodes[ino.0 as usize].links += 1;
        }
        for inode in &mut self.inodes {
            match inode.links {
                0 => *inode = Inode::default(),
                _ => inode.lose_power(fate),
            }
        }
    }

    pub(super) fn bad_sectors(&self) -> Vec<(String, u64)> {
        let mut all = Vec::new();
        for (path, ino) in &self.names.live.files {
            all.extend(self.inode(*ino).bad_sectors.offsets().map(|offset| (path.clone(), offset)));
        }
        all
    }

    pub(super) fn image(&self) -> Image {
        self.image_of(&self.names.live, |inode| &inode.live)
    }

    pub(super) fn durable_image(&self) -> Image {
        assert!(self.tracking, "durable state is not tracked: call track, record or set_faults first");
        self.image_of(self.names.durable(), Inode::durable)
    }

    fn image_of<'a>(&'a self, tree: &Tree, content: impl Fn(&'a Inode) -> &'a Content) -> Image {
        let files = tree.files.iter().filter(|(path, _)| tree.reaches(path));
        let dirs = tree.dirs.iter().filter(|path| tree.reaches(path));
        Image {
            dirs: dirs.cloned().collect(),
            files: files.map(|(path, ino)| (path.clone(), content(self.inode(*ino)).clone())).collect(),
            ..Image::default()
        }
    }

    /// Starts maintaining the durable view. If tracking was off or `afresh` is set, the current contents become durable.
    pub(super) fn track(&mut self, afresh: bool) {
        if afresh || !self.tracking {
            self.names.settle();
            self.inodes.iter_mut().for_each(Inode::settle);
            self.tracking = true;
        }
    }

    pub(super) fn record(&mut self) {
        self.track(true);
        let inos = self.names.live.files.clone();
        self.trace = Some(Trace { initial: self.image(), inos, steps: Vec::new() });
    }

    pub(super) fn note(&mut self, op: impl FnOnce() -> Op) {
        self.note_sync(op, false);
    }

    fn note_sync(&mut self, op: impl FnOnce() -> Op, failed: bool) {
        if let Some(trace) = &mut self.trace {
            trace.steps.push(Step { failed, ..op().into() });
        }
    }

    /// Records an operation on an open file, unless the file was unlinked before the recording started.
    fn note_on(&mut self, ino: Ino, op: impl FnOnce() -> Op, failed: bool) {
        if !self.inode(ino).unseen {
            self.note_sync(op, failed);
        }
    }

    pub(super) fn inode(&self, ino: Ino) -> &Inode {
        &self.inodes[ino.0 as usize]
    }

    pub(super) fn inode_mut(&mut self, ino: Ino) -> &mut Inode {
        &mut self.inodes[ino.0 as usize]
    }

    /// Returns a file's current path, or `""` if it is unlinked.
    pub(super) fn name_of(&self, ino: Ino) -> String {
        let mut names = self.names.live.files.iter();
        let named = names.find(|(_, i)| **i == ino);
        named.map_or_else(String::new, |(path, _)| path.clone())
    }

    pub(super) fn lookup(&self, path: &str) -> io::Result<Ino> {
        match self.names.live.files.get(path) {
            Some(ino) => Ok(*ino),
            None if self.names.has_dir(path) => Err(ErrorKind::IsADirectory.into()),
            None => self.need_parent(path).and(Err(ErrorKind::NotFound.into())),
        }
    }

    /// Fails unless the parent directory exists.
    fn need_parent(&self, path: &str) -> io::Result<()> {
        self.need_dir(parent(path))
    }

    fn need_dir(&self, dir: &str) -> io::Result<()> {
        if self.names.has_dir(dir) {
            Ok(())
        } else if self.names.live.files.contains_key(dir) {
            Err(ErrorKind::NotADirectory.into())
        } else {
            Err(ErrorKind::NotFound.into())
        }
    }

    fn need_free_name(&self, path: &str) -> io::Result<()> {
        self.need_parent(path)?;
        if self.names.has_dir(path) || self.names.live.files.contains_key(path) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        Ok(())
    }

    pub(super) fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.need_dir(dir)?;
        Ok(self.names.list(dir))
    }

    pub(super) fn create_dir(&mut self, path: &str) -> io::Result<()> {
        self.need_free_name(path)?;
        self.names.change(Change::Dir(path.to_owned()), self.tracking);
        self.note(|| Op::CreateDir { path: path.to_owned() });
        Ok(())
    }

    pub(super) fn create(&mut self, path: &str) -> io::Result<Ino> {
        self.need_free_name(path)?;
        let ino = Ino(number(self.inodes.len()));
        self.inodes.push(Inode::new(Content::default()));
        self.names.change(Change::Add(path.to_owned(), ino), self.tracking);
        self.note(|| Op::Create { path: path.to_owned(), ino });
        Ok(ino)
    }

    pub(super) fn hard_link(&mut self, from: &str, to: &str) -> io::Result<()> {
        let ino = self.lookup(from)?;
        self.need_free_name(to)?;
        self.inode_mut(ino).links += 1;
        self.names.change(Change::Add(to.to_owned(), ino), self.tracking);
        self.note(|| Op::Link { path: to.to_owned(), ino });
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.need_parent(from)?;
        self.need_parent(to)?;
        let ino = self.lookup(from)?;
        if self.names.has_dir(to) {
            // Linux returns ENOTEMPTY if the target is an ancestor of the source.
            let above = from.strip_prefix(to).is_some_and(|rest| rest.starts_with('/') || to.is_empty());
            let kind = if above { ErrorKind::DirectoryNotEmpty } else { ErrorKind::IsADirectory };
            return Err(kind.into());
        }
        let replaced = self.names.live.files.get(to).copied();
        // As in POSIX, a rename between two names of one file does nothing.
        if replaced == Some(ino) {
            return Ok(());
        }
        let change = Change::Move { from: from.to_owned(), to: to.to_owned(), ino };
        self.names.change(change, self.tracking);
        self.note(|| Op::Rename { from: from.to_owned(), to: to.to_owned() });
        if let Some(replaced) = replaced {
            self.inode_mut(replaced).links -= 1;
            self.reclaim(replaced);
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, path: &str) -> io::Result<()> {
        let ino = self.lookup(path)?;
        self.names.change(Change::Remove(path.to_owned()), self.tracking);
        self.note(|| Op::Remove { path: path.to_owned() });
        self.inode_mut(ino).links -= 1;
        self.reclaim(ino);
        Ok(())
    }

    /// Frees an unlinked, closed file, unless a crash could bring it back.
    fn reclaim(&mut self, ino: Ino) {
        let tracking = self.tracking;
        let inode = self.inode_mut(ino);
        if !tracking && inode.links == 0 && inode.open == 0 {
            *inode = Inode::default();
        }
    }

    pub(super) fn sync_dir(&mut self, dir: &str, fault: Option<Fault>) -> io::Result<()> {
        self.need_dir(dir)?;
        let failure = sync_failure(fault)?;
        let ok = self.names.sync(dir, failure);
        self.note_sync(|| Op::SyncDir { path: dir.to_owned() }, !ok || failure.is_some());
        sync_result(ok)
    }

    /// Opens a file handle. Returns its ID and the number of sync errors that it should not report.
    pub(super) fn open_handle(&mut self, ino: Ino) -> (u32, u64) {
        self.handles += 1;
        let inode = self.inode_mut(ino);
        inode.open += 1;
        let seen = inode.errors_seen_at_open();
        (self.handles, seen)
    }

    pub(super) fn close(&mut self, ino: Ino, handle: u32) {
        let inode = self.inode_mut(ino);
        inode.open -= 1;
        if inode.lock == Some(handle) {
            inode.lock = None;
        }
        self.reclaim(ino);
    }

    pub(super) fn try_lock(&mut self, ino: Ino, handle: u32) -> bool {
        *self.inode_mut(ino).lock.get_or_insert(handle) == handle
    }

    /// Returns the number of free blocks.
    fn free(&self) -> u64 {
        let Some(capacity) = self.capacity else {
            return PLENTY;
        };
        let taken = self.inodes.iter().filter(|i| i.links > 0 || i.open > 0);
        capacity.saturating_sub(taken.map(Inode::blocks).sum())
    }

    pub(super) fn available_space(&self) -> u64 {
        self.free() * PAGE as u64
    }

    pub(super) fn write(&mut self, ino: Ino, mut bytes: &[u8], offset: u64) -> io::Result<usize> {
        if MAX_LEN.saturating_sub(offset) < bytes.len() as u64 {
            return Err(ErrorKind::FileTooLarge.into());
        }
        if self.capacity.is_some() && !bytes.is_empty() {
            let fits = self.inode(ino).fits(offset, bytes.len(), self.free());
            if fits == 0 {
                return Err(ErrorKind::StorageFull.into());
            }
            bytes = &bytes[..fits];
        }
        if !bytes.is_empty() {
            let tracking = self.tracking;
            let inode = self.inode_mut(ino);
            inode.bad_sectors.write(offset..offset + bytes.len() as u64, inode.live.len)?;
            inode.write(offset, bytes, tracking);
            self.note_on(ino, || Op::Write { ino, offset, data: Arc::from(bytes) }, false);
        }
        Ok(bytes.len())
    }

    pub(super) fn set_len(&mut self, ino: Ino, len: u64) -> io::Result<()> {
        if len > MAX_LEN {
            return Err(ErrorKind::FileTooLarge.into());
        }
        let tracking = self.tracking;
        self.inode_mut(ino).set_len(len, tracking);
        self.note_on(ino, || Op::SetLen { ino, len }, false);
        Ok(())
    }

    pub(super) fn sync(
        &mut self,
        ino: Ino,
        all: bool,
        fault: Option<Fault>,
        seen: &AtomicU64,
    ) -> io::Result<()> {
        let failure = sync_failure(fault)?;
        let ok = self.inode_mut(ino).sync(all, failure, seen);
        let op = || if all { Op::SyncAll { ino } } else { Op::SyncData { ino } };
        self.note_on(ino, op, !ok || failure.is_some());
        sync_result(ok)
    }
}

/// Returns an injected writeback failure, or an error if the sync should fail before it starts.
fn sync_failure(fault: Option<Fault>) -> io::Result<Option<SyncFailure>> {
    match fault {
        Some(Fault::FailSync(failure)) => Ok(Some(failure)),
        other => fail_whole(other).map(|()| None),
    }
}

fn sync_result(ok: bool) -> io::Result<()> {
    if ok { Ok(()) } else { Err(io::Error::other("a sync failed")) }
}

fn number(n: usize) -> u32 {
    u32::try_from(n).expect("fewer than 2^32 files")
}
