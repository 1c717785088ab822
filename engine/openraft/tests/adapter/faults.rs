//! Restarts, hostile commands, corruption, a lack of descriptors and a full disk, one case at a time.
//!
//! The code under test is shared by both versions, so most cases use 0.10. `cluster` runs both in a real cluster.

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::RaftLogReader;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, VoteOf};
use openraft::vote::leader_id_adv::LeaderId;
use openraft_0_10 as openraft;
use seawall::vfs::mem::{CallKind, MemVfs, PAGE};
use seawall::{CreateOptions, Feature, GroupId, Index, Options, WriteBatch};
use seawall_openraft::{Intent, Node, v0_9, v0_10};
use seawall_testkit::faults::{EMFILE, Inject};
use seawall_testkit::fixtures::{corrupt_each_file, flush, new_store, segments_of, without_threads};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Command {
    Text(String),
    Patch(Option<Option<u8>>),
    Bytes(Vec<u8>),
}

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a command")
    }
}

openraft::declare_raft_types!(Types: D = Command, R = ());

mod stable {
    openraft_0_9::declare_raft_types!(
        pub(crate) Types: D = super::Command, R = (), SnapshotData = std::io::Cursor<Vec<u8>>
    );
}

type Entry = EntryOf<Types>;
type Vote = VoteOf<Types>;

/// The id of the node under test.
const OWN: u64 = 1;
const SEGMENT_BYTES: u64 = 64 << 10;

/// One group on a simulated disk.
struct Store {
    vfs: MemVfs,
    /// In pages.
    capacity: Option<u64>,
    node: Node<MemVfs>,
    log: v0_10::Log<Types, MemVfs>,
    snapshots: v0_10::Snapshots<Types, MemVfs>,
}

impl Store {
    /// A store without format features. It has no background threads, so it syncs only when a test asks.
    fn new() -> Self {
        Self::open(new_store(&CreateOptions { node: OWN, ..segments_of(SEGMENT_BYTES) }))
    }

    fn open(vfs: MemVfs) -> Self {
        vfs.track();
        let (node, _) = Node::open_in(vfs.clone(), 1, OWN, without_threads()).unwrap();
        let (log, snapshots) =
            (v0_10::Log::open(&node, 1).unwrap(), v0_10::Snapshots::open(&node, 1).unwrap());
        Self { vfs, capacity: None, node, log, snapshots }
    }

    fn after_power_loss(&self) -> Self {
        let vfs = MemVfs::from_image(self.vfs.durable_image());
        vfs.set_capacity(self.capacity);
        Self { capacity: self.capacity, ..Self::open(vfs) }
    }

    /// The purge point and the last log id that a power loss would leave.
    async fn durable_state(&self) -> LogState<Types> {
        self.after_power_loss().log.get_log_state().await.unwrap()
    }

    /// Runs a call, and syncs whenever it waits.
    async fn run<T>(node: &Node<MemVfs>, call: impl Future<Output = T>) -> T {
        let mut call = std::pin::pin!(call);
        loop {
            if let Ok(result) = tokio::time::timeout(Duration::from_millis(5), &mut call).await {
                return result;
            }
            flush(node.engine());
        }
    }

    async fn append(&mut self, entry: Entry) -> io::Result<()> {
        let appended = Self::run(&self.node, self.log.append([entry], IOFlushed::noop())).await;
        appended.map(|()| flush(self.node.engine()))
    }

    async fn vote(&mut self, vote: Vote) {
        Self::run(&self.node, self.log.save_vote(&vote)).await.unwrap();
    }

    fn limit_disk(&mut self) {
        self.node.engine().set_snapshot_headroom(SEGMENT_BYTES / 4);
        self.capacity = Some(14 * SEGMENT_BYTES / PAGE as u64);
        self.vfs.set_capacity(self.capacity);
    }

