//! One test for each requirement that raft-rs places on its storage, on the simulated disk.
//!
//! The tests feed a follower messages from a simulated leader. They check durability by reopening the store after a
//! simulated power loss.
#![expect(
    clippy::field_reassign_with_default,
    reason = "the codecs generate different structs, which are made alike only this way"
)]

use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use raft::eraftpb::{ConfState, Entry, Message, MessageType, Snapshot};
use raft::{Config, Error, GetEntriesContext, RawNode, Ready, Storage, StorageError};
use seawall::vfs::mem::{Call, CallKind, Fault, Image, MemVfs, SyncFailure};
use seawall::{CreateOptions, Engine, EntryKind, GroupId, Index, Options};
use seawall_raft::{Group, Writer, Written};
use seawall_testkit::faults::{EMFILE, Inject};
use seawall_testkit::fixtures::{new_store, segments_of, without_threads};

mod external;
mod faults;
mod fetch;
mod records;
mod start;
mod state_machine;

const PATIENCE: Duration = Duration::from_secs(10);

type Raw = RawNode<Group<MemVfs>>;

fn created() -> MemVfs {
    created_as(false)
}

fn created_as(replacement: bool) -> MemVfs {
    let vfs = new_store(&CreateOptions { replacement, ..segments_of(64 << 10) });
    vfs.track();
    vfs
}

fn open(vfs: &MemVfs) -> Arc<Engine<MemVfs>> {
    open_with(vfs, Options::default())
}

fn open_with(vfs: &MemVfs, options: Options) -> Arc<Engine<MemVfs>> {
    Arc::new(Engine::open_in(vfs.clone(), options).unwrap().0)
}

fn voters() -> ConfState {
    ConfState::from(([1, 2, 3], []))
}

fn follower(engine: &Arc<Engine<MemVfs>>, group: u64) -> Raw {
    let group = Group::open(engine, group).unwrap();
    group.bootstrap(&voters(), b"nothing").unwrap();
    faults::start(group)
}

fn new_follower() -> (MemVfs, Raw) {
    let vfs = created();
    (vfs.clone(), follower(&open(&vfs), 1))
}

/// A group with the entries 2 to 7 of term 3, of which those up to 6 are committed.
fn with_entries(engine: &Arc<Engine<MemVfs>>) -> Group<MemVfs> {
    let mut raw = follower(engine, 1);
    deliver(&mut raw, append(3, (1, 1), (2..8).map(|index| entry(3, index)).collect(), 6));
    raw.store().clone()
}

fn entry(term: u64, index: u64) -> Entry {
    let mut entry = Entry::default();
    (entry.term, entry.index) = (term, index);
    entry.data = format!("entry {index} of term {term}").into_bytes().into();
    entry
}

/// The entry with which the peers commit the group's next token.
fn token_entry(group: &Group<MemVfs>, index: u64) -> Entry {
    let mut proposed = entry(4, index);
    proposed.context = group.rejoin_token().unwrap().unwrap().into_bytes().into();
    proposed
}

/// A `MsgAppend` from the leader of `term`. `after` is the index and term of the preceding entry.
fn append(term: u64, after: (u64, u64), entries: Vec<Entry>, commit: u64) -> Message {
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgAppend);
    (message.from, message.to, message.term, message.commit) = (2, 1, term, commit);
    (message.index, message.log_term) = after;
    message.entries = entries.into();
    message
}

fn snapshot_of(index: u64, term: u64, conf: &ConfState, data: &[u8]) -> Snapshot {
    let mut snapshot = Snapshot::default();
    snapshot.data = data.iter().copied().collect();
    (snapshot.mut_metadata().index, snapshot.mut_metadata().term) = (index, term);
    snapshot.mut_metadata().set_conf_state(conf.clone());
    snapshot
}

fn snapshot_message(term: u64, snapshot: Snapshot) -> Message {
    let mut message = append(term, (0, 0), Vec::new(), 0);
    message.set_msg_type(MessageType::MsgSnapshot);
    message.set_snapshot(snapshot);
    message
}

