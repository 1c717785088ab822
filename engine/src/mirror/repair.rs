//! Repairs corrupt bytes on one mirror member from the other.
//!
//! Both copies of the file are read into memory, `patches` selects the ranges, and the corrupt bytes are
//! quarantined and then overwritten. In an open store the repair runs as a call in the stream, and only if
//! the file has not changed since it was read.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use seawall_format::segment::parse_name;
use seawall_format::snapshot::MAX_MANIFEST_BYTES;
use seawall_format::types::Shape;

use super::claim::{is_set_aside, tree};
use super::patches::patches;
use super::preview::Overlay;
use super::{MirrorWorker, Take};
use crate::log::repair::remove_leftover;
use crate::metadata::audit_log::{Act, Event};
use crate::metadata::identity;
use crate::metadata::quarantine::{self, Contents, Step};
use crate::mirror::vfs::dir::Dir;
use crate::mirror::vfs::journal::parent;
use crate::mirror::vfs::queues::Kind;
use crate::snapshot::parse_path;
use crate::types::mirror::Side;
use crate::vfs::bad_sectors::{completed_from, read_small_or_fill, remap};
use crate::vfs::write::write_all_at;
use crate::vfs::{Access, DynFile, DynVfs, File, OutOfDescriptors, read_or_fill};

/// An upper bound on the length of a chunk file.
const CHUNK_FILE_BYTES: u64 = 65 << 20;

/// A file that an open repaired.
pub(crate) struct RepairedFile {
    pub file: String,
    pub event: Event,
    /// The path of its quarantined bytes, if it had any.
    pub copy: Option<String>,
}

/// A planned repair of one member's file.
pub(super) struct PlannedRepair {
    member: Side,
    pub path: String,
    /// The offset, current bytes and correct bytes of each range.
    parts: Vec<(u64, Vec<u8>, Vec<u8>)>,
    len: Option<u64>,
    /// From the first damaged byte to the last.
    pub span: Range<u64>,
}

