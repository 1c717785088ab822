//! Creates, replaces and founds stores, and starts and ends the processes on them.

use std::sync::Arc;
use std::time::Duration;

use seawall::backup::{Backup, Purpose};
use seawall::replica::supervised::{pause_scrub, raw};
use seawall::vfs::mem::MemVfs;
use seawall::{
    Builder, Compression, CreateOptions, Driver, Engine, Error, ErrorKind, Feature, Founding, GroupId,
    Options, RecoveryReport, Store, Tail,
};

use seawall_format::evidence::Act;

use super::{Placement, World};
use crate::application::{Context, Opened, Process, flush};
use crate::config::{Framework, Launch};
use crate::damage::remap_bad_sectors;
use crate::disk::Disk;
use crate::env::lock;
use crate::oracle::tail::{self, LostTail};
use crate::oracle::witnesses::{Sightings, Witnesses};
use crate::report::{Event, Excuse, Kind};
use crate::state::Nodes;
use crate::step::Exit;

const RESTART_DELAY: Duration = Duration::from_millis(500);
/// How long a process waits for its tasks to release the store. After that it exits without closing it.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether an open has found bytes that may be the rest of a frame whose header is gone.
fn has_cut_remains(process: &Process, report: &RecoveryReport) -> bool {
    let audit_log = Store::evidence_in(&process.context.disk.copy_store());
    let is_cut = audit_log
        .is_ok_and(|log| log.events.iter().any(|it| it.epoch == report.epoch && it.event.act == Act::Cut));
    if is_cut {
        process.context.env.count(Event::HeaderlessTailCut);
    }
    is_cut
}

impl World {
    fn context(&self, id: u64) -> Arc<Context> {
        let node = &self.nodes[&id];
        Arc::new(Context {
            env: self.env.clone(),
            cluster: self.cluster,
            node: id,
            disk: node.disk.clone(),
            is_supervised: node.is_supervised,
            started_at: self.env.now(),
        })
    }

    fn create_options(&self, id: u64) -> CreateOptions {
        CreateOptions {
            segment_bytes: self.env.config.segment_bytes,
            unit: self.env.config.unit,
            seed: Some(self.env.fork_rng().u128(..).to_le_bytes()),
            ..CreateOptions::new(self.cluster, (self.program.store_node)(&self.context(id)))
        }
    }

    pub(super) fn auto_options(&self, id: u64) -> Option<CreateOptions> {
        (self.env.config.launch == Launch::Auto).then(|| self.create_options(id))
    }

    /// Gives a node that is down a new disk with an empty store, unless its start creates that.
    pub(super) fn create_store(&mut self, id: u64, replacement: bool) {
        let config = &self.env.config;
        let mut builder = Engine::builder();
        if config.framework != Framework::RaftRs && !config.habits(id).is_migrated {
            builder = builder.feature(Feature::ExactPayloads);
        }
        let vfs = MemVfs::new();
        if config.launch != Launch::Auto {
            let options = CreateOptions { replacement, ..self.create_options(id) };
            builder.create_in(&vfs, &options).expect("a new disk has no faults");
        }
        self.node(id).disk = Disk::holding(vfs);
        self.witnesses.set_sightings(id, Sightings::new());
        self.forget_acknowledgements(id);
    }

    /// Stops expecting of a node what its earlier disk had.
    pub(super) fn forget_acknowledgements(&mut self, id: u64) {
        self.node(id).durable.clear();
        for placement in self.node(id).groups.values_mut() {
            placement.is_current = false;
            placement.established_at = None;
        }
        for group in &self.groups {
            self.env.history(*group, |history| history.counters.remove(&id));
        }
    }

    pub(super) fn builder(&self, id: u64) -> Builder {
        let config = &self.env.config;
        let mut options = Options { driver: Driver::Caller, zstd_level: None, ..Options::default() };
        if !config.has_large_entries() {
            options.chunk_bytes = 1024;
            if config.framework == Framework::RaftRs {
                // Small enough that a `Ready` is often split, and meets backpressure.
                options.max_batch_bytes = 4096;
                options.max_in_flight_bytes = 8192;
            }
        }
        let compression = if config.habits(id).compresses { Compression::Zstd } else { Compression::None };
        Engine::builder()
            .options(options)
            .compression(compression)
            .catch_up_after_loss(config.catches_up_after_loss)
    }

