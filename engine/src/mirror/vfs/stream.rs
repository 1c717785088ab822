//! Runs the calls that `queues` queues for each mirror member, and blocks callers until they are answered.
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
use super::pool::Pool;
use super::queues::{Kind, MemberQueue, MemberQueues, NextStep, Phase, Run, Task};
use crate::sync::{Condvar, Mutex, MutexGuard, Process, Worker, lock, unwound};
use crate::types::mirror::{Mirror, MirrorStatus, Side, SideFault, SideOut};
use crate::vfs::DynVfs;

type Guard<'a> = MutexGuard<'a, MemberQueues>;

/// The ordered stream of calls to both members.
pub(crate) struct Stream {
    queues: Mutex<MemberQueues>,
    /// `work` wakes each member's thread, `moved` wakes callers, and `troubled` wakes the maintenance thread.
    work: [Condvar; 2],
    moved: Condvar,
    troubled: Condvar,
    /// Files that may be corrupt on one member. Locked after `queues`.
    suspects: Mutex<BTreeSet<String>>,
    pub(super) pool: Arc<Pool>,
    pub(super) patience: Duration,
    has_threads: bool,
    process: Process,
}

impl Stream {
    /// Creates a stream that continues from the newest badge of either member.
    pub(crate) fn new(dirs: [Arc<Dir>; 2], newest: &Badge, options: &Mirror, has_threads: bool) -> Arc<Self> {
        let queues = Mutex::new(MemberQueues {
            queues: dirs.map(|dir| MemberQueue::new(dir, Phase::In, SideFault::Behind)),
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
        Arc::new(Self { queues, work, moved, troubled, suspects, pool, patience, has_threads, process })
    }

    /// Starts the threads, which are never joined because a call may hang. On return, the badges record which
    /// members are in service.
    pub(crate) fn start(self: &Arc<Self>, out: Option<&SideOut>) -> io::Result<()> {
        for member in Side::BOTH.into_iter().filter(|_| self.has_threads) {
            let stream = self.clone();
            Worker::start(&format!("seawall-{member}"), move || stream.work(member))?;
        }
        match out {
            Some(out) => self.put_out(out.side, out.fault.clone()),
            // If a member fails here, it is taken out of service and the other continues.
            None => drop(self.pair(Side::Second)),
        }
        self.barrier()
    }

    fn work(&self, member: Side) {
        let mut queues = lock(&self.queues);
        while queues.stopped.is_none() {
            queues = match queues.next(member) {
                Some(_) => self.step(queues, member),
                None => self.work[member].wait(queues).unwrap_or_else(PoisonError::into_inner),
            };
        }
    }

    /// Runs a member's next call, without holding the lock.
    fn step<'a>(&'a self, mut queues: Guard<'a>, member: Side) -> Guard<'a> {
        let task = queues.next(member).expect("a task is ready").clone();
        let dir = queues.queues[member].dir.clone();
        queues.queues[member].busy = true;
        drop(queues);
        let result = unwound(|| (task.run)(&dir)).flatten();
        let mut queues = lock(&self.queues);
        queues.queues[member].busy = false;
        queues.queues[member].steps += 1;
        match queues.stopped {
            // The member's last call has returned, so its lock can be released.
            Some(_) => drop(lock(&dir.lock).take()),
            None => self.change(&mut queues, |queues| queues.finish(member, &task, result)),
        }
        // Dropping the task may close files, so do it outside the lock.
        drop(queues);
        self.moved.notify_all();
        drop(task);
        lock(&self.queues)
    }

    /// Applies `change`, and wakes the threads that it affects.
    fn change<T>(&self, queues: &mut MemberQueues, change: impl FnOnce(&mut MemberQueues) -> T) -> T {
        let classify = |queues: &MemberQueues| {
            (queues.queues.each_ref().map(|lane| lane.phase), queues.stopped.is_some())
        };
        let before = classify(queues);
        let done = change(queues);
        for member in
            Side::BOTH.into_iter().filter(|member| queues.next(*member).is_some() || queues.stopped.is_some())
        {
            self.work[member].notify_one();
        }
        if classify(queues) != before {
            self.moved.notify_all();
            self.troubled.notify_all();
        }
        done
    }

    /// Waits until a member may have made progress. With `may_go`, a timeout takes the member out of service.
    fn attend<'a>(&'a self, queues: Guard<'a>, member: Side, may_go: bool) -> Guard<'a> {
        if !self.has_threads
            && let Some(member) =
                [member, member.other()].into_iter().find(|member| queues.next(*member).is_some())
        {
            return self.step(queues, member);
        }
        if !may_go {
            return self.moved.wait(queues).unwrap_or_else(PoisonError::into_inner);
        }
        let progress = |queues: &MemberQueues| {
            (queues.queues[member].steps, queues.queues[member].phase, queues.stopped.is_some())
        };
        let before = progress(&queues);
        let waited =
            self.moved.wait_timeout_while(queues, self.patience, |queues| progress(queues) == before);
        let (mut queues, time) = waited.unwrap_or_else(PoisonError::into_inner);
        if time.timed_out() {
            self.change(&mut queues, |queues| queues.put_out(member, SideFault::Stalled));
        }
        queues
    }

    fn wait(&self, issue: impl FnOnce(&mut MemberQueues) -> Option<Arc<Task>>) -> io::Result<()> {
        if !self.process.is_this() {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "a forked child cannot write"));
        }
        let mut queues = lock(&self.queues);
        let task = self
            .change(&mut queues, issue)
            .ok_or_else(|| io::Error::other("a mirror member is out of service"))?;
        loop {
            queues = match queues.answer(&task) {
                NextStep::Needs(member) => self.attend(queues, member, false),
                NextStep::Wants(member) => self.attend(queues, member, true),
                NextStep::Done(result) => {
                    drop(queues);
                    return result;
                }
            };
        }
    }

