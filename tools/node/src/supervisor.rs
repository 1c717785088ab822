//! Opens the store, and keeps openraft running on it.
//!
//! openraft stops at its first storage error. After corruption or a full disk the store is still usable, so the node
//! repairs it and starts openraft again. After a failed or hanging write it is not, and the process exits.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use openraft::BasicNode;
use openraft::storage::RaftLogStorage;
use seawall_openraft::Intent;
use seawall_openraft::seawall::{Engine, Error, Options};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::guard::{self, Guard};
use crate::messages::Request;
use crate::network::{Network, Peer};
use crate::{Log, Node, Raft, Settings, Types};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
const SCRUB_BYTES: u64 = 1 << 20;
/// A snapshot is due once the log has this many bytes, and more than the map.
const SNAPSHOT_LOG_BYTES: usize = 64 << 20;

const REPLACE: &str = "move the directory aside, and start with --intent replacement";

pub(crate) fn open_store(settings: &Settings) -> anyhow::Result<seawall_openraft::Node> {
    let Settings { dir, intent, cluster, id, .. } = settings;
    let path = guard::path(settings)?;
    let guard = Guard::for_start(settings, &path)?;
    let start = |guard: Option<Guard>| {
        seawall_openraft::Node::start_with(dir, *intent, *cluster, id, |_, options| {
            options.witness = guard.map(Guard::witness);
            options.mark_when_idle = Some(Duration::from_millis(100));
        })
    };
    let started = match start(guard) {
        // A catch-up needs a quorum of the others.
        Err(Error::Corrupt { .. }) if settings.members.len() > 2 && *intent == Intent::Restart => {
            begin_catch_up(settings, guard, &path)?.and_then(|guard| start(Some(guard)))
        }
        started => started,
    };
    let (store, report) = started.map_err(|e| {
        let advice = match e {
            Error::RolledBack { .. } => format!("it is an old copy: {REPLACE} (keep the directory if `seawall restore` has just made it)"),
            Error::Corrupt { .. } => format!("it cannot be repaired: {REPLACE}"),
            Error::NotAStore { .. } => {
                "pass --intent new-cluster for a new node, or replacement for a lost store".into()
            }
            Error::StoreExists => format!(
                "check --dir, --id and --intent: leave out --intent if this is the node's current store, or else {REPLACE}"
            ),
            _ => "check --dir, --id, --cluster and --intent".into(),
        };
        anyhow::Error::new(e).context(format!("cannot open the store in {}; {advice}", dir.display()))
    })?;
    let current = Guard::of(store.engine());
    ensure!(
        guard.is_none_or(|guard| guard.store == current.store),
        "this store has been replaced since: {REPLACE}"
    );
    current.write(&path).with_context(|| format!("cannot write {}: change --guard-file", path.display()))?;
    report.lost.iter().for_each(|lost| tracing::warn!("recovery found corruption: {lost}"));
    store.engine().abandon_on_stall(settings.stall_timeout, |stalled| {
        // Other threads may be stuck on the disk too, so do not wait for them.
        tracing::error!(
            "the disk has not responded for {stalled:.1?}: exiting, so that another node can lead"
        );
        std::process::exit(1);
    })?;
    Ok(store)
}

/// Makes a store that may have lost a vote catch up like a replacement. Returns its new guard, or why it stays refused.
fn begin_catch_up(
    settings: &Settings,
    guard: Option<Guard>,
    path: &Path,
) -> anyhow::Result<Result<Guard, Error>> {
    let (witness, expect) = (guard.map(Guard::witness), Some((settings.cluster, settings.id)));
    let builder = Engine::builder().options(Options { witness, expect, ..Options::default() });
    let (engine, report) = match builder.catch_up_after_loss(true).open(&settings.dir) {
        Ok(opened) => opened,
        Err(e) => return Ok(Err(e)),
    };
    tracing::warn!("the store must catch up with its peers: {report}");
    let current = Guard::of(&engine);
    ensure!(
        guard.is_none_or(|guard| guard.store == current.store),
        "this store has been replaced since: {REPLACE}"
    );
    current.write(path).with_context(|| format!("cannot write {}: change --guard-file", path.display()))?;
    Ok(engine.close().map(|()| current))
}

pub(crate) async fn run<L: RaftLogStorage<Types>>(
    node: Arc<Node>,
    wrap_log: impl Fn(Log) -> L,
) -> anyhow::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    // Nothing needs to be flushed before an exit: whatever was acknowledged is durable.
    tokio::select! {
        failed = supervise(&node, wrap_log) => failed,
        failed = maintain(&node) => failed,
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    }
}

