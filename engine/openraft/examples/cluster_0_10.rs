//! Three nodes of openraft 0.10 in one process: elect, write, snapshot, restart all of them, read; lose a disk.
//! The code is in `crashcheck/testkit/src/cluster`.
//!
//! `cargo run --release -p seawall-openraft --features v0_10 --example cluster_0_10`

use seawall_testkit::cluster;

fn main() -> anyhow::Result<()> {
    cluster::cluster(cluster::V0_10)
}
