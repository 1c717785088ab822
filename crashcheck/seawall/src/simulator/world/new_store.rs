//! Gives the node a store: its first one, an empty replacement, or what a salvage keeps.

use std::ops::RangeInclusive;

use crashcheck_core::image::Content;
use seawall::{CreateOptions, Engine, Error, Index, Position, Salvage, Side, Store};

use super::{Flow, Stop, World};
use crate::observe::observe;
use crate::oracle::properties::Attempt;
use crate::oracle::{Census, Check, Damage, Excuse, Fact, Finding, Ledger, State, StoreRecord, properties};
use crate::simulator::config::Setting;
use crate::simulator::hook::lose_power;
use crate::simulator::machine::Volume;
use crate::simulator::step::Place;

impl World {
    pub(super) fn set_up(&mut self) -> Result<(), Finding> {
        self.guard_dir = self.config.has(Setting::Guard).then(|| self.machine.new_directory("guard"));
        let Some(released) = self.config.released_store() else { return self.create_store(false) };
        let dir = self.machine.new_directory("store");
        for file in released.files().chain(released.dirs().flat_map(|dir| dir.files())) {
            self.machine.put_file(
                &dir,
                &file.path().to_string_lossy(),
                Some(&Content::from_bytes(file.contents())),
            );
        }
        let store = self.inspect(&dir)?;
        self.adopt(dir, &store, read_all(&store)?, StoreRecord::default());
        self.ledger.store.inherited = self.ledger.store.position;
        Ok(())
    }

    /// Gives a store up if all that is left of its state is from before the ledger knew it, which the oracle cannot judge.
    pub(super) fn require_known_past(&mut self, census: &Census, store: &StoreRecord) -> Flow {
        let end = census.intact_end();
        let is_half_loaded = end.max(census.watermark()) < store.loaded;
        if store.damage > Damage::None && (end < store.inherited || is_half_loaded) {
            note!(self, "only a state that the ledger does not have is left");
            self.coverage.outcome("not judged");
            return Err(Stop::Interrupted);
        }
        Ok(())
    }

    pub(super) fn create_store(&mut self, replacement: bool) -> Result<(), Finding> {
        let dir = self.machine.new_directory("store");
        let options = CreateOptions { replacement, ..self.config.create_options(self.cluster, self.node) };
        Engine::create_in(&self.machine.volume(&dir), &options)
            .map_err(|e| Check::FalseAlarm.found(format!("the creation fails: {e}")))?;
        if replacement {
            note!(self, "the operator creates an empty replacement in {dir}");
            self.coverage.remedy("Replace");
        }
        let store = self.inspect(&dir)?;
        self.adopt(
            dir,
            &store,
            State::default(),
            StoreRecord { is_replacement: replacement, ..StoreRecord::default() },
        );
        Ok(())
    }

    /// Opens a directory read-only, as a power loss would leave it.
    pub(super) fn open_durable(&self, dir: &str) -> seawall::Result<Store<Volume>> {
        let durable = self.machine.branch(lose_power(&self.machine.disk, 0));
        Store::open_read_only_in(durable.volume(dir)).map(|(store, _)| store)
    }

    /// The same, for a directory that a command has just completed.
    pub(super) fn inspect(&self, dir: &str) -> Result<Store<Volume>, Finding> {
        self.open_durable(dir)
            .map_err(|e| Check::NeedlessRefusal.found(format!("{dir} was just written, but: {e}")))
    }

    /// Makes `dir` the node's store. It holds `state`, which derives from the version that `origin` has acknowledged.
    pub(super) fn adopt(&mut self, dir: String, store: &Store<Volume>, state: State, origin: StoreRecord) {
        let takes_copies = !self.copies.is_empty();
        self.dirs.drain(..).for_each(|old| self.machine.put_files(&old, &[].into()));
        self.machine.hook().loses_names = self.config.mirror().is_none().then(|| dir.clone());
        self.dirs.push(dir);
        if self.config.mirror().is_some() {
            self.dirs.push(self.machine.new_directory("mirror"));
        }
        if std::mem::replace(&mut self.cluster, store.identity().cluster) != self.cluster {
            // Only the application's own check keeps out the stores of another cluster.
            self.copies.clear();
            self.discard_checkpoint();
            self.ledger.guarded = None;
        }
        self.node = store.identity().node;
        // The damage may have destroyed a record of this store, which the previous one did not need.
        self.ledger.may_refuse_guard = self.ledger.is_guard_damaged;
        let mut peers = self.ledger.state(origin.acked).groups.clone();
        peers.extend(origin.peers);
        let is_same_store = store.identity().store == origin.id;
        let version = self.ledger.add(origin.acked, state);
        self.ledger.store = StoreRecord {
            id: store.identity().store,
            unit: store.sizes().0,
            is_replacement: origin.is_replacement,
            damage: origin.damage,
            is_mixed: origin.is_mixed && origin.damage > Damage::None,
            inherited: if is_same_store { origin.inherited } else { Position(0) },
            loaded: if is_same_store { origin.loaded } else { store.report().position },
            peers,
            lacks_data: origin.lacks_data || origin.damage > Damage::None,
            timelines: if is_same_store { origin.timelines } else { Default::default() },
            is_rewound: true,
            damaged: if origin.damage > Damage::None { origin.damaged } else { Vec::new() },
            ..StoreRecord::default()
        };
        self.ledger.continue_from(version, store.report().position);
        if !is_same_store {
            self.begin_timeline(Side::First, store.report().position);
        }
        if takes_copies {
            self.copies.truncate(1);
            self.save_copy();
        }
    }

