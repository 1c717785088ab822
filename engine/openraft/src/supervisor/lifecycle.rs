//! The loop that starts Raft, watches it, and decides whether and when to start it again.
//!
//! The cause of a stop is read from the store's state, and never from the error: openraft 0.9 keeps only its text.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall::vfs::Vfs;
use tokio::time::{Instant, sleep, timeout};

use super::handle::{Handle, Stop};
use super::space::{ROUNDS_UNTIL_STEP_DOWN, Requests};
use super::state::{POLL_INTERVAL, Shared};

/// This many unexplained failures in a row are permanent. A run that lasts for `STABLE` ends the row.
const MAX_FAILURES: u32 = 5;
const STABLE: Duration = Duration::from_secs(30);
const RESTART_DELAY: Duration = Duration::from_millis(200);
/// The pause after a snapshot that did not fit, or the second stop in a row on a full disk. It doubles with each further stop,
/// five times.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(10);
/// How long a leader that has stepped down waits for its successor.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a start after an append that did not fit waits for its snapshot and purge.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(10);

impl<R: Handle, V: Vfs> Shared<R, V> {
    /// Returns when the application has shut Raft down, or with a permanent error.
    pub(super) async fn keep_running<E, S, F>(
        &self,
        config: R::Config,
        mut start: impl FnMut(Arc<R::Config>) -> S,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<()>
    where
        E: Display,
        S: Future<Output = Result<R, E>>,
        F: Future<Output = io::Result<Vec<u8>>>,
    {
        let (mut failures, mut stops_when_full, mut paused_until) = (0, 0_u32, Instant::now());
        // openraft would try the snapshot again at once, and stop again.
        let (replica, mut snapshot_lacked_space) = (&self.group.replica, false);
        loop {
            self.restore(call).await?;
            let (mut config, began, failed_snapshots) =
                (config.clone(), Instant::now(), replica.snapshots_without_space());
            self.state().policy =
                R::take_over(&mut config, replica.must_compact_to().is_none(), !snapshot_lacked_space);
            let started = match self.group.raise_vote_to_snapshot::<R::Types>().await {
                Ok(()) => start(Arc::new(config)).await.map_err(|e| Stop::Failed(format!("{e:#}"))),
                Err(e) => Err(Stop::Failed(e.to_string())),
            };
            let stop = match started {
                Ok(raft) => self.operate(raft, paused_until, call).await,
                Err(stop) => stop,
            };
            if let Some(raft) = self.take_raft() {
                raft.stop().await;
            }
            self.check()?;
            if began.elapsed() >= STABLE {
                failures = 0;
            }
            snapshot_lacked_space = replica.snapshots_without_space() > failed_snapshots;
            let log_lacks_space =
                self.group.lacks_space.load(Ordering::Relaxed) || self.group.engine.is_low_on_space();
            let is_full = snapshot_lacked_space || log_lacks_space;
            stops_when_full = if is_full { stops_when_full + 1 } else { 0 };
            match stop {
                Stop::Requested => return Ok(()),
                Stop::Panicked => return Err(io::Error::other("Raft has panicked")),
                Stop::Corrupt(lost) => self.report(format!("it restarts because of corruption in {lost}")),
                Stop::StepDown => self.await_successor().await,
                Stop::Failed(why) => {
                    failures += u32::from(!is_full && self.group.lost().is_empty());
                    if failures == MAX_FAILURES {
                        return Err(io::Error::other(format!("Raft fails at every start: {why}")));
                    }
                    self.report(why);
                }
            }
            let pause = stops_when_full.checked_sub(if snapshot_lacked_space { 1 } else { 2 });
            let pause = pause.map(|more| FULL_DISK_PAUSE * (1 << more.min(5)));
            paused_until = Instant::now() + pause.unwrap_or_default();
            sleep(RESTART_DELAY).await;
            self.await_space(paused_until).await;
        }
    }

    /// Watches a running Raft until it stops or must be stopped. It requests no snapshot before `paused_until`.
    async fn operate<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        raft: R,
        paused_until: Instant,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> Stop {
        {
            let mut state = self.state();
            (state.raft, state.rounds_leading_full) = (Some((raft.clone(), false)), 0);
            state.status.starts += 1;
        }
        let (mut requests, mut is_ready, began) = (Requests::default(), false, Instant::now());
        loop {
            let mut view = raft.view();
            if let Some(stop) = view.stop.take() {
                return stop;
            } else if timeout(POLL_INTERVAL, raft.has_panicked()).await == Ok(true) {
                return Stop::Panicked;
            } else if let Some(lost) = self.group.lost().first() {
                self.rescue(&raft, call).await;
                return Stop::Corrupt(lost.to_string());
            } else if self.state().rounds_leading_full >= ROUNDS_UNTIL_STEP_DOWN {
                return Stop::StepDown;
            }
            let is_compacting =
                self.compact_if_due(&raft, &view, &mut requests, Instant::now() >= paused_until).await;
            // An append that waits for space blocks openraft's core, and with it the purge that would make space. So the
            // leader's entries are kept out until that is done. The first view may predate openraft's first metrics.
            let needs_space = self.group.lacks_space.load(Ordering::Relaxed)
                && (is_compacting || view.applied == 0)
                && began.elapsed() < COMPACTION_TIMEOUT;
            match self.group.replica.must_compact_to() {
                Some(index) if view.snapshot >= index.0 => raft.purge(view.snapshot).await,
                Some(_) if Instant::now() >= paused_until => raft.take_snapshot().await,
                Some(_) => {}
                None if is_ready || needs_space => {}
                None => {
                    let mut state = self.state();
                    raft.allow_elections(state.policy.elects);
                    (state.raft, state.status.waiting, is_ready) = (Some((raft.clone(), true)), None, true);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn does_a_peer_lead(&self) -> bool {
        self.last_round.borrow().as_ref().is_some_and(|round| round.peers.iter().any(|peer| peer.leads()))
    }

    async fn await_successor(&self) {
        self.report("the disk is nearly full, so another node must lead".into());
        let deadline = Instant::now() + ELECTION_TIMEOUT;
        while !self.does_a_peer_lead() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// A follower on a full disk would stop again at the leader's next entry. It starts early if its vote may be needed.
    async fn await_space(&self, paused_until: Instant) {
        while Instant::now() < paused_until && self.group.engine.is_low_on_space() && self.does_a_peer_lead()
        {
            self.report("the disk is full, and a snapshot has not helped: free some space".into());
            sleep(POLL_INTERVAL).await;
        }
    }
}
