//! The engines that only the full comparison includes.
//!
//! Databases store one row per entry, keyed by group and index. Logs without groups get one stream for all groups.
//! Engines without group commit are wrapped in [`Grouped`].

mod fjall;
mod heed;
mod raft_log;
mod redb;
mod rusqlite;
mod sled;
mod wal_db;
mod walrus;

use std::path::Path;
use std::sync::Arc;

use seawall_bench::grouped::Grouped;
use seawall_bench::subject::Subject;

/// Opens an engine in a directory.
pub(crate) fn open(engine: &str, dir: &Path) -> anyhow::Result<Arc<dyn Subject>> {
    Ok(match engine {
        "fjall" => Arc::new(fjall::Peer::open(dir)?),
        "lmdb" => Arc::new(Grouped::new(heed::Peer::open(dir)?)),
        "raft-log" => Arc::new(raft_log::Peer::open(dir)?),
        "redb" => Arc::new(Grouped::new(redb::Peer::open(dir)?)),
        "sqlite" => Arc::new(Grouped::new(rusqlite::Peer::open(dir)?)),
        "sled" => Arc::new(sled::Peer::open(dir)?),
        "wal-db" => Arc::new(wal_db::Peer::open(dir)?),
        "walrus" => Arc::new(walrus::Peer::open()?),
        _ => anyhow::bail!("no engine {engine:?}"),
    })
}
