//! Databases and further logs. All but LMDB need the feature `more`.
//!
//! Databases store one row per entry, keyed by group and index. Logs without groups get one stream for all groups.
//! Engines without group commit are wrapped in [`Grouped`].

#[cfg(feature = "more")]
mod fjall;
mod heed;
#[cfg(feature = "more")]
mod raft_log;
#[cfg(feature = "more")]
mod redb;
#[cfg(feature = "more")]
mod rusqlite;
#[cfg(feature = "more")]
mod sled;
#[cfg(feature = "more")]
mod wal_db;
#[cfg(feature = "more")]
mod walrus;

use std::path::Path;
use std::sync::Arc;

use seawall_bench::grouped::Grouped;
use seawall_bench::subject::Subject;

/// Opens an engine in a directory.
pub(crate) fn open(engine: &str, dir: &Path) -> anyhow::Result<Arc<dyn Subject>> {
    Ok(match engine {
        #[cfg(feature = "more")]
        "fjall" => Arc::new(fjall::Peer::open(dir)?),
        "lmdb" => Arc::new(Grouped::new(heed::Peer::open(dir)?)),
        #[cfg(feature = "more")]
        "raft-log" => Arc::new(raft_log::Peer::open(dir, None)?),
        #[cfg(feature = "more")]
        "raft-log-tuned" => Arc::new(raft_log::Peer::open(dir, Some(raft_log::SHORT_DELAY))?),
        #[cfg(feature = "more")]
        "redb" => Arc::new(Grouped::new(redb::Peer::open(dir)?)),
        #[cfg(feature = "more")]
        "sqlite" => Arc::new(Grouped::new(rusqlite::Peer::open(dir)?)),
        #[cfg(feature = "more")]
        "sled" => Arc::new(sled::Peer::open(dir)?),
        #[cfg(feature = "more")]
        "wal-db" => Arc::new(wal_db::Peer::open(dir)?),
        #[cfg(feature = "more")]
        "walrus" => Arc::new(walrus::Peer::open()?),
        _ => anyhow::bail!("no engine {engine:?}"),
    })
}
