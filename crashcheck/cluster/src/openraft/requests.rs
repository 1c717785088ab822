//! Serves the requests of clients and of the operator on an openraft group.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use super::machine::members_of;
use super::openraft::{BasicNode, ChangeMembers};
use super::replica::Replica;
use super::{Raft, confirm_leadership, metrics, raft_id};
use crate::application::{COUNTER_KEY, Reconfiguration, Request};
use crate::env::lock;
use crate::openraft::command::Command;
use crate::report::{Event, Kind};

const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

impl Replica {
    /// A request may fail or time out, as it does whenever the node does not lead.
    pub(super) async fn handle(self: Arc<Self>, request: Request) {
        let Some(raft) = self.raft() else { return };
        let work = async {
            match request {
                Request::Write { bytes } => self.write(&raft, bytes).await,
                Request::Read => self.read(&raft).await,
                Request::WriteRecord => self.write_counter().await,
                // A follower of openraft cannot ask for a snapshot, so it takes its own.
                Request::Snapshot | Request::AskForSnapshot => drop(raft.trigger().snapshot().await),
                Request::Change(change) => drop(self.change_membership(&raft, change).await),
            }
        };
        _ = tokio::time::timeout(CLIENT_TIMEOUT, work).await;
    }

    async fn write(&self, raft: &Raft, bytes: usize) {
        let env = &self.context.env;
        let mut command = Command::draw(env, bytes.min(self.max_entry_bytes));
        while let Err(error) = self.log.check_command(&command) {
            match error.kind() {
                ErrorKind::InvalidInput if command.text.len() > self.max_entry_bytes / 2 => {
                    env.count(Event::OversizedProposalRefused);
                    command.text.pop();
                }
                ErrorKind::StorageFull if env.config.heeds_low_space => {
                    return env.count(Event::LowSpaceProposalRefused);
                }
                ErrorKind::StorageFull => break,
                _ => return self.context.fail(Kind::Unexplained, self.group, error),
            }
        }
        if let Ok(response) = raft.client_write(command.sealed()).await {
            self.context.reply(self.group, response.log_id.index + 1);
        }
    }

    async fn read(&self, raft: &Raft) {
        let replied = self.context.env.history(self.group, |history| history.replied);
        let contents = self.contents();
        if confirm_leadership(raft).await {
            let applied = lock(&contents).state.applied;
            self.context.serve_read(self.group, replied, applied);
            self.context.reply(self.group, applied);
        }
    }

    async fn write_counter(&self) {
        let value = self.context.counter(self.group) + 1;
        if self.log.records().write([(COUNTER_KEY, Some(value.to_le_bytes()))]).await.is_ok() {
            self.context.acknowledge_counter(self.group, value);
        }
    }

    async fn change_membership(&self, raft: &Raft, change: Reconfiguration) -> anyhow::Result<()> {
        let current = || metrics(raft, |metrics| members_of(&metrics.membership_config));
        // openraft 0.9 asserts that a leader which has removed itself makes no further change.
        anyhow::ensure!(current().votes(self.context.node), "the leader has left");
        if let Some(joiner) = change.voter.or(change.learner).filter(|node| !current().contains(*node)) {
            self.context.propose_change(self.group, &current(), Reconfiguration::default());
            raft.add_learner(raft_id(joiner), BasicNode::default(), false).await?;
        }
        let members = current();
        if let Some((supervisor, node)) = self.supervisor.as_ref().zip(change.leaving()) {
            let checked = supervisor.check_removal(&raft_id(node)).await;
            checked.inspect_err(|_| self.context.env.count(Event::RemovalRefused))?;
        }
        let voters = change.voters_after(&members);
        anyhow::ensure!(members == current() && !voters.is_empty(), "the change no longer applies");
        let request = match change.removed {
            _ if voters != members.voters || !members.outgoing.is_empty() => {
                ChangeMembers::ReplaceAllVoters(voters.into_iter().map(raft_id).collect())
            }
            Some(learner) => ChangeMembers::RemoveNodes([raft_id(learner)].into()),
            None => return Ok(()),
        };
        self.context.propose_change(self.group, &members, change);
        raft.change_membership(request, change.removed.is_none()).await?;
        Ok(())
    }
}
