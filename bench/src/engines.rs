//! The engines that can be compared, and which executable serves them.
//!
//! I own the table. I do not know how an engine is driven.

use anyhow::Context;
use seawall_bench::version;
use seawall_bench::workload::{Shape, Workload};

/// An engine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Engine {
    pub(crate) name: &'static str,
    /// The feature that the package of peers must have for it, if only the empty one; `None` if it is compiled into this
    /// executable.
    pub(crate) peer: Option<&'static str>,
    /// The package of a peer.
    package: Option<&'static str>,
    /// How it is set, and what it does not do.
    about: &'static str,
}

/// The raw limit, by which ratios divide.
pub(crate) const RAW: &str = "raw";
/// The same for a file that grows.
pub(crate) const GROWING: &str = "raw-growing";

const fn own(name: &'static str, about: &'static str) -> Engine {
    Engine { name, peer: None, package: None, about }
}

const fn peer(
    name: &'static str,
    feature: &'static str,
    package: &'static str,
    about: &'static str,
) -> Engine {
    Engine { name, peer: Some(feature), package: Some(package), about }
}

/// Every engine.
pub(crate) const ENGINES: &[Engine] = &[
    own(
        RAW,
        "pwrite and fdatasync into one file of zeros, over and over. No framing, checksum, index or recovery",
    ),
    own("raw-8", "as raw, with up to eight syncs at once"),
    own("seawall", "default options. It does not compress entries"),
    own("seawall-512", "alignment units of 512 bytes"),
    own("seawall-batched", "its host batches what waits, as for engines without callbacks"),
    own("seawall-read", "its host asks for entries of its own (`read`), and not for a look at them (`scan`)"),
    peer(
        "raft-engine",
        "",
        "raft-engine",
        "files of 64 MiB, prefilled and recycled; compression off. No callbacks",
    ),
    peer(
        "okaywal",
        "",
        "okaywal",
        "files of 64 MiB. No groups, no read by index; it keeps nothing beyond a checkpoint",
    ),
    peer("wal-db", "more", "wal-db", "segments of 64 MiB. No groups, no read by index"),
    peer("raft-log", "more", "raft-log", "its worker waits 10 us for company, not 1 ms. No groups"),
    peer("walrus", "more", "walrus-rust", "`SyncEach`. No read by index; it gives up nothing here"),
    peer("sqlite", "more", "rusqlite", "WAL, `synchronous=FULL`. One writer, whose host batches"),
    peer("lmdb", "more", "heed", "default durability. One writer, whose host batches; no checksums"),
    peer("redb", "more", "redb", "default durability. One writer, whose host batches"),
    peer("fjall", "more", "fjall", "`PersistMode::SyncAll`"),
    peer("sled", "more", "sled", "`flush` after each batch, which makes nothing durable"),
    peer("rocksdb", HEAVY, "rocksdb", "`sync = true`"),
    own("seawall-full-size", "segments have their full size from the start"),
    own("raw-crc", "as raw, with a length and a CRC-32 for each entry"),
    own(GROWING, "as raw, into a file that each write makes longer"),
];

/// The feature that takes ten minutes to build and needs libclang.
pub(crate) const HEAVY: &str = "rocksdb";

impl Engine {
    /// A line for under a table.
    pub(crate) fn described(&self) -> String {
        let locked =
            |package| format!(" ({package} {})", version(include_str!("../peers/Cargo.lock"), package));
        format!("{}{}: {}.", self.name, self.package.map(locked).unwrap_or_default(), self.about)
    }

    /// Whether the engine has something to say on a workload: several syncs in flight need several
    /// callers or a deep queue, a host that batches a deep queue.
    pub(crate) fn takes(&self, workload: &Workload) -> bool {
        match (self.name, workload.shape) {
            ("raw-8", shape) => shape != Shape::Callers(1),
            ("seawall-batched", shape) => matches!(shape, Shape::Deep(_)),
            ("seawall-read", _) => false,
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
