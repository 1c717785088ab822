//! Node 2 has acknowledged command 3, and has lost it without a trace. Only node 1 knows that it is committed.

use seawall_raft::Wait;

use super::copies::{close, cluster, crash_after_acknowledgement};
use super::founding::{founder, new_cluster};
use super::{Member, Remains, Sim};

fn without_command(remains: Remains) -> Remains {
    remains.zero(&remains.sectors_of(3, ".seg"));
    remains
}

/// Node 1 is restarted with a corrupt copy. Returns the store of node 2, and the intact store of node 1 with its state machine.
fn corrupt_the_last_copy(sim: &mut Sim) -> (Remains, Remains) {
    let follower = without_command(crash_after_acknowledgement(sim));
    sim.muted.insert(3);
    sim.run(10);
    let state = sim.members[&1].state.clone();
    let leader = sim.kill(1);
    sim.muted.clear();
    sim.boot(1, without_command(leader.copy()));
    (follower, Remains { state, ..leader })
}

#[track_caller]
fn check_wait(sim: &mut Sim, follower: Remains, rounds: usize) {
    sim.boot(2, follower);
    sim.run(rounds);
    assert!(matches!(&sim.members[&2].wait, Some(Wait::CutWrite { absent }) if *absent == [1]));
}

#[test]
fn an_unlimited_wait_restores_the_write() {
    let mut sim = cluster(3);
    let mut remains = without_command(crash_after_acknowledgement(&mut sim));
    let leader = sim.kill(1);
    for _ in 0..2 {
        let mut follower = Member::open(2, remains, sim.mode);
        follower.supervisor = follower.supervisor.with_peer_wait(None);
        sim.members.insert(2, follower);
        sim.run(40);
        assert!(!sim.members[&2].has_started);
        remains = close(&mut sim, 2);
    }
    sim.boot(2, remains);
    sim.boot(1, leader);
    sim.check_service(0..4);
}

#[test]
fn a_clean_restart_does_not_end_the_wait_for_a_commit_that_a_quorum_lacks() {
    let mut sim = cluster(3);
    let (mut follower, leader) = corrupt_the_last_copy(&mut sim);
    for rounds in [1, 40] {
        check_wait(&mut sim, follower, rounds);
        follower = close(&mut sim, 2);
    }
    sim.boot(2, follower);
    sim.boot(1, leader);
    sim.check_service(0..4);
}

#[test]
fn a_snapshot_of_the_state_machine_of_the_witness_ends_the_wait() {
    let mut sim = cluster(3);
    let (follower, Remains { state, .. }) = corrupt_the_last_copy(&mut sim);
    check_wait(&mut sim, follower, 40);
    sim.members[&1].group.save_snapshot(state.applied, &state.conf, &state.data).unwrap();
    sim.check_service(0..4);
}

#[test]
fn a_founding_from_the_witness_keeps_all_but_the_lost_command() {
    let mut sim = cluster(3);
    let (follower, _) = corrupt_the_last_copy(&mut sim);
    check_wait(&mut sim, follower, 40);
    new_cluster(sim.mode, founder(&sim.kill(1), 5, 0)).check_service(0..3);
}
