//! The child process that hosts other projects' engines for `seawall-bench` (see `seawall_bench::role`).

mod more;
mod okaywal;
mod raft_engine;
#[cfg(feature = "rocksdb")]
mod rocksdb;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use seawall_bench::role::Role;
use seawall_bench::subject::Subject;

/// Measures the peers of seawall.
#[derive(Parser)]
struct Cli {
    #[command(subcommand)]
    role: Role,
}

fn open(engine: &str, dir: &Path, _groups: u64) -> anyhow::Result<Arc<dyn Subject>> {
    Ok(match engine {
        "raft-engine" => Arc::new(raft_engine::Peer::open(dir)?),
        "raft-engine-tuned" => Arc::new(raft_engine::Peer::tuned(dir)?),
        "raft-engine-uncompressed" => Arc::new(raft_engine::Peer::uncompressed(dir)?),
        "okaywal" => Arc::new(okaywal::Peer::open(dir)?),
        "okaywal-tuned" => Arc::new(okaywal::Peer::tuned(dir)?),
        #[cfg(feature = "rocksdb")]
        "rocksdb" => Arc::new(rocksdb::Peer::open(dir)?),
        _ => more::open(engine, dir)?,
    })
}

fn main() -> ExitCode {
    seawall_bench::end("seawall-bench-peers", Cli::parse().role.run(open))
}
