//! The methods of [`Engine`] that find and repair corruption, resync a mirror, and let a replacement catch up.

use seawall_format::types::{Entry, GroupId, Vote};

use super::Engine;
use crate::engine::Scrubbed;
use crate::types::error::Result;
use crate::types::report::Lost;
use crate::vfs::Vfs;
#[cfg(doc)]
use crate::{Error, backup::Purpose};

/// # Manual recovery: corruption
///
/// An adapter's supervisor repairs from peers by itself. Without one, see the module [`repair`](crate::repair).
impl<V: Vfs> Engine<V> {
    /// The acknowledged data that is corrupt or missing, as found by recovery, a scrub or a read. Empty for a healthy
    /// store.
    #[must_use]
    pub fn lost(&self) -> Vec<Lost> {
        self.raw.lost()
    }

    /// Verifies the checksums of about `max_bytes` of entries and snapshots, continuing where the previous call stopped.
    ///
    /// Corruption is added to [`Engine::lost`] and to the audit log, and blocks its group. Call this as often as the
    /// disk can afford. It reads through the page cache: cached bytes are read from the disk again only if they fail
    /// verification.
    ///
    /// A pass begins with the frames and footers of the sealed segments, and rebuilds each segment whose damage needs no
    /// peer. A segment is read in one call, which may therefore exceed `max_bytes` by its size.
    pub fn scrub(&self, max_bytes: u64) -> Result<Scrubbed> {
        self.raw.scrub(max_bytes)
    }

    /// Replaces a corrupt entry with a peer's copy. Returns `false` if the stored entry is intact. Durable on return.
    ///
    /// The copy is accepted only if its identity and checksum are those of the acknowledged entry. If the entry's frame was
    /// destroyed, the checksum is lost, and Raft's Log Matching property identifies the copy by its index, term and leader.
    /// **The peer must be trusted**: the checksum is a CRC-32, which detects accidents but is easy to forge. If peers may
    /// lie, verify the entry yourself or install a snapshot.
    ///
    /// The corrupt bytes are kept in `quarantine/`. The entry's whole segment is copied, so repair several entries in one
    /// call of [`Engine::repair_range`]. Other groups keep writing meanwhile. With its last corrupt
    /// entry, the segment loses all its other damage.
    pub fn repair(&self, group: GroupId, entry: &Entry) -> Result<bool> {
        self.raw.repair(group, entry)
    }

    /// As [`Engine::repair`] for each entry, but copies each affected segment only once. Returns how many entries were
    /// corrupt. If an entry is refused, those before it are still repaired.
    pub fn repair_range(&self, group: GroupId, entries: &[Entry]) -> Result<u64> {
        self.raw.repair_range(group, entries)
    }

    /// As [`Engine::repair_range`], for entries of several groups.
    #[doc(hidden)]
    pub fn repair_all<'a>(&self, entries: impl IntoIterator<Item = (GroupId, &'a Entry)>) -> Result<u64> {
        self.raw.repair_all(&Vec::from_iter(entries))
    }

    /// Repairs what needs no peer, and returns what is still [lost](Engine::lost). Durable on return.
    ///
    /// A corrupt entry is taken from a duplicate frame or the frame that a recovery copied, or is found without a corrupt
    /// entry table. If that fails and an intact snapshot covers the entry, **the log is compacted** up to it.
    /// Call this while the group's Raft instance is stopped.
    pub fn repair_locally(&self) -> Result<Vec<Lost>> {
        self.raw.repair_locally()
    }

    /// Replaces a corrupt or missing chunk of a group's snapshot with a peer's copy, as [`SnapshotReader::read_chunk`]
    /// returns it. Returns `false` if the stored chunk is intact. Durable on return.
    ///
    /// [`SnapshotReader::damaged_chunks`] lists what to fetch. The copy is accepted only if the manifest lists its hash.
    /// The corrupt file is kept in `quarantine/`. A lost manifest cannot be repaired this way: install a snapshot.
    ///
    /// [`SnapshotReader::damaged_chunks`]: crate::SnapshotReader::damaged_chunks
    /// [`SnapshotReader::read_chunk`]: crate::SnapshotReader::read_chunk
    pub fn repair_chunk(&self, group: GroupId, raw: &[u8]) -> Result<bool> {
        self.raw.repair_chunk(group, raw)
    }
}

/// # Manual recovery: mirrors
impl<V: Vfs> Engine<V> {
    /// Synchronizes the two members of a mirror while writes continue, and returns when both are healthy.
    ///
    /// Reads every segment and snapshot and the identity on both members, repairs each from the other, and resyncs a degraded member
    /// immediately. Call it periodically, because reads and scrubs check only one member.
    ///
    /// # Errors
    /// [`Error::Mirror`] if a member remains degraded.
    pub fn resync(&self) -> Result<()> {
        self.raw.resync()
    }

    /// Like [`Engine::resync`], but treats a directory without store files as a new disk and fills it, leaving other files
    /// alone. No other call writes to such a directory, because it may be the mount point of a missing volume.
    pub fn resync_new_disk(&self) -> Result<()> {
        self.raw.resync_new_disk()
    }
}

