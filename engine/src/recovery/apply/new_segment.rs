//! Provides the file, the timeline and the first contents of the segment in which an open continues the log.

use std::hash::{BuildHasher, RandomState};
use std::io;

use seawall_format::checksum::mix;
use seawall_format::control;
use seawall_format::frame::FrameKind;
use seawall_format::log_manifest::LogManifest;
use seawall_format::segment::{file_name, is_spare, spare_name};
use seawall_format::space::Space;
use seawall_format::timeline::Stamp;
use seawall_format::types::{Epoch, SegmentId, Shape};

use crate::log::preallocate::{Zeros, fill_holes, prepare, sync_length, zero_fill};
use crate::log::window::Window;
use crate::log::{InitialState, Log, len_for_overwrites};
use crate::recovery::facts::{Facts, SegmentFact, StoreScan};
use crate::recovery::leftover::leftovers;
use crate::recovery::lineage;
use crate::recovery::scan::whole_records;
use crate::recovery::verdict::Verdict;
use crate::types::error::{Error, Result};
use crate::types::options::RESERVED_SEGMENTS;
use crate::types::report::Misread;
use crate::vfs::bad_sectors::remap;
use crate::vfs::{Access, DynVfs, File};

/// Draws the epoch and the timeline id of this open.
pub(super) fn new_timeline(vfs: &DynVfs, facts: &Facts) -> (Epoch, u64) {
    /// Between one and two times this many epochs are skipped if the last one is unknown.
    const STRIDE: u64 = 1000;
    let random = match vfs.entropy().map(u128::from_le_bytes) {
        Ok(random) => mix(random as u64, (random >> 64) as u64),
        // A sandbox may have no random device, and a `Vfs` that never creates a store needs none.
        Err(_) => RandomState::new().hash_one(()),
    };
    let timeline = mix(random, facts.epoch.0) | 1;
    // Without the high-water file there may have been later opens, whose frames must not verify in a recycled file.
    let skipped = if facts.high.is_some() { 0 } else { STRIDE + timeline % STRIDE };
    (Epoch(facts.epoch.0 + 1 + skipped), timeline)
}

/// Returns to the reserve each spare that an interrupted [`sync_length`] has left one byte too long. If it were deleted, its
/// space might be taken before another one is prepared.
pub(crate) fn trim_spares(vfs: &DynVfs, facts: &mut Facts, shape: &Shape) -> Result<()> {
    for name in facts.stunted.clone().into_iter().filter(|name| is_spare(name)) {
        let Ok(file) = vfs.open(&name, Access::ReadWrite) else { continue };
        let len = file.len().map_err(Error::io("stat", &name))?.saturating_sub(1);
        if !shape.has_length(len) {
            continue;
        }
        sync_length(&file, &name, len)?;
        if !file.has_hole().map_err(Error::io("stat", &name))? {
            facts.stunted.retain(|other| *other != name);
            facts.preallocated.push((name, len));
        }
    }
    Ok(())
}

/// The minimum length of a spare. It holds the state and, if the reserve is that long already, an overwrite of all records
/// and the log manifest.
pub(super) fn min_spare_len(facts: &Facts, verdict: &Verdict, for_manifest: u64, shape: &Shape) -> u64 {
    let weight = verdict.state_size_bound();
    let for_state = shape.shortest(|len| Space::of(shape, len, u64::MAX).state() >= weight);
    // With an incomplete reserve, the newest segment must stay long enough to be reused.
    let newest = facts.segments[verdict.newest]
        .known_header()
        .filter(|_| facts.preallocated.len() < RESERVED_SEGMENTS);
    let lengths = facts.preallocated.iter().map(|(_, len)| *len).chain(newest.map(|header| header.size));
    lengths.fold(len_for_overwrites(shape, verdict.after.values()).max(for_manifest), u64::min).max(for_state)
}

/// Marks one unneeded segment from a crashed open, of at least `least` bytes, as unfinished so that its file is reused.
pub(super) fn reclaim_leftover(
    look: &StoreScan,
    verdict: &mut Verdict,
    set_aside: &[usize],
    least: u64,
    shape: &Shape,
) -> Result<()> {
    for at in leftovers(&look.facts, verdict).into_iter().filter(|at| !set_aside.contains(at)) {
        if look.facts.segments[at].len >= least && is_reusable(look, at, shape)? {
            verdict.unsealed.retain(|old| old.at != at);
            verdict.unfinished.push(at);
            break;
        }
    }
    Ok(())
}

/// Whether an unfinished segment can be reused as a preallocated one: it has a valid length, no holes and no other name.
pub(super) fn is_reusable(look: &StoreScan, at: usize, shape: &Shape) -> Result<bool> {
    let SegmentFact { id, len, .. } = look.facts.segments[at];
    if !shape.has_length(len) {
        return Ok(false);
    }
    let file = look.file(at)?;
    // A sealed segment that has lost its header and footer counts as unfinished too, and a checkpoint may have a link to it.
    let is_own = || Ok(!file.has_hole()? && !file.is_shared()?);
    is_own().map_err(Error::io("stat", file_name(id)))
}