fn submit_ready(group: &Group<MemVfs>, ready: &Ready) -> raft::Result<Written<MemVfs>> {
    let mut writer = Writer::new(group.engine());
    writer.ready(group, ready).unwrap();
    writer.submit()
}

fn submit_entries(group: &Group<MemVfs>, entries: &[Entry]) -> raft::Result<Written<MemVfs>> {
    let mut writer = Writer::new(group.engine());
    writer.entries(group, entries).unwrap();
    writer.submit()
}

/// Persists one `Ready` and advances. Returns the messages that may then be sent.
fn turn(raw: &mut Raw) -> Vec<Message> {
    let mut ready = raw.ready();
    submit_ready(raw.store(), &ready).unwrap().wait().unwrap();
    let messages = ready.take_persisted_messages();
    drop(raw.advance(ready));
    raw.advance_apply();
    messages
}

/// Steps a message, and then takes a [`turn`].
fn deliver(raw: &mut Raw, message: Message) -> Vec<Message> {
    raw.step(message).unwrap();
    turn(raw)
}

/// Reopens group 1 after a power loss that drops all unsynced writes.
fn after_power_loss(vfs: &MemVfs) -> Group<MemVfs> {
    Group::open(&open(&MemVfs::from_image(vfs.durable_image())), 1).unwrap()
}

/// Reads entries at once, without a size limit.
fn read(group: &Group<MemVfs>, low: u64, high: u64) -> raft::Result<Vec<Entry>> {
    group.entries(low, high, None, GetEntriesContext::empty(false))
}

fn terms(group: &Group<MemVfs>) -> Vec<(u64, u64)> {
    let (first, last) = (group.first_index().unwrap(), group.last_index().unwrap());
    read(group, first, last + 1).unwrap().iter().map(|e| (e.index, e.term)).collect()
}

fn engine_error(e: &Error) -> &seawall::Error {
    match e {
        Error::Store(StorageError::Other(e)) => e.downcast_ref().expect("the source is the engine's error"),
        other => panic!("not an engine error: {other}"),
    }
}

/// Whether a call syncs appended frames. The background thread may sync other files at any time.
fn syncs_frames(call: &Call) -> bool {
    call.kind == CallKind::SyncData && call.path.ends_with(".seg")
}

fn fail_syncs(vfs: &MemVfs) {
    vfs.fail(Fault::FailSync(SyncFailure::KeptClean), syncs_frames);
}

/// Reports what a power loss would leave just before each sync of frames.
fn images_before_syncs(vfs: &MemVfs) -> mpsc::Receiver<Image> {
    let (disk, (sender, images)) = (vfs.clone(), mpsc::channel());
    vfs.watch(move |call| _ = syncs_frames(call).then(|| sender.send(disk.durable_image())));
    images
}

#[test]
fn hard_state_and_entries_are_durable_when_persisted_messages_go_out() {
    let (vfs, mut raw) = new_follower();
    let messages = deliver(&mut raw, append(3, (1, 1), vec![entry(3, 2), entry(3, 3)], 2));
    assert!(messages.iter().any(|m| m.get_msg_type() == MessageType::MsgAppendResponse && m.index == 3));
    let group = after_power_loss(&vfs);
    assert_eq!(terms(&group), [(2, 3), (3, 3)]);
    let state = group.initial_state().unwrap();
    assert_eq!((state.hard_state.term, state.hard_state.commit), (3, 2));
    assert_eq!(state.conf_state, voters());
}

#[test]
fn a_vote_is_durable_before_it_is_sent() {
    let (vfs, mut raw) = new_follower();
    let mut request = append(7, (9, 6), Vec::new(), 0);
    request.set_msg_type(MessageType::MsgRequestVote);
    request.from = 3;
    let messages = deliver(&mut raw, request);
    assert!(messages.iter().any(|m| m.get_msg_type() == MessageType::MsgRequestVoteResponse && !m.reject));
    let hard = after_power_loss(&vfs).initial_state().unwrap().hard_state;
    assert_eq!((hard.term, hard.vote), (7, 3));
}

