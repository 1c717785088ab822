//! The command-line settings of one node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::{NonZeroU16, ParseIntError};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use openraft::BasicNode;
use seawall_openraft::Intent;
use tokio::net::TcpListener;

pub(crate) const DEFAULT_CLUSTER: u64 = 1;
/// Stands for the id of a cluster or a member that must be learnt from the seeds.
pub(crate) const UNKNOWN: u64 = u64::MAX;
const UNKNOWN_TEXT: &str = "18446744073709551615";
const DEFAULT_QUOTA_BYTES: usize = 1 << 30;
const MIN_SECRET_BYTES: usize = 16;

/// The settings of one node.
#[derive(Clone, Debug, clap::Args)]
pub struct Settings {
    /// This node's id, in hexadecimal as etcdctl prints it
    #[arg(long, value_parser = parse_id)]
    pub id: u64,
    /// The cluster's id, which the store and all peers must have too. With --intent auto, the default is theirs
    #[arg(long, default_value_t = DEFAULT_CLUSTER, default_value_if("intent", "auto", UNKNOWN_TEXT))]
    pub cluster: u64,
    /// The directory of the store
    #[arg(long)]
    pub dir: PathBuf,
    /// Use auto at every start. The others state what the node is: new-cluster (its first start), restart, or replacement (it has lost its store)
    #[arg(long, default_value = "restart")]
    pub intent: Intent,
    /// The first members, or any current ones to catch up from, as HOST:PORT,... or ID=HOST:PORT,...
    #[arg(long, required = true, value_delimiter = ',', value_parser = parse_seed)]
    pub members: Vec<(u64, String)>,
    /// Wait to be contacted by an existing cluster, after `etcdctl member add` or `found`, instead of founding one
    #[arg(long)]
    pub join: bool,
    /// The address for clients, and for /metrics
    #[arg(long, default_value = "127.0.0.1:2379")]
    pub listen_client: SocketAddr,
    /// The address for peers
    #[arg(long, default_value = "127.0.0.1:2380")]
    pub listen_peer: SocketAddr,
    /// A file with the secret that all peers share. Required to listen on anything but loopback
    #[arg(long)]
    pub secret_file: Option<PathBuf>,
    /// Where to record the store's progress, to detect a restored backup. Keep it out of backups [default: DIR.guard]
    #[arg(long)]
    pub guard_file: Option<PathBuf>,
    /// Exit if a write to the disk takes this long
    #[arg(long, default_value = "5s", value_parser = humantime::parse_duration)]
    pub stall_timeout: Duration,
    /// The interval between heartbeats in milliseconds. A follower starts an election after 15 to 20 silent intervals
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    pub heartbeat_ms: u64,
    /// Take a snapshot after this many log entries, and keep a tenth as many behind it
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub snapshot_entries: u64,
    /// Refuse puts once keys and values take this many bytes. The default is lowered to a quarter of a small disk
    #[arg(long, default_value_t = DEFAULT_QUOTA_BYTES)]
    pub quota_bytes: usize,
}

pub(crate) fn parse_id(text: &str) -> Result<u64, ParseIntError> {
    u64::from_str_radix(text, 16)
}

pub(crate) fn parse_member(text: &str) -> anyhow::Result<(u64, String)> {
    let (id, address) = text.split_once('=').context("expected ID=HOST:PORT")?;
    Ok((parse_id(id)?, address.to_owned()))
}

fn parse_seed(text: &str) -> anyhow::Result<(u64, String)> {
    if text.contains('=') {
        return parse_member(text);
    }
    ensure!(is_address(text), "expected HOST:PORT or ID=HOST:PORT");
    Ok((UNKNOWN, text.to_owned()))
}

/// Whether this has the form `HOST:PORT`.
pub(crate) fn is_address(text: &str) -> bool {
    let is_valid = |(host, port): (&str, &str)| {
        (1..300).contains(&host.len()) && !host.contains('/') && port.parse::<NonZeroU16>().is_ok()
    };
    text.rsplit_once(':').is_some_and(is_valid)
}

