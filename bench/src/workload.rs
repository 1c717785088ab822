//! The append workloads and their payloads. The `drive` module runs them.

use std::sync::Arc;

use anyhow::Context;

use crate::json::Commands;

/// Enough distinct payloads that none repeats within a batch that an engine compresses.
const PAYLOADS: usize = 1024;
/// A pool of large payloads is cut to this size, which still exceeds a processor's caches.
const POOL_BYTES: usize = 64 << 20;
/// Enough distinct commands that those on which an engine trains a dictionary are a negligible share.
const JSON_PAYLOADS: usize = 32 << 10;

/// A pool of payloads.
#[derive(Clone)]
pub struct Payloads(Vec<Arc<[u8]>>);

impl Payloads {
    /// Generates `count` random payloads of `bytes` bytes each.
    #[must_use]
    pub fn new(count: usize, bytes: usize) -> Self {
        let mut random = fastrand::Rng::with_seed(1);
        Self((0..count).map(|_| (0..bytes).map(|_| random.u8(..)).collect()).collect())
    }

    /// Returns a payload, cycling through the pool.
    #[must_use]
    pub fn get(&self, number: u64) -> Arc<[u8]> {
        let at = number % self.0.len() as u64;
        self.0[usize::try_from(at).expect("the offset is within the buffer")].clone()
    }
}

/// How writers wait for durability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Each caller writes a batch, waits until it is durable, and writes the next.
    Callers(usize),
    /// One caller keeps up to this many single entries in flight; each is acknowledged by a callback.
    Deep(usize),
    /// One caller writes this many batches a second, and waits for each.
    Paced(u32),
    /// One caller writes without waiting, and syncs once at the end.
    Load,
}

/// A workload of durable appends.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// The short code, used in JSON output and in file names.
    pub name: &'static str,
    /// The name on the command line.
    pub label: &'static str,
    /// The name in the published tables.
    pub title: &'static str,
    /// A one-line description.
    pub what: &'static str,
    /// How writers wait for durability.
    pub shape: Shape,
    /// Groups in one batch, an entry each; 1 means that each caller has a group of its own.
    pub groups: u64,
    /// Entries of a group in one batch.
    pub entries: u64,
    /// Bytes in an entry.
    pub bytes: usize,
    /// Whether `compare --quick` includes it.
    pub quick: bool,
    /// Whether the entries are JSON commands instead of random bytes.
    pub json: bool,
}

impl Workload {
    /// Entries in one batch.
    #[must_use]
    pub fn batch_entries(&self) -> u64 {
        self.groups * self.entries
    }

    /// Bytes of payload in one batch.
    #[must_use]
    pub fn batch_bytes(&self) -> u64 {
        self.batch_entries() * self.bytes as u64
    }

    /// The groups that the workload needs: one for each caller, or those of a batch.
    #[must_use]
    pub fn all_groups(&self) -> u64 {
        match self.shape {
            Shape::Callers(callers) => self.groups.max(callers as u64),
            Shape::Deep(_) | Shape::Paced(_) | Shape::Load => self.groups,
        }
    }

    /// Generates the workload's payloads.
    #[must_use]
    pub fn payloads(&self) -> Payloads {
        if !self.json {
            return Payloads::new(PAYLOADS.min(POOL_BYTES / self.bytes), self.bytes);
        }
        let mut commands = Commands::new(1);
        Payloads((0..JSON_PAYLOADS).map(|_| commands.command(self.bytes).into()).collect())
    }

    /// Like [`Workload::named`], for a name that is a constant of the program.
    #[must_use]
    pub fn known(name: &str) -> &'static Self {
        Self::named(name).expect("the workload is in one of the lists")
    }

    /// Finds a workload by its label or its code.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        APPENDS.iter().chain(AGAINST_DISK).find(|w| w.label == name || w.name == name)
    }

    /// Like [`Workload::named`], with an error that lists the valid names.
    pub fn parse(name: &str) -> anyhow::Result<&'static Self> {
        let labels: Vec<_> = APPENDS.iter().map(|w| w.label).collect();
        Self::named(name)
            .with_context(|| format!("unknown workload {name:?}; choose from {}", labels.join(", ")))
    }
}

