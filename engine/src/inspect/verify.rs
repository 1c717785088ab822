//! Verifies all files of a store, and reports the corruption that a crash cannot explain.
//!
//! Entries are checked both in their frames and as a read finds them: through the entry table, and decompressed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use seawall_format::control::Groups;
use seawall_format::envelope::MARKER_LEN;
use seawall_format::frame::Frame;
use seawall_format::record::Name;
use seawall_format::segment::{EntryRef, Header, file_name};
use seawall_format::snapshot::FileName;
use seawall_format::types::Shape;

use super::contents::{self, GAP, NO_DATA, Part};
use super::{Alarm, Damage, VerifyReport, codec_of, identify, is_moving};
use crate::log::compression::{Codec, apparent_marker};
use crate::log::footer;
use crate::log::window::Window;
use crate::metadata::audit_log;
use crate::metadata::identity;
use crate::recovery::facts::{SegmentFact, StoreScan, gather};
use crate::recovery::scan::{holds, is_stand_in, places};
use crate::recovery::{self, Repairable, Verdict, owned};
use crate::snapshot::reader::{RawSnapshotReader, SnapshotVerifier};
use crate::snapshot::{DIR as SNAPSHOTS, SnapshotFault};
use crate::types::error::{Error, Result};
use crate::vfs::{Access, DynFile, DynVfs, File, read_checked};

/// This many apparent envelopes in a row with one marker are no coincidence.
const ENVELOPES: u32 = 3;

/// A verification report and its set of findings.
type Verified = (VerifyReport, BTreeSet<Alarm<(String, u64, String)>>);

/// Verifies all files once, including the snapshots of `groups`.
pub(super) fn verify_in(vfs: &DynVfs, shape: &Shape, groups: &Groups) -> Result<Verified> {
    let mut out = VerifyReport::default();
    let file = vfs.open(identity::NAME, Access::Read).map_err(Error::io("open", identity::NAME))?;
    let identified = identity::read(&file)?;
    if identified.mend.is_some() {
        let what = "a copy of the identity is damaged".into();
        out.damage.push(Damage { file: identity::NAME.into(), from: 0, to: identity::FILE_LEN as u64, what });
    }
    let look = gather(vfs, shape, identified.checksums())?;
    let facts = &look.facts;
    let (decided, refusal) = match recovery::decide(facts, shape) {
        Ok(verdict) => (Some(verdict), None),
        Err(e) => (None, Some(e)),
    };
    if let Some(what) = facts.evidence.fault(facts.audit_log_reached()) {
        let what = what.into();
        out.damage.push(Damage { file: audit_log::NAME.into(), from: 0, to: audit_log::FILE_LEN, what });
    }
    match vfs.list(SNAPSHOTS) {
        Err(e) if !facts.has_snapshots || is_moving(&e) => {}
        Err(e) if is_wrong_type(e.kind()) => {
            out.damage.push(Damage { file: SNAPSHOTS.into(), from: 0, to: 0, what: e.to_string() });
        }
        listed => drop(listed.map_err(Error::io("list", SNAPSHOTS))?),
    }
    out.segments = facts.segments.len() as u64;
    let lost = decided.as_ref().and_then(|verdict| verdict.report.lost.first());
    let (verdict, codec) = (decided.as_ref().filter(|_| lost.is_none()), codec_of(identify(vfs)?));
    SegmentVerifier { look: &look, shape, verdict, codec, unknown_marker: Default::default() }
        .verify_all(&mut out)?;
    if let Some(refusal) = refusal.filter(|_| out.damage.is_empty()) {
        return Err(refusal);
    }
    // A missing or outdated file has no corrupt bytes.
    if let Some(lost) = lost.filter(|_| out.damage.is_empty()) {
        let homes = decided.iter().flat_map(|verdict| verdict.placeholders.keys());
        let mut absent =
            homes.filter(|id| look.facts.segments.binary_search_by_key(*id, |fact| fact.id).is_err());
        let cause = match (absent.next().map(|id| file_name(*id)), absent.next_back()) {
            (Some(first), Some(last)) => {
                format!("; segments from {first} to {} are missing", file_name(*last))
            }
            (Some(only), None) => format!("; {only} is missing"),
            (None, _) => String::new(),
        };
        out.damage.push(Damage {
            file: ".".into(),
            from: 0,
            to: 0,
            what: format!("the store has lost {lost}{cause}"),
        });
    }
    verify_snapshots(vfs, shape, groups, out)
}

