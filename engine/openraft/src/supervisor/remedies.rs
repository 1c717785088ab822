//! Carries out the remedies that the core chooses, with openraft's entries and this adapter's requests.

use std::io;
use std::sync::atomic::Ordering;

use seawall::replica::supervised::{
    Assembled, Assembly, Change, Log, Outcome, Remedy, STEP_BYTES, Supervised, Task,
};
use seawall::replica::{Role, Summary};
use seawall::vfs::Vfs;
use seawall::{Entry, EntryKind, Index};

use super::handle::Handle;
use super::state::Shared;
use crate::entries::Types;
use crate::group::{Group, Id, encode_id, io_error};
use crate::peer::{Pace, Remote};
use crate::shipment::Purpose;
use crate::transport::Pull;
use crate::{Transport, node_number};

/// The transport to one peer. Whatever its errors are, they count as temporary.
struct Link<'a, R: Handle, C> {
    call: &'a C,
    id: R::NodeId,
    node: R::Node,
    sends_pages: bool,
    /// The last index that the peer's snapshot covers.
    snapshot: u64,
}

impl<R: Handle, C, F> Transport for Link<'_, R, C>
where
    C: Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    F: Future<Output = io::Result<Vec<u8>>>,
{
    /// Sends a request, and collects the pages of its reply.
    async fn call(&mut self, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let mut request = if self.sends_pages { Assembly::accept(&request) } else { request };
        let mut assembly = Assembly::default();
        loop {
            let response = (self.call)(self.id.clone(), self.node.clone(), request).await;
            match response.and_then(|response| assembly.add(response)) {
                Ok(Assembled::Reply(reply)) => return Ok(reply),
                Ok(Assembled::Next(next)) => request = next,
                Err(e) => return Err(io::Error::other(format!("node {:?} failed: {e}", self.id))),
            }
        }
    }

    fn concurrent_handle(&self) -> Option<Self> {
        Some(Self { id: self.id.clone(), node: self.node.clone(), ..*self })
    }
}

/// The snapshot's metadata, and the intact membership entries after it.
fn read_memberships<V: Vfs>(group: &Group<V>) -> io::Result<(Option<Vec<u8>>, Vec<Entry>)> {
    let meta =
        group.snapshot_meta().or_else(|e| if group.is_snapshot_intact() { Err(e) } else { Ok(None) })?;
    let status = group.status()?;
    let mut from = status.first.max(Index(group.snapshot_index() + 1));
    let mut memberships = Vec::new();
    let mut bytes = 0;
    loop {
        let entries = group.read_intact(from, status.last.index.next(), STEP_BYTES as u64 / 4)?;
        let Some(last) = entries.last() else { return Ok((meta, memberships)) };
        from = last.id.index.next();
        // Those from before the open have not been counted.
        bytes += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        group.appended_bytes.fetch_max(bytes, Ordering::Relaxed);
        memberships.extend(entries.into_iter().filter(|entry| entry.kind == EntryKind::Membership));
    }
}

impl<R: Handle, V: Vfs> Shared<R, V> {
    pub(super) async fn apply<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        remedy: Remedy,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<Outcome> {
        let group = &self.group;
        match remedy {
            Remedy::ReadLog => {
                let read = self.read_log().await;
                self.state().has_read_log = read.is_ok();
                read?;
            }
            Remedy::RepairLocally => self.repair_locally().await?,
            Remedy::RaiseTerm(term) => self.raise_term(term).await?,
            Remedy::Discard { from, term } => {
                self.raise_term(term).await?;
                group.truncate(from - 1).await?;
            }
            Remedy::FetchSnapshot { peer, min_index } => {
                let mut link = self.link(peer, call)?;
                if link.snapshot >= min_index {
                    group.repair_with_snapshot::<R::Types>(&mut link).await?;
                } else if self.core.summary_of(peer).is_some_and(|peer| peer.role != Role::Stopped) {
                    group.ask::<()>(&mut link, Pull::Snapshot).await?;
                }
            }
            Remedy::DropSnapshot if group.is_snapshot_intact() => {}
            Remedy::DropSnapshot => {
                self.state().snapshot = 0;
                group.drop_replayable_snapshot().await?;
            }
            Remedy::CatchUp { peer } => match self.core.summary_of(peer) {
                // Only a leader can commit the tokens.
                None | Some(Summary { role: Role::Leader, .. }) => {
                    group.rejoin::<R::Types>(self.link(peer, call)?, Pace::WithOtherGroups).await?;
                    tracing::info!(group = group.id.0, from = peer, "caught up");
                    self.state().status.catch_ups += 1;
                }
                // A restored store may have the last copy of the older entries, and then needs the newer ones too.
                Some(Summary { role: Role::Stopped, commit, .. })
                    if (1..commit).contains(&group.status()?.last.index.0) =>
                {
                    group.extend_log::<R::Types>(&mut self.link(peer, call)?, commit).await?
                }
                Some(_) => {}
            },
            Remedy::Ask(peer, task) => {
                let purpose = match task {
                    Task::AdoptLog { .. } | Task::CompareEntries { .. } => Purpose::Adoption,
                    Task::CopyEntries { .. } | Task::CopyChunks | Task::ReplaceEntries => Purpose::Repair,
                };
                let mut link = self.link(peer, call)?;
                let mut remote = Remote::<R::Types, V, _>::new(group, &mut link, purpose);
                remote.purged = self.core.purged_by(peer);
                return self.core.perform(task, peer, &mut remote, self).await;
            }
            Remedy::CommitToken { peer } => {
                let (token, _) = self.core.token();
                let (index, _): (u64, _) =
                    group.ask(&mut self.link(peer, call)?, Pull::Commit(token)).await?;
                self.core.on_token_committed(index.saturating_add(1));
            }
            Remedy::Record(change) => {
                self.blocking(move |core| core.record(change)).await?.map_err(io_error)?;
                let has_caught_up =
                    matches!(change, Change::MakeCurrent { .. }) && group.status()?.last.index.0 > 1;
                self.state().status.catch_ups += u64::from(has_caught_up);
            }
        }
        Ok(Outcome::Finished)
    }

