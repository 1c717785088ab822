//! Three nodes of openraft 0.10 in one process: elect, write, snapshot, restart all of them, read; lose a disk.
//! The code is in `../cluster/src`.
//!
//! `cargo run --release -p seawall-openraft --features v0_10 --example cluster_0_10`

fn main() -> anyhow::Result<()> {
    seawall_openraft_cluster::cluster(seawall_openraft_cluster::V0_10)
}
