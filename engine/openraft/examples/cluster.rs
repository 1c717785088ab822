//! Three nodes of openraft 0.9 in one process: elect, write, snapshot, restart all of them, read; lose a disk.
//! The code is in `../cluster/src`.
//!
//! `cargo run --release -p seawall-openraft --example cluster`

fn main() -> anyhow::Result<()> {
    seawall_openraft_cluster::cluster(seawall_openraft_cluster::V0_9)
}
