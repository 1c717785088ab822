//! A directory from a backup.
//!
//! I own what a node may keep of its own past (P42). Its votes are stale, and so may be each entry that was not known to be
//! committed. So a replacement takes from a backup what it would take from a peer, under a new identity, and P31 holds of
//! it. I do not know how files are copied (see backup).

use std::path::Path;
use std::time::Duration;

use super::Engine;
use crate::backup::copy::{Target, clear, finish};
use crate::backup::files::Files;
use crate::backup::{Backup, Purpose};
use crate::error::{Error, Result};
use crate::identity;
use crate::inspect::Store;
use crate::options::{CreateOptions, Driver, Options};
use crate::planted::Bug;
use crate::snapshot::DIR as SNAPSHOTS;
use crate::status::GroupStatus;
use crate::submit::{Op, WriteBatch};
use crate::types::{Digest, GroupId, Identity, Index, Position, Shape, SnapshotOwner, Vote};
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;

impl Backup {
    /// Writes it into a directory that is missing or empty, and gives the position that was taken. Durable on return.
    /// `progress` hears how much is done, and of how much.
    ///
    /// # Errors
    /// What was begun gives its space back, and says [`Error::CreationIncomplete`], as after a crash.
    pub fn write_to(
        &self,
        dir: impl AsRef<Path>,
        purpose: Purpose,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Position> {
        if purpose != Purpose::Checkpoint {
            crate::create::refuse_network(dir.as_ref())?;
        }
        self.write_in(&OsVfs::at(dir), purpose, progress)
    }

    /// As [`Backup::write_to`], on any file system.
    pub fn write_in<V: Vfs>(
        &self,
        vfs: &V,
        purpose: Purpose,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Position> {
        if purpose == Purpose::Replacement && !V::planted(Bug::BackupKeepsVotes) {
            return self.replace(vfs, progress).map(|()| self.position());
        }
        Target { vfs, is_marked: purpose == Purpose::Checkpoint, link: &|_| Ok(false), progress }.write(self)
    }

    fn replace<V: Vfs>(&self, vfs: &V, progress: &dyn Fn(u64, u64)) -> Result<()> {
        let (old, _) = Store::open_read_only_in(self.files.clone())?;
        let Shape { identity: Identity { cluster, node, store }, unit, size, .. } = self.shape;
        // Not the old one's, also where entropy is simulated.
        let fresh = Digest::of(&[store, vfs.entropy().map_err(Error::io("read", "entropy"))?].concat());
        let seed =
            if V::planted(Bug::BackupKeepsTokens) { Some(store) } else { fresh.0.first_chunk().copied() };
        let usual = CreateOptions {
            first_segment_bytes: self.shape.at_least(0),
            ..CreateOptions::new(cluster, node)
        };
        let (lock, _) = crate::create::unnamed(
            vfs,
            &CreateOptions { segment_bytes: size, unit, seed, replacement: true, ..usual },
        )?;
        // Whatever the old store took. `take` keeps what is in flight small.
        let options = Options {
            driver: Driver::Caller,
            max_entry_bytes: u32::MAX,
            max_batch_bytes: u32::MAX,
            max_in_flight_bytes: u32::MAX.into(),
            ..Options::default()
        };
        let fill = || {
            let found = identity::read::<V>(&lock)?;
            let (new, _) = Engine::open_locked(vfs.clone(), lock, &found, options)?;
            let groups =
                old.groups().into_iter().map(|id| Ok((id, old.group(id)?))).collect::<Result<Vec<_>>>()?;
            let steps = |group: &GroupStatus| 1 + group.commit.0.saturating_sub(covered(group).0);
            let (mut done, total) = (0, groups.iter().map(|(_, group)| steps(group)).sum());
            for (id, group) in &groups {
                new.take(&old, *id, group, &|entries| progress(done + entries, total))?;
                done += steps(group);
            }
            new.close()
        };
        fill().inspect_err(|_| clear(vfs))?;
        finish(vfs)
    }
}

/// The last index that a group's snapshot covers.
fn covered(group: &GroupStatus) -> Index {
    group.snapshot.map_or(Index(0), |snapshot| snapshot.id.index)
}

/// Bytes of entries that are read at once, and that wait for a sync.
const AT_ONCE: u64 = 4 << 20;

impl<V: Vfs> Engine<V> {
    /// Says of a group that no consensus runs on it, as on one that only keeps snapshots. A [restore](Purpose::Replacement)
    /// leaves it recovering, and no peer would end that. It is then as after [`Engine::create_new_group`]. Durable on return.
    ///
    /// # Errors
    /// [`Error::UnknownGroup`], or of writing.
    pub fn never_votes(&self, group: GroupId) -> Result<()> {
        if !self.group(group)?.recovering {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        batch.push(group, Op::Vouch).vote(group, Vote::new(0, 0, []));
        self.commit_batch(batch)
    }

    /// Gives a replacement a group's snapshot, and the committed entries after it.
    fn take(
        &self,
        old: &Store<Files>,
        id: GroupId,
        group: &GroupStatus,
        progress: &dyn Fn(u64),
    ) -> Result<()> {
        let submit = |op| {
            let mut batch = WriteBatch::new();
            batch.push(id, Op::Vouch).push(id, op);
            let ticket = self.write_timeout(batch, Duration::MAX)?;
            let waiting = self.shared.front().load.bytes;
            if waiting < AT_ONCE.min(self.shape.size / 4) { Ok(()) } else { self.await_durable(&ticket) }
        };
        submit(Op::Create)?;
        match group.snapshot {
            Some(pointer) if pointer.owner == SnapshotOwner::Owned => {
                let reader = old.snapshot_reader(id)?;
                let mut writer = self.snapshot_writer(id, pointer.id, reader.membership())?;
                for chunk in reader.chunks() {
                    let raw = reader.read_chunk(chunk)?;
                    std::io::Write::write_all(&mut writer, &raw)
                        .map_err(Error::space("restoring", SNAPSHOTS))?;
                }
                writer.install()?;
            }
            Some(pointer) => submit(Op::Install(pointer))?,
            None => {}
        }
        let last = if V::planted(Bug::BackupKeepsUncommitted) { group.last.index } else { group.commit };
        let mut taken = covered(group);
        while taken < last {
            for entry in old.read(id, taken.next()..last.next(), AT_ONCE)? {
                taken = entry.id.index;
                submit(Op::Append(entry))?;
            }
            submit(Op::Commit(taken))?;
            progress(taken.0 - covered(group).0);
        }
        Ok(())
    }
}