    /// Cleans up after a process that has died, or starts one that is due.
    pub(super) fn reap_or_start(&mut self, id: u64) {
        let node = &self.nodes[&id];
        if node.disk.is_dead() {
            self.crash(id, node.next_exit, Some(node.next_downtime));
        } else if node.starts_at.is_some_and(|at| at <= self.env.now()) {
            self.start(id);
        }
    }

    fn start(&mut self, id: u64) {
        self.node(id).starts_at = None;
        let context = self.context(id);
        let builder = self.guard_path(id).into_iter().fold(self.builder(id), Builder::guard_file);
        let opened = (self.program.open)(&context, &builder, self.auto_options(id).as_ref());
        let Opened { application, report } = match opened {
            Ok(opened) => opened,
            Err(_) if !context.is_alive() => return,
            Err(error) => return self.handle_refusal(&context, &error),
        };
        pause_scrub(raw(application.engine()), self.is_scrub_paused);
        let how = if context.is_supervised { "" } else { " without a supervisor" };
        self.env.trace(format_args!("node {id} starts{how}: tail {:?}, lost {:?}", report.tail, report.lost));
        let process = Process { context, application };
        lock(&self.env.network).processes.insert(id, process.clone());
        lock(&self.env.network).down_since.remove(&id);
        self.note_lost_tails(&process, &report);
        for (group, placement) in &mut self.node(id).groups {
            placement.opens_at = Duration::ZERO;
            if !placement.is_deleted {
                process.check_recovered(*group);
            }
        }
        self.tend_groups(&process);
    }

    fn note_lost_tails(&mut self, process: &Process, report: &RecoveryReport) {
        let node = process.context.node;
        let saw_tear = report.tail == Tail::Torn || has_cut_remains(process, report);
        for (group, durable) in std::mem::take(&mut self.node(node).durable) {
            let status = process.stored(group);
            let last = status.as_ref().map_or(0, |status| status.last.index.0);
            if saw_tear || (!report.clean && process.context.disk.exposure().media_fault) {
                self.env.history(group, |history| history.in_doubt.insert(node));
            }
            let is_silent = status.is_none_or(|status| !status.recovering);
            if last < durable && is_silent && !report.clean && process.context.disk.exposure().media_fault {
                self.env.count(Event::DurableTailLost);
                self.env
                    .trace(format_args!("node {node}, group {group}: the log ends at {last}, not {durable}"));
                let tail = LostTail {
                    node,
                    group,
                    index: self.env.acknowledged(group).clamp(last + 1, durable),
                    acknowledged: self.env.acknowledged(group),
                    term: self.leader_term(group),
                    saw_tear,
                    opened_at: self.env.now(),
                    alone_at: self.env.now(),
                    lacking: Nodes::new(),
                    is_excused: None,
                };
                lock(&self.env.lost_tails).push(tail);
            }
        }
    }

    /// Does what an operator does about a store that does not open. A full disk is no reason for that.
    fn handle_refusal(&mut self, context: &Context, error: &Error) {
        let id = context.node;
        let exposure = context.disk.exposure();
        let text = format!("node {id} cannot open its store: {error}");
        if exposure.media_fault && error.kind() == ErrorKind::Corruption {
            let census = self.census();
            let others = &self.all() - &Nodes::from([id]);
            if self.nodes[&id].groups.keys().all(|group| census.is_complete(&self.env, *group, &others)) {
                self.env.excuse(Excuse::RefusedStoreReplaced, text);
                self.replace_store(id);
            } else {
                self.env.excuse(Excuse::RefusedStoreKept, text);
            }
            return;
        }
        // An open needs space only to create the store, or to save corrupt bytes first.
        let has_store = context.disk.copy_store().image().files.contains_key("IDENTITY");
        let may_fail = !has_store || exposure.media_fault || !matches!(error, Error::NoSpace { .. });
        match context.excuse_for(error).filter(|_| may_fail) {
            Some(excuse) => {
                self.env.excuse(excuse, text);
                self.restart_after_io_error(id);
            }
            None => self.env.fail(Kind::Unexplained, text),
        }
    }

    /// Does the work of the engine's background threads, and restarts a process whose store has failed.
    pub(super) fn maintain(&mut self, process: &Process) {
        let Process { context, application } = process;
        let Err(error) = application.engine().maintain() else { return };
        if !context.is_alive() {
            return;
        }
        let text = format!("node {} cannot maintain its store: {error}", context.node);
        match context.excuse_for(&error) {
            Some(excuse) => self.env.excuse(excuse, text),
            None => self.env.fail(Kind::Unexplained, text),
        }
        if application.engine().status().poison.is_some() {
            self.restart_after_io_error(context.node);
        }
    }

