//! One test for each ordinary event that must not stop or panic a node. The cluster test mixes them at random.

use raft::StateRole;
use raft::eraftpb::{ConfChange, ConfChangeType, EntryType};
use seawall::{Driver, Lost};
use seawall_raft::{engine_error, is_recoverable};
use seawall_testkit::fixtures::corrupt_each_file;

use super::*;

fn follower_without_threads(vfs: &MemVfs) -> Raw {
    follower(&open_with(vfs, without_threads()), 1)
}

pub(super) fn start(group: Group<MemVfs>) -> Raw {
    let config = Config { id: 1, applied: group.applied().unwrap(), ..Config::default() };
    RawNode::new(&config, group, &slog::Logger::root(slog::Discard, slog::o!())).unwrap()
}

/// Entries of about 1 KB.
pub(super) fn large(term: u64, indexes: std::ops::Range<u64>) -> Vec<Entry> {
    let large = |index| {
        let mut entry = entry(term, index);
        entry.data = [&entry.data[..], &[b'.'; 1000]].concat().into_iter().collect();
        entry
    };
    indexes.map(large).collect()
}

pub(super) fn message(kind: MessageType, from: u64, term: u64) -> Message {
    let mut message = Message { from, to: 1, term, ..Message::default() };
    message.set_msg_type(kind);
    message
}

/// Lets node 1 win an election with the vote of node 2.
pub(super) fn elect(raw: &mut Raw) {
    raw.campaign().unwrap();
    drop(turn(raw));
    deliver(raw, message(MessageType::MsgRequestVoteResponse, 2, raw.raft.term));
    assert_eq!(raw.raft.state, StateRole::Leader);
}

/// Tells the leader where a peer's log ends, and returns what it sends in reply.
pub(super) fn probe(raw: &mut Raw, peer: u64, last: u64) -> Vec<Message> {
    let mut reject = message(MessageType::MsgAppendResponse, peer, raw.raft.term);
    (reject.reject, reject.reject_hint) = (true, last);
    reject.index = raw.raft.prs().get(peer).unwrap().next_idx - 1;
    raw.raft.msgs.clear();
    raw.step(reject).unwrap();
    std::mem::take(&mut raw.raft.msgs)
}

/// Returns the disk after a power loss, with a bit flipped in the last byte of `needle` in each file that has it.
pub(super) fn flipped(vfs: &MemVfs, needle: &[u8]) -> MemVfs {
    let mut image = vfs.durable_image();
    assert!(corrupt_each_file(&mut image, needle) > 0);
    MemVfs::from_image(image)
}

/// A store with the entries 2 to 299 of term 3, most of them in sealed segments, which an open does not read.
pub(super) fn long_log(commit: u64) -> MemVfs {
    let (vfs, mut raw) = new_follower();
    for first in (2..300).step_by(2) {
        let after = (first - 1, if first == 2 { 1 } else { 3 });
        deliver(&mut raw, append(3, after, large(3, first..first + 2), commit));
    }
    vfs
}

pub(super) fn deny_descriptors(vfs: &MemVfs) {
    vfs.fail(EMFILE, |call| call.kind == CallKind::Open);
}

/// A store on a disk that has room for a few more segments.
pub(super) fn small_disk() -> MemVfs {
    let vfs = created();
    vfs.set_capacity(Some(1400));
    vfs
}

pub(super) fn is_no_space(error: &Error) -> bool {
    matches!(engine_error(error), Some(seawall::Error::NoSpace { .. }))
}

#[test]
fn a_ready_larger_than_the_in_flight_limit_is_written_and_every_prefix_restarts() {
    for driver in [Driver::Threads, Driver::Caller] {
        let vfs = created();
        let options =
            Options { driver, max_batch_bytes: 8 << 10, max_in_flight_bytes: 8 << 10, ..Options::default() };
        let engine = open_with(&vfs, options);
        let mut raw = follower(&engine, 1);
        deliver(&mut raw, append(2, (1, 1), large(2, 2..5), 1));
        let images = images_before_syncs(&vfs);
        deliver(&mut raw, append(3, (1, 1), large(3, 2..100), 99));
        vfs.set_faults(None);
        assert_eq!(terms(&after_power_loss(&vfs)), (2..100).map(|index| (index, 3)).collect::<Vec<_>>());
        let images = Vec::from_iter(images.try_iter());
        assert!(images.len() > 5);
        for image in images {
            let raw = start(Group::open(&open(&MemVfs::from_image(image)), 1).unwrap());
            let (log, commit) = (terms(raw.store()), raw.raft.raft_log.committed);
            assert!(
                log.iter().all(|(index, term)| *term <= raw.raft.term && (*term == 3 || *index > commit))
            );
        }
    }
}

