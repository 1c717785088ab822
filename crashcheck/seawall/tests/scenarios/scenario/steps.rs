//! The steps of a scenario that write to the log, take snapshots and run maintenance.
//!
//! Each derives its operations from the model's current state, and the model decides whether the engine must accept
//! or refuse them.

use seawall::backup::{Backup, Purpose};
use seawall::vfs::Vfs;
use seawall::{
    Entry, Error, GroupId, Index, LogId, MergePolicy, Outcome, SnapshotPointer, Store, Vote, WriteBatch,
};

use super::cost::Budget;
use super::disks::Disks;
use super::run::Session;
use super::{Checked, Failure, ensure, must};
use seawall_check::difference::difference;
use seawall_check::execute::{refusal, write_batch, write_snapshot};
use seawall_check::observe::observe;
use seawall_check::oracle::{Act, Group, Snapshot, State, What};
use seawall_check::random::{content, payload};
use seawall_check::step::term_of;

/// The entry sizes of a batch.
const BATCHES: [&[usize]; 4] = [&[40], &[24, 90, 300], &[1500, 60], &[6000, 6000]];
/// Snapshot sizes. Full chunks are shared among snapshots; the last, partial chunk of each is its own.
const SNAPSHOT_BYTES: [usize; 3] = [200, 700, 1500];
/// The ids of the many small groups.
const CROWD: std::ops::Range<u64> = 100..124;

