//! Keeps the core's registry on disk: the peers' marks in two files, and each group's generation in a record.

use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_format::timeline::{Lineage, UNKNOWN};
use seawall_format::types::{Epoch, GroupId, Identity, Vote};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Store, Supervised};
use crate::engine::RawEngine;
use crate::metadata::guard::Progress;
use crate::metadata::peer_files::PeerFile;
use crate::replica::core::{Facts, KnownStores, Registry, Urgency};
use crate::replica::greeting::Mark;
use crate::replica::history::{FIRST_ENTRY, History};
use crate::state::generation::{GENERATION_KEY, Generation};
use crate::state::submit::{Op, WriteBatch};
use crate::sync::lock;
use crate::types::error::Result;
use crate::vfs::DynVfs;

/// What overrides a group's record of its generation, until that has been updated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unrecorded {
    /// The application has declared it new, so it does not matter that the node had another store.
    Declared,
    /// It catches up in this open, with the same effect.
    CatchingUp,
    /// It is stale, because its node may have had an earlier replica.
    Forgotten,
}

impl Unrecorded {
    /// For a group whose supervision begins.
    pub(super) fn of(engine: &RawEngine, group: GroupId) -> Option<Self> {
        let vitals = engine.vitals(group, group).ok()?;
        if !engine.is_replacement() || vitals.generation.is_some() {
            None
        } else if vitals.is_recovering {
            (!engine.is_automatic()).then_some(Self::CatchingUp)
        } else {
            engine.is_of_this_open(vitals.incarnation).then_some(Self::Declared)
        }
    }
}

pub(super) fn decode<T: DeserializeOwned + Default>(file: &PeerFile) -> T {
    serde_json::from_slice(&file.content).unwrap_or_default()
}

/// Writes a file unless it has this content.
pub(super) fn update<T: Serialize + Default + PartialEq>(
    file: &mut PeerFile,
    vfs: &DynVfs,
    value: &T,
) -> Result<()> {
    let content = serde_json::to_vec(value).expect("numbers can be serialized");
    if content != file.content && !(file.content.is_empty() && *value == T::default()) {
        file.write(vfs, &content)?;
        file.content = content;
    }
    Ok(())
}

pub(super) fn generation_of(engine: &RawEngine, group: GroupId) -> Generation {
    Generation::decode(engine.record(group, GENERATION_KEY).ok().flatten().as_deref())
}

/// Reads `PEERS`. The marks are void if an earlier release has opened the store since, because it does not keep them up to date.
pub(super) fn known_stores(file: &PeerFile, lineage: &Lineage, epoch: Epoch) -> KnownStores {
    let mut known: KnownStores = decode(file);
    let mut later =
        (known.epoch.saturating_add(1)..=epoch.0).rev().map_while(|epoch| lineage.timeline(Epoch(epoch)));
    if later.any(|timeline| timeline.id == UNKNOWN) {
        known.marks.clear();
    }
    known.end_meetings(lineage);
    KnownStores { epoch: epoch.0, ..known }
}

pub(super) fn load_registry(engine: &RawEngine) -> Registry {
    let mut registry = Registry::default();
    let files = engine.peer_files();
    registry.groups = decode(&files.groups);
    registry.lineage = engine.lineage();
    registry.stores = known_stores(&files.stores, &registry.lineage, engine.epoch());
    if registry.stores.meetings != decode::<KnownStores>(&files.stores).meetings {
        registry.urgency = Urgency::NextRound;
    }
    registry.is_replacement = engine.is_replacement();
    registry.is_automatic = engine.is_automatic();
    registry.own = Mark {
        store: History::id_of(engine.identity()),
        epoch: engine.epoch().0,
        timeline: engine.timeline(),
        position: engine.watermark().0,
        generation: 0,
    };
    engine.review_guard(|&Progress { store, epoch, timeline, position, .. }| {
        let store = History::id_of(Identity { store, ..engine.identity() });
        let mark = Mark { store, epoch, timeline, position, generation: 0 };
        registry.stores.predecessors.iter().any(|it| it.has_passed(&mark))
    });
    let recorded = engine.groups().into_iter().map(|group| generation_of(engine, group).number);
    let highest = recorded.fold(registry.groups.generation, u64::max);
    registry.set_generation(highest.saturating_add(engine.does_guard_object().into()));
    registry
}

/// Whether a group is known to need a catch-up, although it is not [recovering](crate::GroupStatus::recovering).
pub fn is_stale(engine: &RawEngine, group: GroupId) -> bool {
    generation_of(engine, group).is_stale
        || (engine.does_guard_object() && engine.group(group).is_ok_and(|it| !it.recovering))
}

