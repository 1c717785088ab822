//! Online backups: choose a consistent point in the log, and pin the files that are needed to copy it.
//!
//! Appends are blocked only while that point is read from memory. The other modules here select and write the bytes.

use std::cell::OnceCell;
use std::io;
use std::path::Path;
use std::sync::Arc;

use seawall_format::snapshot::FileName;
use seawall_format::types::{Outcome, Position, SegmentId, Shape};

use crate::backup::copy::Target;
use crate::backup::files::Source;
use crate::backup::{Backup, Bookmark, LogEnd, Purpose, target};
use crate::engine::RawEngine;
use crate::engine::rebuild::Offers;
use crate::log::Segments;
use crate::log::repair::remove_leftover;
use crate::metadata::identity;
use crate::mirror::read_repaired;
use crate::snapshot::reader::RawSnapshotReader;
use crate::types::error::{Error, Result};
use crate::types::report::Lost;
use crate::vfs::os::SHARED;
use crate::vfs::{Access, DynVfs};

impl RawEngine {
    pub(crate) fn checkpoint(&self, dir: &Path) -> Result<Position> {
        let to = DynVfs::at(dir);
        target::refuse_inside(&to, &self.shape.identity)?;
        // A mirror cannot share its files, because it repairs them in place.
        let dirs = self.shared.segments.vfs.as_os().zip(to.as_os());
        let share = || dirs.map_or(Ok(false), |(own, to)| own.share_with(to));
        self.checkpoint_in(&to, &share, &|path| dirs.is_some_and(|(own, to)| own.link(path, to)))
    }

    /// Writes a checkpoint. `share` marks both directories before the first hard link, and returns whether they can have links.
    pub(crate) fn checkpoint_in(
        &self,
        to: &DynVfs,
        share: &dyn Fn() -> io::Result<bool>,
        hard_link: &dyn Fn(&str) -> bool,
    ) -> Result<Position> {
        let shares = OnceCell::new();
        let link = |path: &str| {
            if shares.get().is_none() {
                let agreed = self.mark_as_shared(share)?.map_err(Error::io("sync the directory for", SHARED));
                let agreed = agreed.inspect_err(|e| self.shared.poison_on(e))?;
                shares.get_or_init(|| agreed);
            }
            // A full disk releases pins. Link under the lock, so that recycling sees the new link and spares the file.
            self.shared.segments.without_recycling(|| shares.get() == Some(&true) && hard_link(path))
        };
        Target { vfs: to, purpose: Purpose::Checkpoint, link: &link, progress: &|_, _| () }
            .write(&self.backup()?)
    }

    /// Calls `share`. If that fails to sync a new marker, removes it, because the next checkpoint would rely on its name.
    fn mark_as_shared(&self, share: impl Fn() -> io::Result<bool>) -> Result<io::Result<bool>> {
        let segments = &self.shared.segments;
        // The lock keeps a concurrent checkpoint from linking a file in between.
        segments.without_recycling(|| {
            let is_new =
                segments.vfs.open(SHARED, Access::Read).is_err_and(|e| e.kind() == io::ErrorKind::NotFound);
            let shared = share();
            if shared.is_err() && is_new {
                drop(remove_leftover(&segments.vfs, SHARED));
            }
            shared
        })
    }

    pub(crate) fn backup(&self) -> Result<Backup> {
        let backup = self.pin_backup()?;
        if !backup.view.has_holes() {
            return Ok(backup);
        }
        // The store may still have a deleted segment open, or know where the entries of a damaged one are.
        drop(backup);
        let sealed: Vec<_> = self.shared.segments.catalog().sealed.keys().copied().collect();
        sealed.into_iter().try_for_each(|id| self.shared.try_rebuild(id, &Offers::new()).map(drop))?;
        self.pin_backup()
    }

