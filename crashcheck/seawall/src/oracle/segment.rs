//! Lists the parts of one segment file that pass their checksums, wherever they are.

use std::collections::BTreeMap;

use seawall::{Entry, GroupId, Index, Position};
use seawall_format::checksum::{crc, seed};
use seawall_format::control::StateHeader;
use seawall_format::envelope::DictionaryTag;
use seawall_format::frame::{self, FrameKind, Place};
use seawall_format::layout::Field;
use seawall_format::legacy::Checksums;
use seawall_format::log_manifest::LogManifest;
use seawall_format::mend;
use seawall_format::merged::RECOVERED_TO;
use seawall_format::record::{Item, Name};
use seawall_format::segment::{EntryRef, Header, Run, Trailer};
use seawall_format::state::Checkpoint;
use seawall_format::types::SegmentId;

/// The offset of the fields of a segment header, after its magic number, version and length.
const HEADER_FIELDS: usize = 16;
const CHECKSUMS: Checksums = Checksums::CurrentOrLegacy;

/// A record whose header survives.
#[derive(Debug)]
pub(super) struct Record {
    pub name: Name,
    /// The stored payload, if a copy of it is intact in a frame whose control records are too.
    pub payload: Option<Vec<u8>>,
}

/// What is intact in a segment file.
#[derive(Debug, Default)]
pub(super) struct Remains {
    pub id: SegmentId,
    pub header: Option<Header>,
    /// The position before the first record, if a copy of the state header is intact.
    pub start: Option<Position>,
    /// The last position that a recovery copied into it, according to that state header.
    pub recovered_to: Position,
    /// The log manifest in that state header, unless it has none or is split into parts.
    pub manifest: Option<LogManifest>,
    /// The first and last position of each frame that has an entirely intact copy.
    pub frames: BTreeMap<u64, u64>,
    /// The chain value before each position at which a frame starts or ends.
    chains: BTreeMap<u64, u64>,
    /// Whether two adjacent frames disagree on the chain value between them, and so belong to different pasts.
    pub is_mixed: bool,
    /// Whether a frame refers to a compression dictionary.
    pub needs_dictionary: bool,
    /// By position.
    pub records: BTreeMap<u64, Record>,
    /// Whether an entry among them has no intact payload.
    pub has_corrupt_entry: bool,
    /// The position of the last record of each entry.
    entries: BTreeMap<(GroupId, Index), u64>,
    pub trailer: Option<Trailer>,
    /// The run table, if it and the trailer are intact.
    pub runs: Option<Vec<Run>>,
    /// The intact payloads that only an intact entry table locates.
    pub frameless: BTreeMap<(GroupId, Index), Vec<u8>>,
    /// Whether the footer holds the state, intact.
    pub has_final_state: bool,
    /// The highest position that the file proves to have been durable.
    pub watermark: Position,
    /// The highest watermark in a frame that has lost the record headers which it repeated.
    pub bare_watermark: Position,
}

impl Remains {
    pub(super) fn of(bytes: &[u8], segment: SegmentId, store: [u8; 16], unit: u32) -> Self {
        let header = header_of(bytes, store).filter(|header| header.segment == segment);
        let offsets = mend::frames(bytes, unit);
        let place_of_frame = |at: &usize| {
            let place = Place { store, segment, epoch: frame::claimed_epoch(&bytes[*at..])?, unit };
            mend::believed(bytes, *at, &place).map(|_| place)
        };
        let mut remains = Self {
            id: segment,
            header,
            watermark: header.map(|it| it.cut).unwrap_or_default(),
            ..Self::default()
        };
        let place = header.map(|header| header.place()).or_else(|| offsets.iter().find_map(place_of_frame));
        let Some(place) = place else { return remains };
        for frame in offsets.iter().filter_map(|at| mend::believed(bytes, *at, &place)) {
            remains.add_frame(bytes, &frame, place.salt());
        }
        let entries = remains.records.iter().filter(|(_, record)| record.name.kind.is_entry());
        remains.entries =
            entries.map(|(at, record)| ((record.name.group, record.name.id.index), *at)).collect();
        remains.has_corrupt_entry = remains.entries.values().any(|at| remains.records[at].payload.is_none());
        remains.add_footer(bytes, &place);
        remains
    }