impl Store {
    /// Keeps earlier releases from writing to the store for as long as a group is stale.
    pub(super) fn update_stale_mark(&self, engine: &RawEngine) {
        if (self.may_be_stale.swap(false, Ordering::SeqCst) || engine.is_marked_stale())
            && let Err(error) = engine.update_stale_mark()
        {
            tracing::debug!(%error, "the identity file will be updated later");
            self.may_be_stale.store(true, Ordering::SeqCst);
        }
    }

    pub(super) fn save_peers(&self, engine: &RawEngine, least: Urgency) {
        if lock(&self.core).registry.urgency < least {
            return;
        }
        let saved = engine.update_peer_files(|vfs, files| {
            let mut core = lock(&self.core);
            let registry = &mut core.registry;
            registry.urgency = Urgency::Saved;
            let stores = registry.stores.clone();
            // The lists of a store that no peer has recorded go out of date if the node returns to its real one.
            let groups = registry.is_active().then(|| registry.groups.clone());
            drop(core);
            update(&mut files.stores, vfs, &stores)?;
            groups.map_or(Ok(()), |groups| update(&mut files.groups, vfs, &groups))
        });
        if let Err(error) = saved {
            lock(&self.core).registry.urgency = Urgency::NextRound;
            self.warnings
                .unsaved_peers
                .call_once(|| tracing::warn!(%error, "the peers' stores will be recorded later"));
        }
    }
}

impl Supervised {
    /// Whether [`Self::save_peers`] has anything to do.
    pub fn has_new_peers(&self) -> bool {
        lock(&self.store.core).registry.urgency == Urgency::Now
    }

    /// Stores the marks of peers that have started or caught up. Call it after each probe, and before each reply. Touches the disk.
    pub fn save_peers(&self) {
        self.store.save_peers(&self.replica.engine, Urgency::Now);
    }

    /// Whether the group may vote only because the application has declared it new.
    pub(super) fn is_declared(&self, recorded: Generation) -> bool {
        recorded.is_declared || lock(&self.state).unrecorded == Some(Unrecorded::Declared)
    }

    /// Makes a new generation of the store outlast a restart. A recovering group is current once it has caught up.
    pub(super) fn record_generation(&self, facts: &Facts) {
        let has_source = facts.is_recovering() && lock(&self.state).core.has_heard_leader();
        // The guard file objects again at the next start, unless the operator has found it to be wrong.
        if self.replica.engine.does_guard_object() && !has_source {
            return;
        }
        let number = facts.store_generation;
        let had_earlier_replica = facts.must_catch_up()
            && self.with(|core, store| {
                core.had_earlier_replica && !store.registry.was_in_lost_store(self.replica.log.0)
            });
        let is_declared = !facts.is_stale() && !had_earlier_replica && self.is_declared(facts.generation);
        let wanted = Generation { number, is_stale: facts.is_stale(), is_declared, had_earlier_replica };
        if facts.generation != wanted && self.submit_record(GENERATION_KEY, wanted.encode()) {
            // A replacement has generation 0 until it meets a peer that remembers the lost store.
            if number > 0 || facts.is_stale() {
                lock(&self.state).unrecorded.take_if(|it| *it != Unrecorded::Forgotten);
            }
            self.store.may_be_stale.store(true, Ordering::SeqCst);
        }
    }

    /// Takes a group that has caught up off the peers' lists, so that its id can be used again as in any other store.
    pub(super) fn unlist(&self, facts: &Facts) {
        let group = self.replica.log;
        if facts.must_catch_up()
            || facts.commit < FIRST_ENTRY.0
            || !lock(&self.store.core).registry.is_listed(group.0)
        {
            return;
        }
        // A crash must not leave it empty, because it would then count as new.
        if self.replica.engine.group(group).is_ok_and(|status| status.durable_last >= FIRST_ENTRY) {
            lock(&self.store.core).registry.unlist(group.0, facts.store_generation);
        }
    }

    pub(super) fn make_current(&self, generation: u64) -> Result<()> {
        if is_stale(&self.replica.engine, self.replica.log) {
            tracing::info!(group = self.replica.log.0, "the store is current, and may vote");
        }
        self.set_generation(Generation::new(generation, false))?;
        lock(&self.state).unrecorded.take_if(|it| *it != Unrecorded::CatchingUp);
        if self.replica.engine.has_few_groups() {
            self.store.update_stale_mark(&self.replica.engine);
        }
        Ok(())
    }

