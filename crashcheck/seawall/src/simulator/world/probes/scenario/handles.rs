//! Handles that a scenario opens in one step and uses in a later one.
//!
//! A handle is stale once its group was removed. A stale handle must change nothing. A handle that only reads returns
//! what it would have returned when it was opened, even if it is stale. It may fail only after a restart.

use std::io::{Read, Write};

use seawall::backup::Backup;
use seawall::{
    Claim, Error, GroupId, Incarnation, Received, SnapshotPointer, SnapshotReader, SnapshotReceiver,
    SnapshotSender, SnapshotWriter, WriteBatch,
};
use seawall_testkit::operations::add_to_batch;

use super::Running;
use super::cost::Budget;
use super::steps::snapshot_of;
use crate::oracle::{Act, State, What};
use crate::simulator::machine::Volume;
use crate::simulator::step::Size;
use crate::simulator::step::probe::Handle;
use crate::violation::{Judged, ensure, must, silent};

const STALE: &str = "stale handle";
const HELD: &str = "held handle";

/// A handle, and the group incarnation and restart count when it was opened.
pub(super) struct HeldHandle<H> {
    handle: H,
    origin: Origin,
}

#[derive(Clone, Copy, PartialEq)]
struct Origin {
    group: GroupId,
    incarnation: Option<Incarnation>,
    restarts: u64,
}