    /// Sooner or later, the operator also overwrites the unreadable sectors.
    pub(super) fn restart_after_io_error(&mut self, id: u64) {
        self.groups.iter().for_each(|group| self.context(id).note_machine_failure(*group));
        self.crash(id, Exit::Kill, Some(RESTART_DELAY));
        if self.nodes[&id].disk.exposure().bad_sector && self.env.percent(50) {
            self.strike(|world| world.node(id).disk = remap_bad_sectors(&world.nodes[&id].disk));
        }
    }

    /// Takes a process off the network, and closes its groups.
    fn disconnect(&mut self, id: u64) -> Option<Arc<Engine<MemVfs>>> {
        let process = lock(&self.env.network).processes.remove(&id)?;
        lock(&self.env.network).down_since.insert(id, self.env.now());
        let durable = |group: &u64| Some((*group, process.stored(*group)?.durable_last.0));
        self.node(id).durable = self.groups.iter().filter_map(durable).collect();
        self.groups.iter().for_each(|group| process.application.close_group(*group));
        Some(process.application.engine().clone())
    }

    /// Ends a process at once. Without a downtime, the node stays down.
    pub(super) fn crash(&mut self, id: u64, exit: Exit, downtime: Option<Duration>) {
        self.env.trace(format_args!("node {id} is down: {exit:?}"));
        self.env.count(match exit {
            Exit::Clean => Event::CleanExit,
            Exit::Kill => Event::Kill,
            Exit::PowerLoss => Event::PowerLoss,
        });
        self.strike(|world| {
            let disk = world.nodes[&id].disk.clone();
            disk.die_at(0);
            world.disconnect(id).inspect(|engine| engine.abandon());
            world.node(id).disk = match exit {
                Exit::PowerLoss => disk.after_power_loss(&mut world.env.fork_rng()),
                Exit::Kill | Exit::Clean => disk.after_kill(),
            };
        });
        self.node(id).starts_at = downtime.map(|downtime| self.env.now() + downtime);
    }

    pub(super) async fn shut_down(&mut self, id: u64, downtime: Duration) {
        let Some(engine) = self.strike(|world| world.disconnect(id)) else { return };
        let context = self.context(id);
        context.disk.cancel_crash();
        let is_released = |_: &Self| {
            flush(&engine);
            Arc::strong_count(&engine) == 1
        };
        if context.is_alive() {
            self.until(CLOSE_TIMEOUT, is_released).await;
        }
        // The census does not see the duplicate of a frame once its segment is sealed.
        let closed =
            self.strike(|_| Arc::try_unwrap(engine).map(Engine::close).map_err(|engine| engine.abandon()));
        if let Ok(Err(error)) = &closed {
            context.check_error(self.group, Some(error), format_args!("the store does not close: {error}"));
        }
        self.crash(id, if matches!(closed, Ok(Ok(()))) { Exit::Clean } else { Exit::Kill }, Some(downtime));
    }

    /// A replacement always gets a supervisor, without which it could not catch up.
    pub(super) fn replace_store(&mut self, id: u64) {
        self.crash(id, Exit::Kill, Some(RESTART_DELAY));
        if self.nodes[&id].disk.exposure().amnesia {
            self.witnesses.note_second_loss(&self.env, id);
        }
        let claims_to_be_new = self.env.config.launch == Launch::NewIfEmpty;
        self.strike(|world| world.create_store(id, !claims_to_be_new));
        self.nodes[&id].disk.expose(|exposure| exposure.amnesia = true);
        if claims_to_be_new {
            self.witnesses.note_wipe(id);
        } else if self.guards.is_some() && self.env.percent(50) {
            self.set_guard(id, None);
        }
        // With the automatic intent, the empty nodes begin a cluster if this was a founder that has met no member. The only first
        // member does so by itself, unless it has a guard file or a witness calls.
        let first = self.env.history(self.group, |history| history.memberships_from(0).remove(0));
        let has_guard = self.guard_path(id).is_some_and(|path| path.exists());
        if self.env.config.launch == Launch::Auto
            && self.acknowledged(self.group) > 1
            && (self.are_all_others_empty(id) || (first.voters == Nodes::from([id]) && !has_guard))
        {
            self.witnesses.note_wipe(id);
        }
        tail::reconsider(&self.env);
        let config = &self.env.config;
        let bootstraps = config.framework == Framework::RaftRs && config.habits(id).always_bootstraps;
        let node = self.node(id);
        node.is_supervised = true;
        for placement in node.groups.values_mut().filter(|placement| !placement.is_new && !bootstraps) {
            placement.first_voters.clear();
        }
    }

