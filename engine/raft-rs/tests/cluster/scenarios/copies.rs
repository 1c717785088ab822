//! The supervisor keeps every copy of what may be committed, and discards only what cannot be.

use std::sync::Arc;

use raft::eraftpb::ConfChangeType;
use seawall::replica::Fault;
use seawall::{Driver, Engine, Options, Store, Vote, WriteBatch};
use seawall_raft::{Action, Group, Running, Supervisor, Wait, Writer};

use super::{GROUP, Member, Mode, ROUNDS_PER_STEP, Remains, Sim, command, durably};

pub(super) fn cluster(size: u64) -> Sim {
    let mut sim = Sim::new(Mode::StoredSnapshots, size);
    sim.write(0..3);
    sim.run(10);
    sim
}

pub(super) fn disk_of(sim: &Sim, id: u64) -> Remains {
    Remains { vfs: sim.members[&id].vfs.clone(), state: Default::default() }
}

pub(super) fn close(sim: &mut Sim, id: u64) -> Remains {
    let remains = disk_of(sim, id);
    let engine = sim.members.remove(&id).unwrap().group.engine().clone();
    Arc::into_inner(engine).unwrap().close().unwrap();
    remains
}

/// Lets a node write its `Ready`, and delivers the messages.
fn turn(sim: &mut Sim, id: u64) {
    let mail = sim.members.get_mut(&id).unwrap().handle_ready().unwrap();
    mail.into_iter().for_each(|message| sim.deliver(message));
}

/// Command 3 is committed on nodes 1 and 2. Returns the store of node 2, which has crashed just after writing it.
pub(super) fn crash_after_acknowledgement(sim: &mut Sim) -> Remains {
    sim.muted.insert(3);
    sim.raw(1).propose(Vec::new(), command(3)).unwrap();
    turn(sim, 1);
    turn(sim, 2);
    let remains = disk_of(sim, 2).copy();
    sim.members.remove(&2);
    turn(sim, 1);
    assert!(sim.members[&1].state.data.ends_with(&command(3)));
    sim.muted.clear();
    remains
}

fn tear(remains: Remains) -> Remains {
    tear_at(remains, 500)
}

fn tear_at(remains: Remains, offset: u64) -> Remains {
    for (path, sector) in remains.sectors_of(3, ".seg") {
        remains.vfs.open(&path).unwrap().write_at(b"damage", sector + offset).unwrap();
    }
    remains
}

fn has_gone_on(sim: &Sim) -> bool {
    let events = Store::evidence_in(&sim.members[&2].vfs).unwrap().events;
    events.iter().any(|noted| noted.event.text.contains("without comparing its log with nodes [1]"))
}

#[test]
fn a_damaged_last_write_is_restored_from_a_leader_that_returns_last() {
    let mut sim = cluster(3);
    let follower = tear(crash_after_acknowledgement(&mut sim));
    let leader = sim.kill(1);
    sim.boot(2, follower);
    sim.run(20);
    // The second open finds nothing to cut.
    let follower = sim.kill(2);
    sim.boot(2, follower);
    sim.run(20);
    assert!(matches!(&sim.members[&2].wait, Some(Wait::CutWrite { absent }) if *absent == [1]));
    sim.boot(1, leader);
    sim.check_service(0..4);
    assert!(!has_gone_on(&sim));

    sim.kill(1);
    let follower = sim.kill(2);
    sim.boot(2, follower);
    sim.step(2);
    assert!(sim.members[&2].has_started, "the cut has been confirmed");
}

#[test]
fn a_zeroed_last_write_is_restored_from_a_running_leader() {
    for is_compacted in [false, true] {
        let mut sim = cluster(3);
        let follower = crash_after_acknowledgement(&mut sim);
        follower.zero(&follower.sectors_of(3, ".seg"));
        if is_compacted {
            sim.run(10);
            sim.members.values().for_each(|member| member.snapshot(0));
        }
        sim.boot(2, follower);
        sim.check_service(0..4);
    }
}