#[test]
fn a_proposal_passes_the_check_exactly_if_it_can_be_stored() {
    let engine = open(&created());
    let mut raw = follower(&engine, 1);
    let mut largest = entry(3, 2);
    largest.context = b"ctx".iter().copied().collect();
    let fits = |len: &usize| raw.store().check_proposal(&largest.context, &vec![0; *len]).is_ok();
    let len = usize::try_from(engine.max_entry_bytes()).unwrap() - 8;
    assert!(fits(&len) && !fits(&(len + 1)));
    largest.data = std::iter::repeat_n(7, len).collect();
    deliver(&mut raw, append(3, (1, 1), vec![largest], 2));
    assert_eq!(terms(raw.store()), [(2, 3)]);
}

#[test]
fn a_node_restarts_from_a_snapshot_whose_commit_index_was_never_saved() {
    for compact in [false, true] {
        let vfs = long_log(1);
        let group = after_power_loss(&vfs);
        group.save_snapshot(200, &voters(), b"up to 200").unwrap();
        if compact {
            group.compact(200).unwrap();
        }
        assert_eq!(start(group).raft.raft_log.committed, 200);
    }
}

#[test]
fn a_durable_state_machine_resumes_with_its_own_index_and_configuration() {
    let group = with_entries(&open(&created()));
    let conf = ConfState::from(([1, 2, 4], []));
    assert!(group.clone().resume_at(8, &conf).is_err(), "the log ends at 7");
    let raw = start(group.resume_at(7, &conf).unwrap());
    assert_eq!((raw.raft.raft_log.committed, raw.raft.raft_log.applied), (7, 7));
    assert!(raw.raft.prs().get(4).is_some() && raw.raft.prs().get(3).is_none());
}

#[test]
fn a_node_does_not_campaign_with_a_configuration_that_is_two_changes_old() {
    let (vfs, mut raw) = new_follower();
    let mut entries: Vec<_> = (2..7).map(|index| entry(3, index)).collect();
    [1, 3].into_iter().for_each(|at| entries[at].set_entry_type(EntryType::EntryConfChange));
    deliver(&mut raw, append(3, (1, 1), entries, 1));
    let mut raw = start(after_power_loss(&vfs));
    raw.campaign().unwrap();
    assert_eq!((raw.raft.state, raw.raft.raft_log.committed), (StateRole::Follower, 3));
}

#[test]
fn the_log_ends_at_an_installed_snapshot_even_if_later_entries_matched() {
    let (_, mut raw) = new_follower();
    deliver(&mut raw, append(3, (1, 1), large(3, 2..8), 1));
    // Two leaders overwrite each other before the next `Ready`, so the snapshot matches the store but not raft's log.
    raw.step(append(4, (1, 1), large(4, 2..3), 1)).unwrap();
    deliver(&mut raw, snapshot_message(5, snapshot_of(4, 3, &voters(), b"")));
    deliver(&mut raw, append(5, (4, 3), [large(3, 5..8), large(5, 8..9)].concat(), 1));
    assert_eq!(terms(raw.store()), [(5, 3), (6, 3), (7, 3), (8, 5)]);
}

