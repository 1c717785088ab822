//! One test for each remedy and each fault of the supervisor.

use std::io::Read;
use std::sync::atomic::{AtomicUsize, Ordering};

use raft::eraftpb::ConfChangeType::{AddNode, RemoveNode};
use raft::eraftpb::Entry;
use raft::{GetEntriesContext, Storage};
use seawall::replica::Fault;
use seawall::{Index, Lost};
use seawall_raft::{Action, Running, Supervisor, Wait};
use seawall_testkit::fixtures::noise;

use super::{MODES, Member, Mode, Remains, Sim, commands};

/// A cluster that has written the commands 0 to 3.
fn cluster(mode: Mode, size: u64) -> Sim {
    let mut sim = Sim::new(mode, size);
    sim.write(0..4);
    sim
}

/// Kills a node, and destroys its copy of a command in the files with this suffix.
fn damaged(sim: &mut Sim, id: u64, command: u8, suffix: &str) -> Remains {
    let remains = sim.kill(id);
    remains.zero(&remains.sectors_of(command, suffix));
    remains
}

#[test]
fn a_single_node_compacts_a_corrupt_entry_that_its_snapshot_covers() {
    for mode in [Mode::StoredSnapshots, Mode::ExternalSnapshots] {
        let mut sim = cluster(mode, 1);
        if mode == Mode::StoredSnapshots {
            sim.members[&1].snapshot(u64::MAX);
        }
        let remains = damaged(&mut sim, 1, 1, ".seg");
        sim.boot(1, remains);
        sim.check_service(0..4);
        assert_eq!(sim.members[&1].status().purged.index, Index(4));
    }
}

#[test]
fn a_single_node_saves_its_running_state_machine_or_names_what_is_lost() {
    let mut sim = cluster(Mode::StoredSnapshots, 1);
    let stopped = damaged(&mut sim, 1, 1, ".seg");
    sim.boot(1, stopped);
    sim.run_until("a fault", |sim| sim.members[&1].fault.is_some());
    let Some(Fault::Unrepairable { lost }) = &sim.members[&1].fault else { panic!("another fault") };
    assert!(matches!(lost[..], [Lost::Entries { from: Index(4), to: Index(4), .. }]), "{lost:?}");
    assert!(!sim.members[&1].has_started);

    let mut sim = cluster(Mode::StoredSnapshots, 1);
    let running = Remains { vfs: sim.members[&1].vfs.clone(), state: Default::default() };
    running.zero(&running.sectors_of(1, ".seg"));
    sim.run_until("a snapshot", |sim| sim.members[&1].status().purged.index > Index(4));
    let remains = sim.kill(1);
    sim.boot(1, remains);
    sim.check_service(0..4);
}

#[test]
fn a_corrupt_chunk_is_fetched_by_its_hash_without_a_quorum() {
    let mut sim = cluster(Mode::StoredSnapshots, 3);
    sim.members.values().for_each(|member| member.snapshot(0));
    let before = sim.members[&2].status().snapshot;
    sim.write([4]);
    sim.members[&1].snapshot(0);
    sim.kill(3);
    let remains = damaged(&mut sim, 2, 0, ".chunk");
    sim.boot(2, remains);
    sim.check_service(0..5);
    assert_eq!(sim.members[&2].status().snapshot, before);
}

#[test]
fn a_corrupt_entry_is_kept_while_it_may_be_committed() {
    let mut sim = cluster(Mode::StoredSnapshots, 3);
    sim.muted.insert(1);
    sim.raw(1).propose(Vec::new(), commands([8])).unwrap();
    sim.round();
    sim.raw(1).propose(Vec::new(), commands([9])).unwrap();
    sim.round();
    let (remains, third) = (damaged(&mut sim, 1, 9, ".seg"), sim.kill(3));
    sim.muted.clear();
    sim.boot(1, remains);
    sim.run(20);
    assert!(matches!(sim.members[&1].wait, Some(Wait::NoIntactCopy { .. })), "node 3 might have the entry");
    let remains = sim.kill(1);
    sim.boot(3, third);
    sim.write([4]);
    sim.boot(1, remains);
    sim.check_service(0..5);
    assert_eq!(sim.members[&1].status().purged.index, Index(1), "no snapshot was needed");
}

