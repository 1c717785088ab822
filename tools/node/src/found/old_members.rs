//! Asks whether the old cluster still serves. Its members may only have been cut off, and two clusters would then take writes.
//!
//! The newest membership in the sources has their addresses. Every release answers these requests.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use futures_util::future::join_all;
use openraft::BasicNode;
use seawall_openraft::seawall::{MembershipSource, Store};
use tokio::time::timeout;

use super::FoundSettings;
use crate::messages::Request;
use crate::wire::{Connection, Peers};
use crate::{Log, consensus};

/// How a handshake's reply starts if the cluster and the node are right, but the secret is not. The protocol has no code for it.
const WRONG_SECRET: &str = "the secrets differ";
/// A busy member may miss the deadline of a handshake.
const ATTEMPTS: usize = 3;
const REPLY_TIMEOUT: Duration = consensus::TIMEOUT.saturating_add(Duration::from_secs(2));
const ADVICE: &str = "If that cluster has a quorum, replace its lost nodes instead. Otherwise stop these members, and add their \
                      directories to --from. To make a separate copy of a cluster, pass --ignore-old-members";

/// A member of the old cluster that has answered.
struct Running {
    name: String,
    /// `None` if it has another secret.
    connection: Option<Connection>,
}

/// Fails if the old cluster serves, or may. A dry run only warns.
pub(super) async fn check(settings: &FoundSettings, cluster: u64) -> anyhow::Result<()> {
    let Some(voters) = newest_voters(&settings.from) else {
        println!("warning: the addresses of the old members cannot be read; make sure that they are stopped");
        return Ok(());
    };
    let read =
        |path: &PathBuf| std::fs::read(path).with_context(|| format!("cannot read {}", path.display()));
    let secret = settings.secret_file.as_ref().map(read).transpose()?.unwrap_or_default();
    let peers = Peers::new(cluster, 0, secret.trim_ascii());
    let answers = join_all(voters.iter().map(|(id, node)| call(&peers, *id, &node.addr))).await;
    let running: Vec<_> = answers.into_iter().flatten().collect();
    if running.is_empty() {
        println!("no member of the old cluster answers");
        return Ok(());
    }
    let names = running.iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(",");
    if !settings.dry_run
        && let Some(why) = may_serve(running, voters.len()).await
    {
        bail!("nothing was written: cluster {cluster} still runs at {names}, {why}. {ADVICE}");
    }
    println!(
        "warning: cluster {cluster} still runs at {names}; stop these members, which may have later writes"
    );
    Ok(())
}

fn newest_voters(dirs: &[PathBuf]) -> Option<BTreeMap<u64, BasicNode>> {
    let mut stored: Vec<_> =
        dirs.iter().flat_map(|dir| Store::memberships(dir).unwrap_or_default()).collect();
    // A snapshot is stored under the index that follows it.
    stored.sort_by_key(|it| (it.id.term, it.id.index, it.source == MembershipSource::Entry));
    stored.iter().rev().find_map(|it| Log::voters_in(it).ok())
}

async fn call(peers: &Peers, id: u64, address: &str) -> Option<Running> {
    for _ in 0..ATTEMPTS {
        let connection = match peers.connect(id, address).await {
            Ok(connection) => Some(connection),
            Err(refusal) if refusal.to_string().starts_with(WRONG_SECRET) => None,
            Err(e) if e.kind() == io::ErrorKind::TimedOut => continue,
            Err(_) => break,
        };
        return Some(Running { name: format!("{id:x}={address}"), connection });
    }
    None
}

/// Why the cluster may serve, or `None` if all that run have answered that they cannot.
async fn may_serve(running: Vec<Running>, voters: usize) -> Option<&'static str> {
    if 2 * running.len() > voters {
        return Some("which is a majority");
    }
    // They may have a quorum with members that are newer than the sources, or that cannot be reached from here.
    let Some(connections) = running.into_iter().map(|it| it.connection).collect::<Option<Vec<_>>>() else {
        return Some("and cannot be asked whether it serves without its --secret-file");
    };
    join_all(connections.into_iter().map(can_commit)).await.into_iter().find_map(|answer| match answer {
        Ok(false) => None,
        Ok(true) => Some("and serves"),
        Err(_) => Some("and has not answered whether it serves"),
    })
}

/// This is the only request that a follower passes on to its leader. It commits an entry that changes no key.
async fn can_commit(mut connection: Connection) -> io::Result<bool> {
    connection.send(&Request::TakeSnapshot).await?;
    let reply: Result<Bytes, String> = timeout(REPLY_TIMEOUT, connection.receive()).await??;
    Ok(reply.is_ok())
}
