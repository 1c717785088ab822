//! [`RawStore`], a store that is open read-only: read entries, list every record and verify every checksum.
//!
//! It takes no lock and neither writes nor repairs anything, so it can run concurrently with a writer. It then sees what
//! had been written when it read the files.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use seawall_format::control::{Group, Groups};
use seawall_format::timeline::Lineage;
use seawall_format::types::{
    Entry, GroupId, Identity, Incarnation, Index, LogId, Position, SegmentId, SnapshotOwner, Term,
};
use serde::Serialize;

use crate::log::SegmentReader;
use crate::log::compression::{Codec, UNDECODABLE};
use crate::metadata::identity::{self, Feature, IdentityFile};
use crate::recovery;
use crate::recovery::facts::{StoreScan, gather};
use crate::snapshot::reader::RawSnapshotReader;
use crate::state::index::{Index as EntryIndex, Location};
use crate::types::error::{Error, Result};
use crate::types::report::RecoveryReport;
use crate::types::status::GroupStatus;
use crate::vfs::{Access, DynVfs};

mod application;
pub(crate) mod contents;
mod history;
mod records;
mod verify;

pub use history::{Membership, MembershipSource};
use records::OpenSegment;
use verify::verify_in;

/// Whether a record is known to be durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Proof {
    /// At or below the durable watermark.
    Durable,
    /// Above the durable watermark. It may have been acknowledged, or the next recovery may discard it.
    Unproven,
    /// Its header survives, but its frame is corrupt.
    Damaged,
}

/// A record as it is stored in a segment. Serialization omits the payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DumpRecord {
    /// Its position in the log.
    pub position: Position,
    /// Its group.
    pub group: GroupId,
    /// The incarnation of the group.
    pub incarnation: Incarnation,
    /// The record type, as one word.
    pub kind: &'static str,
    /// The index and term. Their meaning depends on the record type.
    #[serde(flatten)]
    pub id: LogId,
    /// The segment.
    pub segment: SegmentId,
    /// The offset of its frame in the segment.
    pub offset: u64,
    /// Whether it is known to be durable.
    pub state: Proof,
    /// Whether a segment rewrite moved it here. Its position is then synthetic, and the original may be listed too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub moved: bool,
    /// The payload. Empty if the record is corrupt.
    #[serde(skip)]
    pub data: Arc<[u8]>,
}

/// A corrupt byte range of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Damage {
    /// The file.
    pub file: String,
    /// The start offset.
    pub from: u64,
    /// The end offset, exclusive.
    pub to: u64,
    /// What is corrupt.
    pub what: String,
}

/// The result of [`Store::verify`](crate::Store::verify).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct VerifyReport {
    /// Segment files read.
    pub segments: u64,
    /// Records read.
    pub records: u64,
    /// The total size of their frames.
    pub bytes: u64,
    /// Snapshots read, not counting external ones.
    pub snapshots: u64,
    /// The corruption that was found.
    pub damage: Vec<Damage>,
}

/// The implementation of [`Store`](crate::Store), which documents its methods.
pub(crate) struct RawStore {
    vfs: DynVfs,
    identified: IdentityFile,
    codec: Option<Arc<Codec>>,
    groups: Groups,
    index: EntryIndex,
    sealed: BTreeMap<SegmentId, Arc<SegmentReader>>,
    newest: Arc<SegmentReader>,
    report: RecoveryReport,
    lineage: Lineage,
}

/// How often an inspection is retried when a concurrent writer changes the files.
const ATTEMPTS: u32 = 64;

/// A finding, with the position of the snapshot pointer that it concerns. A concurrent writer replaces snapshots and
/// recycles segments, which can look like corruption, so a finding counts only if two consecutive inspections agree on it.
type Alarm<T> = (T, Option<Position>);

/// Repeats an inspection until it has no finding, or shares one with the previous attempt.
///
/// # Errors
/// Returns an inspection's error if the next attempt fails in the same way, or if the attempts run out.
fn scan_until_stable<T, A: Ord>(
    mut look: impl FnMut() -> Result<T>,
    alarms: impl Fn(&T) -> BTreeSet<Alarm<A>>,
) -> Result<T> {
    let (mut before, mut error) = (BTreeSet::new(), String::new());
    for attempt in 1.. {
        let found = look();
        let (now, text) = match &found {
            Ok(found) => (alarms(found), String::new()),
            Err(e) => (BTreeSet::new(), e.to_string()),
        };
        let sure = match &found {
            Ok(_) => now.is_empty() || !now.is_disjoint(&before),
            Err(Error::Io { source, .. }) if is_moving(source) || is_written(source) => false,
            Err(Error::Corrupt { .. } | Error::Damaged { .. } | Error::Snapshot { .. }) => text == error,
            Err(_) => true,
        };
        if sure || attempt == ATTEMPTS {
            return found;
        }
        (before, error) = (now, text);
    }
    unreachable!("the last attempt always returns")
}

