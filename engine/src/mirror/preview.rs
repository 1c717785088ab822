//! A read-only view of a mirror member as it would be after a rollback and repairs.
//!
//! An open that must change a member checks this view first, so a refused open changes nothing. Only the
//! ranges of the repairs are kept in memory: their bytes are read from the other member on demand.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;

use crate::mirror::vfs::journal::{Rollback, join};
use crate::sync::{Mutex, lock};
use crate::types::mirror::Side;
use crate::vfs::bad_sectors::{SECTOR, read_noting_bad};
use crate::vfs::{Access, DynFile, DynVfs, File, FileSystem, read_exact_at, read_or_fill, refused};

/// What a repair changes of one file.
#[derive(Clone)]
pub(super) struct Overlay {
    /// The ranges that are taken from the other member.
    pub parts: Vec<Range<u64>>,
    /// The new length, if it is set.
    pub len: Option<u64>,
}

/// The repairs of one file on both members, in order. A later one may take bytes that an earlier one has supplied.
type Repairs = Vec<(Side, Overlay)>;

#[derive(Clone)]
pub(super) struct Preview {
    member: Side,
    own: DynVfs,
    other: DynVfs,
    rollback: Arc<Rollback>,
    repairs: Arc<Mutex<BTreeMap<String, Repairs>>>,
}

struct PreviewFile {
    member: Side,
    /// `None` if the whole file comes from the other member.
    own: Option<DynFile>,
    /// The other member's copy, if a repair needs it.
    other: Option<DynFile>,
    repairs: Repairs,
    own_len: u64,
    len: u64,
}

impl Preview {
    pub(super) fn of_both(members: &[DynVfs; 2], rollbacks: [Arc<Rollback>; 2]) -> [Self; 2] {
        let repairs = Arc::default();
        Side::BOTH.map(|member| Self {
            member,
            own: members[member].clone(),
            other: members[member.other()].clone(),
            rollback: rollbacks[member].clone(),
            repairs: Arc::clone(&repairs),
        })
    }

    /// Opens a file as the rollback leaves it, and returns its length.
    fn open_own(&self, path: &str, access: Access) -> io::Result<(Option<DynFile>, u64)> {
        let (own, most) = match self.rollback.files.get(path) {
            _ if self.rollback.added.contains(path) => return Err(ErrorKind::NotFound.into()),
            Some((now, recorded)) => (self.own.open(now, Access::Again)?, *recorded),
            None => (self.own.open(path, access)?, u64::MAX),
        };
        // A crash in a resync may leave a file one byte too long, which would hide its trailer.
        own.len().map(|len| (Some(own), len.min(most)))
    }

    pub(super) fn repair(&self, path: &str, overlay: Overlay) {
        lock(&self.repairs).entry(path.to_owned()).or_default().push((self.member, overlay));
    }
}

fn overlays(repairs: &Repairs, member: Side) -> impl Iterator<Item = &Overlay> {
    repairs.iter().filter(move |(of, _)| *of == member).map(|(_, overlay)| overlay)
}

impl FileSystem for Preview {
    fn piece_bytes(&self) -> usize {
        self.own.piece_bytes()
    }

    /// A repaired file takes two descriptors.
    fn max_open_files(&self) -> usize {
        self.own.max_open_files().div_ceil(2)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let mut names = BTreeSet::from_iter(self.own.list(dir)?);
        names.retain(|name| !self.rollback.added.contains(&join(dir, name)));
        let repairs = lock(&self.repairs);
        let repaired = repairs.iter().filter(|(_, repairs)| overlays(repairs, self.member).next().is_some());
        let restored = self
            .rollback
            .files
            .keys()
            .chain(repaired.map(|(path, _)| path))
            .map(|path| path.rsplit_once('/').unwrap_or(("", path)));
        names.extend(restored.filter(|(parent, _)| *parent == dir).map(|(_, name)| name.to_owned()));
        Ok(names.into_iter().collect())
    }