async fn supervise<L: RaftLogStorage<Types>>(
    node: &Arc<Node>,
    wrap_log: impl Fn(Log) -> L,
) -> anyhow::Result<()> {
    let config = Arc::new(node.settings.raft_config().validate()?);
    let others = node.settings.members.iter().filter(|(id, _)| *id != node.settings.id);
    let mut peers =
        others.map(|(id, address)| Peer { node: node.clone(), id: *id, address: address.clone() }).cycle();
    loop {
        let attempt = async {
            restore(node, peers.next()).await?;
            node.machine.load().await?;
            let (network, log) = (Network(node.clone()), wrap_log(node.log.clone()));
            let raft =
                Raft::new(node.settings.id, config.clone(), network, log, node.machine.clone()).await?;
            let stopped = operate(node, &raft).await;
            node.raft.send_replace(None);
            drop(raft.shutdown().await);
            stopped
        };
        let stopped = attempt.await;
        if let Some(cause) = node.store.engine().status().poison {
            bail!("the store has failed ({cause}): check the disk, and start the node again");
        } else if let Err(e) = stopped {
            tracing::warn!("Raft is not running: {e:#}");
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Lets a replacement catch up, and repairs corruption. Does nothing for a healthy store.
async fn restore(node: &Node, peer: Option<Peer>) -> anyhow::Result<()> {
    let (is_replacement, is_corrupt) = (node.log.rejoin_token()?.is_some(), !node.log.lost().is_empty());
    if !is_replacement && !is_corrupt {
        return Ok(());
    }
    let peer = peer.context("the store needs data from another node: list one in --members")?;
    let transport = |request| peer.carry(Request::Fetch, request);
    if let Err(e) = node.log.repair_from(transport).await {
        // The peer may never have had the corrupt entry. A newer snapshot replaces it.
        drop(peer.call::<()>(Request::TakeSnapshot).await);
        return Err(e).context(format!("cannot repair from {}", peer.address));
    }
    node.log.rejoin(transport).await.with_context(|| format!("cannot catch up from {}", peer.address))?;
    metrics::counter!(if is_replacement { "completed_replacements" } else { "completed_repairs" })
        .increment(1);
    tracing::info!(
        "{} from {}",
        if is_replacement { "caught up" } else { "repaired the store" },
        peer.address
    );
    Ok(())
}

/// Serves with a running openraft, until that stops or corruption is found.
async fn operate(node: &Node, raft: &Raft) -> anyhow::Result<()> {
    let Settings { id, members, join, .. } = &node.settings;
    // Every founding member writes the same first entry. This comes before any peer is served.
    if !join && members.iter().any(|(member, _)| member == id) && !raft.is_initialized().await? {
        let members = members.iter().map(|(id, address)| (*id, BasicNode::new(address)));
        raft.initialize(members.collect::<std::collections::BTreeMap<_, _>>()).await?;
    }
    let mut compacted_at = None;
    compact_if_due(node, raft, &mut compacted_at).await?;
    node.raft.send_replace(Some(raft.clone()));
    tracing::info!("node {id:x} serves clients on {}", node.settings.listen_client);
    loop {
        sleep(CHECK_INTERVAL).await;
        node.observe(|raft| raft.running_state.clone()).transpose()?;
        node.observe(|raft| node.telemetry.note_raft(raft));
        if let Some(lost) = node.log.lost().first() {
            bail!("{lost}");
        }
        compact_if_due(node, raft, &mut compacted_at).await?;
    }
}

/// openraft takes snapshots by the number of entries. This adds those for a log that is large, or a disk that is nearly
/// full. `compacted_at` is the last applied index for which one was requested.
async fn compact_if_due(node: &Node, raft: &Raft, compacted_at: &mut Option<u64>) -> anyhow::Result<()> {
    let (applied, is_large) = {
        let state = node.machine.state();
        (
            state.meta.last_log_id.map(|id| id.index),
            state.log_bytes > SNAPSHOT_LOG_BYTES.max(state.map.bytes()),
        )
    };
    if is_large || node.store.is_low_on_space() {
        if std::mem::replace(compacted_at, applied) != applied {
            raft.trigger().snapshot().await?;
        }
        // This purges only what the last finished snapshot covers.
        raft.trigger().purge_log(u64::MAX).await?;
    }
    Ok(())
}

/// Scrubs the log, so that corruption is found while peers can still repair it, and updates the rollback guard.
async fn maintain(node: &Node) -> anyhow::Result<()> {
    let (path, mut written) = (guard::path(&node.settings)?, None);
    loop {
        sleep(MAINTENANCE_INTERVAL).await;
        node.telemetry.upkeep();
        let (engine, path) = (node.store.engine().clone(), path.clone());
        let round = move || {
            if let Err(e) = engine.scrub(SCRUB_BYTES) {
                tracing::warn!("the scrub failed: {e}");
            }
            let guard = Guard::of(&engine);
            let result = if written == Some(guard) { Ok(()) } else { guard.write(&path) };
            result
                .inspect_err(|e| tracing::warn!("cannot update {}: {e}", path.display()))
                .ok()
                .map(|()| guard)
        };
        written = spawn_blocking(round).await?;
    }
}
