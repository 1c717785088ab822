//! Stores that are written and read through the adapter for openraft 0.9.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::Cursor;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use fastrand::Rng;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{
    BasicNode, CommittedLeaderId, Entry, EntryPayload, LogId, Membership, RaftLogReader, SnapshotMeta,
    StoredMembership, Vote,
};
use seawall::{CreateOptions, Engine, Identity, Options};
use seawall_openraft::Node;
use seawall_openraft::v0_9::{Log, Snapshots};

use crate::case;
use crate::workload::{bytes, create_options, summary};

/// A command with the common shapes of serde's data model.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) enum Command {
    Put { key: String, value: Vec<u8>, expires: Option<u64> },
    Add(String, i64),
    Clear,
}

openraft::declare_raft_types!(pub(crate) Types: D = Command, R = ());

fn membership(rng: &mut Rng) -> Membership<u64, BasicNode> {
    let nodes: BTreeMap<_, _> = [4, rng.u64(5..)].map(|id| (id, BasicNode::new(format!("node-{id}")))).into();
    Membership::new(vec![nodes.keys().copied().collect::<BTreeSet<_>>()], nodes)
}

/// One term: a vote, one entry of each kind, a snapshot of the first two, and a purge.
async fn lead(log: &mut Log<Types>, snapshots: &Snapshots<Types>, rng: &mut Rng) -> Result<()> {
    let (term, node) = (log.read_vote().await?.map_or(1, |vote| vote.leader_id.term + 1), rng.u64(1..));
    let first = log.get_log_state().await?.last_log_id.map_or(0, |id| id.index + 1);
    let id = |offset: u64| LogId::new(CommittedLeaderId::new(term, node), first + offset);
    log.save_vote(&Vote::new_committed(term, node)).await?;
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Membership(membership(rng)),
        EntryPayload::Normal(Command::Put {
            key: "k".into(),
            value: bytes(rng, 1..6),
            expires: Some(rng.u64(..)),
        }),
        EntryPayload::Normal(Command::Add("n".into(), rng.i64(..0))),
        EntryPayload::Normal(Command::Clear),
    ];
    let entries = (0..).zip(payloads).map(|(offset, payload)| Entry { log_id: id(offset), payload });
    log.blocking_append(entries.collect::<Vec<_>>()).await?;
    log.save_committed(Some(id(2))).await?;
    let last_membership = StoredMembership::new(Some(id(1)), membership(rng));
    let meta =
        SnapshotMeta { last_log_id: Some(id(1)), last_membership, snapshot_id: format!("term-{term}") };
    snapshots.save(&meta, &bytes(rng, 100..900))?;
    if let Some(previous) = log.try_get_log_entries(..first).await?.first() {
        log.purge(previous.log_id).await?;
    }
    // Waiting for an entry also makes the purge and the commit index durable.
    Ok(log.blocking_append([Entry { log_id: id(5), payload: EntryPayload::Blank }]).await?)
}

async fn describe(log: &mut Log<Types>, snapshots: &Snapshots<Types>) -> Result<String> {
    let (vote, committed) = (log.read_vote().await?, log.read_committed().await?);
    let state = log.get_log_state().await?;
    let mut text = format!("vote {vote:?}\ncommitted {committed:?}\npurged {:?}\n", state.last_purged_log_id);
    for Entry { log_id, payload } in log.try_get_log_entries(..).await? {
        match payload {
            EntryPayload::Blank => writeln!(text, "{log_id} blank"),
            EntryPayload::Normal(command) => writeln!(text, "{log_id} {command:?}"),
            EntryPayload::Membership(membership) => writeln!(text, "{log_id} {membership:?}"),
        }?;
    }
    if let Some((meta, content)) = snapshots.load()? {
        writeln!(text, "{meta:?}, {}", summary(&content))?;
    }
    Ok(text)
}

/// Opens the store, checks it unless it is new, and adds two terms.
fn visit(case: &Path, is_new: bool, closes: bool, rng: &mut Rng) -> Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_time().build()?.block_on(async {
        let (node, report) = Node::open(case.join("store"), 3, 4, Options::default())?;
        ensure!(!report.is_alarm(), "the open reports: {report}");
        let (mut log, snapshots) = (Log::open(&node, 1)?, Snapshots::open(&node, 1)?);
        if !is_new {
            case::check(case, &describe(&mut log, &snapshots).await?)?;
        }
        lead(&mut log, &snapshots, rng).await?;
        lead(&mut log, &snapshots, rng).await?;
        case::expect(case, &[describe(&mut log, &snapshots).await?])?;
        drop((log, snapshots));
        ensure!(!closes || node.close(Duration::from_secs(60)).await?, "the store is still in use");
        Ok(())
    })
}

fn write_with(dir: &Path, create: fn(&Path, &CreateOptions) -> seawall::Result<Identity>) -> Result<()> {
    let mut rng = Rng::with_seed(8);
    for (name, closes) in [("closed", true), ("killed", false)] {
        std::fs::create_dir_all(dir.join(name))?;
        create(&dir.join(name).join("store"), &create_options(&mut rng))?;
        visit(&dir.join(name), true, closes, &mut rng)?;
    }
    Ok(())
}

pub(crate) fn write(dir: &Path, _: usize) -> Result<()> {
    write_with(dir, |dir, options| Node::create(dir, options))
}

/// Creates the stores with the engine, which enables no format feature.
pub(crate) fn write_without_features(dir: &Path, _: usize) -> Result<()> {
    write_with(dir, |dir, options| Engine::create(dir, options))
}

pub(crate) fn take_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    visit(case, false, rng.bool(), rng)
}
