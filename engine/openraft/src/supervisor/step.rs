//! Takes the core through its steps, and keeps its time.

use std::io;
use std::time::Duration;

use seawall::replica::supervised::{Directive, Obstacle, Outcome, RaftState, Remedy, Step, Supervised};
use seawall::vfs::Vfs;
use tokio::time::{Instant, sleep};

use super::handle::Handle;
use super::state::Shared;
use crate::group::{Group, io_error};
use crate::node_number;

const SECOND: Duration = Duration::from_secs(1);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);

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
        let mut error = None;
        loop {
            match self.core.next().map_err(io::Error::other)? {
                Step::Probe { nodes, must_wait } => self.probe(nodes, must_wait).await,
                Step::Try(remedy) => {
                    self.count_repairs();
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
            let is_due = state.next_second.is_none_or(|due| now >= due);
            if is_due {
                state.next_second = Some(now + SECOND);
            }
            is_due
        };
        if self.core.begin(raft, is_new_second) {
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

    /// Takes steps until Raft can start.
    pub(super) async fn restore<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<()> {
        let mut delay = FIRST_RETRY_DELAY;
        loop {
            self.group.status()?;
            let Stepped { directive, mut error } = self.step(None, call).await?;
            let obstacle = match directive {
                Directive::Wait(Obstacle::InProgress) => continue,
                Directive::Wait(obstacle) => obstacle,
                _ => {
                    let Err(e) = self.unless_failed(self.before_start()).await? else { return Ok(()) };
                    error = Some(e);
                    Obstacle::Failed
                }
            };
            // The first attempts may only be too early.
            if delay == SECOND || matches!(obstacle, Obstacle::NoIntactCopy { .. }) {
                self.report(self.explain(&obstacle, error));
            }
            sleep(delay).await;
            delay = SECOND.min(2 * delay);
        }
    }

    async fn before_start(&self) -> io::Result<()> {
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
            (Obstacle::CatchingUp { .. }, Some(error)) => format!("the store must catch up, but {error}"),
            (_, Some(error)) => format!("{obstacle} ({error})"),
            (_, None) => obstacle.to_string(),
        }
    }
}