/// The simplest workload, and the defaults for the others.
const ALONE: Workload = Workload {
    name: "W1-256",
    label: "1-writer",
    title: "1 writer, 256 B",
    what: "1 writer, one 256 B entry per sync",
    shape: Shape::Callers(1),
    groups: 1,
    entries: 1,
    bytes: 256,
    quick: true,
    json: false,
};

/// The workloads of durable appends.
pub const APPENDS: &[Workload] = &[
    ALONE,
    Workload {
        name: "W1-4096",
        label: "1-writer-4k",
        title: "1 writer, 4 KiB",
        what: "1 writer, one 4 KiB entry per sync",
        bytes: 4096,
        ..ALONE
    },
    Workload {
        name: "W2",
        label: "64-writers",
        title: "64 writers, 256 B",
        what: "64 writers, each waiting for its own 256 B entry",
        shape: Shape::Callers(64),
        ..ALONE
    },
    Workload {
        name: "W2a",
        label: "pipelined",
        title: "pipelined callbacks, 256 B",
        what: "1 writer, up to 4,096 entries of 256 B in flight, a callback for each",
        shape: Shape::Deep(4096),
        ..ALONE
    },
    Workload {
        name: "W3",
        label: "batch",
        title: "batches of 100 x 1 KiB",
        what: "1 writer, 100 entries of 1 KiB per batch",
        entries: 100,
        bytes: 1024,
        ..ALONE
    },
    Workload {
        name: "W4-4096",
        label: "bulk-4k",
        title: "batches of 1,024 x 4 KiB",
        what: "1 writer, 4 MiB per batch in 4 KiB entries",
        entries: 1024,
        bytes: 4096,
        quick: false,
        ..ALONE
    },
    Workload {
        name: "W4-65536",
        label: "bulk-64k",
        title: "batches of 64 x 64 KiB",
        what: "1 writer, 4 MiB per batch in 64 KiB entries",
        entries: 64,
        bytes: 65536,
        quick: false,
        ..ALONE
    },
    Workload {
        name: "W10",
        label: "1000-groups",
        title: "batches over 1,000 groups",
        what: "1 writer, one 256 B entry for each of 1,000 groups per batch",
        groups: 1000,
        ..ALONE
    },
    Workload {
        name: "json-batch",
        label: "json-batch",
        title: "JSON batches",
        what: "1 writer, 100 JSON commands of 1 KiB per batch",
        entries: 100,
        bytes: 1024,
        quick: false,
        json: true,
        ..ALONE
    },
];

/// The workloads that only `targets --parts disk` runs.
const AGAINST_DISK: &[Workload] = &[
    Workload {
        name: "1-writer-64k",
        label: "1-writer-64k",
        title: "1 writer, 64 KiB",
        what: "1 writer, one 64 KiB entry per sync",
        bytes: 64 << 10,
        ..ALONE
    },
    Workload {
        name: "1-writer-1m",
        label: "1-writer-1m",
        title: "1 writer, 1 MiB",
        what: "1 writer, one 1 MiB entry per sync",
        bytes: 1 << 20,
        ..ALONE
    },
    Workload {
        name: "load-4k",
        label: "load-4k",
        title: "bulk load, entries of 4 KiB",
        what: "1 writer, one 4 KiB entry per write, and one sync at the end",
        shape: Shape::Load,
        bytes: 4 << 10,
        ..ALONE
    },
    Workload {
        name: "load-64k",
        label: "load-64k",
        title: "bulk load, entries of 64 KiB",
        what: "1 writer, one 64 KiB entry per write, and one sync at the end",
        shape: Shape::Load,
        bytes: 64 << 10,
        ..ALONE
    },
    Workload {
        name: "paced",
        label: "paced",
        title: "500 writes a second, 256 B",
        what: "1 writer, one 256 B entry per sync, 500 times a second",
        shape: Shape::Paced(500),
        ..ALONE
    },
];
