//! Resyncs a mirror member while the store is being written.
//!
//! The member first gets the other's file names as of one point in the stream, and from then on repeats every
//! call. Between calls, the files are copied one by one. Repeating a call is harmless, so the members are
//! equal once the copy is done and the member has caught up.
//!
//! Before it is overwritten, the member repairs what the other has lost and durably takes the role `Copy`. It
//! can be rolled back until it is in service (see `rollback`). A directory without this store's badge is
//! written only if the application asks for that.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use seawall_format::mirror::{Badge, Role};
use seawall_format::segment::{file_name, parse_name};
use seawall_format::timeline::{Comparison, Point};
use seawall_format::types::SegmentId;

use super::MirrorWorker;
use super::choose::outdates;
use super::claim::{Tree, bind, claim, has_store_files, is_set_aside, tree};
use super::patches::holds;
use super::repair::{is_unreadable, read, read_up_to};
use super::supply::scan_segment;
use crate::metadata::quarantine::{self, Contents, Step};
use crate::metadata::{highwater, identity};
use crate::mirror::vfs::dir::{Dir, WritableFiles};
use crate::mirror::vfs::queues::Kind;
use crate::mirror::vfs::unless;
use crate::recovery::facts::SegmentFact;
use crate::snapshot::parse_path;
use crate::sync::lock;
use crate::types::error::Error;
use crate::types::mirror::{Side, SideFault};
use crate::vfs::write::write_all_at;
use crate::vfs::{Access, DynFile, DynVfs, File, OutOfDescriptors, Unusual};

/// Bytes that are compared, written and synced at once.
const PIECE: usize = 1 << 20;

/// A file that is being copied: its name and handle on the source, and its handle on the target.
struct FileCopy {
    from: OnceLock<(String, Arc<DynFile>)>,
    /// With whether the rollback journal needed the file unchanged when it was opened.
    to: OnceLock<(DynFile, bool)>,
}

impl MirrorWorker {
    /// Locks a member that is out of service, and makes it follow the other's calls.
    pub(super) fn begin(&self, member: Side, is_new: bool) -> io::Result<()> {
        let stream = &self.stream;
        // Wait until the other member has recorded that it is alone. After a crash, the open would otherwise still need this one.
        stream.barrier()?;
        let generation = stream.take(member, (self.places)(member)).ok_or(ErrorKind::ResourceBusy)?;
        let badge = Badge { store: self.shape.identity.store, generation, side: member, role: Role::Copy };
        failpoint!(MirrorOnWrongMount, let is_new = true);
        let found = stream.ask(member, move |dir| Ok(reclaim(dir, badge, is_new)))?.map_err(|fault| {
            stream.put_out(member, fault);
            io::Error::other("the member cannot be used for a resync")
        })?;
        // An entry may have become corrupt on the other member while it ran alone. This one then has the last intact copy.
        let files = stream.ask(member, |dir| tree(&dir.vfs))?.files;
        failpoint!(MirrorCopiesRot, let files = BTreeSet::<String>::new());
        let mut differing = Vec::new();
        for path in &files {
            if !self.heal(member.other(), path, false)? {
                differing.extend(parse_name(path));
                self.check_snapshot_file(member, path)?;
            }
        }
        differing.iter().try_for_each(|id| self.save_last_copies(member, *id))?;
        // The other member's identity is destroyed, and this one's is too old to replace it. A salvage can still use it.
        if identity::from_bytes(&self.read_copy(member.other(), identity::NAME)?).is_err() {
            let why =
                "neither member has a current IDENTITY, so the store will not open again: replace the node";
            return Err(io::Error::other(why));
        }
        // The other member was reverted to an image from when it ran alone, and this one could not be read at the open.
        match self.compare_records(member, &differing).map_err(io::Error::other)? {
            Comparison::Same | Comparison::Behind => self.save_replaced_data(member, &files)?,
            Comparison::Ahead | Comparison::Forked => {
                self.quarantine_data(member, &files)?;
                tracing::error!(
                    "the {member} member of the mirror has writes that the store lacks, and keeps its files in quarantine/"
                );
            }
            // The same may have happened more starts ago than the lineage lists.
            Comparison::Unknown => {
                self.quarantine_data(member, &files)?;
                tracing::warn!(
                    "the {member} member of the mirror is too old to compare with the store, and keeps its files in quarantine/"
                );
            }
        }
        self.become_copy(found, badge)?;
        let weak = Arc::downgrade(stream);
        stream.ask(member.other(), move |dir| {
            let (mut tree, written) = (tree(&dir.vfs)?, lock(&dir.written).clone());
            let stream = weak.upgrade().expect("the stream is alive while it runs this call");
            for (_, path) in written.iter().filter(|(handle, _)| handle.strong_count() > 0) {
                // An open file that was deleted from outside is copied too, and then restored by a resync in the other direction.
                if tree.files.insert(path.clone()) {
                    stream.suspect(path);
                }
            }
            lock(&dir.uncopied).clone_from(&tree.files);
            stream.follow(member, Box::new(move |dir| align(dir, &tree, &written)));
            Ok(())
        })?;
        stream.ask(member, |_| Ok(()))
    }