    fn are_all_others_empty(&self, id: u64) -> bool {
        let last = |other: u64| match self.stored(other, self.group) {
            Some(status) => Some(status.last.index.0),
            None => self.nodes[&other].durable.get(&self.group).copied(),
        };
        self.all().into_iter().filter(|other| *other != id).all(|other| last(other).is_some_and(|it| it <= 1))
    }

    /// Prepares the disk that a restore of the node's present state would give, with the application's own storage.
    pub(super) fn back_up(&mut self, id: u64) {
        let disk = self.nodes[&id].disk.clone();
        let target = MemVfs::new();
        let written = Backup::of_vfs(disk.copy_store())
            .and_then(|backup| backup.write_in(&target, Purpose::Replacement, &|_, _| ()));
        match written {
            Ok(_) => self.node(id).backup = Some(disk.with_store(target)),
            Err(error) if disk.exposure().media_fault => self.env.excuse(Excuse::ReportedDamage, error),
            Err(error) => {
                self.env.fail(Kind::Unexplained, format_args!("the backup of node {id} fails: {error}"))
            }
        }
    }

    /// Founds a new cluster from a node's store, if that has all acknowledged writes and is intact.
    pub(super) fn found(&mut self, id: u64) {
        self.crash(id, Exit::Kill, Some(RESTART_DELAY));
        if !self.groups.iter().all(|group| self.can_found(id, *group)) {
            return;
        }
        let context = self.context(id);
        let target = MemVfs::new();
        let founding = Founding::of_vfs(context.disk.copy_store(), self.cluster + 1).map(|founding| {
            // A shrunk log manifest may be too short to confirm the oldest entries. They are kept, and checked like all others.
            let is_only_unconfirmed = founding.dry_run().is_ok_and(|report| {
                report.caveat.is_some()
                    && report.lost.is_empty()
                    && report.groups.iter().all(|group| group.lost.is_none())
            });
            if self.env.config.shrinks_capacities && is_only_unconfirmed {
                founding.accept_loss()
            } else {
                founding
            }
        });
        if let Err(error) = founding.and_then(|founding| (self.program.found)(&context, &founding, &target)) {
            let text = format!("no cluster can be founded from node {id}: {error}");
            return match error {
                _ if context.disk.exposure().media_fault => self.env.excuse(Excuse::ReportedDamage, text),
                _ => self.env.fail(Kind::Unexplained, text),
            };
        }
        self.env.count(Event::Founded);
        self.cluster += 1;
        self.witnesses = Witnesses::default();
        for node in self.all() {
            self.crash(node, Exit::Kill, Some(self.env.millis(0..1500)));
            self.create_store(node, false);
            self.node(node).backup = None;
            self.node(node).image = None;
            self.node(node).is_supervised = true;
            let config = &self.env.config;
            let bootstraps =
                config.launch == Launch::Auto && config.habits(node).always_bootstraps && node != id;
            let placement = || if bootstraps { Placement::first(&self.all()) } else { Placement::default() };
            self.node(node).groups = self.groups.iter().map(|group| (*group, placement())).collect();
        }
        let (store, _) = Store::open_read_only_in(target.copy()).expect("a founded store opens");
        for group in &self.groups {
            let last = store.group(GroupId(*group)).expect("a founding keeps every group").last;
            self.env.history(*group, |history| history.begin(self.all(), last.index.0));
        }
        self.strike(|world| world.node(id).disk = context.disk.with_store(target));
    }

    fn can_found(&self, id: u64, group: u64) -> bool {
        let census = self.census();
        let founder = Nodes::from([id]);
        let holding = &census.holdings(&self.env, group, &founder)[&id];
        let acknowledged = self.acknowledged(group);
        acknowledged > 0
            && holding.status.as_ref().is_some_and(|status| status.last.index.0 >= acknowledged)
            && !holding.is_recovering()
            && census.is_complete(&self.env, group, &founder)
    }
}
