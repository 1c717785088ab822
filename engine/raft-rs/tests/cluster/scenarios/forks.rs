//! Old copies that go on while their witnesses are down.

use seawall::replica::Objection;
use seawall::{Error, Vote};

use super::stores::{ALL, nothing};
use super::*;

/// A cluster that has grown from node 1, in which that node is now back at the time when it was alone.
struct Reverted {
    sim: Sim,
    others: [(u64, Remains); 2],
}

impl Reverted {
    fn new(mode: Mode) -> Self {
        let mut sim = Sim::new(mode, 1);
        sim.write([1]);
        sim.run(2 * ROUNDS_PER_STEP);
        let image = sim.kill(1);
        sim.launch(1, image.copy(), &[1]);
        for id in 2..=3 {
            sim.boot(id, Remains::empty(1, id, false));
            sim.change(ConfChangeType::AddNode, id);
            sim.members[&1].snapshot(0);
            sim.run(3 * ROUNDS_PER_STEP);
        }
        sim.write([2]);
        sim.run(3 * ROUNDS_PER_STEP);
        let others = [2, 3].map(|id| (id, sim.kill(id)));
        sim.launch(1, image, &[1]);
        Self { sim, others }
    }

    /// The image is from the leadership in which the cluster has grown.
    fn within_a_term() -> Self {
        let mut sim = Sim::new(Mode::StoredSnapshots, 1);
        sim.write([1]);
        sim.run(2 * ROUNDS_PER_STEP);
        sim.members[&1].flush();
        let image = Remains { vfs: sim.members[&1].vfs.copy(), ..nothing() };
        for id in 2..=3 {
            sim.boot(id, Remains::empty(1, id, false));
            sim.change(ConfChangeType::AddNode, id);
            sim.members[&1].snapshot(0);
            sim.run(3 * ROUNDS_PER_STEP);
        }
        sim.write(2..8);
        sim.run(3 * ROUNDS_PER_STEP);
        let others = [2, 3].map(|id| (id, sim.kill(id)));
        sim.launch(1, image, &[1]);
        Self { sim, others }
    }

    /// Node 1 is reverted together with its memory, so it commits other entries in that leadership.
    fn with_its_memory() -> Self {
        let Self { sim, others } = Self::within_a_term();
        let engine = sim.members[&1].group.engine();
        let last = sim.members[&1].status().last.index;
        let mut write = engine.read(GROUP, last..last.next(), u64::MAX).unwrap().remove(0);
        let mut batch = WriteBatch::new();
        for _ in 0..4 {
            write.id.index = write.id.index.next();
            batch.append(GROUP, write.clone());
        }
        batch.commit(GROUP, write.id.index);
        durably(engine, &batch);
        Self { sim, others }
    }

    fn elect_itself(&mut self, times: usize) {
        for _ in 0..times {
            let remains = self.sim.kill(1);
            self.sim.launch(1, remains, &[1]);
            self.sim.elect();
            self.sim.run(2 * ROUNDS_PER_STEP);
        }
    }

    fn meet_the_others(self) -> Sim {
        let Self { mut sim, others } = self;
        others.into_iter().for_each(|(id, remains)| sim.boot(id, remains));
        sim
    }
}

fn refuses_votes(engine: &Engine<MemVfs>) -> bool {
    let mut batch = WriteBatch::new();
    batch.vote(GROUP, Vote::new(100, 0, []));
    matches!(engine.write(batch), Err(Error::Recovering { group: GROUP }))
}

#[test]
fn a_reverted_sole_voter_that_has_taken_a_write_stops() {
    // After 30 elections, it has forgotten the term in which the others are.
    for later_elections in [0, 2, 30] {
        let mut reverted = Reverted::new(Mode::StoredSnapshots);
        reverted.sim.write([3]);
        reverted.elect_itself(later_elections);
        let mut sim = reverted.meet_the_others();
        sim.run_until("it stops", |sim| sim.members[&1].fault == Some(Fault::OtherHistory));
        assert!(sim.members[&1].state.data == commands([1, 3]));
        sim.kill(1);
        sim.check_service([1, 2]);
    }
}

