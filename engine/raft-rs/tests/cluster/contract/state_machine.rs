//! Where raft starts for each position of the state machine, with `Group::start` and with the calls that preceded it.

use std::io::{self, BufRead};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use protobuf::Message as _;
use raft::eraftpb::{ConfChange, EntryType, SnapshotMetadata};
use seawall::Founding;
use seawall::replica::Fault;
use seawall::vfs::mem::CallKind;
use seawall_raft::{Action, ExternalSnapshots, Running, StateMachine, Supervisor, UsageError, Wait};
use seawall_raft::{engine_error, found_in, is_recoverable, usage_error};
use seawall_testkit::faults::{EMFILE, Inject};
use seawall_testkit::fixtures::corrupt_each_file;
use tracing::span;

use super::records::store_applied;
use super::*;

const LAST: u64 = 4;

/// Each index has its own configuration.
fn conf_at(index: u64) -> ConfState {
    if index == 0 { ConfState::default() } else { ConfState::from(([1], [100 + index])) }
}

#[derive(Default)]
struct Machine {
    applied: u64,
    term: Option<u64>,
    loaded: Option<String>,
}

impl StateMachine for Machine {
    fn applied(&self) -> (u64, ConfState) {
        (self.applied, conf_at(self.applied))
    }

    fn applied_term(&self) -> Option<u64> {
        self.term
    }

    fn load(&mut self, metadata: &SnapshotMetadata, data: &mut dyn BufRead) -> io::Result<()> {
        *self = Self { applied: metadata.index, term: None, loaded: Some(io::read_to_string(data)?) };
        Ok(())
    }
}

/// What an application with external snapshots reveals.
#[derive(Clone, Copy, Debug, Default)]
struct Evidence {
    index: Option<u64>,
    installed: u64,
    /// `None` if it has no snapshot while raft is stopped.
    snapshot: Option<u64>,
}

impl ExternalSnapshots for Evidence {
    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        let index = self.snapshot.ok_or(StorageError::SnapshotTemporarilyUnavailable)?;
        Ok(snapshot_of(index, 0, &conf_at(index), b""))
    }

    fn install(&self, _: &Snapshot) -> raft::Result<()> {
        Ok(())
    }

    fn installed_index(&self) -> raft::Result<u64> {
        Ok(self.installed)
    }

    fn state_machine_index(&self) -> raft::Result<Option<u64>> {
        Ok(self.index)
    }
}

fn attach(group: Group<MemVfs>, evidence: Evidence) -> Group<MemVfs> {
    group.with_external_snapshots(Arc::new(evidence)).unwrap()
}

/// A store's indexes, each 0 if it has no such thing.
#[derive(Clone, Copy, Debug)]
struct Store {
    stored: u64,
    snapshot: u64,
    is_external: bool,
    log_end: u64,
}

impl Store {
    /// The engine writes neither an applied index nor a snapshot beyond the log. A unit test covers those orders. An
    /// external snapshot is ahead of the stored index only if it came from a peer.
    fn all() -> impl Iterator<Item = Self> {
        let indexes = (0..=LAST).flat_map(|end| (0..=end).map(move |stored| (end, stored)));
        let indexes =
            indexes.flat_map(|(end, stored)| (0..=end).map(move |snapshot| (end, stored, snapshot)));
        indexes.flat_map(|(log_end, stored, snapshot)| {
            [false, true].map(|is_external| Self { stored, snapshot, is_external, log_end })
        })
    }

