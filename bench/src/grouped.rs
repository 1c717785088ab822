//! Group commit for engines that allow only one writer.
//!
//! The first caller to join a batch is its leader: it waits for the writer, writes the batch and wakes the other callers.

use std::sync::{Arc, Mutex, OnceLock};

use crate::lock;
use crate::subject::{Item, Subject};

/// Batches concurrent callers for a single writer.
pub struct Grouped<S> {
    writer: Mutex<S>,
    forming: Mutex<Forming>,
}

#[derive(Default)]
struct Forming {
    items: Vec<Item>,
    outcome: Arc<OnceLock<Result<(), String>>>,
}

impl<S: Subject> Grouped<S> {
    /// Wraps a writer.
    pub fn new(writer: S) -> Self {
        Self { writer: Mutex::new(writer), forming: Mutex::default() }
    }
}

impl<S: Subject> Subject for Grouped<S> {
    fn append(&self, items: &[Item]) -> anyhow::Result<()> {
        let mut forming = lock(&self.forming);
        let leads = forming.items.is_empty();
        forming.items.extend_from_slice(items);
        let outcome = forming.outcome.clone();
        drop(forming);
        if leads {
            let writer = lock(&self.writer);
            let Forming { items, outcome } = std::mem::take(&mut *lock(&self.forming));
            let result = writer.append(&items).map_err(|e| format!("{e:#}"));
            outcome.set(result).expect("one caller leads a batch");
        }
        outcome.wait().clone().map_err(anyhow::Error::msg)
    }

    fn forget(&self, upto: &[(u64, u64)]) -> anyhow::Result<()> {
        lock(&self.writer).forget(upto)
    }

    fn read(&self, group: u64, first: u64, count: u64) -> anyhow::Result<u64> {
        lock(&self.writer).read(group, first, count)
    }

    fn sum(&self, group: u64, index: u64) -> anyhow::Result<u64> {
        lock(&self.writer).sum(group, index)
    }
}

/// Each group's compaction point, for an engine with one shared log. The log can be dropped below the lowest.
#[derive(Default)]
pub struct Floors(std::collections::BTreeMap<u64, u64>);

impl Floors {
    /// Records that these groups need nothing before `place`, and returns the lowest point of all groups.
    pub fn raise(&mut self, groups: &[(u64, u64)], place: u64) -> u64 {
        self.0.extend(groups.iter().map(|(group, _)| (*group, place)));
        self.0.values().min().copied().unwrap_or(0)
    }
}