#[test]
fn a_snapshot_repairs_an_entry_that_the_peers_have_compacted_and_raises_the_term() {
    for mode in MODES {
        let mut sim = cluster(mode, 3);
        // The leader is killed before it applies the entry, so it has no other copy of it.
        sim.raw(1).propose(Vec::new(), commands([4])).unwrap();
        let mail = sim.members.get_mut(&1).unwrap().handle_ready().unwrap();
        mail.into_iter().for_each(|message| sim.deliver(message));
        let remains = damaged(&mut sim, 1, 4, ".seg");
        sim.run(30);
        sim.members.values().for_each(|member| member.snapshot(0));
        sim.boot(1, remains);
        sim.muted.insert(1);
        sim.run_until("the repair", |sim| sim.members[&1].raw.is_some());
        let (repaired, peer) = (sim.members[&1].status(), sim.members[&2].status());
        assert_eq!((repaired.purged, repaired.vote.unwrap().key.term), (peer.purged, peer.purged.term));
        sim.muted.clear();
        sim.check_service(0..5);
    }
}

#[test]
fn a_replacement_resumes_its_download_while_the_peers_write_and_compact() {
    for (mode, repeats) in [(Mode::StoredSnapshots, 2), (Mode::ExternalSnapshots, 50)] {
        let mut sim = Sim::new(mode, 3);
        let (leader, mut expected) = (sim.elect(), Vec::new());
        for nth in 0..repeats {
            sim.raw(leader).propose(Vec::new(), commands(nth..nth + 60)).unwrap();
            expected.extend(nth..nth + 60);
            sim.round();
        }
        sim.run(5);
        sim.members.values().for_each(|member| member.snapshot(0));
        sim.boot(3, Remains::empty(1, 3, true));
        (sim.fails_every, sim.reply_bytes) = (if repeats == 2 { 17 } else { 5 }, 0);
        for nth in 130..250 {
            sim.raw(leader).propose(Vec::new(), commands([nth])).unwrap();
            expected.push(nth);
            sim.round();
            [1, 2].iter().filter(|_| nth % 4 == 0).for_each(|id| sim.members[id].snapshot(0));
            if sim.members[&3].raw.is_some() {
                break;
            }
        }
        assert!(sim.members[&3].raw.is_some(), "{mode:?}: {:?}", sim.members[&3].wait);
        // Each reply also has a summary, which is large only compared with these small chunks.
        let sent = sim.reply_bytes.saturating_sub(sim.calls * 700);
        assert!(sent < expected.len() * 1500, "{mode:?}: {sent} bytes for {} commands", expected.len());
        sim.fails_every = 0;
        sim.check_service(expected);
    }
}

#[test]
fn members_that_only_the_log_mentions_are_asked() {
    // Node 1 keeps its first snapshot, in which it is alone.
    let mut sim = Sim::new(Mode::StoredSnapshots, 1);
    sim.boot(2, Remains::empty(1, 2, false));
    sim.members[&2].group.bootstrap(&([1], []).into(), b"").unwrap();
    sim.change(AddNode, 2);
    sim.write(0..4);
    let remains = damaged(&mut sim, 1, 1, ".seg");
    sim.boot(1, remains);
    sim.step(1);
    assert!(sim.members[&1].raw.is_some(), "node 2 has not called yet, and was asked");
    sim.check_service(0..4);
}

#[test]
fn a_removal_must_leave_a_quorum_and_stops_the_removed_node() {
    let mut sim = cluster(Mode::StoredSnapshots, 3);
    let dead = sim.kill(3);
    sim.step(1);
    assert_eq!([2, 3].map(|id| sim.members[&1].supervisor.can_remove(id)), [false, true]);
    sim.change(RemoveNode, 3);
    sim.boot(3, dead);
    sim.run_until("a fault", |sim| sim.members[&3].fault.is_some());
    assert_eq!(sim.members[&3].fault, Some(Fault::Removed));
}