    fn write(self) -> MemVfs {
        let vfs = created();
        let mut group = Group::open(&open(&vfs), 1).unwrap();
        if self.is_external {
            group = attach(group, Evidence::default());
        }
        let append = |indexes: std::ops::RangeInclusive<u64>| {
            let entries: Vec<_> = indexes.map(|index| entry(1, index)).collect();
            submit_entries(&group, &entries).unwrap().wait().unwrap();
        };
        let declare = || store_applied(&group, self.stored, &conf_at(self.stored));
        let data = format!("state at {}", self.snapshot);
        let is_from_peer = self.snapshot > self.stored;
        append(1..=self.stored);
        if self.stored > 0 && is_from_peer {
            declare();
        }
        if is_from_peer {
            let snapshot = snapshot_of(self.snapshot, 1, &conf_at(self.snapshot), data.as_bytes());
            let mut raw = start(&group, &mut Machine { applied: self.stored, ..Machine::default() }).unwrap();
            deliver(&mut raw, snapshot_message(2, snapshot));
        } else if self.snapshot > 0 && self.is_external {
            store_applied(&group, self.snapshot, &conf_at(self.snapshot));
        } else if self.snapshot > 0 {
            group.save_snapshot(self.snapshot, &conf_at(self.snapshot), data.as_bytes()).unwrap();
        }
        if self.snapshot > 0 {
            group.compact(self.snapshot).unwrap();
        }
        if self.stored > 0 && !is_from_peer {
            declare();
        }
        append(self.stored.max(self.snapshot) + 1..=self.log_end);
        assert_eq!((group.first_index(), group.last_index()), (Ok(self.snapshot + 1), Ok(self.log_end)));
        vfs
    }

    fn expected(self, applied: u64) -> Outcome {
        if applied > self.log_end {
            Outcome::Ahead
        } else if applied >= self.stored && applied >= self.snapshot {
            Outcome::Resumed(applied)
        } else if self.snapshot >= self.stored && !self.is_external {
            Outcome::Loaded(self.snapshot)
        } else {
            Outcome::Behind
        }
    }
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Resumed(u64),
    Loaded(u64),
    Behind,
    Ahead,
}

impl Outcome {
    fn of(error: &Error) -> Self {
        match (usage_error(error), engine_error(error)) {
            (Some(UsageError::StateMachineBehind { .. }), _) => Self::Behind,
            (Some(UsageError::StateMachineAhead { .. }), _)
            | (_, Some(seawall::Error::CommitOutOfRange { .. })) => Self::Ahead,
            _ => panic!("{error}"),
        }
    }

    fn at(index: u64, is_loaded: bool) -> Self {
        if is_loaded { Self::Loaded(index) } else { Self::Resumed(index) }
    }
}

fn start(group: &Group<MemVfs>, machine: &mut Machine) -> raft::Result<Raw> {
    let config = Config { applied: 99, ..Config::new(1) };
    group.start(&config, machine, &slog::Logger::root(slog::Discard, slog::o!()))
}

fn outcome_of_start(group: &Group<MemVfs>, applied: u64) -> Outcome {
    let mut machine = Machine { applied, ..Machine::default() };
    let raw = match start(group, &mut machine) {
        Ok(raw) => raw,
        Err(error) => {
            assert_eq!((machine.applied, machine.loaded), (applied, None));
            return Outcome::of(&error);
        }
    };
    assert_eq!(raw.raft.raft_log.applied, machine.applied);
    assert_eq!(raw.raft.prs().conf().to_conf_state(), conf_at(machine.applied));
    machine.loaded.iter().for_each(|data| assert_eq!(*data, format!("state at {}", machine.applied)));
    Outcome::at(machine.applied, machine.loaded.is_some())
}

#[test]
fn every_order_of_the_four_indexes_loads_resumes_or_refuses() {
    for store in Store::all() {
        let group = after_power_loss(&store.write());
        let group = if store.is_external { attach(group, Evidence::default()) } else { group };
        for applied in 0..=LAST + 1 {
            let expected = store.expected(applied);
            assert_eq!(outcome_of_start(&group, applied), expected, "at {applied} with {store:?}");

            let by_old_calls = match group.clone().resume_at(applied, &conf_at(applied)) {
                Ok(group) => Outcome::at(group.applied().unwrap(), group.must_load_snapshot().unwrap()),
                Err(error) => Outcome::of(&error),
            };
            assert_eq!(by_old_calls, expected, "`resume_at({applied})` with {store:?}");

            let reporting = attach(group.clone(), Evidence { index: Some(applied), ..Evidence::default() });
            let by_trait = match reporting.initial_state() {
                Ok(_) if reporting.must_load_snapshot().unwrap() => Outcome::Loaded(store.snapshot),
                Ok(_) => Outcome::Resumed(applied),
                Err(error) => Outcome::of(&error),
            };
            // This does not move `Config::applied`, so raft would apply the entries after the snapshot again.
            let starts_at_snapshot = !store.is_external && store.snapshot > store.stored;
            let expected = match expected {
                Outcome::Resumed(_) if starts_at_snapshot => Outcome::Loaded(store.snapshot),
                expected => expected,
            };
            assert_eq!(by_trait, expected, "`state_machine_index` is {applied} with {store:?}");
        }
    }
}

