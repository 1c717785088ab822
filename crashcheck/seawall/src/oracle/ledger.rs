//! Every state that a store has had, and which of them it has acknowledged.
//!
//! The versions form a tree. A crash that drops unacknowledged batches, a rollback and a restore each start a branch, and
//! the versions that do not lead to the current one are abandoned.

use std::collections::BTreeMap;
use std::sync::Arc;

use seawall::{Entry, GroupId, Index, Lost, Position, Side};
use seawall_testkit::model::{Act, Group, Refusal, State};

use super::damage::{DamagedFile, OutdatedFile};
use super::timelines::Timelines;

/// About 250 MB. A generated life needs a small part of that.
const MAX_SIZE: usize = 2_000_000;
/// A group takes about as much memory as this many entries.
const GROUP_SIZE: usize = 30;

/// A version's place in its [`Ledger`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct VersionId(usize);

#[derive(Clone, Debug, Default)]
struct Version {
    parent: Option<VersionId>,
    state: Arc<State>,
    /// The log position at which it was last acknowledged, if it was.
    acked_at: Option<Position>,
}

/// How much a store's files have suffered since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    /// Nothing, so any alarm is false.
    #[default]
    None,
    /// One readable sector, which may cost entries or a snapshot but nothing else (P13).
    OneSector,
    /// Anything more.
    More,
}

/// What is known about one store. A copy of its directories gets a copy of this.
#[derive(Clone, Debug, Default)]
pub struct StoreRecord {
    /// The store's unique id.
    pub id: [u8; 16],
    /// Its alignment unit.
    pub unit: u32,
    /// The newest version that was acknowledged.
    pub acked: VersionId,
    /// The log position of that version.
    pub position: Position,
    /// The position up to which a released build wrote it. The ledger has no version from before that.
    pub inherited: Position,
    /// The position up to which a restore or a salvage wrote it. The ledger has only the last of those states.
    pub loaded: Position,
    /// The versions after it whose outcome is unknown, oldest first.
    pub pending: Vec<VersionId>,
    /// Whether its groups without a vote have to catch up.
    pub is_replacement: bool,
    /// What the peers have of each group that has to catch up.
    pub peers: BTreeMap<GroupId, Group>,
    /// The groups whose logs an open has cut for a catch-up, and for which no peer has answered yet.
    pub unanswered: Vec<GroupId>,
    /// The media faults so far.
    pub damage: Damage,
    /// Whether the restore or the salvage that wrote it may have left data out. A later salvage reports that again.
    pub lacks_data: bool,
    /// The number of media faults, without those of a store that this one was restored from.
    pub faults: u32,
    /// The files that a fault has changed, until an open or a repair leaves no trace of it.
    pub damaged: Vec<DamagedFile>,
    /// The losses for which the running store waits, and that a fault explained when it first reported them.
    pub explained: Vec<Lost>,
    /// The files that were put back and may still be there.
    pub outdated: Vec<OutdatedFile>,
    /// The opens that lead to its present.
    pub timelines: Timelines,
    /// Whether it has been put back or restored since the last of them, whose later writes are thus abandoned.
    pub is_rewound: bool,
    /// Whether another store's preallocated segment was copied in. It keeps that store's header until it is written.
    pub has_foreign_spare: bool,
    /// Whether a preallocated segment of an abandoned past was copied in. It keeps that past's frames until they are overwritten.
    pub has_abandoned_spare: bool,
    /// Whether a mirror member's role record was ever put back.
    pub has_old_role: bool,
    /// Whether this release has opened it, and has always had room for the whole log manifest.
    pub has_whole_manifest: bool,
    /// The position that the engine has promised to cover with its high-water file, unless a fault has hit that since.
    pub promised: Position,
    /// Whether a file or a mirror member was ever put back.
    pub is_mixed: bool,
    /// Whether a file was ever put back from a past that it had abandoned.
    pub has_other_past: bool,
    /// Whether the whole store was put back since it was last opened.
    pub is_rolled_back: bool,
    /// Whether an open that did not finish had a reason to start a catch-up.
    pub may_catch_up: bool,
    /// The mirror member that the operator has chosen, until an open with it has succeeded or was refused.
    pub chosen: Option<Side>,
    /// Whether a mirror member may have lacked the space to keep its previous state during a resync.
    pub may_lack_rollback: bool,
    /// For each mirror member, whether it may hold frames of an abandoned past.
    pub diverged: [bool; 2],
    /// For each mirror member that has been complete, the newest version that it certainly holds.
    pub held: [Option<VersionId>; 2],
}

