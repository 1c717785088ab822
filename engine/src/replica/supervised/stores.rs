//! Keeps the core's registry on disk: the peers' marks in two files, and each group's generation in a record.
//!
//! The store's generation is the highest that is recorded. A group is stale unless its record shows it as current in that
//! generation, so one write makes all groups stale, including those that the store has forgotten.

use std::path::Path;
use std::time::Duration;

use seawall_format::timeline::UNKNOWN;
use seawall_format::types::{Epoch, GroupId, Vote};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Store, Supervised};
use crate::engine::{Engine, GENERATION_KEY};
use crate::inspect;
use crate::metadata::peer_files::{PeerFile, PeerFiles};
use crate::replica::core::{Facts, Generation, KnownStores, Registry, Urgency};
use crate::replica::greeting::Mark;
use crate::replica::history::History;
use crate::state::submit::{Op, WriteBatch};
use crate::sync::lock;
use crate::types::error::Result;
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;

fn decode<T: DeserializeOwned + Default>(file: &PeerFile) -> T {
    serde_json::from_slice(&file.content).unwrap_or_default()
}

/// Writes a file unless it has this content.
fn update<T: Serialize + Default + PartialEq>(file: &mut PeerFile, vfs: &impl Vfs, value: &T) -> Result<()> {
    let content = serde_json::to_vec(value).expect("numbers can be serialized");
    if content != file.content && !(file.content.is_empty() && *value == T::default()) {
        file.write(vfs, &content)?;
        file.content = content;
    }
    Ok(())
}

fn generation_of<V: Vfs>(engine: &Engine<V>, group: GroupId) -> Generation {
    Generation::decode(engine.record(group, GENERATION_KEY).ok().flatten().as_deref())
}

pub(super) fn load_registry<V: Vfs>(engine: &Engine<V>) -> Registry {
    let mut registry = Registry::default();
    let files = engine.peer_files();
    registry.stores = decode(&files.stores);
    registry.groups = decode(&files.groups);
    registry.lineage = engine.lineage();
    let last_open = registry.lineage.timeline(Epoch(engine.epoch().0 - 1));
    if last_open.is_some_and(|timeline| timeline.id == UNKNOWN) {
        registry.stores.marks.clone().into_keys().for_each(|node| registry.forget(node));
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
    let recorded = engine.groups().into_iter().map(|group| generation_of(engine, group).number);
    let highest = recorded.fold(registry.groups.generation, u64::max);
    registry.set_generation(highest.saturating_add(engine.does_guard_object().into()));
    registry
}

/// Whether a group is known to need a catch-up, although it is not [recovering](crate::GroupStatus::recovering).
pub fn is_stale<V: Vfs>(engine: &Engine<V>, group: GroupId) -> bool {
    generation_of(engine, group).is_stale
        || (engine.does_guard_object() && engine.group(group).is_ok_and(|it| !it.recovering))
}

/// Lets the closed copy that a migration has made pass for its source, unless that is stale.
pub fn inherit_peers(source: &Path, copy: &Path) -> Result<()> {
    if !source.join(crate::metadata::peer_files::STORES).exists() {
        return Ok(());
    }
    let (old, report) = inspect::Store::open_read_only(source)?;
    let mut generations = Vec::new();
    for group in old.groups() {
        if old.group(group)?.vote.is_some_and(|vote| vote.key.term.0 > 0) {
            generations.push(Generation::decode(old.record(group, GENERATION_KEY)?.as_deref()));
        }
    }
    let generation = generations.iter().map(|it| it.number).max().unwrap_or(0);
    let end = Mark {
        store: History::id_of(old.identity()),
        generation,
        epoch: report.epoch.0,
        timeline: 0,
        position: report.position.0,
    };
    let known = KnownStores {
        predecessor: generations.iter().all(|it| it.is_current(generation)).then_some(end),
        ..decode(&PeerFiles::read(&OsVfs::at(source), &old.identity())?.stores)
    };
    let vfs = OsVfs::at(copy);
    let mut file = PeerFiles::read(&vfs, &inspect::Store::open_read_only(copy)?.0.identity())?.stores;
    if file.content.is_empty() { update(&mut file, &vfs, &known) } else { Ok(()) }
}

impl Store {
    pub(super) fn save_peers<V: Vfs>(&self, engine: &Engine<V>, least: Urgency) {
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

impl<V: Vfs> Supervised<V> {
    /// Whether [`Self::save_peers`] has anything to do.
    pub fn has_new_peers(&self) -> bool {
        lock(&self.store.core).registry.urgency == Urgency::Now
    }

    /// Stores the marks of peers that have started or caught up. Call it after each probe, and before each reply. Touches the disk.
    pub fn save_peers(&self) {
        self.store.save_peers(&self.replica.engine, Urgency::Now);
    }

    /// Makes a new generation of the store outlast a restart. A recovering group is current once it has caught up.
    pub(super) fn record_generation(&self, facts: &Facts) {
        let has_source = facts.is_recovering && lock(&self.state).core.has_heard_leader();
        // The guard file objects again at the next start, unless the operator has found it to be wrong.
        if self.replica.engine.does_guard_object() && !has_source {
            return;
        }
        let number = facts.store_generation;
        let wanted = Generation { number, is_stale: facts.is_stale };
        if facts.generation != wanted && self.submit_record(GENERATION_KEY, wanted.encode()) {
            lock(&self.state).is_vouched = false;
        }
    }

    /// Carries out `Remedy::MakeCurrent`. Touches the disk.
    pub fn make_current(&self, generation: u64) -> Result<()> {
        if is_stale(&self.replica.engine, self.replica.log) {
            tracing::info!(group = self.replica.log.0, "the store is current, and may vote");
        }
        self.set_generation(Generation { number: generation, is_stale: false })
    }

    /// Carries out `Remedy::MakeStale`. Touches the disk.
    pub fn make_stale(&self) -> Result<()> {
        let number = lock(&self.store.core).registry.generation();
        self.set_generation(Generation { number, is_stale: true })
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
