//! The key-value cluster that the examples of `seawall-openraft` run.
//!
//! Only `v0_9`, `v0_10` and `node` name openraft's types. Everything else reaches a node through [`Peer`], so each
//! version of openraft is instantiated once for all examples.

mod far_behind;
mod machine;
mod network;
mod node;
mod power;
mod replace;
mod restart;
mod v0_10;
mod v0_9;

use std::sync::Arc;

use anyhow::Result;
use futures_util::future::BoxFuture;
use seawall_openraft::Node;

pub use machine::Set;
pub use network::{Call, Network, Peer, Progress, Server};

type Task<T> = BoxFuture<'static, Result<T>>;

/// A version of openraft.
#[derive(Clone, Copy)]
pub struct Version {
    /// Starts a Raft node.
    pub start: fn(Setup) -> Task<Arc<dyn Server>>,
    /// Lets a replacement store catch up with the leader.
    catch_up: fn(Node, Peer) -> Task<()>,
}

// These are statics because a constant's functions would be compiled again in each example.
/// openraft 0.9.
pub static V0_9: Version = v0_9::VERSION;
/// openraft 0.10.
pub static V0_10: Version = v0_10::VERSION;

/// The ids of the nodes.
pub const ALL: [u64; 3] = [1, 2, 3];
/// The number of the only Raft group.
const GROUP: u64 = 1;

/// What a node is started with. Its Raft id is the store's node id.
pub struct Setup {
    /// The open store.
    pub store: Node,
    /// The routes to the other nodes.
    pub network: Network,
    /// The heartbeat interval, and the minimum and maximum election timeout, in milliseconds.
    pub timeouts: [u64; 3],
    /// Whether elections and snapshots happen only on request.
    pub manual: bool,
    /// How many MiB are added to each snapshot.
    pub padding_mib: u64,
}

fn block_on(scenario: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build()?.block_on(scenario)
}

/// The `cluster` examples. With the arguments `ROLE DIR`, it plays a role in a power-loss test instead.
pub fn cluster(version: Version) -> Result<()> {
    block_on(async {
        if let [role, dir] = &std::env::args().skip(1).collect::<Vec<_>>()[..] {
            return power::run(version, role, dir.as_ref()).await;
        }
        restart::run(version).await?;
        replace::run(version).await
    })
}

/// The `far_behind` examples.
pub fn far_behind(version: Version) -> Result<()> {
    block_on(far_behind::run(version))
}
