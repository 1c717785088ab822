//! Founding a new cluster from the stores of an old one.

use raft::eraftpb::ConfChangeType::{AddNode, RemoveNode};
use raft::{GetEntriesContext, Storage, StorageError};
use seawall::backup::{Backup, Purpose};
use seawall::replica::Fault;
use seawall::vfs::Vfs;
use seawall::vfs::mem::MemVfs;
use seawall::{Driver, Engine, Error, Founding, Options, Vote, WriteBatch};
use seawall_raft::{Action, Wait, found_in};
use seawall_testkit::fixtures::durably;

use super::{GROUP, MODES, Member, Mode, Remains, SECTOR, Sim, State, commands};

const NEW_CLUSTER: u64 = 2;
const VOTERS: [u64; 3] = [5, 2, 3];

/// The stores of the nodes 1 and 2. Node 1 has a snapshot, two configuration changes after it, and the commands 0 to 4, of
/// which the last was never committed.
fn old_stores(mode: Mode) -> [Remains; 2] {
    let mut sim = Sim::new(mode, 3);
    sim.write(0..2);
    sim.members[&1].snapshot(1);
    sim.change(AddNode, 4);
    sim.write(2..4);
    sim.change(RemoveNode, 3);
    sim.muted.insert(1);
    sim.raw(1).propose(Vec::new(), commands([4])).unwrap();
    sim.round();
    [1, 2].map(|id| sim.kill(id))
}

pub(super) fn founder(source: &Remains, node: u64, entropy: usize) -> Remains {
    let vfs = MemVfs::new();
    // A simulated disk draws the same store ids as any other.
    (0..entropy).for_each(|_| _ = vfs.entropy().unwrap());
    let founding = Founding::of_vfs(source.vfs.copy(), NEW_CLUSTER).unwrap().accept_loss();
    found_in(&founding, &vfs, node, &VOTERS).unwrap();
    Remains { vfs, state: source.state.clone() }
}

pub(super) fn new_cluster(mode: Mode, founder: Remains) -> Sim {
    let joiners = [2, 3].map(|id| (id, Remains::empty(NEW_CLUSTER, id, false)));
    Sim::of(mode, joiners.into_iter().chain([(5, founder)]))
}

#[test]
fn all_members_get_the_founders_data_and_only_the_new_configuration() {
    for mode in MODES {
        let mut sim = new_cluster(mode, founder(&old_stores(mode)[0], 5, 0));
        sim.write([5]);
        // The joiners must carry on without the founder, which then restarts.
        let founder = sim.kill(5);
        sim.write([6]);
        sim.boot(5, founder);
        sim.check_service(0..7);
        for member in sim.members.values() {
            let mut conf = member.state.conf.clone();
            conf.voters.sort_unstable();
            assert_eq!(conf, ([2, 3, 5], []).into(), "{mode:?}");
        }
    }
}

#[test]
fn a_founder_without_its_state_machine_loads_the_snapshot() {
    let mode = Mode::AppliedIndex;
    let founder = Remains { state: State::default(), ..founder(&old_stores(mode)[0], 5, 0) };
    new_cluster(mode, founder).check_service(0..5);
}

#[test]
fn a_founder_waits_for_an_external_state_that_its_log_continues() {
    let mode = Mode::ExternalSnapshots;
    for applied in [0, 99] {
        let state = State { applied, ..State::default() };
        let member = Member::open(5, Remains { state, ..founder(&old_stores(mode)[0], 5, 0) }, mode);
        let action = member.supervisor.step(None, |_, _| None).unwrap();
        assert!(matches!(action, Action::Wait(Wait::Failed(_))), "{applied}: {action:?}");
    }
}

#[test]
fn no_joiner_gets_a_part_of_the_old_log() {
    for mode in MODES {
        let mut sim = new_cluster(mode, founder(&old_stores(mode)[0], 5, 0));
        let (group, status) = (sim.members[&5].group.clone(), sim.members[&5].status());
        let sent = group.entries(status.first.0, status.first.0 + 1, None, GetEntriesContext::empty(true));
        assert_eq!(sent, Err(StorageError::Compacted.into()));
        assert_eq!(group.snapshot(0, 2), Err(StorageError::SnapshotTemporarilyUnavailable.into()));
        drop(group);
        sim.run_until("the joiners", |sim| {
            let logs = [2, 3].map(|id| sim.members[&id].status().last.index);
            assert!(logs.iter().all(|last| last.0 == 0 || *last >= status.last.index), "{logs:?}");
            logs.iter().all(|last| last.0 > 0)
        });
        sim.kill(5);
        sim.check_service(0..5);
    }
}

