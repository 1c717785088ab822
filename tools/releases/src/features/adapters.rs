//! What the adapters keep in application records: openraft's node ids and codec id, and raft-rs's applied index.

use std::io::{self, Cursor};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use fastrand::Rng;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{CommittedLeaderId, Entry, EntryPayload, LogId, RaftLogReader, Vote};
use raft::Storage;
use raft::eraftpb::{self, ConfState, HardState};
use seawall::{Engine, Options};
use seawall_openraft::v0_9::Log;
use seawall_openraft::{Codec, Intent, Node};
use seawall_raft::{Group, Writer};

use crate::{case, workload};

openraft::declare_raft_types!(WideIds: D = u64, R = (), NodeId = u128);

struct Json;

impl Codec<Entry<WideIds>> for Json {
    fn id(&self) -> &str {
        "json"
    }

    fn encode(&self, entry: &Entry<WideIds>) -> io::Result<Vec<u8>> {
        Ok(serde_json::to_vec(entry)?)
    }

    fn decode(&self, bytes: &[u8]) -> io::Result<Entry<WideIds>> {
        Ok(serde_json::from_slice(bytes)?)
    }
}

/// Creates a store, and takes two turns on it.
pub(super) fn write(dir: &Path, take_turn: fn(&Path, &mut Rng) -> Result<()>) -> Result<()> {
    let (case, mut rng) = (dir.join("0"), Rng::with_seed(14));
    std::fs::create_dir_all(&case)?;
    (0..2).try_for_each(|_| take_turn(&case, &mut rng))
}

async fn describe_log(log: &mut Log<WideIds>) -> Result<String> {
    let (vote, committed) = (log.read_vote().await?, log.read_committed().await?);
    Ok(serde_json::to_string(&(vote, committed, log.try_get_log_entries(..).await?))? + "\n")
}

pub(super) fn codec_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_time().build()?.block_on(async {
        let is_new = !case.join("EXPECTED").exists();
        let intent = if is_new { Intent::NewCluster } else { Intent::Restart };
        let (node, report) = Node::start_with(case.join("store"), intent, 3, &u128::MAX, |create, _| {
            (create.segment_bytes, create.unit) = (24 << 10, 512);
        })?;
        ensure!(!report.is_alarm(), "the open reports: {report}");
        let mut log = Log::<WideIds>::open_with(&node, 1, Json)?;
        if !is_new {
            case::check(case, &describe_log(&mut log).await?)?;
        }
        let index = log.get_log_state().await?.last_log_id.map_or(0, |id| id.index + 1);
        let (term, leader) = (index + 1, rng.u128(..));
        log.save_vote(&Vote::new_committed(term, leader)).await?;
        let log_id = LogId::new(CommittedLeaderId::new(term, leader), index);
        log.blocking_append([Entry { log_id, payload: EntryPayload::Normal(rng.u64(..)) }]).await?;
        log.save_committed(Some(log_id)).await?;
        case::expect(case, &[describe_log(&mut log).await?])?;
        drop(log);
        ensure!(node.close(Duration::from_secs(60)).await?, "the store is still in use");
        Ok(())
    })
}

fn describe_group(group: &Group) -> Result<String> {
    let (applied, voters) = (group.applied()?, group.initial_state()?.conf_state.voters);
    Ok(format!("applied {applied}, voters {voters:?}, record {:?}\n", group.record("own")?))
}

pub(super) fn applied_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    let is_new = !case.join("EXPECTED").exists();
    if is_new {
        Engine::create(case.join("store"), &workload::create_options(rng))?;
    }
    let (engine, report) = Engine::open(case.join("store"), Options::default())?;
    ensure!(!report.is_alarm(), "the open reports: {report}");
    let (engine, conf) = (Arc::new(engine), ConfState::from(([4, rng.u64(5..)], [])));
    let group = Group::open(&engine, 1)?;
    if is_new {
        group.bootstrap(&conf, b"first state")?;
    } else {
        case::check(case, &describe_group(&group)?)?;
    }
    let (index, mut writer) = (group.last_index()? + 1, Writer::new(&engine));
    writer.hard_state(&group, &HardState { term: index, ..HardState::default() })?;
    writer.entries(&group, &[eraftpb::Entry { index, term: index, ..eraftpb::Entry::default() }])?;
    writer.commit(&group, index)?;
    writer.applied(&group, index, &conf)?;
    writer.put_record(&group, "own", workload::bytes(rng, 1..4))?;
    writer.submit()?.wait()?;
    case::expect(case, &[describe_group(&group)?])
}