#[test]
fn entries_of_a_new_leader_replace_those_from_their_index_on() {
    let (vfs, mut raw) = new_follower();
    deliver(&mut raw, append(3, (1, 1), (2..8).map(|index| entry(3, index)).collect(), 1));
    deliver(&mut raw, append(5, (3, 3), vec![entry(5, 4)], 1));
    assert_eq!(terms(raw.store()), [(2, 3), (3, 3), (4, 5)]);
    assert_eq!(terms(&after_power_loss(&vfs)), [(2, 3), (3, 3), (4, 5)], "truncated entries reappeared");
}

#[test]
fn an_async_ready_is_readable_at_once_and_durable_at_its_callback() {
    let (vfs, mut raw) = new_follower();
    let release = vfs.hang(syncs_frames);
    let (durable, told) = mpsc::channel();
    for index in 2..5 {
        raw.step(append(3, (index - 1, if index == 2 { 1 } else { 3 }), vec![entry(3, index)], 1)).unwrap();
        let ready = raw.ready();
        let number = ready.number();
        let durable = durable.clone();
        submit_ready(raw.store(), &ready)
            .unwrap()
            .on_durable(move |done| durable.send((number, done.is_ok())).unwrap());
        raw.advance_append_async(ready);
    }
    assert_eq!(terms(raw.store()).len(), 3, "readable at once");
    assert!(
        told.recv_timeout(Duration::from_millis(50)).is_err(),
        "called back while the sync was under way"
    );
    drop(release);
    let numbers: Vec<(u64, bool)> = (0..3).map(|_| told.recv_timeout(PATIENCE).unwrap()).collect();
    assert!(numbers.is_sorted() && numbers.iter().all(|(_, done)| *done), "{numbers:?}");
    raw.on_persist_ready(numbers[2].0);
    assert_eq!(raw.raft.raft_log.persisted, 4);
    assert_eq!(terms(&after_power_loss(&vfs)), [(2, 3), (3, 3), (4, 3)]);
}

#[test]
fn a_ready_that_need_not_be_synced_is_not_waited_for() {
    let (vfs, mut raw) = new_follower();
    deliver(&mut raw, append(3, (1, 1), vec![entry(3, 2)], 1));
    raw.step(append(3, (2, 3), Vec::new(), 2)).unwrap();
    let ready = raw.ready();
    assert!(!ready.must_sync() && ready.hs().is_some(), "only the commit index changed");
    let release = vfs.hang(syncs_frames);
    let written = submit_ready(raw.store(), &ready).unwrap();
    assert!(!written.must_sync());
    written.wait().unwrap();
    drop(release);
    assert_eq!(raw.store().initial_state().unwrap().hard_state.commit, 2);
}

#[test]
fn the_readies_of_many_groups_share_one_sync() {
    // A rotation would add syncs of its own.
    let vfs = new_store(&segments_of(1 << 20));
    vfs.track();
    let engine = open(&vfs);
    let mut groups: Vec<Raw> = (1..=20).map(|group| follower(&engine, group)).collect();
    let syncs = vfs.calls(syncs_frames);
    let mut writer = Writer::new(&engine);
    for raw in &mut groups {
        raw.step(append(3, (1, 1), vec![entry(3, 2)], 1)).unwrap();
        let ready = raw.ready();
        writer.ready(raw.store(), &ready).unwrap();
    }
    writer.submit().unwrap().wait().unwrap();
    assert_eq!(syncs.try_iter().count(), 1);
    assert_eq!(terms(&after_power_loss(&vfs)), [(2, 3)]);
}

#[test]
fn a_leaders_snapshot_replaces_the_log_state_and_configuration() {
    let (vfs, mut raw) = new_follower();
    deliver(&mut raw, append(3, (1, 1), vec![entry(3, 2)], 1));
    let mut conf = voters();
    conf.learners = vec![9];
    deliver(&mut raw, snapshot_message(5, snapshot_of(40, 4, &conf, b"all of it")));
    let group = after_power_loss(&vfs);
    let state = group.initial_state().unwrap();
    assert_eq!((state.hard_state.term, state.hard_state.commit), (5, 40));
    assert_eq!((state.conf_state, group.applied().unwrap()), (conf, 40));
    assert_eq!((group.first_index().unwrap(), group.last_index().unwrap()), (41, 40));
    assert_eq!(group.term(40).unwrap(), 4);
    let sent = group.snapshot(40, 3).unwrap();
    assert_eq!(&sent.data[..], b"all of it");
    let later = group.snapshot(41, 3).unwrap_err();
    assert_eq!(later, Error::Store(StorageError::SnapshotTemporarilyUnavailable));
}

