//! Chooses, for each Raft group, the snapshot from which the sources' intact entries reach furthest, and a copy of each entry.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use seawall_format::control::Group;
use seawall_format::snapshot::Manifest;
use seawall_format::types::{Digest, GroupId, Index, LeaderTag, LogId, SnapshotOwner, SnapshotPointer};

use super::agreement::{Agreement, Chain, Span, Standing};
use super::survey::{Holding, StoredSnapshot, Stretch, Survivor, find_chunk};
use super::{invalid_sources, records, snapshot_group};
use crate::types::error::{Error, Result};
use crate::types::salvage_report::LossCause;

/// The openraft adapter keeps the leader of the last purged entry in the digest. It replaces this one, which has no leader,
/// when it has read the snapshot's metadata.
const NO_LEADER: Digest = Digest([0xff; 32]);
const LEADER_BYTES: usize = 8;
/// What a replay gives a pointer whose payload is lost. Its owner is then unknown.
const LOST_DIGEST: Digest = Digest([0; 32]);

/// What the new store gets of one engine group.
pub(super) struct Plan {
    pub group: GroupId,
    /// The vote and the records.
    pub state: Group,
    pub snapshot: Option<Snapshot>,
    /// The entries after the snapshot.
    pub pieces: Vec<Piece>,
    /// The last entry that is kept.
    pub last: LogId,
    pub unconfirmed: Option<RangeInclusive<Index>>,
    /// The highest commit index, and the end of the most advanced log.
    pub commit: Index,
    pub source_last: LogId,
    /// Why the entry after the last is not kept, if there was one.
    pub cause: Option<LossCause>,
    /// The index of a snapshot that covered such entries.
    pub lost_snapshot: Option<Index>,
}

#[derive(Clone)]
pub(super) struct Snapshot {
    pub pointer: SnapshotPointer,
    /// `None` for an external one.
    pub manifest: Option<Manifest>,
}

/// Entries that are copied from one source.
pub(super) struct Piece {
    pub source: usize,
    pub span: Span,
}

/// A state from which a log can start. The default is the empty one.
#[derive(Default)]
struct Start {
    snapshot: Option<Snapshot>,
    /// The last entry that it covers.
    id: LogId,
    is_in_snapshot_group: bool,
    is_of_first_source: bool,
}

/// The log that follows a start.
struct Candidate<'a> {
    start: &'a Start,
    pieces: Vec<Piece>,
    last: LogId,
    unconfirmed: Option<RangeInclusive<Index>>,
}

/// What all sources have of one Raft group.
#[derive(Default)]
struct Copies<'a> {
    /// With the number of their source.
    holdings: Vec<(usize, &'a Holding)>,
    chains: Vec<Chain>,
    starts: Vec<Start>,
    /// The highest commit, snapshot and compaction indexes.
    commit: Index,
    covered: Index,
    purged: Index,
    /// A failed read that has made a snapshot unusable.
    read_error: Option<Error>,
}

/// The plans of all engine groups, in ascending order.
pub(super) fn all(sources: &[Survivor]) -> Result<Vec<Plan>> {
    let mut groups: BTreeSet<_> = sources.iter().flat_map(|it| it.remains().groups.keys().copied()).collect();
    let mut plans = Vec::new();
    while let Some(group) = groups.pop_first() {
        let is_paired = may_have_snapshot_group(sources, group) && groups.remove(&snapshot_group(group));
        plans.extend(plan_raft_group(sources, group, is_paired)?);
    }
    plans.sort_by_key(|plan| plan.group);
    Ok(plans)
}

/// Only the openraft adapter reserves the number of a snapshot group. Another application may keep a log there.
fn may_have_snapshot_group(sources: &[Survivor], log: GroupId) -> bool {
    sources.iter().all(|source| {
        pointer_of(source, log)
            .is_none_or(|it| it.owner == SnapshotOwner::External || it.digest == LOST_DIGEST)
            && source.remains().index.sealed_runs(snapshot_group(log)).is_empty()
    })
}

fn pointer_of(source: &Survivor, group: GroupId) -> Option<SnapshotPointer> {
    source.group(group)?.snapshot.map(|(_, pointer)| pointer)
}

