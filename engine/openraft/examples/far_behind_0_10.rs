//! A follower of openraft 0.10 catches up through a large snapshot, and is killed twice on the way.
//! The code is in `crashcheck/testkit/src/cluster`.
//!
//! `cargo run --release -p seawall-openraft --features v0_10 --example far_behind_0_10 -- ENTRIES MIB`

use seawall_testkit::cluster;

fn main() -> anyhow::Result<()> {
    cluster::far_behind(cluster::V0_10)
}
