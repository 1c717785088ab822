//! Other node ids, entry types and codecs, application records, and fetching from a peer, on the simulated disk.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftLogStorageExt};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{LogIdOptionExt, RaftLogReader};
use openraft_0_10 as openraft;
use seawall::vfs::mem::MemVfs;
use seawall::{Error, Feature, GroupId, Index};
use seawall_openraft::v0_10::{AnyConfig, Log, Snapshots};
use seawall_openraft::{Intent, Node, v0_9};

use crate::codecs::{Cipher, Postcard};
use crate::contract::corrupted;
use crate::types::{Name, Named, Own, Uuid, nine};

type Numbered = seawall_conformance::for_openraft::Types;

trait Types: AnyConfig<D = String, NodeId: From<u64>> {}

impl<C: AnyConfig<D = String, NodeId: From<u64>>> Types for C {}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Encoding {
    Default,
    Postcard,
    Deterministic,
    Random,
}

const ENCODINGS: [Encoding; 4] =
    [Encoding::Default, Encoding::Postcard, Encoding::Deterministic, Encoding::Random];

impl Encoding {
    fn open<C: Types>(self, node: &Node<MemVfs>) -> seawall::Result<Log<C, MemVfs>> {
        match self {
            Self::Default => Log::open(node, 1),
            Self::Postcard => Log::open_with(node, 1, Postcard),
            Self::Deterministic => Log::open_with(node, 1, Cipher::DETERMINISTIC),
            Self::Random => Log::open_with(node, 1, Cipher::RANDOM),
        }
    }
}

fn start(vfs: &MemVfs, intent: Intent, id: &impl serde::Serialize) -> Node<MemVfs> {
    let started = Node::start_in(vfs.clone(), intent, 1, id, |create, _| {
        (create.segment_bytes, create.unit) = (512 << 10, 512);
        // Every simulated disk generates the same store id, so a peer's snapshot would pass for the node's own.
        static STORES: AtomicU64 = AtomicU64::new(1);
        create.seed = Some(u128::from(STORES.fetch_add(1, Ordering::Relaxed)).to_le_bytes());
    });
    started.unwrap().0
}

/// Group 1 of node 1.
struct Store<C> {
    vfs: MemVfs,
    node: Node<MemVfs>,
    log: Log<C, MemVfs>,
    encoding: Encoding,
}

impl<C: Types> Store<C> {
    fn open(vfs: MemVfs, intent: Intent, encoding: Encoding) -> Self {
        vfs.track();
        let node = start(&vfs, intent, &C::NodeId::from(1));
        Self { log: encoding.open(&node).unwrap(), vfs, node, encoding }
    }

    fn new(encoding: Encoding) -> Self {
        Self::open(MemVfs::new(), Intent::NewCluster, encoding)
    }

    fn after_power_loss(&self) -> Self {
        Self::open(MemVfs::from_image(self.vfs.durable_image()), Intent::Restart, self.encoding)
    }

    /// Entries 0 to 9, of the leaders 2 and 3, all committed.
    async fn filled(encoding: Encoding) -> Self {
        let store = Self::new(encoding);
        for index in 0..10 {
            commit(&store.log, 2 + index / 5, format!("secret {index}")).await.unwrap();
        }
        store.log.clone().save_vote(&vote::<C>(3, 3, true)).await.unwrap();
        store
    }

    async fn entries(&self) -> Vec<String> {
        let entries = self.log.clone().try_get_log_entries(..).await.unwrap();
        entries.iter().map(|entry| format!("{entry:?}")).collect()
    }

    fn snapshot(&self, last: LogIdOf<C>) {
        let meta = SnapshotMetaOf::<C> { last_log_id: Some(last), ..Default::default() };
        Snapshots::<C, _>::open(&self.node, 1).unwrap().save(&meta, b"state").unwrap();
    }

    async fn serve(&self, request: Vec<u8>) -> io::Result<Vec<u8>> {
        self.log.serve(request, |token| commit(&self.log, 3, token)).await
    }
}

