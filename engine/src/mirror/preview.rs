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
use crate::vfs::bad_sectors::{SECTOR, read_noting_bad};
use crate::vfs::{Access, File, Vfs, read_exact_at, refused};

/// What a repair changes of one file.
#[derive(Clone, Default)]
pub(super) struct Overlay {
    /// The ranges that are taken from the other member.
    pub parts: Vec<Range<u64>>,
    /// The new length, if it is set.
    pub len: Option<u64>,
}

#[derive(Clone)]
pub(super) struct Preview<V> {
    own: V,
    other: V,
    rollback: Arc<Rollback>,
    repairs: Arc<Mutex<BTreeMap<String, Overlay>>>,
}

pub(super) struct PreviewFile<F> {
    /// `None` if the whole file comes from the other member.
    own: Option<F>,
    /// The other member's copy, and the ranges that are read from it.
    other: Option<(F, Vec<Range<u64>>)>,
    own_len: u64,
    len: u64,
}

impl<V: Vfs> Preview<V> {
    pub(super) fn new(own: V, other: V, rollback: Arc<Rollback>) -> Self {
        Self { own, other, rollback, repairs: Arc::default() }
    }

    /// Opens a file as the rollback leaves it, and returns its length.
    fn open_own(&self, path: &str, access: Access) -> io::Result<(Option<V::File>, u64)> {
        let (own, most) = match self.rollback.files.get(path) {
            _ if self.rollback.added.contains(path) => return Err(ErrorKind::NotFound.into()),
            Some((now, recorded)) => (self.own.open(now, Access::Again)?, *recorded),
            None => (self.own.open(path, access)?, u64::MAX),
        };
        own.len().map(|len| (Some(own), len.min(most)))
    }

    pub(super) fn repair(&self, path: &str, overlay: Overlay) {
        let mut repairs = lock(&self.repairs);
        let known = repairs.entry(path.to_owned()).or_default();
        known.parts.extend(overlay.parts);
        known.len = overlay.len.or(known.len);
    }
}

impl<V: Vfs> Vfs for Preview<V> {
    type File = PreviewFile<V::File>;

    const PIECE: usize = V::PIECE;

    /// A repaired file takes two descriptors.
    const OPEN_FILES: usize = V::OPEN_FILES.div_ceil(2);

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let mut names = BTreeSet::from_iter(self.own.list(dir)?);
        names.retain(|name| !self.rollback.added.contains(&join(dir, name)));
        let repairs = lock(&self.repairs);
        let restored = self
            .rollback
            .files
            .keys()
            .chain(repairs.keys())
            .map(|path| path.rsplit_once('/').unwrap_or(("", path)));
        names.extend(restored.filter(|(parent, _)| *parent == dir).map(|(_, name)| name.to_owned()));
        Ok(names.into_iter().collect())
    }

    fn open(&self, path: &str, access: Access) -> io::Result<Self::File> {
        let overlay = lock(&self.repairs).get(path).cloned();
        let (own, own_len) = match self.open_own(path, access) {
            Err(e) if e.kind() == ErrorKind::NotFound && overlay.is_some() => (None, 0),
            opened => opened?,
        };
        let Some(Overlay { parts, len }) = overlay else {
            return Ok(PreviewFile { own, other: None, own_len, len: own_len });
        };
        let len = parts.iter().map(|part| part.end).fold(len.unwrap_or(own_len), u64::max);
        Ok(PreviewFile { own, other: Some((self.other.open(path, Access::Again)?, parts)), own_len, len })
    }

    fn available_space(&self) -> io::Result<u64> {
        self.own.available_space()
    }

    refused! {
        create_root() -> ();
        create_dir(&str) -> ();
        create(&str) -> Self::File;
        rename(&str, &str) -> ();
        remove(&str) -> ();
        sync_dir(&str) -> ();
        entropy() -> [u8; 16];
    }
}

impl<F> PreviewFile<F> {
    /// Whether a sector is between the first and the last byte that the repairs change.
    fn is_repaired(&self, sector: u64) -> bool {
        let parts = || self.other.iter().flat_map(|(_, parts)| parts);
        parts().any(|part| part.start < sector + SECTOR)
            && (self.len != self.own_len || parts().any(|part| sector < part.end))
    }
}

impl<F: File> File for PreviewFile<F> {
    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let most = buf.len();
        let place = |at: u64| usize::try_from(at.saturating_sub(offset)).map_or(most, |at| at.min(most));
        let end = place(self.len);
        let (stored, beyond) = buf[..end].split_at_mut(place(self.own_len).min(end));
        if let Some(own) = &self.own {
            // The reader has to see the error of a bad sector, unless a repair overwrites it.
            let mut stays_bad = self.other.is_none();
            if !stays_bad {
                read_noting_bad(own, stored, offset, &mut |sector| stays_bad |= !self.is_repaired(sector))?;
            }
            if stays_bad {
                read_exact_at(own, stored, offset)?;
            }
        }
        beyond.fill(0);
        if let Some((other, parts)) = &self.other {
            for part in parts {
                read_exact_at(other, &mut buf[place(part.start)..place(part.end)], part.start.max(offset))?;
            }
        }
        Ok(end)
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