/// Up to `len` bytes; fewer at the end of the file. Bad sectors are filled in.
pub(super) fn read_up_to(file: &impl File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let (mut bytes, mut filled) = (vec![0; len], 0);
    while filled < len {
        match file.read_at(&mut bytes[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(more) => filled += more,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => {
                bytes.truncate(usize::try_from(file.len()?.saturating_sub(offset)).expect("64-bit"));
                return read_or_fill(file, &mut bytes, offset).map(|()| bytes);
            }
        }
    }
    bytes.truncate(filled);
    Ok(bytes)
}

/// Opens and reads a file. Returns no bytes unless it is a segment, a snapshot file or the identity.
pub(super) fn read(
    vfs: &DynVfs,
    path: &str,
    shape: &Shape,
    past_the_cache: bool,
) -> io::Result<(DynFile, Vec<u8>)> {
    let most = match (parse_name(path), parse_path(path)) {
        (Some(_), _) => shape.longest() + 1,
        (_, Some(_)) => CHUNK_FILE_BYTES.max(MAX_MANIFEST_BYTES),
        _ if path == identity::NAME => identity::FILE_LEN as u64,
        _ => 0,
    };
    let file = vfs.open(path, Access::Again)?;
    let len = file.len()?.min(most);
    if past_the_cache {
        file.forget(0, len);
    }
    match read_up_to(&file, 0, usize::try_from(len).expect("64-bit")) {
        // A chunk may have one sector. If that is bad, an error here would take the member out of service at each attempt.
        Err(_) if is_unreadable(vfs, path) => Ok((file, Vec::new())),
        bytes => Ok((file, bytes?)),
    }
}

/// Whether no sector of a snapshot file can be read, although the disk is online. Such a file counts as empty.
pub(super) fn is_unreadable(vfs: &DynVfs, path: &str) -> bool {
    let is_bad = |file: DynFile| {
        read_or_fill(&file, &mut [0], 0).is_err() && read_small_or_fill(vfs, &file, &mut [0], 0).is_ok()
    };
    parse_path(path).is_some() && vfs.open(path, Access::Again).is_ok_and(is_bad)
}

impl PlannedRepair {
    pub(super) fn of(
        member: Side,
        path: &str,
        shape: &Shape,
        [damaged, other]: [&[u8]; 2],
        take: Take,
    ) -> Option<Self> {
        // An entry or a chunk may span one bad sector on each member.
        let other = &*completed_from(other, damaged);
        let found = patches(path, shape, damaged, other, take);
        let ends = [damaged.len(), other.len()].into_iter().filter(|_| found.length);
        let ends = found.parts.iter().flat_map(|part| [part.start, part.end]).chain(ends);
        let span = ends.clone().min()? as u64..ends.max()? as u64;
        let there = |part: &Range<usize>| {
            damaged[part.start.min(damaged.len())..part.end.min(damaged.len())].to_vec()
        };
        let parts =
            found.parts.iter().map(|part| (part.start as u64, there(part), other[part.clone()].to_vec()));
        let len = found.length.then_some(other.len() as u64);
        Some(Self { member, path: path.to_owned(), parts: parts.collect(), len, span })
    }

    /// The repair that replaces a small file as a whole.
    pub(super) fn whole(member: Side, path: &str, bytes: Vec<u8>) -> Self {
        let len = bytes.len() as u64;
        Self {
            member,
            path: path.to_owned(),
            parts: vec![(0, Vec::new(), bytes)],
            len: Some(len),
            span: 0..len,
        }
    }

    pub(super) fn overlay(&self) -> Overlay {
        Overlay {
            parts: self.parts.iter().map(|(at, _, good)| *at..*at + good.len() as u64).collect(),
            len: self.len,
        }
    }

    pub(super) fn event(&self) -> Event {
        let text = format!("{}: from the {} side", self.path, self.member.other());
        Event::new(Act::Mended, text, self.span.clone())
    }

    /// Whether the bytes are unchanged since they were read, and are not a chunk that is still being written.
    fn is_due(&self, dir: &Dir) -> bool {
        let is_as_read = |file: DynFile| {
            self.parts
                .iter()
                .all(|(at, bad, good)| read_up_to(&file, *at, good.len()).is_ok_and(|now| now == *bad))
        };
        // The writer of a chunk has reached only the other member so far. A repair would race with its own writes.
        let is_unfinished = parse_path(&self.path).is_some() && dir.is_written(&self.path);
        !is_unfinished
            && (dir.vfs.open(&self.path, Access::Again).is_ok_and(is_as_read)
                || is_unreadable(&dir.vfs, &self.path))
    }

    /// Applies the repair durably. With `keeps_copy`, returns the path of the quarantined bytes if the file had any.
    pub(super) fn apply(&self, vfs: &DynVfs, keeps_copy: bool) -> io::Result<Option<String>> {
        // No sector of it can be read, so there is nothing to quarantine, and a partial write to a bad sector would fail.
        if is_unreadable(vfs, &self.path) {
            remove_leftover(vfs, &self.path).map_err(io::Error::other)?;
        }
        let file = match vfs.open(&self.path, Access::ReadWrite) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => vfs.create(&self.path)?,
            file => file?,
        };
        let old_len = file.len()?;
        if old_len == 0 {
            // It may just have been created. A power loss must not take its name once the other member is overwritten.
            vfs.sync_dir(parent(&self.path))?;
        }
        let name = format!("{}/{}", self.member, self.path);
        let step = Step::Overwrite(&file, std::slice::from_ref(&self.span));
        let retired = keeps_copy.then(|| quarantine::retire(vfs, &name, step, Contents::Needed));
        let copy = retired.transpose().map_err(io::Error::other)?.and_then(|mut it| it.kept.pop());
        remap(&file, self.span.clone())?;
        self.len.map_or(Ok(()), |len| file.set_len(len))?;
        self.parts.iter().try_for_each(|(at, _, good)| write_all_at(&file, good, *at))?;
        file.sync_all().inspect_err(|_| {
            // Only the cache has the repair now, and it would hide the damage from the next attempt.
            file.forget(self.span.start, self.span.end - self.span.start);
            drop(file.set_len(old_len));
        })?;
        metrics::counter!("seawall_mirror_healed").increment(1);
        Ok(copy)
    }
}

/// The contents of a file after repairs from `members`, without writing to them. `None` if they repair nothing.
pub(crate) fn read_repaired(vfs: &DynVfs, members: &[DynVfs], path: &str, shape: &Shape) -> Option<Vec<u8>> {
    let mut bytes = match read(vfs, path, shape, false) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
        own => own.ok()?.1,
    };
    if bytes.is_empty() && parse_name(path).is_some() {
        // The caller checks a segment against the log manifest.
        let mut copies = members.iter().filter_map(|member| Some(read(member, path, shape, false).ok()?.1));
        return copies.find(|copy| !copy.is_empty());
    }
    let mut is_repaired = false;
    for (_, other) in members.iter().filter_map(|member| read(member, path, shape, false).ok()) {
        let take = if path == identity::NAME { Take::All } else { Take::Gaps };
        let found = patches(path, shape, &bytes, &other, take);
        for part in found.parts {
            bytes.resize(if found.length { other.len() } else { bytes.len().max(part.end) }, 0);
            bytes[part.clone()].copy_from_slice(&other[part]);
            is_repaired = true;
        }
    }
    is_repaired.then_some(bytes)
}