/// The leader of a term is the node of that number.
fn id<C: Types>(term: u64, index: u64) -> LogIdOf<C> {
    LogIdOf::<C>::new(C::LeaderId::new(term, term.into()).to_committed(), index)
}

fn vote<C: Types>(term: u64, node: u64, committed: bool) -> VoteOf<C> {
    C::Vote::from_leader_id(C::LeaderId::new(term, node.into()), committed)
}

async fn commit<C: Types>(log: &Log<C, MemVfs>, term: u64, command: String) -> io::Result<u64> {
    let mut log = log.clone();
    let index = log.get_log_state().await?.last_log_id.next_index();
    log.blocking_append([C::Entry::new_normal(id::<C>(term, index), command)])
        .await
        .map_err(io::Error::other)?;
    log.save_committed(Some(id::<C>(term, index))).await.map(|()| index)
}

#[tokio::test]
async fn u64_ids_with_the_default_codec_write_no_record() {
    let store = Store::<Numbered>::filled(Encoding::Default).await;
    store.log.clone().purge(id::<Numbered>(3, 6)).await.unwrap();
    assert_eq!(store.node.engine().features(), [Feature::ExactPayloads]);
}

#[tokio::test]
async fn another_codec_key_or_kind_of_id_is_refused_without_a_write() {
    for encoding in [Encoding::Default, Encoding::Postcard, Encoding::Random] {
        let store = Store::<Numbered>::filled(encoding).await;
        let written = store.entries().await;
        let Store { node, log, .. } = store.after_power_loss();
        drop(log);
        let before = (node.engine().status().submitted, node.engine().features());
        let mut other_key = Cipher::RANDOM;
        other_key.key = [2; 32];
        let others =
            [Encoding::Default, Encoding::Postcard, Encoding::Random].into_iter().filter(|e| *e != encoding);
        let mut refusals: Vec<_> = others.map(|other| other.open::<Numbered>(&node).unwrap_err()).collect();
        refusals.push(Log::<Numbered, _>::open_with(&node, 1, other_key).unwrap_err());
        refusals.push(encoding.open::<Named>(&node).unwrap_err());
        assert!(refusals.iter().all(|e| matches!(e, Error::WrongEncoding { .. })), "{refusals:?}");
        assert_eq!((node.engine().status().submitted, node.engine().features()), before);
        assert_eq!(
            Store { log: encoding.open::<Numbered>(&node).unwrap(), ..store }.entries().await,
            written
        );
    }
}

#[tokio::test]
async fn another_key_is_refused_although_the_last_entry_is_corrupt() {
    let store = Store::<Numbered>::filled(Encoding::Random).await;
    let engine = store.node.engine();
    let last = engine.read(GroupId(1), Index(10)..Index(11), u64::MAX).unwrap().remove(0);
    engine.seal_now().unwrap();
    let node = start(&corrupted(&store.vfs, &last.data), Intent::Restart, &1_u64);
    let mut other_key = Cipher::RANDOM;
    other_key.key = [2; 32];
    assert!(matches!(Log::<Numbered, _>::open_with(&node, 1, other_key), Err(Error::WrongEncoding { .. })));
    Encoding::Random.open::<Numbered>(&node).unwrap();
}

#[tokio::test]
async fn an_encrypting_codec_leaves_no_command_on_disk() {
    for (encoding, is_visible) in [(Encoding::Postcard, true), (Encoding::Random, false)] {
        let image = Store::<Named>::filled(encoding).await.vfs.durable_image();
        let has_secret = |bytes: Vec<u8>| bytes.windows(6).any(|window| window == b"secret");
        assert_eq!(image.files.values().any(|content| has_secret(content.to_bytes())), is_visible);
    }
}

#[tokio::test]
async fn a_custom_entry_is_stored_whole() {
    let mut store = Store::<Own>::new(Encoding::Default);
    let mut entry = crate::types::OwnEntry::new_blank(id::<Own>(1, 0));
    entry.trace = 77;
    store.log.blocking_append([entry]).await.unwrap();
    assert_eq!(store.after_power_loss().log.try_get_log_entries(..).await.unwrap()[0].trace, 77);
}

