//! Reads a group's [`Facts`] from the engine's memory.

use std::collections::BTreeSet;

use seawall_format::types::{Index, LeaderTag, LogId};

use super::stores::Unrecorded;
use super::{State, Supervised};
use crate::replica::Fault;
use crate::replica::core::{Damage, Facts, Hold};
use crate::replica::extension::EntryId;
use crate::replica::history::{DIVERGED, FIRST_ENTRY, History};
use crate::state::generation::Generation;
use crate::sync::lock;
use crate::types::error::{Error, Result};
use crate::types::report::Lost;

/// The term of the last committed entry, which an idle group need not look up again.
#[derive(Default)]
pub(super) struct Cache {
    commit: u64,
    term: u64,
}

fn id_of(id: LogId, leader: LeaderTag) -> EntryId {
    let leader = leader.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    EntryId { index: id.index.0, term: id.term.0, leader }
}

impl Supervised {
    /// `None` if the group has been removed. The last entry's leader is filled in only while Raft is stopped.
    pub(super) fn facts(&self, state: &mut State) -> std::result::Result<Option<Facts>, Fault> {
        let replica = &*self.replica;
        let vitals = replica.engine.vitals(replica.log, replica.snapshots).ok();
        let Some(vitals) = vitals.filter(|vitals| vitals.incarnation == self.incarnation) else {
            return self.check().map(|()| None);
        };
        if vitals.is_poisoned || replica.history.in_memory().or(vitals.history) == Some(DIVERGED) {
            self.check()?;
        }
        let retracted_to = (vitals.history == Some(DIVERGED))
            .then(|| History::retracted_to(&replica.engine, replica.log))
            .flatten();
        let commit = state.core.raise_commit(vitals.commit.max(vitals.purged)).min(vitals.last.index.0);
        if commit != state.cache.commit
            && let Ok(term) = replica.engine.term(replica.log, Index(commit))
        {
            state.cache = Cache { commit, term: term.0 };
        }
        let last = EntryId { index: vitals.last.index.0, term: vitals.last.term.0, leader: 0 };
        let generation = Generation::decode(vitals.generation.as_deref());
        let store = lock(&self.store.core);
        let store_generation = store.registry.generation();
        let doubt = store.doubt(replica.log);
        drop(store);
        // The peer's report may have arrived while the group was being accepted as new.
        if state.core.had_earlier_replica && last.index < FIRST_ENTRY.0 && !vitals.is_recovering {
            state.unrecorded = Some(Unrecorded::Forgotten);
        }
        let is_stale = match state.unrecorded {
            Some(Unrecorded::Forgotten) => true,
            _ if vitals.is_recovering => false,
            Some(Unrecorded::Declared | Unrecorded::CatchingUp) => generation.is_stale,
            None => !generation.is_current(store_generation),
        };
        state.core.current_in = (!is_stale && retracted_to.is_none()).then_some(store_generation);
        let hold = match retracted_to {
            Some(last) => Some(Hold::Retracted { last: (last > 0).then_some(last) }),
            None if is_stale => Some(Hold::Stale),
            None if vitals.is_recovering => Some(Hold::Recovering),
            None => doubt,
        };
        let founded_at = hold.and_then(|_| History::founded_at(&replica.engine, replica.log));
        Ok(Some(Facts {
            founded_at: founded_at.map(|index| index.0),
            generation,
            store_generation,
            hold,
            retains_entries: vitals.is_recovering && self.retained_id().is_some(),
            term: vitals.term,
            commit,
            commit_term: state.cache.term,
            purged: vitals.purged,
            last: if state.core.is_running() { last } else { self.with_leader(last) },
            history: vitals.history,
            damage: (!vitals.lost.is_empty()).then(|| self.damage(vitals.lost, commit)),
        }))
    }

    fn damage(&self, lost: Vec<Lost>, commit: u64) -> Damage {
        let of_entries =
            self.replica.engine.lost().into_iter().filter(|lost| matches!(lost, Lost::Entries { .. }));
        let groups = of_entries.filter_map(|lost| lost.group()).collect::<BTreeSet<_>>().len();
        let mut damage = Damage { lost, groups, ..Damage::default() };
        let uncommitted = damage.entries().find(|range| *range.end() > commit);
        if let Some(index) = uncommitted.map(|range| (commit + 1).max(*range.start())) {
            damage.uncommitted = self.entry_id(index).ok().flatten();
            damage.uncommitted_terms = self.replica.term_runs(Index(commit + 1), Index(index));
        }
        damage
    }

    pub(super) fn with_leader(&self, id: EntryId) -> EntryId {
        self.entry_id(id.index).ok().flatten().unwrap_or(id)
    }

    pub(super) fn retained_id(&self) -> Option<EntryId> {
        self.replica.engine.last_retained(self.replica.log).map(|name| id_of(name.id, name.leader))
    }

    pub(super) fn purged_id(&self) -> EntryId {
        let Ok(status) = self.replica.engine.group(self.replica.log) else { return EntryId::default() };
        // A log whose snapshots are in another group has that entry's leader in place of a snapshot's digest.
        let pointer = status.snapshot.filter(|_| self.replica.snapshots != self.replica.log);
        let leader = pointer.and_then(|it| it.digest.0.first_chunk().copied()).map_or(0, u64::from_le_bytes);
        EntryId { index: status.purged.index.0, term: status.purged.term.0, leader }
    }

    /// `None` if the log ends before this index.
    pub(super) fn entry_id(&self, index: u64) -> Result<Option<EntryId>> {
        match self.replica.engine.entry_id(self.replica.log, Index(index)) {
            Ok((id, leader)) => Ok(Some(id_of(id, leader))),
            Err(Error::PastEnd { .. }) => Ok(None),
            Err(e) => Err(e),
        }
    }
}
