//! A store on raft-log 0.4, which keeps the node id as its user data.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};

use anyhow::{Context, Result};
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::{Config, RaftLog};

use super::adapter::{Backend, Change, Id, Leader, State};
use crate::direction::{Mode, NODE};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Types;

impl raft_log::Types for Types {
    type LogId = Id;
    type LogPayload = Vec<u8>;
    type Vote = (Leader, bool);
    type UserData = u64;
    type Callback = SyncSender<io::Result<()>>;

    fn log_index(id: &Id) -> u64 {
        id.1
    }

    fn payload_size(payload: &Vec<u8>) -> u64 {
        payload.len() as u64
    }
}

pub(crate) struct Store(RaftLog<Types>);

impl Store {
    fn flush(&mut self) -> Result<()> {
        let (sender, flushed) = sync_channel(1);
        self.0.flush(true, Some(sender))?;
        // After a failed write the callback may be dropped, and only the worker has the cause.
        self.0.wait_worker_idle()?;
        Ok(flushed.recv()??)
    }
}

impl Backend for Store {
    fn open(path: &Path, mode: Mode) -> Result<(Self, u64)> {
        if mode == Mode::Start && !path.exists() {
            return Self::open(path, Mode::Create(NODE));
        }
        let mut config = Config::new(path.to_str().context("the path is not UTF-8")?);
        // raft-log keeps all of its newest chunk in memory.
        config.wal.chunk_max_records = Some(64 << 10);
        // By default, an open cuts off a last record that it cannot read.
        config.wal.truncate_incomplete_record = Some(mode != Mode::Source);
        if let Mode::Create(_) = mode {
            std::fs::create_dir(path)?;
        }
        let mut store = Self(RaftLog::open(config.into())?);
        if let Mode::Create(node) = mode {
            store.0.save_user_data(Some(node))?;
            store.flush()?;
        }
        let node = store.0.log_state().user_data.unwrap_or(0);
        Ok((store, node))
    }

    fn state(&self) -> Result<State> {
        let state = self.0.log_state();
        let [committed, purged, last] =
            [state.committed(), state.purged(), state.last()].map(|id| id.copied());
        Ok(State { vote: state.vote().copied(), committed, purged, last })
    }

    fn read(&self, range: Range<u64>) -> Result<Vec<(Id, Vec<u8>)>> {
        Ok(self.0.read(range.start, range.end).collect::<io::Result<_>>()?)
    }

    fn write(&mut self, change: Change) -> Result<()> {
        match change {
            Change::Vote(vote) => self.0.save_vote(vote),
            Change::Commit(id) => self.0.commit(id),
            Change::Append(entries) => self.0.append(entries),
            Change::Truncate(from) => self.0.truncate(from),
            Change::Purge(upto) => self.0.purge(upto),
        }?;
        self.flush()
    }
}
