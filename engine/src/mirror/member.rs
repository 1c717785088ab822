//! Inspects one mirror member, with every check that an unmirrored open makes before it writes.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use seawall_format::mirror::Badge;
use seawall_format::segment::Trailer;
use seawall_format::timeline::{Comparison, UNKNOWN, compare_ids, id_of_segment};
use seawall_format::types::{Position, SegmentId, Shape};

use super::choose::Reach;
use super::claim::{is_set_aside, tree};
use super::patches::header_of;
use super::refused;
use crate::metadata::identity::{self, IdentityFile};
use crate::recovery::facts::{Facts, SegmentFact};
use crate::recovery::scan::Scan;
use crate::recovery::{self, Conditions, Examined};
use crate::types::error::{Error, Result};
use crate::types::mirror::SideFault;
use crate::types::report::Lost;
use crate::vfs::DynVfs;

/// One member, as an unmirrored open would find it.
pub(super) struct InspectedMember {
    pub shape: Shape,
    pub facts: Facts,
    pub files: BTreeSet<String>,
    /// The index of the segment in which its log ends, if that is known.
    newest: Option<usize>,
    /// `None` if it has lost more than entries and snapshots.
    reach: Option<Reach>,
    /// Whether records or the end of a segment are missing, and not only corrupt.
    pub lacks_records: bool,
    pub lacks_snapshots: bool,
    pub accepted: Result<()>,
}

impl InspectedMember {
    pub(super) fn of(vfs: &DynVfs, badge: &Badge, conditions: Conditions<'_>) -> Result<Self> {
        let (_, found) = identity::lock(vfs)?;
        if found.shape.identity.store != badge.store {
            return Err(refused(badge.side, SideFault::Foreign));
        }
        Self::of_locked(vfs, &found, conditions)
    }

    pub(super) fn of_locked(vfs: &DynVfs, found: &IdentityFile, conditions: Conditions<'_>) -> Result<Self> {
        let look = recovery::read(vfs, found, conditions)?;
        let examined = recovery::examine(&look, found);
        let mut files = tree(vfs).map_err(Error::io("list", "."))?.files;
        files.retain(|path| !is_set_aside(path));
        let mut member = Self {
            shape: found.shape,
            facts: look.facts,
            files,
            newest: None,
            reach: None,
            lacks_records: true,
            lacks_snapshots: false,
            accepted: Ok(()),
        };
        match examined {
            Err(e @ Error::Corrupt { .. }) => member.accepted = Err(e),
            examined => member.judge(examined?, found, conditions),
        }
        Ok(member)
    }

    fn judge(
        &mut self,
        Examined { verdict, lost_snapshots, .. }: Examined,
        found: &IdentityFile,
        conditions: Conditions<'_>,
    ) {
        let facts = &self.facts;
        let report = &verdict.report;
        let position = report.position;
        failpoint!(MirrorFirstPreferred, let position = Position(0));
        let reach = Reach {
            position,
            epoch: facts.epoch,
            features: found.features,
            has_dictionary: found.dictionary.is_some(),
            losses: Reverse(
                report.lost.len() + lost_snapshots.len() + usize::from(verdict.has_corrupt_entries()),
            ),
            repairs: Reverse(report.repaired.len() + usize::from(found.mend.is_some())),
            evidence: facts.evidence.newest(),
        };
        let has_gaps =
            facts.segments.iter().filter_map(|fact| fact.scan.as_ref()).any(|scan| !scan.gaps.is_empty());
        self.newest = Some(verdict.newest);
        self.reach = report.lost.iter().all(|lost| matches!(lost, Lost::Entries { .. })).then_some(reach);
        // The last frame of a segment may be corrupt together with the footer, which leaves no gap.
        let lacks_end = facts.segments[..verdict.newest].iter().any(|fact| fact.footer.is_none())
            && verdict.has_corrupt_entries();
        self.lacks_records = has_gaps || lacks_end || !report.lost.is_empty();
        self.lacks_snapshots = !lost_snapshots.is_empty();
        self.accepted = recovery::accept(verdict, facts, lost_snapshots, found, conditions).map(drop);
    }

    pub(super) fn newest(&self) -> Option<&SegmentFact> {
        self.newest.map(|at| &self.facts.segments[at])
    }

    /// Whether it has lost nothing but entries and snapshots.
    pub(super) fn has_whole_state(&self) -> bool {
        self.reach.is_some()
    }

    /// Whether it has recorded another timeline for the epoch of this copy of a segment. Its own copy may have lost its stamp.
    pub(super) fn has_other_timeline(&self, id: SegmentId, copy: &[u8]) -> bool {
        let Some(header) = header_of(id, &self.shape, copy) else { return false };
        let listed = self.newest().and_then(|newest| newest.manifest()?.lineage.timeline(header.epoch));
        let own = self
            .facts
            .segments
            .iter()
            .rev()
            .filter(|fact| fact.known_header().is_some_and(|it| it.epoch == header.epoch));
        let high = self.facts.high.filter(|high| high.epoch == header.epoch).map(|_| self.facts.high_stamp);
        let stamps = high.into_iter().chain(own.map(SegmentFact::stamp)).map(|stamp| stamp.timeline);
        let recorded = listed.map(|timeline| timeline.id).into_iter().chain(stamps).find(|id| *id != UNKNOWN);
        match compare_ids(id_of_segment(copy, &header), recorded.unwrap_or(UNKNOWN)) {
            Comparison::Forked | Comparison::Ahead => true,
            // That does not make the copy usable: the manifest or the chain values must still vouch for what it supplies.
            Comparison::Same | Comparison::Behind | Comparison::Unknown => false,
        }
    }

    /// The last position of its log, if that is known.
    pub(super) fn position(&self) -> Option<Position> {
        self.newest()?.end()
    }

    /// Whether it shows that a record or a segment which the other lacks has been durable. If the other's disk was reverted to an
    /// image, its role still says that every write waited for it, and only this shows otherwise.
    pub(super) fn proves_more_than(&self, other: &Self) -> bool {
        self.newest().into_iter().chain(self.facts.segments.last()).any(|last| {
            let scan = last.scan.as_ref();
            let watermark = last.trailer().map(|trailer| trailer.position).or(scan.map(Scan::mark));
            let is_later = other.newest().is_some_and(|newest| newest.id < last.id);
            // A segment's name is durable before its header is written, and its start before its first batch.
            let lacks_name =
                last.known_header().is_some() && other.facts.segments.iter().all(|fact| fact.id < last.id);
            watermark > other.position() || lacks_name || (is_later && scan.is_some_and(Scan::was_live))
        })
    }

    /// They tell the versions of a rewritten segment apart.
    fn trailers(&self) -> impl Iterator<Item = Option<&Trailer>> {
        self.facts.segments.iter().map(|fact| fact.footer.as_ref().map(|footer| &footer.trailer))
    }

    /// Whether it has the same files and usable spares. Even after a clean close, a power loss may undo a removal.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.files == other.files
            && self.trailers().eq(other.trailers())
            && self.facts.has_snapshots == other.facts.has_snapshots
            && self.facts.preallocated == other.facts.preallocated
    }
}

/// How far a member reaches, or why that is unknown.
pub(super) fn reach(look: &Result<InspectedMember>) -> std::result::Result<Reach, SideFault> {
    match look {
        Ok(look) => look.reach.ok_or(SideFault::Damaged),
        Err(Error::Corrupt { .. } | Error::Damaged { .. }) => Err(SideFault::Damaged),
        Err(e) => Err(SideFault::Failed { cause: e.to_string() }),
    }
}