impl RawStore {
    pub(crate) fn open(vfs: &DynVfs) -> Result<(Self, RecoveryReport)> {
        let identified = identify(vfs)?;
        let alarms = |(store, report): &(Self, RecoveryReport)| {
            let lost = report.lost.iter().map(|lost| (format!("{lost:?}"), store.pointer_of(lost.group())));
            // A footer that a writer is still writing looks like one that needs repair.
            lost.chain(report.repaired.iter().map(|repaired| (format!("{repaired:?}"), None))).collect()
        };
        scan_until_stable(|| Self::look(vfs, &identified), alarms)
    }

    /// The position of a group's snapshot pointer.
    fn pointer_of(&self, group: Option<GroupId>) -> Option<Position> {
        self.groups.get(&group?)?.snapshot.map(|(position, _)| position)
    }

    fn look(vfs: &DynVfs, identified: &IdentityFile) -> Result<(Self, RecoveryReport)> {
        let shape = &identified.shape;
        let StoreScan { facts, files, .. } = gather(vfs, shape, identified.checksums())?;
        let verdict = recovery::decide(&facts, shape)?;
        // A concurrent writer may have stored the dictionary, and then compressed entries, since the identity was read.
        let current = identify(vfs)?;
        current.check_dictionary(facts.dictionary_tags())?;
        let mut identified = identified.clone();
        identified.is_replacement |= verdict.is_replacement;
        let lineage = recovery::lineage::recovered(&facts, &verdict).without_segments();
        let mut view = recovery::view(&facts, verdict);
        let misread = &mut view.report.misread;
        let mut lost = recovery::check_snapshots(vfs, shape, &view.groups, facts.has_snapshots, misread)?;
        // A concurrent writer may have changed the bytes between two reads.
        misread.clear();
        recovery::check_suspects(vfs, &facts, shape, &view.groups, &mut lost)?;
        view.report.lost.extend(lost);
        let newest_id = facts.segments[view.newest].id;
        let mut sealed = BTreeMap::new();
        for (fact, cached) in facts.segments.iter().zip(files) {
            let Some(header) = fact.known_header() else { continue };
            let salt = header.place().salt();
            let mut readable = SegmentReader::new(cached, salt, fact.footer.as_ref().map(|f| f.trailer));
            readable.entries = view.tables.remove(&fact.id).unwrap_or_default();
            sealed.insert(fact.id, Arc::new(readable));
        }
        let newest = sealed[&newest_id].clone();
        let (groups, index) = (view.groups, view.index);
        let report = view.report;
        let store = Self {
            vfs: vfs.clone(),
            identified,
            codec: codec_of(current),
            groups,
            index,
            sealed,
            newest,
            report: report.clone(),
            lineage,
        };
        Ok((store, report))
    }

    pub(crate) fn features(&self) -> Vec<Feature> {
        Feature::all_in(self.identified.features)
    }

    pub(crate) fn needs_upgrade(&self) -> bool {
        self.identified.needs_upgrade
    }

    pub(crate) fn identity(&self) -> Identity {
        self.identified.shape.identity
    }

    pub(crate) fn is_replacement(&self) -> bool {
        self.identified.is_replacement
    }

    pub(crate) fn sizes(&self) -> (u32, u64) {
        (self.identified.shape.unit, self.identified.shape.size)
    }