#[tokio::test]
async fn a_command_is_checked_with_the_codec_of_its_log() {
    for encoding in ENCODINGS {
        let mut store = Store::<Named>::filled(encoding).await;
        let mut command = "x".repeat(store.node.engine().max_entry_bytes() as usize);
        assert_eq!(store.log.check_command(&command).unwrap_err().kind(), ErrorKind::InvalidInput);
        while store.log.check_command(&command).is_err() {
            command.truncate(command.len() - 16);
        }
        store.log.blocking_append([RaftEntry::new_normal(id::<Named>(3, 10), command)]).await.unwrap();
    }
}

/// The numbers of these ids are in another order than the ids.
#[tokio::test]
async fn votes_for_string_ids_are_ordered_as_openraft_orders_them() {
    let node = Store::<Named>::new(Encoding::Default).node;
    let vote = |n: u64| vote::<Named>(1, 2 + n / 2, n % 2 == 1);
    for (first, second) in (0..64).map(|pair| (pair / 8, pair % 8)) {
        let mut log = Log::<Named, _>::open(&node, 100 + first * 8 + second).unwrap();
        log.save_vote(&vote(first)).await.unwrap();
        assert_eq!(log.save_vote(&vote(second)).await.is_ok(), first <= second, "{first} {second}");
        assert_eq!(log.read_vote().await.unwrap(), Some(vote(first.max(second))));
    }
}

#[tokio::test]
async fn a_restarted_leader_of_0_9_with_a_uuid_must_be_elected_again() {
    use openraft_0_9::Vote;
    use openraft_0_9::storage::RaftLogStorage as _;
    let store = start(&MemVfs::new(), Intent::NewCluster, &Uuid::from(1));
    let open = || v0_9::Log::<nine::Own, _>::open(&store, 1).unwrap();
    for (node, stays_committed) in [(1, false), (2, true)] {
        let mut kept = open();
        kept.save_vote(&Vote::new_committed(node, node.into())).await.unwrap();
        assert_eq!(kept.read_vote().await.unwrap().unwrap().committed, stays_committed);
        drop(kept);
        assert_eq!(open().read_vote().await.unwrap().unwrap().committed, stays_committed);
    }
}

#[tokio::test]
async fn an_id_of_the_wrong_type_is_refused() {
    let is_refusal = |e| matches!(e, Error::InvalidOption { option: "id", .. });
    for text in ["1", "00000000-0000-0001-ffff-fffffffffffe"] {
        let node = start(&MemVfs::new(), Intent::NewCluster, &text);
        assert!(Log::<Numbered, _>::open(&node, 1).is_err_and(is_refusal));
        assert!(v0_9::Log::<nine::Own, _>::open(&node, 2).is_err_and(is_refusal));
    }
    let mut log = Log::<Named, _>::open(&start(&MemVfs::new(), Intent::NewCluster, &1), 1).unwrap();
    assert!(is_refusal(log.read_vote().await.unwrap_err().downcast().unwrap()));
}

async fn uses_a_new_group<C: Types>(intent: Intent, encoding: Encoding) {
    let node = start(&MemVfs::new(), intent, &C::NodeId::from(1));
    node.engine().create_new_group(GroupId(1)).unwrap();
    let mut log = encoding.open::<C>(&node).unwrap();
    assert_eq!(log.read_vote().await.unwrap(), None);
    log.check_command(&"small".into()).unwrap();
    assert!(log.check_command(&"x".repeat(node.engine().max_entry_bytes() as usize)).is_err());
    for term in [0, 1] {
        log.save_vote(&vote::<C>(term, 2, true)).await.unwrap();
    }
    commit(&log, 1, "first".into()).await.unwrap();
}

