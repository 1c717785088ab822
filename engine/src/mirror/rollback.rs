//! Decides when a member that is being resynced starts and stops keeping its previous state.
//!
//! The state is kept from before its badge says `Copy` until the member is in service. It is dropped earlier
//! only if the disk has space for the new state but not for both, since the mirror would otherwise stay
//! degraded forever. `vfs::journal` keeps the files.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;

use seawall_format::mirror::{Badge, JOURNAL, Journal, Role};
use seawall_format::segment::is_spare;

use super::MirrorWorker;
use super::claim::{is_set_aside, tree};
use crate::mirror::vfs::dir::Dir;
use crate::mirror::vfs::journal::{discard, read_resync_log, sync_dirs, write_resync_log};
use crate::sync::lock;
use crate::types::mirror::Side;
use crate::vfs::{Access, DynVfs, File, OutOfDescriptors};

impl MirrorWorker {
    /// Changes the badge of a member from `found` to `copy`, after recording the state that it has.
    pub(super) fn become_copy(&self, found: Badge, copy: Badge) -> io::Result<()> {
        let member = copy.side;
        if self.was_tried.swap(true, Ordering::Relaxed) && self.is_full() && self.fits_only_once(member)? {
            tracing::warn!(
                "the {member} member of the mirror is too full to keep its previous state during the resync"
            );
            return self.stream.ask(member, move |dir| discard_all(dir).and_then(|()| dir.write_role(&copy)));
        }
        self.stream.ask(member, move |dir| record(dir, &found, &copy).and_then(|()| dir.write_role(&copy)))
    }

    /// Whether a member's disk is full, and would have room for the store if the member kept nothing else.
    fn fits_only_once(&self, member: Side) -> io::Result<bool> {
        let (free, used) =
            self.stream.ask(member, |dir| Ok((dir.vfs.available_space()?, bytes(&dir.vfs, 0)?)))?;
        // If the other member has a file that cannot be opened, this one's previous state may hold the last copy of it.
        let needed = bytes(&self.stream.dir(member.other()).vfs, u64::MAX)?;
        Ok(free < self.shape.longest() && free + used >= needed)
    }

    /// Removes a member's rollback files once it is in service. Each removal is a separate call, so writes
    /// continue.
    pub(super) fn discard_kept(&self, member: Side) -> io::Result<()> {
        let found = self.stream.ask(member, |dir| tree(&dir.vfs))?;
        if found.kept.is_empty() {
            return Ok(());
        }
        for path in found.kept {
            self.stream.ask(member, move |dir| dir.remove(&path))?;
        }
        self.stream.ask(member, move |dir| sync_dirs(&dir.vfs, &found.dirs))
    }

    /// Removes rollback files left on members in service by a rollback, or by a stop right after a resync.
    pub(crate) fn discard_kept_files(&self) {
        for member in Side::BOTH {
            if self.stream.absent().is_none_or(|(out, _)| out != member) {
                // The files only take space, and the next open tries again.
                drop(self.discard_kept(member));
            }
        }
    }
}

/// The length of a file; `None` if it cannot be opened or was removed meanwhile.
fn length(vfs: &DynVfs, path: &str) -> io::Result<Option<u64>> {
    match vfs.open(path, Access::Again).and_then(|file| file.len()) {
        Err(e) if OutOfDescriptors::carried(&e).is_some() => Err(e),
        len => Ok(len.ok()),
    }
}

/// The total length of a member's files. One that cannot be opened counts as `unknown` bytes, unless it was removed meanwhile.
fn bytes(vfs: &DynVfs, unknown: u64) -> io::Result<u64> {
    let found = tree(vfs)?;
    found.files.iter().chain(&found.kept).try_fold(0_u64, |sum, path| {
        let len = match vfs.open(path, Access::Again).and_then(|file| file.len()) {
            Ok(len) => len,
            Err(e) if e.kind() == io::ErrorKind::NotFound => 0,
            Err(e) if OutOfDescriptors::carried(&e).is_some() => return Err(e),
            Err(_) => unknown,
        };
        Ok(sum.saturating_add(len))
    })
}

fn discard_all(dir: &Dir) -> io::Result<()> {
    let found = tree(&dir.vfs)?;
    discard(&dir.vfs, &found.kept)?;
    sync_dirs(&dir.vfs, &found.dirs)
}

/// Writes the journal of a member: for its present files, or for those that an interrupted resync has recorded.
fn record(dir: &Dir, found: &Badge, copy: &Badge) -> io::Result<()> {
    let (vfs, present) = (&dir.vfs, tree(&dir.vfs)?);
    let files = if let Some(earlier) = read_resync_log(vfs, found)? {
        // The earlier process may have died before it synced the kept files' names.
        sync_dirs(vfs, &present.dirs)?;
        earlier.files
    } else {
        if present.kept.contains(JOURNAL) {
            // After a failed sync, the role record that ended the last resync may exist only in the page cache.
            dir.write_role(found)?;
        }
        discard_all(dir)?;
        if found.role == Role::Copy {
            // It was never complete, or has already dropped its previous state.
            return Ok(());
        }
        let needed = present.files.iter().filter(|path| !is_spare(path) && !is_set_aside(path));
        let measured = needed.map(|path| Ok((path.clone(), length(vfs, path)?.unwrap_or(u64::MAX))));
        measured.collect::<io::Result<BTreeMap<_, _>>>()?
    };
    let journal = Journal::new(found, copy, files);
    write_resync_log(vfs, &journal)?;
    let untouched = tree(vfs)?.rollback(&journal).untouched();
    lock(&dir.recorded).untouched = untouched;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::vfs::Vfs;
    use crate::vfs::code::EACCES;
    use crate::vfs::mem::{CallKind, Fault, MemVfs};

    #[test]
    fn a_file_that_cannot_be_opened_is_not_taken_for_an_empty_one() {
        let vfs = MemVfs::new();
        vfs.create_root().unwrap();
        Vfs::create(&vfs, "HIGHWATER").unwrap().set_len(7).unwrap();
        assert_eq!(bytes(&vfs.erased(), u64::MAX).unwrap(), 7);
        vfs.set_faults(Some(Arc::new(|call| (call.kind == CallKind::Open).then_some(Fault::Errno(EACCES)))));
        assert_eq!(bytes(&vfs.erased(), u64::MAX).unwrap(), u64::MAX);
    }
}
