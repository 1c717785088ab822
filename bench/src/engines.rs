//! The engines that can be compared, and which executable serves them.
//!
//! I own the table. I do not know how an engine is driven.

use anyhow::Context;
use seawall_bench::workload::{Shape, Workload};

/// An engine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Engine {
    pub(crate) name: &'static str,
    /// The feature that the package of peers must have for it, if only the empty one; `None` if it is compiled into this
    /// executable.
    pub(crate) peer: Option<&'static str>,
}

/// The raw limit, by which ratios divide.
pub(crate) const RAW: &str = "raw";
/// The same for a file that grows.
pub(crate) const GROWING: &str = "raw-growing";

/// Every engine.
pub(crate) const ENGINES: &[Engine] = &[
    Engine { name: RAW, peer: None },
    Engine { name: "raw-8", peer: None },
    Engine { name: "seawall", peer: None },
    Engine { name: "seawall-512", peer: None },
    Engine { name: "seawall-batched", peer: None },
    Engine { name: "raft-engine", peer: Some("") },
    Engine { name: "okaywal", peer: Some("") },
    Engine { name: "wal-db", peer: Some("more") },
    Engine { name: "raft-log", peer: Some("more") },
    Engine { name: "walrus", peer: Some("more") },
    Engine { name: "sqlite", peer: Some("more") },
    Engine { name: "lmdb", peer: Some("more") },
    Engine { name: "redb", peer: Some("more") },
    Engine { name: "fjall", peer: Some("more") },
    Engine { name: "sled", peer: Some("more") },
    Engine { name: "rocksdb", peer: Some(HEAVY) },
    Engine { name: "seawall-full-size", peer: None },
    Engine { name: GROWING, peer: None },
];

/// The feature that takes ten minutes to build and needs libclang.
pub(crate) const HEAVY: &str = "rocksdb";

impl Engine {
    /// Whether the engine has something to say on a workload: several syncs in flight need several
    /// callers or a deep queue, a host that batches a deep queue.
    pub(crate) fn takes(&self, workload: &Workload) -> bool {
        match (self.name, workload.shape) {
            ("raw-8", shape) => shape != Shape::Callers(1),
            ("seawall-batched", shape) => matches!(shape, Shape::Deep(_)),
            _ => true,
        }
    }
}

/// The engines of these names, which must be among those that `may` be measured.
pub(crate) fn named(names: &[String], may: fn(&&Engine) -> bool) -> anyhow::Result<Vec<Engine>> {
    let find = |name: &String| {
        let all: Vec<&str> = ENGINES.iter().filter(may).map(|e| e.name).collect();
        let found = ENGINES.iter().filter(may).find(|e| e.name == name);
        found.copied().with_context(|| format!("no engine {name:?}; there are {}", all.join(", ")))
    };
    names.iter().map(find).collect()
}
