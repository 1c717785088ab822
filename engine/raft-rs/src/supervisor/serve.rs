//! Answers the requests of peers from the store, whether or not Raft is running. A peer of another history gets only the summary.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use raft::eraftpb::{Snapshot, SnapshotMetadata};
use seawall::replica::supervised::{ENTRY_BUDGET_BYTES, Envelope, raw, retained_entries};
use seawall::replica::{Role, Summary};
use seawall::vfs::Vfs;
use seawall::{Digest, Index};

use super::Supervisor;
use super::wire::{Fields, Reply, Request, field};
use crate::convert::stored_configuration;
use crate::error::failed;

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
        steps.saturating_sub(self.last_used) > IDLE_STEPS
    }
}

fn describe(metadata: &SnapshotMetadata) -> Fields {
    vec![field(metadata.index), field(metadata.term), stored_configuration(metadata.get_conf_state())]
}

impl<V: Vfs> Supervisor<V> {
    /// Answers a request that another node's [`step`](Self::step) has sent. Call it also while Raft is stopped. It may block
    /// on the disk. Neither a request nor a reply exceeds 1 MiB, except that release 8781872 takes a large entry, chunk or
    /// manifest in one reply.
    ///
    /// The reply is empty if the request is malformed or the store has failed, which the caller treats as no reply.
    #[must_use]
    pub fn serve(&self, request: &[u8]) -> Vec<u8> {
        let reply = self.core.open(request).and_then(|envelope| match envelope {
            Envelope::Page(page) => Ok(page),
            Envelope::Request { bytes, accepts_pages: true } => self.core.split(self.reply(bytes, 2)?),
            Envelope::Request { bytes, accepts_pages: false } => self.reply(bytes, 1),
        });
        reply.inspect_err(|error| self.core.log_bad_request(error)).unwrap_or_default()
    }

    /// A caller that takes pages gets at least two entries, because it may need the first only to compare the logs.
    fn reply(&self, request: &[u8], min_entries: usize) -> io::Result<Vec<u8>> {
        let malformed = || io::Error::new(io::ErrorKind::InvalidData, "it is malformed: check the transport");
        let (peer, request) = Request::decode(request).ok_or_else(malformed)?;
        self.check_owner_for_peer()?;
        self.group.status().map_err(io::Error::other)?;
        // The caller takes the summary to be at least as new as this step.
        let steps = self.core.seconds();
        let (summary, is_admitted) = self.core.on_request(&peer)?;
        self.core.save_peers();
        let answer =
            if is_admitted { self.answer(request, &summary, peer.node, min_entries) } else { Ok(Vec::new()) };
        let answer = answer.unwrap_or_else(|error| {
            tracing::debug!(peer = peer.node, %error, "a peer's request cannot be fulfilled");
            Vec::new()
        });
        Ok(Reply { summary, steps, answer }.encode())
    }

    fn answer(&self, request: Request, own: &Summary, peer: u64, min_entries: usize) -> raft::Result<Fields> {
        Ok(match request {
            Request::Entries { from, to } => self.entries(from, to, min_entries)?,
            Request::Term { index } if index <= own.commit => {
                vec![field(self.group.engine.term(self.group.id, Index(index)).map_err(failed)?.0)]
            }
            Request::Snapshot { min_index } if min_index <= own.commit => self.snapshot(min_index, peer)?,
            Request::Chunk { hash } => vec![self.core.replica().chunk(hash).map_err(failed)?],
            Request::Data { hash, offset } => self.data(hash, offset).into_iter().collect(),
            Request::Propose { token } if own.role == Role::Leader && token.len() <= MAX_TOKEN_BYTES => {
                self.requests().tokens.insert(peer, token);
                Vec::new()
            }
            _ => Vec::new(),
        })
    }

    fn entries(&self, from: u64, to: u64, min_entries: usize) -> raft::Result<Fields> {
        let (mut answer, mut size) = (Vec::new(), 0);
        self.group.scan_intact(from.max(self.group.founded_at + 1)..=to, |entry| {
            answer.extend([field(entry.id.index.0), field(entry.id.term.0), entry.data.to_vec()]);
            size += entry.data.len() + 28;
            if size < ENTRY_BUDGET_BYTES || answer.len() < 3 * min_entries {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        if answer.len() < 3 * min_entries {
            for entry in retained_entries(raw(&self.group.engine), self.group.id, from, to).map_err(failed)? {
                answer.extend([field(entry.id.index.0), field(entry.id.term.0), entry.data.to_vec()]);
            }
        }
        Ok(answer)
    }

    fn snapshot(&self, min_index: u64, peer: u64) -> raft::Result<Fields> {
        let min_index = min_index.max(self.group.founded_at).max(1);
        let Some(application) = &self.group.external else {
            let offer = self.offer_stored(min_index)?;
            if offer.is_none() {
                self.group.want_snapshot(min_index, peer);
            }
            return Ok(offer.unwrap_or_default());
        };
        match self.group.external_snapshot(&**application, min_index, peer) {
            Ok(Some(snapshot)) => Ok(self.offer_external(snapshot)),
            // A snapshot that has arrived in chunks stays in the store until Raft starts, and may be the last intact copy.
            missing => match self.offer_stored(min_index)? {
                Some(offer) => Ok(offer),
                None => missing.map(|_| Vec::new()),
            },
        }
    }

    fn offer_stored(&self, min_index: u64) -> raft::Result<Option<Fields>> {
        let Some(metadata) = self.group.snapshot_metadata()?.filter(|it| it.index >= min_index) else {
            return Ok(None);
        };
        // If a new snapshot is saved in between, the peer refuses the mismatch and asks again.
        let mut offer = describe(&metadata);
        offer.push(self.core.replica().manifest().map_err(failed)?);
        Ok(Some(offer))
    }

    fn offer_external(&self, snapshot: Snapshot) -> Fields {
        let hash = Digest::of(&snapshot.data);
        let mut offer = describe(snapshot.get_metadata());
        offer.extend([field(snapshot.data.len() as u64), hash.0.into()]);
        let mut requests = self.requests();
        requests.outgoing.retain(|other| other.hash != hash);
        if requests.outgoing.len() == MAX_OUTGOING {
            requests.outgoing.remove(0);
        }
        let last_used = self.core.seconds();
        requests.outgoing.push(Outgoing { snapshot: Arc::new(snapshot), hash, last_used });
        offer
    }

    fn data(&self, hash: Digest, offset: u64) -> Option<Vec<u8>> {
        let snapshot = {
            let mut requests = self.requests();
            let steps = self.core.seconds();
            let outgoing = requests.outgoing.iter_mut().find(|it| it.hash == hash)?;
            outgoing.last_used = steps;
            outgoing.snapshot.clone()
        };
        Some(snapshot.data.get(usize::try_from(offset).ok()?..)?.chunks(ENTRY_BUDGET_BYTES).next()?.to_vec())
    }
}
