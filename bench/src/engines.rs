//! The engines that can be compared, with their settings.

use anyhow::Context;
use seawall_bench::results::Case;
use seawall_bench::version;
use seawall_bench::workload::{Shape, Workload};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Engine {
    pub(crate) name: &'static str,
    /// The Cargo feature of `bench/peers` that it needs, possibly empty; `None` if it is built into this executable.
    pub(crate) peer: Option<&'static str>,
    /// The package of a peer.
    package: Option<&'static str>,
    /// Its settings and limitations.
    about: &'static str,
}

/// The baseline for ratios.
pub(crate) const RAW: &str = "raw";
/// The baseline that appends to a growing file.
pub(crate) const GROWING: &str = "raw-growing";

/// raft-engine without compression, and without the files that its tuned configuration zero-fills in advance.
pub(crate) const UNCOMPRESSED_PEER: &str = "raft-engine-uncompressed";

/// seawall in an earlier build.
pub(crate) const EARLIER: &str = "earlier";
/// seawall with compression.
pub(crate) const COMPRESSED: &str = "seawall-zstd";
/// seawall with mapped reads.
pub(crate) const MAPPED: &str = "seawall-mapped";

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

pub(crate) const ENGINES: &[Engine] = &[
    own(
        RAW,
        "pwrite and fdatasync into one zero-filled file, reused cyclically. No framing, checksum, index or recovery",
    ),
    own("raw-8", "as raw, with up to eight syncs at once"),
    own("seawall", "default options, without compression"),
    own(COMPRESSED, "entries are compressed with zstd"),
    own(MAPPED, "sealed segments are read through memory mappings"),
    own("seawall-512", "alignment units of 512 bytes"),
    own("seawall-batched", "the harness batches waiting entries, as for engines without callbacks"),
    own("seawall-read", "reads owned entries (`read`) instead of borrowed ones (`scan`)"),
    peer(
        "raft-engine",
        "",
        "raft-engine",
        "default options, which compress batches over 8 KiB. No callbacks",
    ),
    peer("raft-engine-tuned", "", "raft-engine", "files of 64 MiB, prefilled and recycled; compression off"),
    peer(
        "okaywal",
        "",
        "okaywal",
        "default options. No groups, no read by index; it keeps nothing beyond a checkpoint",
    ),
    peer("okaywal-tuned", "", "okaywal", "files of 64 MiB instead of 1 MiB"),
    peer("wal-db", "more", "wal-db", "segments of 64 MiB. No groups, no read by index"),
    peer("raft-log", "more", "raft-log", "default options. No groups"),
    peer("raft-log-tuned", "more", "raft-log", "group-commit delay of 10 us instead of 1 ms"),
    peer("walrus", "more", "walrus-rust", "`SyncEach`. No read by index; never compacted here"),
    peer("sqlite", "more", "rusqlite", "WAL, `synchronous=FULL`. Single writer, batched by the harness"),
    peer("lmdb", "", "heed", "default durability. Single writer, batched by the harness; no checksums"),
    peer("redb", "more", "redb", "default durability. Single writer, batched by the harness"),
    peer("fjall", "more", "fjall", "`PersistMode::SyncAll`"),
    peer("sled", "more", "sled", "`flush` after each batch, which makes nothing durable"),
    peer("rocksdb", HEAVY, "rocksdb", "`sync = true`"),
    own("seawall-full-size", "segments have their full size from the start"),
    own("raw-crc", "as raw, with a length and a CRC-32 for each entry"),
    own(GROWING, "as raw, appending to a growing file"),
    peer(UNCOMPRESSED_PEER, "", "raft-engine", "compression off"),
];

/// The feature that takes ten minutes to build and needs libclang.
pub(crate) const HEAVY: &str = "rocksdb";

impl Engine {
    /// A peer's package and its version.
    pub(crate) fn locked_package(&self) -> Option<(&'static str, &'static str)> {
        self.package.map(|package| (package, version(include_str!("../peers/Cargo.lock"), package)))
    }

    /// A one-line description, with the version that a case recorded.
    pub(crate) fn described(&self, case: &Case) -> String {
        let locked =
            self.package.and_then(|package| Some(format!(" ({package} {})", case.versions.get(package)?)));
        format!("{}{}: {}.", self.name, locked.unwrap_or_default(), self.about)
    }

    /// Whether the workload applies to this engine. Concurrent syncs need concurrent writes, and batching by the
    /// harness only differs in the pipelined workload.
    pub(crate) fn takes(&self, workload: &Workload) -> bool {
        match (self.name, workload.shape) {
            ("raw-8", shape) => shape != Shape::Callers(1),
            ("seawall-batched", shape) => matches!(shape, Shape::Deep(_)),
            ("seawall-read" | MAPPED | UNCOMPRESSED_PEER, _) => false,
            _ => true,
        }
    }
}

/// Records the versions of the peers in a case.
pub(crate) fn with_versions(mut case: Case) -> Case {
    let peers: Vec<_> =
        ENGINES.iter().filter(|e| case.of(e.name).is_some()).filter_map(Engine::locked_package).collect();
    case.versions.extend(peers.into_iter().map(|(package, version)| (package.into(), version.into())));
    case
}

/// Looks up engines by name among those that `may` accepts.
pub(crate) fn named(names: &[String], may: fn(&&Engine) -> bool) -> anyhow::Result<Vec<Engine>> {
    let find = |name: &String| {
        let all: Vec<&str> = ENGINES.iter().filter(may).map(|e| e.name).collect();
        let found = ENGINES.iter().filter(may).find(|e| e.name == name);
        found.copied().with_context(|| format!("unknown engine {name:?}; choose from {}", all.join(", ")))
    };
    names.iter().map(find).collect()
}