/// The plan of a log and, if it `is_paired`, that of its snapshot group.
fn plan_raft_group(sources: &[Survivor], group: GroupId, is_paired: bool) -> Result<Vec<Plan>> {
    let state = records::merge(sources, group)?;
    let mut copies = Copies::default();
    for (at, source) in sources.iter().enumerate() {
        copies.add_log(source, at, group)?;
        // A source that has lost records may have lost that group with them.
        let has_snapshot_group = is_paired
            && (source.group(snapshot_group(group)).is_some() || !source.remains().is_state_complete());
        copies.add_snapshots(sources, at, group, has_snapshot_group)?;
    }
    copies.starts.push(Start::default());
    let agreement = Agreement::of(copies.chains.clone(), !records::has_hashed_node_ids(&state));
    if agreement.has_diverged && sources.len() > 1 {
        return Err(invalid_sources("have committed different entries; use only those of one history"));
    }
    let read_error = copies.read_error.take();
    let Candidate { start, pieces, last, unconfirmed } = copies.best(&agreement);
    let is_snapshot_lost = last.index < copies.covered;
    if let Some(error) = read_error.filter(|_| is_snapshot_lost) {
        return Err(error);
    }
    let is_short = last.index < copies.commit.max(agreement.last.index);
    let mut log = Plan {
        group,
        state,
        snapshot: start.snapshot.clone(),
        pieces,
        last,
        unconfirmed,
        commit: copies.commit,
        source_last: agreement.last,
        cause: is_short.then(|| copies.cause_at(last.index.next(), &agreement)),
        lost_snapshot: is_snapshot_lost.then_some(copies.covered),
    };
    if !is_paired {
        return Ok(vec![log]);
    }
    let snapshot = log.snapshot.take_if(|_| start.is_in_snapshot_group);
    if snapshot.is_some() && start.id.index > Index(0) {
        log.snapshot = Some(purged_to(start.id, &agreement));
    }
    let last = snapshot.as_ref().map(|it| it.pointer.id).unwrap_or_default();
    let snapshots = Plan {
        group: snapshot_group(group),
        state: records::merge(sources, snapshot_group(group))?,
        snapshot,
        pieces: Vec::new(),
        last,
        unconfirmed: None,
        commit: last.index,
        source_last: last,
        cause: None,
        lost_snapshot: log.lost_snapshot.take().map(Index::next),
    };
    Ok(vec![log, snapshots])
}

/// The pointer with which the openraft adapter starts a log after `id`.
fn purged_to(id: LogId, agreement: &Agreement) -> Snapshot {
    let mut digest = NO_LEADER;
    if let Some(span) = agreement.proven.at(id.index).filter(|span| span.leader != LeaderTag::NONE) {
        let leader = span.leader.as_bytes();
        digest = Digest([0; 32]);
        digest.0[..leader.len()].copy_from_slice(leader);
    }
    Snapshot { pointer: SnapshotPointer { id, owner: SnapshotOwner::External, digest }, manifest: None }
}

impl<'a> Copies<'a> {
    fn add_committed(&mut self, span: Span) {
        if span.last > Index(0) {
            self.commit = self.commit.max(span.last);
            self.chains.push(Chain::committed(span));
        }
    }

    fn add_log(&mut self, source: &'a Survivor, at: usize, id: GroupId) -> Result<()> {
        let Some(group) = source.group(id) else { return Ok(()) };
        let holding = &source.survey()?[&id];
        self.holdings.push((at, holding));
        self.chains.extend(holding.chains.iter().cloned());
        self.commit = self.commit.max(group.commit);
        self.purged = self.purged.max(group.purged.index);
        let mut purged = Span::at(group.purged);
        let is_openraft = source.group(snapshot_group(id)).is_some();
        if let Some(pointer) = pointer_of(source, id).filter(|it| is_openraft && it.id == group.purged)
            && pointer.owner == SnapshotOwner::External
            && pointer.digest.0[LEADER_BYTES..].iter().all(|byte| *byte == 0)
        {
            purged.leader = LeaderTag::new(&pointer.digest.0[..LEADER_BYTES]).expect("a tag has 16 bytes");
        }
        self.add_committed(purged);
        Ok(())
    }

