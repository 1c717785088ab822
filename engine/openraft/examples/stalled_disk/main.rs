//! Three nodes of openraft 0.10, a process each. While a client writes, the leader's disk stops answering: another node
//! leads, and nothing that was acknowledged is lost.
//!
//! `cargo run --release -p seawall-openraft --features v0_10 --example stalled_disk`

#[cfg(target_os = "linux")]
mod cluster;

#[cfg(target_os = "linux")]
fn main() -> anyhow::Result<()> {
    cluster::run()
}

#[cfg(not(target_os = "linux"))]
fn main() {
    println!("SKIPPED 1 step: a disk that stalls needs Linux and FUSE");
}
