//! Three nodes of openraft 0.9 in one process: elect, write, snapshot, restart all of them, read; lose a disk.
//! The code is in `crashcheck/testkit/src/cluster`.
//!
//! `cargo run --release -p seawall-openraft --example cluster`

use seawall_testkit::cluster;

fn main() -> anyhow::Result<()> {
    cluster::cluster(cluster::V0_9)
}
