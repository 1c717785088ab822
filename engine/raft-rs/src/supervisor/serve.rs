//! Answers the requests of peers from the store, whether or not Raft is running. A peer of another history gets only the summary.

use std::ops::ControlFlow;
use std::sync::Arc;

use raft::eraftpb::Snapshot;
use seawall::replica::{Role, Summary};
use seawall::vfs::Vfs;
use seawall::{Digest, Index};

use super::Supervisor;
use super::wire::{Fields, Reply, Request, field};
use crate::convert::stored_configuration;
use crate::error::failed;

/// An answer ends with the entry that reaches this size. An application's snapshot is sent in parts of this size.
const ANSWER_BYTES: usize = 1 << 20;
const MAX_TOKEN_BYTES: usize = 256;
/// The most snapshots of the application that are kept in memory for peers, and for how many steps after their last use.
const MAX_OUTGOING: usize = 2;
const IDLE_STEPS: u64 = 30;

/// A snapshot of the application that a peer is fetching.
pub(super) struct Outgoing {
    snapshot: Arc<Snapshot>,
    hash: Digest,
    last_used: u64,
}

impl Outgoing {
    pub(super) fn is_idle(&self, steps: u64) -> bool {
        steps - self.last_used > IDLE_STEPS
    }
}

impl<V: Vfs> Supervisor<V> {
    /// Answers a request that another node's [`step`](Self::step) has sent. Call it also while Raft is stopped. It may block
    /// on the disk. The reply has about 1 MiB at most, plus one entry, or it is one chunk or manifest of a snapshot.
    ///
    /// The reply is empty if the request is malformed or the store has failed, which the caller treats as no reply.
    #[must_use]
    pub fn serve(&self, request: &[u8]) -> Vec<u8> {
        let Some((peer, request)) = Request::decode(request) else { return Vec::new() };
        let (Ok(()), Ok(summary)) = (self.replica.check(), self.summary()) else { return Vec::new() };
        let is_admitted = peer.node != self.node && self.admit(&summary, &peer);
        let answer = if is_admitted { self.answer(request, &summary, peer.node) } else { Ok(Vec::new()) };
        let answer = answer.unwrap_or_else(|error| {
            tracing::debug!(peer = peer.node, %error, "a peer's request cannot be fulfilled");
            Vec::new()
        });
        Reply { summary, steps: self.view().steps, answer }.encode()
    }

    fn answer(&self, request: Request, own: &Summary, peer: u64) -> raft::Result<Fields> {
        Ok(match request {
            Request::Entries { from, to } => self.entries(from, to)?,
            Request::Term { index } if index <= own.commit => {
                vec![field(self.group.engine.term(self.group.id, Index(index)).map_err(failed)?.0)]
            }
            Request::Snapshot { min_index } if min_index <= own.commit => self.snapshot(min_index, peer)?,
            Request::Chunk { hash } => vec![self.replica.chunk(hash).map_err(failed)?],
            Request::Data { hash, offset } => self.data(hash, offset).into_iter().collect(),
            Request::Propose { token } if own.role == Role::Leader && token.len() <= MAX_TOKEN_BYTES => {
                self.view().tokens.insert(peer, token);
                Vec::new()
            }
            _ => Vec::new(),
        })
    }

    fn entries(&self, from: u64, to: u64) -> raft::Result<Fields> {
        let (mut answer, mut size) = (Vec::new(), 0);
        self.group.scan_intact(from.max(self.group.founded_at + 1)..=to, |entry| {
            answer.extend([field(entry.id.index.0), field(entry.id.term.0), entry.data.to_vec()]);
            size += entry.data.len() + 28;
            if size < ANSWER_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(answer)
    }

    fn snapshot(&self, min_index: u64, peer: u64) -> raft::Result<Fields> {
        let min_index = min_index.max(self.group.founded_at).max(1);
        let describe = |index, term, conf| vec![field(index), field(term), conf];
        if let Some(application) = &self.group.external {
            let Some(snapshot) = self.group.external_snapshot(&**application, min_index, peer)? else {
                return Ok(Vec::new());
            };
            let (metadata, hash) = (snapshot.get_metadata(), Digest::of(&snapshot.data));
            let mut answer =
                describe(metadata.index, metadata.term, stored_configuration(metadata.get_conf_state()));
            answer.extend([field(snapshot.data.len() as u64), hash.0.into()]);
            let mut view = self.view();
            view.outgoing.retain(|other| other.hash != hash);
            if view.outgoing.len() == MAX_OUTGOING {
                view.outgoing.remove(0);
            }
            let last_used = view.steps;
            view.outgoing.push(Outgoing { snapshot: Arc::new(snapshot), hash, last_used });
            return Ok(answer);
        }
        let Some(metadata) = self.group.snapshot_metadata()?.filter(|it| it.index >= min_index) else {
            self.group.want_snapshot(min_index, peer);
            return Ok(Vec::new());
        };
        // If a new snapshot is saved in between, the peer refuses the mismatch and asks again.
        let mut answer =
            describe(metadata.index, metadata.term, stored_configuration(metadata.get_conf_state()));
        answer.push(self.replica.manifest().map_err(failed)?);
        Ok(answer)
    }

    fn data(&self, hash: Digest, offset: u64) -> Option<Vec<u8>> {
        let snapshot = {
            let mut view = self.view();
            let steps = view.steps;
            let outgoing = view.outgoing.iter_mut().find(|it| it.hash == hash)?;
            outgoing.last_used = steps;
            outgoing.snapshot.clone()
        };
        Some(snapshot.data.get(usize::try_from(offset).ok()?..)?.chunks(ANSWER_BYTES).next()?.to_vec())
    }
}
