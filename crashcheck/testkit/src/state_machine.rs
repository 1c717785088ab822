//! The tests' state machine for both versions of openraft. A test supplies an [`Application`].

mod v0_10;
mod v0_9;

use std::io;

/// What a state machine does, in terms that are the same for each version of openraft.
pub trait Application: Clone + Send + Sync + 'static {
    /// openraft's log entry.
    type Entry;
    /// openraft's `SnapshotMeta`.
    type Meta;
    /// The content of a snapshot.
    type Data;

    /// Returns the last applied log ID and membership, as the metadata that a snapshot would have.
    fn applied(&self) -> io::Result<Self::Meta>;

    /// Applies a committed entry.
    fn apply(&self, entry: Self::Entry);

    /// Builds and stores a snapshot.
    fn build(&self) -> impl Future<Output = io::Result<(Self::Meta, Self::Data)>> + Send;

    /// Stores a leader's snapshot, and takes its state.
    fn install(&self, meta: &Self::Meta, data: Self::Data) -> impl Future<Output = io::Result<()>> + Send;

    /// Returns the stored snapshot.
    fn current(&self) -> io::Result<Option<(Self::Meta, Self::Data)>>;

    /// Answers `get_current_snapshot`.
    fn current_for_raft(&self) -> impl Future<Output = io::Result<Option<(Self::Meta, Self::Data)>>> + Send {
        async { self.current() }
    }

    /// Returns an empty snapshot for the chunked transport of openraft 0.9 to fill.
    fn empty_snapshot(&self) -> io::Result<Self::Data> {
        Err(io::Error::other("snapshots are sent by `full_snapshot`"))
    }
}

/// Implements `RaftStateMachine` for the version of openraft whose types the application uses.
#[derive(Clone)]
pub struct StateMachine<A>(pub A);