#[test]
fn a_leader_without_a_free_descriptor_sends_its_snapshot_later() {
    let vfs = created();
    let group = Group::open(&open(&vfs), 1).unwrap();
    group.bootstrap(&voters(), b"all of it").unwrap();
    for end in [".manifest", ".chunk"] {
        vfs.fail(EMFILE, move |call| call.kind == CallKind::Open && call.path.ends_with(end));
        assert_eq!(group.snapshot(0, 3), Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable)));
    }
}

#[test]
fn a_snapshot_allows_compaction_and_reads_report_it() {
    let vfs = created();
    let group = with_entries(&open(&vfs));
    assert!(matches!(engine_error(&group.compact(5).unwrap_err()), seawall::Error::NotCovered { .. }));
    group.save_snapshot(5, &voters(), b"up to 5").unwrap();
    group.compact(5).unwrap();
    assert_eq!(read(&group, 4, 7).unwrap_err(), Error::Store(StorageError::Compacted));
    assert_eq!(read(&group, 6, 9).unwrap_err(), Error::Store(StorageError::Unavailable));
    assert_eq!(group.term(4).unwrap_err(), Error::Store(StorageError::Compacted));
    assert_eq!(group.term(5).unwrap(), 3, "the term of the last compacted entry is kept");
    assert_eq!(read(&group, 6, 8).unwrap().len(), 2);
    let limited = group.entries(6, 8, 1, GetEntriesContext::empty(false)).unwrap();
    assert_eq!(limited.len(), 1, "a size-limited read returns at least one entry");
    assert_eq!(terms(&after_power_loss(&vfs)), [(6, 3), (7, 3)]);
}

#[test]
fn entries_are_stored_in_the_engines_own_records() {
    let (_, mut raw) = new_follower();
    let mut change = entry(3, 3);
    change.set_entry_type(raft::eraftpb::EntryType::EntryConfChangeV2);
    deliver(&mut raw, append(3, (1, 1), vec![entry(3, 2), change.clone()], 1));
    let stored = raw.store().engine().read(GroupId(1), Index(2)..Index(4), u64::MAX).unwrap();
    assert_eq!((stored[0].id.index, stored[0].id.term.0), (Index(2), 3));
    assert!(stored[0].data.ends_with(b"entry 2 of term 3") && stored[0].data.len() == 18);
    assert_eq!(stored[1].kind, EntryKind::Membership, "the configuration history depends on this entry kind");
    assert_eq!(read(raw.store(), 3, 4).unwrap(), [change]);
}

#[test]
fn a_failed_sync_fails_the_pending_ready_and_later_ones() {
    let (vfs, mut raw) = new_follower();
    fail_syncs(&vfs);
    raw.step(append(3, (1, 1), vec![entry(3, 2)], 1)).unwrap();
    let ready = raw.ready();
    let failed = submit_ready(raw.store(), &ready).unwrap().wait().unwrap_err();
    assert!(matches!(engine_error(&failed), seawall::Error::NotAcknowledged { .. }));
    let refused = submit_ready(raw.store(), &ready).map(drop).unwrap_err();
    assert!(matches!(engine_error(&refused), seawall::Error::Poisoned { .. }), "{refused}");
}

