//! Lists every record in a store's segments, live or not, with entries in their original form.
//!
//! Memory holds the record headers of one segment, the stored payloads of one frame, and one decompressed entry.

use std::collections::VecDeque;
use std::sync::Arc;

use super::contents::{self, GAP, NO_DATA, Part};
use super::{
    DumpRecord, Proof, RawRecords, RawStore, application, codec_of, identify, is_moving, scan_until_stable,
};

use seawall_format::frame::Frame;
use seawall_format::record::{Item, Kind, Name};
use seawall_format::segment::{Header, HeaderFact, file_name, parse_name};
use seawall_format::types::{Position, SegmentId};

use crate::log::window::Window;
use crate::metadata::identity::IdentityFile;
use crate::recovery::facts;
use crate::recovery::scan::{holds, places};
use crate::types::error::{Error, Result};
use crate::vfs::{Access, DynFile, DynVfs, File};

/// A segment that is being listed.
pub(super) struct OpenSegment {
    file: DynFile,
    header: Header,
    parts: VecDeque<Part>,
    /// The position up to which invalid data is corruption, and not a torn write or a write in progress.
    durable: Position,
    /// Whether the identity file has the dictionary that the entries need.
    is_decodable: bool,
}

impl RawRecords {
    /// `opened` is `None` if the store cannot be opened.
    pub(super) fn new(vfs: &DynVfs, identified: &IdentityFile, opened: Option<&RawStore>) -> Result<Self> {
        let names = vfs.list("").map_err(Error::io("list", "."))?;
        let report = opened.map(RawStore::report);
        Ok(Self {
            vfs: vfs.clone(),
            identified: identified.clone(),
            codec: None,
            segments: names.iter().rev().filter_map(|name| parse_name(name)).collect(),
            current: None,
            ready: VecDeque::new(),
            watermark: report
                .map_or(Position(0), |report| report.maybe_acked.map_or(report.position, |m| m.above)),
            newest: opened.and_then(|store| parse_name(&store.newest.path)),
            has_loss: report.is_none_or(|report| !report.lost.is_empty()),
            last: Position(0),
        })
    }

    /// Scans a segment. A gap counts only if two scans agree, because a concurrent writer may be changing the file.
    fn open(&mut self, id: SegmentId) -> Result<Option<OpenSegment>> {
        let gaps = |found: &Option<OpenSegment>| {
            let parts = found.iter().flat_map(|found| &found.parts);
            parts
                .filter_map(|part| if let Part::Gap(bytes) = part { Some((bytes.start, None)) } else { None })
                .collect()
        };
        scan_until_stable(|| self.open_once(id), gaps)
    }

    fn open_once(&mut self, id: SegmentId) -> Result<Option<OpenSegment>> {
        let (path, shape) = (file_name(id), self.identified.shape);
        let is_newest = self.newest == Some(id);
        let known = if is_newest { Ok(Some(self.watermark)) } else { self.cut_of(id) };
        let file = match self.vfs.open(&path, Access::Read) {
            Err(e) if is_moving(&e) => return Ok(None),
            other => other.map_err(Error::io("open", &path))?,
        };
        let watermark = known.as_ref().ok().copied().flatten().unwrap_or(Position(0));
        let mut fact = facts::scan_with(&file, id, &shape, watermark, false, self.identified.checksums())?;
        let trailer = fact.footer.as_ref().map(|footer| footer.trailer);
        let scan = match trailer {
            Some(trailer) => fact.walk_to(&file, &shape, trailer.position)?,
            // Without a footer, only the successor shows that invalid frames at the end were acknowledged.
            None => known.map(|_| fact.scan.take())?,
        };
        if is_replaced(&file, &path)? {
            return Err(Error::io("read", &path)(std::io::ErrorKind::NotFound.into()));
        }
        let Some(mut scan) = scan else {
            return if self.has_loss {
                Err(Error::Damaged { file: path, offset: 0, what: NO_DATA })
            } else {
                Ok(None)
            };
        };
        if self.codec.is_none() {
            // A concurrent writer may have stored the dictionary since the identity was read.
            self.identified = identify(&self.vfs)?;
            self.codec = codec_of(self.identified.clone());
        }
        let tag = Some(scan.dictionary_tag).filter(|tag| *tag != Default::default());
        let is_decodable = self.identified.check_dictionary(tag.into_iter()).is_ok();
        let (header, first, offset) = (scan.header, scan.position.next(), scan.offset);
        // A segment whose start a crash tore holds nothing, whatever its frames' watermarks say about its predecessor.
        let is_unfinished = !scan.is_complete() && !scan.was_live() && !self.has_loss;
        let durable =
            trailer.map_or(if is_unfinished { Position(0) } else { scan.mark() }, |trailer| trailer.position);
        let torn = scan.broken.take().filter(|_| is_newest && trailer.is_none() && first > durable);
        let mut parts = contents::parts(scan, durable, fact.len);
        parts.retain(
            |part| !matches!(part, Part::Frame(frame) if trailer.is_some() && frame.header.first > durable),
        );
        parts.extend(torn.map(|torn| Part::Destroyed { first, offset, items: torn.items }));
        Ok(Some(OpenSegment { file, header, parts: parts.into(), durable, is_decodable }))
    }