#[test]
fn a_close_before_the_first_calls_does_not_end_the_comparison_after_a_crash() {
    for (has_supervisor, has_peer_file) in [(true, true), (false, true), (false, false)] {
        let mut sim = cluster(3);
        let follower = crash_after_acknowledgement(&mut sim);
        follower.zero(&follower.sectors_of(3, ".seg"));
        if !has_peer_file {
            seawall::vfs::Vfs::remove(&follower.vfs, "PEERS").unwrap();
        }
        for _ in 0..2 {
            let options = Options { driver: Driver::Caller, ..Options::default() };
            let engine = Arc::new(Engine::open_in(follower.vfs.clone(), options).unwrap().0);
            drop(has_supervisor.then(|| Supervisor::new(&Group::open(&engine, GROUP.0).unwrap(), 2)));
            Arc::into_inner(engine).unwrap().close().unwrap();
        }
        sim.boot(2, follower);
        sim.run_until("a start", |sim| sim.members[&2].has_started);
        sim.kill(1);
        sim.check_service(0..4);

        // The comparison is over, so not even a node that waits without limit after a crash waits for node 1.
        let mut follower = Member::open(2, close(&mut sim, 2), sim.mode);
        follower.supervisor = follower.supervisor.with_peer_wait(None);
        sim.members.insert(2, follower);
        sim.step(2);
        assert!(sim.members[&2].has_started);
    }
}

#[test]
fn a_close_after_a_crash_causes_no_wait_for_an_absent_voter() {
    let mut sim = cluster(3);
    let [_, follower] = [1, 2].map(|id| sim.kill(id));
    sim.boot(2, follower);
    let follower = close(&mut sim, 2);
    sim.boot(2, follower);
    sim.step(2);
    assert!(sim.members[&2].has_started);
}

#[test]
fn an_unlimited_wait_needs_no_step_of_a_peer_that_has_stopped_as_removed() {
    let mut sim = cluster(3);
    sim.muted.insert(3);
    sim.run(4 * ROUNDS_PER_STEP);
    sim.change(ConfChangeType::RemoveNode, 3);
    sim.run_until("the removal", |sim| sim.members[&3].fault.is_some());
    // Its process goes on answering.
    sim.members.get_mut(&3).unwrap().fault = None;
    let mut follower = Member::open(2, sim.kill(2), sim.mode);
    follower.supervisor = follower.supervisor.with_seeds(1..=3).with_peer_wait(None);
    sim.members.insert(2, follower);
    for _ in 0..10 {
        [2, 1].into_iter().for_each(|id| sim.step(id));
    }
    assert!(sim.members[&2].has_started, "{:?}", sim.members[&2].wait);
}

#[test]
fn a_start_without_a_step_does_not_leave_a_crash_on_record() {
    let mut sim = cluster(3);
    let follower = sim.kill(2);
    sim.boot(2, follower);
    sim.members.get_mut(&2).unwrap().start(2).unwrap();
    sim.run(3 * ROUNDS_PER_STEP);
    let events = Store::evidence_in(&close(&mut sim, 2).vfs).unwrap().events;
    assert!(!events.iter().any(|noted| noted.event.text.contains("since a crash")), "{events:?}");
}