    /// Appends entries of term 1 on a small disk until one is refused. Returns its index.
    async fn fill(&mut self) -> u64 {
        self.limit_disk();
        let mut index = 0;
        for bytes in [8000, 0] {
            loop {
                let warning = self.node.check_command(&text(bytes)).err().map(|e| e.kind());
                let Err(e) = self.append(entry(1, index, text(bytes))).await else {
                    index += 1;
                    continue;
                };
                assert_eq!(
                    (warning, e.kind()),
                    (Some(ErrorKind::StorageFull), ErrorKind::StorageFull),
                    "{e}"
                );
                break;
            }
        }
        index
    }
}

fn id(term: u64, index: u64) -> LogIdOf<Types> {
    openraft::LogId::new(LeaderId { term, node_id: 7 }, index)
}

fn entry(term: u64, index: u64, command: Command) -> Entry {
    Entry::new_normal(id(term, index), command)
}

fn text(bytes: usize) -> Command {
    Command::Text("x".repeat(bytes))
}

fn meta(index: u64) -> SnapshotMetaOf<Types> {
    SnapshotMetaOf::<Types> { last_log_id: Some(id(1, index)), ..Default::default() }
}

#[tokio::test(start_paused = true)]
async fn openraft_0_10_learns_that_it_led_and_can_campaign_at_once() {
    let mut store = Store::new();
    store.vote(Vote::new_committed(3, OWN)).await;
    assert_eq!(store.after_power_loss().log.read_vote().await.unwrap(), Some(Vote::new_committed(3, OWN)));
}

