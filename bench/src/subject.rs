//! The trait through which the benchmarks drive every engine.

use std::sync::Arc;

use crate::flight::Done;

/// One entry for one group.
#[derive(Clone, Debug)]
pub struct Item {
    /// The group; an engine without groups writes all of them into its one log.
    pub group: u64,
    /// The entry's index in its group; the first is 1.
    pub index: u64,
    /// Its bytes.
    pub data: Arc<[u8]>,
}

/// The key of an entry in a database, in the order of groups and indexes.
#[must_use]
pub fn key(group: u64, index: u64) -> [u8; 16] {
    (u128::from(group) << 64 | u128::from(index)).to_be_bytes()
}

/// Adds up the 64-bit words of an entry. This is a cheap way to make a reader load every byte.
#[must_use]
pub fn sum(entry: &[u8]) -> u64 {
    entry.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)).fold(0, u64::wrapping_add)
}

/// An engine that is open on a directory of its own.
pub trait Subject: Send + Sync {
    /// Appends the items as one batch and waits until it is durable.
    fn append(&self, items: &[Item]) -> anyhow::Result<()>;

    /// Appends an item, and does not wait until it is durable.
    ///
    /// # Errors
    /// If the write fails, or the engine does not support this.
    fn append_unsynced(&self, item: Item) -> anyhow::Result<()> {
        anyhow::bail!("this engine cannot append entry {} without a sync", item.index)
    }

    /// Waits until all items of [`Subject::append_unsynced`] are durable.
    fn sync(&self) -> anyhow::Result<()> {
        Ok(())
    }

    /// Compacts each group up to and including its index. Does nothing for engines that compact on their own or never.
    fn forget(&self, _upto: &[(u64, u64)]) -> anyhow::Result<()> {
        Ok(())
    }

    /// Records that each group has a snapshot at `index`, and compacts it up to and including `upto`, which may be 0.
    /// Neither has to be durable before the next append.
    fn snapshot(&self, groups: &[u64], _index: u64, upto: u64) -> anyhow::Result<()> {
        self.forget(&groups.iter().map(|group| (*group, upto)).collect::<Vec<_>>())
    }

    /// Reads entries of a group, and gives how many bytes they have.
    ///
    /// # Errors
    /// If an entry is missing, or the engine does not support reads.
    fn read(&self, group: u64, first: u64, count: u64) -> anyhow::Result<u64> {
        anyhow::bail!("no entries {first} to {} of group {group} are read here", first + count - 1)
    }

    /// Reads one entry and returns its [`sum`].
    ///
    /// # Errors
    /// If the entry is missing, or the engine does not support this.
    fn sum(&self, group: u64, index: u64) -> anyhow::Result<u64> {
        anyhow::bail!("this engine cannot sum entry {index} of group {group}")
    }

    /// Appends one item and calls back when it is durable. An engine without callbacks returns the arguments in
    /// `Err`, and the harness batches them instead.
    fn submit(&self, item: Item, done: Done) -> Result<(), (Item, Done)> {
        Err((item, done))
    }
}
