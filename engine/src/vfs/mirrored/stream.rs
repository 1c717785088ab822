//! Runs the calls that `lanes` queues for each mirror member, and blocks callers until they are answered.
//!
//! Each member has a thread. Without threads, a waiting caller runs the member's calls itself. A member keeps
//! its lock until its last call has returned. Timeouts only take a member out of service, which is safe at
//! any time.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use seawall_format::mirror::{Badge, Role};

use super::dir::Dir;
use super::lanes::{Answer, Kind, Lane, Lanes, Phase, Run, Task};
use super::reads::Pool;
use crate::sides::{Mirror, MirrorStatus, Side, SideFault, SideOut};
use crate::sync::{Condvar, Mutex, MutexGuard, Process, Worker, lock, unwound};
use crate::vfs::Vfs;

type Guard<'a, V> = MutexGuard<'a, Lanes<V>>;

/// The ordered stream of calls to both members.
pub(crate) struct Stream<V: Vfs> {
    lanes: Mutex<Lanes<V>>,
    /// `work` wakes each member's thread, `moved` wakes callers, and `troubled` wakes the maintenance thread.
    work: [Condvar; 2],
    moved: Condvar,
    troubled: Condvar,
    /// Files that may be corrupt on one member. Locked after `lanes`.
    suspects: Mutex<BTreeSet<String>>,
    pub(super) pool: Arc<Pool>,
    pub(super) patience: Duration,
    has_threads: bool,
    process: Process,
}

impl<V: Vfs> Stream<V> {
    /// Creates a stream that continues from the newest badge of either member.
    pub(crate) fn new(
        dirs: [Arc<Dir<V>>; 2],
        newest: &Badge,
        options: &Mirror,
        has_threads: bool,
    ) -> Arc<Self> {
        let lanes = Mutex::new(Lanes {
            lanes: dirs.map(|dir| Lane::new(dir, Phase::In, SideFault::Behind)),
            mode: options.mode,
            max_lag_bytes: options.max_lag_bytes,
            store: newest.store,
            generation: newest.generation,
            issued: 0,
            answered: 0,
            fence: None,
            overdue: Default::default(),
            stopped: None,
        });
        let (work, moved, troubled, suspects, pool) = Default::default();
        let (patience, process) = (options.patience, Process::this());
        Arc::new(Self { lanes, work, moved, troubled, suspects, pool, patience, has_threads, process })
    }

    /// Starts the threads, which are never joined because a call may hang. On return, the badges record which
    /// members are in service.
    pub(crate) fn start(self: &Arc<Self>, out: Option<&SideOut>) -> io::Result<()> {
        for side in Side::BOTH.into_iter().filter(|_| self.has_threads) {
            let stream = self.clone();
            Worker::start(&format!("seawall-{side}"), move || stream.work(side))?;
        }
        match out {
            Some(out) => self.put_out(out.side, out.fault.clone()),
            // If a member fails here, it is taken out of service and the other continues.
            None => drop(self.pair(Side::Second)),
        }
        self.barrier()
    }

    fn work(&self, side: Side) {
        let mut lanes = lock(&self.lanes);
        while lanes.stopped.is_none() {
            lanes = match lanes.next(side) {
                Some(_) => self.step(lanes, side),
                None => self.work[side].wait(lanes).unwrap_or_else(PoisonError::into_inner),
            };
        }
    }

    /// Runs a member's next call, without holding the lock.
    fn step<'a>(&'a self, mut lanes: Guard<'a, V>, side: Side) -> Guard<'a, V> {
        let task = lanes.next(side).expect("there is one").clone();
        let dir = lanes.lanes[side].dir.clone();
        lanes.lanes[side].busy = true;
        drop(lanes);
        let result = unwound(|| (task.run)(&dir)).flatten();
        let mut lanes = lock(&self.lanes);
        lanes.lanes[side].busy = false;
        lanes.lanes[side].steps += 1;
        match lanes.stopped {
            // The member's last call has returned, so its lock can be released.
            Some(_) => drop(lock(&dir.lock).take()),
            None => self.change(&mut lanes, |lanes| lanes.finish(side, &task, result)),
        }
        // Dropping the task may close files, so do it outside the lock.
        drop(lanes);
        self.moved.notify_all();
        drop(task);
        lock(&self.lanes)
    }