#[tokio::test(start_paused = true)]
async fn a_leader_of_0_9_with_another_id_than_its_store_syncs_before_it_applies() {
    use openraft_0_9::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
    use openraft_0_9::{CommittedLeaderId, Entry, EntryPayload, LogId, RaftLogReader as _, Vote};
    let store = Store::new();
    let open = |store: &Store| v0_9::Log::<stable::Types, _>::open(&store.node, 2).unwrap();
    let mut log = open(&store);
    Store::run(&store.node, log.save_vote(&Vote::new_committed(1, 7))).await.unwrap();
    for (index, role) in (0..).zip(["wrapped leader", "leader", "follower"]) {
        let log_id = LogId::new(CommittedLeaderId::new(1, 7), index);
        Store::run(&store.node, log.blocking_append([Entry { log_id, payload: EntryPayload::Blank }]))
            .await
            .unwrap();
        match role {
            "wrapped leader" => Store::run(&store.node, log.try_get_log_entries(index..)).await.unwrap(),
            "leader" => log.limited_get_log_entries(index, index + 1).await.unwrap(),
            _ => log.try_get_log_entries(..index).await.unwrap(),
        };
        Store::run(&store.node, log.save_committed(Some(log_id))).await.unwrap();
        let durable = open(&store.after_power_loss()).read_committed().await.unwrap();
        assert_eq!(durable == Some(log_id), role != "follower", "{role}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_of_0_9_with_another_id_than_its_store_does_not_resume_its_term() {
    use openraft_0_9::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
    use openraft_0_9::{CommittedLeaderId, Entry, EntryPayload, LogId, RaftLogReader as _, Vote};
    let open = |store: &Store| v0_9::Log::<stable::Types, _>::open(&store.node, 2).unwrap();
    for is_starting_follower in [false, true] {
        let store = Store::new();
        let mut log = open(&store);
        let entry =
            Entry { log_id: LogId::new(CommittedLeaderId::new(1, 7), 0), payload: EntryPayload::Blank };
        Store::run(&store.node, log.save_vote(&Vote::new_committed(1, 7))).await.unwrap();
        Store::run(&store.node, log.blocking_append([entry])).await.unwrap();
        if is_starting_follower {
            log.get_log_state().await.unwrap();
        }
        Store::run(&store.node, log.try_get_log_entries(..)).await.unwrap();
        let vote = open(&store.after_power_loss()).read_vote().await.unwrap().unwrap();
        assert_eq!(vote.committed, is_starting_follower);
    }
}

#[tokio::test(start_paused = true)]
async fn a_truncation_is_durable_on_return() {
    let mut store = Store::new();
    store.append(entry(1, 0, text(1))).await.unwrap();
    Store::run(&store.node, store.log.truncate_after(None)).await.unwrap();
    assert_eq!(store.durable_state().await.last_log_id, None);
}

#[tokio::test(start_paused = true)]
async fn an_idle_group_writes_its_commit_index() {
    let mut store = Store::new();
    for index in 0..2 {
        store.append(entry(1, index, text(1))).await.unwrap();
        store.log.save_committed(Some(id(1, index))).await.unwrap();
        Store::run(&store.node, tokio::time::sleep(Duration::from_millis(100))).await;
        assert_eq!(store.after_power_loss().log.read_committed().await.unwrap(), Some(id(1, index)));
    }
}

#[tokio::test(start_paused = true)]
async fn an_old_store_gets_the_new_encoding_only_for_a_value_that_needs_it() {
    let mut store = Store::new();
    let entries = [entry(1, 0, text(1)), entry(1, 1, Command::Patch(Some(None)))];
    for (entry, is_needed) in entries.iter().zip([false, true]) {
        store.append(entry.clone()).await.unwrap();
        assert_eq!(store.node.engine().has_feature(Feature::ExactPayloads), is_needed);
    }
    assert_eq!(store.after_power_loss().log.try_get_log_entries(..).await.unwrap(), entries);
}

#[tokio::test]
async fn a_new_store_keeps_bytes_at_their_size_and_refuses_an_oversized_command_beforehand() {
    let dir = tempfile::tempdir().unwrap();
    Node::create(dir.path(), &CreateOptions { segment_bytes: 256 << 10, ..CreateOptions::new(1, OWN) })
        .unwrap();
    let (node, _) = Node::open(dir.path(), 1, OWN, Options::default()).unwrap();
    let mut log = v0_10::Log::<Types>::open(&node, 1).unwrap();
    let command = Command::Bytes(vec![0xff; 10_000]);
    node.check_command(&command).unwrap();
    log.append([entry(1, 0, command)], IOFlushed::noop()).await.unwrap();
    let stored = node.engine().read(GroupId(1), Index(1)..Index(2), u64::MAX).unwrap()[0].data.len();
    assert!(stored < 10_050, "{stored} bytes");
    let oversized = text(node.engine().max_entry_bytes() as usize);
    assert_eq!(node.check_command(&oversized).unwrap_err().kind(), ErrorKind::InvalidInput);
}

#[tokio::test(start_paused = true)]
async fn entries_of_both_encodings_are_repaired_in_one_store() {
    let mut store = Store::new();
    let entries = [0, 1].map(|index| entry(1, index, Command::Text(format!("marked {index}"))));
    for entry in &entries {
        store.append(entry.clone()).await.unwrap();
        store.node.engine().enable_feature(Feature::ExactPayloads).unwrap();
    }
    store.vote(Vote::new(2, 7)).await;
    let mut image = store.vfs.durable_image();
    while corrupt_each_file(&mut image, b"marked") > 0 {}
    let mut store = Store::open(MemVfs::from_image(image));
    assert_eq!(store.log.lost_entries().into_iter().flatten().collect::<Vec<_>>(), [0, 1]);
    assert!(store.log.repair(&entry(1, 0, text(8))).is_err());
    store.log.repair_all(&entries).unwrap();
    assert_eq!(entries.each_ref().map(|entry| store.log.repair(entry).unwrap()), [false; 2]);
    assert_eq!(store.log.try_get_log_entries(..).await.unwrap(), entries);
}

#[tokio::test(start_paused = true)]
async fn each_call_waits_for_a_free_descriptor() {
    let mut store = Store::new();
    let armed = Arc::new(AtomicU64::new(0));
    let failures = armed.clone();
    store.vfs.fail(EMFILE, move |call| {
        let opens = matches!(call.kind, CallKind::Open | CallKind::Create);
        let one_less = |left: u64| left.checked_sub(1).filter(|_| opens);
        failures.try_update(Ordering::Relaxed, Ordering::Relaxed, one_less).is_ok()
    });
    let rearm = || assert_eq!(armed.swap(2, Ordering::Relaxed), 0, "the call opened no file");
    rearm();
    for index in 0..40 {
        store.append(entry(1, index, text(8000))).await.unwrap();
    }
    rearm();
    assert_eq!(store.log.try_get_log_entries(..).await.unwrap().len(), 40);
    rearm();
    store.snapshots.save(&meta(3), b"state").unwrap();
    rearm();
    assert_eq!(store.snapshots.load().unwrap().unwrap().1, b"state");
    rearm();
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_takes_a_vote_a_blank_entry_and_a_membership_change() {
    let mut store = Store::new();
    let next = store.fill().await;
    store.vote(Vote::new_committed(2, 7)).await;
    store.append(Entry::new_blank(id(2, next))).await.unwrap();
    let members = openraft::Membership::new_with_defaults(vec![[1, 7].into()], [1, 7]);
    store.append(Entry::new_membership(id(2, next + 1), members)).await.unwrap();
    assert_eq!(store.durable_state().await.last_log_id, Some(id(2, next + 1)));
}

#[tokio::test(start_paused = true)]
async fn one_large_append_does_not_fill_a_small_disk_with_preallocated_segments() {
    for mib in [8, 12, 16, 32, 64] {
        let mut store = Store::open(new_store(&CreateOptions::new(1, OWN)));
        store.vfs.set_capacity(Some((mib << 20) / PAGE as u64));
        let entries = (0..mib * 10).map(|index| entry(1, index, text(10_000)));
        Store::run(&store.node, store.log.append(entries, IOFlushed::noop())).await.unwrap();
        assert!(!store.node.is_low_on_space(), "{mib} MiB: {:?}", store.node.engine().space());
    }
}

#[tokio::test(start_paused = true)]
async fn elections_and_restarts_on_a_full_disk_leave_room_for_the_snapshot() {
    let mut store = Store::new();
    let last = store.fill().await - 1;
    let mut next = last + 1;
    for term in 2..6 {
        store.vote(Vote::new_committed(term, 7)).await;
        next += u64::from(store.append(Entry::new_blank(id(term, next))).await.is_ok());
        store = store.after_power_loss();
        store.limit_disk();
    }
    store.snapshots.save(&meta(last), b"state").unwrap();
    store.log.purge(id(1, last)).await.unwrap();
    store.append(entry(5, next, text(8000))).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_append_on_a_full_disk_purges_what_the_snapshot_covers_and_no_read_comes_back_short() {
    let mut store = Store::new();
    let next = store.fill().await;
    store.snapshots.save(&meta(next - 2), b"state").unwrap();
    store.append(entry(1, next, text(8000))).await.unwrap();
    assert!(!store.node.is_low_on_space());
    assert_eq!(store.log.limited_get_log_entries(next - 1, next + 1).await.unwrap().len(), 2);
    assert_eq!(
        store.log.limited_get_log_entries(next - 2, next).await.unwrap_err().kind(),
        ErrorKind::StorageFull
    );
    assert_eq!(store.durable_state().await.last_purged_log_id, meta(next - 2).last_log_id);
}

#[tokio::test(start_paused = true)]
async fn a_peer_gets_the_snapshot_in_place_of_entries_that_were_purged_on_a_full_disk() {
    let mut store = Store::new();
    let next = store.fill().await;
    store.snapshots.save(&meta(next - 2), b"state").unwrap();
    store.append(entry(1, next, text(8000))).await.unwrap();
    let cluster = store.node.engine().identity().cluster;
    let (node, _) = Node::start_in(MemVfs::new(), Intent::Replacement, cluster, &2, |create, _| {
        (create.segment_bytes, create.seed) = (256 << 10, Some([2; 16]));
    })
    .unwrap();
    // Only the first token is committed, at an index that the snapshot covers.
    let (mut log, index) = (v0_10::Log::<Types, _>::open(&node, 1).unwrap(), Cell::new(Some(next - 2)));
    let peer = |request| store.log.serve(request, |_| async { index.take().ok_or("no quorum") });
    assert_eq!(log.rejoin(peer).await.unwrap_err().to_string(), "no quorum");
    assert_eq!(log.get_log_state().await.unwrap().last_purged_log_id, meta(next - 2).last_log_id);
}

#[tokio::test(start_paused = true)]
async fn handles_of_a_removed_group_neither_read_nor_write_its_successor() {
    let mut store = Store::new();
    store.append(entry(1, 0, text(1))).await.unwrap();
    store.log.save_committed(Some(id(1, 0))).await.unwrap();
    let engine = store.node.engine().clone();
    for group in engine.groups() {
        engine.remove_group(group).unwrap();
        engine.create_group(group).unwrap();
    }
    engine.append(GroupId(1), &[seawall::Entry::command(1, 1, *b"\xa5Blank")]).unwrap();
    let before = engine.status().submitted;
    for refused in [
        store.append(entry(1, 1, text(1))).await,
        store.log.purge(id(1, 0)).await,
        store.log.try_get_log_entries(..).await.map(drop),
        store.snapshots.save(&meta(0), b"state").map(drop),
        store.snapshots.transfer().current().map(drop),
    ] {
        assert!(matches!(refused.unwrap_err().downcast(), Ok(seawall::Error::StaleHandle { .. })));
    }
    drop(store);
    assert_eq!(engine.status().submitted, before);
}

/// The bytes here are those of a build without `single-term-leader`. Run this with that feature too.
#[tokio::test(start_paused = true)]
async fn version_0_9_reads_what_was_stored_with_either_kind_of_leader() {
    use openraft_0_9::storage::RaftLogStorage as _;
    use openraft_0_9::{CommittedLeaderId, EntryPayload, LogId, RaftLogReader as _, Vote};
    let node = Store::new().node;
    let stored_id = serde_json::json!({"leader_id": {"term": 1, "node_id": 7}, "index": 0});
    let members = serde_json::json!({"log_id": stored_id, "membership": {"configs": [], "nodes": {}}});
    let meta = serde_json::json!({"last_log_id": stored_id, "last_membership": members, "snapshot_id": "s"});
    let meta = rmp_serde::to_vec_named(&meta).unwrap();
    let snapshots = v0_9::Snapshots::<stable::Types, _>::open(&node, 1).unwrap();
    node.engine()
        .snapshot_writer(GroupId(1 | 1 << 63), seawall::LogId::new(2, 1), &meta)
        .unwrap()
        .install()
        .unwrap();
    let leader = seawall::LeaderTag::new(&7u64.to_le_bytes()).unwrap();
    let mut batch = WriteBatch::new();
    batch.append(GroupId(1), seawall::Entry { leader, ..seawall::Entry::command(1, 1, *b"\xa5Blank") });
    drop(node.engine().write(batch).unwrap());
    flush(node.engine());

    let (mut log, id) =
        (v0_9::Log::<stable::Types, _>::open(&node, 1).unwrap(), LogId::new(CommittedLeaderId::new(1, 7), 0));
    let blank = openraft_0_9::Entry { log_id: id, payload: EntryPayload::Blank };
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), std::slice::from_ref(&blank));
    assert!(!log.repair(&blank).unwrap());
    let (meta, _) = snapshots.load().unwrap().unwrap();
    assert_eq!((meta.last_log_id, *meta.last_membership.log_id()), (Some(id), Some(id)));
    // With one leader in a term, a node that voted for 3 then follows 2, which won.
    for vote in [Vote::new(2, 3), Vote::new_committed(2, 2), Vote::new(3, 2)] {
        if Some(vote) > log.read_vote().await.unwrap() {
            Store::run(&node, log.save_vote(&vote)).await.unwrap();
            assert_eq!(log.read_vote().await.unwrap(), Some(vote));
        }
    }
}
