//! The shape of a cluster, and the habits of its application.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;

/// A Raft library.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Framework {
    /// raft-rs 0.7.
    RaftRs,
    /// openraft 0.9.
    #[value(name = "openraft-0.9")]
    Openraft09,
    /// openraft 0.10.
    #[value(name = "openraft-0.10")]
    Openraft010,
}

impl fmt::Display for Framework {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no variant is hidden").get_name())
    }
}

/// Where an openraft application gets its snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotSource {
    /// From the store.
    Stored,
    /// It saves them in the store, but `get_current_snapshot` serializes the live state.
    Live,
    /// From its own storage, to which it gives the adapter access.
    Own,
    /// From its own storage. The adapter has only the log.
    LogOnly,
}

/// The node ids of an openraft application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ids {
    /// The node ids of the stores.
    Numbers,
    /// Numbers that differ from the node ids of the stores.
    OtherNumbers,
    /// A type that is not an integer.
    Names,
}

/// The codec of an openraft application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// The adapter's.
    Default,
    /// Its own.
    Custom,
    /// Its own, which never encodes an entry to the same bytes twice.
    RandomNonce,
}

/// Where the state machine of a raft-rs application survives a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Home {
    /// Only in the store's snapshot.
    #[default]
    Snapshot,
    /// In its own storage, where each applied entry is durable at once.
    Durable,
    /// In an application record, which is written with the applied index and the next `Ready`.
    Records,
    /// In external snapshots.
    External,
    /// In external snapshots, but peers get a snapshot of the live state.
    ExternalLive,
}

impl Home {
    pub(crate) fn is_external(self) -> bool {
        matches!(self, Self::External | Self::ExternalLive)
    }
}

/// The ways to handle a `Ready` that raft-rs allows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadyStyle {
    /// Persists, applies, advances, and saves the commit index of the light ready.
    #[default]
    SavesCommit,
    /// Does not save the commit index of the light ready.
    SkipsCommit,
    /// Applies the committed entries, and may snapshot them, before it persists the rest of the `Ready`.
    AppliesFirst,
    /// Uses `advance_append_async`, and `on_persist_ready` some turns later.
    Async,
}

/// How disks fill up once a cluster has passed the liveness check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceCheck {
    /// The logs fill all disks. The cluster must serve again without more space.
    OwnData,
    /// The same, but clients pause while any node signals low space. No Raft may stop.
    PausingClients,
    /// Another program fills the leader's disk. Unless it keeps writing, another node must take over.
    FullLeader,
}

/// How a node gets its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Launch {
    /// An operator knows whether the node and each of its groups are new.
    Operator,
    /// A script creates an ordinary store whenever the volume is empty.
    NewIfEmpty,
    /// Every start uses the automatic intent.
    Auto,
}

/// How a quorum comes to have another history than the voters that are down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fork {
    /// Its machines are reverted to images of one moment.
    RevertedMajority,
    /// The same, and each side stops as soon as it has applied its first write. Only for openraft.
    AfterElections,
    /// One of its nodes has been down, and the others are reverted to images of that moment.
    RevertedFollower,
    /// It consists of the first voters of a group that has grown. They lose their volumes, and begin again.
    WipedFirstMembers,
    /// Its machines are reverted to images from before the group has grown.
    RevertedFirstMembers,
    /// It is one voter that loses its volume, and starts with only itself on its list of members.
    WrongList,
    /// It deletes the group, and creates another with the same id.
    ReusedGroupId,
}

/// The settings that may differ between the nodes of a cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct Habits {
    /// The node runs without a supervisor until it is upgraded.
    pub starts_unsupervised: bool,
    /// Its entries are compressed.
    pub compresses: bool,
    /// It saves a snapshot after this many entries.
    pub snapshot_every: Option<u64>,
    /// openraft: its store is created without the exact payload encoding.
    pub is_migrated: bool,
    /// openraft: it keeps its `Raft`, and uses the supervisor's `prepare` and `watch`.
    pub keeps_raft: bool,
    /// raft-rs: where its state machine is.
    pub home: Home,
    /// raft-rs: its loop.
    pub style: ReadyStyle,
    /// raft-rs: it sends snapshots in chunks.
    pub sends_chunks: bool,
    /// raft-rs: it fetches entries asynchronously if they are this far from the end of the log.
    pub fetches_beyond: Option<u64>,
    /// raft-rs: it also bootstraps the groups of a replacement store.
    pub always_bootstraps: bool,
}