    pub(super) fn make_stale(&self) -> Result<()> {
        let number = lock(&self.store.core).registry.generation();
        let had_earlier_replica = generation_of(&self.replica.engine, self.replica.log).had_earlier_replica;
        self.set_generation(Generation { had_earlier_replica, ..Generation::new(number, true) })?;
        self.store.may_be_stale.store(true, Ordering::SeqCst);
        Ok(())
    }

    fn set_generation(&self, generation: Generation) -> Result<()> {
        let engine = &self.replica.engine;
        let group = self.replica.log;
        let mut batch = WriteBatch::new();
        batch.expect_incarnation(group, self.incarnation);
        if engine.group(group)?.recovering {
            batch.push(group, Op::Vouch).vote(group, Vote::new(0, 0, []));
        }
        if generation != generation_of(engine, group) {
            batch.put_record(group, GENERATION_KEY, generation.encode());
        }
        engine.await_or_defer(engine.write_timeout(batch, Duration::MAX)?)
    }

    /// The token for `Remedy::CommitToken`, and the first index that may hold it.
    pub fn token(&self) -> (String, u64) {
        self.with(|core, store| {
            let own = store.registry.own;
            let token = format!(
                "rejoin-{}-{}-{:016x}-{}-",
                self.node,
                self.incarnation.0,
                own.open(),
                own.generation
            );
            (token, core.token_from().unwrap_or(0))
        })
    }

    /// Reports a leader's commit index that covers the token.
    pub fn on_token_committed(&self, commit: u64) {
        lock(&self.state).core.on_token_committed(commit);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use seawall_format::types::Position;

    use super::*;
    use crate::metadata::peer_files::PeerFiles;
    use crate::replica::core::{KnownGroups, Predecessor};
    use crate::replica::greeting::GroupList;
    use crate::replica::leaderships::{self, Leadership};
    use crate::replica::sightings::{self, Sighting};
    use crate::vfs::DynVfs;

    #[test]
    fn the_golden_peer_files_read_back_until_an_earlier_release_has_run() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden-peers");
        let owner = Identity { cluster: 3, node: 4, store: *b"golden-store-one" };
        let files = PeerFiles::read(&DynVfs::at(&dir), &owner).unwrap();
        let mark = Mark { store: 11, generation: 1, epoch: 3, timeline: 77, position: 90 };
        let predecessors = vec![Predecessor { store: 12, generation: 4, timelines: vec![[2, 66, 30]] }];
        let stores = KnownStores {
            epoch: 5,
            marks: [(2, mark)].into(),
            meetings: [(3, mark)].into(),
            predecessors,
            lost_store: None,
        };
        assert_eq!(decode::<KnownStores>(&files.stores), stores);
        let lists = [(2, GroupList::union(vec![1, 2, 7], [].iter()))].into();
        assert_eq!(decode::<KnownGroups>(&files.groups), KnownGroups { generation: 4, lists });

        for (of_earlier_release, marks) in [(4, 1), (6, 0), (7, 0)] {
            let mut lineage = Lineage::since(Epoch(1));
            (1..=8).for_each(|epoch| lineage.set_timeline(Epoch(epoch), epoch, Position(0)));
            lineage.set_timeline(Epoch(of_earlier_release), UNKNOWN, Position(0));
            assert_eq!(known_stores(&files.stores, &lineage, Epoch(8)).marks.len(), marks);
        }
    }

    #[test]
    fn the_golden_records_read_back() {
        let generation = Generation::decode(Some(&[2, 0, 0, 0, 0, 0, 0, 0, 1]));
        assert_eq!(generation, Generation::new(2, true));
        let declared = Generation::decode(Some(&[2, 0, 0, 0, 0, 0, 0, 0, 2]));
        assert_eq!(declared, Generation { is_declared: true, ..Generation::new(2, false) });
        for is_stale in [false, true] {
            let seen = Generation::decode(Some(&[2, 0, 0, 0, 0, 0, 0, 0, is_stale.into(), 1]));
            assert_eq!(seen, Generation { had_earlier_replica: true, ..Generation::new(2, is_stale) });
        }
        assert_eq!(leaderships::decode(&[9, 2, 1, 7]), [Leadership { index: 9, term: 2, leader: 1, id: 7 }]);
        assert_eq!(sightings::decode(5, &[5, 2, 7, 9]), [Sighting { node: 2, replica: 7, member_at: 9 }]);
        assert_eq!(sightings::decode(6, &[5, 2, 7, 9]), []);
    }
}
