//! Replaces a damaged segment with a rewritten one, which holds its live entries and none of the damage.
//!
//! This is a rewrite with one source, so it has the same crash safety. The caller supplies the entries that cannot be
//! read. One that nobody can supply yet keeps its name and checksum, and stays corrupt.

use std::collections::BTreeMap;
use std::io::ErrorKind::UnexpectedEof;
use std::sync::Arc;
use std::time::Duration;

use seawall_format::record::Record;
use seawall_format::segment::{Run, Trailer};
use seawall_format::types::{GroupId, Index, SegmentId};

use super::{Interruption, Merger, RewritePacer, SourceSegment};
use crate::log::reader::SegmentReader;
use crate::log::segments::alone;
use crate::types::error::{Error, Result};

/// What a rewrite stores for an entry that it cannot read.
#[derive(Clone)]
pub(crate) enum Substitute {
    /// An intact copy, in its stored form.
    Copy(Record),
    /// No payload, and this checksum.
    Lost(u32),
}

pub(crate) type Substitutes = BTreeMap<(GroupId, Index), Substitute>;

/// Decides from a segment and its live runs whether to rebuild it, and with which substitutes.
pub(crate) type RebuildPlanner<'a> =
    &'a mut dyn FnMut(&SegmentReader, &Trailer, &[Run]) -> Result<Option<Substitutes>>;

impl Merger {
    /// Rebuilds a sealed segment if `plan` asks for that. No repair or rewrite runs from the call of `plan` until the
    /// result is durable. Returns whether the segment was replaced.
    pub(crate) fn rebuild(
        &self,
        id: SegmentId,
        pace: &mut dyn RewritePacer,
        plan: RebuildPlanner<'_>,
    ) -> Result<bool> {
        let _no_rewrite = alone(&self.segments.rewrite_lock)?;
        let no_repair = alone(&self.segments.replace_lock)?;
        pace.spent(0)?;
        let (reader, runs) = {
            let catalog = self.segments.catalog();
            (
                catalog.sealed.get(&id).filter(|_| id < catalog.active).cloned(),
                catalog.index.runs_in(id, false),
            )
        };
        let sealed = reader.and_then(|reader| Some((reader.trailer?, reader)));
        let Some((trailer, reader)) = sealed.filter(|_| !runs.is_empty()) else { return Ok(false) };
        let is_current =
            || self.segments.catalog().sealed.get(&id).is_some_and(|now| Arc::ptr_eq(now, &reader));
        let rebuilt = plan(&reader, &trailer, &runs).and_then(|substitutes| {
            let Some(substitutes) = substitutes else { return Ok(false) };
            let source = SourceSegment {
                reader: reader.clone(),
                trailer,
                entries: 0,
                is_pinned: false,
                is_dying: false,
            };
            let runs = runs.iter().map(|run| (&source, *run)).collect();
            match self.replace_sources(&[&source], runs, Some((&substitutes, &no_repair)), pace) {
                Ok(Some(_)) => Ok(true),
                // The application holds the flush that makes a truncation durable.
                Ok(None) => Err(Error::TimedOut { waited: Duration::ZERO }),
                Err(Interruption::Unreadable(_, e) | Interruption::Other(e)) => Err(e),
            }
        });
        let is_disk_fault =
            |e: &Error| matches!(e, Error::Io { source, .. } if source.kind() != UnexpectedEof);
        match rebuilt {
            // A compaction has recycled the segment meanwhile, and may have truncated the file.
            Err(e) if !is_disk_fault(&e) && !is_current() => Ok(false),
            other => other,
        }
    }

    /// The size of a rebuilt segment, and the size at which its frames are cut. The source may be full. If no longer
    /// segment is allowed, one frame takes the least space.
    pub(super) fn rebuilt_sizes(&self, source: &Trailer, substitutes: &Substitutes) -> (u64, u64) {
        let len =
            |it: &Substitute| if let Substitute::Copy(record) = it { record.data.len() as u64 } else { 0 };
        let added: u64 = substitutes.values().map(len).sum();
        let ample = 2 * (added + u64::from(source.cut) + self.len(source) - u64::from(source.footer));
        let size = self.shape.at_least(ample.max(self.shape.size));
        (size, if size < ample { u64::MAX } else { self.merged().frame() })
    }
}
