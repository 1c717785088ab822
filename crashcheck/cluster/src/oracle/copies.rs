//! Which copies of a group's data exist at one moment: intact entries, snapshots and running state machines.
//!
//! A [`Census`] only copies the disks, which is cheap. They are read if a group later fails to serve.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use seawall::vfs::mem::MemVfs;
use seawall::{Driver, Engine, EntryKind, GroupId, GroupStatus, Index, Options, SnapshotOwner, Store};
use tracing::subscriber::{NoSubscriber, with_default};

use crate::disk::Disk;
use crate::env::Env;
use crate::raft_rs::recorded_index;
use crate::state::Nodes;

/// One node at one moment.
struct Frozen {
    store: MemVfs,
    /// The index of each group's running state machine, if there is a supervisor to save it.
    machines: BTreeMap<u64, u64>,
    /// The index of each group's snapshot in the application's own storage.
    own_snapshots: BTreeMap<u64, u64>,
    runs_unsupervised: bool,
}

/// All nodes at one moment.
pub(crate) struct Census {
    pub(crate) at: Duration,
    nodes: BTreeMap<u64, Frozen>,
    acknowledged: BTreeMap<u64, u64>,
}

/// The cluster just before and just after a fault.
pub(crate) struct Strike {
    pub(crate) before: Census,
    pub(crate) after: Census,
}

#[derive(Clone, Copy)]
pub(crate) struct Slot {
    pub(crate) term: u64,
    /// `None` if the entry is corrupt.
    pub(crate) kind: Option<EntryKind>,
}

/// What one node has of one group.
#[derive(Clone, Default)]
pub(crate) struct Holding {
    /// `None` if the store would not open, or lacks the group.
    pub(crate) status: Option<GroupStatus>,
    pub(crate) log: BTreeMap<u64, Slot>,
    /// The index of an intact snapshot, or of a state machine in a record.
    pub(crate) snapshot: u64,
    /// That state is only in a record.
    pub(crate) is_state_in_record: bool,
    /// The index of a corrupt snapshot.
    pub(crate) corrupt_snapshot: Option<u64>,
    pub(crate) machine: u64,
    /// It may have acknowledged an entry that it no longer has.
    pub(crate) is_in_doubt: bool,
}

pub(crate) type Holdings = BTreeMap<u64, Holding>;

impl Holding {
    pub(crate) fn has_intact(&self, index: u64, term: u64) -> bool {
        self.log.get(&index).is_some_and(|slot| slot.term == term && slot.kind.is_some())
    }

    pub(crate) fn corrupt_entries(&self) -> impl Iterator<Item = u64> {
        self.log.iter().filter(|(_, slot)| slot.kind.is_none()).map(|(index, _)| *index)
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.corrupt_snapshot.is_some()
            || self.corrupt_entries().next().is_some()
            || self.status.as_ref().is_some_and(|status| !status.lost.is_empty())
    }

    pub(crate) fn is_recovering(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.recovering)
    }

    pub(crate) fn purged(&self) -> u64 {
        self.status.as_ref().map_or(0, |status| status.purged.index.0)
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.status.as_ref().map_or(0, |status| status.last.index.0)
    }

    pub(crate) fn last_term(&self) -> u64 {
        self.status.as_ref().map_or(0, |status| status.last.term.0)
    }

    /// Orders logs by how up to date they are.
    pub(crate) fn end(&self) -> (u64, u64) {
        (self.last_term(), self.last_index())
    }

    /// The last index that the node knows to be committed.
    pub(crate) fn commit(&self) -> u64 {
        self.status.as_ref().map_or(0, |status| status.commit.0).max(self.snapshot).max(self.machine)
    }
}

impl fmt::Display for Holding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(GroupStatus { first, last, commit, recovering, vote, .. }) = &self.status else {
            return write!(f, "no readable log, state machine {}", self.machine);
        };
        let corrupt: Vec<_> = self.corrupt_entries().collect();
        let term = vote.as_ref().map_or(0, |vote| vote.key.term.0);
        write!(f, "term {term}, log {first}..={}@{}, commit {commit}, ", last.index, last.term)?;
        write!(f, "corrupt {corrupt:?}, state machine {}, snapshot {}", self.machine, self.snapshot)?;
        f.write_str(if self.corrupt_snapshot.is_some() { " (corrupt)" } else { "" })?;
        f.write_str(if *recovering { ", catching up" } else { "" })
    }
}