#[test]
fn a_corrupt_group_cannot_start_until_it_is_repaired_from_a_peer() {
    let (vfs, mut raw) = new_follower();
    for index in 2..6 {
        deliver(&mut raw, append(3, (index - 1, if index == 2 { 1 } else { 3 }), vec![entry(3, index)], 1));
    }
    let group = Group::open(&open(&faults::flipped(&vfs, b"entry 3 of term 3")), 1).unwrap();
    assert_eq!(group.lost().len(), 1);
    let refused = group.initial_state().unwrap_err();
    assert!(matches!(engine_error(&refused), seawall::Error::Blocked { .. }));
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    assert!(RawNode::new(&Config { id: 1, ..Config::default() }, group.clone(), &logger).is_err());
    assert!(group.repair(&entry(4, 3)).is_err(), "a repair with a different entry must be refused");
    assert!(group.repair(&entry(3, 3)).unwrap());
    group.initial_state().unwrap();
    assert_eq!(terms(&group).len(), 4);
}

#[test]
fn a_group_has_one_handle_at_a_time() {
    let engine = open(&created());
    let group = Group::open(&engine, 1).unwrap();
    assert!(matches!(Group::open(&engine, 1), Err(seawall::Error::GroupInUse { .. })));
    drop(group);
    assert!(Group::open(&engine, 1).is_ok());
}

#[test]
fn another_nodes_store_is_refused() {
    let options = Options { expect: Some((1, 2)), ..Options::default() };
    let refused = Engine::open_in(created(), options).map(drop).unwrap_err();
    assert!(matches!(refused, seawall::Error::WrongIdentity { .. }), "{refused}");
}

#[test]
fn compacted_indexes_gaps_older_snapshots_and_stale_votes_are_refused() {
    let vfs = created();
    let engine = open(&vfs);
    let group = with_entries(&engine);
    group.save_snapshot(5, &voters(), b"up to 5").unwrap();
    group.compact(5).unwrap();
    assert_eq!(
        submit_entries(&group, &[entry(4, 4)]).map(drop).unwrap_err(),
        Error::Store(StorageError::Compacted)
    );
    let gap = submit_entries(&group, &[entry(4, 12)]).map(drop).unwrap_err();
    assert!(matches!(engine_error(&gap), seawall::Error::Gap { .. }), "{gap}");
    let older = group.save_snapshot(4, &voters(), b"up to 4").unwrap_err();
    assert_eq!(older, Error::Store(StorageError::Compacted));
    let mut hard = group.initial_state().unwrap().hard_state;
    hard.term = 2;
    let mut writer = Writer::new(&engine);
    writer.hard_state(&group, &hard).unwrap();
    let stale = writer.submit().map(drop).unwrap_err();
    assert!(matches!(engine_error(&stale), seawall::Error::StaleVote { .. }), "{stale}");
    assert_eq!(terms(&after_power_loss(&vfs)), [(6, 3), (7, 3)], "a refused write changed the log");
}

#[test]
fn callbacks_are_called_when_the_engine_fails_and_when_it_is_dropped() {
    for fails in [false, true] {
        let vfs = created();
        let engine = open(&vfs);
        let group = Group::open(&engine, 1).unwrap();
        group.bootstrap(&voters(), b"").unwrap();
        let (release, held) = mpsc::channel::<()>();
        let held = Mutex::new(held);
        // Each sync waits for the release, and may then fail.
        vfs.fail(Fault::FailSync(SyncFailure::KeptClean), move |call| {
            syncs_frames(call) && held.lock().unwrap().recv().is_err() && fails
        });
        let (done, told) = mpsc::channel();
        for index in 2..12 {
            let done = done.clone();
            submit_entries(&group, &[entry(3, index)])
                .unwrap()
                .on_durable(move |result| done.send(result.is_ok()).unwrap());
        }
        drop(release);
        drop((group, engine));
        let answers: Vec<bool> = (0..10).map(|_| told.recv_timeout(PATIENCE).unwrap()).collect();
        let durable = answers.iter().filter(|durable| **durable).count();
        assert!(!fails || durable == 0, "acknowledged although every fsync failed: {answers:?}");
        assert!(told.try_recv().is_err(), "a callback came twice");
        assert!(terms(&after_power_loss(&vfs)).len() >= durable, "acknowledged entries lost: {answers:?}");
    }
}