    fn add_snapshots(
        &mut self,
        sources: &[Survivor],
        at: usize,
        log: GroupId,
        is_in_snapshot_group: bool,
    ) -> Result<()> {
        let group = if is_in_snapshot_group { snapshot_group(log) } else { log };
        let Some(holding) = sources[at].survey()?.get(&group) else { return Ok(()) };
        let in_log =
            |id: LogId| LogId { index: Index(id.index.0.saturating_sub(is_in_snapshot_group.into())), ..id };
        let is_of_first_source = at == 0;
        let mut usable = Vec::new();
        if let Some(pointer) = pointer_of(&sources[at], group) {
            self.covered = self.covered.max(in_log(pointer.id).index);
            self.add_committed(Span::at(in_log(pointer.id)));
            // The founder has the application's state of no other node.
            if pointer.owner == SnapshotOwner::External && is_of_first_source {
                usable.push(Snapshot { pointer, manifest: None });
            }
        }
        for stored in &holding.snapshots {
            match is_repairable(sources, stored) {
                Ok(true) => {
                    usable.push(Snapshot { pointer: stored.pointer, manifest: Some(stored.manifest.clone()) })
                }
                Ok(false) => {}
                Err(error) => self.read_error = Some(error),
            }
        }
        for snapshot in usable {
            let id = in_log(snapshot.pointer.id);
            self.add_committed(Span::at(id));
            self.starts.push(Start {
                snapshot: Some(snapshot),
                id,
                is_in_snapshot_group,
                is_of_first_source,
            });
        }
        Ok(())
    }

    /// Among equally good logs, that of the first source's snapshot also continues its durable state machine.
    fn best(&self, agreement: &Agreement) -> Candidate<'_> {
        let candidates = self.starts.iter().rev().map(|start| self.follow(start, agreement));
        candidates
            .max_by_key(|it| {
                (it.last.index, it.unconfirmed.is_none(), it.start.is_of_first_source, it.start.id.index)
            })
            .expect("there is always the empty state")
    }

    fn follow<'s>(&self, start: &'s Start, agreement: &Agreement) -> Candidate<'s> {
        let mut pieces = Vec::<Piece>::new();
        let mut last = start.id;
        while let Some(piece) = self.longest_piece(last.index.next(), agreement) {
            last = piece.span.last_id();
            pieces.push(piece);
        }
        let unconfirmed = agreement.proven.hole_after(start.id.index)..=last.index;
        Candidate { start, pieces, last, unconfirmed: Some(unconfirmed).filter(|it| !it.is_empty()) }
    }

    fn stretches_at(&self, index: Index) -> impl DoubleEndedIterator<Item = (usize, &Stretch)> {
        self.holdings.iter().filter_map(move |(source, holding)| {
            let at = holding.entries.partition_point(|it| it.span.last < index);
            Some((*source, holding.entries.get(at).filter(|it| it.span.contains(index))?))
        })
    }

    fn longest_piece(&self, first: Index, agreement: &Agreement) -> Option<Piece> {
        let intact = self.stretches_at(first).rev().filter(|(_, stretch)| stretch.damage.is_none());
        let pieces = intact.filter_map(|(source, stretch)| {
            let span = Span { first, ..stretch.span };
            let last = agreement.accepted.last_of(&span)?;
            Some(Piece { source, span: Span { last, ..span } })
        });
        pieces.max_by_key(|piece| piece.span.last)
    }

    fn cause_at(&self, index: Index, agreement: &Agreement) -> LossCause {
        let is_accepted = |span| agreement.accepted.last_of(span).is_some_and(|last| last >= index);
        let damage = self.stretches_at(index).find_map(|(_, it)| it.damage.filter(|_| is_accepted(&it.span)));
        let replaced = self.chains.iter().filter(|chain| chain.standing == Standing::Replaced);
        match damage {
            Some(cause) => cause,
            None if index <= self.purged.max(self.covered) => LossCause::SnapshotLost,
            None if replaced.flat_map(|chain| &chain.spans).any(|it| it.contains(index)) => {
                LossCause::Superseded
            }
            None => LossCause::Missing,
        }
    }
}

fn is_repairable(sources: &[Survivor], snapshot: &StoredSnapshot) -> Result<bool> {
    for chunk in &snapshot.unreadable {
        if find_chunk(sources, chunk)?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}
