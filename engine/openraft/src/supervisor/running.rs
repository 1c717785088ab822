//! Watches a running Raft until it stops or must be stopped.
//!
//! An idle group wakes only for its steps. One that is writing also checks its disk space ten times a second.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall::replica::supervised::Directive;
use seawall::vfs::Vfs;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::handle::{Handle, Policy, Stop, View};
use super::space::{Compactor, Pause};
use super::state::{POLL_INTERVAL, Shared};
use crate::node_number;

/// A leader on a full disk transfers its leadership after this time, so that a purge has had its chance.
const HANDOVER_DELAY: Duration = Duration::from_secs(1);
/// If it still leads after this time, it stops.
const STEP_DOWN_DELAY: Duration = Duration::from_secs(3);
/// The same if the application keeps its Raft, and must then restart.
const KEPT_STEP_DOWN_DELAY: Duration = Duration::from_secs(10);
/// How long a start after an append that did not fit waits for its snapshot and purge.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(10);

/// One run of Raft.
struct Run<'a, R: Handle, V: Vfs> {
    shared: &'a Shared<R, V>,
    raft: &'a R,
    policy: Option<Policy>,
    compactor: Compactor,
    began: Instant,
    is_ready: bool,
    /// Since when it should have handed over its leadership, and whether it has tried.
    handover: Option<(Instant, bool)>,
    applied: u64,
}

impl<R: Handle, V: Vfs> Shared<R, V> {
    /// `policy` is `None` if the application keeps its Raft. No snapshot is requested for space during the pause.
    pub(super) async fn operate<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        raft: R,
        policy: Option<Policy>,
        pause: Pause,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<Stop> {
        let shield = self.shield();
        if !self.may_elect() {
            raft.allow_elections(false);
        }
        let keeper = {
            let mut state = self.state();
            state.raft = Some(raft.clone());
            state.status.starts += 1;
            state.has_read_log = false;
            state.keeper.take()
        };
        let mut run = Run {
            shared: self,
            raft: &raft,
            policy,
            compactor: Compactor::new(policy, pause),
            began: Instant::now(),
            is_ready: false,
            handover: None,
            applied: 0,
        };
        let stop = run.watch(call).await;
        // A call of the state machine may be waiting behind the shield, and would keep openraft from dropping it.
        drop(shield);
        let Some(keeper) = keeper else { return stop };
        let has_stopped = raft.view().stop.is_some() || raft.has_ended();
        // Only a stop that the core has ordered follows a check of the store, and that check may have failed.
        if !has_stopped && stop.is_ok() && self.state().has_read_log {
            keeper.release();
            return stop;
        }
        let outlasts_unsaved = matches!(stop, Ok(Stop::Failed(_)));
        let save = async {
            if !has_stopped {
                self.take_raft();
                raft.stop().await;
            }
            keeper.finish(outlasts_unsaved).await;
        };
        self.unless_unwritable(save).await?;
        stop
    }
}