#[test]
fn a_cut_write_is_restored_from_a_leader_that_stalls_before_it_stores_it() {
    for is_just_elected in [false, true] {
        let mut sim = cluster(3);
        if is_just_elected {
            // Its last step was the one that let it start.
            let leader = sim.kill(1);
            sim.boot(1, leader);
            [1, 2, 3].into_iter().for_each(|id| sim.step(id));
            sim.members.get_mut(&1).unwrap().raw = None;
            sim.step(1);
            sim.raw(1).campaign().unwrap();
            (0..8).for_each(|_| sim.exchange());
            assert_eq!(sim.leader(), Some(1));
            sim.step(3);
        }
        sim.muted.insert(3);
        sim.raw(1).propose(Vec::new(), command(3)).unwrap();
        let mut ready = sim.raw(1).ready();
        ready.take_messages().into_iter().for_each(|message| sim.deliver(message));
        let acknowledgement = sim.members.get_mut(&2).unwrap().handle_ready().unwrap();
        let follower = tear(disk_of(&sim, 2).copy());
        sim.boot(2, follower);
        (0..10).for_each(|_| sim.step(2));
        if !is_just_elected {
            // The store has refused the `Ready`, and the application keeps it for another attempt.
            [1, 1, 1, 2].into_iter().for_each(|id| sim.step(id));
        }

        let leader = sim.members.get_mut(&1).unwrap();
        leader.group.persist(&ready, &mut leader.state).unwrap();
        sim.raw(1).advance(ready);
        acknowledgement.into_iter().for_each(|message| sim.raw(1).step(message).unwrap());
        sim.members.get_mut(&1).unwrap().handle_ready();
        assert!(sim.members[&1].state.data.ends_with(&command(3)));
        [1, 1, 2].into_iter().for_each(|id| sim.step(id));
        assert!(sim.members[&2].has_started && !has_gone_on(&sim));
        sim.kill(1);
        sim.muted.clear();
        sim.check_service(0..4);
    }
}

#[test]
fn damage_anywhere_in_the_last_frames_header_counts_as_a_cut() {
    let follower = crash_after_acknowledgement(&mut cluster(3));
    for offset in (0..104).step_by(4) {
        let mut sim = Sim::of(Mode::StoredSnapshots, [(2, tear_at(follower.copy(), offset))]);
        sim.step(2);
        assert!(matches!(sim.members[&2].wait, Some(Wait::CutWrite { .. })), "offset {offset}");
    }
}

#[test]
fn a_node_that_has_cut_an_entry_does_not_let_its_other_holder_discard_it() {
    let mut sim = cluster(3);
    let follower = tear(crash_after_acknowledgement(&mut sim));
    let leader = sim.kill(1);
    leader.zero(&leader.sectors_of(3, ".seg"));
    sim.boot(1, leader);
    sim.boot(2, follower);
    sim.run(100);
    assert!(!sim.members[&1].has_started && !sim.members[&2].has_started);
}

#[test]
fn an_old_copy_does_not_let_its_witness_discard_an_entry() {
    let mut sim = cluster(3);
    let [image, lagging] = [2, 3].map(|id| sim.kill(id));
    sim.boot(2, image.copy());
    sim.write([4]);
    sim.run(3 * ROUNDS_PER_STEP);
    // Nodes 1 and 2 have command 3, and neither has stored that it is committed.
    sim.raw(1).propose(Vec::new(), command(3)).unwrap();
    turn(&mut sim, 1);
    turn(&mut sim, 2);
    let last = sim.members[&1].status().last;
    let leader = sim.kill(1);
    leader.zero(&leader.sectors_of(3, ".seg"));
    sim.launch(2, image, &[1, 2, 3]);
    sim.boot(3, lagging);
    sim.muted.extend([2, 3]);
    sim.run(2 * ROUNDS_PER_STEP);
    [2, 3].into_iter().for_each(|id| sim.raw(id).raft.become_follower(last.term.0 + 1, 0));
    sim.run(2 * ROUNDS_PER_STEP);
    sim.boot(1, leader);
    sim.run(3 * ROUNDS_PER_STEP);
    assert_eq!(sim.members[&1].status().last, last);
}