#[test]
fn a_new_member_gets_no_snapshot_until_one_includes_it() {
    for in_chunks in [false, true] {
        let group = with_entries(&open(&created()));
        group.save_snapshot(5, &voters(), b"three nodes").unwrap();
        group.compact(5).unwrap();
        let mut raw = start(if in_chunks { group.in_chunks() } else { group });
        elect(&mut raw);
        let mut change = ConfChange { node_id: 4, ..ConfChange::default() };
        change.set_change_type(ConfChangeType::AddLearnerNode);
        assert_eq!(raw.store().snapshot_wanted(), None);
        let conf = raw.apply_conf_change(&change).unwrap();
        assert_eq!(probe(&mut raw, 4, 0), []);
        assert_eq!(raw.store().snapshot_wanted(), Some(6));
        raw.store().save_snapshot(6, &conf, b"four nodes").unwrap();
        assert_eq!(raw.store().snapshot_wanted(), None);
        assert_eq!(probe(&mut raw, 4, 0)[0].get_snapshot().get_metadata().index, 6);
        raw.store().snapshot(7, 4).unwrap_err();
        assert_eq!(raw.store().snapshot_wanted(), Some(7), "a follower asked for a newer one");
    }
}

#[test]
fn a_corrupt_entry_ends_the_committed_entries_and_blocks_only_its_group() {
    let engine = open(&flipped(&long_log(299), b"entry 10 of term 3"));
    let (mut raw, mut other) = (follower(&engine, 1), follower(&engine, 2));
    raw.campaign().unwrap();
    assert_eq!(raw.raft.state, StateRole::Follower, "it cannot rule out a configuration change");
    assert!(matches!(raw.store().lost()[..], [Lost::Entries { from, .. }] if from.0 == 10));
    assert!(raw.store().take_read_error().is_some_and(|error| is_recoverable(&error)));
    read(raw.store(), 2, 20).unwrap_err();
    raw.store().check_proposal(b"", b"").unwrap_err();

    raw.step(append(3, (299, 3), large(3, 300..301), 299)).unwrap();
    other.step(append(3, (1, 1), large(3, 2..3), 1)).unwrap();
    let (ready, mut writer) = (raw.ready(), Writer::new(&engine));
    assert_eq!(ready.committed_entries(), &large(3, 2..10));
    assert!(is_recoverable(&writer.ready(raw.store(), &ready).unwrap_err()));
    let other_ready = other.ready();
    writer.ready(other.store(), &other_ready).unwrap();
    writer.submit().unwrap().wait().unwrap();
    assert_eq!(terms(other.store()), [(2, 3)]);

    assert_eq!(raw.store().repair_range(&large(3, 9..12)).unwrap(), 1);
    submit_ready(raw.store(), &ready).unwrap().wait().unwrap();
    assert_eq!(raw.advance(ready).committed_entries(), &large(3, 10..300));
}

#[test]
fn a_group_that_is_blocked_just_before_the_submit_is_refused_alone() {
    let engine = open(&flipped(&long_log(299), b"entry 10 of term 3"));
    let [blocked, other] = [1, 2].map(|id| follower(&engine, id).store().clone());
    let mut writer = Writer::new(&engine);
    writer.entries(&blocked, &large(3, 300..302)).unwrap();
    writer.commit(&blocked, 301).unwrap();
    writer.entries(&other, &large(3, 2..4)).unwrap();
    engine.scrub(u64::MAX).unwrap();
    let (written, refused) = writer.submit_partial().unwrap();
    written.wait().unwrap();
    assert_eq!(refused.iter().map(|refused| refused.group).collect::<Vec<_>>(), [1]);
    assert_eq!((blocked.last_index().unwrap(), other.last_index().unwrap()), (299, 3));
}

#[test]
fn a_candidate_that_cannot_read_newly_committed_entries_steps_down() {
    let vfs = long_log(1);
    let mut raw = follower_without_threads(&vfs);
    raw.campaign().unwrap();
    deny_descriptors(&vfs);
    let mut reject = message(MessageType::MsgRequestVoteResponse, 2, raw.raft.term);
    (reject.reject, reject.commit, reject.commit_term) = (true, 299, 3);
    raw.step(reject).unwrap();
    assert_eq!(raw.raft.state, StateRole::Follower);
}

