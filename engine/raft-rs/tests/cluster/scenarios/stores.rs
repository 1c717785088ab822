//! Stores that are empty or reverted, with the automatic start.

use seawall::replica::Objection;
use seawall::vfs::Vfs;

use super::*;

pub(super) const ALL: &[u64] = &[1, 2, 3];

pub(super) fn nothing() -> Remains {
    Remains { vfs: MemVfs::new(), state: State::default() }
}

impl Sim {
    /// Starts a node as the guide does.
    pub(super) fn launch(&mut self, id: u64, remains: Remains, voters: &[u64]) {
        // A `MemVfs` counts its entropy, so two starts of one image would otherwise draw the same.
        remains.vfs.create_root().unwrap();
        (0..8 * self.rounds).for_each(|_| drop(remains.vfs.entropy()));
        let member = Member::open_with(id, remains, self.mode, Some(1));
        member.group.bootstrap(&ConfState::from((voters.to_vec(), [])), b"").unwrap();
        self.members.insert(id, member);
    }

    pub(super) fn launched(mode: Mode) -> Self {
        let mut sim = Self::of(mode, []);
        (1..=3).for_each(|id| sim.launch(id, nothing(), ALL));
        sim.write([0]);
        sim.run(2 * ROUNDS_PER_STEP);
        sim
    }

    /// Kills a node, and removes the group from its store.
    fn delete(&mut self, id: u64) -> Remains {
        self.members[&id].group.engine().remove_group(GROUP).unwrap();
        Remains { state: State::default(), ..self.kill(id) }
    }

    pub(super) fn objection(&self, id: u64) -> Option<&Objection> {
        match &self.members[&id].wait {
            Some(Wait::Objection(objection)) => Some(objection),
            _ => None,
        }
    }
}

#[test]
fn a_majority_that_has_recreated_the_group_does_not_continue_from_a_lagging_member() {
    for is_automatic in [true, false] {
        let mut sim = if is_automatic { Sim::launched(MODES[0]) } else { Sim::new(MODES[0], 3) };
        sim.write([1]);
        sim.run(3 * ROUNDS_PER_STEP);
        let lagging = sim.kill(1);
        sim.write([2]);
        for (id, remains) in [(1, lagging), (2, sim.delete(2)), (3, sim.delete(3))] {
            sim.launch(id, remains, ALL);
        }
        sim.run(10 * ROUNDS_PER_STEP);
        assert_eq!(sim.leader(), None);
        assert_eq!(sim.objection(2), Some(&Objection::Stale { current: vec![1] }));
    }
}

#[test]
fn a_node_that_has_left_returns_with_a_new_replica_and_needs_no_catch_up() {
    let mut sim = Sim::new(Mode::StoredSnapshots, 3);
    sim.write([1]);
    sim.run(3 * ROUNDS_PER_STEP);
    let remains = sim.delete(3);
    sim.change(ConfChangeType::RemoveNode, 3);
    sim.run(2 * ROUNDS_PER_STEP);
    sim.change(ConfChangeType::AddNode, 3);
    sim.members[&1].snapshot(0);
    sim.run(2 * ROUNDS_PER_STEP);
    sim.kill(2);
    sim.boot(3, remains);
    sim.check_service([1]);
}

#[test]
fn a_stale_store_has_a_feature_bit_until_it_has_caught_up() {
    let check = |sim: &Sim, stale: &[GroupId]| {
        let Member { vfs, group, .. } = &sim.members[&3];
        assert_eq!(group.engine().stale_groups(), stale);
        assert_eq!(seawall::Store::open_read_only_in(vfs.copy()).unwrap().0.stale_groups(), stale);
        let read_only_bits = vfs.read("IDENTITY").unwrap()[20];
        assert_eq!(read_only_bits & 2 != 0, !stale.is_empty());
    };
    let mut sim = Sim::launched(Mode::StoredSnapshots);
    let image = sim.kill(3);
    sim.launch(3, image.copy(), ALL);
    sim.write([1]);
    sim.run(3 * ROUNDS_PER_STEP);
    check(&sim, &[]);
    let absent = sim.kill(1);
    sim.launch(3, image, ALL);
    sim.run(3);
    check(&sim, &[GROUP]);
    let remains = sim.kill(3);
    sim.launch(3, remains, ALL);
    sim.launch(1, absent, ALL);
    sim.run_until("the catch-up", |sim| sim.members[&3].raw.is_some());
    check(&sim, &[]);
    sim.check_service([0, 1]);
}

