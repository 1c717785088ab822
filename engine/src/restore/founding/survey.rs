//! Reads one source of a founding: what its logs were, and which of its entries and snapshot chunks are intact.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use seawall_format::control::Group;
use seawall_format::record::Name;
use seawall_format::snapshot::{ChunkRef, Manifest};
use seawall_format::types::{GroupId, Identity, Index, SnapshotPointer};

use super::agreement::{Chain, Span, Standing};
use crate::backup::entries::Wanted;
use crate::restore::salvage::RawSalvage;
use crate::restore::salvage::prefix::{Commits, Link};
use crate::restore::salvage::replay::Remains;
use crate::restore::salvage::source::intact;
use crate::snapshot::reader::{RawSnapshotReader, stored_chunk};
use crate::types::error::Result;
use crate::types::salvage_report::LossCause;

/// A source. It is locked, so it is surveyed only once.
pub(super) struct Survivor {
    pub salvage: RawSalvage,
    survey: OnceLock<BTreeMap<GroupId, Holding>>,
}

/// What a source has of one engine group.
pub(super) struct Holding {
    pub chains: Vec<Chain>,
    /// Ascending.
    pub entries: Vec<Stretch>,
    /// In order of preference, up to the first that is intact.
    pub snapshots: Vec<StoredSnapshot>,
}

/// Entries that are all intact, or all unusable for one reason.
pub(super) struct Stretch {
    pub span: Span,
    pub damage: Option<LossCause>,
}

pub(super) struct StoredSnapshot {
    pub pointer: SnapshotPointer,
    pub manifest: Manifest,
    pub unreadable: Vec<ChunkRef>,
}

fn span_of(first: &Name, last: Index) -> Span {
    Span { last, leader: first.leader, ..Span::at(first.id) }
}

fn continues(earlier: &Span, later: &Span) -> bool {
    earlier.has_leader_of(later) && earlier.last.next() == later.first
}

impl Survivor {
    pub(super) fn new(salvage: RawSalvage) -> Self {
        Self { salvage, survey: OnceLock::new() }
    }

    pub(super) fn identity(&self) -> Identity {
        self.salvage.source.shape.identity
    }

    pub(super) fn remains(&self) -> &Remains {
        &self.salvage.remains
    }

    pub(super) fn group(&self, id: GroupId) -> Option<&Group> {
        self.remains().groups.get(&id)
    }

    pub(super) fn survey(&self) -> Result<&BTreeMap<GroupId, Holding>> {
        if let Some(survey) = self.survey.get() {
            return Ok(survey);
        }
        let mut survey = BTreeMap::new();
        let mut commits = Commits::default();
        for (id, group) in &self.remains().groups {
            let chains = self.chains(*id, group, &mut commits)?;
            let snapshots = self.snapshots(*id, group)?;
            survey.insert(*id, Holding { chains, entries: Vec::new(), snapshots });
        }
        for wanted in self.passes() {
            self.salvage.read_entries(wanted, |name, entry| {
                let entries = &mut survey.get_mut(&name.group).expect("the entry was wanted").entries;
                let span = span_of(name, name.id.index);
                let damage = entry.err();
                match entries.last_mut() {
                    Some(last) if last.damage == damage && continues(&last.span, &span) => {
                        last.span.last = span.last
                    }
                    _ => entries.push(Stretch { span, damage }),
                }
                Ok(true)
            })?;
        }
        Ok(self.survey.get_or_init(|| survey))
    }

    /// All indexed entries. A pass has one range of each group, so each hole in a log needs another.
    fn passes(&self) -> Vec<Vec<Wanted>> {
        let mut passes = Vec::<Vec<Wanted>>::new();
        for id in self.remains().groups.keys() {
            let runs: Vec<_> = self.remains().index.sealed_runs(*id).iter().map(|it| it.run).collect();
            for (nth, runs) in runs.chunk_by(|run, next| run.last().next() == next.name.id.index).enumerate()
            {
                passes.resize(passes.len().max(nth + 1), Vec::new());
                passes[nth].push((*id, runs[0].name.id.index..=runs[runs.len() - 1].last()));
            }
        }
        passes
    }

