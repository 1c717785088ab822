//! [`CreateOptions`], which are fixed for the life of a store, and [`Options`], which each open chooses.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_format::lengths::halved;
use seawall_format::space::{self, Space};
use seawall_format::types::{Epoch, GroupId, Identity, Index, Shape};

use crate::types::error::{Error, Result};
use crate::types::mirror::Mirror;

/// Preallocated segments that ordinary entries cannot use: one for the next recovery, one for the unfinished frame that it
/// may rewrite, and two in which control records alternate on a full disk.
pub(crate) const RESERVED_SEGMENTS: usize = 4;
/// The number of preallocated segments that recycling keeps. The surplus lets a log that is compacted as fast as it grows
/// run without zero-filling or deleting segments. A store with growing segments adapts this to its workload.
pub(crate) const SEGMENTS_KEPT: usize = RESERVED_SEGMENTS + 4;

/// The number of snapshot chunks that are compressed or decompressed in parallel, given enough processors.
pub(crate) const SNAPSHOT_THREADS: usize = 2;

/// The settings that are fixed when a store is created.
#[derive(Clone, Debug)]
pub struct CreateOptions {
    /// The cluster that the store belongs to.
    pub cluster: u64,
    /// The node within the cluster.
    pub node: u64,
    /// The size of a full-size segment file. The default is 64 MiB.
    pub segment_bytes: u64,
    /// The minimum size of the first segments. The default is 256 KiB. Segment sizes double as far as the size of batches
    /// and of the live log requires, up to `segment_bytes`, or up to four times that if the state of all groups needs it.
    ///
    /// Set this to `segment_bytes` or more for fixed-size segments. No batch then waits for larger segments to be
    /// preallocated, but the store keeps five to nine full-size segments in addition to the sealed ones.
    pub first_segment_bytes: u64,
    /// The alignment unit in bytes: 4096 (the default) or 512. Each frame starts at a new unit, so that a torn write cannot
    /// damage earlier frames. 512 writes less padding, but relies more on the disk to write its sectors independently.
    pub unit: u32,
    /// The store's unique id, which is random by default. With a fixed id, the same operations produce the same bytes.
    pub seed: Option<[u8; 16]>,
    /// Accepts NFS. Other network file systems and FUSE are accepted without it. On all of them a sync is only as
    /// durable as the server or driver makes it, which [`RecoveryReport::caveat`](crate::RecoveryReport::caveat) reports.
    pub allow_any_file_system: bool,
    /// Set this if the node had a store before, which is lost or unusable. Every group then starts out as recovering, and
    /// stays so across restarts until it has [caught up](crate::Engine::rejoin_token). The old store must never be used
    /// again, and `seed` must differ from the old store's.
    pub replacement: bool,
}

impl CreateOptions {
    /// The default options for a node of a cluster.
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

    /// The disk space that a new store takes: its first segment and the preallocated reserve.
    #[must_use]
    #[doc(hidden)]
    pub fn initial_bytes(&self) -> u64 {
        let first = self.check().map_or(self.segment_bytes, |()| self.shape([0; 16]).at_least(0));
        first.saturating_mul(1 + RESERVED_SEGMENTS as u64)
    }

    /// The geometry of a store with these options, which must have passed `check`.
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
        let why = "is too small for a vote and an entry with a unit of 4096; valid sizes are 24 KiB, 28 KiB, and 36 KiB and more";
        Err(Error::InvalidOption { option: "segment_bytes", why })
    }
}

/// Who performs background work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Driver {
    /// Background threads. One commits batches that nobody waits for or that many callers share, one preallocates and
    /// recycles segments, one rewrites segments, and one runs callbacks once there are any. More run temporarily: up to
    /// three per snapshot writer, two per snapshot reader and one per batch that waits for space. A mirror adds three.
    #[default]
    Threads,
    /// The caller. `wait` and `maintain` do all work on the calling thread. Use this with your own event
    /// loop, or for deterministic tests.
    Caller,
}

