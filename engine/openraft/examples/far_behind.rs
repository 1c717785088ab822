//! A follower of openraft 0.9 catches up through a large snapshot, and is killed twice on the way.
//! The code is in `../cluster/src`.
//!
//! `cargo run --release -p seawall-openraft --example far_behind -- ENTRIES MIB`

fn main() -> anyhow::Result<()> {
    seawall_openraft_cluster::far_behind(seawall_openraft_cluster::V0_9)
}