#[test]
fn a_node_that_its_own_list_omits_begins_once_it_is_listed() {
    let mut sim = Sim::of(Mode::StoredSnapshots, []);
    sim.launch(1, nothing(), &[2]);
    sim.run(10);
    assert_eq!(sim.objection(1), Some(&Objection::Unlisted));
    let remains = sim.kill(1);
    sim.launch(1, remains, &[1]);
    sim.check_service([]);
}

#[test]
fn a_wiped_node_waits_until_its_peers_can_call_it() {
    let mut sim = Sim::launched(Mode::StoredSnapshots);
    sim.launch(3, nothing(), ALL);
    let mut hidden = sim.members.remove(&3).unwrap();
    for _ in 0..3 {
        sim.run(ROUNDS_PER_STEP);
        let call = |to, request: &[u8]| Some(sim.members[&to].supervisor.serve(request));
        hidden.act(3, hidden.supervisor.step(None, call));
    }
    sim.members.insert(3, hidden);
    assert_eq!(sim.objection(3), Some(&Objection::Unreached { peers: vec![1, 2] }));
    sim.check_service([0]);
}

#[test]
fn a_corrected_list_of_first_members_replaces_the_wrong_one() {
    for mode in MODES {
        let mut sim = Sim::of(mode, []);
        (1..=2).for_each(|id| sim.launch(id, nothing(), ALL));
        sim.launch(3, nothing(), &[3]);
        sim.run(10);
        let disagrees =
            |it: &Member| matches!(it.wait, Some(Wait::Objection(Objection::OtherMembers { .. })));
        assert!(sim.members.values().all(disagrees));
        let remains = sim.kill(3);
        sim.launch(3, remains, ALL);
        sim.check_service([]);
        assert_eq!(sim.members[&3].state.conf.voters, ALL, "{mode:?}");
    }
}

#[test]
fn a_wiped_node_with_a_wrong_list_takes_the_voters_of_its_peers() {
    for mode in MODES {
        let mut sim = Sim::launched(mode);
        sim.launch(3, nothing(), &[1, 3]);
        sim.check_service([0]);
        assert_eq!(sim.members[&3].state.conf.voters, ALL, "{mode:?}");
    }
}

#[test]
fn a_fork_is_noticed_however_briefly_either_side_has_run() {
    for delay in 0..2 * ROUNDS_PER_STEP {
        let mut sim = Sim::launched(Mode::StoredSnapshots);
        let [one, two, image] = [1, 2, 3].map(|id| sim.kill(id));
        sim.launch(1, one, ALL);
        sim.launch(3, image.copy(), ALL);
        sim.write([1]);
        sim.run(delay / 2);
        let witness = sim.kill(1);
        sim.launch(2, two, ALL);
        sim.launch(3, image, ALL);
        sim.write([2]);
        sim.run(delay % 2 * ROUNDS_PER_STEP);
        sim.launch(1, witness, ALL);
        sim.run(3 * ROUNDS_PER_STEP);
        // The reverted node stops if the witness has had time to store its mark, and otherwise the witness does.
        let has_stopped = |id| sim.members[&id].fault == Some(Fault::OtherHistory);
        assert_ne!(has_stopped(1), has_stopped(3), "delay {delay}");
        assert!(!sim.members[&1].state.data.ends_with(&command(2)), "delay {delay}");
    }
}

#[test]
fn two_reverted_nodes_do_not_take_themselves_for_witnesses() {
    for delay in 0..2 * ROUNDS_PER_STEP {
        let mut sim = Sim::launched(Mode::StoredSnapshots);
        let [one, two, three] = [1, 2, 3].map(|id| sim.kill(id));
        sim.launch(1, one, ALL);
        sim.launch(2, two.copy(), ALL);
        sim.launch(3, three.copy(), ALL);
        sim.write([1]);
        sim.run(delay / 2);
        let witness = sim.kill(1);
        sim.launch(2, two, ALL);
        sim.launch(3, three, ALL);
        sim.write([2]);
        sim.run(delay % 2 * ROUNDS_PER_STEP);
        sim.launch(1, witness, ALL);
        sim.run(5 * ROUNDS_PER_STEP);
        let has_stopped = |id| sim.members[&id].fault == Some(Fault::OtherHistory);
        assert!(has_stopped(1) || (has_stopped(2) && has_stopped(3)), "delay {delay}");
    }
}

