//! The stored payload of an openraft entry. One that decodes must survive being stored again.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;

use openraft::storage::RaftLogStorageExt;
use openraft::{CommittedLeaderId, Entry, EntryPayload, LogId, Membership, RaftLogReader};
use seawall::Index;
use seawall::vfs::mem::MemVfs;
use seawall_openraft::v0_9::Log;
use seawall_openraft::{Intent, Node};
use serde::{Deserialize, Serialize};

use super::{GROUP, block_on, small_store};

/// The shapes of serde's data model, including those that need a self-describing format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Command {
    Clear,
    Text(String),
    Numbers(bool, char, i8, i64, u128),
    Put { value: Vec<u8>, expires: Option<Option<u32>> },
    Nested(BTreeMap<u16, Vec<Command>>),
    Any(serde_json::Value),
}

openraft::declare_raft_types!(pub(super) Types: D = Command, R = ());

pub(super) fn start(intent: Intent, id: u64) -> (Node<MemVfs>, Log<Types, MemVfs>) {
    let (node, _) = Node::start_in(MemVfs::new(), intent, 1, &id, |create, _| small_store(create))
        .expect("an empty disk");
    let log = Log::open(&node, GROUP.0).expect("a new group");
    (node, log)
}

pub(super) async fn append(
    log: &mut Log<Types, MemVfs>,
    index: u64,
    payload: EntryPayload<Types>,
) -> LogId<u64> {
    let log_id = LogId::new(CommittedLeaderId::new(1, 1), index);
    log.blocking_append([Entry { log_id, payload }]).await.expect("the next entry");
    log_id
}

fn stored(node: &Node<MemVfs>) -> Vec<seawall::Entry> {
    node.engine().read(GROUP, Index(1)..Index(2), u64::MAX).expect("one entry")
}

/// Stores the input through the engine, and reads it through the adapter.
pub fn run(input: &[u8]) -> bool {
    block_on(async {
        let (node, mut log) = start(Intent::NewCluster, 1);
        append(&mut log, 0, EntryPayload::Blank).await;
        let mut forged = stored(&node);
        (forged[0].id.index, forged[0].data) = (Index(2), input.into());
        node.engine().append(GROUP, &forged).expect("the next entry");
        let Ok(decoded) = log.try_get_log_entries(1..2).await else { return false };
        let payload = &decoded[0].payload;
        if !matches!(payload, EntryPayload::Normal(command) if node.check_command(command).is_err()) {
            append(&mut log, 2, payload.clone()).await;
            assert!(log.try_get_log_entries(2..3).await.expect("it was just stored")[0].payload == *payload);
        }
        true
    })
}

/// Each kind of payload, in the exact encoding and in MessagePack.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut commands = vec![
        Command::Clear,
        Command::Text("text".into()),
        Command::Numbers(true, 'é', -1, i64::MIN, u128::MAX),
        Command::Put { value: vec![200; 20], expires: Some(None) },
        Command::Any(serde_json::json!({ "list": [1, -2.5, null, "three"] })),
    ];
    commands.push(Command::Nested([(7, commands.clone())].into()));
    let membership = EntryPayload::Membership(Membership::new(vec![BTreeSet::from([1, 2])], ()));
    let encodings = |payload: EntryPayload<Types>| {
        block_on(async {
            let (node, mut log) = start(Intent::NewCluster, 1);
            append(&mut log, 0, payload.clone()).await;
            [stored(&node)[0].data.to_vec(), rmp_serde::to_vec_named(&payload).expect("plain data")]
        })
    };
    commands.into_iter().map(EntryPayload::Normal).chain([membership]).flat_map(encodings).collect()
}
