//! Lists every record in a store's segments, live or not, with entries in their original form.

use super::{DumpRecord, Proof, Records, application, current_codec, is_moving, scan_until_stable};
use crate::error::{Error, Result};
use crate::facts;
use crate::frame::Frame;
use crate::identity::IdentityFile;
use crate::record::{Kind, Name};
use crate::scan::{Scan, Window, corrupt_payloads, places, records};
use crate::segment::{Header, file_name};
use crate::types::{Position, SegmentId};
use crate::vfs::{Access, File, Vfs};

/// The records of one segment.
struct SegmentRecords {
    records: Vec<DumpRecord>,
    /// The last position seen in this segment or an earlier one.
    last: Position,
}

impl<V: Vfs> Records<V> {
    pub(super) fn new(vfs: &V, identified: &IdentityFile, segments: Vec<SegmentId>, mark: Position) -> Self {
        let segments = segments.into_iter().rev().collect();
        let (shape, checksums) = (identified.shape, identified.checksums());
        Self {
            vfs: vfs.clone(),
            shape,
            checksums,
            codec: None,
            segments,
            ready: Vec::new(),
            mark,
            last: Position(0),
        }
    }

    /// Reads a segment. Corruption counts only if two reads agree, as a concurrent writer may be recycling the segment.
    fn look(&self, id: SegmentId) -> Result<SegmentRecords> {
        let is_damaged = |record: &&DumpRecord| record.state == Proof::Damaged;
        scan_until_stable(
            || self.scan_once(id),
            |found| found.records.iter().filter(is_damaged).map(|record| (record.position, None)).collect(),
        )
    }

    /// Decompresses the entries. One that cannot be decoded is listed as corrupt.
    fn decode(&mut self, mut found: SegmentRecords) -> Result<SegmentRecords> {
        if self.codec.is_none() {
            self.codec = current_codec(&self.vfs)?;
        }
        let Some(codec) = &self.codec else { return Ok(found) };
        let is_entry = |kind| [Kind::Command, Kind::Membership].map(Kind::name).contains(&kind);
        for record in found.records.iter_mut().filter(|record| is_entry(record.kind)) {
            match codec.decode(record.data.clone()) {
                Some(data) => record.data = data,
                None => (record.state, record.data) = (Proof::Damaged, [].into()),
            }
        }
        Ok(found)
    }

    fn scan_once(&self, id: SegmentId) -> Result<SegmentRecords> {
        let (path, nothing) = (file_name(id), SegmentRecords { records: Vec::new(), last: self.last });
        let file = match self.vfs.open(&path, Access::Read) {
            Err(e) if is_moving(&e) => return Ok(nothing),
            other => other.map_err(Error::io("open", &path))?,
        };
        let found = self.read(&file, id, nothing);
        // A segment rewrite may have replaced the file and then emptied it.
        if file.is_named(&path).is_ok_and(|is_named| !is_named) {
            return Err(Error::io("read", &path)(std::io::ErrorKind::NotFound.into()));
        }
        found
    }

    fn read(&self, file: &V::File, id: SegmentId, mut found: SegmentRecords) -> Result<SegmentRecords> {
        let mut fact = match facts::scan_with::<V>(file, id, &self.shape, Position(0), false, self.checksums)
        {
            Err(Error::Io { source, .. }) if is_moving(&source) => return Ok(found),
            other => other?,
        };
        let scan = match fact.scan.take() {
            Some(scan) => Some(scan),
            None => fact.walk::<V>(file, &self.shape)?,
        };
        let Some(scan) = scan else { return Ok(found) };
        let sealed_to = fact.footer.as_ref().map(|f| f.trailer.position);
        let mut window =
            Window::new(file).map_err(Error::io("read", file_name(id)))?.accepting(self.checksums);
        for frame in &scan.frames {
            if sealed_to.is_some_and(|to| frame.header.first > to) {
                break;
            }
            self.take(&mut window, frame, &scan.header, &mut found)?;
        }
        self.take_damaged(&scan, id, &mut found);
        Ok(found)
    }

    fn take(
        &self,
        window: &mut Window<'_, V::File>,
        frame: &Frame,
        header: &Header,
        found: &mut SegmentRecords,
    ) -> Result<()> {
        let offset = u64::from(frame.header.offset);
        let mut position = frame.header.first;
        let (segment, salt, moved) = (header.segment, header.place().salt(), header.is_merged());
        let bad =
            corrupt_payloads(window, places(frame), salt).map_err(Error::io("read", file_name(segment)))?;
        for mut record in records(window, frame).map_err(Error::io("read", file_name(segment)))? {
            if position > found.last || moved {
                found.last = position.max(found.last);
                let name = record.name;
                let state = match position <= self.mark {
                    _ if bad.iter().any(|(n, _)| *n == name) => Proof::Damaged,
                    true => Proof::Durable,
                    false => Proof::Unproven,
                };
                if state == Proof::Damaged {
                    record.data = [].into();
                }
                let listed = without_data(&name, position, (segment, offset), state, moved);
                found.records.push(DumpRecord { data: record.data, ..listed });
            }
            position = position.next();
        }
        Ok(())
    }

    /// Lists the records whose headers survive in a corrupt frame. Above the durable watermark they are unproven, because
    /// corruption cannot be distinguished from a torn write or a write in progress.
    fn take_damaged(&self, scan: &Scan, segment: SegmentId, found: &mut SegmentRecords) {
        let Some(broken) = &scan.broken else { return };
        let mark = self.mark.max(scan.mark());
        let (frame, moved) = ((segment, u64::from(scan.offset)), scan.header.is_merged());
        let mut position = scan.position.next();
        for item in &broken.items {
            for n in 0..item.count {
                let state = if position <= mark { Proof::Damaged } else { Proof::Unproven };
                found.records.push(without_data(&item.name.at(n), position, frame, state, moved));
                position = position.next();
            }
        }
    }
}

impl<V: Vfs> Iterator for Records<V> {
    type Item = Result<DumpRecord>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(record) = self.ready.pop() {
                return Some(Ok(record));
            }
            let id = self.segments.pop()?;
            match self.look(id).and_then(|found| self.decode(found)) {
                Err(e) => return Some(Err(e)),
                Ok(found) => (self.ready, self.last) = (found.records, found.last),
            }
            self.ready.reverse();
        }
    }
}

/// Lists a record of the frame at this segment and offset, with an empty payload.
fn without_data(
    name: &Name,
    position: Position,
    (segment, offset): (SegmentId, u64),
    state: Proof,
    moved: bool,
) -> DumpRecord {
    let (group, incarnation, kind) = (name.group, name.incarnation, name.kind_name());
    let id = application::listed_id(name);
    DumpRecord { position, group, incarnation, kind, id, segment, offset, state, moved, data: [].into() }
}
