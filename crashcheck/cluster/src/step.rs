//! The steps of a run, as plain data. A step that does not apply does nothing, so any subset of a plan is a plan.

use crate::config::Config;

/// A cluster, and what happens to it.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The cluster.
    pub config: Config,
    /// The steps between its first write and the liveness check.
    pub steps: Vec<Step>,
}

/// Selects nodes when a step runs.
#[derive(Clone, Debug)]
pub enum Who {
    /// The nodes with these ids.
    Nodes(Vec<u64>),
    /// Every node.
    All,
    /// The leader of the current group.
    Leader,
    /// The n-th of its other members, counting cyclically.
    Follower(usize),
    /// The nodes that the last selection returned.
    Same,
    /// All but those.
    Others,
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// It closes its store.
    Clean,
    /// It is killed, and the page cache survives.
    Kill,
    /// A random part of what was not synced is lost.
    PowerLoss,
}

/// When a process crashes.
#[derive(Clone, Copy, Debug)]
pub enum When {
    /// At once.
    Now,
    /// As soon as a new write is acknowledged.
    Acknowledged,
    /// At the n-th call that changes its disk. If it is down, the count begins with its next start.
    DiskCall(u64),
    /// At the n-th such call after its own storage begins to install a snapshot.
    Install(u64),
}

/// A media fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// One bit flips.
    Bit,
    /// A sector reads as zeros.
    Zeroed,
    /// Reads of a sector fail.
    Unreadable,
}

/// Where a media fault strikes.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// The entry this far before the newest acknowledged one. It is the same on all nodes.
    Committed(u64),
    /// The entry this far before the end of each node's log, committed or not.
    Newest(u64),
    /// The last frame of the store.
    LastFrame,
    /// The unused space after it.
    Unused,
    /// A chunk or a manifest.
    Snapshot,
    /// Any byte of any file.
    Anywhere,
}

/// A change of membership. Removals and demotions are first checked with the leader's supervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds the node as a learner, or demotes it.
    MakeLearner,
    /// Adds the node as a voter, or promotes it.
    MakeVoter,
    /// Removes the node.
    Remove,
    /// Replaces the node with one that does not vote, through a joint configuration.
    Move,
}

/// The percentage of messages that each fault affects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageFaults {
    /// Raft's messages that are lost. As many are delayed.
    pub raft: u64,
    /// Supervisor requests that are lost. As many replies are.
    pub lost: u64,
    /// Supervisor calls that take over a second, and so overtake each other.
    pub slow: u64,
    /// Supervisor requests that arrive again some seconds later.
    pub repeated: u64,
}

/// An action of a client or the operator, or a fault.
#[derive(Clone, Debug)]
pub enum Step {
    /// Lets this many milliseconds pass.
    Wait(u64),
    /// Makes the n-th group, counting cyclically from 0, the current one, to which the following steps refer.
    UseGroup(usize),
    /// Proposes commands on every node that claims to lead.
    Write {
        /// How many.
        count: u64,
        /// The size of each. It is reduced until the adapter accepts it.
        bytes: usize,
    },
    /// Writes an application record, which must be there at the next start.
    WriteRecord(Who),
    /// Saves a snapshot, after which the log is compacted.
    Snapshot(Who),
    /// Lets a raft-rs follower ask its leader for a snapshot.
    RequestSnapshot(Who),
    /// Ends processes.
    Stop {
        /// Which.
        who: Who,
        /// How.
        exit: Exit,
        /// When.
        when: When,
        /// The time until each starts again.
        down_ms: u64,
    },
    /// Restarts the leader this many times, each time after it has committed a write.
    Elections(u64),
    /// Kills nodes, which stay down.
    Retire(Who),
    /// Starts nodes that are down.
    Start(Who),
    /// Restarts one node that has no supervisor, with one.
    Upgrade,
    /// Gives nodes an empty disk, and starts them as the [`Launch`](crate::Launch) does.
    LoseDisk(Who),
    /// Copies the volumes of running or stopped nodes, with their guard files.
    Image(Who),
    /// Restarts nodes on those copies.
    Revert(Who),
    /// Removes the only group from the stores of running members, which then create it again.
    DeleteReplica(Who),
    /// Like `LoseDisk`, but the application then creates the only group with `create_new_group`.
    LoseDiskAndVouch(Who),
    /// Runs a copy of each node for some seconds, at an address that nobody calls.
    Clone(Who),
    /// Takes a backup of each node's store, and of the application's own storage.
    BackUp(Who),
    /// Replaces the disks of nodes with their backups, and starts them as replacements.
    Restore(Who),
    /// Damages the disks of running or stopped nodes.
    Damage(Who, Target, Damage),
    /// Leaves only this many bytes free.
    FillDisk(Who, u64),
    /// Ends the lack of space and of file descriptors on all nodes.
    FreeResources,
    /// Fails this many attempts to get a file descriptor.
    DenyDescriptors(Who, u64),
    /// Separates nodes from the others.
    Partition(Who),
    /// Cuts only the links between these nodes and the one with this id.
    CutLink(Who, u64),
    /// Restores all links.
    Reconnect,
    /// Sets how unreliable the links are.
    Messages(MessageFaults),
    /// Changes the membership for each node in turn, as soon as the previous change is applied.
    Change(Who, Change),
    /// Deletes the group from the stores of the nodes that have left it.
    DeleteRemoved,
    /// Creates a new group on the voters of the current one.
    Split,
    /// Founds a new cluster from a node that has all acknowledged writes. The other nodes join with empty disks.
    Found(Who),
}
