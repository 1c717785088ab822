//! Gives the copy that a migration has made all that the supervisors have recorded in its source.
//!
//! The copy then passes for the source: it has the same history, is a witness of the same peers, and is stale if the source is.
//! The source's timelines go along, because only a peer can show later that the source was an old copy.

use std::path::Path;
use std::time::Duration;

use seawall_format::types::{Epoch, GroupId};

use super::stores::{decode, known_stores, update};
use crate::engine::RawEngine;
use crate::engine::staging::Staging;
use crate::inspect::RawStore;
use crate::metadata::peer_files::PeerFiles;
use crate::recovery::HISTORY_KEY;
use crate::replica::core::{KnownGroups, Predecessor};
use crate::replica::history::{DIVERGED, History};
use crate::replica::sightings;
use crate::state::generation::{GENERATION_KEY, Generation};
use crate::state::submit::WriteBatch;
use crate::types::error::{Error, Result};
use crate::types::options::Options;
use crate::vfs::DynVfs;

const KEPT_TIMELINES: usize = 32;
const KEPT_PREDECESSORS: usize = 32;

struct Source {
    store: RawStore,
    epoch: Epoch,
    files: PeerFiles,
    generation: u64,
    stale: Vec<GroupId>,
    /// The groups that have a supervisor's records.
    supervised: Vec<GroupId>,
}

/// Changes the closed copy, unless the source has never had a supervisor. Durable on return.
///
/// # Errors
/// [`Error::InvalidOption`] if a group must not vote, and the copy cannot record that.
pub fn inherit(source: &Path, copy: &Path) -> Result<()> {
    let source = Source::read(source)?;
    if source.supervised.is_empty() && source.files.stores.content.is_empty() {
        return Ok(());
    }
    let (engine, _) = RawEngine::open_in(DynVfs::at(copy), &Options::default())?;
    // The migration has opened the source, so that no longer shows whether it had been closed.
    engine.inherit_crash();
    // A store that gains a group keeps its own generation.
    let own = super::stores::load_registry(&engine);
    let has_run = own.generation() > 0 || !own.stores.marks.is_empty();
    let generation = if has_run { own.generation() } else { source.generation };
    let mut is_complete = true;
    for &group in &source.supervised {
        if Staging::allows_records(copy) && source.is_original_of(group, &engine)? {
            drop(engine.write_timeout(source.records_for(group, &engine, generation)?, Duration::MAX)?);
        } else if source.is_held_back(group)? {
            let why = "has a group that is stale or has diverged, and the copy would vote; keep the group's id and allow \
                       records, or first let it catch up or remove it";
            return Err(Error::InvalidOption { option: "source", why });
        } else {
            is_complete = false;
        }
    }
    engine.sync_submitted()?;
    engine.update_stale_mark()?;

    let inherited = known_stores(&source.files.stores, source.store.lineage(), source.epoch);
    let mut known = own.stores;
    known.marks = inherited.marks.into_iter().chain(known.marks).collect();
    known.meetings = inherited.meetings.into_iter().chain(known.meetings).collect();
    known.predecessors = [vec![source.as_predecessor()], inherited.predecessors, known.predecessors].concat();
    known.predecessors.truncate(KEPT_PREDECESSORS);
    engine.update_peer_files(|vfs, files| {
        // The lists have the source's group ids.
        if is_complete && !has_run {
            update(&mut files.groups, vfs, &decode::<KnownGroups>(&source.files.groups))?;
        }
        update(&mut files.stores, vfs, &known)
    })?;
    engine.close()
}

impl Source {
    fn read(dir: &Path) -> Result<Self> {
        let vfs = DynVfs::at(dir);
        let (store, report) = RawStore::open(&vfs)?;
        let files = PeerFiles::read(&vfs, &store.identity())?;
        let mut generation = decode::<KnownGroups>(&files.groups).generation;
        let mut supervised = Vec::new();
        for group in store.groups() {
            if !store.group_records(group, HISTORY_KEY)?.is_empty() {
                supervised.push(group);
                generation = Generation::decode(store.record(group, GENERATION_KEY)?.as_deref())
                    .number
                    .max(generation);
            }
        }
        Ok(Self { stale: store.stale_groups(), store, epoch: report.epoch, files, generation, supervised })
    }

    fn as_predecessor(&self) -> Predecessor {
        let timeline = |epoch| self.store.lineage().timeline(Epoch(epoch)).map(|it| [epoch, it.id, it.end.0]);
        Predecessor {
            store: History::id_of(self.store.identity()),
            generation: self.generation,
            timelines: (0..=self.epoch.0).rev().map_while(timeline).take(KEPT_TIMELINES).collect(),
        }
    }

    /// In a store that gains a group, the same id may belong to another one.
    fn is_original_of(&self, group: GroupId, copy: &RawEngine) -> Result<bool> {
        let Ok(copied) = copy.group(group) else { return Ok(false) };
        let history = copy.record(group, HISTORY_KEY)?;
        Ok(copied.last == self.store.group(group)?.last
            && (history.is_none() || history == self.store.record(group, HISTORY_KEY)?))
    }

    fn must_catch_up(&self, group: GroupId) -> Result<bool> {
        Ok(self.stale.binary_search(&group).is_ok() || self.store.group(group)?.recovering)
    }

    fn is_held_back(&self, group: GroupId) -> Result<bool> {
        let history = self.store.record(group, HISTORY_KEY)?;
        Ok(self.must_catch_up(group)? || history.is_some_and(|it| it.starts_with(&DIVERGED.to_le_bytes())))
    }

    fn records_for(&self, group: GroupId, copy: &RawEngine, generation: u64) -> Result<WriteBatch> {
        let old = sightings::replica_id(
            History::id_of(self.store.identity()),
            self.store.group(group)?.incarnation,
        );
        let new = sightings::replica_id(History::id_of(copy.identity()), copy.group(group)?.incarnation);
        let mut batch = WriteBatch::new();
        for (key, mut value) in self.store.group_records(group, HISTORY_KEY)? {
            if key == sightings::KEY {
                value = sightings::encode(new, &sightings::decode(old, &value));
            }
            batch.put_record(group, key, value);
        }
        let Generation { had_earlier_replica, .. } =
            Generation::decode(self.store.record(group, GENERATION_KEY)?.as_deref());
        let generation =
            Generation { had_earlier_replica, ..Generation::new(generation, self.must_catch_up(group)?) };
        batch.put_record(group, GENERATION_KEY, generation.encode());
        Ok(batch)
    }
}