/// The default guard file of a store.
pub(crate) fn guard_of(dir: &Path) -> std::io::Result<PathBuf> {
    // Collecting the components drops a trailing slash.
    let mut path = std::path::absolute(dir)?.components().collect::<PathBuf>().into_os_string();
    path.push(".guard");
    Ok(path.into())
}

pub(crate) fn nodes(members: &[(u64, String)]) -> BTreeMap<u64, BasicNode> {
    members.iter().map(|(id, address)| (*id, BasicNode::new(address))).collect()
}

impl Settings {
    pub(crate) fn nodes(&self) -> BTreeMap<u64, BasicNode> {
        nodes(&self.members)
    }

    /// A supervisor whose seeds lack its own node begins no cluster.
    pub(crate) fn seeds(&self) -> BTreeMap<u64, BasicNode> {
        let mut seeds = self.nodes();
        if self.join && self.intent == Intent::Auto {
            seeds.remove(&self.id);
        }
        seeds
    }

    /// Scattered deletions change every chunk of a snapshot. So they free space only if the disk holds two snapshots and the log.
    pub(crate) fn quota_on_disk(&self) -> anyhow::Result<usize> {
        let disk = nix::sys::statvfs::statvfs(&self.dir)?;
        Ok(quota(self.quota_bytes, u128::from(disk.blocks()) * u128::from(disk.fragment_size())))
    }

    /// The shared secret, which is empty for a cluster on loopback that has none.
    pub(crate) fn secret(&self) -> anyhow::Result<Vec<u8>> {
        let Some(path) = &self.secret_file else {
            for address in [self.listen_client, self.listen_peer] {
                ensure!(
                    address.ip().is_loopback(),
                    "{address} is not a loopback address: pass --secret-file"
                );
            }
            return Ok(Vec::new());
        };
        let secret = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
        let secret = secret.trim_ascii();
        ensure!(
            secret.len() >= MIN_SECRET_BYTES,
            "put at least {MIN_SECRET_BYTES} bytes into {}",
            path.display()
        );
        Ok(secret.to_vec())
    }

    /// The listeners for clients and for peers.
    pub(crate) async fn listen(&self) -> anyhow::Result<(TcpListener, TcpListener)> {
        let bind = async |address: SocketAddr, flag: &str| {
            TcpListener::bind(address)
                .await
                .with_context(|| format!("cannot listen on {address}: change {flag}"))
        };
        Ok((
            bind(self.listen_client, "--listen-client").await?,
            bind(self.listen_peer, "--listen-peer").await?,
        ))
    }

    pub(crate) fn raft_config(&self) -> openraft::Config {
        openraft::Config {
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: 5 * self.heartbeat_ms,
            election_timeout_max: 10 * self.heartbeat_ms,
            enable_pre_vote: Some(true),
            // A leader that cannot hear its followers pauses its heartbeats, so that they can elect another.
            quorum_loss_probe_interval: Some(30 * self.heartbeat_ms),
            // By default, a node that is back waits up to a second for the leader's next attempt.
            backoff: Some(format!("{0}ms ..{0}ms", self.heartbeat_ms.min(1000))),
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(self.snapshot_entries),
            max_in_snapshot_log_to_keep: self.snapshot_entries / 10,
            install_snapshot_timeout: 600_000,
            // A replacement has every committed entry before it starts, but may lack others that it once acknowledged.
            allow_log_reversion: Some(true),
            ..openraft::Config::default()
        }
    }
}

fn quota(given: usize, disk_bytes: u128) -> usize {
    match usize::try_from(disk_bytes / 4) {
        // Some file systems report no size.
        Ok(share) if share > 0 && given == DEFAULT_QUOTA_BYTES => share.min(given),
        _ => given,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_quota_shrinks_to_a_quarter_of_the_disk() {
        assert_eq!(quota(DEFAULT_QUOTA_BYTES, 64 << 20), 16 << 20);
        assert_eq!(quota(DEFAULT_QUOTA_BYTES, 1 << 40), DEFAULT_QUOTA_BYTES);
        assert_eq!(quota(DEFAULT_QUOTA_BYTES, 0), DEFAULT_QUOTA_BYTES);
        assert_eq!(quota(60 << 20, 64 << 20), 60 << 20);
    }
}
