//! Copies of a life in progress.
//!
//! A running engine cannot be cloned, but a life is deterministic, so a fork replays the steps so far on a new machine. It
//! then stays on one disk across restarts, which lets a probe record that disk and install its own faults.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use crashcheck_core::disk::Disk;
use crashcheck_core::image::Image;
use seawall::{CreateOptions, Engine, Position, RecoveryReport, Side};

use crate::inject::FaultyVfs;
use crate::oracle::{Act, State, StoreRecord};
use crate::simulator::config::{Config, Setting};
use crate::simulator::dir::Dir;
use crate::simulator::machine::Volume;
use crate::simulator::step::Step;
use crate::simulator::world::start::open_store;
use crate::simulator::world::{Flow, World, completed};
use crate::violation::{Judged, false_alarm, must};

/// The most steps that a fork takes from after its probe.
const MAX_FUTURE: usize = 64;
/// The most steps that all forks of one probe run together.
const MAX_REPLAYED: usize = 100_000;

/// The place of a probe in its life.
pub(super) struct Origin<'a> {
    pub config: Config,
    pub past: &'a [Step],
    pub future: &'a [Step],
}

impl Origin<'_> {
    /// The same place in a life that has one more setting.
    pub(super) fn with(&self, setting: Setting) -> Self {
        Self { config: Config([&[setting], &self.config.0[..]].concat()), ..*self }
    }

    /// Returns a fork whose node may be stopped.
    pub(super) fn replay(&self) -> Judged<Fork> {
        let mut world = World::new(&self.config, false);
        world.set_up()?;
        for step in self.past {
            completed(world.step(*step))?;
            world.keep_trap();
        }
        world.trap = None;
        world.overlap = None;
        Ok(Fork::of(world, self.future))
    }

    /// Returns a fork whose node is running.
    pub(super) fn fork(&self) -> Judged<Fork> {
        let mut fork = self.replay()?;
        fork.start().map(|()| fork)
    }

    /// Returns a running node with the same configuration and another, empty store.
    pub(super) fn stranger(&self, cluster: u64, node: u64) -> Judged<Fork> {
        let mut world = World::new(&self.config, false);
        let dir = world.machine.new_directory("store");
        let options = CreateOptions { seed: Some([7; 16]), ..self.config.create_options(cluster, node) };
        must("create", Engine::create_in(&world.machine.volume(&dir), &options))?;
        let store = world.inspect(&dir)?;
        world.adopt(dir, &store, State::default(), StoreRecord::default());
        let mut fork = Fork::of(world, &[]);
        fork.start().map(|()| fork)
    }

    /// The limit on the cases of a probe that needs a fork for each.
    pub(super) fn max_forks(&self) -> usize {
        MAX_REPLAYED / (self.past.len() + MAX_FUTURE)
    }
}

/// A copy of a life, which runs the work and the restarts after the probe one operation at a time.
pub(super) struct Fork {
    pub world: World,
    pub steps: VecDeque<Step>,
    /// What is left of the current step.
    batches: VecDeque<Vec<Act>>,
    /// The ledger's state and position at the start, and after each operation.
    pub states: Vec<State>,
    pub positions: Vec<Position>,
}

impl Fork {
    fn of(world: World, future: &[Step]) -> Self {
        let steps = future.iter().copied().take(MAX_FUTURE).collect();
        Self { world, steps, batches: VecDeque::new(), states: Vec::new(), positions: Vec::new() }
    }

    pub(super) fn start(&mut self) -> Judged {
        if self.world.engine.is_none() {
            self.reopen()?;
        }
        self.note_state();
        Ok(())
    }

    pub(super) fn engine(&self) -> &Engine<Volume> {
        self.world.engine.as_ref().expect("the node is running")
    }

    pub(super) fn take_engine(&mut self) -> Engine<Volume> {
        self.world.engine.take().and_then(Arc::into_inner).expect("only the world holds the engine")
    }

    pub(super) fn disk(&self) -> Disk {
        self.world.machine.disk.clone()
    }

    /// The acknowledged state.
    pub(super) fn state(&self) -> &State {
        self.world.ledger.acked()
    }

    pub(super) fn paths(&self) -> Paths {
        Paths {
            config: self.world.config.clone(),
            dirs: Side::BOTH.map(|side| self.world.dir(side).to_owned()),
            entropy: Arc::new(AtomicU64::new(1 << 32)),
        }
    }