#[test]
fn a_vote_or_entry_in_a_foreign_encoding_is_an_error() {
    let engine = open(&created());
    let group = Group::open(&engine, 1).unwrap();
    let mut batch = seawall::WriteBatch::new();
    batch.vote(GroupId(1), seawall::Vote::new(1, u128::MAX, *b""));
    batch.append(GroupId(1), seawall::Entry::command(1, 1, *b"\xff"));
    assert_eq!(engine.write(batch).unwrap().wait(), seawall::Outcome::Durable);
    assert!(matches!(group.initial_state(), Err(Error::Store(StorageError::Other(_)))));
    let read = read(&group, 1, 2);
    assert!(matches!(read, Err(Error::Store(StorageError::Other(_)))), "{read:?}");
}

/// A write that exceeds the batch limit is split between groups, and the batches become durable in order.
#[test]
fn readies_that_exceed_one_batch_are_all_stored() {
    let vfs = created();
    let engine = open(&vfs);
    let mut raws: Vec<Raw> = (1..=24).map(|group| follower(&engine, group)).collect();
    let mut writer = Writer::new(&engine);
    for raw in &mut raws {
        let mut large = entry(3, 2);
        large.data = vec![7; 2_000].into();
        raw.step(append(3, (1, 1), vec![large, entry(3, 3)], 3)).unwrap();
        let ready = raw.ready();
        writer.ready(raw.store(), &ready).unwrap();
    }
    let written = writer.submit().unwrap();
    assert!(written.must_sync());
    written.wait().unwrap();
    drop((raws, engine));
    let engine = open(&vfs);
    for group in 1..=24 {
        let group = engine.group(GroupId(group)).unwrap();
        assert_eq!((group.last.index, group.commit), (Index(3), Index(3)));
        assert_eq!(group.vote.map(|vote| vote.key.term.0), Some(3));
    }
}

#[test]
fn a_node_that_lost_its_store_starts_once_it_has_caught_up() {
    let peer = with_entries(&open(&created()));
    peer.save_snapshot(6, &voters(), b"up to six").unwrap();
    let mut snapshot = Some(peer.snapshot(0, 1).unwrap());
    let engine = open(&created_as(true));
    let group = Group::open(&engine, 1).unwrap();
    for index in 7..=8 {
        let refused = group.initial_state().unwrap_err();
        assert!(matches!(engine_error(&refused), seawall::Error::Recovering { .. }));
        let covered = snapshot.iter().flat_map(|_| [entry(1, 5), entry(1, 6)]);
        let entries: Vec<_> = covered.chain([token_entry(&group, index)]).collect();
        group.catch_up(snapshot.take().as_ref(), &entries).unwrap();
    }
    drop(group);
    let mut raw = follower(&engine, 1);
    assert_eq!((raw.raft.term, raw.raft.raft_log.committed), (4, 8));
    assert!(
        deliver(&mut raw, append(4, (8, 4), vec![entry(4, 9)], 8))
            .iter()
            .any(|answer| !answer.reject && answer.index == 9)
    );
}

#[test]
fn a_chunked_snapshot_is_installed_by_its_ready_and_an_older_one_is_ignored() {
    let leader = with_entries(&open(&created())).in_chunks();
    let [older, newer] = [4, 6].map(|index| {
        leader.save_snapshot(index, &voters(), format!("up to {index}").as_bytes()).unwrap();
        (leader.snapshot(0, 1).unwrap(), leader.sender(1).unwrap())
    });
    let (vfs, mut raw) = new_follower();
    let group = raw.store().clone();
    for ((snapshot, sender), before) in [(newer, 1), (older, 6)] {
        for hash in group.offer(&snapshot).unwrap() {
            group.finish(&snapshot).unwrap_err();
            group.put(&sender.chunk(hash).unwrap()).unwrap();
        }
        let mut other = snapshot.clone();
        other.mut_metadata().index = 9;
        group.finish(&other).unwrap_err();
        group.finish(&snapshot).unwrap();
        assert_eq!(group.applied().unwrap(), before);
        assert_eq!(deliver(&mut raw, snapshot_message(3, snapshot))[0].index, 6);
        assert_eq!(&after_power_loss(&vfs).snapshot(0, 1).unwrap().data[..], b"up to 6");
    }
}