    /// Queues a call, and waits until it is answered.
    pub(crate) fn call(
        &self,
        kind: Kind,
        run: impl Fn(&Dir) -> io::Result<()> + Send + Sync + 'static,
    ) -> io::Result<()> {
        self.call_boxed(kind, Box::new(run))
    }

    fn call_boxed(&self, kind: Kind, run: Run) -> io::Result<()> {
        self.wait(|queues| Some(queues.issue(kind, run)))
    }

    /// Runs a call on one member and returns its result. A failure takes the member out of service, unless it
    /// is the last.
    pub(crate) fn ask<T: Send + 'static>(
        &self,
        member: Side,
        run: impl Fn(&Dir) -> io::Result<T> + Send + Sync + 'static,
    ) -> io::Result<T> {
        let answer = Arc::new(Mutex::new(None));
        let given = answer.clone();
        self.call(Kind::Own(member), move |dir| run(dir).map(|answer| *lock(&given) = Some(answer)))?;
        Ok(lock(&answer).take().expect("it succeeded"))
    }

    /// Waits until each member has completed all calls so far, or is out of service.
    pub(crate) fn barrier(&self) -> io::Result<()> {
        self.call(Kind::Barrier, |_| Ok(()))
    }

    /// A member that has completed every answered call, and the other if it has too. The one with the shorter
    /// queue comes first, because it is less likely to be hung.
    pub(super) fn readable(&self) -> (Arc<Dir>, Option<Arc<Dir>>) {
        let mut queues = lock(&self.queues);
        loop {
            let rank = |member: &Side| {
                let load = (queues.is_overdue(*member), queues.queues[*member].queue.len());
                (!queues.is_current(*member), !queues.is_in(*member), load)
            };
            let best = Side::BOTH.into_iter().min_by_key(rank).expect("a mirror has two members");
            if queues.is_current(best) || queues.stopped.is_some() {
                let dir = |member: Side| queues.queues[member].dir.clone();
                return (dir(best), queues.is_current(best.other()).then(|| dir(best.other())));
            }
            queues = self.attend(queues, best, false);
        }
    }

    /// How many calls a member has completed, if a read that hangs there can be abandoned for the other member.
    pub(super) fn steps_if_replaceable(&self, member: Side) -> Option<u64> {
        if !self.has_threads || self.patience == Duration::MAX || !self.process.is_this() {
            return None;
        }
        let queues = lock(&self.queues);
        (queues.is_in(member.other()) && queues.stopped.is_none()).then_some(queues.queues[member].steps)
    }

    pub(super) fn is_overdue(&self, member: Side) -> bool {
        lock(&self.queues).is_overdue(member)
    }

    /// Sends reads to the other member until this read has returned.
    pub(super) fn note_overdue(&self, member: Side, read: Weak<()>) {
        let mut queues = lock(&self.queues);
        if !queues.is_overdue(member) {
            queues.overdue[member] = read;
        }
    }

    /// Waits until a member has completed every call answered so far. `None` if it never will.
    pub(super) fn caught_up(&self, member: Side) -> Option<Arc<Dir>> {
        let mut queues = lock(&self.queues);
        let answered = queues.answered;
        while queues.is_in(member) && !queues.has_done(member, answered) && queues.stopped.is_none() {
            queues = self.attend(queues, member, false);
        }
        queues.has_done(member, answered).then(|| queues.queues[member].dir.clone())
    }

    /// Waits until each member in service has completed every call answered so far. One that stalls is taken out.
    pub(super) fn await_lagging(&self) {
        let mut queues = lock(&self.queues);
        let answered = queues.answered;
        for member in Side::BOTH.into_iter().filter(|_| self.process.is_this()) {
            while queues.is_in(member) && !queues.has_done(member, answered) && queues.stopped.is_none() {
                queues = self.attend(queues, member, true);
            }
        }
    }

    /// The members that are locked and not known to be hung, however far behind they are. One that is current comes first.
    pub(crate) fn answering(&self) -> Vec<Arc<Dir>> {
        let answers =
            |lane: &&MemberQueue| lane.phase > Phase::Out || (!lane.busy && lock(&lane.dir.lock).is_some());
        let queues = lock(&self.queues);
        let hangs = |member| !queues.is_in(member) && queues.is_overdue(member);
        let mut dirs: Vec<_> = queues
            .queues
            .iter()
            .filter(answers)
            .map(|lane| lane.dir.clone())
            .filter(|dir| !hangs(dir.member))
            .collect();
        dirs.sort_by_key(|dir| (!queues.is_current(dir.member), !queues.is_in(dir.member)));
        dirs
    }

    /// The [`Dir::life`] of each member in service.
    pub(super) fn lives(&self) -> [Option<u64>; 2] {
        lock(&self.queues).queues.each_ref().map(|lane| (lane.phase == Phase::In).then_some(lane.dir.life))
    }

    pub(crate) fn dir(&self, member: Side) -> Arc<Dir> {
        lock(&self.queues).queues[member].dir.clone()
    }

    /// The member that is not in service, and its phase.
    pub(crate) fn absent(&self) -> Option<(Side, Phase)> {
        let queues = lock(&self.queues);
        Side::BOTH
            .into_iter()
            .find(|member| !queues.is_in(*member))
            .map(|member| (member, queues.queues[member].phase))
    }

    pub(crate) fn put_out(&self, member: Side, fault: SideFault) {
        self.change(&mut lock(&self.queues), |queues| queues.put_out(member, fault));
    }

    /// Starts a new period of service for a member that is out, keeping its lock. Returns the generation, or
    /// `None` if an earlier call is still running or the stream has stopped.
    pub(crate) fn take(&self, member: Side, vfs: DynVfs) -> Option<u64> {
        let mut queues = lock(&self.queues);
        let (generation, is_stopped) = (queues.generation, queues.stopped.is_some());
        let lane = &mut queues.queues[member];
        assert_eq!(lane.phase, Phase::Out, "only one resync of a member runs at a time");
        // Its abandoned calls keep files of the other member open.
        let undone = std::mem::take(&mut lane.queue);
        let last = (!lane.busy && !is_stopped).then(|| {
            let dir = Dir::new(member, vfs, lane.dir.life + 1, lock(&lane.dir.lock).take());
            std::mem::replace(lane, MemberQueue::new(dir, Phase::Attached, lane.fault.clone()))
        });
        drop(queues);
        drop(undone);
        last.map(|_| generation)
    }

    /// Makes a member run `first`, and then every later call. Must be called from within a call on the other
    /// member.
    pub(crate) fn follow(&self, member: Side, first: Run) {
        self.change(&mut lock(&self.queues), |queues| {
            if queues.queues[member].phase == Phase::Attached {
                queues.queues[member].phase = Phase::Following;
                queues.issue(Kind::Own(member), first);
            }
        });
    }

    /// Puts a fully copied member in service. `clean_up` runs after the badges change and before the status
    /// does.
    pub(crate) fn join(&self, member: Side, clean_up: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.change(&mut lock(&self.queues), |queues| {
            if queues.queues[member].phase == Phase::Following {
                queues.queues[member].phase = Phase::Joining;
            }
        });
        self.pair(member)?;
        clean_up()?;
        self.change(&mut lock(&self.queues), |queues| {
            if queues.queues[member].phase == Phase::Joining {
                queues.let_in(member);
            }
        });
        Ok(())
    }

    /// Records on both members that both are in service. This is done twice: a crash leaves them at most one
    /// generation apart, so a stale copy of a member, which is two behind, can be recognised.
    fn pair(&self, first: Side) -> io::Result<()> {
        self.say(first, MemberQueues::role)?;
        self.say(first, MemberQueues::role)?;
        metrics::gauge!("seawall_mirror_sides_in").set(2.0);
        Ok(())
    }

    /// Writes both role records again if either is missing or damaged on the disk. Both members must be in service.
    pub(crate) fn restore_roles(&self) -> io::Result<()> {
        for member in Side::BOTH {
            if !self.ask(member, Dir::has_role)? {
                self.pair(member)?;
            }
        }
        Ok(())
    }

    /// Writes a badge of the next generation to each member in turn, unless one is out of service by then.
    fn say(&self, first: Side, role: fn(&MemberQueues, Side) -> Role) -> io::Result<()> {
        [first, first.other()].into_iter().try_for_each(|member| {
            self.wait(|queues| {
                queues.queues.iter().all(|lane| lane.phase >= Phase::Joining).then(|| {
                    queues.generation += u64::from(member == first);
                    queues.issue_role(member, role(queues, member))
                })
            })
        })
    }

    /// Drains both queues, records a clean close if `is_closed`, and stops. Does not wait for a hung member.
    pub(crate) fn end(&self, is_closed: bool) {
        if !self.process.is_this() {
            return;
        }
        let was_stopped = lock(&self.queues).stopped.is_some();
        // A failure here leaves a member behind, which the next open detects.
        if self.barrier().is_ok() && is_closed && self.absent().is_none() {
            drop(self.say(Side::Second, |_, _| Role::Closed));
        }
        self.stop();
        let is_busy = |queues: &mut MemberQueues| !was_stopped && queues.queues.iter().any(|lane| lane.busy);
        drop(self.moved.wait_timeout_while(lock(&self.queues), self.patience, is_busy));
    }

    /// Fails all waiting callers and makes no more calls. Does not block.
    pub(crate) fn stop(&self) {
        self.change(&mut lock(&self.queues), |queues| {
            queues.stopped.get_or_insert_with(|| "the handle was closed".into());
            queues.queues.iter().filter(|lane| !lane.busy).for_each(|lane| drop(lock(&lane.dir.lock).take()));
        });
        self.pool.stop();
    }

    /// Schedules a comparison of both copies of a file.
    pub(crate) fn suspect(&self, path: &str) {
        let _lanes = lock(&self.queues);
        lock(&self.suspects).insert(path.to_owned());
        self.troubled.notify_all();
    }

    pub(crate) fn next_suspect(&self) -> Option<String> {
        lock(&self.suspects).pop_first()
    }

    /// Waits until there is maintenance to do, and then for `pause`. Returns `false` once the stream has
    /// stopped.
    pub(crate) fn await_trouble(&self, pause: Duration) -> bool {
        let goes_on = |queues: &mut MemberQueues| queues.stopped.is_none();
        let is_calm = |queues: &mut MemberQueues| {
            goes_on(queues)
                && Side::BOTH.iter().all(|member| queues.is_in(*member))
                && lock(&self.suspects).is_empty()
        };
        let queues =
            self.troubled.wait_while(lock(&self.queues), is_calm).unwrap_or_else(PoisonError::into_inner);
        let paused = self.troubled.wait_timeout_while(queues, pause, goes_on);
        goes_on(&mut paused.unwrap_or_else(PoisonError::into_inner).0)
    }

    pub(crate) fn status(&self, healed: u64) -> MirrorStatus {
        let queues = lock(&self.queues);
        let absent = queues.queues.iter().find(|lane| lane.phase != Phase::In);
        let left = |lane: &MemberQueue| lock(&queues.queues[lane.dir.member.other()].dir.uncopied).len();
        MirrorStatus {
            mode: queues.mode,
            out: absent.map(|lane| SideOut {
                side: lane.dir.member,
                fault: lane.fault.clone(),
                maybe_ahead: false,
            }),
            files_to_copy: absent.filter(|lane| lane.phase >= Phase::Following).map(left),
            lag_bytes: queues.queues.each_ref().map(|lane| lane.bytes),
            healed,
        }
    }
}
