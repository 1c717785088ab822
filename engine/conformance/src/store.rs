//! The minimal, framework-independent interface through which the cases drive a store.
//!
//! It models the log of one group with one caller, who chooses the first index.

use std::io;

/// A log id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    /// Its term.
    pub term: u64,
    /// Its index.
    pub index: u64,
}

/// An entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its log id.
    pub id: Id,
    /// The application's command.
    pub payload: String,
}

/// A vote. Later votes compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Vote {
    /// The term.
    pub term: u64,
    /// The node that was voted for.
    pub node: u64,
}

/// A callback that receives the result of an append, exactly once.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The purged and the last id of a log.
pub type Ends = (Option<Id>, Option<Id>);

/// A store under test.
pub trait Store: Send {
    /// Appends entries to the log. They must be readable on return, and `done` must be called when they are durable.
    fn append(&mut self, entries: Vec<Entry>, done: Done) -> io::Result<()>;

    /// Stores a vote. Durable on return.
    fn save_vote(&mut self, vote: Vote) -> io::Result<()>;

    /// The stored vote.
    fn vote(&mut self) -> io::Result<Option<Vote>>;

    /// Removes the entries at `from` and above. This must be durable no later than the next write.
    fn truncate(&mut self, from: u64) -> io::Result<()>;

    /// Removes the entries up to an id, which may be past the end of the log. This must be durable no later than the next
    /// write.
    fn purge(&mut self, upto: Id) -> io::Result<()>;

    /// The entries that the log has in a range.
    fn read(&mut self, from: u64, to: u64) -> io::Result<Vec<Entry>>;

    /// The purged and the last id; the last is the purged one if the log is empty.
    fn ends(&mut self) -> io::Result<Ends>;

    /// Stores the last committed id. A store need not keep it.
    fn save_committed(&mut self, _committed: Id) -> io::Result<()> {
        Ok(())
    }

    /// The last committed id, if the store has kept it.
    fn committed(&mut self) -> io::Result<Option<Id>> {
        Ok(None)
    }

    /// Whether the store keeps snapshots.
    fn keeps_snapshots(&self) -> bool {
        false
    }

    /// Stores a snapshot of what was applied up to an id. Durable on return.
    fn save_snapshot(&mut self, _upto: Id, _content: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The newest snapshot.
    fn snapshot(&mut self) -> io::Result<Option<(Id, String)>> {
        Ok(None)
    }

    /// The token that the other nodes must commit next, if the store replaces a lost one and has not caught up.
    fn rejoin_token(&mut self) -> io::Result<Option<String>> {
        Ok(None)
    }

    /// Passes the next committed entries to a replacement that is catching up. Durable on return.
    fn catch_up(&mut self, _committed: Vec<Entry>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Closes the store cleanly.
    fn close(self: Box<Self>) -> io::Result<()> {
        Ok(())
    }
}