    fn link<'a, C>(&self, number: u64, call: &'a C) -> io::Result<Link<'a, R, C>> {
        let state = self.state();
        let peer = state.peers.iter().find(|peer| node_number(&peer.id) == number);
        let peer = peer.ok_or_else(|| io::Error::other("a peer has answered too late"))?;
        let sends_pages = self.core.sends_pages(number);
        Ok(Link { call, id: peer.id.clone(), node: peer.node.clone(), sends_pages, snapshot: peer.snapshot })
    }

    pub(super) async fn read_log(&self) -> io::Result<()> {
        let is_running = self.state().raft.is_some();
        let mut committed = self.group.snapshot_in_log().map_or(0, |last| last.stored().index.0);
        // The running state machine may be dropped only if the snapshot can replace it.
        let unsaved = self.group.unsaved_last();
        if is_running || unsaved.is_some() {
            self.group.damaged_chunks().await?;
        } else if let Some(last) = self.group.align_with_own_snapshot::<R::Types>().await? {
            committed = last.stored().index.0;
            self.state().snapshot = committed;
        }
        let (meta, entries) = self.group.blocking(read_memberships).await??;
        if !is_running && unsaved.is_none_or(|last| !self.group.is_corrupt_through(last)) {
            self.group.release_unsaved();
        }
        let mut rosters = Vec::from_iter(meta.and_then(|meta| R::roster_of_snapshot(&meta)));
        for entry in &entries {
            let roster =
                self.group.decode::<R::Types>(entry).ok().and_then(|entry| R::roster_of_entry(&entry));
            let newest = rosters.last().map_or(0, |newest| newest.index);
            rosters.extend(roster.filter(|roster| roster.index > newest));
        }

        self.core.on_log_read(rosters.iter().map(|roster| roster.configuration()).collect(), committed);
        if let Some(newest) = rosters.pop().filter(|_| !is_running) {
            self.state().roster = newest;
        }
        self.refresh();
        Ok(())
    }

    async fn repair_locally(&self) -> io::Result<()> {
        let group = &self.group;
        let repaired = self.blocking(Supervised::repair_locally).await?.map_err(io_error);
        group.blocking(Group::remove_staged_snapshot).await?;
        // Of an application that gives no access to its snapshots, only those that Raft has built are known.
        let built = if group.stores_snapshots() { 0 } else { self.state().snapshot };
        let last = group.snapshot_last::<R::Types>().await?.or_else(|| group.id_at(Index(built)).ok());
        let covered = last.map_or(0, |last| last.stored().index.0).max(group.snapshot_index());
        self.core.on_snapshot_read(covered);
        let is_stopped = {
            let mut state = self.state();
            state.snapshot = covered;
            state.raft.is_none()
        };
        if is_stopped {
            group.purge_corrupt_entries(last).await?;
        }
        repaired
    }
}

impl<R: Handle, V: Vfs> Log for Shared<R, V> {
    type Error = io::Error;

    /// The node votes for itself, which promises nothing to any other.
    async fn raise_term(&self, term: u64) -> io::Result<()> {
        if self.group.status()?.vote.is_some_and(|vote| vote.key.term.0 >= term) {
            return Ok(());
        }
        let node = self.group.node_ids.learn(encode_id(&self.id)?)?;
        let _allows_vote = self.shield();
        self.group.raise_vote::<R::Types>(Id { index: 0, term, node }).await
    }

    async fn append(&self, entries: &[Entry]) -> io::Result<()> {
        let group = &self.group;
        let Some((first, last)) = entries.first().zip(entries.last()) else { return Ok(()) };
        group.raise_vote::<R::Types>(Id::of(last)).await?;
        if first.id.index <= group.status()?.last.index {
            group.truncate(Id::of(first).index).await?;
        }
        let appended = group.append(entries).await.map(drop);
        group.sync().await.and(appended)
    }

    fn is_later(&self, entry: &Entry) -> bool {
        let Ok((_, Some(last))) = self.group.state() else { return false };
        let id = Id::of(entry);
        let leader = |id: Id| self.group.node_ids.id::<<R::Types as Types>::NodeId>(id.node).ok();
        id.term > last.term
            || (id.term == last.term && !R::Types::has_one_leader_per_term() && leader(id) > leader(last))
    }

    fn differ(&self, own: &Entry, copy: &Entry) -> bool {
        // Decoding removes a codec's nonce, and sorting removes the order of a hash map.
        let contents = |entry: &Entry| {
            let mut bytes = rmp_serde::to_vec(&self.group.decode::<R::Types>(entry).ok()?).ok()?;
            bytes.sort_unstable();
            Some(bytes)
        };
        own.data != copy.data
            && contents(own)
                .zip(contents(copy))
                .is_some_and(|(bytes, other)| bytes != other && contents(own) == Some(bytes))
    }
}
