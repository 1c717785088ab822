//! Probes long mixes of features, with handles that stay open across them and reads in the middle of other operations.
//!
//! A scenario explores no crash states. After each step it reads the whole store and compares it with the ledger, and each
//! operation must stay within a budget of bytes read and written.

use std::collections::{BTreeMap, BTreeSet};
use std::slice::Iter;

use seawall::{Engine, GroupId, Lost, Side, SnapshotOwner, Store};
use seawall_format::snapshot::FileName;

use super::fork::{Fork, Origin};
use crate::difference::difference;
use crate::observe::observe_each;
use crate::oracle::{Act, State, What};
use crate::simulator::application::acts;
use crate::simulator::config::{Config, Setting};
use crate::simulator::machine::Volume;
use crate::simulator::step::probe::{Action, Probe};
use crate::simulator::step::{Job, Size, Step};
use crate::violation::{Judged, ensure, must, silent, sum_cases};

mod cost;
mod damage;
mod disks;
mod handles;
mod overlap;
mod steps;

use cost::Budget;
use damage::Damage;
use disks::Disks;
use handles::{Borrowed, HeldHandle, Owned};

/// The groups that steps act on.
const GROUPS: [GroupId; 3] = [GroupId(1), GroupId(2), GroupId(3)];

/// What a scenario keeps across restarts.
struct Scenario {
    fork: Fork,
    disks: Disks,
    damage: Damage,
    selected: GroupId,
    /// Counts restarts. A handle from before one may fail, but must not return wrong data.
    restarts: u64,
    owned: Vec<HeldHandle<Owned>>,
    comparisons: u64,
}

/// One open engine, and the handles that borrow it.
struct Running<'a> {
    engine: &'a Engine<Volume>,
    scenario: &'a mut Scenario,
    borrowed: Vec<HeldHandle<Borrowed<'a>>>,
    /// The manifest that each group was offered last.
    offered: BTreeMap<GroupId, Vec<u8>>,
}

/// Whether the budgets apply to a store with this configuration.
pub(super) fn supports(config: &Config) -> bool {
    use Setting::*;
    let has = |setting: &Setting| config.has(*setting);
    let others = [CatchUp, Compression, CompressedChunks, GrowingSegments, OneLeaderPerTerm, PinAll, PinTwo];
    [Budgets, SmallUnit, SmallChunks].iter().all(has) && !others.iter().any(has)
}

/// Returns the number of states checked.
pub(super) fn run(origin: &Origin<'_>) -> Judged<u64> {
    Scenario::run(origin)
}

impl Scenario {
    fn run(origin: &Origin<'_>) -> Judged<u64> {
        // An open decides the outcome of any batch that a crash has interrupted.
        let mut fork = if origin.past.is_empty() { origin.replay()? } else { origin.fork()? };
        fork.world.engine = None;
        let mut snapshots = fork.state().groups.values().filter_map(|group| group.snapshot.as_ref());
        if snapshots.any(|snapshot| snapshot.owner == SnapshotOwner::External) {
            return Ok(0);
        }
        let disks = Disks::new(&fork.disk(), &fork.world.dirs);
        let (damage, owned) = Default::default();
        let mut scenario =
            Self { fork, disks, damage, selected: GROUPS[0], restarts: 0, owned, comparisons: 1 };
        let steps =
            origin.future.split(|step| *step == Step::Probe(Probe::Scenario)).next().unwrap_or_default();
        scenario.play(&mut steps.iter()).map(|()| scenario.comparisons)
    }

    fn play(&mut self, steps: &mut Iter<'_, Step>) -> Judged {
        let paths = self.fork.paths();
        let mut was_killed = false;
        loop {
            let repaired_bytes = if was_killed { self.damage.file_bytes } else { 0 };
            let budget = Budget::open(self.store_bytes(), repaired_bytes)
                .with_rebuild(self.damage.file_bytes, self.fork.state().groups.len());
            self.disks.take_costs();
            let (engine, report) = must("open", paths.open(&self.disks.disk, None))?;
            budget.check(self.disks.take_costs(), [0; 2])?;
            ensure(!report.is_alarm() || self.damage.ever, "false alarm", || format!("open: {report}"))?;
            let (borrowed, offered) = Default::default();
            let restart = Running { engine: &engine, scenario: self, borrowed, offered }.play(steps)?;
            self.restarts += 1;
            was_killed = restart == Some(Step::Kill);
            if was_killed {
                continue;
            }
            must("close", engine.close())?;
            self.verify()?;
            match restart {
                Some(Step::Probe(Probe::InScenario(Action::CorruptSnapshot(harm)))) => {
                    self.corrupt_snapshot(harm)?
                }
                Some(_) => {}
                None => return Ok(()),
            }
        }
    }

