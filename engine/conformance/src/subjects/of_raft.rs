//! Seawall through its raft-rs adapter, on the simulated disk or in a directory.
//!
//! A raft-rs log starts with the initial configuration at index 1, so the cases' index 0 maps to 2. raft-rs truncates only
//! by appending, so a bare truncation is written directly to the engine.
#![expect(
    clippy::field_reassign_with_default,
    reason = "the codecs generate different structs, which are made alike only this way"
)]

use std::io;
use std::sync::Arc;

use crate::store::{Done, Ends, Entry, Id, Store, Vote};
use raft::Storage;
use raft::eraftpb::{ConfState, HardState};
use seawall::vfs::Vfs;
use seawall::{Engine, GroupId, Index, WriteBatch};
use seawall_raft::{Group, Writer};

use super::of_openraft::{OnVfs, open_engine};

/// Where the cases' index 0 is.
const BASE: u64 = 2;

/// The adapter for raft-rs.
pub struct OfRaft;

struct Open<V: Vfs> {
    group: Group<V>,
    engine: Arc<Engine<V>>,
    conf: ConfState,
}

impl OnVfs for OfRaft {
    fn open_in<V: Vfs>(&self, vfs: V) -> io::Result<Box<dyn Store>> {
        let engine = Arc::new(open_engine(vfs)?);
        let group = Group::open(&engine, 1).map_err(io::Error::other)?;
        let mut conf = ConfState::default();
        conf.voters = vec![1, 2, 3];
        group.bootstrap(&conf, b"").map_err(io::Error::other)?;
        Ok(Box::new(Open { group, engine, conf }))
    }
}

impl<V: Vfs> Open<V> {
    fn id(&self, index: u64) -> io::Result<Option<Id>> {
        if index < BASE {
            return Ok(None);
        }
        let term = self.group.term(index).map_err(io::Error::other)?;
        Ok(Some(Id { term, index: index - BASE }))
    }
}

fn raft_entries(entries: Vec<Entry>) -> Vec<raft::eraftpb::Entry> {
    let entry = |e: Entry| {
        let mut entry = raft::eraftpb::Entry::default();
        (entry.term, entry.index) = (e.id.term, e.id.index + BASE);
        entry.data = e.payload.into_bytes().into();
        entry
    };
    entries.into_iter().map(entry).collect()
}

impl<V: Vfs> Store for Open<V> {
    fn append(&mut self, entries: Vec<Entry>, done: Done) -> io::Result<()> {
        let mut writer = Writer::new(&self.engine);
        writer.entries(&self.group, &raft_entries(entries)).map_err(io::Error::other)?;
        let written = writer.submit().map_err(io::Error::other)?;
        written.on_durable(move |result| done(result.map_err(io::Error::other)));
        Ok(())
    }

    fn rejoin_token(&mut self) -> io::Result<Option<String>> {
        self.group.rejoin_token().map_err(io::Error::other)
    }

    fn catch_up(&mut self, committed: Vec<Entry>) -> io::Result<()> {
        self.group.catch_up(None, &raft_entries(committed)).map_err(io::Error::other)
    }

    fn save_vote(&mut self, vote: Vote) -> io::Result<()> {
        let mut hard = HardState::default();
        (hard.term, hard.vote) = (vote.term, vote.node);
        let mut writer = Writer::new(&self.engine);
        writer.hard_state(&self.group, &hard).map_err(io::Error::other)?;
        writer.submit().and_then(seawall_raft::Written::wait).map_err(io::Error::other)
    }

    fn vote(&mut self) -> io::Result<Option<Vote>> {
        let hard = self.group.initial_state().map_err(io::Error::other)?.hard_state;
        Ok((hard.term > 0).then_some(Vote { term: hard.term, node: hard.vote }))
    }

    fn truncate(&mut self, from: u64) -> io::Result<()> {
        let mut batch = WriteBatch::new();
        batch.truncate_suffix(GroupId(1), Index(from + BASE));
        self.engine.write(batch).map(drop).map_err(io::Error::other)
    }

    fn purge(&mut self, upto: Id) -> io::Result<()> {
        self.group.compact(upto.index + BASE).map_err(io::Error::other)
    }

    fn read(&mut self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let first = self.group.first_index().map_err(io::Error::other)?;
        let end = self.group.last_index().map_err(io::Error::other)? + 1;
        let (low, high) = (first.max(from + BASE), end.min(to.saturating_add(BASE)));
        if low >= high {
            return Ok(Vec::new());
        }
        let context = raft::GetEntriesContext::empty(false);
        let found = self.group.entries(low, high, None, context).map_err(io::Error::other)?;
        let entry = |e: raft::eraftpb::Entry| {
            let payload = String::from_utf8(e.data.to_vec()).map_err(io::Error::other)?;
            Ok(Entry { id: Id { term: e.term, index: e.index - BASE }, payload })
        };
        found.into_iter().map(entry).collect()
    }

    fn ends(&mut self) -> io::Result<Ends> {
        let first = self.group.first_index().map_err(io::Error::other)?;
        let last = self.group.last_index().map_err(io::Error::other)?;
        Ok((self.id(first - 1)?, self.id(last)?))
    }

    fn keeps_snapshots(&self) -> bool {
        true
    }

    fn save_snapshot(&mut self, upto: Id, content: &str) -> io::Result<()> {
        let saved = self.group.save_snapshot(upto.index + BASE, &self.conf, content.as_bytes());
        saved.map_err(io::Error::other)
    }

    fn snapshot(&mut self) -> io::Result<Option<(Id, String)>> {
        let found = self.group.snapshot(0, 1).map_err(io::Error::other)?;
        let metadata = found.get_metadata();
        if metadata.index < BASE {
            return Ok(None);
        }
        let content = String::from_utf8(found.data.to_vec()).map_err(io::Error::other)?;
        Ok(Some((Id { term: metadata.term, index: metadata.index - BASE }, content)))
    }

    fn close(self: Box<Self>) -> io::Result<()> {
        let Self { group, engine, .. } = *self;
        drop(group);
        let engine = Arc::into_inner(engine).ok_or_else(|| io::Error::other("somebody holds the store"))?;
        engine.close().map_err(io::Error::other)
    }
}
