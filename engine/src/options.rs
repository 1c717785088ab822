//! What a caller may choose: once at creation, and again at each open.
//!
//! I own the defaults and the checks. I know no file.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_format::lengths::halved;

use crate::error::{Error, Result};
use crate::sides::Mirror;
use crate::space::{self, Space};
use crate::types::{Epoch, GroupId, Identity, Index, Shape};

/// Prepared segments that stand behind every entry: one for the next recovery, one that it may fill with
/// entries of an unfinished frame, two that control records use in turn on a full disk.
pub(crate) const RESERVED_SEGMENTS: usize = 4;
/// So many prepared segments are kept when others are dead. More than the one that is prepared ahead: a log that is
/// compacted as it grows then neither fills segments nor removes any, whichever comes first. Where segments grow, only
/// while the store is busy.
pub(crate) const SEGMENTS_KEPT: usize = RESERVED_SEGMENTS + 4;

/// Chunks of a snapshot that are packed or unpacked at once, if there are as many processors.
pub(crate) const SNAPSHOT_THREADS: usize = 2;

/// What `create` fixes for the life of a store.
#[derive(Clone, Debug)]
pub struct CreateOptions {
    /// The cluster that the store belongs to.
    pub cluster: u64,
    /// The node within the cluster.
    pub node: u64,
    /// Bytes in a segment file of full size. 64 MiB by default.
    pub segment_bytes: u64,
    /// Bytes in the first segments at least. 256 KiB by default. Segments double with use up to `segment_bytes`, and up
    /// to four times that where the state of all groups needs it.
    ///
    /// With `segment_bytes` here, or more, nothing grows: every segment has the full size, those of the reserve too, and
    /// more are kept for reuse. No batch then waits for a longer reserve, and the store holds five to nine segments
    /// beside its sealed ones.
    pub first_segment_bytes: u64,
    /// The alignment unit in bytes, 4096 or 512: a batch starts on a fresh one, and it is what a
    /// power loss is assumed to write whole. 512 writes less, and trusts the disk's sectors more.
    pub unit: u32,
    /// The store's sixteen bytes of identity; drawn at random when absent. Fix it to get the same
    /// bytes for the same operations.
    pub seed: Option<[u8; 16]>,
    /// Accepts NFS. Other network file systems and FUSE are accepted without it. On all of them a sync is only as
    /// durable as the server or driver makes it, which [`RecoveryReport::caveat`](crate::RecoveryReport::caveat) reports.
    pub allow_any_file_system: bool,
    /// The node had a store before, which is lost or refused. Each group is then recovering from its creation, over
    /// restarts and crashes, until it has caught up ([`Engine::rejoin_token`](crate::Engine::rejoin_token)). No process
    /// may use the old store any more, and `seed` must not be the old one's.
    pub replacement: bool,
}

impl CreateOptions {
    /// The defaults for a node of a cluster.
    #[must_use]
    pub fn new(cluster: u64, node: u64) -> Self {
        Self {
            cluster,
            node,
            segment_bytes: 64 << 20,
            first_segment_bytes: 256 << 10,
            unit: 4096,
            seed: None,
            allow_any_file_system: false,
            replacement: false,
        }
    }

    /// Bytes that a new store takes on disk: its first segment and the reserve.
    #[must_use]
    pub fn initial_bytes(&self) -> u64 {
        let first = self.check().map_or(self.segment_bytes, |()| self.shape([0; 16]).at_least(0));
        first.saturating_mul(1 + RESERVED_SEGMENTS as u64)
    }

    /// The shape of a store with these options, which were checked.
    pub(crate) fn shape(&self, store: [u8; 16]) -> Shape {
        let identity = Identity { cluster: self.cluster, node: self.node, store };
        let shape = |halvings| Shape { identity, unit: self.unit, size: self.segment_bytes, halvings };
        let is_enough = |shape: &Shape| {
            let first = halved(shape.size, shape.halvings).filter(|len| *len >= self.first_segment_bytes);
            first.is_some_and(|len| Space::of(shape, len, u64::MAX).is_usable())
        };
        (1..).map(shape).take_while(is_enough).last().unwrap_or(shape(0))
    }

    pub(crate) fn check(&self) -> Result<()> {
        if let Some((option, why)) = space::fault(self.segment_bytes, self.unit) {
            return Err(Error::InvalidOption { option, why });
        }
        if Space::is_enough(self.segment_bytes, self.unit) {
            return Ok(());
        }
        let why =
            "no room for a vote and an entry in units of 4096; 24 KiB, 28 KiB, and 36 KiB and more have it";
        Err(Error::InvalidOption { option: "segment_bytes", why })
    }
}