#[test]
fn a_group_whose_first_vote_was_cut_waits_for_the_voters() {
    let sim = Sim::new(Mode::StoredSnapshots, 3);
    let mut batch = WriteBatch::new();
    batch.vote(GROUP, Vote::new(1, 1, [])).put_record(GROUP, "locates the frame", command(3));
    durably(sim.members[&2].group.engine(), &batch);
    let mut sim = Sim::of(Mode::StoredSnapshots, [(2, tear(disk_of(&sim, 2).copy()))]);
    sim.step(2);
    assert!(matches!(&sim.members[&2].wait, Some(Wait::CutWrite { absent }) if *absent == [1, 3]));
}

#[test]
fn a_peer_without_a_leader_takes_the_commit_index_that_its_snapshot_needs() {
    let mut sim = cluster(3);
    let follower = crash_after_acknowledgement(&mut sim);
    sim.members[&1].snapshot(u64::MAX);
    sim.kill(3);
    sim.members[&1].group.compact(sim.members[&1].state.applied).unwrap();
    let leader = sim.kill(1);
    leader.zero(&leader.sectors_of(3, ".chunk"));
    sim.boot(2, follower);
    sim.run(10);
    sim.boot(1, leader);
    sim.check_service(0..4);
}

#[test]
fn the_wait_for_an_absent_voter_ends_with_a_record_unless_it_is_unlimited() {
    for is_limited in [true, false] {
        let mut sim = cluster(3);
        let mut follower = Member::open(2, tear(crash_after_acknowledgement(&mut sim)), sim.mode);
        if !is_limited {
            follower.supervisor = follower.supervisor.with_peer_wait(None);
        }
        sim.kill(1);
        sim.members.insert(2, follower);
        sim.run(30);
        assert!(!sim.members[&2].has_started);
        sim.run(30);
        assert_eq!([sim.members[&2].has_started, has_gone_on(&sim)], [is_limited; 2]);
    }
}

#[test]
fn a_cut_write_whose_other_holder_was_replaced_is_recorded() {
    let mut sim = cluster(3);
    let follower = tear(crash_after_acknowledgement(&mut sim));
    sim.kill(1);
    sim.boot(1, Remains::empty(1, 1, true));
    sim.boot(2, follower);
    sim.run(10);
    assert!(sim.members[&2].has_started && has_gone_on(&sim));
}

#[test]
fn a_sole_voter_waits_for_its_seeds_but_not_without_limit() {
    let mut sim = cluster(1);
    sim.raw(1).propose(Vec::new(), command(3)).unwrap();
    let ready = sim.raw(1).ready();
    let group = &sim.members[&1].group;
    let mut writer = Writer::new(group.engine());
    writer.ready(group, &ready).unwrap();
    writer.submit().unwrap().wait().unwrap();

    let member = Member::open(1, tear(disk_of(&sim, 1).copy()), sim.mode);
    let supervisor = member.supervisor.with_seeds([1, 2]).with_peer_wait(None);
    let start = (0..60).find(|_| matches!(supervisor.step(None, |_, _| None), Ok(Action::Start)));
    assert_eq!(start, Some(30));
}

#[test]
fn raft_does_not_start_behind_an_external_state_after_a_crash() {
    let mut sim = Sim::new(Mode::ExternalSnapshots, 1);
    sim.write(0..3);
    let last = sim.members[&1].status().last.index.0;
    for applied in [last, last + 1] {
        let mut remains = disk_of(&sim, 1).copy();
        remains.state.applied = applied;
        let action = Member::open(1, remains, sim.mode).supervisor.step(None, |_, _| None).unwrap();
        assert_eq!(matches!(action, Action::Start), applied == last, "{action:?}");
    }
}

#[test]
fn a_log_that_is_behind_its_external_state_takes_the_entries_of_a_peer_that_returns() {
    let mut sim = Sim::new(Mode::ExternalSnapshots, 3);
    sim.write(0..3);
    let mut remains = disk_of(&sim, 2).copy();
    sim.write([3]);
    remains.state = sim.members[&1].state.clone();
    let supervisor = Member::open(2, remains, sim.mode).supervisor;
    assert!(matches!(supervisor.step(None, |_, _| None), Ok(Action::Wait(Wait::Failed(_)))));
    let call = |node, request: &[u8]| Some(sim.members[&node].supervisor.serve(request));
    assert!((0..5).any(|_| matches!(supervisor.step(None, call), Ok(Action::Start))));
}