/// # Manual recovery: replacing a lost store
impl<V: Vfs> Engine<V> {
    /// The token that the cluster must commit next before a group of a [replacement](crate::CreateOptions::replacement) can
    /// rejoin. Returns `None` once the group has rejoined. Do not start its Raft instance before that. A token is valid
    /// only for this handle.
    ///
    /// Propose any command that contains these ASCII bytes unchanged, pass the committed entries to [`Engine::catch_up`],
    /// and call this again. No entry from before the loss can contain a token, so a quorum that commits one has superseded
    /// all votes and acknowledgements of the lost store. Two tokens are needed: `docs/design/recovery.md` explains why.
    /// The idea is the nonce in Liskov and Cowling, "Viewstamped Replication Revisited", 2012, section 4.3.
    ///
    /// ```
    /// # use seawall::{CreateOptions, Engine, Entry, GroupId, Options, Vote};
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (dir, group) = (tempfile::tempdir()?, GroupId(1));
    /// # let usual = CreateOptions { segment_bytes: 1 << 20, ..CreateOptions::new(1, 1) };
    /// # let commit_at_peers = |token: String, from: seawall::Index| [Entry::command(from.0, 3, token.into_bytes())];
    /// Engine::create(&dir, &CreateOptions { replacement: true, ..usual })?;
    /// let (engine, _) = Engine::open(&dir, Options::default())?;
    /// engine.create_group(group)?;
    /// assert!(engine.save_vote(group, Vote::new(4, 0, [])).is_err());
    ///
    /// while let Some(token) = engine.rejoin_token(group)? {
    ///     let committed = commit_at_peers(token, engine.group(group)?.last.index.next());
    ///     engine.catch_up(group, &committed, |entry| Vote::new(entry.id.term.0, 0, []))?;
    /// }
    /// engine.save_vote(group, Vote::new(4, 0, []))?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::UnknownGroup`].
    pub fn rejoin_token(&self, group: GroupId) -> Result<Option<String>> {
        self.raw.rejoin_token(group)
    }

    /// Appends a peer's entries to a recovering group. The peer must know that they are **committed**. Durable on return.
    /// If the peer has compacted its log, install its snapshot first.
    ///
    /// The group rejoins at the entry that contains its last [token](Engine::rejoin_token). `vote` must return the vote
    /// under which that entry was written. Later entries are ignored, as are all entries for a group that is not
    /// recovering.
    ///
    /// # Errors
    /// Like [`Engine::append`], and [`Error::StaleVote`] if the vote is below the entry's term. Some of the entries may
    /// have been stored: resume after [`GroupStatus::last`](crate::GroupStatus::last), as after a crash.
    pub fn catch_up(&self, group: GroupId, committed: &[Entry], vote: impl Fn(&Entry) -> Vote) -> Result<()> {
        self.catch_up_encoded(group, committed, |at| &committed[at].data, vote)
    }

    /// Like [`Engine::catch_up`], for entries whose payloads are compressed or encrypted. Tokens are searched in
    /// `plain(i)`, which is the decoded content of `committed[i]`.
    ///
    /// # Errors
    /// As [`Engine::catch_up`].
    pub fn catch_up_encoded<'a>(
        &self,
        group: GroupId,
        committed: &[Entry],
        plain: impl Fn(usize) -> &'a [u8],
        vote: impl Fn(&Entry) -> Vote,
    ) -> Result<()> {
        self.raw.catch_up_encoded(group, committed, &plain, &vote)
    }

    /// For an application without a supervisor, which would learn from the peers whether a group is new.
    ///
    /// Creates a group of which this node has never been a member, and which therefore needs no recovery. Durable on
    /// return. In a [replacement](crate::CreateOptions::replacement), the group is usable at once and starts with an empty
    /// vote of term 0 and rank 0. In any other store, this is the same as [`Engine::create_group`].
    ///
    /// # Errors
    /// [`Error::GroupExists`], even if the existing group is recovering, or any error of a write.
    pub fn create_new_group(&self, group: GroupId) -> Result<()> {
        self.raw.create_new_group(group)
    }

    /// Ends the recovery of a group that runs no Raft instance, such as one that only stores snapshots. Durable on return.
    /// A [restore](Purpose::Replacement) leaves such a group recovering, with no peer to catch up from. After this call, it
    /// has the same vote as after [`Engine::create_new_group`].
    ///
    /// # Errors
    /// [`Error::UnknownGroup`], or any error of a write.
    #[doc(hidden)]
    pub fn skip_catch_up(&self, group: GroupId) -> Result<()> {
        self.raw.skip_catch_up(group)
    }

    /// The groups that a peer has shown to have forgotten votes or entries, in ascending order. They keep their data, and their
    /// supervisors do not run Raft until they have caught up, and the next open refuses any other vote or entry for them.
    /// [Recovering](crate::GroupStatus::recovering) groups are not included.
    #[must_use]
    #[doc(hidden)]
    pub fn stale_groups(&self) -> Vec<GroupId> {
        self.raw.stale_groups()
    }
}
