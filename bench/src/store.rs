//! Adapts seawall to the benchmark's [`Subject`] trait.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use seawall::{
    Builder, CreateOptions, Digest, Engine, Entry, GroupId, Index, LogId, Options, Outcome, WriteBatch,
};

use crate::flight::Done;
use crate::subject::{Item, Subject, sum};

/// A store, open for writing; it is closed when it is dropped.
pub struct Store {
    engine: Option<Engine>,
}

impl Drop for Store {
    fn drop(&mut self) {
        if let Some(Err(e)) = self.engine.take().map(Engine::close) {
            eprintln!("seawall: {e}");
        }
    }
}

impl Store {
    /// The store in a directory; a new one has groups 0 to `groups`, and these options.
    pub fn open(dir: &Path, groups: u64, options: &CreateOptions) -> anyhow::Result<Self> {
        Self::open_with(&Engine::builder(), dir, groups, options)
    }

    /// Like [`Store::open`], with a builder's settings.
    pub fn open_with(
        builder: &Builder,
        dir: &Path,
        groups: u64,
        options: &CreateOptions,
    ) -> anyhow::Result<Self> {
        if dir.exists() {
            return Ok(Self { engine: Some(builder.open(dir)?.0) });
        }
        builder.create(dir, options)?;
        let (engine, _) = builder.open(dir)?;
        let mut batch = WriteBatch::new();
        for group in 0..groups {
            batch.create_group(GroupId(group));
        }
        durably(&engine, batch)?;
        Ok(Self { engine: Some(engine) })
    }

    /// The engine.
    #[must_use]
    pub fn engine(&self) -> &Engine {
        self.engine.as_ref().expect("it is open until it is dropped")
    }
}

/// Default options with full-size segments from the start, to exclude store growth from a measurement.
#[must_use]
pub fn at_full_size() -> CreateOptions {
    CreateOptions { first_segment_bytes: u64::MAX, ..CreateOptions::new(1, 1) }
}

/// A new store, open with the options that a user gets by default.
pub fn create(dir: &Path, create: &CreateOptions) -> anyhow::Result<Engine> {
    Engine::create(dir, create)?;
    Ok(Engine::open(dir, Options::default())?.0)
}

/// Writes a batch and waits until it is durable.
pub fn durably(engine: &Engine, batch: WriteBatch) -> anyhow::Result<()> {
    settled(engine.write(batch)?.wait())
}

fn settled(outcome: Outcome) -> anyhow::Result<()> {
    anyhow::ensure!(outcome == Outcome::Durable, "the outcome is {outcome:?}");
    Ok(())
}

fn append(batch: &mut WriteBatch, item: Item) {
    batch.append(GroupId(item.group), Entry::command(item.index, 1, item.data));
}

impl Subject for Store {
    fn append(&self, items: &[Item]) -> anyhow::Result<()> {
        let mut batch = WriteBatch::with_capacity(items.len());
        items.iter().for_each(|item| append(&mut batch, item.clone()));
        durably(self.engine(), batch)
    }

    fn append_unsynced(&self, item: Item) -> anyhow::Result<()> {
        let mut batch = WriteBatch::new();
        append(&mut batch, item);
        // If this write fails, so does the sync.
        Ok(self.engine().write_timeout(batch, Duration::MAX).map(drop)?)
    }

    fn sync(&self) -> anyhow::Result<()> {
        settled(self.engine().write_timeout(WriteBatch::new(), Duration::MAX)?.wait())
    }

    fn forget(&self, upto: &[(u64, u64)]) -> anyhow::Result<()> {
        let mut batch = WriteBatch::new();
        for (group, index) in upto {
            batch.external_snapshot(GroupId(*group), LogId::new(*index, 1), Digest([1; 32]));
            batch.compact_prefix(GroupId(*group), Index(*index));
        }
        durably(self.engine(), batch)
    }

    fn snapshot(&self, groups: &[u64], index: u64, upto: u64) -> anyhow::Result<()> {
        let mut batch = WriteBatch::new();
        for group in groups.iter().copied().map(GroupId) {
            batch.external_snapshot(group, LogId::new(index, 1), Digest([1; 32]));
            if upto > 0 {
                batch.compact_prefix(group, Index(upto));
            }
        }
        // If this write fails, so does the next append.
        Ok(self.engine().write(batch).map(drop)?)
    }

    fn read(&self, group: u64, first: u64, count: u64) -> anyhow::Result<u64> {
        let mut bytes = 0;
        self.engine().scan(GroupId(group), Index(first)..Index(first + count), |entry| {
            bytes += entry.data.len() as u64;
            ControlFlow::Continue(())
        })?;
        Ok(bytes)
    }

    fn sum(&self, group: u64, index: u64) -> anyhow::Result<u64> {
        let mut total = 0;
        self.engine().scan(GroupId(group), Index(index)..Index(index + 1), |entry| {
            total = sum(entry.data);
            ControlFlow::Continue(())
        })?;
        Ok(total)
    }

    fn submit(&self, item: Item, done: Done) -> Result<(), (Item, Done)> {
        let mut batch = WriteBatch::new();
        append(&mut batch, item);
        if let Err(e) = self.engine().write_then(batch, move |outcome| done.call(settled(outcome))) {
            eprintln!("seawall: {e}");
        }
        Ok(())
    }
}

/// A store that is read with `Engine::read`, which returns owned entries.
pub struct Owning(pub Store);

impl Subject for Owning {
    fn append(&self, items: &[Item]) -> anyhow::Result<()> {
        self.0.append(items)
    }

    fn read(&self, group: u64, first: u64, count: u64) -> anyhow::Result<u64> {
        let entries = self.0.engine().read(GroupId(group), Index(first)..Index(first + count), u64::MAX)?;
        Ok(entries.iter().map(|entry| entry.data.len() as u64).sum())
    }
}

/// A single-group store without callbacks, so that the harness batches waiting entries.
pub struct Batched {
    store: Store,
    /// The last durable index. Compaction must not go past it.
    last: AtomicU64,
}

impl Batched {
    /// Wraps a store.
    #[must_use]
    pub fn new(store: Store) -> Self {
        Self { store, last: AtomicU64::new(0) }
    }
}

impl Subject for Batched {
    fn append(&self, items: &[Item]) -> anyhow::Result<()> {
        self.store.append(items)?;
        self.last.store(items.last().map_or(0, |item| item.index), Ordering::Relaxed);
        Ok(())
    }

    fn forget(&self, upto: &[(u64, u64)]) -> anyhow::Result<()> {
        let last = self.last.load(Ordering::Relaxed);
        let upto: Vec<_> = upto.iter().map(|(group, index)| (*group, *index.min(&last))).collect();
        if last == 0 { Ok(()) } else { self.store.forget(&upto) }
    }
}
