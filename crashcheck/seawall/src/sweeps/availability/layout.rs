//! Where everything is in an intact store, and so what a given damage destroys. Uses none of the engine's recovery.

use std::collections::BTreeSet;
use std::ops::Range;

use seawall::vfs::mem::Image;
use seawall::{GroupId, Index, Position};
use seawall_format::frame::{self, FrameKind};
use seawall_format::mend;
use seawall_format::record::{Kind, Name};
use seawall_format::segment::{EntryRef, Trailer};

use super::{Damage, Ending, Fault, SECTOR, Writer};

/// One copy of a frame.
struct Copy {
    header: frame::Header,
    /// Its header and record indexes.
    head: Range<u64>,
    records: Vec<(Name, Range<u64>)>,
    /// The first position whose record header it repeats.
    repeats_from: u64,
}

impl Copy {
    fn bytes(&self) -> Range<u64> {
        self.head.start..self.head.start + u64::from(self.header.frame_len)
    }
}

struct Segment {
    file: String,
    /// Each frame with its duplicate, if it has one.
    frames: Vec<Vec<Copy>>,
    footer: Option<Range<u64>>,
}

pub(super) struct Layout {
    pub(super) newest: String,
    segments: Vec<Segment>,
    /// Whether every frame is small enough to be repeated by all frames within reach.
    has_history: bool,
    ending: Ending,
}

/// The most that a damage may cost.
#[derive(Debug, Default)]
pub(super) struct Cost {
    pub entries: BTreeSet<(GroupId, Index)>,
    pub snapshots: bool,
    /// The groups that have lost both copies of a vote.
    pub votes: BTreeSet<GroupId>,
    /// Records of the newest segment cannot be identified.
    pub unidentified: bool,
    /// Something is lost that no catch-up replaces.
    pub needs_salvage: bool,
}

impl Segment {
    fn parse(file: &str, bytes: &[u8]) -> Option<Self> {
        let place = mend::claimed_place(bytes)?;
        let mut frames = Vec::<Vec<Copy>>::new();
        for header in
            mend::frames(bytes, place.unit).into_iter().filter_map(|at| mend::believed(bytes, at, &place))
        {
            let read =
                frame::open(&bytes[header.offset as usize..], &header, place.salt()).expect("it is intact");
            let names = read.items.iter().flat_map(|item| (0..item.count).map(|n| item.name.at(n)));
            let sizes: Vec<_> = read.items.iter().flat_map(|item| item.sizes.clone()).collect();
            let places =
                EntryRef::following(&sizes, read.payload_offset).map(|at| at.offset.into()..at.end());
            let copy = Copy {
                header,
                head: header.offset.into()..read.payload_offset.into(),
                records: names.zip(places).collect(),
                repeats_from: header.first.0
                    - read.echo.iter().map(|item| u64::from(item.count)).sum::<u64>(),
            };
            match frames.last_mut().filter(|_| header.is_twin) {
                Some(original) => original.push(copy),
                None => frames.push(vec![copy]),
            }
        }
        let trailer = bytes.last_chunk().and_then(|raw| Trailer::decode(raw, &place, bytes.len() as u64));
        Some(Self {
            file: file.into(),
            frames,
            footer: trailer.map(|it| it.footer.into()..bytes.len() as u64),
        })
    }
}

impl Layout {
    pub(super) fn of(image: &Image, writer: Writer, ending: Ending) -> Self {
        let files = image.files.iter().filter(|(file, _)| file.ends_with(".seg"));
        let segments: Vec<_> =
            files.filter_map(|(file, content)| Segment::parse(file, &content.to_bytes())).collect();
        let newest = segments.last().expect("a store has a segment").file.clone();
        Self { newest, segments, has_history: matches!(writer, Writer::Full | Writer::Plain), ending }
    }