/// Creates the new segment by durably renaming a file of at least `least` bytes. In order of preference, that is an
/// unfinished segment, the shortest preallocated file, a sparse one with its holes filled, or a new zero-filled file.
/// Returns the index of the unfinished segment, if one was used, and the file's length.
pub(super) fn create_segment_file(
    vfs: &DynVfs,
    look: &StoreScan,
    unfinished: &[usize],
    spares: &mut Vec<(String, u64)>,
    (id, least): (SegmentId, u64),
    shape: &Shape,
) -> Result<(Option<usize>, u64)> {
    let facts = &look.facts;
    assert!(facts.segments.last().is_none_or(|last| last.id < id), "segment ids are not reused");
    let mut whole = None;
    for &at in unfinished {
        if facts.segments[at].len >= least && is_reusable(look, at, shape)? {
            whole = Some(at);
            break;
        }
    }
    let spare = (0..spares.len()).rev().filter(|at| spares[*at].1 >= least).min_by_key(|at| spares[*at].1);
    let (from, size) = match (whole, spare) {
        (Some(at), _) => (file_name(facts.segments[at].id), facts.segments[at].len),
        (None, Some(at)) => spares.remove(at),
        (None, None) => match facts.sparse.iter().filter(|(_, len)| *len >= least).min_by_key(|(_, len)| len)
        {
            Some((path, len)) => {
                fill_holes(vfs, path, *len)?;
                (path.clone(), *len)
            }
            None => {
                let is_free =
                    |name: &String| facts.preallocated.iter().chain(&facts.sparse).all(|(n, _)| n != name);
                let path = (0..).map(spare_name).find(is_free).expect("some file name is unused");
                zero_fill(vfs, &path, least)?;
                (path, least)
            }
        },
    };
    let open = || vfs.open(&from, Access::ReadWrite).map_err(Error::io("open", &from));
    // An earlier fsync of its length may have failed. A power loss would then cut off the frames that are acknowledged in it.
    match open().and_then(|file| sync_length(&file, &from, size)) {
        // Another user created this file by running a command on the store. It holds no data, so recreate it.
        Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::PermissionDenied => {
            prepare(vfs, &from, size, &|_| Zeros::Written)?;
        }
        settled => settled?,
    }
    let path = file_name(id);
    vfs.rename(&from, &path).map_err(Error::io("rename to", &path))?;
    // The name must be durable before any data is written. A power loss would otherwise turn acknowledged frames into a spare.
    vfs.sync_dir("").map_err(Error::io("sync the directory for", &path))?;
    Ok((whole, size))
}

/// The contents of the new segment's state header.
pub(super) fn initial_state(facts: &Facts, verdict: &Verdict, stamp: Stamp) -> InitialState {
    let lineage = lineage::recovered(facts, verdict);
    let leaders = verdict.index.leaders();
    // That bug matters only if the manifest has no room for them.
    failpoint!(TailHeadersOverwritten, let leaders = Vec::new());
    let manifest = LogManifest::new(stamp, lineage, leaders, verdict.retained.items());
    InitialState { encoded: control::encode(&verdict.groups), groups: verdict.groups.len(), manifest }
}

/// The length that the new segment needs for the whole manifest and the copied frames, if a spare has it or there is space for
/// a new file. Otherwise `least`, which suffices with a trimmed manifest.
pub(super) fn len_with_manifest(
    look: &StoreScan,
    verdict: &Verdict,
    state: &InitialState,
    least: u64,
    shape: &Shape,
) -> u64 {
    let bytes = (state.encoded.len() + state.manifest.packed_len()) as u64;
    let len = shape.shortest(|len| len >= least && room(verdict, Space::of(shape, len, u64::MAX)) >= bytes);
    let has_spare = look.facts.preallocated.iter().any(|(_, spare)| *spare >= len);
    let has_space = || look.cache.vfs.available_space().is_ok_and(|free| free / 2 >= len);
    if len == least || has_spare || has_space() { len } else { least }
}

/// The bytes that the copied frames leave for the state and the manifest, in a segment with this space.
pub(super) fn room(verdict: &Verdict, space: Space) -> u64 {
    let weight = verdict.state_size_bound();
    let mut extra = space.state().saturating_sub(weight);
    while extra > 0 && !space.with_state(weight + extra).holds_again(&verdict.above) {
        extra /= 2;
    }
    weight + extra
}

/// Rewrites the frames above the durable watermark into the new segment. Records keep their positions.
pub(super) fn rewrite(log: &mut Log, look: &StoreScan, verdict: &mut Verdict) -> Result<()> {
    let Verdict { newest, above, watermark, report, .. } = verdict;
    let fact = &look.facts.segments[*newest];
    let path = file_name(fact.id);
    let read = look.file(*newest)?;
    let salt = fact.known_header().expect("a segment with frames has a header").place().salt();
    let mut window = Window::new(&*read).map_err(Error::io("read", &path))?.accepting(fact.checksums);
    let file = log.active.file.clone();
    let reader = log.active.reader.clone();
    for frame in &*above {
        let records = whole_records(&mut window, frame, salt).map_err(Error::io("read", &path))?;
        report.rewritten += records.len() as u64;
        let encoded = log.encode(&records, FrameKind::Rewritten, *watermark);
        if !log.fits_active(&encoded, &records) {
            return Err(Error::NoSpace { doing: "rewriting the records above the durable watermark" });
        }
        // A large frame is written in pieces that may end inside a sector.
        let at = u64::from(encoded.header.offset);
        let pieces = if encoded.header.frame_len as usize > log.segments.vfs.piece_bytes() {
            at..at + u64::from(encoded.header.span())
        } else {
            0..0
        };
        remap(&file, pieces)
            .and_then(|()| log.put(encoded, &records, &file))
            .map_err(Error::io("write", &reader.path))?;
        assert_eq!(log.position, frame.header.last(), "a record keeps its position");
    }
    report.misread.extend(Misread::all(&path, &window.misread));
    assert_eq!(log.position, log.active.header.recovered_to, "all records above the watermark are copied");
    Ok(())
}