impl<R: Handle, V: Vfs> Run<'_, R, V> {
    async fn watch<F: Future<Output = io::Result<Vec<u8>>>>(
        &mut self,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<Stop> {
        let shared = self.shared;
        let watch = &shared.group.watch;
        // Raft reports its first metrics before it answers a call.
        // A read of a corrupt entry may keep it from answering, and the state machine has nothing to save yet.
        while shared.unless_failed(timeout(POLL_INTERVAL, self.raft.await_start())).await?.is_err() {
            shared.check()?;
            if !shared.group.lost().is_empty() {
                return Ok(Stop::Repair);
            } else if shared.core.is_shutting_down() && watch.is_core_waiting.load(Ordering::Relaxed) {
                return Ok(Stop::Requested);
            }
        }
        let mut must_step = true;
        loop {
            let has_ended = self.raft.has_ended();
            let mut view = self.raft.view();
            if let Some(stop) = view.stop.take().or(has_ended.then_some(Stop::Panicked)) {
                return Ok(stop);
            } else if self.policy.is_some() && shared.is_abandoned() {
                return Ok(Stop::Requested);
            }
            must_step |= self.compactor.observe(shared, &view).await;
            let has_applied = std::mem::replace(&mut self.applied, view.applied) != view.applied;
            let is_busy = has_applied || !self.is_ready || !watch.is_idle.load(Ordering::Relaxed);
            let may_be_due = is_busy
                || must_step
                || shared.core.is_low_on_space()
                || self.compactor.has_deferred_snapshots();
            let is_compacting = may_be_due && self.compactor.compact_if_due(shared, self.raft, &view).await;
            if watch.is_core_waiting.load(Ordering::Relaxed) {
                // Raft answers nothing now, so to the application and the peers it counts as stopped.
                self.is_ready = false;
                shared.state().is_ready = false;
                shared.report("the disk is full, and a write is waiting: free some space".into());
            } else if !self.is_ready && !shared.core.is_replaying() {
                Box::pin(self.get_ready(&view, is_compacting)).await;
                must_step |= self.is_ready;
            }
            must_step |= shared.core.is_shutting_down() && shared.group.lost().is_empty();
            must_step |= !shared.core.is_current();
            must_step |= shared.count_repairs() || !shared.state().inquiries.is_empty();
            if (std::mem::take(&mut must_step) || Instant::now() >= shared.next_second())
                && let Some(stop) = self.step(&view, call).await?
            {
                return Ok(stop);
            }
            // An append wakes the loop only from a long sleep.
            let lacks_space = shared.group.lacks_space.load(Ordering::Relaxed);
            let must_poll = has_applied
                || !self.is_ready
                || is_compacting
                || lacks_space
                || self.compactor.awaits_snapshot();
            let was_woken = !watch.is_idle.swap(!must_poll, Ordering::Relaxed);
            let due = if must_poll || was_woken {
                Instant::now() + POLL_INTERVAL
            } else {
                shared.next_second() + shared.core.idle_delay()
            };
            tokio::select! {
                biased;
                () = sleep_until(due) => {}
                () = watch.wake.notified() => {}
            }
        }
    }

    /// Lets the application use Raft, unless the log must be compacted first.
    async fn get_ready(&mut self, view: &View, is_compacting: bool) {
        let group = &self.shared.group;
        let is_late = self.began.elapsed() >= COMPACTION_TIMEOUT;
        // An append that waits for space blocks openraft's core, and with it the purge that would make space. So the leader's
        // entries are kept out until that is done.
        let needs_space =
            group.lacks_space.load(Ordering::Relaxed) && (is_compacting || view.applied == 0) && !is_late;
        // Nothing shows when a log-only application has built a snapshot at the index that it has reported already.
        let is_unverifiable = is_late && !group.stores_snapshots() && group.own_snapshots.get().is_none();
        let snapshot = if is_unverifiable { view.snapshot } else { self.compactor.durable };
        match group.replica.must_compact_to() {
            Some(index) if snapshot >= index.0 => self.raft.purge(snapshot).await,
            Some(_) if !self.compactor.pause.lasts(group) => {
                self.compactor.request_snapshot(group, self.raft, view).await
            }
            Some(_) => {}
            None if needs_space => {}
            None => {
                let was_founder = group.watch.awaits_founding.swap(false, Ordering::Relaxed);
                if let Some(elects) = self.policy.map(|policy| policy.elects).or(was_founder.then_some(true))
                {
                    self.raft.allow_elections(elects);
                }
                self.is_ready = true;
                let mut state = self.shared.state();
                state.is_ready = true;
                state.status.waiting = None;
                self.shared.changed.notify_waiters();
            }
        }
    }

    async fn step<F: Future<Output = io::Result<Vec<u8>>>>(
        &mut self,
        view: &View,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<Option<Stop>> {
        let state = self.shared.translate(self.raft, view);
        // A step may wait seconds for a peer. If the disk filled meanwhile, a waiting append would block openraft's core, which
        // could then no longer take the snapshot that makes space.
        let watch_space = async {
            loop {
                sleep(POLL_INTERVAL).await;
                Box::pin(self.compactor.save_if_due(&self.shared.group, self.raft, &self.raft.view())).await;
            }
        };
        let stepped = tokio::select! {
            biased;
            stepped = self.shared.step(Some(state), call) => stepped?,
            never = watch_space => never,
        };
        match stepped.directive {
            Directive::Stop if self.shared.core.is_shutting_down() => return Ok(Some(Stop::Requested)),
            Directive::Stop => return Ok(Some(Stop::Repair)),
            Directive::Save => self.compactor.request_snapshot(&self.shared.group, self.raft, view).await,
            Directive::Run { successor: Some(successor) } => {
                return Ok(Box::pin(self.hand_over(successor)).await);
            }
            _ => {
                self.handover = None;
                self.compactor.purge(self.shared, self.raft, view).await;
            }
        }
        Ok(None)
    }

    async fn hand_over(&mut self, successor: u64) -> Option<Stop> {
        let (since, has_tried) = self.handover.get_or_insert((Instant::now(), false));
        if since.elapsed() >= self.policy.map_or(KEPT_STEP_DOWN_DELAY, |_| STEP_DOWN_DELAY) {
            // The state machine may be the last copy of data whose corruption has not been found yet.
            self.shared.unless_failed(self.shared.read_log()).await.flatten().ok()?;
            return self.shared.group.lost().is_empty().then_some(Stop::StepDown);
        } else if since.elapsed() >= HANDOVER_DELAY && !std::mem::replace(has_tried, true) {
            let (to, _) =
                self.shared.state().roster.addresses().find(|(id, _)| node_number(id) == successor)?;
            tracing::warn!(?to, "the disk is nearly full: handing over the leadership");
            self.raft.hand_over(to).await;
        }
        None
    }
}