#[test]
fn a_leader_that_was_reverted_with_its_memory_stops_even_if_calls_fail() {
    // After an election, its log ends with a blank entry, and is retracted.
    for elections in [0, 1] {
        for fails_every in (3..24).chain([0]) {
            let mut reverted = Reverted::with_its_memory();
            reverted.elect_itself(elections);
            let mut sim = reverted.meet_the_others();
            sim.fails_every = fails_every;
            let last = sim.members[&1].status().last;
            sim.step(2);
            sim.run(20 * ROUNDS_PER_STEP);
            let reverted = &sim.members[&1];
            assert_eq!(reverted.fault, Some(Fault::OtherHistory), "{elections}, {fails_every}");
            assert_eq!(reverted.status().last, last, "{elections}, {fails_every}: it has taken a peer's log");
        }
    }
}

#[test]
fn a_reverted_sole_voter_that_has_taken_no_write_catches_up() {
    for mode in MODES {
        // After seven elections, its log is longer than the cluster's.
        for elections in [1, 7] {
            let mut reverted = Reverted::new(mode);
            reverted.elect_itself(elections);
            let mut sim = reverted.meet_the_others();
            sim.run(2 * ROUNDS_PER_STEP);
            sim.check_service([1, 2]);
        }
    }
}

#[test]
fn a_restart_at_any_point_of_that_catch_up_does_not_end_it() {
    for rounds in 0..40 {
        let mut reverted = Reverted::new(MODES[rounds % MODES.len()]);
        reverted.elect_itself(2);
        let mut sim = reverted.meet_the_others();
        sim.run(rounds);
        let remains = sim.kill(1);
        sim.launch(1, remains, &[1]);
        sim.run(4 * ROUNDS_PER_STEP);
        sim.check_service([1, 2]);
    }
}

#[test]
fn a_reverted_sole_voter_takes_no_write_between_the_call_of_a_witness_and_its_next_step() {
    let mut reverted = Reverted::new(Mode::StoredSnapshots);
    reverted.elect_itself(1);
    let mut sim = reverted.meet_the_others();
    sim.step(2);
    assert!(sim.members[&1].raw.is_some());
    assert!(refuses_votes(sim.members[&1].group.engine()));
}

#[test]
fn a_group_that_has_diverged_does_not_vote_without_its_supervisor() {
    let mut sim = Sim::launched(Mode::StoredSnapshots);
    let mut batch = WriteBatch::new();
    batch.put_record(GROUP, "seawall/history", [0; 8]);
    durably(sim.members[&3].group.engine(), &batch);
    assert!(refuses_votes(&Engine::open_in(sim.kill(3).vfs, Options::default()).unwrap().0));
}

#[test]
fn a_witness_keeps_its_log_however_briefly_a_reverted_majority_has_run() {
    let cases = [
        (0, false, false),
        (0, true, false),
        (0, false, true),
        (0, true, true),
        (ROUNDS_PER_STEP, true, true),
    ];
    for case @ (delay, compacts, is_leader_down) in cases {
        let mut sim = Sim::launched(Mode::StoredSnapshots);
        let images = [1, 2, 3].map(|id| (id, sim.kill(id)));
        images.iter().for_each(|(id, image)| sim.launch(*id, image.copy(), ALL));
        sim.write([1]);
        sim.run(3 * ROUNDS_PER_STEP);
        let witness = sim.kill(3);
        images.into_iter().take(2).for_each(|(id, image)| sim.launch(id, image, ALL));
        // The reverted nodes elect a leader in the same term, and write before their next step.
        sim.run_until("both start", |sim| sim.members.values().all(|member| member.raw.is_some()));
        sim.run((ROUNDS_PER_STEP - sim.rounds % ROUNDS_PER_STEP) % ROUNDS_PER_STEP);
        sim.raw(1).campaign().unwrap();
        sim.elect();
        (2..5).for_each(|nth| sim.raw(1).propose(Vec::new(), command(nth)).unwrap());
        sim.run(2 + delay);
        sim.members.values().filter(|_| compacts).for_each(|member| member.snapshot(0));
        // A leader records itself as soon as it is called, but its follower does not know of that yet.
        if is_leader_down {
            sim.kill(1);
        }
        sim.launch(3, witness, ALL);
        sim.step(3);
        sim.run(8 * ROUNDS_PER_STEP);
        let witness = &sim.members[&3];
        assert!(witness.raw.is_some() && witness.state.data == commands([0, 1]), "{case:?}");
        let follower = &sim.members[&2];
        assert!(follower.raw.is_none(), "{case:?}");
        assert!(compacts || follower.fault == Some(Fault::OtherHistory), "{case:?}");
    }
}

