//! Writes and linearizable reads on any node, by way of the leader.
//!
//! A request is repeated only while it is certain to have had no effect. Once a leader may have appended it, every
//! error is an unknown outcome.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::ReadPolicy;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use crate::members::{self, Change};
use crate::messages::Request;
use crate::network::Peer;
use crate::{Command, Node, Outcome, Refusal};

/// How long a client's request may take. It is below etcdctl's default of 5 s, so that the client hears the reason.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(4);
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// Writes that arrive while this many entries are in progress share the next one.
const ENTRIES_IN_FLIGHT: usize = 2;
/// An entry takes no further transaction once it has this many bytes.
const ENTRY_BYTES: usize = 256 << 10;

/// What only the leader can do.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum LeaderRequest {
    /// The flag is set if the command only deletes, which is allowed on a disk that is nearly full.
    Propose(Command, bool),
    /// Confirms the leadership, and returns the index that a read must see.
    ReadIndex,
    ChangeMembers(Change),
}

/// A log index, and the outcomes of that entry's transactions.
type Done = (u64, Vec<Outcome>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Failure {
    Refused(Refusal),
    /// A membership change that is not possible now.
    Invalid(String),
    /// The request may or may not take effect.
    Unknown,
}

const NO_LEADER: Failure = Failure::Refused(Refusal::NoLeader);

impl From<RaftError<crate::Types, ClientWriteError<crate::Types>>> for Failure {
    fn from(error: RaftError<crate::Types, ClientWriteError<crate::Types>>) -> Self {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => NO_LEADER,
            // A new leader takes no change until it has committed its first entry.
            RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::UncommittedLeaderLog(_),
            )) => NO_LEADER,
            RaftError::APIError(ClientWriteError::ChangeMembershipError(e)) => Self::Invalid(e.to_string()),
            _ => Self::Unknown,
        }
    }
}

/// Executes a request if this node leads.
pub(crate) async fn lead(node: &Node, request: LeaderRequest) -> Result<Done, Failure> {
    let raft = node.raft().ok_or(NO_LEADER)?;
    match request {
        LeaderRequest::Propose(command, only_deletes) => {
            // openraft cannot refuse an entry that the store does not take: it would stop.
            match node.log.check_command(&command).map_err(|e| e.kind()) {
                Err(std::io::ErrorKind::StorageFull) if only_deletes => {}
                Err(std::io::ErrorKind::StorageFull) => return Err(Failure::Refused(Refusal::DiskFull)),
                checked => checked.map_err(|_| NO_LEADER)?,
            }
            let started = Instant::now();
            let written = raft.client_write(command).await?;
            node.telemetry.note_commit(started.elapsed());
            Ok((written.log_id.index, written.data))
        }
        LeaderRequest::ReadIndex => {
            let linearizer = raft.get_read_linearizer(ReadPolicy::ReadIndex).await.map_err(|_| NO_LEADER)?;
            Ok((linearizer.read_log_id().index(), Vec::new()))
        }
        LeaderRequest::ChangeMembers(change) => Ok((members::change(node, &raft, change).await?, Vec::new())),
    }
}

