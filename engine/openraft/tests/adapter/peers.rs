//! What arrives from a peer: entries under every pair of codecs, and nothing from another cluster or group.

mod deferred;
mod overlap;

use std::io::{self, ErrorKind};

use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf};
use openraft::vote::leader_id_adv::LeaderId;
use openraft::{EntryPayload, LogIdOptionExt, RaftLogReader};
use openraft_0_10 as openraft;
use seawall::backup::Purpose;
use seawall::vfs::mem::{CallKind, Image, MemVfs};
use seawall::{Founding, GroupId, Index, Salvage, WriteBatch};
use seawall_openraft::v0_10::{Log, Snapshots};
use seawall_openraft::{Codec, Intent, Node};
use seawall_testkit::faults::{ENOSPC, Inject};
use seawall_testkit::fixtures::{durably, written_from};
use serde::{Deserialize, Serialize};

use crate::codecs::Cipher;
use crate::contract::corrupted;
use crate::released::without_scope;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Command {
    text: String,
    #[serde(skip)]
    hidden: u8,
}

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

openraft::declare_raft_types!(Types: D = Command, R = ());

type Entry = EntryOf<Types>;

/// Codecs that also store the field that serde skips. The number is a key.
#[derive(Clone, Copy, Debug)]
enum Keyed {
    Deterministic(u8),
    Random(u8),
    /// Like `Random`, and declares that serde loses nothing.
    Declared(u8),
    /// Applies the key only to the text, and does not notice a wrong one.
    Unauthenticated(u8),
}
use Keyed::{Declared, Deterministic, Random, Unauthenticated};

impl Keyed {
    fn cipher(self) -> Cipher {
        let (mut cipher, key) = match self {
            Deterministic(key) => (Cipher::DETERMINISTIC, key),
            Random(key) | Declared(key) => (Cipher::RANDOM, key),
            Unauthenticated(_) => (Cipher::DETERMINISTIC, 0),
        };
        cipher.key = [key; 32];
        cipher
    }

    fn mask(self, text: &str) -> String {
        let key = if let Unauthenticated(key) = self { key } else { 0 };
        text.bytes().map(|byte| char::from(byte ^ key)).collect()
    }
}

impl Codec<Entry> for Keyed {
    fn id(&self) -> &str {
        "keyed"
    }

    fn encode(&self, entry: &Entry) -> io::Result<Vec<u8>> {
        let EntryPayload::Normal(command) = &entry.payload else { unreachable!("all entries are commands") };
        self.cipher().encode(&(entry.log_id, self.mask(&command.text), command.hidden))
    }

    fn decode(&self, bytes: &[u8]) -> io::Result<Entry> {
        let (id, text, hidden): (_, String, _) = self.cipher().decode(bytes)?;
        Ok(Entry::new_normal(id, Command { text: self.mask(&text), hidden }))
    }

    fn serde_is_lossless(&self) -> bool {
        matches!(self, Declared(_))
    }
}

struct Store {
    vfs: MemVfs,
    node: Node<MemVfs>,
    log: Log<Types, MemVfs>,
}

/// The cluster and the group.
const OURS: (u64, u64) = (1, 1);

fn id(index: u64) -> LogIdOf<Types> {
    LogIdOf::<Types>::new(LeaderId { term: 1, node_id: 2 }, index)
}

impl Store {
    fn open(vfs: MemVfs, intent: Intent, scope: (u64, u64), codec: Option<Keyed>) -> Self {
        Self::open_as(1, vfs, intent, scope, codec)
    }

    fn open_as(
        id: u64,
        vfs: MemVfs,
        intent: Intent,
        (cluster, group): (u64, u64),
        codec: Option<Keyed>,
    ) -> Self {
        vfs.track();
        let (node, _) =
            Node::start_in(vfs.clone(), intent, cluster, &id, |create, _| create.segment_bytes = 256 << 10)
                .unwrap();
        let log = codec.map_or_else(|| Log::open(&node, group), |codec| Log::open_with(&node, group, codec));
        Self { vfs, node, log: log.unwrap() }
    }

    fn replacement(codec: Option<Keyed>) -> Self {
        Self::open(MemVfs::new(), Intent::Replacement, OURS, codec)
    }

    async fn filled(scope: (u64, u64), codec: Option<Keyed>, hidden: u8) -> Self {
        let store = Self::open(MemVfs::new(), Intent::NewCluster, scope, codec);
        for text in ["first", "second", "third"] {
            store.commit(text.into(), hidden).await.unwrap();
        }
        store
    }

