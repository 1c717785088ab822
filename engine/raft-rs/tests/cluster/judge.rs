//! The state machine, the safety checks, and the counters that show that each fault took effect.

use std::collections::BTreeMap;

use raft::eraftpb::{ConfState, Entry};

/// A state machine whose value is a hash of every entry that it has applied.
#[derive(Clone, Default)]
pub(crate) struct Machine {
    pub(crate) applied: u64,
    pub(crate) conf: ConfState,
    hash: u64,
}

impl Machine {
    pub(crate) fn apply(&mut self, entry: &Entry) {
        assert_eq!(entry.index, self.applied + 1, "an entry was skipped or applied twice");
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.hash.to_le_bytes()).update(&entry.term.to_le_bytes());
        // A context is a replacement's token, which is random. Its bytes would keep a seed from replaying.
        let hash = hasher.update(&entry.context.len().to_le_bytes()).update(&entry.data).finalize();
        (self.applied, self.hash) =
            (entry.index, u64::from_le_bytes(*hash.as_bytes().first_chunk().unwrap()));
    }

    /// A snapshot: the hash, then bytes that follow from it. Different groups share no chunk.
    pub(crate) fn to_bytes(&self, group: u64) -> Vec<u8> {
        let mut bytes = vec![0; 1200];
        let mut hasher = blake3::Hasher::new();
        hasher.update(&group.to_le_bytes()).update(&self.hash.to_le_bytes()).finalize_xof().fill(&mut bytes);
        bytes[..8].copy_from_slice(&self.hash.to_le_bytes());
        bytes
    }

    /// The state as an application record: the applied index and the hash.
    pub(crate) fn to_record(&self) -> Vec<u8> {
        [self.applied, self.hash].map(u64::to_le_bytes).concat()
    }

    pub(crate) fn from_record(conf: ConfState, record: &[u8]) -> Self {
        let ([applied, hash], []) = record.as_chunks() else { panic!("not a state: {record:?}") };
        Self { applied: u64::from_le_bytes(*applied), conf, hash: u64::from_le_bytes(*hash) }
    }

    pub(crate) fn from_bytes(group: u64, applied: u64, conf: ConfState, bytes: &[u8]) -> Self {
        let machine = Self { applied, conf, hash: u64::from_le_bytes(*bytes.first_chunk().unwrap()) };
        assert!(machine.to_bytes(group) == bytes, "a snapshot was read back with other bytes");
        machine
    }
}

/// Declares the events, and the list of all of them.
macro_rules! events {
    ($($name:ident),* $(,)?) => {
        /// Something that a run of many seeds must have seen at least once.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Event { $($name),* }
        pub(crate) const EVENTS: &[Event] = &[$(Event::$name),*];
    };
}

events![
    WriteAcknowledged,
    ReadServed,
    MembershipChanged,
    JointConsensus,
    LargestEntryApplied,
    OversizedProposalRefused,
    ReadyLargerThanBatch,
    Compacted,
    SnapshotInstalled,
    SnapshotSentInChunks,
    SnapshotRequested,
    SnapshotWanted,
    Killed,
    PowerLossDroppedWrites,
    RestartWithCommitBehindApplied,
    CorruptEntryFound,
    CorruptSnapshotFound,
    CorruptionHiddenFromRaft,
    RepairedWithEntry,
    RepairedWithSnapshot,
    RepairedWithChunk,
    RepairedByCompaction,
    SectorZeroed,
    StoreLost,
    TokenProposed,
    Rejoined,
    LeadershipHandedOver,
    RemovalRefused,
    OtherGroupWroteWhileBlocked,
    ReadWithoutDescriptor,
    WriteWithoutDescriptor,
    LowSpaceProposalRefused,
    WriteRefusedOnFullDisk,
    RestartOnFullDisk,
    WriteAfterFreeingSpace,
    RestartFromRecords,
    RestartFromStoredAppliedIndex,
    ExternalSnapshotServed,
    ExternalSnapshotInstalled,
    InstallFinishedAtRestart,
    InstallCancelledAtRestart,
    FetchDelivered,
    FetchDropped,
];

pub(crate) type Counts = BTreeMap<Event, u64>;

/// What all nodes have observed, for one seed.
#[derive(Default)]
pub(crate) struct Judge {
    pub(crate) counts: Counts,
    /// The state at each index of each group. An entry counts as acknowledged once any node has applied it.
    history: BTreeMap<(u64, u64), u64>,
    /// The configuration at each index of each group, with sorted lists.
    configurations: BTreeMap<(u64, u64), ConfState>,
    /// For each read, the highest index that was acknowledged when the read began.
    reads: Vec<u64>,
    /// The newest read that was served.
    pub(crate) last_served: Option<usize>,
}

impl Judge {
    pub(crate) fn count(&mut self, event: Event) {
        *self.counts.entry(event).or_default() += 1;
    }

    /// A lost write shows as two different states at one index.
    pub(crate) fn observe(&mut self, group: u64, machine: &Machine) {
        let first = *self.history.entry((group, machine.applied)).or_insert(machine.hash);
        assert_eq!(first, machine.hash, "group {group} lost a write at or before index {}", machine.applied);
        self.observe_configuration(group, machine.applied, machine.conf.clone());
    }

    pub(crate) fn observe_configuration(&mut self, group: u64, index: u64, mut conf: ConfState) {
        for ids in [&mut conf.voters, &mut conf.learners, &mut conf.voters_outgoing, &mut conf.learners_next]
        {
            ids.sort_unstable();
        }
        let first = self.configurations.entry((group, index)).or_insert_with(|| conf.clone());
        assert_eq!(*first, conf, "group {group} has two configurations at index {index}");
    }

    /// Forgets a group whose only copy is gone.
    pub(crate) fn forget(&mut self, group: u64) {
        self.history.retain(|(of, _), _| *of != group);
        self.configurations.retain(|(of, _), _| *of != group);
    }

    /// Whether a configuration of the group that was applied at `index` or later lacks the node.
    pub(crate) fn was_removed(&self, group: u64, node: u64, index: u64) -> bool {
        let mut later = self.configurations.range((group, index)..(group + 1, 0)).map(|(_, conf)| conf);
        later.any(|conf| {
            [&conf.voters, &conf.learners, &conf.voters_outgoing].iter().all(|ids| !ids.contains(&node))
        })
    }

    pub(crate) fn acknowledged(&self, group: u64) -> u64 {
        self.history.range((group, 0)..(group + 1, 0)).next_back().map_or(0, |((_, index), _)| *index)
    }

    /// Returns the number of the read.
    pub(crate) fn begin_read(&mut self, group: u64) -> usize {
        self.reads.push(self.acknowledged(group));
        self.reads.len() - 1
    }

    pub(crate) fn serve_read(&mut self, read: usize, machine: &Machine) {
        let (saw, acknowledged) = (machine.applied, self.reads[read]);
        assert!(saw >= acknowledged, "stale read: it saw index {saw} after {acknowledged} was acknowledged");
        self.last_served = self.last_served.max(Some(read));
        self.count(Event::ReadServed);
    }
}