impl StoreRecord {
    /// Whether a file of this name was put back, and may still be there.
    #[must_use]
    pub fn is_outdated(&self, name: &str) -> bool {
        self.outdated.iter().any(|file| file.name == name)
    }

    /// Whether a fault has changed this file, and no open or repair has found it intact since.
    #[must_use]
    pub fn was_damaged(&self, name: &str) -> bool {
        self.damaged.iter().any(|file| file.name == name)
    }

    /// Records what a fault or a slip has done to a file.
    pub fn add_damaged(&mut self, file: DamagedFile) {
        if file.name == seawall_format::highwater::NAME {
            self.promised = Position(0);
        }
        self.damaged.push(file);
    }

    /// Records a media fault.
    pub fn add_fault(&mut self, damage: Damage) {
        self.faults += 1;
        self.damage = if self.damage == Damage::None { damage } else { Damage::More };
    }
}

/// The history of a node's store.
#[derive(Clone, Debug)]
pub struct Ledger {
    versions: Vec<Version>,
    /// The groups and entries in all versions together, as a measure of their memory.
    size: usize,
    /// The store that the node uses now.
    pub store: StoreRecord,
    /// Whether there is a guard file.
    pub has_guard: bool,
    /// The newest version that the guard file is known to have recorded.
    pub guarded: Option<VersionId>,
    /// The id of the store that had that version.
    pub guarded_store: [u8; 16],
    /// Whether the guard file has had a media fault.
    pub is_guard_damaged: bool,
    /// Whether no open has written it anew since.
    pub may_refuse_guard: bool,
}

impl Ledger {
    /// The ledger of a store that holds `state`.
    #[must_use]
    pub fn new(state: State, store: StoreRecord) -> Self {
        let first = Version { parent: None, state: state.into(), acked_at: Some(store.position) };
        Self {
            versions: vec![first],
            size: 0,
            store,
            has_guard: false,
            guarded: None,
            guarded_store: [0; 16],
            is_guard_damaged: false,
            may_refuse_guard: false,
        }
    }

    /// The same history, for a copy of the store that has no guard file.
    #[must_use]
    pub fn of_copy(&self, store: StoreRecord) -> Self {
        Self {
            versions: self.versions.clone(),
            size: self.size,
            store,
            has_guard: false,
            guarded: None,
            guarded_store: [0; 16],
            is_guard_damaged: false,
            may_refuse_guard: false,
        }
    }

