//! Opens the store, and runs openraft under the adapter's supervisor, which handles every storage fault.

use std::sync::Arc;
use std::time::Duration;

use openraft::BasicNode;
use openraft::storage::RaftLogStorage;
use seawall_openraft::Intent;
use seawall_openraft::seawall::{Engine, Error};

use crate::messages::Request;
use crate::network::{Network, Peer};
use crate::{Log, Node, Raft, Settings, Types};

const REPLACE: &str = "move the directory aside, and start with --intent replacement";

pub(crate) fn open(settings: &Settings) -> anyhow::Result<seawall_openraft::Node> {
    let Settings { dir, intent, cluster, id, members, .. } = settings;
    // A catch-up needs a quorum of the others.
    let may_catch_up = members.len() > 2 && *intent == Intent::Restart;
    let builder = Engine::builder().guard_file(settings.guard_path()?).catch_up_after_loss(may_catch_up);
    let started = seawall_openraft::Node::start_from(&builder, dir, *intent, *cluster, id, |_, options| {
        options.mark_when_idle = Some(Duration::from_millis(100));
    });
    let (store, report) = started.map_err(|e| {
        let advice = match e {
            Error::RolledBack { .. } => format!("it is an old copy: {REPLACE}"),
            Error::Corrupt { .. } | Error::Guard { .. } => format!("if it is lost or unusable, {REPLACE}"),
            Error::NotAStore { .. } => "pass --intent new-cluster for a new node, or replacement for a lost store".into(),
            Error::StoreExists => format!("check --dir, --id and --intent: leave out --intent for the node's current store, or else {REPLACE}"),
            _ => "check --dir, --id, --cluster, --intent and --guard-file".into(),
        };
        anyhow::Error::new(e).context(format!("cannot open the store in {}; {advice}", dir.display()))
    })?;
    report.lost.iter().for_each(|lost| tracing::warn!("recovery found corruption: {lost}"));
    Ok(store)
}

/// Returns only with a permanent error.
pub(crate) async fn run<L: RaftLogStorage<Types>>(
    node: &Arc<Node>,
    wrap_log: impl Fn(Log) -> L,
) -> anyhow::Result<()> {
    let Settings { id, join, stall_timeout, listen_client, .. } = &node.settings;
    node.supervisor.on_stall(*stall_timeout, |stalled| {
        tracing::error!(
            "the disk has not responded for {stalled:.1?}: exiting, so that another node can lead"
        );
        std::process::exit(1);
    })?;
    let start = |config| async {
        node.machine.load().await?;
        let raft =
            Raft::new(*id, config, Network(node.clone()), wrap_log(node.log.clone()), node.machine.clone())
                .await?;
        // Every founding member writes the same first entry. This comes before any peer is served.
        let (members, is_late) = (node.settings.nodes(), node.supervisor.status().has_found_cluster);
        if !join && !is_late && members.contains_key(id) && !raft.is_initialized().await? {
            raft.initialize(members).await?;
        }
        tracing::info!("node {id:x} serves clients on {listen_client}");
        anyhow::Ok(raft)
    };
    let call = |id, BasicNode { addr }, request| async move {
        Peer { node: node.clone(), id, address: addr }.carry(Request::Fetch, request).await
    };
    Ok(node.supervisor.clone().run(node.settings.raft_config().validate()?, start, call).await?)
}