#[test]
fn reads_without_a_free_descriptor_are_retried_and_block_nothing() {
    let vfs = long_log(299);
    let mut raw = follower_without_threads(&vfs);
    deny_descriptors(&vfs);
    let ready = raw.ready();
    let mut applied = ready.committed_entries().clone();
    applied.extend(raw.advance(ready).take_committed_entries());
    assert!(applied.len() < 298 && raw.has_ready());
    vfs.set_faults(None);
    let ready = raw.ready();
    assert_eq!([&applied[..], ready.committed_entries()].concat(), large(3, 2..300));
    drop(raw.advance(ready));

    elect(&mut raw);
    deny_descriptors(&vfs);
    assert_eq!(probe(&mut raw, 3, 1), []);
    let error = raw.store().take_read_error().unwrap();
    assert!(matches!(engine_error(&error), Some(seawall::Error::OutOfDescriptors { .. })), "{error}");
    vfs.set_faults(None);
    raw.step(message(MessageType::MsgHeartbeatResponse, 3, raw.raft.term)).unwrap();
    assert_eq!(raw.raft.msgs[0].entries[0].index, 2);
    assert_eq!(raw.store().lost(), []);
}

#[test]
fn a_leader_with_a_corrupt_snapshot_is_blocked_until_repaired_from_a_peer() {
    check_corrupt_snapshot(b"the state up to 5");
    // The format version in a chunk's header.
    check_corrupt_snapshot(b"SWALLCHK\x01\x00");
}

fn check_corrupt_snapshot(needle: &[u8]) {
    let vfs = created();
    let peer = with_entries(&open(&vfs));
    peer.save_snapshot(5, &voters(), b"the state up to 5").unwrap();
    peer.compact(5).unwrap();
    let mut raw = follower(&open(&flipped(&vfs, needle)), 1);
    let snapshot = peer.snapshot(0, 1).unwrap();
    elect(&mut raw);
    assert_eq!(probe(&mut raw, 3, 1), []);
    let group = raw.store().clone();
    drop(raw);
    assert!(matches!(group.lost()[..], [Lost::SnapshotPointer { .. }]));
    assert!(group.repair_with_snapshot(&snapshot).unwrap());
    assert_eq!(group.snapshot(0, 3).unwrap(), snapshot);
    assert!(!group.repair_with_snapshot(&snapshot).unwrap());
    assert_eq!(terms(start(group).store()), [(6, 3), (7, 3), (8, 4)]);
}

/// The leader always sends more than fits. After each refusal the follower restarts, snapshots and compacts.
#[test]
fn a_follower_on_a_full_disk_stores_votes_and_catches_up_by_compacting() {
    let (vfs, mut refusals) = (small_disk(), 0);
    for term in 3..30 {
        let mut raw = follower_without_threads(&vfs);
        let (group, log) = (raw.store().clone(), &raw.raft.raft_log);
        assert!(term == 3 || raw.raft.term == term - 1, "the vote of the refused ready is stored");
        group.save_snapshot(log.committed, &voters(), b"state").unwrap();
        group.compact(log.committed).unwrap();
        let after = (log.last_index(), log.last_term());
        raw.step(append(term, after, large(3, after.0 + 1..1000), 999)).unwrap();
        let ready = raw.ready();
        match submit_ready(&group, &ready) {
            Ok(written) => written.wait().unwrap(),
            Err(error) => assert!(is_no_space(&error), "{error}"),
        }
        if group.last_index().unwrap() == 999 {
            return assert!(refusals > 0);
        }
        refusals += 1;
    }
    panic!("the follower never caught up");
}

#[test]
fn one_large_ready_does_not_fill_a_small_disk_with_preallocated_segments() {
    for mib in [8, 12, 16, 32, 64] {
        let vfs = new_store(&CreateOptions::new(1, 1));
        vfs.set_capacity(Some((mib << 20) / seawall::vfs::mem::PAGE as u64));
        let mut raw = follower_without_threads(&vfs);
        deliver(&mut raw, append(3, (1, 1), large(3, 2..mib * 100), 1));
        let engine = raw.store().engine();
        assert!(!engine.is_low_on_space(), "{mib} MiB: {:?}", engine.space());
    }
}