#[test]
fn a_handle_that_outlives_its_index_does_not_load_a_snapshot_behind_the_stored_index() {
    let group = after_power_loss(&Store { stored: 0, snapshot: 0, is_external: false, log_end: 4 }.write());
    let group = group.resume_at(1, &conf_at(1)).unwrap();
    group.save_snapshot(2, &conf_at(2), b"").unwrap();
    store_applied(&group, 3, &conf_at(3));
    assert_eq!((group.must_load_snapshot(), group.applied()), (Ok(false), Ok(3)));
    assert_eq!(group.initial_state().unwrap().conf_state, conf_at(3));
}

#[test]
fn the_store_of_another_member_is_refused() {
    let group = Group::open(&open(&created()), 1).unwrap();
    group.bootstrap(&ConfState::from(([1, 2], [])), b"").unwrap();
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let error = group.start(&Config::new(2), &mut Machine::default(), &logger).err().unwrap();
    assert!(matches!(engine_error(&error), Some(seawall::Error::WrongIdentity { .. })), "{error}");
    start(&group, &mut Machine::default()).unwrap();
}

/// The store of node 1, whose log adds that node to a group of node 2.
fn store_of_a_later_member(vfs: &MemVfs) -> Group<MemVfs> {
    let group = Group::open(&open(vfs), 1).unwrap();
    group.bootstrap(&ConfState::from(([2], [])), b"").unwrap();
    let mut change = entry(1, 2);
    change.set_entry_type(EntryType::EntryConfChange);
    change.data = ConfChange { node_id: 1, ..ConfChange::default() }.write_to_bytes().unwrap().into();
    submit_entries(&group, &[change]).unwrap().wait().unwrap();
    group
}

#[test]
fn a_log_that_cannot_be_read_does_not_pass_for_the_nodes_own() {
    let vfs = created();
    let group = store_of_a_later_member(&vfs);
    vfs.fail(EMFILE, |call| call.kind == CallKind::Open);
    let supervisor = Supervisor::new(&group, 2);
    let no_call = |_, _: &[u8]| panic!("a peer is called");
    assert!(matches!(supervisor.step(None, no_call), Ok(Action::Wait(Wait::Failed(_)))));
    vfs.fail(EMFILE, |_| false);
    assert_eq!(supervisor.step(None, no_call).err(), Some(Fault::WrongNode { node: 2, stored: 1 }));
}

#[test]
fn the_store_of_a_member_that_was_added_later_is_refused() {
    let group = store_of_a_later_member(&created());
    let stepped = Supervisor::new(&group, 2).step(None, |_, _| None);
    assert_eq!(stepped.err(), Some(Fault::WrongNode { node: 2, stored: 1 }));
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let error = group.start(&Config::new(2), &mut Machine::default(), &logger).err().unwrap();
    assert!(matches!(engine_error(&error), Some(seawall::Error::WrongIdentity { .. })), "{error}");
}

#[test]
fn a_state_machine_of_another_history_is_refused() {
    let group = after_power_loss(&Store { stored: 0, snapshot: 2, is_external: false, log_end: 4 }.write());
    // The snapshot replaces the state at index 1.
    for (applied, can_be_compared) in [(1, false), (2, true), (3, true), (4, true)] {
        for term in [None, Some(1), Some(2)] {
            let started = start(&group, &mut Machine { applied, term, loaded: None });
            let refusal = started.as_ref().err().and_then(usage_error);
            let is_refused = matches!(refusal, Some(UsageError::StateMachineDiverged { stored: 1, .. }));
            assert_eq!(is_refused, can_be_compared && term == Some(2), "at {applied} with {term:?}");
            assert_eq!(started.is_ok(), !is_refused);
        }
    }
}