    fn pin_backup(&self) -> Result<Backup> {
        let (shared, segments) = (&self.shared, &self.shared.segments);
        let submitted = shared.queue.read(|state| state.frames.submitted);
        self.await_position(submitted)?;
        shared.queue.check_names()?;
        // A lost snapshot file may have been put back.
        shared.try_recheck_snapshots();
        let everything = segments.without_recycling(|| segments.catalog().pins.hold(SegmentId(u64::MAX)))?;
        let _snapshots = segments.catalog().pins.hold_snapshots();
        let (end, recent) = shared.queue.read_log(|log| {
            let end = LogEnd {
                segment: log.active.header.segment,
                len: log.active.offset.into(),
                position: log.position,
            };
            (end, log.active.history.clone())
        })?;
        let pin = segments.catalog().pins.hold(end.segment);
        drop(everything);
        self.await_position(end.position)?;
        let sealed: Vec<_> = segments.catalog().sealed.keys().copied().collect();
        let (observer, vfs) = (shared.corruption_observer(), segments.vfs.clone());
        let store = Arc::downgrade(segments);
        let events = shared.audit_log.newest();
        let of = move |source: &Source| {
            let mut backup = Backup::assemble(source, sealed.iter().copied(), end, events, &recent, None)?;
            // A full disk releases the pins. Entries may then be missing from the backup only.
            let has_all = |it: Arc<Segments>| sealed.iter().all(|id| it.catalog().sealed.contains_key(id));
            if !store.upgrade().is_some_and(has_all) {
                backup = backup.without_holes()?;
            }
            backup.observer = Some(observer.clone());
            Ok(backup)
        };
        let mut backup = if self.status().mirror.is_some() {
            of_mirror(vfs, self.shape, of)
        } else {
            of(&Source::of(&vfs))
        }
        .inspect_err(|e| shared.recheck(e))?;
        if let Err(error) = backup.check_lost() {
            shared.recheck(&error);
            // A full disk releases the pins, so a file may be missing from the backup although the store has lost nothing.
            let is_real = |lost: &Lost| match lost {
                Lost::SnapshotPointer { group, .. } => {
                    self.group(*group).is_ok_and(|g| g.lost.contains(lost))
                }
                _ => true,
            };
            if !backup.lost().iter().all(is_real) {
                return Err(error);
            }
        }
        let hold = |digest| {
            RawSnapshotReader::open_pinned(&segments.vfs, &self.shape.identity, digest, &shared.snapshots)
        };
        let readable = backup.snapshots().filter(|digest| backup.has_manifest(*digest));
        let held = readable.map(hold).collect::<std::result::Result<Vec<_>, _>>()?;
        failpoint!(BackupSnapshotsNotPinned, let held = Vec::new());
        backup.pins.push(Arc::new(std::sync::Mutex::new(held)));
        failpoint!(BackupSegmentsNotPinned, return Ok(backup));
        backup.pins.push(pin);
        Ok(backup)
    }

    pub(crate) fn mark_archived(&self, backup: &Bookmark) {
        let last = SegmentId(backup.segment);
        failpoint!(BackupUnpinsTooMuch, let last = last.next());
        self.shared.segments.catalog().pins.archived(last);
        self.shared.queue.request_maintenance();
    }

    pub(crate) fn seal_now(&self) -> Result<Position> {
        let submitted = self.shared.queue.read(|state| state.frames.submitted);
        self.await_position(submitted)?;
        self.shared.seal()
    }

    fn await_position(&self, position: Position) -> Result<()> {
        let outcome = self.shared.queue.wait(position);
        match self.shared.queue.read(|state| state.poison.clone()) {
            Some(cause) => Err(Error::Poisoned { cause }),
            None if outcome == Outcome::Durable => Ok(()),
            None => Err(Error::Closed),
        }
    }
}

/// The backup of a mirror. If it is corrupt, retries read each member by itself. The last combines the intact parts of both,
/// and only that one carries corruption over.
fn of_mirror(
    vfs: DynVfs,
    shape: Shape,
    of: impl Fn(&Source) -> Result<Backup> + Send + Sync + 'static,
) -> Result<Backup> {
    let intact = |backup: Result<Backup>| {
        let mut backup = backup.ok().filter(|backup| backup.check_lost().is_ok())?;
        backup.has_alternative = true;
        Some(backup)
    };
    let members = move |vfs: &DynVfs, of: &dyn Fn(&Source) -> Result<Backup>| -> Vec<_> {
        let each = vfs.copies(identity::NAME).into_iter().map(|member| of(&Source::of(&member)));
        // The last frames of a member that lags look destroyed.
        each.filter_map(intact).filter(Backup::has_all_frames).collect()
    };
    let combined = move |vfs: &DynVfs, of: &dyn Fn(&Source) -> Result<Backup>| {
        let members = vfs.copies(identity::NAME);
        // Reads through the mirror may switch between two copies of different lengths.
        let base = members
            .first()
            .filter(|it| it.open(identity::NAME, Access::Again).is_ok())
            .unwrap_or(vfs)
            .clone();
        let source =
            Source::with_substitutes(&base.clone(), move |path| read_repaired(&base, &members, path, &shape));
        // The parts of two copies may not fit together.
        match of(&source) {
            Err(e @ Error::Corrupt { .. }) => {
                vfs.copies(identity::NAME).iter().find_map(|it| of(&Source::of(it)).ok()).ok_or(e)
            }
            other => other,
        }
    };
    let first = intact(of(&Source::of(&vfs))).or_else(|| members(&vfs, &of).pop());
    let Some(mut backup) = first else { return combined(&vfs, &of) };
    // Once the pins are released, the store may delete a snapshot, manifest first. The backup must then fail, not omit it.
    let manifests: Vec<_> = backup.snapshots().map(|digest| FileName::Manifest(digest).path()).collect();
    backup.members = Some(Box::new(move || {
        let last = combined(&vfs, &of)
            .ok()
            .filter(|_| manifests.iter().all(|it| vfs.open(it, Access::Read).is_ok()));
        members(&vfs, &of).into_iter().chain(last).collect()
    }));
    Ok(backup)
}
