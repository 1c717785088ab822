//! Takes the core through its steps, and keeps its time.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall::replica::supervised::{Directive, Obstacle, Outcome, RaftState, Remedy, Step, Supervised};
use seawall::vfs::Vfs;
use tokio::time::{Instant, sleep};

use super::handle::Handle;
use super::state::Shared;
use crate::group::{Group, io_error};
use crate::node_number;
use crate::store_state::StoreState;

const SECOND: Duration = Duration::from_secs(1);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
const QUIET_TIME: Duration = Duration::from_millis(1500);

/// The result of a step.
pub(super) struct Stepped {
    pub(super) directive: Directive,
    /// The error of the last remedy that failed.
    error: Option<io::Error>,
}

impl<R: Handle, V: Vfs> Shared<R, V> {
    /// When the next step is due.
    pub(super) fn next_second(&self) -> Instant {
        self.state().next_second.unwrap_or_else(Instant::now)
    }

    /// Fails only with a permanent error.
    pub(super) async fn step<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        raft: Option<RaftState>,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<Stepped> {
        let inquiries = std::mem::take(&mut self.state().inquiries);
        if !inquiries.is_empty() {
            self.core.inquire();
        }
        self.begin_step(raft).await?;
        if raft.is_none() {
            self.core.observe_unsaved(self.group.unsaved_last().map(|last| last.stored().index.0));
        }
        let mut error = None;
        let mut turn = None;
        loop {
            match self.core.next().map_err(io::Error::other)? {
                Step::Probe { nodes, must_wait } => self.group.watch.probes.request(nodes, must_wait).await,
                Step::Try(remedy) => {
                    self.count_repairs();
                    if matches!(remedy, Remedy::CatchUp { .. }) && turn.is_none() {
                        turn =
                            StoreState::of(&self.group.engine).catch_ups.clone().acquire_owned().await.ok();
                    }
                    let outcome = match self.unless_failed(self.apply(remedy, call)).await? {
                        Err(e)
                            if e.kind() == io::ErrorKind::InvalidInput
                                && matches!(remedy, Remedy::CatchUp { .. }) =>
                        {
                            return Err(e);
                        }
                        outcome => outcome.map_err(|e| error = Some(e)),
                    };
                    self.count_repairs();
                    self.core.report(remedy, outcome.unwrap_or(Outcome::Failed));
                }
                Step::Done(directive) => return Ok(Stepped { directive, error }),
            }
        }
    }

    async fn begin_step(&self, raft: Option<RaftState>) -> io::Result<()> {
        let now = Instant::now();
        let is_new_second = {
            let mut state = self.state();
            state.peers = Vec::new();
            if raft.is_none() || state.roster.nodes.is_empty() {
                self.core.add_seeds(state.seeds.iter().map(|(id, _)| node_number(id)));
            }
            if let Some(due) = state.next_second {
                self.core.note_delay(now - due);
            }
            let is_due = state.next_second.is_none_or(|due| now >= due);
            if is_due {
                state.next_second = Some(now + SECOND);
            }
            is_due
        };
        if self.core.begin(raft, is_new_second) {
            let seeds: Vec<_> = self.state().seeds.iter().map(|(id, _)| node_number(id)).collect();
            self.core.warn_if_outgrown(&seeds);
            self.unless_failed(self.blocking(Supervised::begin_round)).await??;
        }
        if is_new_second {
            self.check_address()?;
            if self.group.has_staged_snapshot() {
                self.unless_failed(self.group.blocking(Group::remove_staged_snapshot)).await??;
            }
        }
        Ok(())
    }

    /// Returns whether the group has become corrupt or intact since the last call.
    pub(super) fn count_repairs(&self) -> bool {
        let is_corrupt = !self.group.lost().is_empty();
        let mut state = self.state();
        let was_corrupt = std::mem::replace(&mut state.is_corrupt, is_corrupt);
        if was_corrupt && !is_corrupt {
            tracing::info!(group = self.group.id.0, "repaired the store");
            state.status.repairs += 1;
        }
        was_corrupt != is_corrupt
    }

    /// Takes steps until Raft can start. Returns `false` if the store is being closed instead.
    pub(super) async fn restore<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<bool> {
        let began = Instant::now();
        let mut delay = FIRST_RETRY_DELAY;
        while !self.should_end() {
            self.group.status()?;
            let Stepped { directive, mut error } = tokio::select! {
                biased;
                stepped = self.step(None, call) => stepped?,
                () = self.await_end() => break,
            };
            self.group.watch.is_replaying.store(self.core.is_replaying(), Ordering::Relaxed);
            let obstacle = match directive {
                Directive::Wait(Obstacle::InProgress) => continue,
                Directive::Wait(obstacle) => obstacle,
                Directive::Save => {
                    self.store_unsaved().await?;
                    continue;
                }
                _ => {
                    let Err(e) = self.unless_failed(self.before_start()).await? else {
                        // A start shows that no corruption is known, and the read that none is hidden.
                        if self.state().has_read_log {
                            StoreState::of(&self.group.engine).failed_saves.remove(self.group.id);
                        }
                        return Ok(true);
                    };
                    error = Some(e);
                    Obstacle::Failed
                }
            };
            // The first attempts may only be too early.
            let is_due = began.elapsed() >= QUIET_TIME || matches!(obstacle, Obstacle::NoIntactCopy { .. });
            // The usual advice would cost a snapshot that is only in memory.
            if is_due && self.group.unsaved_last().is_none() {
                self.report(self.explain(&obstacle, error));
            }
            sleep(delay).await;
            delay = SECOND.min(2 * delay);
        }
        Ok(false)
    }

    /// A shutdown does not wait for a transfer, which resumes at the next start.
    async fn await_end(&self) {
        loop {
            let changed = self.changed.notified();
            if self.should_end() {
                return;
            }
            changed.await;
        }
    }

    async fn store_unsaved(&self) -> io::Result<()> {
        if let Err(error) = self.unless_failed(self.group.blocking(Group::store_unsaved)).await?? {
            self.report(format!(
                "a snapshot in memory may be the last copy of corrupt data, and cannot be stored ({error}): keep this node \
                 running, and free some space"
            ));
        }
        Ok(())
    }

    async fn before_start(&self) -> io::Result<()> {
        // The next Raft finds those entries in the log, and relies on them.
        self.group.watch.skipped_purge.store(0, Ordering::Relaxed);
        self.group.raise_vote_to_snapshot::<R::Types>().await?;
        self.blocking(Supervised::record_start).await?.map_err(io_error)
    }

    fn explain(&self, obstacle: &Obstacle, error: Option<io::Error>) -> String {
        match (obstacle, error) {
            (Obstacle::CatchingUp { .. }, _) if !self.knows_a_peer() => {
                "the store needs data from another node, but knows the address of none. If there is no other, found a new \
                 cluster from this store"
                    .into()
            }
            (_, Some(error)) if error.kind() == io::ErrorKind::StorageFull => {
                format!("the repair or catch-up needs more disk space: {error}")
            }
            (Obstacle::CatchingUp { .. }, Some(error)) => {
                format!("the store must catch up, but {error}. Check that a quorum of the other members runs, each with its own volume mounted")
            }
            (_, Some(error)) => format!("{obstacle} ({error})"),
            (_, None) => obstacle.to_string(),
        }
    }
}