/// What a writable open does if acknowledged entries or snapshots are corrupt, and recovery can identify all of them. Any
/// other loss fails the open, unless [`Builder::catch_up_after_loss`](crate::Builder::catch_up_after_loss) covers it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecoveryPolicy {
    /// Open the store and list the losses in the report. An affected group accepts no votes or entries until the data is
    /// [repaired](crate::Engine::repair), or removed by a truncation, a compaction or a snapshot install.
    #[default]
    Block,
    /// Fail the open with [`Error::Corrupt`].
    Refuse,
}

/// A rollback guard: progress of the store that the application records somewhere else. A directory
/// that was restored from an old copy is consistent in itself, so only such an external record can reveal the rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RollbackGuard {
    /// The newest epoch that an open has returned.
    pub epoch: Epoch,
    /// The commit index that each group has reached.
    pub commits: BTreeMap<GroupId, Index>,
}

/// When to garbage-collect the log by *merging*: rewriting the live entries of old segments into a smaller file, so that
/// the segments can be recycled. Without it, a group that never compacts pins every segment that it has written to.
///
/// A rewrite is due when the sealed segments exceed both `amplification` and `dead_bytes`. A live entry counts as its
/// payload plus 21 bytes. Everything else is garbage, including the padding of small frames.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MergePolicy {
    /// The target space amplification: disk bytes per live byte, at least 1.25. The default is 2. Lower values rewrite
    /// more.
    pub amplification: f64,
    /// The amount of garbage that is tolerated. The default is 32 MiB. An [idle](MergePolicy::age) store tolerates an eighth.
    pub dead_bytes: u64,
    /// The store counts as busy until no segment has been sealed for this long, or the disk has no space for another. The
    /// default is 10 s. With [`Driver::Caller`] this time never elapses, so pass zero when you know that the store is idle.
    ///
    /// A busy store skips segments that compaction is likely to free soon. These are segments that would be empty eight
    /// segments later at the current rate (unless few entries remain and a slow group has some of them), and the last four
    /// segments if all their groups have compacted within them. Unless the disk is nearly full, a store also keeps the free
    /// segments that it is likely to fill again. It keeps only one when it is closed, or when it is no longer busy and has
    /// not sealed a segment for three times as long as usual.
    ///
    /// With [`Driver::Threads`], a store is idle once nothing has been written for three times this long, or only a few
    /// records after a busier time. It then
    /// [shrinks](crate::Engine::shrink) if that frees more than an eighth of `dead_bytes`, and more than its entries take.
    /// A store with [`unarchived_segments`](Options::unarchived_segments) does not.
    pub age: Duration,
    /// The rate limit for rewrites with [`Driver::Threads`]. The default is 128 MiB/s. Appends are never throttled: if
    /// rewriting falls behind, the store grows.
    pub bytes_per_second: u64,
}

impl MergePolicy {
    /// Reclaims as much space as possible, without delay. Pass it to [`Engine::merge`](crate::Engine::merge) when space is
    /// low.
    pub const EAGER: Self =
        Self { amplification: 1.25, dead_bytes: 0, age: Duration::ZERO, bytes_per_second: u64::MAX };