    async fn corrupt(codec: Option<Keyed>, hidden: u8) -> Self {
        let store = Self::filled(OURS, codec, hidden).await;
        let first = store.node.engine().read(GroupId(1), Index(1)..Index(2), u64::MAX).unwrap();
        Self::open(corrupted(&store.vfs, &first[0].data), Intent::Restart, OURS, codec)
    }

    async fn commit(&self, text: String, hidden: u8) -> io::Result<u64> {
        let mut log = self.log.clone();
        let index = log.get_log_state().await?.last_log_id.next_index();
        log.blocking_append([Entry::new_normal(id(index), Command { text, hidden })]).await.unwrap();
        log.save_committed(Some(id(index))).await.map(|()| index)
    }

    /// Takes a snapshot and purges the log up to it.
    async fn compacted(self, index: u64) -> Self {
        self.compacted_to(index, b"state").await
    }

    async fn compacted_to(self, index: u64, state: &[u8]) -> Self {
        let meta = SnapshotMetaOf::<Types> { last_log_id: Some(id(index)), ..Default::default() };
        Snapshots::<Types, _>::open(&self.node, 1).unwrap().save(&meta, state).unwrap();
        self.log.clone().purge(id(index)).await.unwrap();
        self.commit("after the purge".into(), 0).await.unwrap();
        self
    }

    /// Its files, without those of the snapshot.
    fn without_snapshot(&self) -> Image {
        let mut image = self.vfs.image();
        image.files.retain(|path, _| !path.starts_with("snapshots/"));
        image
    }

    fn assert_has_snapshot(&self) {
        assert!(self.node.engine().status().groups.iter().all(|(_, group)| !group.recovering));
        assert!(Snapshots::<Types, _>::open(&self.node, 1).unwrap().transfer().current().unwrap().is_some());
    }

    async fn serve(&self, request: Vec<u8>) -> io::Result<Vec<u8>> {
        self.log.serve(request, |token| self.commit(token, 0)).await
    }

    async fn entries(&self) -> Vec<Entry> {
        self.log.clone().try_get_log_entries(..).await.unwrap()
    }
}

#[tokio::test]
async fn a_replacement_gets_equal_entries_or_none() {
    // The peer's codec, the replacement's, the skipped field, and whether it works with messages of version 2 and of 1.
    for (from, to, hidden, works) in [
        (Some(Deterministic(1)), Some(Deterministic(1)), 7, [true, false]),
        (Some(Random(1)), Some(Random(1)), 7, [true, false]),
        (Some(Deterministic(1)), Some(Random(2)), 0, [true, false]),
        (Some(Deterministic(1)), Some(Deterministic(2)), 7, [false, false]),
        (Some(Unauthenticated(1)), Some(Unauthenticated(2)), 7, [false, false]),
        (Some(Random(1)), Some(Random(2)), 0, [false, false]),
        (Some(Declared(1)), Some(Declared(2)), 0, [true, true]),
        (Some(Deterministic(1)), None, 0, [true, true]),
        (Some(Deterministic(1)), None, 7, [false, false]),
        (None, Some(Random(1)), 0, [true, false]),
        (None, None, 0, [true, true]),
    ] {
        for (convert, works) in [std::convert::identity, without_scope].into_iter().zip(works) {
            let (peer, store) = (Store::filled(OURS, from, hidden).await, Store::replacement(to));
            let result = store.log.rejoin(|request| peer.serve(convert(request))).await;
            let expected = if works {
                (Ok(()), peer.entries().await)
            } else {
                (Err(ErrorKind::InvalidData), Vec::new())
            };
            assert_eq!((result.map_err(|e| e.kind()), store.entries().await), expected, "{from:?} to {to:?}");
        }
    }
}

#[tokio::test]
async fn a_replacement_does_not_continue_an_entry_of_another_leader() {
    let (peer, store) = (Store::filled(OURS, None, 0).await, Store::replacement(None));
    let id = LogIdOf::<Types>::new(LeaderId { term: 1, node_id: 1 }, 0);
    let stale = [Entry::new_normal(id, Command { text: "deposed".into(), hidden: 0 })];
    store.log.catch_up(&stale).unwrap();
    let error = store.log.rejoin(|request| peer.serve(request)).await.unwrap_err();
    assert!(error.to_string().contains("another entry 0"), "{error}");
    assert_eq!(store.entries().await, stale);
}

