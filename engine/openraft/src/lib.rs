//! A [`seawall`] store as the log storage of openraft. Module `v0_10` is for openraft 0.10 (feature `v0_10`), and module
//! `v0_9` for openraft 0.9 (feature `v0_9`, on by default).
//!
//! Start with that module's `Builder`. It opens the store, and wraps the state machine and the network, so that snapshots are
//! stored and peers are checked without a call of the application. The adapter needs a tokio runtime with timers.
//!
//! | For | Call |
//! | --- | --- |
//! | The store alone | `Builder::new(dir, cluster, id).intent(intent).open(machine)`, and pass both results to `Raft::new` |
//! | A store that is repaired from its peers | `Builder::new(dir, cluster, id).first_members(members).supervise(command)`. Answer one RPC with [`Supervisor::serve`], and let its `start` start Raft |
//! | Many groups, compression or a mirror | [`Node::start_from`], and `Builder::in_store` for each group |
//!
//! Call `Log::check_command` before each proposal. `docs/guide/openraft.md` in the repository has the whole program.
//!
//! # What openraft can rely on
//!
//! | openraft requires | the adapter |
//! | --- | --- |
//! | entries are readable when `append` returns | submits them to the engine, whose reads include submitted batches |
//! | the callback is called once, when the entries are durable | calls it after the fsync, or with the error of a failed write |
//! | a vote is durable when `save_vote` returns | waits for the fsync |
//! | votes, appends and truncations are ordered | writes them to one log |
//! | the state machine never conflicts with the log | waits for the fsync of a truncation |
//! | `purge` may go past the last entry | records that a snapshot covers that index |
//! | `save_committed` is cheap | writes the index with the next batch, or after 50 ms |
//! | no stale read after a restart | before 0.10.2, reports the node's own committed vote as uncommitted, which forces an election |
//! | no hole and no short read | reads one consistent view with [`Engine::read_present`] |
//! | a group with corrupt data does not vote | returns [`Error::Blocked`] until it is repaired |
//! | a node that lost its store does not vote | returns [`Error::Recovering`] until it has caught up |
//!
//! openraft stops a group at its first storage error. The adapter therefore retries a lack of file descriptors for
//! 30 s, and an append on a full disk for 3 s, or without a limit in a Raft that a supervisor's `start` has started. With 0.10
//! the source of an error is the [`seawall::Error`]; 0.9 keeps only its text.
#![deny(missing_docs)]
#![cfg_attr(
    not(any(feature = "v0_9", feature = "v0_10")),
    expect(unused, reason = "only the two modules use the rest")
)]

mod blocking;
mod codec;
mod door;
mod entries;
mod failed_saves;
mod found;
mod group;
mod overlap;
mod own_snapshots;
mod peer;
mod records;
mod retry;
mod shared;
mod shipment;
mod start;
mod store_state;
mod supervisor;
mod transfer;
mod transport;
mod unsaved;
#[cfg(feature = "v0_10")]
pub mod v0_10;
#[cfg(feature = "v0_9")]
pub mod v0_9;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{CreateOptions, Engine, Error, Feature, Identity, Options, RecoveryReport, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use door::machine::Machine;
pub use entries::Codec;
pub use group::node_number;
pub use own_snapshots::OwnSnapshots;
pub use records::Records;
/// The engine, whose options, reports and errors appear in this crate's API.
pub use seawall;
pub use start::Intent;
pub use supervisor::{Supervisor, SupervisorStatus};
pub use transfer::{Parcel, Transfer};
pub use transport::{Concurrent, Transport};

/// The store of one process, shared by all of its groups.
#[derive(Clone)]
pub struct Node<V: Vfs = OsVfs> {
    engine: Arc<Engine<V>>,
    /// The encoded Raft id, if the store was opened with one.
    id: Option<Arc<[u8]>>,
}

impl Node {
    /// Creates the store of a new node in a directory that is missing or empty. Give it the [number](node_number) of
    /// the node's Raft id. Most applications call [`Node::start`] instead.
    ///
    /// Call this once in the life of a node. A node that lost its store must get a
    /// [replacement](CreateOptions::replacement), or it could vote twice in one term.
    ///
    /// The store has [`Feature::ExactPayloads`], so releases without that feature refuse it. To be able to roll back
    /// to one, use [`Engine::create`] instead. That store gets the feature with the first value that needs it.
    ///
    /// # Errors
    /// As [`Engine::create`].
    #[doc(hidden)]
    pub fn create(dir: impl AsRef<Path>, create: &CreateOptions) -> Result<Identity> {
        Engine::builder().feature(Feature::ExactPayloads).create(dir, create)
    }