/// Who does the work that no caller waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Driver {
    /// Background threads: one commits what nobody waits for, and for many callers at once; one prepares and recycles segments,
    /// one merges them, one delivers callbacks once there are any; up to three more while a snapshot is written, up to two while
    /// one is streamed, and one for each batch that waits for room. A mirror has three more.
    #[default]
    Threads,
    /// Nothing runs in the background: `wait`, `begin_flush` and `maintain` do everything on the
    /// caller's thread. For hosts with a loop of their own, and for deterministic tests.
    Caller,
}

/// What an open does about acknowledged entries or a snapshot that are damaged while all their names are
/// known. Any other loss refuses a writable open, whatever the policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecoveryPolicy {
    /// The open goes on and the report names them. The groups that they belong to take no vote and no
    /// entry until a peer gave them back ([`Engine::repair`](crate::Engine::repair)) or a truncation, a
    /// compaction or an installed snapshot made them needless.
    #[default]
    Block,
    /// The open refuses.
    Refuse,
}

/// What a host has seen of a store and keeps elsewhere. A directory that was rolled back as a whole is
/// consistent in itself; only a witness from outside tells.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Witness {
    /// The newest epoch that an open returned.
    pub epoch: Epoch,
    /// Commit indexes that were reached, by group.
    pub commits: BTreeMap<GroupId, Index>,
}

/// When the live entries of old segments are merged into a shorter file, so that the segments can be used again. Without
/// that, one group that does not compact keeps every segment that it wrote to.
///
/// A merge is due when sealed segments exceed both `amplification` and `dead_bytes`. An entry counts as its bytes and 21
/// more; all else is dead, the padding of small frames too.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MergePolicy {
    /// Bytes on disk for each live byte; at least 1.25, and 2 by default. The lower, the more often entries move.
    pub amplification: f64,
    /// So many dead bytes are left alone. 32 MiB by default.
    pub dead_bytes: u64,
    /// A store is busy until no segment was sealed for so long, or the disk has no room for one. 10 s by default. With
    /// [`Driver::Caller`] no time passes: a host that knows its store to be quiet merges with zero.
    ///
    /// A busy store neither counts nor merges a segment whose entries die fast, so that all would be gone eight segments
    /// later; unless few are left and a slow group has some of them. Nor one of the last four whose groups have all
    /// compacted within those. With [`Driver::Threads`] it also keeps up to four
    /// dead segments for reuse, unless the disk is nearly full. A quiet or closed store keeps one.
    pub age: Duration,
    /// How fast a merge writes, with [`Driver::Threads`]. 128 MiB by default. That slows no append down: where a merge falls
    /// behind, the store grows.
    pub bytes_per_second: u64,
}

impl MergePolicy {
    /// As much as can be had, at once: for [`Engine::merge`](crate::Engine::merge) when space is short.
    pub const EAGER: Self =
        Self { amplification: 1.25, dead_bytes: 0, age: Duration::ZERO, bytes_per_second: u64::MAX };

    pub(crate) fn check(&self) -> Result<()> {
        if self.amplification >= Self::EAGER.amplification && self.bytes_per_second > 0 {
            return Ok(());
        }
        let why = "amplification must be at least 1.25, and bytes_per_second at least 1";
        Err(Error::InvalidOption { option: "merge", why })
    }
}

impl Default for MergePolicy {
    fn default() -> Self {
        Self {
            amplification: 2.0,
            dead_bytes: 32 << 20,
            age: Duration::from_secs(10),
            bytes_per_second: 128 << 20,
        }
    }
}