/// Completes a report with the snapshots of `groups`.
fn verify_snapshots(vfs: &DynVfs, shape: &Shape, groups: &Groups, mut out: VerifyReport) -> Result<Verified> {
    let alarm = |damage: &Damage, at| ((damage.file.clone(), damage.from, damage.what.clone()), at);
    let mut alarms: BTreeSet<_> = out.damage.iter().map(|damage| alarm(damage, None)).collect();
    // Read and report a snapshot only once, even if two pointers refer to it.
    let (mut seen, mut known, mut files) = (SnapshotVerifier::default(), BTreeMap::new(), BTreeSet::new());
    let mut incarnations = BTreeMap::new();
    for (group, digest, _) in owned(groups.iter().map(|(id, g)| (*id, g))) {
        out.snapshots += 1;
        let pointer = groups[&group].snapshot.map(|(position, _)| position);
        let incarnation = match incarnations.get(&digest) {
            Some(known) => *known,
            None => match RawSnapshotReader::open(vfs, &shape.identity, digest) {
                Ok(reader) => Some(reader.incarnation()),
                Err(fault) => check_is_damage(&fault).map(|()| None)?,
            },
        };
        incarnations.insert(digest, incarnation);
        if let Some(found) = incarnation.filter(|found| *found != groups[&group].incarnation) {
            let what = format!(
                "the snapshot of group {group} belongs to incarnation {} of it, which was removed",
                found.0
            );
            let damage = whole_file(vfs, &FileName::Manifest(digest).path(), what);
            alarms.insert(alarm(&damage, pointer));
            out.damage.push(damage);
        }
        if let Some(first) = known.get(&digest) {
            alarms.extend(Option::as_ref(first).map(|damage| alarm(damage, pointer)));
            continue;
        }
        let mut first = None;
        for fault in seen.verify(vfs, &shape.identity, digest) {
            check_is_damage(&fault)?;
            let damage = whole_file(vfs, fault.file(), fault.to_string());
            alarms.insert(alarm(&damage, pointer));
            first.get_or_insert_with(|| damage.clone());
            if files.insert(damage.file.clone()) {
                out.damage.push(damage);
            }
        }
        known.insert(digest, first);
    }
    Ok((out, alarms))
}

/// Whether an error is that of a path with the wrong file type; see [`Unusual`](crate::vfs::Unusual).
fn is_wrong_type(kind: io::ErrorKind) -> bool {
    matches!(kind, io::ErrorKind::InvalidData | io::ErrorKind::IsADirectory | io::ErrorKind::NotADirectory)
}

/// Fails for a fault that says nothing about the file's contents: a failed call, or a newer format.
fn check_is_damage(fault: &SnapshotFault) -> Result<()> {
    match fault {
        SnapshotFault::Unreadable { kind, .. } if !is_wrong_type(*kind) => Err(fault.clone().into()),
        _ => recovery::unknown_format(fault).map_or(Ok(()), Err),
    }
}

/// Reports a whole file as corrupt. The range is empty if the file is missing.
fn whole_file(vfs: &DynVfs, file: &str, what: String) -> Damage {
    let len = vfs.open(file, Access::Read).and_then(|file| file.len()).unwrap_or(0);
    Damage { file: file.to_owned(), from: 0, to: len, what }
}

/// The corrupt ranges of one segment.
type Findings = Vec<(Range<u64>, String)>;