    /// Fails if a member may have the last intact copy of a file of a current snapshot. The repair skips a file if a read of
    /// either copy fails, which a lack of descriptors is enough for.
    fn check_snapshot_file(&self, member: Side, path: &str) -> io::Result<()> {
        let is_needed = || self.store.usable_part(path, &[]).is_some();
        let Some(name) = parse_path(path).filter(|_| is_needed()) else { return Ok(()) };
        let is_intact_on = |member| {
            let (file, bytes) = read(&self.stream.dir(member).vfs, path, &self.shape, false)?;
            if bytes.is_empty() && file.len()? > 0 {
                return Err(io::Error::other(format!("{path} cannot be read")));
            }
            Ok(holds(name, &self.shape, &bytes))
        };
        // The snapshot may have been replaced meanwhile.
        if is_intact_on(member.other()).unwrap_or(false) || !is_intact_on(member)? || !is_needed() {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "only this member has an intact copy of {path}, and the repair from it failed"
        )))
    }

    /// Quarantines a member's data if it has some that a snapshot has replaced, and a snapshot is corrupt. A salvage may need it.
    fn save_replaced_data(&self, member: Side, files: &BTreeSet<String>) -> io::Result<()> {
        let source = self.stream.dir(member.other());
        let is_replaced = |path: &String| {
            self.store.usable_part(path, &[]).is_none() && source.vfs.open(path, Access::Again).is_err()
        };
        if !files.iter().filter(|path| is_data(path)).any(is_replaced)
            || !self.store.has_corrupt_snapshot().map_err(io::Error::other)?
        {
            return Ok(());
        }
        self.quarantine_data(member, files)?;
        tracing::error!(
            "a snapshot is corrupt; the {member} member of the mirror keeps its older files in quarantine/"
        );
        Ok(())
    }

    /// Compares the records in these segments of a member with the store's past. The newest ones vouch for those before them.
    fn compare_records(&self, member: Side, segments: &[SegmentId]) -> Result<Comparison, Error> {
        let vfs = &self.stream.dir(member).vfs;
        let store = &self.shape.identity.store;
        let is_own = |comparison| matches!(comparison, Comparison::Ahead | Comparison::Forked);
        let mut result = Comparison::Behind;
        for id in segments {
            match scan_segment(vfs, *id, &self.shape) {
                Ok((_, fact)) => {
                    if let Some(end) = end_of_new_records(&fact).filter(|_| !is_own(result)) {
                        result = self.store.compare(end)?;
                    }
                }
                // A file that can never be read must not keep the member out of service. But if the error is transient, the
                // file may have the only copy of such records, unless the member's watermark rules that out.
                Err(e) => {
                    let Some(high) = highwater::read(vfs, store)? else { return Err(e) };
                    let timeline = highwater::extras(vfs, store, &high)?.stamp.timeline;
                    if is_own(self.store.compare(Point {
                        epoch: high.epoch,
                        timeline,
                        position: high.position,
                    })?) {
                        return Err(e);
                    }
                }
            }
        }
        Ok(result)
    }

    /// Quarantines the files that a salvage of a member needs.
    fn quarantine_data(&self, member: Side, files: &BTreeSet<String>) -> io::Result<()> {
        let mut needed = files.iter().filter(|path| is_data(path) || *path == identity::NAME);
        needed.try_for_each(|path| self.quarantine(member, path.clone()).map(drop))
    }

    /// Copies a member's file into its own quarantine, and returns the copy's path. If the disk is too full, the resync fails.
    fn quarantine(&self, member: Side, path: String) -> io::Result<String> {
        self.stream.ask(member, move |dir| {
            let step = Step::Overwrite(&dir.vfs.open(&path, Access::Again)?, &[quarantine::ALL]);
            let retired = quarantine::retire(&dir.vfs, &format!("{member}/{path}"), step, Contents::Needed);
            Ok(retired.map_err(io::Error::other)?.kept.concat())
        })
    }

    /// A member's copy of a segment or the identity. It is empty if the file is missing.
    fn read_copy(&self, member: Side, path: &str) -> io::Result<Vec<u8>> {
        let most = if path == identity::NAME { identity::FILE_LEN as u64 } else { self.shape.longest() + 1 };
        match self.stream.dir(member).open_to_copy(path) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(e) => Err(e),
            Ok(file) => read_up_to(&*file, 0, usize::try_from(file.len()?.min(most)).expect("64-bit")),
        }
    }

    /// Gives the store the entries that only this member's segment has intact. If that is not safe, keeps the segment.
    fn save_last_copies(&self, member: Side, id: SegmentId) -> io::Result<()> {
        let path = file_name(id);
        let bytes = match self.read_copy(member, &path) {
            // A file that can never be read must not keep the member out of service. But if the error is transient and the
            // store's own copy of an entry is corrupt, this file has the last one.
            Err(e) if OutOfDescriptors::carried(&e).is_none() => {
                return self.store.has_all_entries_of(id).map_err(io::Error::other)?.then_some(()).ok_or(e);
            }
            read => read?,
        };
        if !self.store.take_entries(id, &bytes).map_err(io::Error::other)? {
            let copy = self.quarantine(member, path)?;
            tracing::error!(
                "a segment may be corrupt or lost; the {member} member of the mirror keeps an older copy as {copy}"
            );
        }
        Ok(())
    }

    /// Copies the next file. After the last one, puts the member in service.
    pub(super) fn go_on(&self, member: Side) -> io::Result<()> {
        let copied = Arc::new(FileCopy { from: OnceLock::new(), to: OnceLock::new() });
        let opened = copied.clone();
        // Open it through the stream, so that both members get the same file even if it is renamed.
        self.stream.call(Kind::Open, move |dir| opened.open(dir, member))?;
        if copied.from.get().is_none() {
            self.stream.ask(member, |dir| {
                dir.vfs.sync_dir("")?;
                tree(&dir.vfs)?.dirs.iter().try_for_each(|name| dir.vfs.sync_dir(name))
            })?;
            self.stream.join(member, || self.discard_kept(member))?;
            self.was_tried.store(false, Ordering::Relaxed);
            return Ok(());
        }
        let source = self.stream.dir(member.other()).vfs.clone();
        let files = copied.clone();
        let is_solid = self.stream.ask(member, move |_| files.begin())?;
        for offset in (0..).step_by(PIECE) {
            let files = copied.clone();
            let source = source.clone();
            if !self.stream.ask(member, move |dir| files.copy(&source, dir, offset, is_solid))? {
                break;
            }
        }
        Ok(())
    }
}