/// What each open may choose.
#[derive(Clone, Debug)]
pub struct Options {
    /// Cluster and node that the store must belong to; unchecked when absent.
    pub expect: Option<(u64, u64)>,
    /// What the host knows of the store's past; unchecked when absent.
    pub witness: Option<Witness>,
    /// What to do about damage that single groups can be healed of.
    pub recovery: RecoveryPolicy,
    /// The largest entry in bytes. 8 MiB by default; at most a quarter of a segment in any case.
    pub max_entry_bytes: u32,
    /// The largest batch in bytes. 16 MiB by default; at most a quarter of a segment in any case.
    pub max_batch_bytes: u32,
    /// Bytes that may wait for durability at once. 64 MiB by default.
    pub max_in_flight_bytes: u64,
    /// Entries that may wait for durability at once. 65,536 by default.
    pub max_in_flight_entries: u64,
    /// Syncs that may run at once. 2 by default.
    pub max_syncs_in_flight: u32,
    /// When nothing happened for so long, all that is durable is marked so: a stop after that leaves no
    /// [`maybe_acked`](crate::RecoveryReport::maybe_acked) entries behind. Costs two small writes and syncs,
    /// for which no append waits. `None` by default; needs [`Driver::Threads`], elsewhere `maintain` does it.
    pub mark_when_idle: Option<Duration>,
    /// So many of the newest sealed segments are pinned until an archive [has them](crate::Engine::archived), also over
    /// restarts. Beyond that, and on a full disk, pins are given up. Each segment that goes before the archive has said that it
    /// has it brings a warning; an open forgets what was said, so push soon after it. 0 by default: there is no archive.
    pub unarchived_segments: u32,
    /// Who does the work that no caller waits for.
    pub driver: Driver,
    /// When old segments are merged; with `None` never, but by [`Engine::merge`](crate::Engine::merge).
    pub merge: Option<MergePolicy>,
    /// Level of zstd for snapshot chunks, or `None` to store them as they are. 1 by default.
    pub zstd_level: Option<i32>,
    /// The most bytes in a snapshot chunk before compression. 1 MiB by default. The content says where a chunk ends, after a quarter of
    /// this at least, and after 4 KiB. Give all nodes the same, or their own snapshots share no chunks.
    /// While a snapshot is written there is memory for about ten chunks, and with `read_from` for up to 3 MiB more on each of its
    /// threads. While one is streamed there is for six; with [`Driver::Caller`] for two.
    pub chunk_bytes: u32,
    /// Bytes, before compression, of all snapshots that are on their way in. 256 GiB by default.
    pub max_incoming_bytes: u64,
    /// A transfer without a call for so long has lost its peer. It is given up by the next offer or snapshot writer of any group, by a
    /// batch that finds the disk full, or by `maintain`. The time begins anew at an open. 10 minutes by default.
    pub max_incoming_idle: Duration,
    /// Bytes of chunks, as they travel, that the store sends and receives in a second. No limit by default.
    pub transfer_bytes_per_second: Option<std::num::NonZeroU64>,
    /// A second directory that holds the same. `None` by default.
    pub mirror: Option<Mirror>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            expect: None,
            witness: None,
            recovery: RecoveryPolicy::default(),
            max_entry_bytes: 8 << 20,
            max_batch_bytes: 16 << 20,
            max_in_flight_bytes: 64 << 20,
            max_in_flight_entries: 65_536,
            max_syncs_in_flight: 2,
            mark_when_idle: None,
            unarchived_segments: 0,
            driver: Driver::Threads,
            merge: Some(MergePolicy::default()),
            zstd_level: Some(1),
            chunk_bytes: 1 << 20,
            max_incoming_bytes: 256 << 30,
            max_incoming_idle: Duration::from_secs(600),
            transfer_bytes_per_second: None,
            mirror: None,
        }
    }
}

impl Options {
    /// Threads beside the host's own that pack a snapshot: one more than work at once, for one waits for a sync.
    pub(crate) fn packing_threads(&self) -> usize {
        self.threads().map_or(0, |threads| threads + 1)
    }

    /// Threads beside the host's own that unpack a snapshot.
    pub(crate) fn unpacking_threads(&self) -> usize {
        self.threads().unwrap_or(0)
    }

    pub(crate) fn check_expected(&self, found: &Identity) -> Result<()> {
        let other = self.expect.filter(|expected| *expected != (found.cluster, found.node));
        other.map_or(Ok(()), |expected| Err(Error::WrongIdentity { expected, found: *found }))
    }

    fn threads(&self) -> Option<usize> {
        let processors = || std::thread::available_parallelism().map_or(1, usize::from);
        (self.driver == Driver::Threads).then(|| processors().min(SNAPSHOT_THREADS))
    }

    pub(crate) fn check(&self) -> Result<()> {
        let bad = |option, why| Err(Error::InvalidOption { option, why });
        self.merge.as_ref().map_or(Ok(()), MergePolicy::check)?;
        if !(1..=64).contains(&self.max_syncs_in_flight) {
            return bad("max_syncs_in_flight", "must be 1 to 64");
        }
        if !(512..=64 << 20).contains(&self.chunk_bytes) {
            return bad("chunk_bytes", "must be 512 to 64 MiB");
        }
        if self.max_batch_bytes == 0 || self.max_in_flight_bytes < u64::from(self.max_batch_bytes) {
            return bad("max_in_flight_bytes", "must be at least max_batch_bytes");
        }
        if self.mirror.is_some() {
            return bad("mirror", "is for `open` and `open_mirrored_in`");
        }
        if self.max_in_flight_entries == 0 {
            return bad("max_in_flight_entries", "must be at least 1");
        }
        Ok(())
    }
}
