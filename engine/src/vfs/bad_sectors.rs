//! Makes a sector that cannot be read look like a corrupt one, so that checksums decide what it costs.
//!
//! A sector counts as bad only if reading it fails both before and after a successful read of another sector from the
//! disk. A disk that is offline fails that read too, and its errors are returned as they are.

use std::borrow::Cow;
use std::io;
use std::ops::Range;

use seawall_format::identity;

use super::write::write_all_at;
use super::{Access, DynFile, DynVfs, File, read_exact_at};

/// The unit in which the page cache fails a read.
pub(crate) const SECTOR: u64 = super::PAGE;
/// Stands in for unreadable bytes. Zeros would pass for padding or for unused space.
const FILLER: u8 = 0xbd;
/// The distances, in sectors, at which a readable one is looked for. The file's first and last are tried too. Bad sectors
/// tend to be adjacent and slow to fail, so the distances grow before the gaps between them are tried.
const NEIGHBOURS: [u64; 10] = [1, 4, 16, 64, 2, 3, 5, 6, 7, 8];
/// The codes of a failed read: `ERROR_CRC` and `ERROR_IO_DEVICE` on Windows, and `EIO` elsewhere.
const MEDIA_ERRORS: &[i32] = if cfg!(windows) { &[23, 1117] } else { &[5] };

fn is_media_error(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| MEDIA_ERRORS.contains(&code))
}

/// Like [`read_exact_at`], but fills in bad sectors. The caller must verify what it uses.
#[inline]
pub(crate) fn read_or_fill(file: &(impl File + ?Sized), buf: &mut [u8], offset: u64) -> io::Result<()> {
    read_noting_bad(file, buf, offset, &mut |_| ())
}

/// Like [`read_or_fill`], and calls `bad` with the offset of each bad sector.
#[inline]
pub(crate) fn read_noting_bad(
    file: &(impl File + ?Sized),
    buf: &mut [u8],
    offset: u64,
    bad: &mut dyn FnMut(u64),
) -> io::Result<()> {
    match read_exact_at(file, buf, offset) {
        Err(e) if is_media_error(&e) => read_each_sector(file, buf, offset, bad)?.then_some(()).ok_or(e),
        read => read,
    }
}

/// Like [`read_or_fill`], for a file that may have no other sector. The identity file then shows that the disk is online.
pub(crate) fn read_small_or_fill(
    vfs: &DynVfs,
    file: &DynFile,
    buf: &mut [u8],
    offset: u64,
) -> io::Result<()> {
    let Err(e) = read_or_fill(file, buf, offset) else { return Ok(()) };
    // Either copy of the identity may be bad or cut off.
    let is_online =
        |identity: DynFile| [0, SECTOR].into_iter().any(|at| has_readable_neighbour(&identity, at));
    let is_bad = is_media_error(&e)
        && [identity::NAME, identity::NEW_NAME]
            .iter()
            .any(|name| vfs.open(name, Access::Again).is_ok_and(is_online))
        && read_exact_at(file, buf, offset).is_err_and(|e| is_media_error(&e));
    is_bad.then(|| buf.fill(FILLER)).ok_or(e)
}

/// Returns whether there is a bad sector. If not, the error was transient, and the caller reports it.
#[cold]
fn read_each_sector(
    file: &(impl File + ?Sized),
    mut buf: &mut [u8],
    mut offset: u64,
    bad: &mut dyn FnMut(u64),
) -> io::Result<bool> {
    let mut has_bad = false;
    while !buf.is_empty() {
        let sector = offset / SECTOR * SECTOR;
        let (part, rest) = buf.split_at_mut(buf.len().min((sector + SECTOR - offset) as usize));
        match read_exact_at(file, part, offset) {
            Err(e)
                if is_media_error(&e)
                    && has_readable_neighbour(file, sector)
                    && read_exact_at(file, part, offset).is_err_and(|e| is_media_error(&e)) =>
            {
                tracing::warn!(
                    offset = sector,
                    "a sector cannot be read, and is treated as corrupt; check the disk"
                );
                part.fill(FILLER);
                bad(sector);
                has_bad = true;
            }
            read => read?,
        }
        (buf, offset) = (rest, sector + SECTOR);
    }
    Ok(has_bad)
}

fn has_readable_neighbour(file: &(impl File + ?Sized), sector: u64) -> bool {
    let around =
        NEIGHBOURS.into_iter().flat_map(|n| [sector.checked_sub(n * SECTOR), Some(sector + n * SECTOR)]);
    let last = file.len().ok().and_then(|len| len.checked_sub(1)).map(|last| last / SECTOR * SECTOR);
    let ends = [Some(0), last].into_iter().filter(|end| *end != Some(sector));
    around.chain(ends).flatten().any(|at| {
        file.forget(at, SECTOR);
        read_exact_at(file, &mut [0], at).is_ok()
    })
}

/// Whether writes with this alignment can cover only a part of a sector, so that a file needs [`remap`] before it is reused.
pub(crate) fn fails_on_bad_sector(unit: u32) -> bool {
    u64::from(unit) < SECTOR
}

/// Overwrites the bad sectors that a range touches, which makes the disk remap them. A write of less than a sector would
/// fail there, because the kernel has to read the rest.
#[track_caller]
pub(crate) fn remap(file: &DynFile, bytes: Range<u64>) -> io::Result<()> {
    let (len, mut bad) = (file.len()?, Vec::new());
    for at in (bytes.start / SECTOR * SECTOR..bytes.end.min(len)).step_by(SECTOR as usize) {
        read_noting_bad(file, &mut [0], at, &mut |sector| bad.push(sector))?;
    }
    for at in bad {
        write_all_at(file, &[FILLER; SECTOR as usize][..SECTOR.min(len - at) as usize], at)?;
    }
    Ok(())
}

/// Whether the sector at an offset was filled in when these contents of a file were read.
pub(crate) fn is_filled_in(bytes: &[u8], offset: u64) -> bool {
    let sector = bytes.chunks(SECTOR as usize).nth((offset / SECTOR) as usize);
    offset < bytes.len() as u64 && sector.is_some_and(|sector| sector.iter().all(|byte| *byte == FILLER))
}

/// The contents of a file, with each sector that was filled in taken from a second copy.
pub(crate) fn completed_from<'a>(bytes: &'a [u8], copy: &[u8]) -> Cow<'a, [u8]> {
    let (mut completed, len) = (Cow::Borrowed(bytes), SECTOR as usize);
    for (n, (own, other)) in bytes.chunks(len).zip(copy.chunks(len)).enumerate() {
        if own.len() == other.len() && own.iter().all(|byte| *byte == FILLER) {
            completed.to_mut()[n * len..][..own.len()].copy_from_slice(other);
        }
    }
    completed
}
