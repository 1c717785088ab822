//! A follower of openraft 0.9 catches up through a large snapshot, and is killed twice on the way.
//! The code is in `crashcheck/testkit/src/cluster`.
//!
//! `cargo run --release -p seawall-openraft --example far_behind -- ENTRIES MIB`

use seawall_testkit::cluster;

fn main() -> anyhow::Result<()> {
    cluster::far_behind(cluster::V0_9)
}
