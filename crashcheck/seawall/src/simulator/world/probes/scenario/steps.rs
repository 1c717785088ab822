//! The steps of a scenario that write to the log, take snapshots and run maintenance.
//!
//! The application plans them. A held handle or a blocked group can make one invalid, and the engine must then refuse it.

use seawall::backup::{Backup, Purpose};
use seawall::{Error, GroupId, Index, LogId, MergePolicy, Outcome, SnapshotPointer, Store, WriteBatch};
use seawall_testkit::operations::{refusal, write_batch, write_snapshot};

use super::Running;
use super::cost::Budget;
use super::disks::Disks;
use crate::difference::difference;
use crate::observe::observe;
use crate::oracle::{Act, Group, Snapshot, State, What, properties};
use crate::simulator::application::{Application, leader_of};
use crate::simulator::machine::Machine;
use crate::simulator::step::{Size, Step};
use crate::violation::{Judged, ensure, must, silent};

/// The ids of the many small groups.
const MANY_GROUPS: std::ops::Range<u64> = 100..124;

impl Running<'_> {
    pub(super) fn group(&self, id: GroupId) -> &Group {
        &self.state().groups[&id]
    }

    /// The application, which here never sends the same entry twice, so that stale data cannot pass for current.
    fn application(&mut self) -> &mut Application {
        let application = &mut self.scenario.fork.world.application;
        application.abandon_past(&Default::default());
        application
    }

    /// Runs an ordinary step of the application on one group.
    pub(super) fn work(&mut self, id: GroupId, step: Step) -> Judged {
        let state = State { groups: [(id, self.group(id).clone())].into() };
        self.application().plan(&state, step).iter().try_for_each(|batch| match (&batch[..], step) {
            ([act], Step::Install { transfer: true, .. }) if act.what.is_written() => {
                self.transfer(act.clone())
            }
            ([act], _) if act.what.is_written() => self.write_snapshot(act),
            _ => self.submit(batch),
        })
    }

    fn acknowledge(&mut self, batch: &[Act]) -> Judged {
        let ledger = &mut self.scenario.fork.world.ledger;
        ledger.submit(batch).expect("the model has accepted the batch");
        ledger.acknowledge(self.engine.status().durable);
        properties::unchanged(ledger, self.engine)?;
        self.scenario.damage = self.scenario.damage.left_in(ledger.acked());
        Ok(())
    }

    /// Entries of these sizes that follow the group's last one.
    pub(super) fn next_entries(&mut self, id: GroupId, sizes: &[Size]) -> Vec<Act> {
        let last = self.group(id).last.index.0;
        let leader = leader_of(self.group(id));
        let entry = |(index, size): (u64, &Size)| {
            Act::new(id, What::Append(self.application().entry(id, leader, Index(index), *size)))
        };
        (last + 1..).zip(sizes).map(entry).collect()
    }

    pub(super) fn submit(&mut self, acts: &[Act]) -> Judged {
        self.submit_built(acts, write_batch(acts))
    }

    fn budget_of(&self, acts: &[Act]) -> Budget {
        let (mut payload, mut stored_bytes) = (0, 0);
        for act in acts {
            let What::Append(entry) = &act.what else { continue };
            let stored = self.state().groups.get(&act.group).and_then(|it| it.entries.get(&entry.id.index));
            payload += entry.data.len() as u64;
            stored_bytes += stored.map_or(0, |stored| stored.data.len() as u64);
        }
        Budget::batch(payload, stored_bytes)
    }

    /// Writes the batch of these operations, and applies them to the model if they must be accepted.
    pub(super) fn submit_built(&mut self, acts: &[Act], batch: WriteBatch) -> Judged {
        let engine = self.engine;
        let mut next = self.state().clone();
        let verdict = next.apply(acts);
        let damage = self.scenario.damage.left_in(&next);
        let is_blocked = acts
            .iter()
            .any(|act| matches!(act.what, What::Append(_) | What::Vote(_)) && damage.blocks(act.group));
        let budget = self.budget_of(acts);
        match (self.metered(budget, || engine.write(batch).map(|ticket| ticket.wait()))?, verdict) {
            (Ok(Outcome::Durable), Ok(())) if !is_blocked => self.acknowledge(acts),
            (Err(Error::Blocked { .. }), _) if is_blocked => Ok(()),
            // To detect a conflict the engine reads the entry that is there.
            (Err(Error::Damaged { .. }), Err(_)) if is_blocked => Ok(()),
            (Err(e), Err(expected)) if refusal(&e) == Some(expected) => Ok(()),
            (result, _) => {
                let text = format!(
                    "a batch ended with {result:?}; the model has {verdict:?}, blocked: {is_blocked}"
                );
                Err(silent("state", text))
            }
        }
    }

    /// Checks the result of publishing or installing a snapshot, and applies it to the model.
    pub(super) fn settle_snapshot(&mut self, act: &Act, result: seawall::Result<SnapshotPointer>) -> Judged {
        let mut next = self.state().clone();
        match (result, next.apply(std::slice::from_ref(act))) {
            (Ok(pointer), Ok(())) => {
                self.acknowledge(std::slice::from_ref(act))?;
                let digest = self.group(act.group).snapshot.as_ref().and_then(|snapshot| snapshot.digest);
                ensure(digest == Some(pointer.digest), "state", || {
                    format!("the store does not have {pointer:?}")
                })
            }
            (Err(e), Err(expected)) if refusal(&e) == Some(expected) => Ok(()),
            (result, verdict) => {
                let text = format!("a snapshot ended with {result:?}; the model has {verdict:?}");
                Err(silent("state", text))
            }
        }
    }

    /// Creates the group with a few entries, unless it exists.
    pub(super) fn create(&mut self, id: GroupId) -> Judged {
        if self.state().groups.contains_key(&id) {
            return Ok(());
        }
        self.submit(&[Act::new(id, What::Create(None))])?;
        self.append(id, &[Size::Small, Size::Small, Size::Medium])
    }

    pub(super) fn append(&mut self, id: GroupId, sizes: &[Size]) -> Judged {
        let acts = self.next_entries(id, sizes);
        self.submit(&acts)
    }

    pub(super) fn truncate(&mut self, id: GroupId, all: bool) -> Judged {
        let Group { commit, last, .. } = *self.group(id);
        if commit == last.index {
            return Ok(());
        }
        let from = if all { commit.next() } else { last.index };
        self.submit(&[Act::new(id, What::Truncate(from))])
    }

    /// Commits the group's log, and plans a snapshot of all of it.
    pub(super) fn own_snapshot(&mut self, id: GroupId, size: Size) -> Judged<Act> {
        if self.group(id).last.index == Index(0) {
            self.append(id, &[Size::Small])?;
        }
        let last = self.group(id).last;
        self.submit(&[Act::new(id, What::Commit(last.index))])?;
        Ok(Act::new(id, What::Snapshot(self.application().snapshot(last, false, size))))
    }

    /// Plans the install of a leader's snapshot that is ahead of the group's log.
    pub(super) fn leaders_snapshot(&mut self, id: GroupId, size: Size) -> Act {
        let (term, _) = leader_of(self.group(id));
        let at = LogId::new(self.group(id).last.index.0 + 3, term.0);
        Act::new(id, What::Install(self.application().snapshot(at, false, size)))
    }

    fn write_snapshot(&mut self, act: &Act) -> Judged {
        let engine = self.engine;
        let budget = Budget::snapshot(snapshot_of(act).content.len() as u64);
        let result = self.metered(budget, || write_snapshot(engine, act, || ()))?;
        self.settle_snapshot(act, result)
    }

    pub(super) fn publish(&mut self, id: GroupId, size: Size, compact: bool) -> Judged {
        let act = self.own_snapshot(id, size)?;
        self.write_snapshot(&act)?;
        if compact { self.submit(&[Act::new(id, What::Compact(snapshot_of(&act).id.index))]) } else { Ok(()) }
    }

    /// Creates many groups whose entries alternate in the log, or removes them if they exist. The ids descend, so
    /// that whatever goes through the groups in order has to seek backwards.
    pub(super) fn many_groups(&mut self) -> Judged {
        let all = |what: What| MANY_GROUPS.map(|id| Act::new(GroupId(id), what.clone())).collect::<Vec<_>>();
        if self.state().groups.contains_key(&GroupId(MANY_GROUPS.start)) {
            return self.submit(&all(What::Remove));
        }
        self.submit(&all(What::Create(None)))?;
        (0..3).try_for_each(|_| {
            let acts: Vec<_> =
                MANY_GROUPS.rev().flat_map(|id| self.next_entries(GroupId(id), &[Size::Small])).collect();
            self.submit(&acts)
        })
    }

    pub(super) fn seal(&mut self) -> Judged {
        let engine = self.engine;
        must("seal_now", self.metered(Budget::seal(), || engine.seal_now())?).map(drop)
    }

    /// The number of entries in the store, and their bytes.
    fn live(&self) -> (u64, u64) {
        let entries = self.state().groups.values().flat_map(|group| group.entries.values());
        entries.fold((0, 0), |(count, bytes), entry| (count + 1, bytes + entry.data.len() as u64))
    }

    pub(super) fn rewrite(&mut self) -> Judged {
        let (engine, (entries, bytes)) = (self.engine, self.live());
        let groups = self.state().groups.len() as u64;
        let budget = Budget::rewrite(self.scenario.disks.bytes_in(".seg"), bytes + 128 * entries, groups);
        must("merge", self.metered(budget, || engine.merge(&MergePolicy::EAGER))?).map(drop)
    }

    pub(super) fn resync(&mut self) -> Judged {
        if self.scenario.disks.dirs.len() == 1 { Ok(()) } else { must("resync", self.engine.resync()) }
    }

    pub(super) fn scrub(&mut self) -> Judged {
        // The first pass may rebuild a segment with corruption in discarded entries. The next has nothing to do.
        must("scrub", self.engine.scrub(u64::MAX))?;
        // A corrupt entry is read several times.
        if self.scenario.damage.blocks_any() {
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
        let segments = 2 * self.scenario.disks.bytes_in(".seg");
        must(
            "scrub",
            self.metered(Budget::reads(entries, bytes + snapshots + segments), || engine.scrub(u64::MAX))?,
        )?;
        for (id, group) in self.state().groups.clone() {
            let Some((index, entry)) = group.entries.last_key_value() else { continue };
            let budget = Budget::reads(1, entry.data.len() as u64);
            must("read", self.metered(budget, || engine.read(id, *index..index.next(), 1))?)?;
        }
        Ok(())
    }

    /// A backup of the store, unless something is corrupt.
    pub(super) fn take_backup(&mut self) -> Judged<Option<Backup>> {
        if self.scenario.damage.blocks_any() {
            return Ok(None);
        }
        let engine = self.engine;
        let budget = Budget::whole_store(BACKUP_COST, self.scenario.store_bytes());
        must("backup", self.metered(budget, || engine.backup())?).map(Some)
    }

    pub(super) fn backup(&mut self) -> Judged {
        let Some(backup) = self.take_backup()? else { return Ok(()) };
        must("write a backup", self.write_backup(&backup, &self.state().clone())?)
    }

    /// Writes a backup to a new disk. The inner result is the engine's. If that is `Ok`, the copy holds `state`, or reports
    /// the corruption that has struck since the backup was taken.
    pub(super) fn write_backup(&mut self, backup: &Backup, state: &State) -> Judged<seawall::Result<()>> {
        let mut machine = Machine::new();
        let dir = machine.new_directory("checkpoint");
        let volume = machine.volume(&dir);
        let target = Disks::new(&machine.disk, &[dir]);
        // A corrupt backup of a mirror is tried again with each member, and then with both.
        let attempts = if self.scenario.damage.ever && self.scenario.disks.dirs.len() > 1 { 4 } else { 1 };
        let bytes: u64 = backup.files().values().map(|file| file.bytes()).sum();
        let budget = Budget::whole_store(BACKUP_COST, attempts * bytes);
        if let Err(e) = self.metered(budget, || backup.write_in(&volume, Purpose::Checkpoint, &|_, _| ()))? {
            return Ok(Err(e));
        }
        budget.check(target.take_costs(), [0; 2])?;
        let (copy, report) = must("open a backup", Store::open_read_only_in(volume))?;
        if self.scenario.damage.ever && !report.lost.is_empty() && report.lost == backup.lost() {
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