/// Nodes 1 and 2 have been reverted while node 3 was down, and have elected a leader. Returns the right volumes too.
fn reverted_pair() -> (Sim, [Remains; 3]) {
    let mut sim = Sim::launched(Mode::StoredSnapshots);
    let images = [1, 2].map(|id| (id, Remains { vfs: sim.members[&id].vfs.copy(), ..nothing() }));
    sim.write(1..5);
    sim.run(3 * ROUNDS_PER_STEP);
    let volumes = [1, 2, 3].map(|id| sim.kill(id));
    images.into_iter().for_each(|(id, image)| sim.launch(id, image, ALL));
    sim.elect();
    sim.run(3 * ROUNDS_PER_STEP);
    (sim, volumes)
}

#[test]
fn a_retracted_node_refuses_one_that_is_still_in_the_fork() {
    let (mut sim, [.., witness]) = reverted_pair();
    let unaware = sim.members.remove(&2).unwrap();
    sim.launch(3, witness, ALL);
    sim.run_until("it waits", |sim| sim.objection(1) == Some(&Objection::Stale { current: vec![3] }));
    sim.kill(3);
    sim.members.insert(2, unaware);
    sim.run(2 * ROUNDS_PER_STEP);
    assert_eq!(sim.objection(1), Some(&Objection::Stale { current: Vec::new() }));
}

#[test]
fn a_retracted_node_does_not_take_the_right_volume_of_its_peer_for_an_old_one() {
    let (mut sim, [right, _, witness]) = reverted_pair();
    sim.launch(3, witness, ALL);
    sim.run(3 * ROUNDS_PER_STEP);
    assert_eq!(sim.leader(), None);
    sim.launch(1, right, ALL);
    sim.check_service(0..5);
}

#[test]
fn a_group_without_a_history_id_records_its_terms() {
    let mut sim = Sim::new(Mode::StoredSnapshots, 3);
    sim.kill(3);
    sim.run(ROUNDS_PER_STEP);
    sim.raw(1).campaign().unwrap();
    sim.write([1]);
    // The first leader is killed before its next step, and no later one may choose the id without node 3.
    let remains = sim.kill(1);
    sim.boot(1, remains);
    sim.write([2]);
    sim.run(2 * ROUNDS_PER_STEP);
    let record = |key| sim.members[&2].group.engine().record(GROUP, key).unwrap();
    assert!(record("seawall/history").is_none() && record("seawall/history/terms").is_some());
}

#[test]
fn a_witness_keeps_its_log_if_a_reverted_sole_voter_compacts_before_its_first_step() {
    let Reverted { mut sim, others: [(id, witness), _] } = Reverted::within_a_term();
    sim.run_until("it starts", |sim| sim.members[&1].raw.is_some());
    sim.run((ROUNDS_PER_STEP - sim.rounds % ROUNDS_PER_STEP) % ROUNDS_PER_STEP);
    sim.raw(1).campaign().unwrap();
    (10..30).for_each(|nth| sim.raw(1).propose(Vec::new(), command(nth)).unwrap());
    sim.run(2);
    // Its log no longer shows where its new term began.
    sim.members[&1].snapshot(0);
    sim.boot(id, witness);
    let last = sim.members[&id].status().last;
    sim.run(4 * ROUNDS_PER_STEP);
    assert_eq!(sim.members[&id].status().last, last);
    assert_eq!(sim.members[&1].fault, Some(Fault::OtherHistory));
}