struct SegmentVerifier<'a> {
    look: &'a StoreScan,
    shape: &'a Shape,
    /// Without a clean verdict from recovery, no damage can be attributed to a crash.
    verdict: Option<&'a Verdict>,
    codec: Option<Arc<Codec>>,
    /// The marker of the last entries that look compressed although no dictionary matches, and their number.
    unknown_marker: ([u8; MARKER_LEN], u32),
}

impl SegmentVerifier<'_> {
    fn verify_all(mut self, out: &mut VerifyReport) -> Result<()> {
        let segments = &self.look.facts.segments;
        let count = self.verdict.map_or(segments.len(), |verdict| verdict.newest + 1);
        for (at, fact) in segments.iter().enumerate().take(count) {
            if fact.has_only_placeholders()
                && self.verdict.is_some_and(|verdict| verdict.ignored.contains(&at))
            {
                continue;
            }
            for (bytes, what) in self.verify(at, count - 1, out)? {
                out.damage.push(Damage { file: file_name(fact.id), from: bytes.start, to: bytes.end, what });
            }
        }
        // Release ea81978 wrote no dictionary tags, so only the entries show that its identity file is outdated.
        if self.unknown_marker.1 >= ENVELOPES {
            out.damage.push(whole_file(
                &self.look.cache.vfs,
                identity::NAME,
                identity::LACKS_DICTIONARY.into(),
            ));
        }
        Ok(())
    }

    fn verify(&mut self, at: usize, newest: usize, out: &mut VerifyReport) -> Result<Findings> {
        let (facts, file, mut found) = (&self.look.facts, self.look.file(at)?, Findings::new());
        let fact = &facts.segments[at];
        if fact.is_overlong(self.shape) {
            found.push((fact.most(self.shape)..fact.len, "the file is longer than a segment".into()));
        }
        let trailer = fact.footer.as_ref().map(|footer| footer.trailer);
        let (shape, mut suspects) = (self.shape, BTreeSet::new());
        let mut decode =
            |at: EntryRef, stored: &[u8]| suspects.extend((!self.decodes(stored)).then_some(at.offset));
        let scan = match trailer {
            Some(trailer) => fact.visit(&*file, shape, trailer.position, Some(&mut decode))?,
            None => fact.scan.clone(),
        };
        let Some(scan) = scan else {
            found
                .extend((self.verdict.is_none() || trailer.is_some()).then(|| (0..fact.len, NO_DATA.into())));
            return Ok(found);
        };
        // Destroyed headers are reported below, as gaps.
        let is_gap = |part: &Repairable| matches!(part, Repairable::FlippedBit | Repairable::RecordHeaders);
        for (range, part) in recovery::repairable_ranges(facts, at, newest, &scan)
            .into_iter()
            .filter(|(_, part)| !is_gap(part))
        {
            found.push((range, format!("damaged, but repairable: {}", part.what())));
        }
        let next = facts.segments.get(at + 1).filter(|_| at < newest).and_then(SegmentFact::known_header);
        // The cut of a rewritten segment is synthetic.
        let proven =
            recovery::proven(fact, &scan, next.filter(|next| trailer.is_none() || !next.is_merged()));
        for hollow in scan.corrupt_frames.iter().filter(|hollow| hollow.corrupt_payloads.is_empty()) {
            let header = &scan.frames[hollow.frame].header;
            let bytes = header.offset.into()..u64::from(header.offset + header.frame_len);
            found.extend((header.last() <= proven).then(|| (bytes, "a batch's padding is not zero".into())));
        }
        let has_stand_ins = scan.frames.iter().any(is_stand_in);
        let was_in_service = trailer.is_some() || scan.was_live() || has_stand_ins || self.verdict.is_none();
        let (header, stop, is_cut_short) = (scan.header, u64::from(scan.offset), scan.position < proven);
        suspects.extend(
            scan.corrupt_frames.iter().flat_map(|hollow| &hollow.corrupt_payloads).map(|(_, at)| at.offset),
        );
        let is_verified =
            |at: &EntryRef| trailer.is_some() && at.end() <= stop && !suspects.contains(&at.offset);
        let (before, mut frames) = (found.len(), Vec::new());
        for part in contents::parts(scan, proven, trailer.map_or(fact.len, |trailer| trailer.cut.into())) {
            match part {
                Part::Gap(bytes) if was_in_service => found.push((bytes, GAP.into())),
                Part::Frame(frame) => {
                    out.records += u64::from(frame.header.records);
                    out.bytes += u64::from(frame.header.frame_len);
                    frames.extend(
                        (frame.header.last() <= proven || (at == newest && trailer.is_none()))
                            .then_some(frame),
                    );
                }
                _ => {}
            }
        }
        self.verify_payloads(&file, fact, &header, &frames, is_verified, &mut found)
            .map_err(Error::io("read", file_name(fact.id)))?;
        if is_cut_short && was_in_service && found.len() == before {
            found.push((
                stop..stop + u64::from(header.unit),
                "the state header or the chain of frames is damaged".into(),
            ));
        }
        if let (Some(trailer), Some(what)) = (trailer, fact.footer_fault(&*file)?) {
            found.push((trailer.footer.into()..fact.len, what.into()));
        }
        Ok(found)
    }

    /// Verifies the records that the scan has not, and any entry that the entry table has in another place than the frames.
    fn verify_payloads(
        &mut self,
        file: &DynFile,
        fact: &SegmentFact,
        header: &Header,
        frames: &[Frame],
        is_verified: impl Fn(&EntryRef) -> bool,
        found: &mut Findings,
    ) -> io::Result<()> {
        let (place, mut table) = (header.place(), None);
        if let Some(trailer) = fact.footer.as_ref().map(|footer| &footer.trailer) {
            let ([part, ..], read) = (trailer.parts(), || footer::read_table(file, trailer, &place));
            table = read_checked(file, part, &mut Vec::new(), Option::is_some, read)?;
        }
        let reported: Vec<_> = found.iter().map(|(bytes, _)| bytes.clone()).collect();
        let mut in_frames = frames.iter().flat_map(places).peekable();
        let is_elsewhere = |entry: &(Name, EntryRef)| {
            while in_frames
                .next_if(|other| other != entry && other.1.end() <= entry.1.offset.into())
                .is_some()
            {}
            in_frames.peek() != Some(entry)
                && !reported.iter().any(|bytes| bytes.contains(&entry.1.offset.into()))
        };
        let listed = fact.footer.iter().zip(&table).flat_map(|(footer, table)| footer.entries(table));
        let (mut window, salt) = (Window::new(file)?.accepting(fact.checksums), place.salt());
        for (name, at) in frames
            .iter()
            .flat_map(places)
            .filter(|(_, at)| !is_verified(at))
            .chain(listed.filter(is_elsewhere))
        {
            let is_entry = name.kind.is_entry();
            if holds(&mut window, &name, at, salt)?
                && (!is_entry || self.decodes(window.get(at.offset.into(), at.len as usize)?))
            {
                continue;
            }
            let what = if is_entry {
                format!("entry {}", name.id)
            } else {
                format!("a {} record", name.kind_name())
            };
            found.push((at.offset.into()..at.end(), format!("{what} of group {} is damaged", name.group)));
        }
        Ok(())
    }

    fn decodes(&mut self, stored: &[u8]) -> bool {
        if let Some(codec) = self.codec.as_ref().filter(|codec| codec.marks(stored)) {
            return codec.open(stored, &mut Vec::new()).is_some();
        }
        let (last, count) = self.unknown_marker;
        if count < ENVELOPES
            && let Some(marker) = apparent_marker(stored)
        {
            self.unknown_marker = (marker, if marker == last { count + 1 } else { 1 });
        }
        true
    }
}