/// A handle that borrows the engine, and so ends with it.
pub(super) enum Borrowed<'a> {
    /// It has been given all bytes of the snapshot.
    Writer(Box<SnapshotWriter<'a, Volume>>, Act),
    /// It has been given the offer, and no chunk yet.
    Receiver(SnapshotReceiver<'a, Volume>, SentSnapshot),
}

/// A handle that can outlive the engine.
pub(super) enum Owned {
    /// With the content that it must return.
    Reader(Box<SnapshotReader<Volume>>, Vec<u8>),
    /// With the chunks that it returned at first.
    Sender(Box<SnapshotSender<Volume>>, Vec<Vec<u8>>),
    Received(Box<Received<Volume>>, Act),
    /// Plain data, which applies to whichever group has its id when it is written.
    Batch(WriteBatch, Vec<Act>),
    /// A batch that expects its group's incarnation.
    GuardedBatch(WriteBatch, Vec<Act>),
    Claim(Claim),
    Backup(Box<Backup>, State),
}

/// A snapshot as a peer sends it.
pub(super) struct SentSnapshot {
    act: Act,
    manifest: Vec<u8>,
    chunks: Vec<Vec<u8>>,
}

impl SentSnapshot {
    fn of(fork: &super::Fork, act: Act) -> seawall::Result<Self> {
        let peer = fork.world.peer_with(&act)?;
        let sender = peer.snapshot_sender(act.group)?;
        Ok(Self { act, manifest: sender.manifest(), chunks: chunks_of(&sender)? })
    }

    /// Sends the chunks to a receiver that has the offer.
    fn deliver(&self, receiver: &SnapshotReceiver<'_, Volume>) -> seawall::Result<Received<Volume>> {
        self.chunks.iter().try_for_each(|chunk| receiver.put(chunk).map(drop))?;
        receiver.finish(&self.manifest)
    }
}

fn chunks_of(sender: &SnapshotSender<Volume>) -> seawall::Result<Vec<Vec<u8>>> {
    sender.chunks().iter().map(|chunk| sender.chunk(chunk.hash)).collect()
}

/// Whether an error refuses a handle that does not belong to the current group or engine.
fn is_refusal(error: &Error) -> bool {
    matches!(error, Error::StaleHandle { .. } | Error::UnknownGroup { .. } | Error::Transfer { .. })
}

impl<'a> Running<'a> {
    fn origin(&self, group: GroupId) -> Origin {
        let incarnation = self.state().groups.get(&group).and_then(|group| group.incarnation);
        Origin { group, incarnation, restarts: self.scenario.restarts }
    }

    fn is_stale(&self, origin: Origin) -> bool {
        self.origin(origin.group).incarnation != origin.incarnation
    }

    /// Offers the group a snapshot from a peer.
    fn offer(&mut self, act: Act) -> Judged<(SnapshotReceiver<'a, Volume>, SentSnapshot)> {
        let group = act.group;
        let shipment = must("the peer", SentSnapshot::of(&self.scenario.fork, act))?;
        let receiver = self.engine.snapshot_receiver(group);
        must("offer", receiver.offer(&shipment.manifest))?;
        self.offered.insert(group, shipment.manifest.clone());
        Ok((receiver, shipment))
    }

    pub(super) fn transfer(&mut self, act: Act) -> Judged {
        let (receiver, shipment) = self.offer(act)?;
        let budget = Budget::snapshot(snapshot_of(&shipment.act).content.len() as u64);
        let result = self.metered(budget, || receiver.install(shipment.deliver(&receiver)?))?;
        self.settle_snapshot(&shipment.act, result)
    }

    /// Opens a handle and keeps it.
    pub(super) fn hold(&mut self, group: GroupId, kind: Handle, size: Size) -> Judged {
        let engine = self.engine;
        let origin = self.origin(group);
        let borrowed = match kind {
            Handle::Publisher | Handle::Installer => {
                let act = if kind == Handle::Publisher {
                    self.own_snapshot(group, size)?
                } else {
                    self.leaders_snapshot(group, size)
                };
                let snapshot = snapshot_of(&act);
                let mut writer =
                    must("writer", engine.snapshot_writer(group, snapshot.id, &snapshot.membership))?;
                must("write", writer.write_all(&snapshot.content))?;
                Borrowed::Writer(writer.into(), act)
            }
            Handle::Receiver => {
                let act = self.leaders_snapshot(group, size);
                self.offer(act).map(|(receiver, shipment)| Borrowed::Receiver(receiver, shipment))?
            }
            _ => {
                let owned = self.open_owned(group, kind, size)?;
                self.scenario.owned.extend(owned.map(|handle| HeldHandle { handle, origin }));
                return Ok(());
            }
        };
        self.borrowed.push(HeldHandle { handle: borrowed, origin });
        Ok(())
    }

    fn open_owned(&mut self, group: GroupId, kind: Handle, size: Size) -> Judged<Option<Owned>> {
        let engine = self.engine;
        if matches!(kind, Handle::Reader | Handle::Sender)
            && (self.group(group).snapshot.is_none() || self.scenario.damage.blocks(group))
        {
            self.publish(group, size, size != Size::Medium)?;
        }
        Ok(match kind {
            Handle::Reader => {
                let content = self.group(group).snapshot.as_ref().expect("just published").content.to_vec();
                Some(Owned::Reader(must("reader", engine.snapshot_reader(group))?.into(), content))
            }
            Handle::Sender => {
                let sender = must("sender", engine.snapshot_sender(group))?;
                let chunks = must("chunk", chunks_of(&sender))?;
                Some(Owned::Sender(sender.into(), chunks))
            }
            Handle::Received => {
                let act = self.leaders_snapshot(group, size);
                let (receiver, shipment) = self.offer(act)?;
                Some(Owned::Received(must("finish", shipment.deliver(&receiver))?.into(), shipment.act))
            }
            Handle::Batch | Handle::GuardedBatch => {
                let acts = self.next_entries(group, &[Size::Small; 2]);
                let mut batch = WriteBatch::new();
                Some(match self.origin(group).incarnation.filter(|_| kind == Handle::GuardedBatch) {
                    Some(incarnation) => {
                        batch.expect_incarnation(group, incarnation);
                        Owned::GuardedBatch(add_to_batch(batch, &acts), acts)
                    }
                    None => Owned::Batch(add_to_batch(batch, &acts), acts),
                })
            }
            Handle::Claim => self.claim(group)?.map(Owned::Claim),
            _ => self.take_backup()?.map(|backup| Owned::Backup(backup.into(), self.state().clone())),
        })
    }

    /// A current claim excludes another one. Without any claim from this engine the group is free.
    fn claim(&self, group: GroupId) -> Judged<Option<Claim>> {
        let now = self.origin(group);
        let claim = self.engine.claim(group).ok();
        let is_claim = |held: &&HeldHandle<Owned>| {
            matches!(&held.handle, Owned::Claim(claim) if claim.group() == group)
                && held.origin.restarts == now.restarts
        };
        let claims: Vec<_> = self.scenario.owned.iter().filter(is_claim).map(|held| held.origin).collect();
        let is_right = if claim.is_some() { !claims.contains(&now) } else { !claims.is_empty() };
        ensure(is_right, HELD, || format!("with {} claims held, another gave {claim:?}", claims.len()))?;
        Ok(claim)
    }

    /// Uses and drops the handles of the selected groups.
    pub(super) fn use_handles(&mut self, selects: impl Fn(GroupId) -> bool) -> Judged {
        let borrowed: Vec<_> = self.borrowed.extract_if(.., |held| selects(held.origin.group)).collect();
        for HeldHandle { handle, origin } in borrowed {
            self.use_borrowed(handle, origin)?;
        }
        while let Some(at) = self.scenario.owned.iter().position(|held| selects(held.origin.group)) {
            let HeldHandle { handle, origin } = self.scenario.owned.remove(at);
            self.use_owned(handle, origin)?;
        }
        Ok(())
    }

    fn use_borrowed(&mut self, handle: Borrowed<'a>, origin: Origin) -> Judged {
        match handle {
            Borrowed::Writer(writer, act) => {
                let result =
                    if matches!(act.what, What::Install(_)) { writer.install() } else { writer.publish() };
                self.settle_held("writer", origin, &act, result)
            }
            Borrowed::Receiver(receiver, shipment) => {
                let is_replaced = self.offered.get(&origin.group) != Some(&shipment.manifest);
                let is_outdated = self.state().clone().apply(std::slice::from_ref(&shipment.act)).is_err();
                match shipment.deliver(&receiver).and_then(|received| receiver.install(received)) {
                    Err(Error::Transfer { .. }) if is_replaced || is_outdated => Ok(()),
                    result => self.settle_held("receiver", origin, &shipment.act, result),
                }
            }
        }
    }

    fn use_owned(&mut self, handle: Owned, origin: Origin) -> Judged {
        let engine = self.engine;
        let group = origin.group;
        let is_old = self.scenario.restarts != origin.restarts;
        let same = |what: &str, is_same: Result<bool, String>| {
            ensure(is_same.clone().unwrap_or(is_old), HELD, || {
                format!("{what} gives the same bytes: {is_same:?}")
            })
        };
        match handle {
            Owned::Reader(mut reader, content) => {
                let mut found = Vec::new();
                same(
                    "a reader",
                    reader.read_to_end(&mut found).map(|_| found == content).map_err(|e| e.to_string()),
                )
            }
            Owned::Sender(sender, chunks) => {
                same("a sender", chunks_of(&sender).map(|now| now == chunks).map_err(|e| e.to_string()))?;
                let is_taken = self.is_stale(origin)
                    && engine.snapshot_receiver(group).offer(&sender.manifest()).is_ok();
                ensure(!is_taken, STALE, || "the snapshot of a removed group was accepted as an offer".into())
            }
            Owned::Received(received, act) => match engine.snapshot_receiver(group).install(*received) {
                Err(e) if is_old && is_refusal(&e) => Ok(()),
                result => self.settle_held("received snapshot", origin, &act, result),
            },
            Owned::GuardedBatch(batch, _) if self.is_stale(origin) => {
                let result = engine.write(batch).map(|ticket| ticket.wait());
                let is_refused = result.as_ref().is_err_and(is_refusal);
                ensure(is_refused, STALE, || {
                    format!("the guarded batch of a removed group returned {result:?}")
                })
            }
            Owned::Batch(batch, acts) | Owned::GuardedBatch(batch, acts) => self.submit_built(&acts, batch),
            Owned::Claim(claim) => {
                drop(claim);
                self.claim(group).map(drop)
            }
            Owned::Backup(backup, state) => match self.write_backup(&backup, &state)? {
                Err(_) if is_old || self.scenario.damage.ever => Ok(()),
                written => must("write a held backup", written),
            },
        }
    }

    /// Checks the result of finishing a snapshot through a handle that may be stale.
    fn settle_held(
        &mut self,
        what: &str,
        origin: Origin,
        act: &Act,
        result: seawall::Result<SnapshotPointer>,
    ) -> Judged {
        match result {
            result if !self.is_stale(origin) => self.settle_snapshot(act, result),
            Err(e) if is_refusal(&e) => Ok(()),
            result => {
                let result = result.map(|pointer| pointer.id.to_string());
                Err(silent(STALE, format!("the {what} of a removed group returned {result:?}")))
            }
        }
    }
}
