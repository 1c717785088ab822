//! The loop that starts Raft, and decides whether and when to start it again.
//!
//! The cause of a stop is read from the store's state, and never from the error: openraft 0.9 keeps only its text.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall::replica::Role;
use seawall::vfs::Vfs;
use tokio::time::{Instant, sleep, sleep_until};

use super::handle::{Handle, Stop};
use super::space::Pause;
use super::state::Shared;

/// This many unexplained failures in a row are permanent. A run that lasts for `STABLE` ends the row.
const MAX_FAILURES: u32 = 5;
const STABLE: Duration = Duration::from_secs(30);
const RESTART_DELAY: Duration = Duration::from_millis(200);
/// The pause after a snapshot that did not fit, or the second stop in a row on a full disk. It doubles with each further stop,
/// five times.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(10);
/// How long a leader that has stepped down waits for its successor.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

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
        let mut failures = 0;
        let mut stops_when_full = 0_u32;
        let mut snapshot_pause = Pause::none();
        // openraft would try the snapshot again at once, and stop again.
        let (replica, mut snapshot_lacked_space) = (&self.group.replica, false);
        loop {
            if !Box::pin(self.restore(call)).await? {
                return Ok(());
            }
            let began = Instant::now();
            let failed_snapshots = replica.snapshots_without_space();
            let mut config = config.clone();
            let policy = R::take_over(&mut config, self.may_elect(), !snapshot_lacked_space);
            let started = self.unless_failed(start(Arc::new(config))).await?.map_err(|e| format!("{e:#}"));
            let stop = match started {
                Ok(raft) => self.operate(raft, Some(policy), snapshot_pause, call).await?,
                Err(why) => {
                    self.release_machine();
                    Stop::Failed(why)
                }
            };
            self.stop_raft().await?;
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
                Stop::Repair => self.report(match self.group.lost().first() {
                    Some(lost) => format!("it restarts because of corruption in {lost}"),
                    None if !self.core.is_current() => "a peer does not accept this copy of the store".into(),
                    None => "it restarts for the repair of a peer".into(),
                }),
                Stop::StepDown => Box::pin(self.await_successor(call)).await?,
                Stop::Failed(why) => {
                    failures += u32::from(!is_full && self.group.lost().is_empty());
                    if failures == MAX_FAILURES {
                        return Err(io::Error::other(format!("Raft fails at every start: {why}")));
                    }
                    self.report(why);
                }
            }
            let doublings = stops_when_full.checked_sub(if snapshot_lacked_space { 1 } else { 2 });
            let pause = doublings.map_or_else(Pause::none, |more| {
                Pause::new(FULL_DISK_PAUSE * (1 << more.min(5)), &self.group)
            });
            // Appends that keep failing must not put off the snapshot that would make space for them.
            if snapshot_lacked_space || !is_full {
                snapshot_pause = pause;
            }
            sleep(RESTART_DELAY).await;
            Box::pin(self.await_space(pause, call)).await?;
        }
    }

    /// Watches a Raft that the application keeps. The process may exit afterwards, so this also outlasts a repair that needs an
    /// unsaved snapshot.
    pub(super) async fn run_once<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        raft: R,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<Stop> {
        let stop = self.operate(raft, None, Pause::none(), call).await?;
        if matches!(stop, Stop::Failed(_)) && self.group.unsaved_last().is_some() {
            self.stop_raft().await?;
            Box::pin(self.restore(call)).await?;
        }
        Ok(stop)
    }

    async fn stop_raft(&self) -> io::Result<()> {
        if let Some(raft) = self.take_raft() {
            self.unless_failed(raft.stop()).await?;
        }
        self.check()
    }

    async fn await_successor<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<()> {
        self.report("the disk is nearly full, so another node must lead".into());
        let deadline = Instant::now() + ELECTION_TIMEOUT;
        while self.core.peers().iter().all(|peer| peer.role != Role::Leader) && Instant::now() < deadline {
            sleep_until(self.next_second()).await;
            self.step(None, call).await?;
        }
        Ok(())
    }

    /// A follower on a full disk would stop again at the leader's next entry. It waits only while the quorum does not need it.
    async fn await_space<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        pause: Pause,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<()> {
        while pause.lasts(&self.group)
            && !self.should_end()
            && self.group.engine.is_low_on_space()
            && self.core.is_dispensable()
        {
            self.report("the disk is full, and a snapshot has not helped: free some space".into());
            sleep_until(self.next_second()).await;
            self.step(None, call).await?;
        }
        Ok(())
    }
}