fn is_data(path: &str) -> bool {
    parse_name(path).is_some() || parse_path(path).is_some()
}

/// The end of a segment, unless it only repeats earlier records, as that of an interrupted open or of a rewrite does.
fn end_of_new_records(fact: &SegmentFact) -> Option<Point> {
    let header = fact.known_header()?;
    let position = fact.end().filter(|end| *end > header.recovered_to)?;
    Some(Point { epoch: header.epoch, timeline: fact.stamp().timeline, position })
}

/// Locks the directory now at a member's path, if it may be overwritten. Returns its badge.
fn reclaim(dir: &Dir, copy: Badge, is_new: bool) -> Result<Badge, SideFault> {
    let mut claimed = claim(&dir.vfs);
    if matches!(claimed, Err(SideFault::Locked)) {
        // The lock may be our own, from the member's previous period of service.
        let last = lock(&dir.lock).take();
        drop(last);
        claimed = claim(&dir.vfs);
    }
    let (found, file) = match claimed {
        Err(SideFault::Missing) if is_new => bind(&dir.vfs, copy)?,
        Err(SideFault::Foreign) if is_new && !has_store_files(&dir.vfs)? => bind(&dir.vfs, copy)?,
        claimed => claimed?,
    };
    // The volume that is now mounted at this path may be another store's, the other member, or one that has run alone since.
    if found.store != copy.store {
        return Err(SideFault::Foreign);
    } else if found.side != copy.side {
        return Err(SideFault::Swapped);
    } else if found.role == Role::Alone || outdates(&found, &Badge { role: Role::Alone, ..copy }) {
        return Err(SideFault::Diverged);
    }
    let last = lock(&dir.lock).replace(Arc::new(file));
    drop(last);
    Ok(found)
}