impl Frozen {
    fn read(&self, env: &Env, group: u64) -> Holding {
        let mut holding = Holding {
            machine: self.machines.get(&group).copied().unwrap_or(0),
            snapshot: self.own_snapshots.get(&group).copied().unwrap_or(0),
            ..Holding::default()
        };
        let Ok((store, _)) = Store::open_read_only_in(self.store.clone()) else { return holding };
        let Ok(status) = store.group(GroupId(group)) else { return holding };
        for index in (status.first.0..=status.last.index.0).map(Index) {
            let term = store.term(GroupId(group), index).map_or(0, |term| term.0);
            let entries = store.read(GroupId(group), index..index.next(), u64::MAX).unwrap_or_default();
            holding.log.insert(index.0, Slot { term, kind: entries.first().map(|entry| entry.kind) });
        }
        holding.status = Some(status);
        let snapshots = env.config.snapshot_group(group);
        let pointer = store.group(snapshots).ok().and_then(|status| status.snapshot);
        if let Some(pointer) = pointer.filter(|pointer| pointer.owner == SnapshotOwner::Owned) {
            let reader = store.snapshot_reader(snapshots);
            if reader.is_ok_and(|mut reader| std::io::copy(&mut reader, &mut std::io::sink()).is_ok()) {
                holding.snapshot = holding.snapshot.max(env.config.covered_by(pointer));
            } else {
                holding.corrupt_snapshot = Some(env.config.covered_by(pointer));
            }
        }
        let recorded = recorded_index(&store, group);
        holding.is_state_in_record = recorded > 0 && holding.snapshot == 0;
        holding.snapshot = holding.snapshot.max(recorded);
        holding
    }

    /// Marks the corrupt entries as intact that the store can repair by itself.
    fn repair_locally(&self, group: u64, holding: &mut Holding) {
        let corrupt: Vec<_> = holding.corrupt_entries().collect();
        let options = Options { driver: Driver::Caller, ..Options::default() };
        let Ok((engine, _)) = Engine::open_in(self.store.copy(), options) else { return };
        let kind_of = |index: u64| {
            let entries = engine.read(GroupId(group), Index(index)..Index(index + 1), u64::MAX).ok()?;
            Some(entries.first()?.kind)
        };
        // The reads show the engine what to repair. After an error, it is still unreadable.
        corrupt.iter().for_each(|index| _ = kind_of(*index));
        drop(engine.repair_locally());
        for index in corrupt {
            holding.log.entry(index).and_modify(|slot| slot.kind = kind_of(index));
        }
    }
}

impl Census {
    pub(crate) fn take<'a>(env: &Env, groups: &[u64], disks: impl Iterator<Item = (u64, &'a Disk)>) -> Self {
        let each_group = |index: &dyn Fn(u64) -> u64| groups.iter().map(|it| (*it, index(*it))).collect();
        let freeze = |node: u64, disk: &Disk| {
            // A process that has died counts until the world has noticed, and records that as a fault.
            let process = crate::env::lock(&env.network).processes.get(&node).cloned();
            let view =
                |group| process.as_ref().filter(|it| it.context.is_supervised)?.application.view(group);
            let has_own = env.config.has_own_snapshots(node);
            Frozen {
                store: disk.copy_store(),
                runs_unsupervised: process.as_ref().is_some_and(|it| !it.context.is_supervised),
                machines: each_group(&|group| view(group).map_or(0, |view| view.applied)),
                own_snapshots: each_group(&|group| if has_own { disk.saved_index(group) } else { 0 }),
            }
        };
        Self {
            at: env.now(),
            nodes: disks.map(|(node, disk)| (node, freeze(node, disk))).collect(),
            acknowledged: each_group(&|group| env.acknowledged(group)),
        }
    }

    pub(crate) fn holdings(&self, env: &Env, group: u64, nodes: &Nodes) -> Holdings {
        nodes.iter().map(|node| (*node, self.nodes[node].read(env, group))).collect()
    }

    /// The same after a local repair, which also uses the duplicates of a sealed segment's frames. A read does not.
    pub(crate) fn repaired_holdings(&self, env: &Env, group: u64, nodes: &Nodes) -> Holdings {
        let mut holdings = self.holdings(env, group, nodes);
        for (node, holding) in holdings.iter_mut().filter(|(_, it)| it.corrupt_entries().next().is_some()) {
            // The trace would show this as a repair by the node.
            with_default(NoSubscriber::new(), || self.nodes[node].repair_locally(group, holding));
        }
        holdings
    }

    /// Whether these nodes together had everything that was acknowledged by then.
    pub(crate) fn is_complete(&self, env: &Env, group: u64, nodes: &Nodes) -> bool {
        recoverable_index(env, group, &self.holdings(env, group, nodes)) >= self.acknowledged(group)
    }

    pub(crate) fn runs_unsupervised(&self, node: u64) -> bool {
        self.nodes[&node].runs_unsupervised
    }

    pub(crate) fn acknowledged(&self, group: u64) -> u64 {
        self.acknowledged.get(&group).copied().unwrap_or(0)
    }
}

/// The newest acknowledged state that can be put together from these copies.
pub(crate) fn recoverable_index(env: &Env, group: u64, holdings: &Holdings) -> u64 {
    let mut index = holdings.values().map(|it| it.snapshot.max(it.machine)).max().unwrap_or(0);
    while let Some(term) = env.history(group, |history| history.term(index + 1))
        && holdings.values().any(|holding| holding.has_intact(index + 1, term))
    {
        index += 1;
    }
    index
}