/// Everything about a run except its steps.
#[derive(Clone, Debug)]
pub struct Config {
    /// The Raft library.
    pub framework: Framework,
    /// Seeds the choices that are made while the cluster runs, such as delays.
    pub seed: u64,
    /// The nodes, whose ids start at 1.
    pub nodes: Vec<Habits>,
    /// The nodes up to this id are the first voters.
    pub voters: u64,
    /// The number of groups at the start. Their ids start at 1.
    pub groups: u64,
    /// The size of a full segment.
    pub segment_bytes: u64,
    /// The alignment of frames.
    pub unit: u32,
    /// The size of a snapshot.
    pub snapshot_bytes: usize,
    /// The number of entries to keep behind a snapshot.
    pub kept_entries: u64,
    /// The mean time between the writes of a background client.
    pub write_every_ms: Option<u64>,
    /// Whether clients stop writing at the low-space signal.
    pub heeds_low_space: bool,
    /// Whether stores are opened with `catch_up_after_loss`.
    pub catches_up_after_loss: bool,
    /// Whether a disk or a node may be lost even if that leaves a group without a quorum.
    pub may_lose_quorum: bool,
    /// Whether the scrub finds nothing until some time after the faults have ended, as in a large store.
    pub scrubs_late: bool,
    /// Whether raft-rs nodes with an even id use `Group::start` instead of the calls that preceded it.
    pub uses_group_start: bool,
    /// Whether the seed shortens the lists and pauses of the stores and their supervisors.
    pub shrinks_capacities: bool,
    /// How long a node waits for absent peers after a cut write.
    pub peer_wait: Duration,
    /// A further check at the end of the run.
    pub space_check: Option<SpaceCheck>,
    /// A check after that one.
    pub fork: Option<Fork>,
    /// Whether no client writes during that fork.
    pub is_fork_idle: bool,
    /// How nodes get their stores.
    pub launch: Launch,
    /// Whether the stores have guard files.
    pub has_guards: bool,
    /// openraft: where snapshots come from.
    pub snapshots: SnapshotSource,
    /// openraft: the type of the node ids.
    pub ids: Ids,
    /// openraft: the codec.
    pub encoding: Encoding,
    /// openraft: whether `check_peer` is called on each new connection.
    pub checks_peers: bool,
}

impl Config {
    /// One group with this many supervised voters, and no background client.
    #[must_use]
    pub fn plain(framework: Framework, voters: u64) -> Self {
        Self {
            framework,
            seed: 0,
            nodes: vec![Habits::default(); voters as usize],
            voters,
            groups: 1,
            segment_bytes: 32 << 10,
            unit: 512,
            snapshot_bytes: 1200,
            kept_entries: 0,
            write_every_ms: None,
            heeds_low_space: true,
            catches_up_after_loss: true,
            may_lose_quorum: true,
            scrubs_late: false,
            uses_group_start: true,
            shrinks_capacities: false,
            peer_wait: Duration::from_secs(30),
            space_check: None,
            fork: None,
            is_fork_idle: false,
            launch: Launch::Operator,
            has_guards: false,
            snapshots: SnapshotSource::Stored,
            ids: Ids::Numbers,
            encoding: Encoding::Default,
            checks_peers: false,
        }
    }

    pub(crate) fn node_ids(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.nodes.len() as u64
    }

    pub(crate) fn habits(&self, node: u64) -> Habits {
        self.nodes[node as usize - 1]
    }

    pub(crate) fn has_large_entries(&self) -> bool {
        self.segment_bytes > 1 << 20
    }

    pub(crate) fn has_own_snapshots(&self, node: u64) -> bool {
        match self.framework {
            Framework::RaftRs => self.habits(node).home.is_external(),
            _ => matches!(self.snapshots, SnapshotSource::Own | SnapshotSource::LogOnly),
        }
    }

    /// The last entry that a stored snapshot covers. The openraft adapter adds 1, so that it can store an empty snapshot.
    pub(crate) fn covered_by(&self, pointer: seawall::SnapshotPointer) -> u64 {
        pointer.id.index.0 - u64::from(self.framework != Framework::RaftRs)
    }

    /// The group of the engine that holds a Raft group's snapshots.
    pub(crate) fn snapshot_group(&self, group: u64) -> seawall::GroupId {
        seawall::GroupId(if self.framework == Framework::RaftRs { group } else { group | 1 << 63 })
    }
}
