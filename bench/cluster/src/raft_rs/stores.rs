//! The stores under raft-rs: seawall's adapter, and raft-engine with its default options.
//! Both keep the entries' terms in memory, and neither has an entry cache.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use raft::eraftpb::{ConfState, Snapshot};
use raft::{Ready, StorageError};
use seawall::{CreateOptions, Engine, Options};
use seawall_bench_peers::raft_engine::{self, Config};
use seawall_bench_peers::raft_rs::RaftEngine;
use seawall_raft::{ExternalSnapshots, Group, Writer};

use super::{NODES, Store};

const GROUP: u64 = 1;

/// A state machine without state. Both stores record only the index of a snapshot.
struct Stateless;

impl ExternalSnapshots for Stateless {
    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }

    fn install(&self, _: &Snapshot) -> raft::Result<()> {
        Ok(())
    }

    fn installed_index(&self) -> raft::Result<u64> {
        Ok(0)
    }
}

impl Store for Group {
    fn create(dir: &Path, node: u64, members: ConfState) -> Result<Self> {
        Engine::create(dir, &CreateOptions::new(1, node))?;
        let group = Group::open(&Arc::new(Engine::open(dir, Options::default())?.0), GROUP)?;
        let group = group.with_external_snapshots(Arc::new(Stateless))?;
        group.bootstrap(&members, b"")?;
        Ok(group)
    }

    fn persist(&self, ready: &Ready) -> Result<()> {
        let mut writer = Writer::new(self.engine());
        writer.ready(self, ready)?;
        Ok(writer.submit()?.wait()?)
    }

    fn commit(&self, index: u64) -> Result<()> {
        let mut writer = Writer::new(self.engine());
        writer.commit(self, index)?;
        Ok(writer.submit()?.wait()?)
    }

    fn compact(&self, applied: u64, upto: u64) -> Result<()> {
        let mut writer = Writer::new(self.engine());
        writer.applied(self, applied, &(NODES, []).into())?;
        writer.submit()?.wait()?;
        Ok(Group::compact(self, upto)?)
    }
}

impl Store for RaftEngine {
    fn create(dir: &Path, _: u64, members: ConfState) -> Result<Self> {
        let config = Config { dir: dir.to_string_lossy().into_owned(), ..Config::default() };
        Ok(Self::new(raft_engine::Engine::open(config)?)?.bootstrapped(members))
    }

    fn persist(&self, ready: &Ready) -> Result<()> {
        Ok(self.save_ready(ready)?)
    }

    fn commit(&self, index: u64) -> Result<()> {
        Ok(self.save_commit(index)?)
    }

    fn compact(&self, applied: u64, upto: u64) -> Result<()> {
        Ok(self.compact_log(applied, upto)?)
    }
}
