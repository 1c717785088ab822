//! Runs a scenario: opens the store, dispatches the steps, and compares the store with the model after each.

use std::collections::{BTreeMap, BTreeSet};
use std::slice::Iter;

use seawall::vfs::Vfs;
use seawall::{CreateOptions, Engine, GroupId, Lost, Mirror, Options, RecoveryReport, Side, Store};
use seawall_format::snapshot::FileName;

use super::cost::Budget;
use super::damage::Damage;
use super::disks::{Disks, SEGMENT_BYTES};
use super::handles::{Borrowed, HeldHandle, Owned};
use super::{Checked, Failure, Kind, Scenario, Step, ensure, must};
use seawall_check::difference::difference;
use seawall_check::observe::observe_each;
use seawall_check::options::{create_options, open_options};
use seawall_check::oracle::{Act, State, What};

/// The groups that steps act on.
pub(super) const GROUPS: [GroupId; 3] = [GroupId(1), GroupId(2), GroupId(3)];

/// The state that persists across the restarts of a scenario.
pub(super) struct World<V: Vfs> {
    pub disks: Disks,
    /// What the store must hold.
    pub state: State,
    pub damage: Damage,
    /// Counts payloads, so that no two are equal.
    pub serial: u64,
    /// Counts restarts. A handle from before one may fail, but must not return wrong data.
    pub restarts: u64,
    pub owned: Vec<HeldHandle<Owned<V>>>,
    pub failures: Vec<Failure>,
}

/// One open engine, and the handles that borrow it.
pub(super) struct Session<'a, V: Vfs> {
    pub engine: &'a Engine<V>,
    pub world: &'a mut World<V>,
    pub borrowed: Vec<HeldHandle<Borrowed<'a, V>>>,
    /// The manifest that each group was offered last.
    pub offered: BTreeMap<GroupId, Vec<u8>>,
}

impl Step {
    pub(super) fn group(self) -> GroupId {
        GROUPS[usize::from(self.salt) % GROUPS.len()]
    }

    pub(super) fn variant(self) -> usize {
        usize::from(self.salt) / GROUPS.len()
    }
}

pub(super) fn create_small(node: u64) -> CreateOptions {
    CreateOptions { node, segment_bytes: SEGMENT_BYTES, ..create_options(512) }
}

pub(super) fn run(scenario: &Scenario) -> Vec<Failure> {
    let disks = Disks::new(if scenario.mirror.is_some() { 2 } else { 1 });
    let all = disks.all.clone();
    Engine::create_in(&all[0], &create_small(1)).expect("the disk is empty");
    // Segments are rewritten by their own step, so that no other step pays for it.
    let options = Options { merge: None, ..open_options() };
    let Some(mode) = scenario.mirror else {
        return World::run(disks, &scenario.steps, || Engine::open_in(all[0].clone(), options.clone()));
    };
    World::run(disks, &scenario.steps, || {
        let (all, mirror) = (all.clone(), Some(Mirror::new("second", mode)));
        let member = move |side| all[usize::from(side == Side::Second)].clone();
        Engine::open_mirrored_in(member, Options { mirror, ..options.clone() })
    })
}

type Opened<V> = seawall::Result<(Engine<V>, RecoveryReport)>;

impl<V: Vfs> World<V> {
    fn run(disks: Disks, steps: &[Step], open: impl Fn() -> Opened<V>) -> Vec<Failure> {
        let (state, damage, owned, failures) = Default::default();
        let mut world = Self { disks, state, damage, serial: 0, restarts: 0, owned, failures };
        let ended = world.sessions(&mut steps.iter(), open);
        world.failures.extend(ended.err());
        world.failures
    }

    fn sessions(&mut self, steps: &mut Iter<'_, Step>, open: impl Fn() -> Opened<V>) -> Checked {
        let mut resyncs = true;
        loop {
            let budget = Budget::open(self.store_bytes());
            self.disks.take_costs();
            let (engine, report) = must("open", open())?;
            self.failures.extend(budget.check(self.disks.take_costs(), [0; 2]).err());
            ensure(!report.is_alarm() || self.damage.ever, "false alarm", || format!("open: {report}"))?;
            let (borrowed, offered) = Default::default();
            let restart = Session { engine: &engine, world: self, borrowed, offered }.run(steps, resyncs)?;
            self.restarts += 1;
            match restart {
                Some(step) if step.kind == Kind::Restart && step.variant() % 2 == 0 => drop(engine),
                _ => must("close", engine.close()).and_then(|()| self.verify())?,
            }
            let Some(step) = restart else { return Ok(()) };
            if step.kind == Kind::CorruptSnapshot {
                self.corrupt_snapshot(step)?;
            }
            resyncs = step.variant() % 4 < 2;
        }
    }

    /// The bytes of segments and snapshots.
    pub(super) fn store_bytes(&self) -> u64 {
        self.disks.bytes_in(".seg") + self.disks.bytes_in("snapshots/")
    }

