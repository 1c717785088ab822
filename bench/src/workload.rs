//! The append workloads and their payloads. The `drive` module runs them.

use std::sync::Arc;

use anyhow::Context;

/// A pool of random payloads.
pub struct Payloads(Vec<Arc<[u8]>>);

impl Payloads {
    /// Generates `count` payloads of `bytes` bytes each.
    #[must_use]
    pub fn new(count: usize, bytes: usize) -> Self {
        let mut random = fastrand::Rng::with_seed(1);
        Self((0..count).map(|_| (0..bytes).map(|_| random.u8(..)).collect()).collect())
    }

    /// Returns a payload, cycling through the pool.
    #[must_use]
    pub fn get(&self, number: u64) -> Arc<[u8]> {
        let at = number % self.0.len() as u64;
        self.0[usize::try_from(at).expect("it is below a length")].clone()
    }
}

/// How writers wait for durability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Each caller writes a batch, waits until it is durable, and writes the next.
    Callers(usize),
    /// One caller keeps up to this many single entries in flight; each is acknowledged by a callback.
    Deep(usize),
}

/// A workload of durable appends.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// The short code, used in JSON output and in file names.
    pub name: &'static str,
    /// The descriptive name, used in tables and plots.
    pub label: &'static str,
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
    /// seawall's target throughput, as a ratio to the raw baseline.
    pub target: Option<f64>,
}

impl Workload {
    /// Entries in one batch.
    #[must_use]
    pub fn batch_entries(&self) -> u64 {
        self.groups * self.entries
    }

    /// The groups that the workload needs: one for each caller, or those of a batch.
    #[must_use]
    pub fn all_groups(&self) -> u64 {
        match self.shape {
            Shape::Callers(callers) => self.groups.max(callers as u64),
            Shape::Deep(_) => self.groups,
        }
    }

    /// Finds a workload by its label or its code.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        APPENDS.iter().find(|w| w.label == name || w.name == name)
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
    what: "1 writer, one 256 B entry per sync",
    shape: Shape::Callers(1),
    groups: 1,
    entries: 1,
    bytes: 256,
    quick: true,
    target: Some(0.95),
};

/// The workloads of durable appends.
pub const APPENDS: &[Workload] = &[
    ALONE,
    Workload {
        name: "W1-4096",
        label: "1-writer-4k",
        what: "1 writer, one 4 KiB entry per sync",
        bytes: 4096,
        ..ALONE
    },
    Workload {
        name: "W2",
        label: "64-writers",
        what: "64 writers, each waiting for its own 256 B entry",
        shape: Shape::Callers(64),
        target: Some(0.95),
        ..ALONE
    },
    Workload {
        name: "W2a",
        label: "pipelined",
        what: "1 writer, up to 4,096 entries of 256 B in flight, a callback for each",
        shape: Shape::Deep(4096),
        target: Some(0.85),
        ..ALONE
    },
    Workload {
        name: "W3",
        label: "batch",
        what: "1 writer, 100 entries of 1 KiB per batch",
        entries: 100,
        bytes: 1024,
        target: Some(0.9),
        ..ALONE
    },
    Workload {
        name: "W4-4096",
        label: "bulk-4k",
        what: "1 writer, 4 MiB per batch in 4 KiB entries",
        entries: 1024,
        bytes: 4096,
        quick: false,
        target: Some(0.8),
        ..ALONE
    },
    Workload {
        name: "W4-65536",
        label: "bulk-64k",
        what: "1 writer, 4 MiB per batch in 64 KiB entries",
        entries: 64,
        bytes: 65536,
        quick: false,
        target: Some(0.8),
        ..ALONE
    },
    Workload {
        name: "W10",
        label: "1000-groups",
        what: "1 writer, one 256 B entry for each of 1,000 groups per batch",
        groups: 1000,
        target: Some(0.75),
        ..ALONE
    },
];