    fn chains(&self, id: GroupId, group: &Group, commits: &mut Commits) -> Result<Vec<Chain>> {
        let RawSalvage { source, remains, .. } = &self.salvage;
        let runs = remains.index.sealed_runs(id);
        let mut chains = Vec::<Chain>::new();
        let mut spans = Vec::<Span>::new();
        let mut named = Vec::new();
        let mut last = group.purged;
        for (n, sealed) in runs.iter().enumerate() {
            let span = span_of(&sealed.run.name, sealed.run.last());
            named.extend(self.named_in_manifest(id, group, last.index.next(), span.first));
            last = span.last_id();
            match spans.last_mut() {
                Some(earlier) if continues(earlier, &span) => earlier.last = span.last,
                _ => spans.push(span),
            }
            match remains.link(id, group, sealed, runs.get(n + 1)) {
                Link::Sound => {}
                Link::Doubtful { segment } => {
                    let commit = remains.committed_before(source, id, segment, commits)?;
                    chains.push(Chain {
                        spans: std::mem::take(&mut spans),
                        commit,
                        standing: Standing::Doubtful,
                    });
                }
                Link::Replaced { from, segment } => {
                    let commit =
                        remains.committed_before(source, id, segment, commits)?.min(Index(from.0 - 1));
                    // The truncation may have begun at any earlier entry that was not committed.
                    chains.iter_mut().for_each(|chain| chain.standing = Standing::Replaced);
                    chains.push(Chain {
                        spans: std::mem::take(&mut spans),
                        commit,
                        standing: Standing::Replaced,
                    });
                }
            }
        }
        spans.extend(named);
        spans.extend(self.named_in_manifest(id, group, last.index.next(), group.last.index.next()));
        spans.sort_by_key(|span| span.first);
        if group.last != last
            && group.last.index > Index(0)
            && spans.last().is_none_or(|span| span.last_id() != group.last)
        {
            spans.push(Span::at(group.last));
        }
        chains.push(Chain { spans, commit: group.commit, standing: Standing::Current });
        Ok(chains)
    }

    /// What the log manifest knows of the missing entries from `next` up to, but not including, `end`.
    fn named_in_manifest(&self, id: GroupId, group: &Group, next: Index, end: Index) -> Vec<Span> {
        let remains = self.remains();
        // Records that were lost after the manifest may have replaced its entries.
        let base = remains.base.filter(|_| next < end && remains.is_state_complete());
        let Some(manifest) = base.and_then(|at| remains.segments[at].manifest()) else { return Vec::new() };
        let retained = manifest.retained.iter().filter(|_| remains.log_ends.contains_key(&id));
        let items = manifest.entries.iter().chain(retained);
        items
            .filter(|item| item.name.group == id && item.name.incarnation == group.incarnation)
            .map(|item| span_of(&item.name, Index(item.end().min(end).0 - 1)))
            .map(|span| Span { first: span.first.max(next), ..span })
            .filter(|span| span.first <= span.last)
            .collect()
    }

    fn snapshots(&self, id: GroupId, group: &Group) -> Result<Vec<StoredSnapshot>> {
        let mut snapshots = Vec::new();
        for pointer in self.remains().stored_snapshots(id, group) {
            let opened = RawSnapshotReader::open(&self.salvage.source.vfs, &self.identity(), pointer.digest);
            let Some(reader) = intact(opened)? else { continue };
            let unreadable: Vec<_> = reader.damaged_chunks().into_iter().map(|(chunk, _)| chunk).collect();
            let is_intact = unreadable.is_empty();
            snapshots.push(StoredSnapshot { pointer, manifest: reader.manifest, unreadable });
            if is_intact {
                break;
            }
        }
        Ok(snapshots)
    }
}

impl std::fmt::Debug for Survivor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.salvage.fmt(f)
    }
}

/// The stored bytes of a chunk, from any source that has them intact. A failed read is an error only if none has.
pub(super) fn find_chunk(sources: &[Survivor], chunk: &ChunkRef) -> Result<Option<Vec<u8>>> {
    let mut outcome = Ok(None);
    for source in sources {
        match intact(stored_chunk(&source.salvage.source.vfs, &source.identity().store, chunk)) {
            Ok(None) => {}
            Ok(found) => return Ok(found),
            failed => outcome = failed,
        }
    }
    outcome
}