    pub(crate) fn check(&self) -> Result<()> {
        if self.amplification >= Self::EAGER.amplification && self.bytes_per_second > 0 {
            return Ok(());
        }
        let why = "needs an amplification of at least 1.25 and a bytes_per_second of at least 1";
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

/// The settings for opening a store. They may differ from one open to the next.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster and node that the store must belong to. `None` skips the check.
    pub expect: Option<(u64, u64)>,
    /// The rollback guard. `None` skips the check.
    pub witness: Option<RollbackGuard>,
    /// What to do about corruption that affects only individual groups.
    pub recovery: RecoveryPolicy,
    /// The maximum size of an entry. The default is 8 MiB. It is capped at a quarter of a segment.
    pub max_entry_bytes: u32,
    /// The maximum size of a batch. The default is 16 MiB. It is capped at a quarter of a segment.
    pub max_batch_bytes: u32,
    /// The limit on bytes that are submitted but not durable yet. The default is 64 MiB.
    pub max_in_flight_bytes: u64,
    /// The limit on entries that are submitted but not durable yet. The default is 65,536.
    pub max_in_flight_entries: u64,
    /// The maximum number of concurrent fsyncs of the log. The default is 2.
    pub max_syncs_in_flight: u32,
    /// The period at which the durable watermark is saved in the high-water file if it has advanced, whether the store is
    /// idle or busy. Damage to the end of the log can pass for a torn write only in what was acknowledged since. A save costs
    /// two small writes and fsyncs, which do not block appends. The default is 500 ms. It needs [`Driver::Threads`];
    /// otherwise call `maintain` as often. Dropping the engine also saves the watermark, even with `None`, unless the store
    /// is poisoned.
    pub mark_when_idle: Option<Duration>,
    /// How many of the newest sealed segments stay pinned, even across restarts, until they are
    /// pushed to an archive. The default is 0, for a store without an archive. Older segments, and all of
    /// them on a full disk, are recycled anyway with a warning. An open forgets what was archived, so push soon after it.
    pub unarchived_segments: u32,
    /// Who performs background work.
    pub driver: Driver,
    /// When to rewrite old segments. With `None`, only [`Engine::merge`](crate::Engine::merge) does so.
    pub merge: Option<MergePolicy>,
    /// The zstd level for snapshot chunks, or `None` for no compression. The default is 1.
    pub zstd_level: Option<i32>,
    /// The maximum uncompressed size of a snapshot chunk. The default is 1 MiB. Chunk boundaries are content-defined, with
    /// a minimum of a quarter of this size and of 4 KiB. Use the same value on all nodes, so that their snapshots share
    /// chunks. A writer buffers about ten chunks, plus up to 3 MiB per thread in `read_from`. A reader buffers six, or two
    /// with [`Driver::Caller`].
    pub chunk_bytes: u32,
    /// The limit on the total uncompressed size of all incoming snapshots. The default is 256 GiB.
    pub max_incoming_bytes: u64,
    /// The idle time after which an incoming transfer expires. The default is 10 minutes, and an open restarts the timer.
    /// Expired transfers are cancelled by the next offer, snapshot writer, `maintain` or batch that finds the disk full.
    pub max_incoming_idle: Duration,
    /// The rate limit for snapshot chunks, sent and received together, in compressed bytes. The default is no limit.
    pub transfer_bytes_per_second: Option<std::num::NonZeroU64>,
    /// A second copy of the store in another directory. The default is `None`. The [`Mirror`] is **experimental**.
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
            mark_when_idle: Some(Duration::from_millis(500)),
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
    /// The worker threads of a snapshot writer. There is one extra, because one is usually waiting for an fsync.
    pub(crate) fn packing_threads(&self) -> usize {
        self.threads().map_or(0, |threads| threads + 1)
    }

    /// The worker threads of a snapshot reader.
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
            return bad("max_syncs_in_flight", "must be between 1 and 64");
        }
        if !(512..=64 << 20).contains(&self.chunk_bytes) {
            return bad("chunk_bytes", "must be between 512 bytes and 64 MiB");
        }
        if self.max_batch_bytes == 0 || self.max_in_flight_bytes < u64::from(self.max_batch_bytes) {
            return bad("max_in_flight_bytes", "must be at least max_batch_bytes");
        }
        if self.mirror.is_some() {
            return bad("mirror", "is supported only by `open` and `open_mirrored_in`");
        }
        if self.max_in_flight_entries == 0 {
            return bad("max_in_flight_entries", "must be at least 1");
        }
        Ok(())
    }
}
