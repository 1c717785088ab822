//! Recognizes a segment of an abandoned past that another program has copied over one of an open store.
//!
//! After a restore, both pasts can have a segment with the same number and epoch, whose entries then pass their checksums in
//! either. Only the stamp shows the difference. A rewrite would replace that stamp, and the next open would accept the entries.

use std::io;

use seawall_format::segment::{Header, HeaderFact};
use seawall_format::timeline::{Comparison, id_of_segment};
use seawall_format::types::SegmentId;

use super::window::Window;
use super::{SegmentReader, Segments};
use crate::types::error::{Error, Result};

const COPIED_IN: &str = "another program has overwritten it with a segment from the other side of a restore or rollback; \
                         take that file out";

impl Segments {
    /// Whether the stamp in these bytes of a segment is that of an abandoned past.
    pub(crate) fn is_of_other_past(&self, id: SegmentId, bytes: &[u8]) -> bool {
        let first_unit = &bytes[..bytes.len().min(self.shape.unit as usize)];
        let HeaderFact::Ours(header) = Header::decode(first_unit, id, &self.shape.identity) else {
            return false;
        };
        let timeline = id_of_segment(bytes, &header);
        match self.catalog().lineage.compare_open(header.epoch, timeline) {
            Comparison::Forked | Comparison::Ahead => true,
            // That does not make the copy usable: its trailer or its chain values must still match the store's.
            Comparison::Same | Comparison::Behind | Comparison::Unknown => false,
        }
    }

    /// Whether the file that a reader has open begins with the stamp of an abandoned past.
    pub(crate) fn reads_other_past(&self, id: SegmentId, reader: &SegmentReader) -> Result<bool> {
        let file = reader.file()?;
        let unit = u64::from(self.shape.unit);
        let mut window = Window::up_to(&*file, unit).map_err(Error::io("read", &reader.path))?;
        let bytes = window.get(0, usize::MAX).map_err(Error::io("read", &reader.path))?;
        Ok(self.is_of_other_past(id, bytes))
    }
}

/// The error that poisons a store with such a segment. Reads of it may have returned wrong entries.
pub(crate) fn copied_in(reader: &SegmentReader) -> Error {
    Error::io("use", &reader.path)(io::Error::new(io::ErrorKind::InvalidData, COPIED_IN))
}
