//! Backups of a store that runs.
//!
//! I own the instant of a backup, and what stays as it was then (P41). Appends wait for a look at memory, and for nothing
//! else. I do not know which bytes a backup has, nor how it is written (see backup).

use std::cell::OnceCell;
use std::path::Path;
use std::sync::Arc;

use super::Engine;
use crate::backup::copy::Target;
use crate::backup::files::Source;
use crate::backup::{Backup, Bookmark, End, Origin, Purpose, target};
use crate::error::{Error, Result};
use crate::identity;
use crate::planted::Bug;
use crate::snapshot::reader::SnapshotReader;
use crate::types::{Outcome, Position, SegmentId};
use crate::vfs::Vfs;
use crate::vfs::os::{OsVfs, SHARED};

impl Engine<OsVfs> {
    /// Copies the store into a directory that is missing or empty, while it goes on. The copy holds all that was submitted
    /// before the call, up to the position that is returned. It is read back and checked, and durable on return.
    ///
    /// On the same file system, sealed segments and snapshots are hard links, through which no store writes. Such a
    /// checkpoint shares the fate of the disk. [`Store`](crate::Store) opens it; [`Backup::write_to`] makes a node's store of it.
    ///
    /// # Errors
    /// Those of the other directory leave the store as it is. What was begun there says [`Error::CreationIncomplete`].
    /// [`Error::InsideStore`] if the directory is inside this store's.
    pub fn checkpoint(&self, dir: impl AsRef<Path>) -> Result<Position> {
        let (segments, to, shares) = (&self.shared.segments, OsVfs::at(dir), OnceCell::new());
        target::refuse_inside(&to, &self.shape.identity)?;
        let link = |path: &str| {
            if shares.get().is_none() {
                let agreed =
                    segments.vfs.share_with(&to).map_err(Error::io("sync the directory for", SHARED));
                let agreed = agreed.inspect_err(|e| self.shared.poison_on(e))?;
                shares.get_or_init(|| agreed);
            }
            // A full disk ends pins. Who recycles a file then must see its second name.
            segments.undisturbed(|| shares.get() == Some(&true) && segments.vfs.link(path, &to))
        };
        Target { vfs: &to, purpose: Purpose::Checkpoint, link: &link, progress: &|_, _| () }
            .write(&self.backup()?)
    }
}

impl<V: Vfs> Engine<V> {
    /// The store with all that was submitted so far, which is durable on return. Its files stay as they are until the
    /// backup is dropped, the handle goes or the disk is full.
    pub fn backup(&self) -> Result<Backup> {
        let (shared, segments) = (&self.shared, &self.shared.segments);
        let submitted = shared.front().submitted;
        self.await_position(submitted)?;
        let everything = segments.undisturbed(|| segments.catalog().pins.hold(SegmentId(u64::MAX)))?;
        let _snapshots = segments.catalog().pins.hold_snapshots();
        let end = {
            let (_turn, log) = (shared.turn()?, shared.log());
            End { segment: log.active.header.segment, len: log.active.offset.into(), position: log.position }
        };
        let pin = segments.catalog().pins.hold(end.segment);
        drop(everything);
        self.await_position(end.position)?;
        let sealed: Vec<_> = segments.catalog().sealed.keys().copied().collect();
        let of = move |vfs: &V| {
            let backup =
                Backup::assemble(&Source::of(vfs), sealed.iter().copied(), end, Origin::Engine, None)?;
            backup.check_lost().map(|()| backup)
        };
        let (whole, vfs) = (of(&segments.vfs), segments.vfs.clone());
        let members = move || vfs.copies(identity::NAME).iter().flat_map(&of).collect::<Vec<_>>();
        let mut backup = whole.or_else(|e| members().pop().ok_or(e))?;
        backup.members = Some(Box::new(members));
        let hold = |digest| {
            SnapshotReader::open_pinned(&segments.vfs, &self.shape.identity, digest, &shared.snapshots)
        };
        let held = backup.snapshots().map(hold).collect::<std::result::Result<Vec<_>, _>>()?;
        if !V::planted(Bug::BackupSnapshotsNotPinned) {
            backup.pins.push(Arc::new(std::sync::Mutex::new(held)));
        }
        if !V::planted(Bug::BackupSegmentsNotPinned) {
            backup.pins.push(pin);
        }
        Ok(backup)
    }

    /// Says that an archive holds a backup durably: the segments before its last are
    /// [pinned](crate::Options::unarchived_segments) no more.
    pub fn archived(&self, backup: &Bookmark) {
        let early = u64::from(V::planted(Bug::BackupUnpinsTooMuch));
        self.shared.segments.catalog().pins.archived(SegmentId(backup.segment + early));
        self.shared.ask_for_upkeep();
    }

    /// Seals the active segment with all that was submitted so far, unless it holds no record, and goes on in a fresh one.
    /// Gives the last position that is sealed. The file keeps its length until it is recycled. No backup needs this.
    ///
    /// # Errors
    /// `NoSpace` changes nothing: the reserve is not for this.
    pub fn seal_now(&self) -> Result<Position> {
        let submitted = self.shared.front().submitted;
        self.await_position(submitted)?;
        self.shared.seal()
    }

    fn await_position(&self, position: Position) -> Result<()> {
        let outcome = self.shared.wait(position);
        match self.shared.front().poison.clone() {
            Some(cause) => Err(Error::Poisoned { cause }),
            None if outcome == Outcome::Durable => Ok(()),
            None => Err(Error::Closed),
        }
    }
}
