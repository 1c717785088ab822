//! [`Replica`], the public handle. Like those in `handles`, it is a thin wrapper. The adapters get the `Raw` types here.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use seawall_format::types::{Digest, GroupId, Index};

use super::{Fault, Members, RawReplica, Role, Summary};
use crate::engine::RawEngine;
use crate::handles::{Engine, Erased};
use crate::types::error::Result;
use crate::types::report::Lost;
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;

/// One node's copy of a Raft group.
pub struct Replica<V: Vfs = OsVfs> {
    raw: RawReplica,
    vfs: Erased<V>,
}

impl<V: Vfs> Replica<V> {
    /// The replica whose log and snapshot are in these groups of the engine, which may be the same.
    #[must_use]
    pub fn new(engine: &Arc<Engine<V>>, log: GroupId, snapshots: GroupId) -> Self {
        Self { raw: RawReplica::of(engine, log, snapshots), vfs: PhantomData }
    }

    /// Scrubs the store, at 1 MiB/s unless it has a [rate](crate::Builder::scrub_rate), and
    /// [abandons it on a stall](Engine::abandon_on_stall). Only the first call for a store has an effect. With
    /// [`Driver::Caller`](crate::Driver::Caller), [`Replica::review`] scrubs instead, and stalls are not detected.
    pub fn watch(
        &self,
        stall_timeout: Duration,
        on_stall: impl FnOnce(Duration) + Send + 'static,
    ) -> Result<()> {
        self.raw.watch(stall_timeout, Box::new(on_stall))
    }

    /// Fails if the store is poisoned, or was found to have another history. This does not touch the disk.
    pub fn check(&self) -> std::result::Result<(), Fault> {
        self.raw.check()
    }

    /// The known corruption in the log and the snapshot.
    #[must_use]
    pub fn lost(&self) -> Vec<Lost> {
        self.raw.lost()
    }

    /// How many snapshots of the store have failed for lack of space since it was opened. The log may still have enough.
    #[must_use]
    pub fn snapshots_without_space(&self) -> usize {
        self.raw.snapshots_without_space()
    }

    /// Describes this replica to its peers. `node` is the number that stands for it in `members`.
    pub fn summary(&self, node: u64, role: Role, members: Members) -> Result<Summary> {
        self.raw.summary(node, role, members)
    }

    /// Checks a peer before any of its messages is used. A replica that has no history id yet takes the peer's.
    pub fn admit(&self, own: &Summary, peer: &Summary) -> std::result::Result<(), Fault> {
        self.raw.admit(own, peer)
    }

    /// The work of one round: decides whether the node may go on, and releases what outgoing transfers no longer need.
    /// `peers` are the summaries of the peers that answered. Call it about once a second, also while Raft is stopped.
    pub fn review(&self, own: &Summary, peers: &[Summary]) -> std::result::Result<(), Fault> {
        self.raw.review(own, peers)
    }

    /// How far the log may be compacted now, if a snapshot covers it up to `wanted`.
    ///
    /// A member that is catching up needs the entries after its snapshot, or it would have to start again with a newer one.
    /// They are kept until it has missed 15 rounds, the log has grown by 1 GiB or the disk is low on space.
    #[must_use]
    pub fn compaction_limit(&self, wanted: Index, own: &Summary, peers: &[Summary]) -> Index {
        self.raw.compaction_limit(wanted, own, peers)
    }

    /// In a store that was [founded](crate::Founding), the index up to which the log must be compacted before Raft may talk
    /// to a peer. Members that had received only earlier entries would follow the old membership, and could elect a
    /// leader that lacks the rest.
    #[must_use]
    pub fn must_compact_to(&self) -> Option<Index> {
        self.raw.must_compact_to()
    }

    /// Repairs what needs no peer, as [`Engine::repair_locally`] does. On a full disk it leaves that for later.
    pub fn repair_locally(&self) -> Result<()> {
        self.raw.repair_locally()
    }

    /// The manifest of the stored snapshot, for a peer. Its chunks stay available while the peer keeps fetching them, even
    /// if a newer snapshot replaces it.
    pub fn manifest(&self) -> Result<Vec<u8>> {
        self.raw.manifest()
    }

    /// A chunk of the stored snapshot, or of one that a peer is fetching, as [`SnapshotSender::chunk`](crate::SnapshotSender::chunk) returns it.
    pub fn chunk(&self, hash: Digest) -> Result<Vec<u8>> {
        self.raw.chunk(hash)
    }

    /// Lets go of the snapshots that peers have stopped fetching, and of all on a nearly full disk. Returns whether none is
    /// left.
    pub fn release_idle_snapshots(&self) -> bool {
        self.raw.release_idle_snapshots()
    }

    /// Reads the whole snapshot, and returns the chunks to fetch from a peer. There are none if the manifest is corrupt too.
    pub fn damaged_chunks(&self) -> Result<Vec<Digest>> {
        self.raw.damaged_chunks()
    }

    /// Replaces a corrupt chunk with what a peer's [`Replica::chunk`] returned. The peer's snapshot may be of another index.
    /// Durable on return.
    pub fn repair_chunk(&self, chunk: &[u8]) -> Result<()> {
        self.raw.repair_chunk(chunk)
    }
}

impl<V: Vfs> fmt::Debug for Replica<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.raw.fmt(f)
    }
}

impl RawReplica {
    /// Like [`Replica::new`].
    pub fn of<V: Vfs>(engine: &Arc<Engine<V>>, log: GroupId, snapshots: GroupId) -> Self {
        Self::new(engine.raw.clone(), engine.clone(), log, snapshots)
    }
}

/// The engine behind a handle. This is not a method, because that could shadow one of an application's own traits.
pub fn raw<V: Vfs>(engine: &Engine<V>) -> &RawEngine {
    &engine.raw
}