#[tokio::test]
async fn a_repair_restores_what_serde_skips_and_also_works_with_version_1() {
    let codec = Some(Deterministic(1));
    for (convert, hidden) in [std::convert::identity, without_scope].into_iter().zip([7, 0]) {
        let (peer, store) = (Store::filled(OURS, codec, hidden).await, Store::corrupt(codec, hidden).await);
        store.log.repair_from(|request| peer.serve(convert(request))).await.unwrap();
        assert_eq!(store.entries().await, peer.entries().await);
    }
}

#[tokio::test]
async fn nothing_is_exchanged_with_another_cluster_or_group() {
    for scope @ (cluster, group) in [(2, 1), (1, 2)] {
        let (other, store) = (Store::filled(scope, None, 0).await, Store::replacement(None));
        let is_refused = |result: io::Result<()>| {
            result.is_err_and(|e| {
                e.to_string().contains(&format!("reached group {group} of cluster {cluster}"))
            })
        };
        assert!(is_refused(store.log.rejoin(|request| other.serve(request)).await));
        assert!(is_refused(
            Store::corrupt(None, 0).await.log.repair_from(|request| other.serve(request)).await
        ));
        assert_eq!(other.entries().await.len(), 3, "it committed a stranger's token");

        // A transport delivers a reply that was meant for one of the other log's own peers.
        let misdeliver = |request| async {
            let reply = other.serve(request).await?;
            assert!(is_refused(store.log.rejoin(|_| async { Ok(reply.clone()) }).await));
            Ok(reply)
        };
        Store::open(MemVfs::new(), Intent::Replacement, scope, None).log.rejoin(misdeliver).await.unwrap();
        assert_eq!(store.entries().await, []);

        let snapshots = Snapshots::<Types, _>::open(&other.node, group).unwrap();
        snapshots
            .save(&SnapshotMetaOf::<Types> { last_log_id: Some(id(1)), ..Default::default() }, b"")
            .unwrap();
        let (_, parcel) = snapshots.transfer().current().unwrap().unwrap();
        let transfer = Snapshots::<Types, _>::open(&store.node, 1).unwrap().transfer();
        let follower = |request| transfer.serve(request, |(), _, parcel| transfer.install(parcel));
        assert!(parcel.send::<_, ()>((), follower).await.unwrap_err().to_string().contains("belongs to"));
    }
}

#[tokio::test]
async fn a_store_that_was_salvaged_without_its_snapshot_votes_only_once_it_has_one() {
    let damaged = Store::filled(OURS, None, 0).await.compacted(1).await.without_snapshot();
    let vfs = MemVfs::new();
    Salvage::of_vfs(MemVfs::from_image(damaged)).unwrap().accept_loss().write_in(&vfs, &|_, _| ()).unwrap();
    let store = Store::open(vfs, Intent::Restart, OURS, None);
    let peer = Store::filled(OURS, None, 0).await.compacted(0).await;
    let error = store.log.rejoin(|request| peer.serve(request)).await.unwrap_err();
    assert!(error.to_string().contains("trigger a snapshot"), "{error}");
    let peer = peer.compacted(2).await;
    store.log.rejoin(|request| peer.serve(request)).await.unwrap();
    store.assert_has_snapshot();
    assert_eq!(store.entries().await, peer.entries().await);
}

#[tokio::test]
async fn a_store_that_was_restored_without_its_snapshot_is_repaired() {
    let peer = Store::filled(OURS, None, 0).await.compacted(1).await;
    let restored = written_from(&peer.without_snapshot(), Purpose::Replacement);
    let store = Store::open(restored, Intent::Restart, OURS, None);
    store.log.repair_from(|request| peer.serve(request)).await.unwrap();
    store.log.rejoin(|request| peer.serve(request)).await.unwrap();
    store.assert_has_snapshot();
    assert_eq!(store.entries().await, peer.entries().await);
}

#[tokio::test]
async fn a_founding_prefers_a_snapshot_that_is_ahead_of_every_log() {
    let behind = Store::filled(OURS, None, 0).await.compacted(1).await;
    let ahead = Store::filled(OURS, None, 0).await;
    let meta = SnapshotMetaOf::<Types> { last_log_id: Some(id(9)), ..Default::default() };
    Snapshots::<Types, _>::open(&ahead.node, 1).unwrap().save(&meta, b"state").unwrap();
    let dry_run = |image| Founding::of_vfs(MemVfs::from_image(image), 2).unwrap().dry_run().unwrap();
    let compare = |other| Founding::compare(&[behind.vfs.image(), other].map(dry_run)).unwrap();
    assert_eq!(compare(ahead.vfs.image()).best, 1);
    assert_eq!(compare(ahead.without_snapshot()).lost[&GroupId(1)], Index(5)..=Index(10));
}