    /// `proven` is the highest watermark that survives, and `file_len` the length of the damaged file.
    pub(super) fn cost(&self, damage: &Damage, proven: Position, file_len: u64) -> Cost {
        let is_whole_file = damage.bytes == (0..file_len);
        let snapshots = damage.file.starts_with("snapshots/");
        // Nothing shows that the disk is online, or both copies of the identity are gone.
        let needs_salvage =
            is_whole_file && !snapshots && (damage.fault == Fault::Unreadable || damage.file == "IDENTITY");
        let mut cost = Cost { snapshots, needs_salvage, ..Cost::default() };
        if let Some(segment) = self.segments.iter().find(|segment| segment.file == damage.file) {
            self.add_segment(segment, damage, proven, &mut cost);
        }
        cost
    }

    fn add_segment(&self, segment: &Segment, damage: &Damage, proven: Position, cost: &mut Cost) {
        let (hits, is_newest) =
            (|bytes: &Range<u64>| damage.hits(&segment.file, bytes), segment.file == self.newest);
        // A segment with its header and footer does not need its frames' headers, and one flipped bit destroys none.
        let is_scanned = segment.footer.as_ref().is_none_or(|footer| hits(footer) || hits(&(0..1)));
        let is_destroyed =
            |copy: &Copy| is_scanned && hits(&copy.head) && !matches!(damage.fault, Fault::Bit(_));
        let survivors: Vec<_> = segment.frames.iter().flatten().filter(|copy| !hits(&copy.head)).collect();
        for copies in &segment.frames {
            let header = copies[0].header;
            if header.kind == FrameKind::Checkpoint {
                cost.needs_salvage |= copies.iter().all(is_destroyed);
                continue;
            }
            // If a control record's payload is corrupt in all copies, the whole frame is unusable.
            let lacks_control =
                |copy: &Copy| copy.records.iter().any(|(name, at)| !name.kind.is_entry() && hits(at));
            let is_unusable = |copy: &Copy| is_destroyed(copy) || (is_scanned && lacks_control(copy));
            for (n, (name, _)) in copies[0].records.iter().enumerate() {
                if !copies.iter().all(|copy| is_unusable(copy) || hits(&copy.records[n].1)) {
                    continue;
                }
                match name.kind {
                    Kind::Command | Kind::Membership => _ = cost.entries.insert((name.group, name.id.index)),
                    // A record that needs its payload has two copies, so the loss of an only one is no excuse.
                    _ if !is_newest || !is_scanned || copies.len() == 1 => {}
                    Kind::Vote if name.is_vote() => _ = cost.votes.insert(name.group),
                    Kind::Vote | Kind::Snapshot | Kind::Install => cost.needs_salvage = true,
                    _ => {}
                }
            }
            let mut later = survivors.iter().filter(|copy| copy.header.first > header.first);
            let is_in_high_water = self.has_history && is_newest && self.ending != Ending::Crashed;
            let is_repeated =
                is_in_high_water || later.any(|copy| self.has_history || copy.repeats_from <= header.first.0);
            if copies.iter().all(is_destroyed) && !is_repeated && header.first <= proven {
                *(if is_newest { &mut cost.unidentified } else { &mut cost.needs_salvage }) = true;
            }
        }
        // A read error where the log ends is no torn write, and may hide a frame.
        let ends = segment
            .frames
            .iter()
            .flatten()
            .filter(|copy| copy.header.last() <= proven)
            .map(|copy| copy.bytes().end);
        let all_end = segment.frames.iter().flatten().map(|copy| copy.bytes().end).max().unwrap_or(0);
        // If the last frames are destroyed, nothing shows where they ended. Their records may have fitted one sector.
        let intact_end = survivors.iter().map(|copy| copy.bytes().end).max().unwrap_or(0);
        let tail = ends.max().unwrap_or(0).min(intact_end + SECTOR)..all_end.next_multiple_of(SECTOR) + 1;
        cost.unidentified |= is_newest && is_scanned && damage.fault == Fault::Unreadable && hits(&tail);
    }
}
