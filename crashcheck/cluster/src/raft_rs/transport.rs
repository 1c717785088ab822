//! Carries the messages of raft-rs and of its supervisors over the simulated network.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::SnapshotStatus;
use raft::eraftpb::{Message, MessageType};

use super::machine::members_of;
use super::{Replica, Server};
use crate::env::lock;
use crate::report::{Event, Kind};

enum Content {
    Raft(Box<Message>),
    /// A supervisor's request whose reply nobody waits for.
    LateRequest(Vec<u8>),
}

struct Packet {
    arrives_at: Duration,
    content: Content,
}

#[derive(Default)]
pub(super) struct Mailbox {
    incoming: Vec<Packet>,
    /// The result of the snapshot that was sent to each peer. Raft gets it between two readies.
    sent_snapshots: BTreeMap<u64, SnapshotStatus>,
}

impl Replica {
    /// Calls the same group on another node. `None` if that is unreachable, or if either dies meanwhile.
    pub(super) fn with_peer<T>(&self, node: u64, call: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        let peer = self.context.reach(node).filter(|_| node != self.context.node)?;
        let result = call(lock(&peer.downcast::<Server>().replicas).get_mut(&self.id)?);
        result.filter(|_| peer.context.is_alive() && self.context.is_alive())
    }

    fn post(&self, to: u64, delay: Duration, content: Content) {
        self.with_peer(to, |peer| {
            peer.mailbox.incoming.push(Packet { arrives_at: self.context.env.now() + delay, content });
            Some(())
        });
    }

    pub(super) fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let to = message.to;
            let delay = self.context.env.raft_delay();
            if message.get_msg_type() == MessageType::MsgSnapshot {
                let sent = delay.and_then(|_| self.with_peer(to, |peer| self.send_snapshot(peer, message)));
                self.mailbox
                    .sent_snapshots
                    .insert(to, sent.map_or(SnapshotStatus::Failure, |()| SnapshotStatus::Finish));
            } else if let Some(delay) = delay {
                self.post(to, delay, Content::Raft(message.into()));
            }
        }
    }

    /// `None` if a fault interrupts the transfer.
    fn send_snapshot(&self, peer: &mut Self, message: Message) -> Option<()> {
        let snapshot = message.get_snapshot();
        let metadata = snapshot.get_metadata();
        let requested =
            peer.raw.as_ref().filter(|_| peer.admits(message.from))?.raft.pending_request_snapshot;
        if !members_of(metadata.get_conf_state()).contains(message.to) || metadata.index < requested {
            let text = format!("node {} needs index {requested}, and is sent {metadata:?}", message.to);
            self.context.fail(Kind::UselessSnapshot, self.id, text);
        }
        if seawall::is_manifest(&snapshot.data) {
            let sender = self.group.sender(message.to)?;
            for hash in peer.group.offer(snapshot).ok()? {
                peer.group.put(&sender.chunk(hash).ok()?).ok()?;
            }
            peer.group.finish(snapshot).ok()?;
            self.context.env.count(Event::SnapshotSentInChunks);
        }
        peer.mailbox
            .incoming
            .push(Packet { arrives_at: Duration::ZERO, content: Content::Raft(message.into()) });
        Some(())
    }

    pub(super) fn report_snapshots(&mut self) {
        while let Some((to, status)) = self.mailbox.sent_snapshots.pop_first() {
            self.raw.iter_mut().for_each(|raw| raw.report_snapshot(to, status));
        }
    }

    fn admits(&self, from: u64) -> bool {
        self.supervisor.as_ref().is_none_or(|supervisor| supervisor.admits(from))
    }

    pub(super) fn receive(&mut self, now: Duration) {
        while let Some(nth) = self.mailbox.incoming.iter().position(|packet| packet.arrives_at <= now) {
            match self.mailbox.incoming.remove(nth).content {
                // Raft refuses responses from nodes that it has removed.
                Content::Raft(message) if self.admits(message.from) => {
                    drop(self.raw.as_mut().map(|raw| raw.step(*message)))
                }
                Content::Raft(_) => {}
                Content::LateRequest(request) => drop(self.serve(&request)),
            }
        }
    }

    /// A node without a supervisor does not have this RPC.
    fn serve(&self, request: &[u8]) -> Option<Vec<u8>> {
        Some(self.supervisor.as_ref()?.serve(request))
    }

    /// Makes a supervisor's call. No time can pass within a step, so a slow call raises `slowest`, which delays the next step.
    pub(super) fn call(&self, to: u64, request: &[u8], slowest: &mut Duration) -> Option<Vec<u8>> {
        let env = &self.context.env;
        let fate = env.fits(request).then(|| env.call_fate())?;
        *slowest = fate.delay.max(*slowest);
        if let Some(delay) = fate.repeats_after {
            self.post(to, delay, Content::LateRequest(request.to_vec()));
        }
        if fate.loses_request {
            return None;
        }
        self.with_peer(to, |peer| peer.serve(request)).filter(|reply| !fate.loses_reply && env.fits(reply))
    }
}