    /// Runs something of the world that must complete.
    pub(super) fn strictly(&mut self, step: impl FnOnce(&mut World) -> Flow) -> Judged {
        completed(step(&mut self.world))?
            .ok_or_else(|| false_alarm(format!("a step is interrupted: {}", self.world.last_error)))
    }

    pub(super) fn write(&mut self, batch: &[Act]) -> Judged {
        self.strictly(|world| world.running(|world| world.write(batch)))
    }

    /// Enters a batch into the ledger that the probe has made durable with its own calls.
    pub(super) fn acknowledge(&mut self, batch: &[Act]) -> Judged {
        self.acknowledge_unchecked(batch);
        self.strictly(World::check_engine)
    }

    /// The same, for an engine that an injected error may have poisoned since.
    pub(super) fn acknowledge_unchecked(&mut self, batch: &[Act]) {
        self.world.ledger.submit(batch).expect("the probe has checked the batch");
        self.world.ledger.acknowledge(self.engine().status().durable);
    }

    /// Drops the engine without a close, and opens the store.
    pub(super) fn reopen(&mut self) -> Judged {
        self.world.engine = None;
        self.strictly(World::open)
    }

    pub(super) fn skip_restarts(&mut self) {
        self.steps.retain(|step| !matches!(step, Step::Close | Step::Kill));
    }

    /// Runs up to this many operations. Returns `false` if none was left.
    pub(super) fn advance(&mut self, operations: usize) -> Judged<bool> {
        let mut done = 0;
        while done < operations && self.operate(|| ())? {
            done += 1;
        }
        Ok(done > 0)
    }

    /// Runs the next operation, if there is one. A restart calls `while_stopped`.
    pub(super) fn operate(&mut self, while_stopped: impl FnOnce()) -> Judged<bool> {
        loop {
            if let Some(batch) = self.batches.pop_front() {
                break self.write(&batch)?;
            }
            match self.steps.pop_front() {
                None => return Ok(false),
                Some(step @ (Step::Close | Step::Kill)) => {
                    if step == Step::Close {
                        self.strictly(World::close)?;
                    }
                    self.world.engine = None;
                    while_stopped();
                    break self.reopen()?;
                }
                Some(step @ (Step::Seal | Step::Maintain | Step::Run(_))) => {
                    break self.strictly(|world| world.step(step))?;
                }
                Some(step) => {
                    self.batches = self.world.application.plan(self.world.ledger.live(), step).into()
                }
            }
        }
        self.note_state();
        Ok(true)
    }

    fn note_state(&mut self) {
        self.states.push(self.state().clone());
        self.positions.push(self.engine().status().durable);
    }
}

/// Finds and opens a fork's store on any copy of its disk.
pub(super) struct Paths {
    pub config: Config,
    pub dirs: [String; 2],
    entropy: Arc<AtomicU64>,
}

impl Paths {
    pub(super) fn at(&self, side: Side, path: &str) -> String {
        format!("{}/{path}", self.dirs[side])
    }

    pub(super) fn volume(&self, disk: &Disk, side: Side) -> Volume {
        FaultyVfs(Dir::new(disk, &self.dirs[side], self.entropy.clone()))
    }

    pub(super) fn open(
        &self,
        disk: &Disk,
        go_on_with: Option<Side>,
    ) -> seawall::Result<(Engine<Volume>, RecoveryReport)> {
        let members = Side::BOTH.map(|side| self.volume(disk, side));
        open_store(&self.config, go_on_with, None, Box::new(move |side| members[side].clone()))
    }

    /// Opens a store that must recover without an alarm.
    pub(super) fn recover(&self, disk: &Disk) -> Judged<Engine<Volume>> {
        let (engine, report) = must("open", self.open(disk, None))?;
        must("open", if report.is_alarm() { Err(report) } else { Ok(engine) })
    }

    /// Extracts one directory as a separate disk image.
    pub(super) fn extract(&self, image: &Image, side: Side) -> Image {
        let prefix = self.at(side, "");
        let inner = |path: &String| path.strip_prefix(&prefix).map(str::to_owned);
        let files = image.files.iter().filter_map(|(path, content)| Some((inner(path)?, content.clone())));
        Image {
            dirs: image.dirs.iter().filter_map(inner).collect(),
            files: files.collect(),
            ..Image::default()
        }
    }
}
