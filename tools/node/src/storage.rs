//! Opens the store, and runs openraft under the adapter's supervisor, which handles every storage fault.

use std::sync::Arc;
use std::time::Duration;

use openraft::BasicNode;
use openraft::storage::RaftLogStorage;
use seawall_openraft::Intent;
use seawall_openraft::seawall::{Engine, Error, GroupId};

use crate::messages::Request;
use crate::network::{Network, Peer};
use crate::settings::UNKNOWN;
use crate::{GROUP, Log, Node, Raft, Settings, Types};

/// The cluster id of the store. An open that expects another reads only that.
pub(crate) fn stored_cluster(settings: &Settings) -> anyhow::Result<Option<u64>> {
    let Settings { dir, id, .. } = settings;
    match seawall_openraft::Node::start_from(&Engine::builder(), dir, Intent::Restart, UNKNOWN, id, |_, _| ())
    {
        Ok(_) => Ok(Some(UNKNOWN)),
        Err(Error::WrongIdentity { found, .. }) => Ok(Some(found.cluster)),
        Err(Error::NotAStore { .. } | Error::CreationIncomplete) => Ok(None),
        Err(e) => Err(explain(e, settings)),
    }
}

/// Whether a leader has written to the store.
pub(crate) fn has_data(store: &seawall_openraft::Node) -> bool {
    store.engine().group(GroupId(GROUP)).is_ok_and(|log| log.last.index.0 > 1)
}

/// Whether the store has only ever waited for a cluster.
pub(crate) fn is_blank(store: &seawall_openraft::Node) -> bool {
    let engine = store.engine();
    engine.groups().is_empty()
        || engine.group(GroupId(GROUP)).is_ok_and(|log| log.recovering && log.last.index.0 == 0)
}

pub(crate) fn open(settings: &Settings) -> anyhow::Result<seawall_openraft::Node> {
    let Settings { dir, intent, cluster, id, members, guard_file, .. } = settings;
    // A catch-up needs a quorum of the others.
    let may_catch_up = members.len() > 2 && matches!(intent, Intent::Restart | Intent::Auto);
    let mut builder = Engine::builder().supervised().catch_up_after_loss(may_catch_up);
    if let Some(path) = guard_file {
        builder = builder.guard_file(path);
    }
    let started = seawall_openraft::Node::start_from(&builder, dir, *intent, *cluster, id, |_, options| {
        options.mark_when_idle = Some(Duration::from_millis(100));
    });
    let (store, report) = started.map_err(|e| explain(e, settings))?;
    report.lost.iter().for_each(|lost| tracing::warn!("recovery found corruption: {lost}"));
    Ok(store)
}

fn explain(error: Error, Settings { dir, intent, .. }: &Settings) -> anyhow::Error {
    let anew = if *intent == Intent::Auto { "auto" } else { "replacement" };
    let advice = match error {
        Error::RolledBack { .. } => {
            "it is an old copy: start with --intent auto, which lets it catch up".into()
        }
        Error::Corrupt { .. } | Error::Damaged { .. } | Error::Guard { .. } => {
            format!("if it is lost or unusable, move the directory aside, and start with --intent {anew}")
        }
        Error::NotAStore { .. } => {
            "check --dir and its volume. For a new node or a lost store, pass --intent auto".into()
        }
        Error::WrongIdentity { .. } => {
            "check --dir, --id and --cluster. If a start with wrong ids has created it, move it aside".into()
        }
        Error::StoreExists => {
            "check --dir, --id and --intent: pass --intent auto, or leave out --intent".into()
        }
        _ => "check --dir, --id, --cluster, --intent and --guard-file".into(),
    };
    anyhow::Error::new(error).context(format!("cannot open the store in {}; {advice}", dir.display()))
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
    let caller = node.clone();
    let call = move |id, BasicNode { addr }, request| {
        let peer = Peer { node: caller.clone(), id, address: addr };
        async move { peer.carry(Request::Fetch, request).await }
    };
    let start = |config| async {
        node.machine.clear();
        let wrapped = node.supervisor.wrap(Network(node.clone()), node.machine.clone(), call.clone());
        let (log, network, machine) = wrapped.await?;
        let raft = Raft::new(*id, config, network, wrap_log(log), machine).await?;
        // Every founding member writes the same first entry. This comes before any peer is served.
        let _beginning = node.beginning.lock().await;
        let (members, is_late) = (node.settings.nodes(), node.supervisor.status().has_found_cluster);
        if !join && !is_late && members.contains_key(id) && !raft.is_initialized().await? {
            raft.initialize(members).await?;
        }
        tracing::info!("node {id:x} serves clients on {listen_client}");
        anyhow::Ok(raft)
    };
    Ok(node.supervisor.clone().run(node.settings.raft_config().validate()?, start, call.clone()).await?)
}