#[test]
fn nodes_of_the_old_cluster_and_of_a_second_founding_are_refused() {
    for mode in MODES {
        let [first, second] = old_stores(mode);
        let mut sim = new_cluster(mode, founder(&first, 5, 0));
        sim.write([5]);
        let member = sim.kill(2);
        for intruder in [founder(&second, 2, 1), founder(&first, 2, 2), second] {
            sim.boot(2, intruder);
            sim.run(20);
            assert!(
                [3, 5]
                    .iter()
                    .all(|id| !sim.members[id].supervisor.admits(2) && sim.members[id].fault.is_none())
            );
            let intruder = &sim.members[&2];
            assert!(!intruder.supervisor.admits(3) && !intruder.supervisor.admits(5));
            assert!(!intruder.state.data.ends_with(&commands([5])));
            // A node of the old cluster stops only if a majority of its own members refuse it.
            if intruder.group.address().0 == NEW_CLUSTER {
                assert_eq!(intruder.fault, Some(Fault::OtherHistory));
            }
        }
        sim.boot(2, member);
        sim.check_service(0..6);
    }
}

#[test]
fn a_durable_state_machine_makes_up_for_a_lost_end_of_the_log() {
    for mode in [Mode::AppliedIndex, Mode::ExternalSnapshots] {
        let [source, _] = old_stores(mode);
        // The survivor has campaigned in vain, so the entries that fill the gap get a later term than the state machine's.
        let options = Options { driver: Driver::Caller, ..Options::default() };
        let (engine, _) = Engine::open_in(source.vfs.clone(), options).unwrap();
        let mut batch = WriteBatch::new();
        batch.vote(GROUP, Vote::new(7, 1, []));
        durably(&engine, &batch);
        engine.close().unwrap();
        source.zero(&source.sectors_of(2, ".seg"));
        new_cluster(mode, founder(&source, 5, 0)).check_service(0..4);
    }
}

#[test]
fn a_founder_that_is_restored_without_its_entries_does_not_start() {
    let mode = Mode::StoredSnapshots;
    for voters in [&[1][..], &[1, 2, 3]] {
        let mut sim = Sim::new(mode, voters.len() as u64);
        sim.write(0..3);
        let source = sim.kill(1);
        let found = || {
            let vfs = MemVfs::new();
            found_in(&Founding::of_vfs(source.vfs.copy(), NEW_CLUSTER).unwrap(), &vfs, 1, voters).unwrap();
            Remains { vfs, state: State::default() }
        };
        let joiners = || voters[1..].iter().map(|&id| (id, Remains::empty(NEW_CLUSTER, id, false)));
        let damaged = found();
        // A restore leaves out entries whose frame is destroyed together with the segment's footer.
        let (path, frame) = damaged.sectors_of(0, ".seg").remove(0);
        let footer = damaged.vfs.image().read(&path).unwrap().len() - SECTOR;
        damaged.zero(&[(path.clone(), frame), (path, footer as u64)]);
        let vfs = MemVfs::new();
        Backup::of_vfs(damaged.vfs).unwrap().write_in(&vfs, Purpose::Replacement, &|_, _| ()).unwrap();
        let mut sim = Sim::of(mode, joiners());
        let mut restored =
            Member::open_with(1, Remains { vfs, state: State::default() }, mode, Some(NEW_CLUSTER));
        restored.supervisor = restored.supervisor.with_seeds(voters.iter().copied());
        sim.members.insert(1, restored);
        sim.run(40);
        let restored = &sim.members[&1];
        assert!(!restored.has_started && restored.group.lost().is_empty(), "{voters:?}");
        Sim::of(mode, joiners().chain([(1, found())])).check_service(0..3);
    }
}

#[test]
fn the_founder_must_be_a_voter() {
    let [source, _] = old_stores(Mode::StoredSnapshots);
    let founding = Founding::of_vfs(source.vfs, NEW_CLUSTER).unwrap();
    for voters in [&[][..], &[2, 3], &[0, 1]] {
        let refused = found_in(&founding, &MemVfs::new(), 1, voters);
        assert!(matches!(refused, Err(Error::InvalidOption { option: "voters", .. })), "{refused:?}");
    }
}

#[test]
fn a_damaged_survivor_that_is_behind_gets_the_rest_from_another() {
    for mode in MODES {
        let [ahead, behind] = old_stores(mode);
        behind.zero(&behind.sectors_of(2, ".seg"));
        let source = |remains: &Remains| Founding::of_vfs(remains.vfs.copy(), NEW_CLUSTER).unwrap();
        let vfs = MemVfs::new();
        found_in(&source(&behind).and(source(&ahead)), &vfs, 5, &VOTERS).unwrap();
        new_cluster(mode, Remains { vfs, state: behind.state }).check_service(0..5);
    }
}