#[test]
fn an_empty_store_takes_nothing_from_a_cluster_that_does_not_reach_it() {
    let mut other = Sim::launched(Mode::StoredSnapshots);
    let mut sim = Sim { rounds: other.rounds, ..Sim::of(other.mode, []) };
    (1..=3).for_each(|id| sim.launch(id, nothing(), ALL));
    sim.write([1]);
    sim.launch(3, nothing(), ALL);
    for _ in 0..3 {
        let call = |to, request: &[u8]| Some(other.members[&to].supervisor.serve(request));
        assert!(matches!(sim.members[&3].supervisor.step(None, call), Ok(Action::Wait(_))));
        other.run(ROUNDS_PER_STEP);
    }
    let remains = sim.kill(3);
    sim.launch(3, remains, ALL);
    sim.check_service([1]);
}

#[test]
fn an_idle_cluster_writes_nothing() {
    let mut sim = Sim::launched(Mode::StoredSnapshots);
    sim.run(3 * ROUNDS_PER_STEP);
    let before = sim.members[&1].vfs.image();
    assert!(before.files.contains_key("PEERS"));
    sim.run(70 * ROUNDS_PER_STEP);
    let after = sim.members[&1].vfs.image();
    assert!(after.files.keys().all(|path| before.read(path) == after.read(path)));
}

#[test]
fn stores_that_were_replaced_can_use_a_group_id_again() {
    let mut sim = Sim::launched(Mode::StoredSnapshots);
    for id in [2, 3] {
        sim.launch(id, nothing(), ALL);
        sim.write([id as u8]);
        sim.run(4 * ROUNDS_PER_STEP);
    }
    for (id, remains) in [1, 2, 3].map(|id| (id, sim.delete(id))) {
        sim.launch(id, remains, ALL);
    }
    sim.check_service([]);
}

#[test]
fn a_crash_loop_without_peers_neither_hides_an_old_copy_nor_accuses_a_current_one() {
    for past in ["current", "from an earlier open", "from the same open"] {
        let mut sim = Sim::launched(Mode::StoredSnapshots);
        let earlier = sim.kill(3);
        sim.launch(3, earlier.copy(), ALL);
        sim.write([1]);
        let same = Remains { vfs: sim.members[&3].vfs.copy(), ..nothing() };
        sim.write(2..5);
        sim.run(3 * ROUNDS_PER_STEP);
        let [_, witness, current] = [1, 2, 3].map(|id| sim.kill(id));
        let mut remains = match past {
            "current" => current,
            "from an earlier open" => earlier,
            _ => same,
        };
        for start in 0..40 {
            sim.launch(3, remains, ALL);
            sim.run(1);
            let mut batch = seawall::WriteBatch::new();
            (0..10).for_each(|key| _ = batch.put_record(GROUP, [key], [start]));
            drop(sim.members[&3].group.engine().write(batch).unwrap());
            remains = sim.kill(3);
        }
        sim.launch(2, witness, ALL);
        sim.launch(3, remains, ALL);
        sim.run(2 * ROUNDS_PER_STEP);
        assert_eq!(sim.members[&3].group.engine().stale_groups().is_empty(), past == "current", "{past}");
    }
}

#[test]
fn a_wiped_node_waits_for_the_entry_that_its_only_peer_has_sent_and_not_stored() {
    let mut sim = Sim::of(Mode::StoredSnapshots, []);
    (1..=2).for_each(|id| sim.launch(id, nothing(), &[1, 2]));
    sim.write([0]);
    sim.run(2 * ROUNDS_PER_STEP);
    sim.raw(1).propose(Vec::new(), command(1)).unwrap();
    let ready = sim.raw(1).ready();
    sim.launch(2, nothing(), &[1, 2]);
    // A step that is under way during the stall can still call the new store.
    sim.step(2);
    sim.step(1);
    (0..10).for_each(|_| sim.step(2));
    assert!(!sim.members[&2].has_started);

    let leader = sim.members.get_mut(&1).unwrap();
    leader.group.persist(&ready, &mut leader.state).unwrap();
    sim.raw(1).advance(ready);
    sim.check_service(0..2);
}

#[test]
fn a_removed_node_that_answers_without_stepping_does_not_delay_a_wiped_one() {
    let mut sim = Sim::launched(Mode::StoredSnapshots);
    sim.muted.insert(3);
    sim.run(4 * ROUNDS_PER_STEP);
    sim.change(ConfChangeType::RemoveNode, 3);
    sim.launch(2, nothing(), ALL);
    // In its last steps, node 3 has no leader, and calls the new store.
    [2, 3].into_iter().for_each(|id| sim.step(id));
    assert!(sim.members[&3].fault.is_none());
    for _ in 0..20 {
        [2, 1].into_iter().for_each(|id| sim.step(id));
    }
    assert!(sim.members[&2].has_started, "{:?}", sim.members[&2].wait);
}