    fn open(&self, path: &str, access: Access) -> io::Result<DynFile> {
        let member = self.member;
        let repairs = lock(&self.repairs).get(path).cloned().unwrap_or_default();
        let is_repaired = overlays(&repairs, member).next().is_some();
        let (own, own_len) = match self.open_own(path, access) {
            Err(e) if e.kind() == ErrorKind::NotFound && is_repaired => (None, 0),
            opened => opened?,
        };
        let other = match is_repaired.then(|| self.other.open(path, Access::Again)) {
            Some(Err(e)) if e.kind() == ErrorKind::NotFound => None,
            opened => opened.transpose()?,
        };
        let len = overlays(&repairs, member).fold(own_len, |len, overlay| {
            overlay.parts.iter().map(|part| part.end).fold(overlay.len.unwrap_or(len), u64::max)
        });
        Ok(DynFile::new(PreviewFile { member, own, other, repairs, own_len, len }))
    }

    fn available_space(&self) -> io::Result<u64> {
        self.own.available_space()
    }

    refused! {
        create_root() -> ();
        create_dir(&str) -> ();
        create(&str) -> DynFile;
        rename(&str, &str) -> ();
        remove(&str) -> ();
        sync_dir(&str) -> ();
        entropy() -> [u8; 16];
    }
}

/// The index of an offset in a buffer that starts at `start`, clamped to the buffer.
fn index_in(buf: &[u8], start: u64, offset: u64) -> usize {
    usize::try_from(offset.saturating_sub(start)).map_or(buf.len(), |at| at.min(buf.len()))
}

impl PreviewFile {
    /// Whether a sector is between the first and the last byte that the repairs change.
    fn is_repaired(&self, sector: u64) -> bool {
        let parts = || overlays(&self.repairs, self.member).flat_map(|overlay| &overlay.parts);
        parts().any(|part| part.start < sector + SECTOR)
            && (self.len != self.own_len || parts().any(|part| sector < part.end))
    }

    /// Reads what a member has on disk, with zeros beyond its end.
    fn read_stored(&self, member: Side, buf: &mut [u8], offset: u64) -> io::Result<()> {
        buf.fill(0);
        match (&self.own, &self.other) {
            (Some(own), _) if member == self.member => {
                let end = index_in(buf, offset, self.own_len);
                // The reader has to see the error of a bad sector, unless a repair overwrites it. If the log ends in that sector,
                // filler bytes would pass for a torn write although it may hold an acknowledged frame.
                let mut stays_bad = self.other.is_none();
                if !stays_bad {
                    read_noting_bad(own, &mut buf[..end], offset, &mut |sector| {
                        stays_bad |= !self.is_repaired(sector)
                    })?;
                }
                if stays_bad { read_exact_at(own, &mut buf[..end], offset) } else { Ok(()) }
            }
            (_, Some(other)) if member != self.member => {
                let end = index_in(buf, offset, other.len()?);
                read_or_fill(other, &mut buf[..end], offset)
            }
            _ => Ok(()),
        }
    }

    /// Reads a member's copy as the first `count` repairs leave it.
    fn read_after(&self, count: usize, member: Side, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_stored(member, buf, offset)?;
        for (earlier, (_, overlay)) in
            self.repairs[..count].iter().enumerate().filter(|(_, (of, _))| *of == member)
        {
            for part in &overlay.parts {
                let range = index_in(buf, offset, part.start)..index_in(buf, offset, part.end);
                if !range.is_empty() {
                    self.read_after(earlier, member.other(), &mut buf[range], part.start.max(offset))?;
                }
            }
        }
        Ok(())
    }
}

impl File for PreviewFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let end = index_in(buf, offset, self.len);
        self.read_after(self.repairs.len(), self.member, &mut buf[..end], offset).map(|()| end)
    }

    fn forget(&self, offset: u64, len: u64) {
        self.own.iter().for_each(|own| own.forget(offset, len));
    }

    fn has_hole(&self) -> io::Result<bool> {
        self.own.as_ref().map_or(Ok(false), File::has_hole)
    }

    /// Always succeeds: the open already holds the lock on the member's `MIRROR` file.
    fn try_lock(&self) -> io::Result<bool> {
        Ok(true)
    }

    fn is_named(&self, _: &str) -> io::Result<bool> {
        Ok(true)
    }

    refused! {
        write_at(&[u8], u64) -> usize;
        set_len(u64) -> ();
        sync_data() -> ();
        sync_all() -> ();
    }
}