#[test]
fn a_founder_refuses_a_state_machine_of_another_history_at_the_end_of_the_old_log() {
    let old = Store { stored: 0, snapshot: 2, is_external: false, log_end: 4 }.write();
    let founded = MemVfs::new();
    founded.track();
    found_in(&Founding::of_vfs(old, 2).unwrap().accept_loss(), &founded, 1, &[1]).unwrap();
    let group = after_power_loss(&founded);
    let error = start(&group, &mut Machine { applied: 4, term: Some(2), loaded: None }).err().unwrap();
    assert!(matches!(usage_error(&error), Some(UsageError::StateMachineDiverged { .. })), "{error}");
    start(&group, &mut Machine { applied: 4, term: Some(1), loaded: None }).unwrap();
}

#[test]
fn persist_loads_a_peers_snapshot_unless_it_is_external() {
    for is_external in [false, true] {
        let vfs = Store { stored: 0, snapshot: 1, is_external: false, log_end: 1 }.write();
        let group = after_power_loss(&vfs);
        let group = if is_external { attach(group, Evidence::default()) } else { group };
        let mut machine = Machine { applied: 1, ..Machine::default() };
        let mut raw = start(&group, &mut machine).unwrap();
        raw.step(snapshot_message(5, snapshot_of(40, 4, &conf_at(40), b"from a peer"))).unwrap();
        group.persist(&raw.ready(), &mut machine).unwrap();
        assert_eq!(machine.loaded.as_deref(), (!is_external).then_some("from a peer"));
        assert_eq!(group.first_index(), Ok(41));
    }
}

#[test]
fn a_corrupt_snapshot_fails_the_start_with_an_error_that_the_supervisor_can_repair() {
    let vfs = Store { stored: 0, snapshot: 2, is_external: false, log_end: 2 }.write();
    let mut image = vfs.durable_image();
    assert_eq!(corrupt_each_file(&mut image, b"state at 2"), 1);
    let group = Group::open(&open_with(&MemVfs::from_image(image), without_threads()), 1).unwrap();
    let error = start(&group, &mut Machine::default()).map(drop).unwrap_err();
    assert!(is_recoverable(&error), "{error}");
}

/// The store of a sole voter whose external state is declared durable up to index 3.
fn external_store(is_founder: bool) -> MemVfs {
    let vfs = Store { stored: 3, snapshot: 2, is_external: true, log_end: 4 }.write();
    if !is_founder {
        return vfs;
    }
    let founded = MemVfs::new();
    founded.track();
    found_in(&Founding::of_vfs(vfs, 2).unwrap().accept_loss(), &founded, 1, &[1]).unwrap();
    founded
}

/// Steps a supervisor for longer than any limited wait. Returns its refusal, if it does not allow a start.
fn refusal_of_supervisor(group: &Group<MemVfs>) -> Option<Outcome> {
    let supervisor = Supervisor::new(group, 1);
    let mut refusal = None;
    for _ in 0..100 {
        match supervisor.step(None, |_, _| None).unwrap() {
            Action::Start => return None,
            Action::Wait(Wait::Failed(error)) => refusal = Some(Outcome::of(&error)),
            _ => {}
        }
    }
    Some(refusal.expect("the supervisor waits for something else"))
}