    /// Opens the store of a node. The report describes what recovery found.
    ///
    /// # Errors
    /// [`Error::WrongIdentity`] if it is the store of another node, [`Error::NotAStore`] if there is none;
    /// and as [`Engine::open`].
    #[doc(hidden)]
    pub fn open(
        dir: impl AsRef<Path>,
        cluster: u64,
        node: u64,
        options: Options,
    ) -> Result<(Self, RecoveryReport)> {
        let (engine, report) = Engine::open(dir, Options { expect: Some((cluster, node)), ..options })?;
        Ok((Self { engine: Arc::new(engine), id: None }, report))
    }
}

impl<V: Vfs> Node<V> {
    /// As [`Node::open`], on any file system, and without a mirror.
    ///
    /// # Errors
    /// As [`Node::open`].
    #[doc(hidden)]
    pub fn open_in(vfs: V, cluster: u64, node: u64, options: Options) -> Result<(Self, RecoveryReport)> {
        let options = Options { expect: Some((cluster, node)), ..options };
        let (engine, report) = Engine::open_in(vfs, options)?;
        Ok((Self { engine: Arc::new(engine), id: None }, report))
    }

    /// Checks a command before it is proposed. openraft cannot refuse an entry that the store does not take: it
    /// stops the group, and a client that retries then stops the next leader too.
    ///
    /// This encodes and decodes the command in memory, and writes nothing. It assumes the default codec and openraft's own
    /// entry type, whereas `Log::check_command` works with any.
    ///
    /// # Errors
    /// - [`io::ErrorKind::InvalidInput`] if the command is too large for an entry or would not be read back equal.
    /// - [`io::ErrorKind::StorageFull`] while the store [is low on space](Node::is_low_on_space), or has too little
    ///   for a command of this size.
    #[doc(hidden)]
    pub fn check_command<D: Serialize + DeserializeOwned>(&self, command: &D) -> io::Result<()> {
        check_room(&self.engine, codec::check_command(&self.engine, command)?)
    }

    /// Whether the disk is nearly full. This turns true before appends are refused, and is cheap to call. While it is
    /// true, trigger a snapshot and purge the log, on followers too.
    #[doc(hidden)]
    #[must_use]
    pub fn is_low_on_space(&self) -> bool {
        self.engine.is_low_on_space()
    }

    /// Makes everything durable, closes the store and releases its lock.
    ///
    /// The tasks of a Raft that was shut down may hold its log for a moment, so this waits up to `patience` for all
    /// other handles to be dropped. If one remains it returns `false`, and the store is closed uncleanly with that one.
    /// One remains while a state machine that may be the last copy of corrupt data waits for disk space.
    ///
    /// # Errors
    /// As [`Engine::close`]. Also if such a state machine has failed to build its snapshot, and is gone.
    pub async fn close(self, patience: Duration) -> Result<bool> {
        let deadline = Instant::now().checked_add(patience);
        let close = move || {
            let state = store_state::StoreState::of(&self.engine);
            let _closing = state.closing.clone();
            let mut shared = self.engine;
            let is_closed = loop {
                shared = match Arc::try_unwrap(shared) {
                    Ok(engine) => break engine.close().map(|()| true)?,
                    Err(_) if deadline.is_some_and(|end| Instant::now() >= end) => break false,
                    Err(shared) => shared,
                };
                std::thread::sleep(Duration::from_millis(1));
            };
            // While a handle remains, a state machine may still be waiting for space.
            if is_closed { state.failed_saves.check_all().map(|()| true) } else { Ok(false) }
        };
        tokio::task::spawn_blocking(close).await.unwrap_or(Err(Error::Closed))
    }

    /// The engine, for status, maintenance and backups.
    #[must_use]
    pub fn engine(&self) -> &Arc<Engine<V>> {
        &self.engine
    }
}

fn check_room<V: Vfs>(engine: &Engine<V>, entry_bytes: u64) -> io::Result<()> {
    if engine.has_room_for(entry_bytes) {
        return Ok(());
    }
    let message = "the disk is nearly full: take a snapshot and purge the log, or free some space";
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}