    /// Runs a command that writes a new directory. If it does not complete, the directory is deleted.
    pub(super) fn write_directory<T>(
        &mut self,
        dir: &str,
        command: impl FnOnce(&Volume) -> seawall::Result<T>,
    ) -> Flow<seawall::Result<T>> {
        let volume = self.machine.volume(dir);
        let result = self.call(|| command(&volume));
        if !matches!(result, Ok(Ok(_))) {
            self.machine.put_files(dir, &[].into());
        }
        result
    }

    /// The ledger and the census of one directory by itself.
    pub(super) fn source(&mut self, dir: &str, store: StoreRecord) -> (Ledger, Census) {
        let census = Census::of(
            vec![self.machine.take_directory(&mut self.image_for_scan(), dir)],
            &store,
            &mut self.segments,
        );
        (self.ledger.of_copy(store), census)
    }

    /// Decides whether a command that reads a store was allowed to fail.
    pub(super) fn excuse_command(
        &mut self,
        source: &Ledger,
        census: &Census,
        error: &Error,
        facts: &[Fact],
    ) -> Stop {
        note!(self, "the command fails: {error}");
        match if self.calls_fail() {
            Ok(Excuse::FailedCall)
        } else {
            properties::refusal(source, census, Attempt::Copy, error)
        } {
            Ok(excuse) => self.excuse(excuse),
            Err(finding) => {
                let finding = facts.iter().copied().fold(finding, Finding::with).with_store(&source.store);
                return self.survive(finding).map_or_else(Stop::Failed, |()| Stop::Interrupted);
            }
        }
        Stop::Interrupted
    }

    pub(super) fn salvage(&mut self, from: Place, new_cluster: bool) -> Flow {
        let Some((from, origin)) = self.salvageable(from) else {
            note!(self, "there is no directory that is known to be fit for a salvage");
            return Err(Stop::Interrupted);
        };
        let (source, census) = self.source(&from, origin.clone());
        self.require_known_past(&census, &origin)?;
        let volume = self.machine.volume(&from);
        let cluster = self.cluster + 1;
        let dir = self.machine.new_directory("store");
        note!(self, "the operator salvages {from} into {dir}");
        let before = self.machine.footprint(&from);
        let salvaged = self.write_directory(&dir, |target| {
            let salvage = Salvage::of_vfs(volume)?.accept_loss();
            if new_cluster { salvage.new_cluster(cluster) } else { salvage }.write_in(target, &|_, _| ())
        })?;
        let is_unchanged = self.machine.footprint(&from) == before;
        Check::UnsafeCommand.ensure(is_unchanged, || "a salvage has changed its source".into())?;
        let report = salvaged.map_err(|e| self.excuse_command(&source, &census, &e, &[Fact::Salvage]))?;
        if report.source.store != origin.id && origin.is_mixed {
            note!(self, "the report shows that only files of another store were left");
            self.excuse(Excuse::OutdatedFile);
            return Err(Stop::Interrupted);
        }
        for group in &report.groups {
            note!(
                self,
                "group {} keeps {} and loses {}",
                group.group,
                entries(&group.kept),
                entries(&group.lost)
            );
        }
        for lost in &report.lost {
            note!(self, "the salvage reports the loss of {lost}");
        }
        let store = self.inspect(&dir)?;
        let state = read_all(&store)?;
        let excuse = properties::salvaged(&source, &census, &report, &state, !new_cluster);
        if excuse.as_ref().is_err_and(|it| properties::is_unconfirmed(&origin, report.caveat, it)) {
            self.excuse(Excuse::Unconfirmed);
            return Err(Stop::Interrupted);
        }
        excuse
            .map_err(|finding| {
                finding
                    .with(Fact::Salvage)
                    .with_if(source.store.may_catch_up, Fact::CatchUp)
                    .with_store(&source.store)
            })?
            .inspect(|excuse| self.excuse(*excuse));
        self.coverage.remedy("Salvage");
        self.adopt(
            dir,
            &store,
            state,
            StoreRecord {
                is_replacement: !new_cluster,
                damage: Damage::None,
                lacks_data: report.has_loss(),
                ..origin
            },
        );
        Ok(())
    }

    /// A directory that the manual allows to salvage: a checkpoint, the store, or a mirror member that was in service.
    fn salvageable(&mut self, place: Place) -> Option<(String, StoreRecord)> {
        let side = match place {
            Place::Checkpoint => {
                return self.checkpoint.as_ref().map(|it| (it.dir.clone(), it.store.clone()));
            }
            Place::Second => Side::Second,
            Place::First | Place::Guard => Side::First,
        };
        let side = if self.census().is_alone(side.other()) { side.other() } else { side };
        let store = &self.ledger.store;
        let is_usable = self.dirs.len() == 1
            || (store.held[side].is_some() && !store.diverged[side] && store.chosen.is_none());
        is_usable.then(|| (self.dir(side).to_owned(), store.clone()))
    }
}

fn entries(range: &Option<RangeInclusive<Index>>) -> String {
    range.as_ref().map_or("no entry".into(), |range| format!("entries {} to {}", range.start(), range.end()))
}

/// Reads a store that must be intact.
fn read_all(store: &Store<Volume>) -> Result<State, Finding> {
    observe(store).map_err(|e| Check::FalseAlarm.found(format!("a new store cannot be read: {e}")))
}
