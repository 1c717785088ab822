//! The workloads: who writes how much at once, and who waits for it.
//!
//! I own their names, shapes and payloads. I do not know how callers are driven (see `drive`).

use std::sync::Arc;

/// Different payloads of random bytes.
pub struct Payloads(Vec<Arc<[u8]>>);

impl Payloads {
    /// So many.
    #[must_use]
    pub fn new(count: usize, bytes: usize) -> Self {
        let mut random = fastrand::Rng::with_seed(1);
        Self((0..count).map(|_| (0..bytes).map(|_| random.u8(..)).collect()).collect())
    }

    /// That of a number; the first again after the last.
    #[must_use]
    pub fn get(&self, number: u64) -> Arc<[u8]> {
        let at = number % self.0.len() as u64;
        self.0[usize::try_from(at).expect("it is below a length")].clone()
    }
}

/// Who waits for what.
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
    /// The name in results.
    pub name: &'static str,
    /// What it does, for a table.
    pub what: &'static str,
    /// Who waits for what.
    pub shape: Shape,
    /// Groups in one batch, an entry each; 1 means that each caller has a group of its own.
    pub groups: u64,
    /// Entries of a group in one batch.
    pub entries: u64,
    /// Bytes in an entry.
    pub bytes: usize,
    /// Whether the comparison of five minutes has it.
    pub quick: bool,
    /// The ratio to the raw limit that seawall is to reach.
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

    /// The workload of that name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        APPENDS.iter().find(|w| w.name == name)
    }
}

/// One caller with small entries, a sync for each: what the others differ from.
const ALONE: Workload = Workload {
    name: "W1-256",
    what: "one caller, 256 B, a sync each",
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
    Workload { name: "W1-4096", what: "one caller, 4 KiB, a sync each", bytes: 4096, ..ALONE },
    Workload {
        name: "W2",
        what: "64 callers, 256 B, each waits for its own",
        shape: Shape::Callers(64),
        target: Some(0.95),
        ..ALONE
    },
    Workload {
        name: "W2a",
        what: "256 B by callbacks, 4,096 in flight",
        shape: Shape::Deep(4096),
        target: Some(0.85),
        ..ALONE
    },
    Workload {
        name: "W3",
        what: "one caller, 100 x 1 KiB a batch",
        entries: 100,
        bytes: 1024,
        target: Some(0.9),
        ..ALONE
    },
    Workload {
        name: "W4-4096",
        what: "one caller, 4 MiB a batch in entries of 4 KiB",
        entries: 1024,
        bytes: 4096,
        quick: false,
        target: Some(0.8),
        ..ALONE
    },
    Workload {
        name: "W4-65536",
        what: "one caller, 4 MiB a batch in entries of 64 KiB",
        entries: 64,
        bytes: 65536,
        quick: false,
        target: Some(0.8),
        ..ALONE
    },
    Workload {
        name: "W10",
        what: "one caller, 1,000 groups x 256 B a batch",
        groups: 1000,
        target: Some(0.75),
        ..ALONE
    },
];