#[test]
fn compaction_waits_for_a_member_until_it_has_long_been_silent() {
    let mut sim = cluster(Mode::StoredSnapshots, 3);
    let behind = sim.members[&3].state.applied;
    sim.muted.insert(3);
    sim.write(4..6);
    sim.step(1);
    assert_eq!(sim.members[&1].supervisor.compaction_limit(behind + 2), behind);
    sim.kill(3);
    for (steps, limit) in [(1, behind), (15, behind + 2)] {
        (0..steps).for_each(|_| sim.step(1));
        assert_eq!(sim.members[&1].supervisor.compaction_limit(behind + 2), limit);
    }
}

#[test]
fn a_leader_that_is_low_on_space_hands_over_and_snapshots_before_a_restart() {
    let mut sim = cluster(Mode::StoredSnapshots, 3);
    assert_eq!(sim.elect(), 1);
    sim.members[&1].group.engine().set_snapshot_headroom(1 << 40);
    sim.members[&1].vfs.set_capacity(Some(1 << 20));
    let is_low = |sim: &Sim| sim.members[&1].group.engine().is_low_on_space();
    for nth in (4..=200).cycle().take(2000) {
        if is_low(&sim) {
            break;
        }
        sim.write([nth]);
    }
    assert!(is_low(&sim));
    let step = |is_running| {
        let leader = &sim.members[&1];
        let call = |to, request: &[u8]| Some(sim.members[&to].supervisor.serve(request));
        leader.supervisor.step(leader.raw.as_ref().filter(|_| is_running).map(Running::of), call).unwrap()
    };
    let tasks = [true; 2].map(step);
    assert!(tasks.iter().any(|task| matches!(task, Action::Snapshot)), "{tasks:?}");
    assert!(tasks.iter().any(|task| matches!(task, Action::TransferLeader(2 | 3))), "{tasks:?}");
    let tasks = [false; 3].map(step);
    assert!(matches!(tasks, [Action::Snapshot, Action::Start, Action::Snapshot]), "{tasks:?}");
}

#[test]
fn a_failed_store_is_a_fault_and_serves_no_peer() {
    let mut sim = cluster(Mode::StoredSnapshots, 3);
    sim.members[&3].group.engine().abandon();
    sim.step(1);
    assert!(!sim.members[&1].supervisor.can_remove(2), "node 3 must not count as running");
    sim.step(3);
    assert!(matches!(sim.members[&3].fault, Some(Fault::Poisoned { .. })));
}

#[test]
fn a_malformed_request_gets_no_reply() {
    let sim = cluster(Mode::StoredSnapshots, 3);
    let mut request = Vec::new();
    let action = sim.members[&1].supervisor.step(None, |_, sent| {
        request = sent.to_vec();
        Some(b"not a reply".to_vec())
    });
    assert!(matches!(action, Ok(Action::Start)), "{action:?}");
    let peer = &sim.members[&2].supervisor;
    assert!(!peer.serve(&request).is_empty());
    assert!((0..request.len()).all(|len| peer.serve(&request[..len]).is_empty()));
}

#[test]
fn a_replacement_does_not_continue_an_entry_that_the_peers_do_not_have() {
    let mut sim = Sim::new(Mode::StoredSnapshots, 3);
    let leader = sim.elect();
    let last = sim.raw(leader).raft.raft_log.last_index();
    // Summaries reveal a conflict in the last 16 terms.
    for _ in 0..17 {
        let leader = sim.elect();
        sim.raw(leader).transfer_leader(leader % 3 + 1);
        sim.run(5);
    }
    let member = Member::open(3, Remains::empty(1, 3, true), Mode::StoredSnapshots);
    let supervisor = Supervisor::new(&member.group, 3).with_seeds([1, 2]);
    // One reply gives the empty store its cluster's history.
    let mut replies = 0..1;
    drop(
        supervisor
            .step(None, |node, request| replies.next().map(|_| sim.members[&node].supervisor.serve(request)))
            .unwrap(),
    );
    let stale: Vec<_> = (1..=last).map(|index| Entry { index, term: 0, ..Entry::default() }).collect();
    member.group.catch_up(None, &stale).unwrap();
    let action = supervisor.step(None, |node, request| Some(sim.members[&node].supervisor.serve(request)));
    assert!(format!("{action:?}").contains("another entry"), "{action:?}");
    assert_eq!(member.status().last.index.0, last);
}