#[test]
fn the_supervisor_refuses_an_external_state_only_with_proof() {
    use Outcome::{Ahead, Behind};
    for (is_founder, index, installed, snapshot, expected) in [
        // It counts only installs, and builds its snapshots while raft runs.
        (false, None, 0, None, None),
        (false, None, 1, None, None),
        (true, None, 1, None, None),
        // Its snapshot shows where it is.
        (false, None, 0, Some(3), None),
        (false, None, 0, Some(0), Some(Behind)),
        (true, None, 0, Some(3), None),
        (true, None, 0, Some(0), Some(Behind)),
        (true, None, 1, Some(2), Some(Behind)),
        // It reports its index.
        (false, Some(2), 2, None, Some(Behind)),
        (false, Some(3), 0, None, None),
        (false, Some(5), 0, None, Some(Ahead)),
        (true, Some(2), 2, None, Some(Behind)),
        (true, Some(4), 0, None, None),
        // The founding entry is at index 5.
        (true, Some(6), 0, None, Some(Ahead)),
        (true, None, 6, None, Some(Ahead)),
    ] {
        let evidence = Evidence { index, installed, snapshot };
        let group = attach(after_power_loss(&external_store(is_founder)), evidence);
        assert_eq!(refusal_of_supervisor(&group), expected, "{evidence:?}, founder: {is_founder}");
        if expected.is_none() {
            group.initial_state().unwrap();
        }
    }
}

/// Its first answer is that it has no snapshot yet.
#[test]
fn a_founder_gets_time_to_show_a_rolled_back_state() {
    let evidence = Evidence { installed: 1, ..Evidence::default() };
    let supervisor = Supervisor::new(&attach(after_power_loss(&external_store(true)), evidence), 1);
    let steps = (0..100).map(|_| supervisor.step(None, |_, _| None).unwrap());
    let mut before_start = steps.take_while(|action| !matches!(action, Action::Start));
    assert!(before_start.any(|action| matches!(action, Action::Wait(Wait::Failed(_)))));
}

#[test]
fn a_founder_that_shows_no_state_starts_only_by_reporting_its_index() {
    let group = attach(after_power_loss(&external_store(true)), Evidence::default());
    assert_eq!(refusal_of_supervisor(&group), None);
    assert_eq!(Outcome::of(&group.initial_state().unwrap_err()), Outcome::Behind);
    assert_eq!(outcome_of_start(&group, 0), Outcome::Behind);
    start(&group, &mut Machine { applied: 3, ..Machine::default() }).unwrap();
}

#[derive(Default)]
struct Warnings(AtomicUsize);

impl tracing::Subscriber for Warnings {
    fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
        true
    }
    fn event(&self, event: &tracing::Event<'_>) {
        self.0.fetch_add(usize::from(*event.metadata().level() == tracing::Level::WARN), SeqCst);
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[test]
fn relying_on_a_state_machine_of_unknown_index_logs_one_warning() {
    // With a single subscriber, tracing caches the interest of whichever thread reaches an event first.
    let _second = tracing::Dispatch::new(Warnings::default());
    for (stored, is_reported, expected) in [(3, false, 1), (2, false, 1), (3, true, 0), (0, false, 0)] {
        let group = after_power_loss(&Store { stored, snapshot: 2, is_external: false, log_end: 4 }.write());
        let group = if is_reported { group.resume_at(3, &conf_at(3)).unwrap() } else { group };
        let warnings = Arc::new(Warnings::default());
        tracing::subscriber::with_default(warnings.clone(), || {
            group.initial_state().unwrap();
            group.initial_state().unwrap();
        });
        assert_eq!(warnings.0.load(SeqCst), expected, "stored index {stored}, reported: {is_reported}");
    }
}

#[test]
fn a_forgotten_bootstrap_logs_one_warning() {
    let _second = tracing::Dispatch::new(Warnings::default());
    for is_bootstrapped in [false, true] {
        let group = Group::open(&open(&created()), 1).unwrap();
        if is_bootstrapped {
            group.bootstrap(&ConfState::from(([1], [])), b"").unwrap();
        }
        let supervisor = Supervisor::new(&group, 1);
        assert!(matches!(supervisor.step(None, |_, _| None), Ok(Action::Start)));
        let raw = start(&group, &mut Machine::default()).unwrap();
        let warnings = Arc::new(Warnings::default());
        tracing::subscriber::with_default(warnings.clone(), || {
            (0..20).for_each(|_| drop(supervisor.step(Some(Running::of(&raw)), |_, _| None).unwrap()));
        });
        assert_eq!(warnings.0.load(SeqCst), usize::from(!is_bootstrapped));
    }
}