    /// The bytes of segments and snapshots.
    fn store_bytes(&self) -> u64 {
        self.disks.bytes_in(".seg") + self.disks.bytes_in("snapshots/")
    }

    /// A closed store in one directory that was never corrupted passes verification.
    fn verify(&self) -> Judged {
        if self.disks.dirs.len() > 1 || self.damage.ever {
            return Ok(());
        }
        let volume = self.fork.paths().volume(&self.disks.disk, Side::First);
        let (store, _) = must("open read-only", Store::open_read_only_in(volume))?;
        let budget = Budget::whole_store("cost of a verification", self.store_bytes());
        self.disks.take_costs();
        let damage = must("verify", store.verify())?.damage;
        budget.check(self.disks.take_costs(), [0; 2])?;
        ensure(damage.is_empty(), "false alarm", || format!("verify: {damage:?}"))
    }
}

impl Running<'_> {
    fn state(&self) -> &State {
        self.scenario.fork.state()
    }

    /// Runs steps up to one that restarts the engine, and returns that one.
    fn play(mut self, steps: &mut Iter<'_, Step>) -> Judged<Option<Step>> {
        // A resync right after the open comes before any read, so it meets corruption that the engine has not noticed.
        if steps.as_slice().first() == Some(&Step::Resync) {
            steps.next();
            self.resync()?;
        }
        self.compare()?;
        let mut reader = None;
        for &step in steps {
            let action = if let Step::Probe(Probe::InScenario(action)) = step { Some(action) } else { None };
            match action {
                Some(Action::Select(rank)) => {
                    self.scenario.selected = GROUPS[usize::from(rank) % GROUPS.len()]
                }
                Some(Action::ReadDuringNext { method, at, failing }) => {
                    reader =
                        Some(overlap::Reader { method, at, failing: failing.map(|member| member as usize) })
                }
                _ => {
                    self.scenario.comparisons += sum_cases("at", [step].into_iter(), |_| {
                        self.checked(step, reader.take()).map(|()| 1)
                    })?
                }
            }
            if matches!(step, Step::Close | Step::Kill) || matches!(action, Some(Action::CorruptSnapshot(_)))
            {
                return Ok(Some(step));
            }
        }
        self.finish().map(|()| None)
    }

    fn checked(&mut self, step: Step, reader: Option<overlap::Reader>) -> Judged {
        let group = self.scenario.selected;
        self.create(group)?;
        // A reader expects the other groups to stay as they are, and must not notice corruption before the step does.
        let allows_reader = match step {
            Step::Probe(Probe::InScenario(it)) => {
                matches!(it, Action::Fill | Action::Publish { .. } | Action::Recreate)
            }
            _ => !matches!(step, Step::Scrub | Step::Checkpoint { .. }),
        };
        let changed = (!matches!(step, Step::Seal | Step::Run(_))).then_some(group);
        match reader.filter(|_| allows_reader) {
            Some(reader) => self.overlapped(reader, changed, |running| running.step(group, step))?,
            None => self.step(group, step)?,
        }
        self.compare()
    }

    fn step(&mut self, group: GroupId, step: Step) -> Judged {
        match step {
            Step::Probe(Probe::InScenario(action)) => self.act(group, action),
            Step::Seal => self.seal(),
            Step::Run(Job::Rewrite) => self.rewrite(),
            Step::Maintain => must("maintain", self.engine.maintain()),
            Step::Resync => self.resync(),
            Step::Scrub => self.scrub(),
            Step::Checkpoint { .. } => self.backup(),
            Step::Repair => self.repair(group),
            Step::CreateGroup | Step::Snapshot { external: true, .. } => Ok(()),
            _ => self.work(group, step),
        }
    }

    fn act(&mut self, group: GroupId, action: Action) -> Judged {
        match action {
            Action::Fill => self.append(group, &[Size::Large; 6]),
            Action::Truncate { all } => self.truncate(group, all),
            Action::Publish { size, compact } => self.publish(group, size, compact),
            Action::Recreate => self.submit(&acts(group, [What::Remove, What::Create(None)])),
            Action::ManyGroups => self.many_groups(),
            Action::Hold(handle, size) => self.hold(group, handle, size),
            Action::UseHandles => self.use_handles(|held| held == group),
            Action::CorruptEntries { entries, spared, scrub } => {
                self.corrupt_entries(group, entries, spared, scrub)
            }
            Action::CorruptSnapshot(_) => self.prepare_snapshot_damage(group),
            Action::Audit => self.audit(),
            Action::Select(_) | Action::ReadDuringNext { .. } => Ok(()),
        }
    }

    /// Uses the remaining handles, removes every group, and checks that all space is reclaimed.
    fn finish(&mut self) -> Judged {
        self.audit()?;
        let groups: Vec<_> = self.state().groups.keys().map(|id| Act::new(*id, What::Remove)).collect();
        if !groups.is_empty() {
            self.submit(&groups)?;
        }
        self.audit()?;
        let segments = self.engine.status().segments;
        ensure(segments == 1, "space", || format!("a store without groups keeps {segments} segments"))
    }

    /// Without handles, the snapshot directory holds exactly the files of the current snapshots.
    fn audit(&mut self) -> Judged {
        self.use_handles(|_| true)?;
        GROUPS
            .into_iter()
            .chain(self.engine.groups())
            .for_each(|group| self.engine.snapshot_receiver(group).cancel());
        self.offered.clear();
        must("maintain", self.engine.maintain())?;
        self.resync()?;
        self.compare()?;
        // The chunks of a corrupt manifest are unknown, so none may be removed.
        if self.scenario.damage.has_snapshots() {
            return Ok(());
        }
        let mut needed = BTreeSet::new();
        for (id, group) in &self.state().groups {
            let Some(digest) = group.snapshot.as_ref().and_then(|snapshot| snapshot.digest) else { continue };
            let reader = must("snapshot_reader", self.engine.snapshot_reader(*id))?;
            needed.insert(FileName::Manifest(digest).path());
            needed.extend(reader.chunks().iter().map(|chunk| FileName::Chunk(chunk.hash).path()));
        }
        self.scenario.disks.dirs.iter().try_for_each(|dir| {
            let mut left: Vec<_> = self.scenario.fork.world.machine.read(dir).files.into_keys().collect();
            left.retain(|path| path.starts_with("snapshots/") && !needed.contains(path));
            ensure(left.is_empty(), "space", || {
                format!("{} unreferenced files are left: {left:?}", left.len())
            })
        })
    }

    /// Checks that intact groups match the model, reads of corrupt ones fail, and exactly the corrupt ones are blocked.
    fn compare(&self) -> Judged {
        let state = self.state();
        let damage = &self.scenario.damage;
        let mut seen = State::default();
        for (id, group) in observe_each(self.engine) {
            let group = match group {
                Err(unread) if unread.told && damage.blocks(id) => state.groups[&id].clone(),
                Ok(_) if damage.blocks(id) => {
                    return Err(silent("state", format!("corrupt group {id} was read")));
                }
                group => must("read", group)?,
            };
            seen.groups.insert(id, group);
        }
        ensure(state.admits(&seen), "state", || difference(&[state], &seen))?;
        let lost = self.engine.lost();
        let blocked: BTreeSet<_> = lost.iter().filter_map(Lost::group).collect();
        let corrupt: BTreeSet<_> = GROUPS.into_iter().filter(|id| damage.blocks(*id)).collect();
        ensure(blocked == corrupt, "blocked groups", || {
            format!("{corrupt:?} are corrupt; lost() is {lost:?}")
        })
    }
}