    fn add_frame(&mut self, bytes: &[u8], header: &frame::Header, salt: u64) {
        self.watermark = self.watermark.max(header.mark);
        self.needs_dictionary |=
            frame::dictionary_tag(&bytes[header.offset as usize..]) != DictionaryTag::NONE;
        let frame = match frame::open_with(&bytes[header.offset as usize..], header, salt, CHECKSUMS) {
            Ok(frame) if header.kind == FrameKind::Checkpoint => {
                let payload = &bytes[frame.payload_offset as usize..][..header.payload_len as usize];
                // The parts of a large state follow in frames of the same kind.
                if let Some((state, _)) = StateHeader::decode(payload).filter(|_| self.start.is_none()) {
                    let fields = Checkpoint::around(state.previous, state.recovered_to, &[]).len();
                    self.manifest = LogManifest::of_state(&payload[fields..]);
                    self.recovered_to = state.recovered_to;
                }
                self.start = Some(header.mark);
                return;
            }
            Ok(frame) => {
                self.frames.insert(header.first.0, header.last().0);
                frame
            }
            Err(frame::BadFrame { hollow: Some(frame), .. }) => *frame,
            Err(bad) => {
                self.bare_watermark = self.bare_watermark.max(header.mark);
                return self.add_names(header.first.0, &bad.items);
            }
        };
        for (position, chain) in [(header.first, header.chain), (header.last().next(), header.chain_after())]
        {
            self.is_mixed |= *self.chains.entry(position.0).or_insert(chain) != chain;
        }
        self.add_names(header.first.0 - names(&frame.echo).count() as u64, &frame.echo);
        self.add_names(header.first.0, &frame.items);
        let sizes: Vec<_> = frame.items.iter().flat_map(|item| item.sizes.iter().copied()).collect();
        let places = EntryRef::following(&sizes, frame.payload_offset);
        for ((_, record), at) in self.records.range_mut(header.first.0..).zip(places) {
            let payload = &bytes[at.offset as usize..at.end() as usize];
            if CHECKSUMS.verify(&record.name, salt, payload, at.crc) {
                record.payload = Some(payload.to_vec());
            }
        }
    }

    fn add_names(&mut self, first: u64, items: &[Item]) {
        for (position, name) in (first..).zip(names(items)) {
            self.records.entry(position).or_insert(Record { name, payload: None });
        }
    }

    fn add_footer(&mut self, bytes: &[u8], place: &Place) {
        self.trailer = bytes.last_chunk().and_then(|raw| Trailer::decode(raw, place, bytes.len() as u64));
        let Some(trailer) = self.trailer else { return };
        let [table, runs, state] = trailer.parts().map(|part| &bytes[part.start as usize..part.end as usize]);
        let holds = |part, sum| crc(seed(place.salt()), part) == sum;
        if holds(runs, trailer.runs_crc) {
            self.watermark = self.watermark.max(trailer.position);
            self.runs = runs.as_chunks().0.iter().map(|row| Run::decode(row, trailer.entries)).collect();
            self.needs_dictionary |=
                runs.as_chunks().0.iter().any(|row| Run::dictionary_tag(row) != DictionaryTag::NONE);
            self.has_final_state = !state.is_empty() && holds(state, trailer.state_crc);
        }
        let runs = self.runs.iter().flatten().filter(|_| holds(table, trailer.table_crc));
        for (name, row) in runs.flat_map(|run| (0..run.count).map(|n| (run.name.at(n), run.start + n))) {
            let key = (name.group, name.id.index);
            if self
                .entries
                .get(&key)
                .is_some_and(|at| self.records[at].name == name && self.records[at].payload.is_some())
            {
                continue;
            }
            let at = EntryRef::decode(&table.as_chunks().0[row as usize]);
            let payload = bytes.get(at.offset as usize..at.end() as usize);
            let intact = payload.filter(|payload| CHECKSUMS.verify(&name, place.salt(), payload, at.crc));
            self.frameless.extend(intact.map(|payload| (key, payload.to_vec())));
        }
    }

    /// Whether a segment rewrite made it, so that it has only entries.
    pub(super) fn is_rewritten(&self) -> bool {
        self.header.map_or(self.recovered_to == RECOVERED_TO, |header| header.is_merged())
    }

    /// Whether the footer or, without one, a record up to `end` identifies the entry.
    pub(super) fn lists(&self, group: GroupId, entry: &Entry, end: Position) -> bool {
        let covers =
            |run: &Run| is_by_leader_of(&run.name, group, entry) && run.number(entry.id.index).is_some();
        match &self.runs {
            Some(runs) => runs.iter().any(covers),
            None => self.record_of(group, entry).is_some_and(|(position, _)| position <= end.0),
        }
    }

    pub(super) fn record_of(&self, group: GroupId, entry: &Entry) -> Option<(u64, &Record)> {
        let position = *self.entries.get(&(group, entry.id.index))?;
        let record = &self.records[&position];
        is_by_leader_of(&record.name, group, entry).then_some((position, record))
    }
}

/// The segment header at the start of a file, if it is intact and of this store.
pub(super) fn header_of(bytes: &[u8], store: [u8; 16]) -> Option<Header> {
    let header = Header::take(&mut bytes.get(HEADER_FIELDS..)?)?;
    (mend::segment_header_holds(bytes) && header.place().store == store).then_some(header)
}

fn is_by_leader_of(name: &Name, group: GroupId, entry: &Entry) -> bool {
    name.group == group && name.id.term == entry.id.term && name.leader == entry.leader
}

fn names(items: &[Item]) -> impl Iterator<Item = Name> {
    items.iter().flat_map(|item| (0..item.count).map(|n| item.name.at(n)))
}