fn found(sources: &[&Store], codec: Option<Keyed>) -> seawall::Result<Store> {
    let sources = sources.iter().map(|it| Founding::of_vfs(MemVfs::from_image(it.vfs.image()), 2).unwrap());
    let open = |node: &_, group| {
        codec.map_or_else(|| Log::open(node, group), |codec| Log::open_with(node, group, codec))
    };
    let target = MemVfs::new();
    let members = [(1, Default::default())].into();
    Log::<Types, _>::found_in(&sources.reduce(Founding::and).unwrap(), &target, &1, &members, open)?;
    Ok(Store::open(target, Intent::Restart, (2, 1), codec))
}

#[tokio::test]
async fn a_founded_log_starts_after_a_snapshot_whose_last_entry_no_source_has() {
    let behind = Store::filled(OURS, None, 0).await.compacted(1).await;
    let ahead = Store::filled(OURS, None, 0).await;
    let meta = SnapshotMetaOf::<Types> { last_log_id: Some(id(9)), ..Default::default() };
    Snapshots::<Types, _>::open(&ahead.node, 1).unwrap().save(&meta, b"state").unwrap();
    let mut founded = found(&[&behind, &ahead], None).unwrap();
    assert_eq!(founded.log.get_log_state().await.unwrap().last_purged_log_id, Some(id(9)));
}

#[tokio::test]
async fn a_founding_does_not_mix_the_entries_of_two_keys() {
    let codec = Some(Deterministic(1));
    let corrupt = Store::filled(OURS, codec, 0).await;
    corrupt.commit("only here".into(), 0).await.unwrap();
    let second = corrupt.node.engine().read(GroupId(1), Index(2)..Index(3), u64::MAX).unwrap();
    let corrupt = Store::open(corrupted(&corrupt.vfs, &second[0].data), Intent::Restart, OURS, codec);
    assert!(!corrupt.log.lost().is_empty());
    let other = Store::filled(OURS, Some(Deterministic(2)), 0).await;
    let refused = found(&[&corrupt, &other], codec).err();
    assert!(matches!(refused, Some(seawall::Error::InvalidOption { option: "sources", .. })), "{refused:?}");
}

#[tokio::test]
async fn a_log_that_has_lost_its_codec_id_opens_with_that_codec() {
    let codec = Some(Random(1));
    let store = Store::filled(OURS, codec, 7).await;
    durably(store.node.engine(), WriteBatch::new().delete_record(GroupId(1), "seawall/openraft/encoding"));
    let reopened = Store::open(MemVfs::from_image(store.vfs.image()), Intent::Restart, OURS, codec);
    assert_eq!(reopened.entries().await, store.entries().await);
}

#[tokio::test]
async fn the_default_codec_does_not_take_the_bytes_of_another_for_a_blank_entry() {
    let store = Store::open(MemVfs::new(), Intent::NewCluster, OURS, None);
    store.node.engine().append(GroupId(1), &[seawall::Entry::command(1, 1, *b"\0ciphertext")]).unwrap();
    let error = store.log.clone().try_get_log_entries(..).await.unwrap_err();
    assert!(error.to_string().contains("another codec"), "{error}");
}

#[tokio::test]
async fn a_copy_that_cannot_be_stored_is_reported_unless_a_snapshot_replaces_it() {
    for has_snapshot in [false, true] {
        let peer = Store::filled(OURS, None, 0).await;
        if has_snapshot {
            let meta = SnapshotMetaOf::<Types> { last_log_id: Some(id(2)), ..Default::default() };
            Snapshots::<Types, _>::open(&peer.node, 1).unwrap().save(&meta, b"state").unwrap();
        }
        let store = Store::corrupt(None, 0).await;
        store.vfs.fail(ENOSPC, |call| call.kind == CallKind::Write && call.path.ends_with("repair.new"));
        match store.log.repair_from(|request| peer.serve(request)).await {
            Ok(()) => assert!(has_snapshot && store.log.lost().is_empty()),
            Err(error) => {
                assert!(!has_snapshot && error.to_string().contains("its copy was not stored"), "{error}")
            }
        }
    }
}