    /// A closed store in one directory that was never corrupted passes verification.
    fn verify(&mut self) -> Checked {
        let ([disk], false) = (&self.disks.all[..], self.damage.ever) else { return Ok(()) };
        let (store, _) = must("open read-only", Store::open_read_only_in(disk.clone()))?;
        let budget = Budget::whole_store("cost of a verification", self.store_bytes());
        self.disks.take_costs();
        let damage = must("verify", store.verify())?.damage;
        self.failures.extend(budget.check(self.disks.take_costs(), [0; 2]).err());
        ensure(damage.is_empty(), "false alarm", || format!("verify: {damage:?}"))
    }
}

impl<V: Vfs> Session<'_, V> {
    /// Runs steps up to one that restarts the engine, and returns that one.
    fn run(mut self, steps: &mut Iter<'_, Step>, resyncs: bool) -> Checked<Option<Step>> {
        if resyncs {
            self.resync()?;
        }
        self.compare()?;
        for step in steps {
            let at = |failure: Failure| Failure { text: format!("at {step}: {}", failure.text), ..failure };
            self.create(step.group()).map_err(at)?;
            let changed = Some(step.group()).filter(|_| step.kind != Kind::Rewrite);
            let stepped = match step.overlap.filter(|_| step.kind.allows_overlap()) {
                Some(salt) => self.overlapped(salt, changed, |session| session.step(*step)),
                None => self.step(*step),
            };
            stepped.and_then(|()| self.compare()).map_err(at)?;
            if matches!(step.kind, Kind::Restart | Kind::CorruptSnapshot) {
                return Ok(Some(*step));
            }
        }
        let at_end = |failure: Failure| Failure { text: format!("at the end: {}", failure.text), ..failure };
        self.finish().map(|()| None).map_err(at_end)
    }

    fn step(&mut self, step: Step) -> Checked {
        let (group, variant) = (step.group(), step.variant());
        match step.kind {
            Kind::Append => self.append(group, variant),
            Kind::Vote => self.vote(group),
            Kind::Record => self.change_record(group, variant),
            Kind::Truncate => self.truncate(group, variant),
            Kind::Publish => self.publish(group, variant),
            Kind::Install => self.install(group, variant),
            Kind::Transfer => self.transfer(group, variant),
            Kind::Remove => self.remove(group, variant),
            Kind::Crowd => self.crowd(),
            Kind::Seal => self.seal(),
            Kind::Rewrite => self.rewrite(variant),
            Kind::Maintain => must("maintain", self.engine.maintain()),
            Kind::Resync => self.resync(),
            Kind::Scrub => self.scrub(),
            Kind::Backup => self.backup(),
            Kind::Hold => self.hold(group, variant),
            Kind::Use => self.use_handles(|held| held == group),
            Kind::CorruptEntries => self.corrupt_entries(group, variant),
            Kind::CorruptSnapshot => self.prepare_snapshot_damage(group),
            Kind::Repair => self.repair(group),
            Kind::Restart => Ok(()),
            Kind::Audit => self.audit(),
        }
    }

    /// Uses the remaining handles, removes every group, and checks that all space is reclaimed.
    fn finish(&mut self) -> Checked {
        self.audit()?;
        let groups: Vec<_> = self.world.state.groups.keys().map(|id| Act::new(*id, What::Remove)).collect();
        if !groups.is_empty() {
            self.submit(&groups)?;
        }
        self.audit()?;
        let segments = self.engine.status().segments;
        ensure(segments == 1, "space", || format!("a store without groups keeps {segments} segments"))
    }

    /// Without handles, the snapshot directory holds exactly the files of the current snapshots.
    fn audit(&mut self) -> Checked {
        self.use_handles(|_| true)?;
        GROUPS.into_iter().for_each(|group| self.engine.snapshot_receiver(group).cancel());
        self.offered.clear();
        must("maintain", self.engine.maintain())?;
        self.resync()?;
        self.compare()?;
        // The chunks of a corrupt manifest are unknown, so none may be removed.
        if self.world.damage.has_snapshots() {
            return Ok(());
        }
        let mut needed = BTreeSet::new();
        for (id, group) in &self.world.state.groups {
            let Some(digest) = group.snapshot.as_ref().and_then(|snapshot| snapshot.digest) else { continue };
            let reader = must("snapshot_reader", self.engine.snapshot_reader(*id))?;
            needed.insert(FileName::Manifest(digest).path());
            needed.extend(reader.chunks().iter().map(|chunk| FileName::Chunk(chunk.hash).path()));
        }
        self.world.disks.all.iter().try_for_each(|disk| {
            let mut left: Vec<_> = disk.image().files.into_keys().collect();
            left.retain(|path| path.starts_with("snapshots/") && !needed.contains(path));
            ensure(left.is_empty(), "space", || {
                format!("{} unreferenced files are left: {left:?}", left.len())
            })
        })
    }

    /// Checks that intact groups match the model, reads of corrupt ones fail, and exactly the corrupt ones are blocked.
    pub(super) fn compare(&self) -> Checked {
        let World { state, damage, .. } = &*self.world;
        let mut seen = State::default();
        for (id, group) in observe_each(self.engine) {
            let group = match group {
                Err(unread) if unread.told && damage.blocks(id) => state.groups[&id].clone(),
                Ok(_) if damage.blocks(id) => {
                    return Err(Failure { check: "state", text: format!("corrupt group {id} was read") });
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