#[tokio::test]
async fn a_new_group_opens_and_checks_commands_before_its_first_vote() {
    for intent in [Intent::Replacement, Intent::NewCluster] {
        for encoding in ENCODINGS {
            uses_a_new_group::<Named>(intent, encoding).await;
            uses_a_new_group::<Own>(intent, encoding).await;
            uses_a_new_group::<Numbered>(intent, encoding).await;
        }
    }
}

/// Node 3 led in term 3, and its last entries were never committed.
#[tokio::test]
async fn a_repair_with_a_successors_snapshot_drops_conflicting_entries_and_raises_the_vote() {
    for term in [3, 5] {
        let [peer, mut store] =
            [Store::<Named>::new(Encoding::Default), Store::filled(Encoding::Default).await];
        let successor = vote::<Named>(term, 4, false);
        let last = LogIdOf::<Named>::new(successor.leader_id().to_committed(), 11);
        peer.snapshot(last.clone());
        store
            .log
            .blocking_append((10..14).map(|index| RaftEntry::new_blank(id::<Named>(3, index))))
            .await
            .unwrap();
        store.snapshot(id::<Named>(2, 4));
        let mut image = store.vfs.durable_image();
        image.files.retain(|name, _| !name.ends_with(".manifest"));
        let store = Store::<Named>::open(MemVfs::from_image(image), Intent::Restart, Encoding::Default);
        store.log.repair_from(|request| peer.serve(request)).await.unwrap();
        let mut log = store.after_power_loss().log;
        assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(last));
        assert_eq!(log.read_vote().await.unwrap(), Some(successor));
    }
}

#[tokio::test]
async fn the_ids_of_purged_leaders_are_forgotten_and_the_others_kept() {
    let mut store = Store::<Named>::new(Encoding::Default);
    store.log.save_vote(&vote::<Named>(1, 99, false)).await.unwrap();
    for term in 2..12 {
        commit(&store.log, term, String::new()).await.unwrap();
    }
    store.log.purge(id::<Named>(9, 7)).await.unwrap();
    commit(&store.log, 11, String::new()).await.unwrap();
    let mut after = store.after_power_loss();
    assert_eq!(after.node.engine().records(GroupId(1), "seawall/openraft/node/").unwrap().len(), 4);
    assert_eq!(after.log.get_log_state().await.unwrap().last_purged_log_id, Some(id::<Named>(9, 7)));
    assert_eq!(after.log.read_vote().await.unwrap().unwrap().leader_id.node_id, Name::from(99));
    assert_eq!(after.entries().await, store.entries().await);
}

async fn rejoins<C: Types>(encoding: Encoding, purged: bool) {
    let mut peer = Store::<C>::filled(encoding).await;
    if purged {
        peer.snapshot(id::<C>(2, 4));
        peer.log.purge(id::<C>(2, 4)).await.unwrap();
    }
    let mut store = Store::<C>::open(MemVfs::new(), Intent::Replacement, encoding);
    // Each attempt gets one call further before its connection fails.
    for limit in 0.. {
        assert!(limit < 20 && store.log.read_vote().await.is_err());
        let (mut calls, peer) = (0..limit, &peer);
        let flaky = |request| {
            let is_up = calls.next().is_some();
            async move { if is_up { peer.serve(request).await } else { Err(io::Error::other("down")) } }
        };
        let result = store.log.rejoin(flaky).await;
        store = store.after_power_loss();
        if result.is_ok() {
            break;
        }
    }
    // The peer may have committed a token after the one that completed the catch-up.
    assert!(peer.entries().await.starts_with(&store.entries().await), "{encoding:?}");
    let state = store.log.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, purged.then(|| id::<C>(2, 4)));
    assert!(state.last_log_id >= Some(id::<C>(3, 11)));
    assert_eq!(Snapshots::<C, _>::open(&store.node, 1).unwrap().load().unwrap().is_some(), purged);
    assert_eq!(store.log.read_vote().await.unwrap().unwrap().leader_id().term(), 3);
    store.log.save_vote(&vote::<C>(3, 3, true)).await.unwrap();
}

