//! Founds a new cluster from the stores of an old one.
//!
//! raft-rs takes its configuration from the storage at the start, and from the application afterwards. So the founding
//! stores the new configuration in a record, and appends one *founding entry*: a configuration change that adds the founder
//! again, changes nothing, and makes `apply_conf_change` return the new configuration to the application.
//!
//! Up to that entry, the log belongs to the old cluster. `group::storage` keeps these invariants for it:
//!
//! - Raft starts with the new configuration, whatever the snapshot or the state machine has.
//! - The old configuration changes are delivered as empty entries.
//! - No peer gets these entries, or a snapshot from before the founding entry. A joiner therefore has either all of the
//!   founder's data, or no configuration with which it could campaign.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::{ConfState, Entry, EntryType};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{Engine, Error, Founding, GroupId, Outcome, SalvageReport, SnapshotOwner, Vote, WriteBatch};

use crate::conf_change;
use crate::convert::{EMPTY_ENTRY_LEN, from_vec, stored};
use crate::group::Group;
use crate::records::{APPLIED, Applied, FOUNDED, INSTALLING};
use crate::writer::check_durable;

/// Writes the first store of a new cluster into a missing or empty directory. Durable on return.
///
/// `node` is the id of the new store and its Raft id, and `voters` are the members of each of its groups. The other voters
/// start with empty, ordinary stores of the new cluster, and must **not** call [`Group::bootstrap`].
///
/// The founder [starts](Group::start) as after any restart. A state machine that is durable itself must be the one that belongs
/// to the first source, or be empty if the store has a snapshot.
/// Raft delivers the rest of the old log, and then an `EntryConfChangeV2`, which must be passed to
/// `apply_conf_change` as usual. The joiners receive a snapshot from after that entry.
///
/// # Errors
/// [`Error::InvalidOption`] if `voters` lacks `node` or has 0, or if the first source was interrupted while it installed an
/// external snapshot. Otherwise as [`Founding::write_in`].
pub fn found<V: Vfs>(
    founding: &Founding<V>,
    dir: impl AsRef<Path>,
    node: u64,
    voters: &[u64],
) -> seawall::Result<SalvageReport> {
    found_in(founding, &OsVfs::at(dir), node, voters)
}

/// Like [`found`], on any file system.
///
/// # Errors
/// As [`found`].
#[doc(hidden)]
pub fn found_in<V: Vfs, T: Vfs>(
    founding: &Founding<V>,
    vfs: &T,
    node: u64,
    voters: &[u64],
) -> seawall::Result<SalvageReport> {
    if !voters.contains(&node) || voters.contains(&0) {
        return Err(Error::InvalidOption { option: "voters", why: "must include the founder, and not 0" });
    }
    let mut conf = ConfState::default();
    conf.voters = voters.to_vec();
    conf.voters.sort_unstable();
    conf.voters.dedup();
    founding.write_in(vfs, node, |engine, group| set_members(engine, group, node, &conf))
}

fn set_members<V: Vfs>(
    engine: &Arc<Engine<V>>,
    group: GroupId,
    node: u64,
    conf: &ConfState,
) -> seawall::Result<()> {
    if engine.record(group, INSTALLING)?.is_some() {
        let why =
            "was interrupted while it installed an external snapshot; start its node once, or choose another";
        return Err(Error::InvalidOption { option: "source", why });
    }
    let (status, mut batch) = (engine.group(group)?, WriteBatch::new());
    let old_term = status.vote.map_or(0, |vote| vote.key.term.0).max(status.last.term.0);
    let applied = record_index(engine, group, APPLIED)?;
    // If the end of the log is lost but the state machine has applied it, empty entries take its place. Nobody reads them.
    for index in status.last.index.0 + 1..=applied {
        let (mut entry, mut batch) = (Entry::default(), WriteBatch::new());
        (entry.index, entry.term) = (index, old_term);
        batch.append(group, stored(&entry));
        drop(engine.write_timeout(batch, Duration::MAX)?);
    }
    let mut entry = Entry::default();
    entry.set_entry_type(EntryType::EntryConfChangeV2);
    (entry.index, entry.term) = (applied.max(status.last.index.0) + 1, old_term + 1);
    entry.data = from_vec(conf_change::add_voter(node));
    batch.vote(group, Vote::new(entry.term, 0, [])).append(group, stored(&entry));
    // The state machine may be lost, or newer than a backup. It is loaded again if the store has all that it needs.
    let has_snapshot = status.snapshot.is_some_and(|pointer| pointer.owner == SnapshotOwner::Owned);
    if has_snapshot && (1..=status.last.index.0).contains(&applied) {
        batch.delete_record(group, APPLIED);
    }
    batch.put_record(group, FOUNDED, Applied { index: entry.index, conf: conf.clone() }.encode());
    match engine.write_timeout(batch, Duration::MAX)?.wait() {
        Outcome::Durable => Ok(()),
        outcome => Err(Error::NotAcknowledged { outcome, cause: "the new store failed".into() }),
    }
}

/// The index that one of this crate's records starts with, or 0 if the group has no such record.
pub(crate) fn record_index<V: Vfs>(engine: &Engine<V>, group: GroupId, key: &str) -> seawall::Result<u64> {
    let record = engine.record(group, key)?.unwrap_or_default();
    Ok(record.first_chunk().map_or(0, |index| u64::from_le_bytes(*index)))
}

impl<V: Vfs> Group<V> {
    /// Turns the configuration changes of the old cluster into empty entries.
    pub(crate) fn hide_old_changes(&self, mut entries: Vec<Entry>) -> Vec<Entry> {
        for entry in entries.iter_mut().take_while(|entry| entry.index < self.founded_at) {
            if entry.get_entry_type() != EntryType::EntryNormal {
                entry.set_entry_type(EntryType::EntryNormal);
                (entry.data, entry.context) = Default::default();
            }
        }
        entries
    }

    /// Whether this may be the last of the empty entries with which a founding has replaced a lost end. Its term is a guess.
    pub(crate) fn may_be_filler_entry(&self, index: u64) -> raft::Result<bool> {
        if index + 1 != self.founded_at {
            return Ok(false);
        }
        let mut has_data = false;
        self.scan_intact(index..=index, |entry| {
            has_data = entry.data.len() > EMPTY_ENTRY_LEN;
            ControlFlow::Break(())
        })?;
        Ok(!has_data)
    }

    /// Deletes the founding's record once the old log is compacted. A store that has records cannot always
    /// [catch up after a loss](seawall::Builder::catch_up_after_loss).
    pub(crate) fn forget_founding(&self) -> raft::Result<()> {
        let purged = self.status()?.purged.index.0;
        if self.stored(FOUNDED)?.is_none_or(|founded| purged < founded.index) {
            return Ok(());
        }
        let mut batch = self.batch();
        batch.delete_record(self.id, FOUNDED);
        check_durable(self.submit(batch)?.wait())
    }
}