    /// Whether it has grown so large that the life must end.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.size > MAX_SIZE
    }

    /// The state of a version.
    #[must_use]
    pub fn state(&self, id: VersionId) -> &Arc<State> {
        &self.versions[id.0].state
    }

    /// The acknowledged state.
    #[must_use]
    pub fn acked(&self) -> &Arc<State> {
        self.state(self.store.acked)
    }

    /// The state with every submitted batch applied.
    #[must_use]
    pub fn live(&self) -> &Arc<State> {
        self.state(self.newest())
    }

    fn newest(&self) -> VersionId {
        self.store.pending.last().copied().unwrap_or(self.store.acked)
    }

    /// The versions that a crash may leave, newest first.
    pub fn allowed(&self) -> impl Iterator<Item = VersionId> {
        self.store.pending.iter().rev().copied().chain([self.store.acked])
    }

    /// The versions that lead to the live state, newest first.
    pub fn past(&self) -> impl Iterator<Item = VersionId> {
        self.ancestors(self.newest())
    }

    /// A version and those that lead to it.
    pub fn ancestors(&self, id: VersionId) -> impl Iterator<Item = VersionId> {
        std::iter::successors(Some(id), |id| self.versions[id.0].parent)
    }

    /// Every version, newest first.
    pub fn all(&self) -> impl Iterator<Item = VersionId> + use<> {
        (0..self.versions.len()).rev().map(VersionId)
    }

    /// The version with which the node's first store began.
    #[must_use]
    pub fn first(&self) -> VersionId {
        VersionId(1.min(self.versions.len() - 1))
    }

    /// The position at which a version was acknowledged, if it was in any past.
    #[must_use]
    pub fn acked_at(&self, id: VersionId) -> Option<Position> {
        self.versions[id.0].acked_at
    }

    /// The forms that a group has had on the way to the live state, newest first.
    pub fn past_of(&self, group: GroupId) -> impl Iterator<Item = &Group> {
        self.past().filter_map(move |id| self.state(id).groups.get(&group))
    }

    /// The entries that were committed at an index, newest first. They differ only if the group's id was used again.
    pub fn committed(&self, group: GroupId, index: Index) -> impl Iterator<Item = &Entry> {
        // An entry may be committed and compacted in one batch, so a later version's commit index counts too.
        let mut was_compacted = false;
        self.past_of(group).filter_map(move |form| {
            let is_committed = was_compacted || index <= form.commit.max(form.floor());
            was_compacted = index <= form.purged.index;
            form.entries.get(&index).filter(|_| is_committed)
        })
    }

    /// If a live entry was dropped and then written again, a position between the two.
    #[must_use]
    pub fn dropped_at(&self, group: GroupId, entry: &Entry) -> Option<Position> {
        let has_it = |id: VersionId| {
            self.state(id).groups.get(&group).and_then(|it| it.entries.get(&entry.id.index)) == Some(entry)
        };
        let without = self.past().find(|id| !has_it(*id))?;
        self.ancestors(without)
            .find_map(|id| self.acked_at(id))
            .filter(|_| has_it(self.newest()) && self.ancestors(without).any(has_it))
    }

    /// Whether the store has no application records, and the records after a position only vote, append, commit and truncate.
    #[must_use]
    pub fn has_only_raft_changes_after(&self, position: Position) -> bool {
        let shape = |id: VersionId| -> Vec<_> {
            let groups = self.state(id).groups.iter();
            groups
                .map(|(id, it)| (*id, it.purged, it.snapshot.as_ref().map(|snapshot| snapshot.id)))
                .collect()
        };
        let live = shape(self.newest());
        let has_records = |id| self.state(id).groups.values().any(|group| !group.records.is_empty());
        let is_before = |id: &VersionId| self.acked_at(*id).is_some_and(|at| at <= position);
        let Some(before) = self.past().find(is_before) else { return false };
        !self.all().any(has_records) && self.past().take_while(|id| *id >= before).all(|id| shape(id) == live)
    }

    /// The position of the oldest acknowledged batch that an earlier version lacks.
    #[must_use]
    pub fn first_after(&self, version: VersionId) -> Option<Position> {
        let later = self.ancestors(self.store.acked).take_while(|id| *id > version);
        later.filter_map(|id| self.acked_at(id)).last()
    }

    /// Whether a group has to catch up before it may vote.
    #[must_use]
    pub fn is_recovering(&self, group: GroupId) -> bool {
        self.store.is_replacement && self.live().groups.get(&group).is_some_and(|group| group.vote.is_none())
    }

    /// Adds a batch whose outcome is unknown, or returns why the engine must refuse it.
    pub fn submit(&mut self, batch: &[Act]) -> Result<(), Refusal> {
        let mut state = State::clone(self.live());
        state.apply(batch)?;
        let id = self.add(self.newest(), state);
        self.store.pending.push(id);
        Ok(())
    }

    /// Adds a version.
    pub fn add(&mut self, parent: VersionId, state: State) -> VersionId {
        self.size += state.groups.values().map(|group| GROUP_SIZE + group.entries.len()).sum::<usize>();
        self.versions.push(Version { parent: Some(parent), state: state.into(), acked_at: None });
        VersionId(self.versions.len() - 1)
    }

    /// Acknowledges every submitted batch.
    pub fn acknowledge(&mut self, position: Position) {
        self.continue_from(self.newest(), position);
    }

    /// Acknowledges the oldest batch whose outcome was unknown.
    pub fn acknowledge_oldest(&mut self, position: Position) {
        let later = self.store.pending.split_off(1);
        self.acknowledge(position);
        self.store.pending = later;
    }

    /// Makes a version the acknowledged one, and abandons those after it.
    pub fn continue_from(&mut self, id: VersionId, position: Position) {
        self.versions[id.0].acked_at = Some(position);
        self.store.acked = id;
        self.store.position = position;
        self.store.pending.clear();
    }

    /// Completes the acknowledged state with the incarnations and digests that the engine chose.
    pub fn learn(&mut self, seen: &State) {
        let state = Arc::make_mut(&mut self.versions[self.store.acked.0].state);
        for (group, seen) in state.groups.values_mut().zip(seen.groups.values()) {
            group.incarnation = seen.incarnation;
            if let Some((snapshot, seen)) = group.snapshot.as_mut().zip(seen.snapshot.as_ref()) {
                snapshot.digest = seen.digest;
            }
        }
    }
}