    /// The last position of a segment according to its successor's header.
    fn cut_of(&self, id: SegmentId) -> Result<Option<Position>> {
        let Some(&next) = self.segments.last() else { return Ok(None) };
        let path = file_name(next);
        let file = match self.vfs.open(&path, Access::Read) {
            Err(e) if is_moving(&e) => return Ok(None),
            other => other.map_err(Error::io("open", &path))?,
        };
        let len = file.len().map_err(Error::io("stat", &path))?;
        Ok(match facts::read_header(&file, &path, len, next, &self.identified.shape) {
            Ok(HeaderFact::Ours(header)) if header.previous == id && !header.is_merged() => Some(header.cut),
            Err(e @ Error::Io { .. }) => return Err(e),
            // What is wrong with the successor is reported when it is listed.
            _ => None,
        })
    }

    /// Makes the records of the segment's next part ready, and keeps the segment if it may have more.
    fn advance(&mut self, mut segment: OpenSegment) -> Result<()> {
        let path = file_name(segment.header.segment);
        let listed = match segment.parts.pop_front() {
            None => return Ok(()),
            Some(Part::Gap(bytes)) => {
                Err(Error::Damaged { file: path.clone(), offset: bytes.start, what: GAP })
            }
            Some(Part::Destroyed { first, offset, items }) => {
                Ok(segment.without_payloads(first, offset, &items))
            }
            Some(Part::Frame(frame)) => self.read(&segment, &frame).map_err(Error::io("read", &path)),
        };
        let is_intact =
            listed.as_ref().is_ok_and(|all| all.iter().all(|record| record.state != Proof::Damaged));
        if !is_intact && is_replaced(&segment.file, &path)? {
            // A writer has recycled or rewritten the segment. Continue with the file that has its name now, if any.
            self.segments.push(segment.header.segment);
            return Ok(());
        }
        self.current = Some(segment);
        self.ready =
            listed?.into_iter().filter(|record| record.moved || record.position > self.last).collect();
        self.last = self.ready.back().map_or(self.last, |record| record.position.max(self.last));
        Ok(())
    }

    fn read(&self, segment: &OpenSegment, frame: &Frame) -> std::io::Result<Vec<DumpRecord>> {
        let (header, salt) = (&frame.header, segment.header.place().salt());
        let end = u64::from(header.offset + header.frame_len);
        let mut window = Window::up_to(&segment.file, end)?.accepting(self.identified.checksums());
        let mut records = segment.without_payloads(header.first, header.offset, &frame.items);
        for (record, (name, at)) in records.iter_mut().zip(places(frame)) {
            if (segment.is_decodable || !name.kind.is_entry()) && holds(&mut window, &name, at, salt)? {
                record.data = window.get(at.offset.into(), at.len as usize)?.into();
                record.state =
                    if record.position <= self.watermark { Proof::Durable } else { Proof::Unproven };
            } else {
                record.state = Proof::Damaged;
            }
        }
        Ok(records)
    }

    /// Decompresses an entry. One that cannot be decoded is listed as corrupt.
    fn decode(&self, record: DumpRecord) -> DumpRecord {
        let is_entry = [Kind::Command, Kind::Membership].map(Kind::name).contains(&record.kind);
        let Some(codec) = self.codec.as_ref().filter(|_| is_entry) else { return record };
        match codec.decode(record.data.clone()) {
            Some(data) => DumpRecord { data, ..record },
            None => DumpRecord { state: Proof::Damaged, data: [].into(), ..record },
        }
    }
}

impl OpenSegment {
    /// Lists the records of the frame at `offset` as corrupt, or as unproven if it may be torn.
    fn without_payloads(&self, first: Position, offset: u32, items: &[Item]) -> Vec<DumpRecord> {
        let list = |(name, position): (Name, u64)| DumpRecord {
            position: Position(position),
            group: name.group,
            incarnation: name.incarnation,
            kind: name.kind_name(),
            id: application::listed_id(&name),
            segment: self.header.segment,
            offset: offset.into(),
            state: if position <= self.durable.0 { Proof::Damaged } else { Proof::Unproven },
            moved: self.header.is_merged(),
            data: Arc::default(),
        };
        items
            .iter()
            .flat_map(|item| (0..item.count).map(|n| item.name.at(n)))
            .zip(first.0..)
            .map(list)
            .collect()
    }
}

fn is_replaced(file: &impl File, path: &str) -> Result<bool> {
    Ok(!file.is_named(path).map_err(Error::io("stat", path))?)
}

impl Iterator for RawRecords {
    type Item = Result<DumpRecord>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(record) = self.ready.pop_front() {
                return Some(Ok(self.decode(record)));
            }
            let stepped = match self.current.take() {
                Some(segment) => self.advance(segment),
                None => {
                    let id = self.segments.pop()?;
                    self.open(id).map(|segment| self.current = segment)
                }
            };
            if let Err(e) = stepped {
                return Some(Err(e));
            }
        }
    }
}
