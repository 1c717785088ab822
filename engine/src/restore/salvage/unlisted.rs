//! Finds the live entries that no scan lists: those of a segment with a wrong name, and of a frame in which a file ends.
//!
//! Only the log manifest shows that they are live.

use seawall_format::log_manifest::LogManifest;
use seawall_format::record::Name;
use seawall_format::segment::{EntryRef, HeaderFact, file_name};
use seawall_format::timeline::Lineage;
use seawall_format::types::{Position, SegmentId};

use super::source::Source;
use crate::log::window::Window;
use crate::recovery::facts::{SegmentFact, scan_with};
use crate::recovery::remnants::{Search, header_at};
use crate::types::error::{Error, Result};
use crate::vfs::Access;

/// The listed segments that are only in files with other numbers, each with that number.
pub(super) fn misnamed(
    source: &Source,
    segments: &[SegmentFact],
    lineage: &Lineage,
) -> Result<Vec<(SegmentFact, SegmentId)>> {
    let is_present = |id| {
        let at = segments.binary_search_by_key(&id, |fact| fact.id);
        at.is_ok_and(|at| segments[at].footer.is_some() || segments[at].scan.is_some())
    };
    let mut found = Vec::new();
    for fact in segments.iter().filter(|fact| fact.scan.is_none()) {
        if let HeaderFact::Recycled(id) = fact.header
            && !lineage.excludes(id)
            && !is_present(id)
        {
            let path = file_name(fact.id);
            let file = source.vfs.open(&path, Access::Read).map_err(Error::io("open", &path))?;
            found.push((scan_with(&file, id, &source.shape, Position(0), false, fact.checksums)?, fact.id));
        }
    }
    Ok(found)
}

/// The live and intact entries of the frame in which a truncated segment ends.
pub(super) fn before_truncation(
    source: &Source,
    fact: &SegmentFact,
    path: &str,
    manifest: &LogManifest,
) -> Result<Vec<(Name, EntryRef)>> {
    let Some(scan) = fact.scan.as_ref().filter(|scan| fact.len < scan.header.size) else {
        return Ok(Vec::new());
    };
    let file = source.vfs.open(path, Access::Read).map_err(Error::io("open", path))?;
    let mut window = Window::up_to(&file, fact.len).map_err(Error::io("read", path))?;
    let bytes = window.get(0, usize::MAX).map_err(Error::io("read", path))?;
    let mut starts = (0..bytes.len()).step_by(scan.header.unit as usize);
    let is_cut = |at: &usize| {
        header_at(bytes, *at, fact.id, &source.shape)
            .is_some_and(|(header, _)| !header.is_twin && at + header.frame_len as usize > bytes.len())
    };
    let Some(start) = starts.find(is_cut) else { return Ok(Vec::new()) };
    let is_live =
        |name: &Name| manifest.entry(name.group, name.id.index).is_some_and(|it| it.name.has_leader_of(name));
    let search = Search {
        shape: &source.shape,
        checksums: fact.checksums,
        lineage: &manifest.lineage,
        is_wanted: &is_live,
    };
    let found = search.in_bytes(bytes, fact.id).usable.into_iter();
    Ok(found
        .filter(|copy| copy.at.offset as usize >= start)
        .map(|copy| (copy.record.name, copy.at))
        .collect())
}