impl MirrorWorker {
    /// Compares both copies of every file, while both members are in service.
    pub(super) fn compare_all(&self) -> io::Result<()> {
        let mut files = std::collections::BTreeSet::new();
        for member in Side::BOTH.into_iter().filter(|_| self.stream.absent().is_none()) {
            files.extend(self.stream.ask(member, |dir| tree(&dir.vfs))?.files);
        }
        for path in &files {
            Side::BOTH.into_iter().for_each(|member| self.sync_copy(member, path));
            self.compare(path)?;
        }
        Ok(())
    }

    /// An interrupted open may have left a repair in dirty pages, which no read can bypass.
    fn sync_copy(&self, member: Side, path: &str) {
        let dir = self.stream.dir(member);
        if self.stream.absent().is_none()
            && !is_set_aside(path)
            && !dir.is_written(path)
            && let Ok(file) = dir.vfs.open(path, Access::ReadWrite)
            && let Err(e) = file.sync_all()
        {
            file.forget(0, file.len().unwrap_or(0));
            self.stream.put_out(member, (&e).into());
        }
    }

    /// Repairs each copy of a file from the other, if both members are in service.
    pub(super) fn compare(&self, path: &str) -> io::Result<()> {
        for member in Side::BOTH {
            if is_set_aside(path) || self.stream.absent().is_some() || self.heal(member, path, true)? {
                break;
            }
        }
        Ok(())
    }

    /// Repairs a member's copy of a file, and returns whether the copies were already equal. A member that
    /// cannot read the file is taken out of service, so that a resync replaces it. `in_step` says whether the other member is
    /// in service too.
    pub(super) fn heal(&self, member: Side, path: &str, in_step: bool) -> io::Result<bool> {
        let read = |member| read(&self.stream.dir(member).vfs, path, &self.shape, in_step);
        let caught_up = |member| self.stream.ask(member, |_| Ok(()));
        // The order matters: this member has then applied every write seen in `other`, and the other member
        // every removal seen here.
        let Ok((named, other)) = read(member.other()) else { return Ok(false) };
        caught_up(member)?;
        let damaged = read(member);
        caught_up(member.other())?;
        let take = if in_step { Some(Take::All) } else { self.store.usable_part(path, &other) };
        let is_last_copy = !in_step && take == Some(Take::All);
        let plan = |own: &[u8]| {
            PlannedRepair::of(member, path, &self.shape, [own, &other], take.unwrap_or(Take::Gaps))
        };
        let damaged = match damaged {
            // A rewrite or a recycling has replaced the file between the two reads, so the copies are not comparable.
            _ if !named.is_named(path)? => return Ok(false),
            Err(e) if OutOfDescriptors::carried(&e).is_some() => return Err(e),
            Err(e) if e.kind() == io::ErrorKind::NotFound && is_last_copy && plan(&[]).is_some() => {
                // The resync would delete the only copy. An empty file is repaired like a corrupt one.
                let path = path.to_owned();
                self.stream.ask(member, move |dir| dir.vfs.create(&path).map(|_| Vec::new()))?
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                // The file may just have been removed. Open it on both through the stream, which fails a
                // member that alone lacks it.
                let path = path.to_owned();
                drop(self.stream.call(Kind::Other, move |dir| dir.vfs.open(&path, Access::Again).map(drop)));
                return Ok(false);
            }
            Err(e) => {
                self.stream.put_out(member, (&e).into());
                return Ok(false);
            }
            Ok((_, bytes)) => bytes,
        };
        let Some(repair) = plan(&damaged).map(Arc::new) else { return Ok(damaged == other) };
        let asked = repair.clone();
        if self.stream.ask(member, move |dir| Ok(asked.is_due(dir)))? {
            (self.note)(repair.event()).map_err(io::Error::other)?;
            let done = self.stream.ask(member, move |dir| {
                repair.is_due(dir).then(|| repair.apply(&dir.vfs, true)).transpose()
            })?;
            self.healed.fetch_add(u64::from(done.is_some()), Ordering::Relaxed);
        }
        Ok(false)
    }
}