impl<V: Vfs> Session<'_, V> {
    pub(super) fn group(&self, id: GroupId) -> &Group {
        &self.world.state.groups[&id]
    }

    fn serial(&mut self) -> u64 {
        self.world.serial += 1;
        self.world.serial
    }

    /// Entries of these sizes that follow the group's last one.
    pub(super) fn next_entries(&mut self, id: GroupId, sizes: &[usize]) -> Vec<Act> {
        let (last, term) = (self.group(id).last.index.0, term_of(self.group(id)));
        let entry = |(index, bytes): (u64, &usize)| {
            Act::new(id, What::Append(Entry::command(index, term, payload(self.serial(), *bytes))))
        };
        (last + 1..).zip(sizes).map(entry).collect()
    }

    pub(super) fn submit(&mut self, acts: &[Act]) -> Checked {
        self.submit_built(acts, write_batch(acts))
    }

    /// Writes the batch of these operations, and applies them to the model if they must be accepted.
    pub(super) fn submit_built(&mut self, acts: &[Act], batch: WriteBatch) -> Checked {
        let (engine, mut next) = (self.engine, self.world.state.clone());
        let verdict = next.apply(acts);
        let damage = self.world.damage.left_in(&next);
        let is_blocked = acts
            .iter()
            .any(|act| matches!(act.what, What::Append(_) | What::Vote(_)) && damage.blocks(act.group));
        let size = |act: &Act| if let What::Append(entry) = &act.what { entry.data.len() as u64 } else { 0 };
        let budget = Budget::batch(acts.iter().map(size).sum());
        match (self.metered(budget, || engine.write(batch).map(|ticket| ticket.wait())), verdict) {
            (Ok(Outcome::Durable), Ok(())) if !is_blocked => {
                for (id, group) in next.groups.iter_mut().filter(|(_, group)| group.incarnation.is_none()) {
                    group.incarnation = Some(must("group", engine.group(*id))?.incarnation);
                }
                (self.world.state, self.world.damage) = (next, damage);
                Ok(())
            }
            (Err(Error::Blocked { .. }), _) if is_blocked => Ok(()),
            // To detect a conflict the engine reads the entry that is there.
            (Err(Error::Damaged { .. }), Err(_)) if is_blocked => Ok(()),
            (Err(e), Err(expected)) if refusal(&e) == Some(expected) => Ok(()),
            (result, _) => {
                let text = format!(
                    "a batch ended with {result:?}; the model has {verdict:?}, blocked: {is_blocked}"
                );
                Err(Failure { check: "state", text })
            }
        }
    }

    /// Checks the result of publishing or installing a snapshot, and applies it to the model.
    pub(super) fn settle_snapshot(&mut self, act: &Act, result: seawall::Result<SnapshotPointer>) -> Checked {
        let mut next = self.world.state.clone();
        match (result, next.apply(std::slice::from_ref(act))) {
            (Ok(pointer), Ok(())) => {
                let snapshot = next.groups.get_mut(&act.group).and_then(|group| group.snapshot.as_mut());
                snapshot.expect("the model just applied the snapshot").digest = Some(pointer.digest);
                self.world.damage = self.world.damage.left_in(&next);
                self.world.state = next;
                Ok(())
            }
            (Err(e), Err(expected)) if refusal(&e) == Some(expected) => Ok(()),
            (result, verdict) => {
                let text = format!("a snapshot ended with {result:?}; the model has {verdict:?}");
                Err(Failure { check: "state", text })
            }
        }
    }

    /// Creates the group with a few entries, unless it exists.
    pub(super) fn create(&mut self, id: GroupId) -> Checked {
        if self.world.state.groups.contains_key(&id) {
            return Ok(());
        }
        self.submit(&[Act::new(id, What::Create(None))])?;
        self.append(id, 1)
    }

    pub(super) fn append(&mut self, id: GroupId, variant: usize) -> Checked {
        let acts = self.next_entries(id, BATCHES[variant % BATCHES.len()]);
        self.submit(&acts)
    }

    pub(super) fn vote(&mut self, id: GroupId) -> Checked {
        let vote = Vote::new(term_of(self.group(id)) + 1, 0, payload(self.serial(), 12));
        self.submit(&[Act::new(id, What::Vote(vote))])
    }

    pub(super) fn change_record(&mut self, id: GroupId, variant: usize) -> Checked {
        let key = ["a", "ab", "b"][variant % 3];
        let value =
            [None, Some(0), Some(10), Some(100)][variant % 4].map(|bytes| payload(self.serial(), bytes));
        let mut acts = self.next_entries(id, if variant.is_multiple_of(5) { &[40] } else { &[] });
        acts.push(Act::new(id, What::Record(key.into(), value)));
        self.submit(&acts)
    }

    pub(super) fn truncate(&mut self, id: GroupId, variant: usize) -> Checked {
        let Group { commit, last, .. } = *self.group(id);
        if commit == last.index {
            return Ok(());
        }
        let from = if variant.is_multiple_of(2) { commit.next() } else { last.index };
        self.submit(&[Act::new(id, What::Truncate(from))])
    }

    fn snapshot_at(&mut self, id: LogId, variant: usize) -> Snapshot {
        let serial = self.serial();
        Snapshot::owned(
            id,
            payload(serial, 11),
            content(serial, SNAPSHOT_BYTES[variant % SNAPSHOT_BYTES.len()]),
        )
    }

    /// Commits the group's log, and plans a snapshot of all of it.
    pub(super) fn own_snapshot(&mut self, id: GroupId, variant: usize) -> Checked<Act> {
        if self.group(id).last.index == Index(0) {
            self.append(id, 0)?;
        }
        let last = self.group(id).last;
        self.submit(&[Act::new(id, What::Commit(last.index))])?;
        Ok(Act::new(id, What::Snapshot(self.snapshot_at(last, variant))))
    }

    /// Plans the install of a leader's snapshot that is ahead of the group's log.
    pub(super) fn leaders_snapshot(&mut self, id: GroupId, variant: usize) -> Act {
        let at = LogId::new(self.group(id).last.index.0 + 3, term_of(self.group(id)));
        Act::new(id, What::Install(self.snapshot_at(at, variant)))
    }

    fn write_snapshot(&mut self, act: &Act) -> Checked {
        let (engine, budget) = (self.engine, Budget::snapshot(snapshot_of(act).content.len() as u64));
        let result = self.metered(budget, || write_snapshot(engine, act, || ()));
        self.settle_snapshot(act, result)
    }

    pub(super) fn publish(&mut self, id: GroupId, variant: usize) -> Checked {
        let act = self.own_snapshot(id, variant)?;
        self.write_snapshot(&act)?;
        if variant.is_multiple_of(4) {
            Ok(())
        } else {
            self.submit(&[Act::new(id, What::Compact(snapshot_of(&act).id.index))])
        }
    }

    pub(super) fn install(&mut self, id: GroupId, variant: usize) -> Checked {
        let act = self.leaders_snapshot(id, variant);
        self.write_snapshot(&act)
    }

    /// Removes the group. Some variants create it again, in the same batch or the next.
    pub(super) fn remove(&mut self, id: GroupId, variant: usize) -> Checked {
        let acts = [What::Remove, What::Create(None)].map(|what| Act::new(id, what));
        self.submit(&acts[..if variant.is_multiple_of(3) { 2 } else { 1 }])?;
        if variant % 3 == 1 { self.create(id) } else { Ok(()) }
    }

    /// Creates many groups whose entries alternate in the log, or removes them if they exist. The ids descend, so
    /// that whatever goes through the groups in order has to seek backwards.
    pub(super) fn crowd(&mut self) -> Checked {
        let all = |what: What| CROWD.map(|id| Act::new(GroupId(id), what.clone())).collect::<Vec<_>>();
        if self.world.state.groups.contains_key(&GroupId(CROWD.start)) {
            return self.submit(&all(What::Remove));
        }
        self.submit(&all(What::Create(None)))?;
        (0..3).try_for_each(|_| {
            let acts: Vec<_> = CROWD.rev().flat_map(|id| self.next_entries(GroupId(id), &[30])).collect();
            self.submit(&acts)
        })
    }

    pub(super) fn seal(&mut self) -> Checked {
        let engine = self.engine;
        must("seal_now", self.metered(Budget::seal(), || engine.seal_now())).map(drop)
    }

    /// The number of entries in the store, and their bytes.
    fn live(&self) -> (u64, u64) {
        let entries = self.world.state.groups.values().flat_map(|group| group.entries.values());
        entries.fold((0, 0), |(count, bytes), entry| (count + 1, bytes + entry.data.len() as u64))
    }

    pub(super) fn rewrite(&mut self, variant: usize) -> Checked {
        if !variant.is_multiple_of(4) {
            self.seal()?;
        }
        let (engine, (entries, bytes)) = (self.engine, self.live());
        let groups = self.world.state.groups.len() as u64;
        let budget = Budget::rewrite(self.world.disks.bytes_in(".seg"), bytes + 128 * entries, groups);
        must("merge", self.metered(budget, || engine.merge(&MergePolicy::EAGER))).map(drop)
    }

    pub(super) fn resync(&mut self) -> Checked {
        if self.world.disks.all.len() == 1 { Ok(()) } else { must("resync", self.engine.resync()) }
    }

    pub(super) fn scrub(&mut self) -> Checked {
        // The first pass may rebuild a segment with corruption in discarded entries. The next has nothing to do.
        must("scrub", self.engine.scrub(u64::MAX))?;
        // A corrupt entry is read several times.
        if self.world.damage.blocks_any() {
            return Ok(());
        }
        let (engine, (entries, bytes)) = (self.engine, self.live());
        // Each snapshot is read once: its manifest, and each chunk with its header and its row in the manifest.
        let readers = engine.groups().into_iter().flat_map(|id| engine.snapshot_reader(id));
        let snapshots: u64 = readers
            .map(|reader| {
                256 + reader.chunks().iter().map(|chunk| u64::from(chunk.raw_len) + 128).sum::<u64>()
            })
            .sum();
        // The structure of each segment is checked too: its frames, its tables, and again where the frames end.
        let segments = 2 * self.world.disks.bytes_in(".seg");
        must(
            "scrub",
            self.metered(Budget::reads(entries, bytes + snapshots + segments), || engine.scrub(u64::MAX)),
        )?;
        for (id, group) in self.world.state.groups.clone() {
            let Some((index, entry)) = group.entries.last_key_value() else { continue };
            let budget = Budget::reads(1, entry.data.len() as u64);
            must("read", self.metered(budget, || engine.read(id, *index..index.next(), 1)))?;
        }
        Ok(())
    }

    /// A backup of the store, unless something is corrupt.
    pub(super) fn take_backup(&mut self) -> Checked<Option<Backup>> {
        if self.world.damage.blocks_any() {
            return Ok(None);
        }
        let (engine, budget) = (self.engine, Budget::whole_store(BACKUP_COST, self.world.store_bytes()));
        must("backup", self.metered(budget, || engine.backup())).map(Some)
    }

    pub(super) fn backup(&mut self) -> Checked {
        let Some(backup) = self.take_backup()? else { return Ok(()) };
        must("write a backup", self.write_backup(&backup, &self.world.state.clone())?)
    }

    /// Writes a backup to a new disk. The inner result is the engine's. If that is `Ok`, the copy holds `state`, or reports
    /// the corruption that has struck since the backup was taken.
    pub(super) fn write_backup(&mut self, backup: &Backup, state: &State) -> Checked<seawall::Result<()>> {
        let target = Disks::new(1);
        // A corrupt backup of a mirror is tried again with each member, and then with both.
        let attempts = if self.world.damage.ever && self.world.disks.all.len() > 1 { 4 } else { 1 };
        let bytes: u64 = backup.files().values().map(|file| file.bytes()).sum();
        let budget = Budget::whole_store(BACKUP_COST, attempts * bytes);
        if let Err(e) =
            self.metered(budget, || backup.write_in(&target.all[0], Purpose::Checkpoint, &|_, _| ()))
        {
            return Ok(Err(e));
        }
        self.world.failures.extend(budget.check(target.take_costs(), [0; 2]).err());
        let (copy, report) = must("open a backup", Store::open_read_only_in(target.all[0].clone()))?;
        if self.world.damage.ever && !report.lost.is_empty() && report.lost == backup.lost() {
            return Ok(Ok(()));
        }
        let seen = must("read a backup", observe(&copy))?;
        ensure(state.admits(&seen), "backup", || difference(&[state], &seen)).map(Ok)
    }
}

const BACKUP_COST: &str = "cost of a backup";

pub(super) fn snapshot_of(act: &Act) -> &Snapshot {
    match &act.what {
        What::Snapshot(snapshot) | What::Install(snapshot) => snapshot,
        other => unreachable!("{other:?} has no snapshot"),
    }
}