#[test]
fn a_refused_ready_can_be_written_again_once_there_is_space() {
    let vfs = small_disk();
    let mut raw = follower_without_threads(&vfs);
    raw.step(append(3, (1, 1), large(3, 2..1000), 999)).unwrap();
    let ready = raw.ready();
    let write = || submit_ready(raw.store(), &ready)?.wait();
    assert!(is_no_space(&write().unwrap_err()));
    vfs.set_capacity(None);
    write().unwrap();
    assert_eq!(terms(&after_power_loss(&vfs)).len(), 998);
}

#[test]
fn a_leader_on_a_full_disk_is_warned_early_and_can_be_elected_again() {
    let vfs = new_store(&segments_of(64 << 10));
    vfs.set_capacity(Some(1800));
    let (engine, conf) = (open_with(&vfs, without_threads()), ConfState::from(([1], [])));
    engine.set_snapshot_headroom(100 << 10);
    let group = Group::open(&engine, 1).unwrap();
    group.bootstrap(&conf, b"").unwrap();
    let (mut raw, mut warnings) = (start(group.clone()), 0);
    raw.campaign().unwrap();
    // Large entries fill the disk quickly, and small ones take what is left.
    for len in [4000, 1] {
        loop {
            warnings += u32::from(group.check_proposal(b"", b"").is_err_and(|error| is_no_space(&error)));
            raw.propose(Vec::new(), vec![1; len]).unwrap();
            let ready = raw.ready();
            if let Err(error) = submit_ready(&group, &ready).and_then(|written| written.wait()) {
                assert!(is_no_space(&error) && warnings > 1, "{warnings} warnings before: {error}");
                break;
            }
            drop(raw.advance(ready));
        }
        raw = start(group.clone());
        raw.campaign().unwrap();
        drop(turn(&mut raw));
    }
    let last = group.last_index().unwrap();
    assert_eq!(raw.raft.raft_log.committed, last, "the new leader's empty entry commits the log");
    group.save_snapshot(last, &conf, b"state").unwrap();
    group.compact(last).unwrap();
    raw.propose(Vec::new(), vec![1; 4000]).unwrap();
    drop(turn(&mut raw));
}

#[test]
fn raft_keeps_running_when_the_fsync_of_asynchronous_readies_fails() {
    let vfs = created();
    let mut raw = follower_without_threads(&vfs);
    deliver(&mut raw, append(2, (1, 1), large(2, 2..4), 1));
    for (term, after, indexes) in [(3, (3, 2), 4..8), (4, (5, 3), 6..7), (5, (6, 4), 7..9), (6, (6, 4), 7..8)]
    {
        raw.step(append(term, after, large(term, indexes), 1)).unwrap();
        let ready = raw.ready();
        drop(submit_ready(raw.store(), &ready).unwrap());
        raw.advance_append_async(ready);
    }
    fail_syncs(&vfs);
    let engine = raw.store().engine();
    engine.commit(GroupId(1), seawall::Index(2)).unwrap_err();
    engine.term(GroupId(1), seawall::Index(4)).unwrap_err();
    let terms: Vec<_> = (1..=7).map(|index| raw.store().term(index).unwrap()).collect();
    assert_eq!(terms, [1, 2, 2, 3, 3, 4, 6]);
    raw.step(append(6, (7, 6), large(6, 8..9), 5)).unwrap();
    raw.campaign().unwrap();
    let ready = raw.ready();
    assert!(!is_recoverable(&submit_ready(raw.store(), &ready).map(drop).unwrap_err()));
}

#[test]
fn the_handle_of_a_removed_group_does_not_touch_its_successor() {
    let engine = open(&created());
    let (group, mut writer) = (Group::open(&engine, 1).unwrap(), Writer::new(&engine));
    writer.entries(&group, &[entry(1, 1)]).unwrap();
    engine.remove_group(GroupId(1)).unwrap();
    engine.create_group(GroupId(1)).unwrap();
    for error in [writer.submit().map(drop).unwrap_err(), group.bootstrap(&voters(), b"").unwrap_err()] {
        assert!(matches!(engine_error(&error), Some(seawall::Error::StaleHandle { .. })), "{error}");
    }
    assert_eq!(engine.group(GroupId(1)).unwrap().last.index.0, 0);
    assert_eq!(group.snapshot(0, 1), Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable)));
}