    /// Applies `change`, and wakes the threads that it affects.
    fn change<T>(&self, lanes: &mut Lanes<V>, change: impl FnOnce(&mut Lanes<V>) -> T) -> T {
        let classify =
            |lanes: &Lanes<V>| (lanes.lanes.each_ref().map(|lane| lane.phase), lanes.stopped.is_some());
        let before = classify(lanes);
        let done = change(lanes);
        for side in
            Side::BOTH.into_iter().filter(|side| lanes.next(*side).is_some() || lanes.stopped.is_some())
        {
            self.work[side].notify_one();
        }
        if classify(lanes) != before {
            self.moved.notify_all();
            self.troubled.notify_all();
        }
        done
    }

    /// Waits until a member may have made progress. With `may_go`, a timeout takes the member out of service.
    fn attend<'a>(&'a self, lanes: Guard<'a, V>, side: Side, may_go: bool) -> Guard<'a, V> {
        if !self.has_threads
            && let Some(side) = [side, side.other()].into_iter().find(|side| lanes.next(*side).is_some())
        {
            return self.step(lanes, side);
        }
        if !may_go {
            return self.moved.wait(lanes).unwrap_or_else(PoisonError::into_inner);
        }
        let progress =
            |lanes: &Lanes<V>| (lanes.lanes[side].steps, lanes.lanes[side].phase, lanes.stopped.is_some());
        let before = progress(&lanes);
        let waited = self.moved.wait_timeout_while(lanes, self.patience, |lanes| progress(lanes) == before);
        let (mut lanes, time) = waited.unwrap_or_else(PoisonError::into_inner);
        if time.timed_out() {
            self.change(&mut lanes, |lanes| lanes.put_out(side, SideFault::Stalled));
        }
        lanes
    }