/// Creates and removes files so that a member has the `wanted` names, and opens those that the other has
/// open.
fn align(dir: &Dir, wanted: &Tree, written: &WritableFiles) -> io::Result<()> {
    let found = tree(&dir.vfs)?;
    for path in found.files.difference(&wanted.files) {
        if !is_set_aside(path) {
            dir.remove(path)?;
        }
    }
    for name in &wanted.dirs {
        unless(ErrorKind::AlreadyExists, dir.vfs.create_dir(name))?;
    }
    for path in wanted.files.difference(&found.files) {
        dir.create(path)?;
    }
    for (handle, path) in written.iter().filter_map(|(handle, path)| Some((handle.upgrade()?, path))) {
        let file = open_target(dir, path)?;
        dir.keep_by_copy(path)?;
        dir.attach(&handle, path, file);
    }
    Ok(())
}

/// Opens a file that the resync will overwrite. One that must not be written, such as a file that a checkpoint shares by a
/// hard link, is replaced by an empty one.
fn open_target(dir: &Dir, path: &str) -> io::Result<DynFile> {
    match dir.vfs.open(path, Access::ReadWrite) {
        Err(e) if e.get_ref().is_some_and(|inner| inner.is::<Unusual>()) => {
            dir.remove(path)?;
            dir.create(path)
        }
        file => file,
    }
}

impl FileCopy {
    /// On the source, picks and opens the next file. On the target (`gets`), which runs later, opens the same
    /// one.
    fn open(&self, dir: &Dir, gets: Side) -> io::Result<()> {
        if dir.member != gets {
            let Some(path) = lock(&dir.uncopied).pop_first() else { return Ok(()) };
            let file = dir.open_to_copy(&path)?;
            self.from.get_or_init(|| (path, file));
        } else if let Some((path, _)) = self.from.get() {
            let file = open_target(dir, path)?;
            self.to.get_or_init(|| (file, dir.is_untouched(path)));
        }
        Ok(())
    }

    fn files(&self) -> (&DynFile, &DynFile) {
        (&self.from.get().expect("the source is open").1, &self.to.get().expect("the target is open").0)
    }

    /// The name of the copy, if it was needed for a rollback when it was opened.
    fn recorded_name(&self) -> Option<&str> {
        self.to.get().filter(|(_, is_recorded)| *is_recorded)?;
        self.from.get().map(|(path, _)| path.as_str())
    }

    /// Makes the target's length durable. Returns whether it is fully allocated, so that equal pieces can be
    /// skipped.
    fn begin(&self) -> io::Result<bool> {
        let (from, to) = self.files();
        // After a failed sync, the length may exist only in the cache. Changing it forces it to be written
        // again.
        let len = to.len()?;
        to.set_len(len + 1).and_then(|()| to.set_len(len)).and_then(|()| to.sync_all())?;
        Ok(len >= from.len()? && !to.has_hole()?)
    }

    /// Copies a piece, durably; `false` after the last.
    fn copy(&self, source: &DynVfs, dir: &Dir, offset: u64, is_solid: bool) -> io::Result<bool> {
        // The file was removed on both members meanwhile, and this descriptor now refers to what a rollback needs.
        if self.recorded_name().is_some_and(|path| dir.was_moved(path)) {
            return Ok(false);
        }
        let before_change = || self.recorded_name().map_or(Ok(()), |path| dir.keep_by_copy(path));
        let (from, to) = self.files();
        let len = from.len()?;
        let left = usize::try_from(len.saturating_sub(offset)).expect("64-bit");
        let bytes = match read_up_to(from, offset, left.min(PIECE)) {
            // Nothing repairs a quarantined file or the chunk of an abandoned transfer, so it would fail every resync.
            Err(_)
                if self
                    .from
                    .get()
                    .is_some_and(|(path, _)| is_set_aside(path) || is_unreadable(source, path)) =>
            {
                return Ok(false);
            }
            read => read?,
        };
        // After a failed sync, the cache may differ from the disk.
        to.forget(offset, bytes.len() as u64);
        if !(is_solid && read_up_to(to, offset, bytes.len()).is_ok_and(|there| there == bytes)) {
            // Guard against a transient misread: write what two reads agree on, or else a third read.
            let again = || {
                from.forget(offset, bytes.len() as u64);
                read_up_to(from, offset, bytes.len())
            };
            let third = (again()? != bytes).then(again).transpose()?;
            before_change()?;
            write_all_at(to, third.as_ref().unwrap_or(&bytes), offset)?;
            to.sync_data()?;
        }
        if left <= PIECE {
            if to.len()? != len {
                before_change()?;
            }
            to.set_len(len).and_then(|()| to.sync_all())?;
        }
        Ok(left > PIECE)
    }
}