/// Has the leader execute a request. Waits for an election if necessary.
pub(crate) async fn ask_leader(
    node: &Arc<Node>,
    request: LeaderRequest,
    deadline: Instant,
) -> Result<Done, Failure> {
    let is_read = matches!(request, LeaderRequest::ReadIndex);
    loop {
        match timeout_at(deadline, ask_once(node, request.clone())).await.unwrap_or(Err(Failure::Unknown)) {
            Err(Failure::Refused(Refusal::NoLeader)) => {}
            Err(Failure::Unknown) if is_read => {}
            done => return done,
        }
        // Leave time for the attempt itself: one that is cut short has an unknown outcome.
        if Instant::now() + 10 * RETRY_DELAY >= deadline {
            return Err(NO_LEADER);
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn ask_once(node: &Arc<Node>, request: LeaderRequest) -> Result<Done, Failure> {
    let leader = node.observe(|raft| {
        let id = raft.current_leader?;
        Some((id, raft.membership_config.membership().get_node(&id).map(|node| node.addr.clone())))
    });
    let peer = match leader.flatten().ok_or(NO_LEADER)? {
        (id, _) if id == node.settings.id => return lead(node, request).await,
        (id, address) => Peer { node: node.clone(), id, address: address.ok_or(NO_LEADER)? },
    };
    let connection = peer.connect().await.map_err(|_| NO_LEADER)?;
    peer.call_on(connection, Request::ForLeader(request)).await.map_err(|_| Failure::Unknown)?
}

/// Waits until this node has applied an entry.
pub(crate) async fn applied(node: &Node, index: u64, deadline: Instant) -> Result<(), Failure> {
    let (raft, left) = (node.raft().ok_or(NO_LEADER)?, deadline.saturating_duration_since(Instant::now()));
    raft.wait(Some(left)).applied_index_at_least(Some(index), "a read").await.map(drop).map_err(|_| NO_LEADER)
}

/// Commits a token, and waits until this node has applied it.
pub(crate) async fn commit_token(node: &Arc<Node>, token: String) -> anyhow::Result<()> {
    let (request, deadline) =
        (LeaderRequest::Propose(Command::Token(token), false), Instant::now() + TIMEOUT);
    let commit = async {
        let (index, _) = ask_leader(node, request, deadline).await?;
        applied(node, index, deadline).await
    };
    commit.await.map_err(|e| anyhow::anyhow!("the cluster did not commit an entry: {e:?}"))
}

struct Write {
    txn: Bytes,
    only_deletes: bool,
    deadline: Instant,
    reply: oneshot::Sender<Result<Bytes, Failure>>,
}

/// Combines concurrent writes into one entry, and concurrent reads into one confirmation by the leader. Admission bounds
/// the two queues.
pub(crate) struct Batcher {
    writes: mpsc::UnboundedSender<Write>,
    reads: mpsc::UnboundedSender<oneshot::Sender<Result<u64, Failure>>>,
}

impl Batcher {
    pub(crate) fn start(node: &Arc<Node>) -> Self {
        let ((writes, queued_writes), (reads, queued_reads)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        tokio::spawn(batch_writes(node.clone(), queued_writes));
        tokio::spawn(batch_reads(node.clone(), queued_reads));
        Self { writes, reads }
    }

    /// Commits an encoded transaction, and returns its encoded response.
    pub(crate) async fn write(&self, txn: Bytes, only_deletes: bool) -> Result<Bytes, Failure> {
        let (reply, result) = oneshot::channel();
        drop(self.writes.send(Write { txn, only_deletes, deadline: Instant::now() + TIMEOUT, reply }));
        result.await.unwrap_or(Err(Failure::Unknown))
    }

    /// Returns once this node has applied every write that completed before the call, with an index that covers them.
    pub(crate) async fn read_barrier(&self) -> Result<u64, Failure> {
        let (reply, result) = oneshot::channel();
        drop(self.reads.send(reply));
        timeout_at(Instant::now() + TIMEOUT, result).await.ok().and_then(Result::ok).unwrap_or(Err(NO_LEADER))
    }
}

async fn batch_writes(node: Arc<Node>, mut queue: mpsc::UnboundedReceiver<Write>) {
    let slots = Arc::new(Semaphore::new(ENTRIES_IN_FLIGHT));
    while let (Ok(slot), Some(first)) = (slots.clone().acquire_owned().await, queue.recv().await) {
        let (mut batch, mut bytes, mut next) = (Vec::new(), 0, Some(first));
        while let Some(write) = next {
            if write.deadline < Instant::now() + 10 * RETRY_DELAY {
                drop(write.reply.send(Err(NO_LEADER)));
            } else if !write.reply.is_closed() {
                bytes += write.txn.len();
                batch.push(write);
            }
            next = if bytes < ENTRY_BYTES { queue.try_recv().ok() } else { None };
        }
        let node = node.clone();
        tokio::spawn(async move {
            propose(&node, batch).await;
            drop(slot);
        });
    }
}

async fn propose(node: &Arc<Node>, batch: Vec<Write>) {
    let Some(deadline) = batch.first().map(|oldest| oldest.deadline) else { return };
    let command = Command::Transactions(batch.iter().map(|write| write.txn.clone()).collect());
    let request = LeaderRequest::Propose(command, batch.iter().all(|write| write.only_deletes));
    match ask_leader(node, request, deadline).await {
        Ok((_, outcomes)) => {
            for (write, outcome) in batch.into_iter().zip(outcomes) {
                drop(write.reply.send(outcome.map_err(Failure::Refused)));
            }
        }
        Err(failure) => batch.into_iter().for_each(|write| drop(write.reply.send(Err(failure.clone())))),
    }
}

/// A confirmation serves only the reads that arrived before it was requested.
async fn batch_reads(
    node: Arc<Node>,
    mut queue: mpsc::UnboundedReceiver<oneshot::Sender<Result<u64, Failure>>>,
) {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, usize::MAX).await > 0 {
        let deadline = Instant::now() + TIMEOUT;
        let result = match ask_leader(&node, LeaderRequest::ReadIndex, deadline).await {
            Ok((index, _)) => applied(&node, index, deadline).await.map(|()| index),
            Err(failure) => Err(failure),
        };
        batch.drain(..).for_each(|reply| drop(reply.send(result.clone())));
    }
}

#[cfg(test)]
mod tests {
    use openraft::errors::UncommittedLeaderLog;

    use super::*;

    #[test]
    fn a_change_of_members_is_repeated_if_the_leader_is_too_new() {
        let leader_log_id = openraft::testing::log_id::<crate::Types>(2, 1, 16);
        let refusal = ChangeMembershipError::from(UncommittedLeaderLog { committed: None, leader_log_id });
        let failure = Failure::from(RaftError::APIError(ClientWriteError::ChangeMembershipError(refusal)));
        assert!(matches!(failure, Failure::Refused(Refusal::NoLeader)), "{failure:?}");
    }
}