    fn wait(&self, issue: impl FnOnce(&mut Lanes<V>) -> Option<Arc<Task<V>>>) -> io::Result<()> {
        if !self.process.is_this() {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "a forked child cannot write"));
        }
        let mut lanes = lock(&self.lanes);
        let task = self
            .change(&mut lanes, issue)
            .ok_or_else(|| io::Error::other("a mirror member is out of service"))?;
        loop {
            lanes = match lanes.answer(&task) {
                Answer::Needs(side) => self.attend(lanes, side, false),
                Answer::Wants(side) => self.attend(lanes, side, true),
                Answer::Done(result) => {
                    drop(lanes);
                    return result;
                }
            };
        }
    }

    /// Queues a call, and waits until it is answered.
    pub(crate) fn call(
        &self,
        kind: Kind,
        run: impl Fn(&Dir<V>) -> io::Result<()> + Send + Sync + 'static,
    ) -> io::Result<()> {
        self.call_boxed(kind, Box::new(run))
    }

    fn call_boxed(&self, kind: Kind, run: Run<V>) -> io::Result<()> {
        self.wait(|lanes| Some(lanes.issue(kind, run)))
    }

    /// Runs a call on one member and returns its result. A failure takes the member out of service, unless it
    /// is the last.
    pub(crate) fn ask<T: Send + 'static>(
        &self,
        side: Side,
        run: impl Fn(&Dir<V>) -> io::Result<T> + Send + Sync + 'static,
    ) -> io::Result<T> {
        let answer = Arc::new(Mutex::new(None));
        let given = answer.clone();
        self.call(Kind::Own(side), move |dir| run(dir).map(|answer| *lock(&given) = Some(answer)))?;
        Ok(lock(&answer).take().expect("it succeeded"))
    }

    /// Waits until each member has completed all calls so far, or is out of service.
    pub(crate) fn barrier(&self) -> io::Result<()> {
        self.call(Kind::Barrier, |_| Ok(()))
    }

    /// A member that has completed every answered call, and the other if it has too. The one with the shorter
    /// queue comes first, because it is less likely to be hung.
    pub(super) fn readable(&self) -> (Arc<Dir<V>>, Option<Arc<Dir<V>>>) {
        let mut lanes = lock(&self.lanes);
        loop {
            let rank = |side: &Side| {
                let load = (lanes.is_overdue(*side), lanes.lanes[*side].queue.len());
                (!lanes.is_current(*side), !lanes.is_in(*side), load)
            };
            let best = Side::BOTH.into_iter().min_by_key(rank).expect("there are two");
            if lanes.is_current(best) || lanes.stopped.is_some() {
                let dir = |side: Side| lanes.lanes[side].dir.clone();
                return (dir(best), lanes.is_current(best.other()).then(|| dir(best.other())));
            }
            lanes = self.attend(lanes, best, false);
        }
    }

    /// How many calls a member has completed, if a read that hangs there can be abandoned for the other member.
    pub(super) fn steps_if_replaceable(&self, side: Side) -> Option<u64> {
        if !self.has_threads || self.patience == Duration::MAX || !self.process.is_this() {
            return None;
        }
        let lanes = lock(&self.lanes);
        (lanes.is_in(side.other()) && lanes.stopped.is_none()).then_some(lanes.lanes[side].steps)
    }

    pub(super) fn is_overdue(&self, side: Side) -> bool {
        lock(&self.lanes).is_overdue(side)
    }

    /// Sends reads to the other member until this read has returned.
    pub(super) fn note_overdue(&self, side: Side, read: Weak<()>) {
        let mut lanes = lock(&self.lanes);
        if !lanes.is_overdue(side) {
            lanes.overdue[side] = read;
        }
    }

    /// Waits until a member has completed every call answered so far. `None` if it never will.
    pub(super) fn caught_up(&self, side: Side) -> Option<Arc<Dir<V>>> {
        let mut lanes = lock(&self.lanes);
        let answered = lanes.answered;
        while lanes.is_in(side) && !lanes.has_done(side, answered) && lanes.stopped.is_none() {
            lanes = self.attend(lanes, side, false);
        }
        lanes.has_done(side, answered).then(|| lanes.lanes[side].dir.clone())
    }

    /// The members that are locked and not known to be hung, however far behind they are.
    pub(crate) fn answering(&self) -> Vec<Arc<Dir<V>>> {
        let answers =
            |lane: &&Lane<V>| lane.phase > Phase::Out || (!lane.busy && lock(&lane.dir.lock).is_some());
        let lanes = lock(&self.lanes);
        let hangs = |side| !lanes.is_in(side) && lanes.is_overdue(side);
        lanes
            .lanes
            .iter()
            .filter(answers)
            .map(|lane| lane.dir.clone())
            .filter(|dir| !hangs(dir.side))
            .collect()
    }

    /// The [`Dir::life`] of each member in service.
    pub(super) fn lives(&self) -> [Option<u64>; 2] {
        lock(&self.lanes).lanes.each_ref().map(|lane| (lane.phase == Phase::In).then_some(lane.dir.life))
    }

    pub(crate) fn dir(&self, side: Side) -> Arc<Dir<V>> {
        lock(&self.lanes).lanes[side].dir.clone()
    }

    /// The member that is not in service, and its phase.
    pub(crate) fn absent(&self) -> Option<(Side, Phase)> {
        let lanes = lock(&self.lanes);
        Side::BOTH.into_iter().find(|side| !lanes.is_in(*side)).map(|side| (side, lanes.lanes[side].phase))
    }

    pub(crate) fn put_out(&self, side: Side, fault: SideFault) {
        self.change(&mut lock(&self.lanes), |lanes| lanes.put_out(side, fault));
    }

    /// Starts a new period of service for a member that is out, keeping its lock. Returns the generation, or
    /// `None` if an earlier call is still running or the stream has stopped.
    pub(crate) fn take(&self, side: Side, vfs: V) -> Option<u64> {
        let mut lanes = lock(&self.lanes);
        let (generation, is_stopped) = (lanes.generation, lanes.stopped.is_some());
        let lane = &mut lanes.lanes[side];
        assert_eq!(lane.phase, Phase::Out, "one at a time brings a side back");
        // Its abandoned calls keep files of the other member open.
        let undone = std::mem::take(&mut lane.queue);
        let last = (!lane.busy && !is_stopped).then(|| {
            let dir = Dir::new(side, vfs, lane.dir.life + 1, lock(&lane.dir.lock).take());
            std::mem::replace(lane, Lane::new(dir, Phase::AbortableGuard, lane.fault.clone()))
        });
        drop(lanes);
        drop(undone);
        last.map(|_| generation)
    }

    /// Makes a member run `first`, and then every later call. Must be called from within a call on the other
    /// member.
    pub(crate) fn follow(&self, side: Side, first: Run<V>) {
        self.change(&mut lock(&self.lanes), |lanes| {
            if lanes.lanes[side].phase == Phase::AbortableGuard {
                lanes.lanes[side].phase = Phase::Following;
                lanes.issue(Kind::Own(side), first);
            }
        });
    }

    /// Puts a fully copied member in service. `clean_up` runs after the badges change and before the status
    /// does.
    pub(crate) fn join(&self, side: Side, clean_up: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.change(&mut lock(&self.lanes), |lanes| {
            if lanes.lanes[side].phase == Phase::Following {
                lanes.lanes[side].phase = Phase::Joining;
            }
        });
        self.pair(side)?;
        clean_up()?;
        self.change(&mut lock(&self.lanes), |lanes| {
            if lanes.lanes[side].phase == Phase::Joining {
                lanes.let_in(side);
            }
        });
        Ok(())
    }

    /// Records on both members that both are in service. This is done twice: a crash leaves them at most one
    /// generation apart, so a stale copy of a member, which is two behind, can be recognised.
    fn pair(&self, first: Side) -> io::Result<()> {
        self.say(first, Lanes::role)?;
        self.say(first, Lanes::role)?;
        metrics::gauge!("seawall_mirror_sides_in").set(2.0);
        Ok(())
    }

    /// Writes a badge of the next generation to each member in turn, unless one is out of service by then.
    fn say(&self, first: Side, role: fn(&Lanes<V>, Side) -> Role) -> io::Result<()> {
        [first, first.other()].into_iter().try_for_each(|side| {
            self.wait(|lanes| {
                lanes.lanes.iter().all(|lane| lane.phase >= Phase::Joining).then(|| {
                    lanes.generation += u64::from(side == first);
                    lanes.issue_badge(side, role(lanes, side))
                })
            })
        })
    }

    /// Drains both queues, records a clean close if `is_closed`, and stops. Does not wait for a hung member.
    pub(crate) fn end(&self, is_closed: bool) {
        if !self.process.is_this() {
            return;
        }
        let was_stopped = lock(&self.lanes).stopped.is_some();
        // A failure here leaves a member behind, which the next open detects.
        if self.barrier().is_ok() && is_closed && self.absent().is_none() {
            drop(self.say(Side::Second, |_, _| Role::Closed));
        }
        self.stop();
        let is_busy = |lanes: &mut Lanes<V>| !was_stopped && lanes.lanes.iter().any(|lane| lane.busy);
        drop(self.moved.wait_timeout_while(lock(&self.lanes), self.patience, is_busy));
    }

    /// Fails all waiting callers and makes no more calls. Does not block.
    pub(crate) fn stop(&self) {
        self.change(&mut lock(&self.lanes), |lanes| {
            lanes.stopped.get_or_insert_with(|| "the handle was closed".into());
            lanes.lanes.iter().filter(|lane| !lane.busy).for_each(|lane| drop(lock(&lane.dir.lock).take()));
        });
        self.pool.stop();
    }

    /// Schedules a comparison of both copies of a file.
    pub(crate) fn suspect(&self, path: &str) {
        let _lanes = lock(&self.lanes);
        lock(&self.suspects).insert(path.to_owned());
        self.troubled.notify_all();
    }

    pub(crate) fn next_suspect(&self) -> Option<String> {
        lock(&self.suspects).pop_first()
    }

    /// Waits until there is maintenance to do, and then for `pause`. Returns `false` once the stream has
    /// stopped.
    pub(crate) fn await_trouble(&self, pause: Duration) -> bool {
        let goes_on = |lanes: &mut Lanes<V>| lanes.stopped.is_none();
        let is_calm = |lanes: &mut Lanes<V>| {
            goes_on(lanes)
                && Side::BOTH.iter().all(|side| lanes.is_in(*side))
                && lock(&self.suspects).is_empty()
        };
        let lanes =
            self.troubled.wait_while(lock(&self.lanes), is_calm).unwrap_or_else(PoisonError::into_inner);
        let paused = self.troubled.wait_timeout_while(lanes, pause, goes_on);
        goes_on(&mut paused.unwrap_or_else(PoisonError::into_inner).0)
    }

    pub(crate) fn status(&self, healed: u64) -> MirrorStatus {
        let lanes = lock(&self.lanes);
        let absent = lanes.lanes.iter().find(|lane| lane.phase != Phase::In);
        let left = |lane: &Lane<V>| lock(&lanes.lanes[lane.dir.side.other()].dir.uncopied).len();
        MirrorStatus {
            mode: lanes.mode,
            out: absent.map(|lane| SideOut {
                side: lane.dir.side,
                fault: lane.fault.clone(),
                maybe_ahead: false,
            }),
            files_to_copy: absent.filter(|lane| lane.phase >= Phase::Following).map(left),
            lag_bytes: lanes.lanes.each_ref().map(|lane| lane.bytes),
            healed,
        }
    }
}