#[test]
fn a_concurrent_download_survives_a_lost_reply_and_repeats_only_that_chunk() {
    let mut sim = cluster(Mode::StoredSnapshots, 3);
    let state = noise(1, 20 << 10);
    let source = &sim.members[&1];
    let applied = source.raw.as_ref().unwrap().raft.raft_log.applied;
    source.group.save_snapshot(applied, &(1..=3, []).into(), &state).unwrap();
    let chunks = source.group.snapshot_reader().unwrap().chunks().len();
    drop(sim.kill(3));
    let member = Member::open(3, Remains::empty(1, 3, true), Mode::StoredSnapshots);
    let supervisor = Supervisor::new(&member.group, 3).with_seeds([1, 2]);
    let peer = &sim.members[&1].supervisor;
    let sent = AtomicUsize::new(0);
    let call = |to, request: &[u8]| {
        let reply = (to == 1).then(|| peer.serve(request))?;
        let is_chunk = state.chunks(1024).any(|chunk| reply.ends_with(chunk));
        let is_lost = is_chunk && sent.fetch_add(1, Ordering::Relaxed) == 5;
        (!is_lost).then_some(reply)
    };
    let received = (0..30).find_map(|_| {
        // A leader is a source only once it has reached the replacement.
        let running = sim.members[&1].raw.as_ref().map(Running::of);
        drop(peer.step(running, |to, request| (to == 3).then(|| supervisor.serve(request))).unwrap());
        drop(supervisor.step_concurrently(None, call).unwrap());
        member.group.snapshot_reader().ok()
    });
    let mut content = Vec::new();
    received.expect("the snapshot arrives").read_to_end(&mut content).unwrap();
    assert!(content == state);
    assert_eq!(sent.into_inner(), chunks + 1);
}

#[test]
fn entries_of_changing_sizes_arrive_in_order_from_concurrent_calls() {
    for seed in 0..3 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut sim = cluster(Mode::StoredSnapshots, 3);
        drop(sim.kill(3));
        for round in 0..10 {
            let bytes = random.choice([3_000, 15_000, 30_000, 50_000]).unwrap();
            for _ in 0..400_000 / bytes {
                sim.raw(1).propose(Vec::new(), vec![random.u8(..); bytes]).unwrap();
            }
            sim.write([4 + round]);
        }
        let source = &sim.members[&1];
        let member = Member::open(3, Remains::empty(1, 3, true), Mode::StoredSnapshots);
        let supervisor = Supervisor::new(&member.group, 3).with_seeds([1, 2]);
        let peer = &source.supervisor;
        let lost = random.usize(2..8);
        let stepping = std::thread::current().id();
        let concurrent_replies = AtomicUsize::new(0);
        let call = |to, request: &[u8]| {
            let reply = (to == 1).then(|| peer.serve(request))?;
            let is_counted = reply.len() > 3000 && std::thread::current().id() != stepping;
            let is_lost = is_counted && concurrent_replies.fetch_add(1, Ordering::Relaxed) == lost;
            (!is_lost).then_some(reply)
        };
        for _ in 0..10 {
            let running = source.raw.as_ref().map(Running::of);
            drop(peer.step(running, |to, request| (to == 3).then(|| supervisor.serve(request))).unwrap());
            drop(supervisor.step_concurrently(None, call).unwrap());
        }
        let end = source.status().commit.0 + 1;
        let log = |of: &Member| of.group.entries(2, end, None, GetEntriesContext::empty(false)).unwrap();
        assert!(log(&member) == log(source), "seed {seed}");
        assert!(concurrent_replies.into_inner() > lost, "seed {seed}");
    }
}