    pub(crate) fn report(&self) -> &RecoveryReport {
        &self.report
    }

    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.groups.keys().copied().collect()
    }

    fn known(&self, group: GroupId) -> Result<&Group> {
        self.groups.get(&group).ok_or(Error::UnknownGroup { group })
    }

    pub(crate) fn group(&self, group: GroupId) -> Result<GroupStatus> {
        let g = self.known(group)?;
        Ok(GroupStatus {
            incarnation: g.incarnation,
            first: g.first(),
            last: g.last,
            purged: g.purged,
            vote: g.vote.as_ref().map(|(_, v)| v.clone()),
            commit: g.commit,
            snapshot: g.snapshot.map(|(_, p)| p),
            durable_last: g.last.index,
            recovering: self.identified.is_replacement && g.vote.is_none(),
            lost: self.report.lost.iter().filter(|lost| lost.group() == Some(group)).cloned().collect(),
        })
    }

    pub(crate) fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    pub(crate) fn stale_groups(&self) -> Vec<GroupId> {
        crate::state::generation::stale_groups(self.groups.iter().map(|(id, group)| (*id, group)))
    }

    fn locate(&self, group: GroupId, index: Index) -> Result<Location> {
        let g = self.known(group)?;
        if index < g.first() {
            return Err(Error::Compacted { group, index, first: g.first() });
        }
        if index > g.last.index {
            return Err(Error::PastEnd { group, index, last: g.last.index });
        }
        self.index.locate(group, index).ok_or_else(Error::entry_in_no_segment)
    }

    pub(crate) fn read(&self, group: GroupId, range: Range<Index>, max_bytes: u64) -> Result<Vec<Entry>> {
        self.or_anew(|store| store.read_here(self, group, range.clone(), max_bytes))
    }

    /// Runs `call`. If it finds corruption or an I/O error, reopens the store and repeats it until two attempts agree.
    fn or_anew<T>(&self, call: impl Fn(&Self) -> Result<T>) -> Result<T> {
        let is_sure =
            |e: &Error| !matches!(e, Error::Damaged { .. } | Error::Snapshot { .. } | Error::Io { .. });
        match call(self) {
            Err(e) if !is_sure(&e) => {}
            sure => return sure,
        }
        scan_until_stable(
            || call(&Self::look(&self.vfs, &self.identified)?.0),
            |_| BTreeSet::<Alarm<()>>::new(),
        )
    }

    /// Reads the entries of `opened`, which is this view of the store or an earlier one.
    fn read_here(
        &self,
        opened: &Self,
        group: GroupId,
        range: Range<Index>,
        max_bytes: u64,
    ) -> Result<Vec<Entry>> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0_u64;
        for index in range.start.0..range.end.0 {
            let location = self.locate(group, Index(index))?;
            // A caller that reads in pages would continue one leader's entries with those of the next.
            if !std::ptr::eq(self, opened) && opened.locate(group, Index(index))?.name() != location.name() {
                return Err(Error::LogChanged { group, index: Index(index) });
            }
            let reader = match &location {
                Location::Sealed(_, segment, _) => &self.sealed[segment],
                Location::Active(..) => &self.newest,
            };
            let mut entry = reader.read(&location)?;
            if let Some(codec) = &self.codec {
                let undecodable =
                    || Error::Damaged { file: reader.path.clone(), offset: 0, what: UNDECODABLE };
                entry.data = codec.decode(entry.data).ok_or_else(undecodable)?;
            }
            bytes = bytes.saturating_add(entry.cost());
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    pub(crate) fn term(&self, group: GroupId, index: Index) -> Result<Term> {
        let g = self.known(group)?;
        if index == g.purged.index {
            return Ok(g.purged.term);
        }
        Ok(self.locate(group, index)?.name().id.term)
    }

    pub(crate) fn snapshot_reader(&self, group: GroupId) -> Result<RawSnapshotReader> {
        self.or_anew(|store| store.snapshot_here(group))
    }

    fn snapshot_here(&self, group: GroupId) -> Result<RawSnapshotReader> {
        let pointer = self.known(group)?.snapshot.map(|(_, p)| p).filter(|p| p.owner == SnapshotOwner::Owned);
        let pointer = pointer.ok_or(Error::NoSnapshot { group })?;
        let reader = RawSnapshotReader::open(&self.vfs, &self.identified.shape.identity, pointer.digest);
        reader.map_err(Error::from)
    }

    pub(crate) fn records(&self) -> Result<RawRecords> {
        RawRecords::new(&self.vfs, &self.identified, Some(self))
    }

    pub(crate) fn verify(&self) -> Result<VerifyReport> {
        let mut first = true;
        let look = || {
            let again = if first { None } else { Some(Self::look(&self.vfs, &self.identified)?.0.groups) };
            first = false;
            verify_in(&self.vfs, &self.identified.shape, again.as_ref().unwrap_or(&self.groups))
        };
        let (report, _) = scan_until_stable(look, |(_, alarms)| alarms.clone())?;
        Ok(report)
    }
}

fn is_moving(e: &std::io::Error) -> bool {
    matches!(e.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::UnexpectedEof)
}

/// Whether the bytes changed on every read, because a writer is active.
fn is_written(e: &std::io::Error) -> bool {
    e.kind() == std::io::ErrorKind::ResourceBusy
}

pub(crate) fn identify(vfs: &DynVfs) -> Result<IdentityFile> {
    let file = match vfs.open(identity::NAME, Access::Read) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Err(identity::missing(vfs)),
        other => other.map_err(Error::io("open", identity::NAME))?,
    };
    identity::read(&file).map_err(|e| identity::beside_segments(vfs, e))
}

fn codec_of(identified: IdentityFile) -> Option<Arc<Codec>> {
    identified.dictionary.map(|dictionary| Codec::new(dictionary).into())
}

/// The iterator of [`Store::records`](crate::Store::records).
pub(crate) struct RawRecords {
    vfs: DynVfs,
    identified: IdentityFile,
    codec: Option<Arc<Codec>>,
    /// The remaining segments, in reverse order.
    segments: Vec<SegmentId>,
    current: Option<OpenSegment>,
    ready: VecDeque<DumpRecord>,
    /// The durable watermark, and the segment in which the log ended, when the store was opened.
    watermark: Position,
    newest: Option<SegmentId>,
    /// Whether the open found a loss. Otherwise a crash explains a segment without data.
    has_loss: bool,
    /// The highest position that has been listed.
    last: Position,
}