#[test]
fn a_state_machine_that_was_given_to_resume_at_replaces_a_corrupt_snapshot() {
    let mut sim = cluster(1);
    sim.members[&1].snapshot(0);
    let state = sim.members[&1].state.clone();
    let remains = sim.kill(1);
    for (path, sector) in remains.sectors_of(1, ".chunk") {
        remains.vfs.open(&path).unwrap().write_at(b"damage", sector).unwrap();
    }
    let group = Member::open(1, remains, sim.mode).group.resume_at(state.applied, &state.conf).unwrap();
    let supervisor = Supervisor::new(&group, 1);
    assert!(matches!(supervisor.step(None, |_, _| None), Ok(Action::Snapshot)));
    group.save_snapshot(state.applied, &state.conf, &state.data).unwrap();
    assert!(matches!(supervisor.step(None, |_, _| None), Ok(Action::Start)));
}

#[test]
fn a_state_machine_is_saved_if_no_log_has_the_entry() {
    for drops_raft in [false, true] {
        let mut sim = cluster(3);
        for id in 1..=3 {
            let disk = disk_of(&sim, id);
            disk.zero(&disk.sectors_of(1, ".seg"));
            sim.members.get_mut(&id).unwrap().raw.take_if(|_| drops_raft);
        }
        sim.run_until("the snapshots", |sim| sim.members.values().all(|it| it.status().purged.index.0 > 3));
        sim.check_service(0..3);
    }
}

#[test]
fn a_sole_voter_keeps_asking_for_the_last_copy_while_its_snapshots_fail() {
    let mut sim = cluster(1);
    sim.members[&1].snapshot(0);
    sim.step(1);
    // No step sees that the state machine has applied this entry.
    sim.raw(1).propose(Vec::new(), command(3)).unwrap();
    turn(&mut sim, 1);
    sim.members[&1].flush();
    let disk = disk_of(&sim, 1);
    disk.zero(&disk.sectors_of(3, ".seg"));
    let member = sim.members.get_mut(&1).unwrap();
    member.raw = None;
    for _ in 0..30 {
        if matches!(member.supervisor.step(None, |_, _| None).unwrap(), Action::Snapshot) {
            drop(member.group.snapshot_writer(member.state.applied, &member.state.conf).unwrap());
        }
    }
    sim.check_service(0..4);
}

#[test]
fn an_uncommitted_corrupt_entry_is_discarded_if_every_quorum_has_a_peer_that_lacks_it() {
    for (size, running, is_discarded) in [(2, 2, true), (3, 2, false), (4, 3, true), (5, 3, false)] {
        let mut sim = cluster(size);
        sim.muted.insert(1);
        sim.raw(1).propose(Vec::new(), command(9)).unwrap();
        turn(&mut sim, 1);
        let remains = sim.kill(1);
        remains.zero(&remains.sectors_of(9, ".seg"));
        sim.muted.clear();
        sim.members.retain(|id, _| *id <= running);
        sim.boot(1, remains);
        if is_discarded {
            sim.check_service(0..3);
        } else {
            sim.run(60);
            assert!(matches!(sim.members[&1].wait, Some(Wait::NoIntactCopy { .. })), "{size} nodes");
        }
    }
}