#[test]
fn a_wiped_node_catches_up_in_a_group_that_has_shrunk_to_two_voters() {
    let mut sim = Sim::launched(Mode::StoredSnapshots);
    sim.kill(3);
    sim.change(ConfChangeType::RemoveNode, 3);
    sim.write([1]);
    sim.run(2 * ROUNDS_PER_STEP);
    sim.members[&1].snapshot(0);
    let remains = sim.kill(1);
    sim.launch(1, remains, ALL);
    sim.launch(2, nothing(), ALL);
    sim.check_service([0, 1]);
}

#[test]
fn a_stale_store_does_not_vote_without_its_supervisor() {
    let mut sim = Sim::launched(Mode::StoredSnapshots);
    let image = sim.kill(3);
    sim.launch(3, image.copy(), ALL);
    sim.write([1]);
    sim.run(3 * ROUNDS_PER_STEP);
    sim.kill(1);
    sim.launch(3, image, ALL);
    sim.run(3);
    let (engine, _) = seawall::Engine::open_in(sim.kill(3).vfs, seawall::Options::default()).unwrap();
    let mut batch = seawall::WriteBatch::new();
    batch.vote(GROUP, seawall::Vote::new(100, 0, []));
    assert!(matches!(engine.write(batch), Err(seawall::Error::Recovering { group: GROUP })));
}

#[test]
fn copies_at_other_addresses_do_not_retire_the_originals() {
    let mut originals = Sim::launched(Mode::StoredSnapshots);
    let volumes = [1, 2, 3].map(|id| (id, originals.kill(id)));
    let mut copies = Sim { rounds: originals.rounds, ..Sim::of(originals.mode, []) };
    volumes.iter().for_each(|(id, volume)| copies.launch(*id, volume.copy(), ALL));
    copies.run(4 * ROUNDS_PER_STEP);
    originals.rounds = copies.rounds;
    volumes.into_iter().for_each(|(id, volume)| originals.launch(id, volume, ALL));
    for _ in 0..3 {
        for copy in copies.members.values() {
            let call = |to, request: &[u8]| Some(originals.members[&to].supervisor.serve(request));
            drop(copy.supervisor.step(None, call));
        }
        originals.run(ROUNDS_PER_STEP);
    }
    originals.check_service([0]);
}

/// Node 2 is reverted, and leads node 3 into a fork. After some delays, only the entries show that. Node 3 is left running.
/// Returns the volumes of the witness, node 1, and the right one of node 2.
fn fork_with_a_follower(delay: usize) -> (Sim, [Remains; 2]) {
    let mut sim = Sim::launched(Mode::StoredSnapshots);
    let [one, image, three] = [1, 2, 3].map(|id| sim.kill(id));
    sim.launch(1, one, ALL);
    sim.launch(2, image.copy(), ALL);
    sim.write([1, 2]);
    sim.run(delay);
    let volumes = [1, 2].map(|id| sim.kill(id));
    sim.launch(2, image, ALL);
    sim.launch(3, three, ALL);
    sim.write([3, 4]);
    sim.kill(2);
    (sim, volumes)
}

#[test]
fn one_member_that_has_followed_a_reverted_node_does_not_stop_its_witness() {
    let mut disputes = 0;
    for delay in 0..ROUNDS_PER_STEP {
        let (mut sim, [witness, right]) = fork_with_a_follower(delay);
        sim.launch(1, witness, ALL);
        sim.run(5 * ROUNDS_PER_STEP);
        assert_eq!(sim.members[&1].fault, None, "delay {delay}");

        // The witness must remember the other entries after they are gone.
        let dispute = Objection::OtherEntries { peers: vec![3] };
        if sim.objection(1) == Some(&dispute) {
            disputes += 1;
            sim.members.get_mut(&3).unwrap().act(3, Ok(Action::Snapshot));
            sim.run(5 * ROUNDS_PER_STEP);
            assert_eq!(sim.objection(1), Some(&dispute), "delay {delay}");
        }
        sim.launch(3, nothing(), ALL);
        sim.launch(2, right, ALL);
        sim.check_service([0, 1, 2]);
    }
    assert!(disputes > 0);
}

#[test]
fn a_corrupt_witness_is_not_repaired_from_the_fork() {
    for delay in 0..ROUNDS_PER_STEP {
        let (mut sim, [witness, _]) = fork_with_a_follower(delay);
        witness.zero(&witness.sectors_of(1, ".seg"));
        sim.launch(1, witness, ALL);
        sim.run(15 * ROUNDS_PER_STEP);
        assert_ne!(sim.members[&1].group.lost(), [], "delay {delay}");
    }
}
