//! Three nodes of openraft 0.10 in one process: elect, write, snapshot, restart all of them, read; lose a disk.
//!
//! `cargo run --release -p seawall-openraft --features v0_10 --example cluster_0_10`

mod machine;
#[path = "../cluster/replace.rs"]
mod replace;
#[path = "../cluster/walk.rs"]
mod walk;
mod wire;

use machine::{Machine, Set, Types};
use openraft_0_10 as openraft;
use seawall_openraft::v0_10::{Log, Snapshots};
use wire::Wire;

type Raft = openraft::Raft<Types, Machine>;
/// In one process a node's own handle answers for it.
type Peer = Raft;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    walk::run().await?;
    replace::run().await
}