#[test]
fn a_prepared_group_is_repaired_and_asks_for_a_restart_when_raft_must_stop() {
    let mut sim = cluster(2);
    let remains = sim.kill(1);
    remains.zero(&remains.sectors_of(1, ".seg"));
    sim.boot(1, remains);
    let call = |_, to, request: &[u8]| Some(sim.members[&to].supervisor.serve(request));
    Supervisor::prepare([&sim.members[&1].supervisor], call).unwrap();
    sim.members.get_mut(&1).unwrap().start(1).unwrap();
    sim.check_service(0..3);

    sim.muted.insert(1);
    sim.raw(1).propose(Vec::new(), command(9)).unwrap();
    turn(&mut sim, 1);
    let disk = disk_of(&sim, 1);
    disk.zero(&disk.sectors_of(9, ".seg"));
    sim.run_until("a fault", |sim| sim.members[&1].fault.is_some());
    assert!(
        matches!(&sim.members[&1].fault, Some(fault @ Fault::MustRestart { .. }) if !fault.affects_store())
    );
}

#[test]
fn a_zeroed_header_before_the_rest_of_the_last_frame_counts_as_a_cut() {
    let follower = crash_after_acknowledgement(&mut cluster(3));
    let (path, offset) = follower.sectors_of(3, ".seg").remove(0);
    follower.vfs.open(&path).unwrap().write_at(&[0; 512], offset).unwrap();
    let mut sim = Sim::of(Mode::StoredSnapshots, [(2, follower)]);
    sim.step(2);
    assert!(matches!(sim.members[&2].wait, Some(Wait::CutWrite { .. })));
}

#[test]
fn raft_is_stopped_if_it_was_started_on_a_cut_log() {
    let mut sim = Sim::of(Mode::StoredSnapshots, [(2, tear(crash_after_acknowledgement(&mut cluster(3))))]);
    sim.members.get_mut(&2).unwrap().start(2).unwrap();
    sim.run(10);
    assert!(matches!(sim.members[&2], Member { raw: None, wait: Some(Wait::CutWrite { .. }), .. }));
}

#[test]
fn no_message_is_admitted_on_a_cut_log() {
    let mut sim = cluster(3);
    let follower = tear(crash_after_acknowledgement(&mut sim));
    sim.kill(1);
    sim.boot(2, follower);
    sim.run(5);
    assert!(!sim.members[&2].supervisor.admits(3) && sim.members[&3].supervisor.admits(2));
}

#[test]
fn a_destroyed_identity_file_is_written_back() {
    for len in [0, 8192] {
        let mut sim = cluster(1);
        let file = disk_of(&sim, 1).vfs.open("IDENTITY").unwrap();
        file.set_len(0).and_then(|()| file.set_len(len)).unwrap();
        sim.run(3);
        let remains = sim.kill(1);
        sim.boot(1, remains);
        sim.check_service(0..3);
    }
}

#[test]
fn a_corrupt_snapshot_is_found_before_the_start() {
    let mut sim = cluster(3);
    sim.members[&1].snapshot(0);
    let remains = sim.kill(1);
    let mut sim = Sim::of(sim.mode, [(1, remains)]);
    // Another group of the store has begun this round, and with it the scrub.
    let other = Group::open(sim.members[&1].group.engine(), 99).unwrap();
    drop(Supervisor::new(&other, 1).step(None, |_, _| None));
    let disk = disk_of(&sim, 1);
    disk.zero(&disk.sectors_of(1, ".chunk"));
    sim.step(1);
    assert!(matches!(sim.members[&1].wait, Some(Wait::NoIntactCopy { .. })));
}

#[test]
fn a_corrupt_leader_that_cannot_save_makes_way_for_its_peers() {
    let mut sim = cluster(3);
    let disk = disk_of(&sim, 1);
    disk.zero(&disk.sectors_of(1, ".seg"));
    disk.vfs.set_capacity(Some(0));
    let running = Running::of(sim.raw(1));
    let call = |to, request: &[u8]| Some(sim.members[&to].supervisor.serve(request));
    let actions = [(); 4].map(|()| sim.members[&1].supervisor.step(Some(running.clone()), call).unwrap());
    assert!(matches!(actions, [Action::Snapshot, .., Action::Stop]), "{actions:?}");
}
