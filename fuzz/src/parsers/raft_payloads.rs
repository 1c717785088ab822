//! What the raft-rs adapter stores: an entry, a snapshot's configuration, a vote and the applied index.

use std::sync::Arc;

use raft::{GetEntriesContext, Storage};
use seawall::vfs::mem::MemVfs;
use seawall::{Entry, Index, LogId, Outcome, Vote, WriteBatch};
use seawall_raft::Group;

use super::{GROUP, join, new_engine, split};

/// Stores the parts through the engine, and reads them through the adapter.
pub fn run(input: &[u8]) -> bool {
    let [entry, configuration, vote, applied] = split(input);
    let engine = Arc::new(new_engine(&MemVfs::new()));
    let mut batch = WriteBatch::new();
    batch.vote(GROUP, Vote::new(1, 1, vote.to_vec())).append(GROUP, Entry::command(2, 1, entry.to_vec()));
    batch.commit(GROUP, Index(2)).put_record(GROUP, "seawall/raft/applied", applied);
    let installed =
        engine.snapshot_writer(GROUP, LogId::new(1, 1), configuration).and_then(|writer| writer.install());
    let Ok(ticket) = installed.and_then(|_| engine.write(batch)) else { return false };
    assert_eq!(ticket.wait(), Outcome::Durable);

    let Ok(group) = Group::open(&engine, GROUP.0) else { return false };
    let entries = group.entries(2, 3, None, GetEntriesContext::empty(false));
    if let Ok(entries) = &entries {
        assert!(entry.ends_with(&[&entries[0].context[..], &entries[0].data[..]].concat()));
    }
    entries.is_ok() & group.initial_state().is_ok() & group.snapshot(0, 0).is_ok() & group.applied().is_ok()
}

/// A group of one voter, and an entry without and with a context.
pub fn seeds() -> Vec<Vec<u8>> {
    let node = 1_u64.to_le_bytes();
    let configuration = [&1_u32.to_le_bytes()[..], &node, &[0; 13]].concat();
    let applied = [&2_u64.to_le_bytes()[..], &configuration].concat();
    [&b"\0data"[..], b"\x09\x03\0\0\0whydata"]
        .map(|entry| join([entry, &configuration, &node, &applied]))
        .into()
}
