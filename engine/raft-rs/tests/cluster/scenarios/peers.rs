//! What the supervisor concludes about its peers and the membership.

use raft::eraftpb::ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};
use seawall::replica::Fault;
use seawall_raft::Wait;

use super::{Member, Mode, Remains, Sim};

/// Has the leader store a change, without a step of its supervisor.
fn propose(sim: &mut Sim, transition: ConfChangeTransition, changes: &[(ConfChangeType, u64)]) {
    let single = |&(change_type, node_id)| ConfChangeSingle { change_type, node_id, ..Default::default() };
    let change =
        ConfChangeV2 { transition, changes: changes.iter().map(single).collect(), ..Default::default() };
    sim.raw(1).propose_conf_change(Vec::new(), change).unwrap();
    sim.members.get_mut(&1).unwrap().handle_ready().unwrap();
}

#[test]
fn peers_without_a_supervisor_are_admitted_and_count_as_running() {
    let mut sim = Sim::new(Mode::StoredSnapshots, 3);
    sim.unsupervised.extend([2, 3]);
    sim.check_service([]);
    let leader = sim.elect();
    assert!(sim.members[&leader].supervisor.can_remove(leader % 3 + 1));
}

#[test]
fn a_peer_is_reported_as_unprotected_until_it_has_a_supervisor() {
    let mut sim = Sim::new(Mode::StoredSnapshots, 3);
    sim.write([0]);
    let leader = sim.elect();
    let follower = leader % 3 + 1;
    assert_eq!(sim.members[&leader].supervisor.unprotected_peers(), [0; 0]);
    sim.unsupervised.insert(follower);
    sim.run_until("the report", |sim| sim.members[&leader].supervisor.unprotected_peers() == [follower]);
    sim.unsupervised.clear();
    sim.run_until("its end", |sim| sim.members[&leader].supervisor.unprotected_peers().is_empty());
}

#[test]
fn a_removal_is_judged_by_the_newest_configuration_and_both_of_its_halves() {
    let one = (ConfChangeTransition::Auto, &[(RemoveNode, 2)][..]);
    let joint = (ConfChangeTransition::Explicit, &[(RemoveNode, 2)][..]);
    for (transition, changes) in [one, joint] {
        let mut sim = Sim::new(Mode::StoredSnapshots, 4);
        sim.write([0]);
        sim.kill(4);
        sim.run(10);
        assert!(sim.members[&1].supervisor.can_remove(3));
        propose(&mut sim, transition, changes);
        assert_eq!(
            [3, 4].map(|id| sim.members[&1].supervisor.can_remove(id)),
            [false, true],
            "{transition:?}"
        );
    }
}

fn boot_replacement(sim: &mut Sim, id: u64) {
    let mut member = Member::open(id, Remains::empty(1, id, true), sim.mode);
    member.supervisor = member.supervisor.with_seeds([1, 2, 3]);
    sim.members.insert(id, member);
}

#[test]
fn a_replacement_waits_until_it_is_added() {
    let mut sim = Sim::new(Mode::StoredSnapshots, 3);
    sim.write([0]);
    boot_replacement(&mut sim, 4);
    sim.run(30);
    assert!(matches!(sim.members[&4].wait, Some(Wait::NotAMember)));
    sim.change(AddLearnerNode, 4);
    sim.check_service([0]);
}

#[test]
fn a_deposed_leader_removes_nobody() {
    let mut sim = Sim::new(Mode::StoredSnapshots, 3);
    sim.write([0]);
    sim.muted.insert(1);
    sim.write([1]);
    sim.change(AddNode, 4);
    sim.unsupervised.extend([2, 3]);
    boot_replacement(&mut sim, 4);
    sim.run(30);
    sim.unsupervised.clear();
    sim.muted.clear();
    sim.check_service(0..2);
}

#[test]
fn swapped_directories_are_refused_and_leave_no_trace_in_the_cluster() {
    for mode in super::MODES {
        let mut sim = Sim::new(mode, 3);
        sim.write([0]);
        let swap = |sim: &mut Sim| {
            let [second, third] = [2, 3].map(|id| sim.kill(id));
            sim.boot(2, third);
            sim.boot(3, second);
        };
        swap(&mut sim);
        sim.run(30);
        assert_eq!(sim.members[&2].fault, Some(Fault::WrongNode { node: 2, stored: 3 }));
        assert_eq!(sim.members[&3].fault, Some(Fault::WrongNode { node: 3, stored: 2 }));
        swap(&mut sim);
        sim.check_service([0]);
    }
}