#[tokio::test]
async fn a_replacement_rejoins_with_every_codec_across_failures() {
    for (encoding, purged) in ENCODINGS.into_iter().zip([true, false, false, true]) {
        rejoins::<Named>(encoding, purged).await;
        rejoins::<Own>(encoding, !purged).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_replacement_accepts_no_uncommitted_token_and_no_command_without_one() {
    let peer = Store::<Named>::filled(Encoding::Random).await;
    let store = Store::<Named>::open(MemVfs::new(), Intent::Replacement, Encoding::Random);
    let drops_token = |request| peer.log.serve(request, |_| commit(&peer.log, 3, String::new()));
    assert_eq!(store.log.rejoin(drops_token).await.unwrap_err().kind(), ErrorKind::InvalidInput);
    let only_appends = |token| async {
        peer.log
            .clone()
            .blocking_append([RaftEntry::new_normal(id::<Named>(3, 11), token)])
            .await
            .map(|()| 11)
    };
    let refused = store.log.rejoin(|request| peer.log.serve(request, only_appends)).await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::TimedOut);
    for garbage in [&[][..], &[9, 0], &[1, 0xdb, 0xff, 0xff, 0xff, 0xff]] {
        assert_eq!(peer.serve(garbage.to_vec()).await.unwrap_err().kind(), ErrorKind::InvalidData);
    }
}

#[tokio::test]
async fn a_corrupt_entry_is_repaired_with_every_codec() {
    for encoding in ENCODINGS {
        let (peer, mut store) =
            (Store::<Named>::filled(encoding).await, Store::<Named>::filled(encoding).await);
        store.log.save_vote(&vote::<Named>(4, 4, false)).await.unwrap();
        let stored = store.node.engine().read(GroupId(1), Index(8)..Index(9), u64::MAX).unwrap();
        let mut store =
            Store::<Named>::open(corrupted(&store.vfs, &stored[0].data), Intent::Restart, encoding);
        assert_eq!(store.log.lost_entries().into_iter().flatten().collect::<Vec<_>>(), [7]);
        let mut expected = peer.entries().await;
        if encoding == Encoding::Random {
            for too_old in [None, Some(id::<Named>(3, 5))] {
                too_old.into_iter().for_each(|last| peer.snapshot(last));
                let refused = store.log.repair_from(|request| peer.serve(request)).await.unwrap_err();
                assert!(refused.to_string().contains("trigger a snapshot"), "{refused}");
            }
            peer.snapshot(id::<Named>(3, 8));
            expected.drain(..9);
        }
        store.log.repair_from(|request| peer.serve(request)).await.unwrap();
        assert_eq!(store.after_power_loss().entries().await, expected, "{encoding:?}");
        store.log.save_vote(&vote::<Named>(5, 5, false)).await.unwrap();
    }
}

#[tokio::test]
async fn a_corrupt_snapshot_is_repaired_from_a_peer() {
    let [peer, store] =
        [Store::<Named>::filled(Encoding::Random).await, Store::filled(Encoding::Random).await];
    [&peer, &store].into_iter().for_each(|store| store.snapshot(id::<Named>(2, 4)));
    let mut image = store.vfs.durable_image();
    image.files.retain(|name, _| !name.ends_with(".chunk"));
    let store = Store::<Named>::open(MemVfs::from_image(image), Intent::Restart, Encoding::Random);
    assert!(!store.log.lost().is_empty());
    store.log.repair_from(|request| peer.serve(request)).await.unwrap();
    assert_eq!(Snapshots::<Named, _>::open(&store.node, 1).unwrap().load().unwrap().unwrap().1, b"state");
}

#[tokio::test]
async fn staged_records_are_written_with_the_next_write_or_not_at_all() {
    let mut store = Store::<Named>::filled(Encoding::Default).await;
    let records = store.log.records();
    let entry = |index| RaftEntry::new_blank(id::<Named>(3, index));
    for write in ["append", "vote", "truncate", "purge", "repeated purge"] {
        records.stage([("last", Some(write))]).unwrap();
        records.write([("other", Some(write))]).await.unwrap();
        assert_ne!(store.after_power_loss().log.records().get("last").unwrap(), Some(write.into()));
        match write {
            "append" => store.log.append([entry(10)], IOFlushed::noop()).await,
            "vote" => store.log.save_vote(&vote::<Named>(4, 4, false)).await,
            "truncate" => store.log.truncate_after(Some(id::<Named>(3, 9))).await,
            _ => store.log.purge(id::<Named>(2, 4)).await,
        }
        .unwrap();
        records.write([("other", None::<&str>)]).await.unwrap();
        assert_eq!(
            store.after_power_loss().log.records().scan("").unwrap(),
            [(b"last".to_vec(), write.into())]
        );
    }
    records.stage([("gap", Some("x"))]).unwrap();
    assert!(store.log.append([entry(20)], IOFlushed::noop()).await.is_err());
    store.log.append([entry(10)], IOFlushed::noop()).await.unwrap();
    assert_eq!(records.get("gap").unwrap(), None);
}

#[tokio::test]
async fn a_record_that_would_stop_the_group_is_refused_beforehand() {
    let mut store = Store::<Named>::new(Encoding::Default);
    let records = store.log.records();
    let put = |key: &str, bytes| records.stage([(key, Some(vec![0; bytes]))]).map_err(|e| e.kind());
    for key in ["a", "b", "c"] {
        put(key, 16 << 10).unwrap();
    }
    for (key, bytes) in [("seawall/x", 0), (&"k".repeat(257), 0), ("a", (16 << 10) + 1), ("d", 8 << 10)] {
        assert_eq!(put(key, bytes), Err(ErrorKind::InvalidInput), "{key}");
    }
    store.log.save_vote(&vote::<Named>(1, 2, false)).await.unwrap();
    assert_eq!(records.scan("").unwrap().len(), 3);
}

#[tokio::test]
async fn version_0_9_takes_uuids_a_custom_entry_and_a_codec() {
    use openraft_0_9::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
    use openraft_0_9::{CommittedLeaderId, LogId, RaftLogReader as _, SnapshotMeta, Vote};
    let open = |node: &Node<MemVfs>| v0_9::Log::<nine::Own, _>::open_with(node, 1, Cipher::RANDOM).unwrap();
    let id = |index| LogId::new(CommittedLeaderId::new(2, Uuid::from(2)), index);
    let leader = start(&MemVfs::new(), Intent::NewCluster, &Uuid::from(2));
    let mut peer = open(&leader);
    let meta = SnapshotMeta { last_log_id: Some(id(4)), ..Default::default() };
    v0_9::Snapshots::<nine::Own, _>::open(&leader, 1).unwrap().save(&meta, b"state").unwrap();
    peer.purge(id(4)).await.unwrap();
    peer.check_command(&"a command".to_owned()).unwrap();
    let commit = |token| async {
        let mut log = peer.clone();
        let id = id(log.get_log_state().await?.last_log_id.unwrap().index + 1);
        log.blocking_append([nine::OwnEntry { id, command: Some(token), members: None }]).await?;
        log.save_committed(Some(id)).await.map(|()| id.index)
    };
    let vfs = MemVfs::new();
    vfs.track();
    let node = start(&vfs, Intent::Replacement, &Uuid::from(1));
    let mut log = open(&node);
    log.rejoin(|request| peer.serve(request, commit)).await.unwrap();
    log.save_vote(&Vote::new_committed(2, Uuid::from(2))).await.unwrap();

    let node = start(&MemVfs::from_image(vfs.durable_image()), Intent::Restart, &Uuid::from(1));
    let mut log = open(&node);
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new_committed(2, Uuid::from(2))));
    let state = log.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(id(4)), Some(id(6))));
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), peer.try_get_log_entries(..).await.unwrap());
    assert_eq!(v0_9::Snapshots::<nine::Own, _>::open(&node, 1).unwrap().load().unwrap().unwrap().0, meta);
}
