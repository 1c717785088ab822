//! Records completed changes to names and lengths as steps, for both recorders.
//!
//! Only files, directories and symbolic links are recorded. Operations in a removed directory are ignored.

use std::fs::Metadata;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;

use rustix::fs::FallocateFlags;

use super::{TraceWriter, Who};
use crashcheck_core::trace::Op;

/// A name in a directory, which is identified by its host inode number.
#[derive(Clone, Copy, Debug)]
pub struct At<'n> {
    /// The directory.
    pub dir: u64,
    /// The name's text.
    pub name: &'n str,
}

fn is_recorded(meta: &Metadata) -> bool {
    meta.is_dir() || meta.is_file() || meta.is_symlink()
}

impl TraceWriter {
    /// A new file.
    pub fn made_file(&mut self, who: Who, at: At<'_>, file: &Metadata) {
        if let Some(path) = self.path(at.dir, at.name) {
            let ino = self.new_ino(file.ino());
            self.note(who, Op::Create { path, ino });
            self.range_syncs.changed_inode(file.ino());
            self.saw(file);
        }
    }

    /// A new file without a name.
    pub fn made_unnamed(&mut self, who: Who, file: &Metadata) {
        let ino = self.new_ino(file.ino());
        self.note(who, Op::CreateUnnamed { ino });
        self.saw(file);
    }

    /// A new directory.
    pub fn made_dir(&mut self, who: Who, at: At<'_>, dir: &Metadata) {
        if let Some(path) = self.path(at.dir, at.name) {
            self.place_dir(dir.ino(), at.dir, at.name);
            self.number_dir(dir.ino());
            self.note(who, Op::CreateDir { path });
            self.saw(dir);
        }
    }

    /// A new symbolic link, or a further name of one.
    pub fn made_symlink(&mut self, who: Who, at: At<'_>, target: String) {
        if let Some(path) = self.path(at.dir, at.name) {
            self.note(who, Op::Symlink { path, target });
        }
    }

    /// A further name of a file, or its first.
    pub fn linked(&mut self, who: Who, at: At<'_>, file: &Metadata) {
        if let (Some(path), Some(ino)) = (self.path(at.dir, at.name), self.ino(file.ino())) {
            self.note(who, Op::Link { path, ino });
            self.range_syncs.changed_inode(file.ino());
        }
    }

    /// A name is gone; `was` is what it named.
    pub fn removed(&mut self, who: Who, at: At<'_>, was: &Metadata) {
        let Some(path) = self.path(at.dir, at.name) else { return };
        if was.is_dir() {
            self.note(who, Op::RemoveDir { path });
            self.dirs.remove(&was.ino());
        } else if is_recorded(was) {
            self.note(who, Op::Remove { path });
        }
    }

    /// A directory was moved out of the recorded one. Returns its host inode number and those of its subdirectories.
    pub(crate) fn moved_out(&mut self, who: Who, at: At<'_>, dir: &Metadata) -> Vec<u64> {
        let inside: Vec<u64> =
            self.dirs.keys().copied().filter(|dir| self.dir_path(*dir).is_some()).collect();
        self.removed(who, at, dir);
        let gone: Vec<u64> = inside.into_iter().filter(|dir| self.dir_path(*dir).is_none()).collect();
        for dir in &gone {
            self.dirs.remove(dir);
            self.dir_numbers.remove(dir);
        }
        gone
    }

    /// A host inode number was reused for a file outside the recorded directory.
    pub(crate) fn forget_file(&mut self, backing_ino: u64) {
        self.inos.remove(&backing_ino);
    }

    /// A rename. `was` is what the new name referred to before; after an exchange it has the old name.
    pub fn renamed(
        &mut self,
        who: Who,
        [from, to]: [At<'_>; 2],
        moved: &Metadata,
        was: Option<&Metadata>,
        exchanged: bool,
    ) {
        let paths = (self.path(from.dir, from.name), self.path(to.dir, to.name));
        let (Some(old), Some(new)) = paths else { return };
        if exchanged {
            self.note(who, Op::Exchange { one: old, other: new });
            let dir = was.filter(|was| was.is_dir());
            dir.into_iter().for_each(|was| self.place_dir(was.ino(), from.dir, from.name));
        } else if was.is_some_and(|was| was.ino() == moved.ino()) {
            // Two names of one file: nothing happens.
            return;
        } else if is_recorded(moved) {
            self.note(who, Op::Rename { from: old, to: new });
            self.range_syncs.changed_inode(moved.ino());
        } else if was.is_some_and(is_recorded) {
            self.note(who, Op::Remove { path: new });
        }
        if moved.is_dir() {
            self.place_dir(moved.ino(), to.dir, to.name);
        }
    }

    /// A file has another length.
    pub fn cut(&mut self, who: Who, backing_ino: u64, len: u64) {
        if let Some(ino) = self.ino(backing_ino) {
            self.note(who, Op::SetLen { ino, len });
            self.range_syncs.changed_inode(backing_ino);
        }
    }

    /// A file or directory was synced, or of a file only its data.
    pub fn synced(&mut self, who: Who, of: &Metadata, data: bool, failed: bool) {
        let sync = |ino| if data { Op::SyncData { ino } } else { Op::SyncAll { ino } };
        let op = if of.is_dir() {
            self.dir_path(of.ino()).map(|path| Op::SyncDir { path })
        } else {
            self.ino(of.ino()).map(sync)
        };
        op.into_iter().for_each(|op| self.note_sync(who, op, failed));
        if !data && !failed && who.entered + 1 >= self.steps() {
            self.range_syncs.synced_inode(of.ino());
        }
    }

    /// A range was allocated, zeroed or punched; the lengths are those before and after.
    pub fn allocated(
        &mut self,
        who: Who,
        backing_ino: u64,
        range: Range<u64>,
        mode: FallocateFlags,
        [before, after]: [u64; 2],
    ) {
        let Some(ino) = self.ino(backing_ino) else { return };
        if mode.intersects(FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE) {
            let len = range.end.min(before).saturating_sub(range.start);
            self.note(who, Op::Zero { ino, offset: range.start, len });
        }
        if after != before {
            self.cut(who, backing_ino, after);
        }
    }
}
