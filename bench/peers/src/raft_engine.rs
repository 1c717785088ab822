//! raft-engine: the log of TiKV, many groups in one stream.

use std::path::Path;

use ::raft_engine::env::DefaultFileSystem;
use ::raft_engine::{Command, Config, Engine, LogBatch, ReadableSize};
use raft::eraftpb::Entry;
use seawall_bench::subject::{Item, Subject};
use seawall_bench_peers::raft_rs::Entries;

/// An engine in a directory.
pub(crate) struct Peer(Engine<DefaultFileSystem>);

fn defaults(dir: &Path) -> Config {
    Config { dir: dir.join("log").to_string_lossy().into_owned(), ..Config::default() }
}

impl Peer {
    /// Opens it with its default options.
    pub(crate) fn open(dir: &Path) -> anyhow::Result<Self> {
        Ok(Self(Engine::open(defaults(dir))?))
    }

    /// Opens it without compression, which only costs time on random payloads.
    pub(crate) fn uncompressed(dir: &Path) -> anyhow::Result<Self> {
        Ok(Self(Engine::open(Config { batch_compression_threshold: ReadableSize::kb(0), ..defaults(dir) })?))
    }

    /// Opens it with zero-filled files of 64 MiB, and without compression.
    pub(crate) fn tuned(dir: &Path) -> anyhow::Result<Self> {
        let config = Config {
            target_file_size: ReadableSize::mb(64),
            purge_threshold: ReadableSize::mb(256),
            batch_compression_threshold: ReadableSize::kb(0),
            enable_log_recycle: true,
            prefill_for_recycle: true,
            ..defaults(dir)
        };
        Ok(Self(Engine::open(config)?))
    }

    fn write(&self, items: &[Item], must_sync: bool) -> anyhow::Result<()> {
        let mut batch = LogBatch::with_capacity(items.len());
        for group in items.chunk_by(|a, b| a.group == b.group) {
            let entry = |item: &Item| Entry {
                index: item.index,
                term: 1,
                data: item.data.to_vec().into(),
                ..Entry::default()
            };
            let entries: Vec<Entry> = group.iter().map(entry).collect();
            batch.add_entries::<Entries>(group[0].group + 1, &entries)?;
        }
        self.0.write(&mut batch, must_sync)?;
        Ok(())
    }
}

impl Subject for Peer {
    fn append(&self, items: &[Item]) -> anyhow::Result<()> {
        self.write(items, true)
    }

    fn append_unsynced(&self, item: Item) -> anyhow::Result<()> {
        self.write(&[item], false)
    }

    /// `Engine::sync` writes an empty batch, which returns before it syncs anything.
    fn sync(&self) -> anyhow::Result<()> {
        let mut batch = LogBatch::default();
        batch.put(1, b"synced".to_vec(), Vec::new())?;
        self.0.write(&mut batch, true)?;
        Ok(())
    }

    fn read(&self, group: u64, first: u64, count: u64) -> anyhow::Result<u64> {
        let mut found: Vec<Entry> = Vec::new();
        self.0.fetch_entries_to::<Entries>(group + 1, first, first + count, None, &mut found)?;
        anyhow::ensure!(found.len() as u64 == count, "the read returned the wrong number of entries");
        Ok(found.iter().map(|entry| entry.data.len() as u64).sum())
    }

    fn snapshot(&self, groups: &[u64], index: u64, upto: u64) -> anyhow::Result<()> {
        let mut batch = LogBatch::default();
        for group in groups {
            batch.put(group + 1, b"snapshot".to_vec(), index.to_le_bytes().to_vec())?;
            batch.add_command(group + 1, Command::Compact { index: upto + 1 });
        }
        self.0.write(&mut batch, false)?;
        self.0.purge_expired_files()?;
        Ok(())
    }

    fn forget(&self, upto: &[(u64, u64)]) -> anyhow::Result<()> {
        for (group, index) in upto {
            self.0.compact_to(group + 1, *index);
        }
        self.0.purge_expired_files()?;
        Ok(())
    }
}
