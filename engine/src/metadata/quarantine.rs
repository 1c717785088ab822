//! The `quarantine/` directory, which keeps copies of corrupt bytes for later analysis.
//!
//! A copy is durable before the original is overwritten. The engine never changes or removes a finished copy.

use std::io;
use std::ops::Range;

use crate::types::error::{Error, Result};
use crate::vfs::bad_sectors::read_small_or_fill;
use crate::vfs::write::write_all_at;
use crate::vfs::{Access, DynFile, DynVfs, File};

/// The directory's name.
pub const DIR: &str = "quarantine";
/// Bytes copied at once.
const WINDOW: u64 = 1 << 20;
const DOING: &str = "quarantining corrupt bytes";

/// Durably copies a range of a file, up to its end, into the quarantine, and returns the copy's path. An
/// identical copy is reused, and a failed one is removed.
pub(crate) fn keep(vfs: &DynVfs, path: &str, file: &DynFile, bytes: Range<u64>) -> Result<String> {
    match vfs.create_dir(DIR) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
        Err(e) => return Err(Error::space(DOING, DIR)(e)),
        Ok(()) => vfs.sync_dir("").map_err(Error::io("sync the directory for", DIR))?,
    }
    let taken = vfs.list(DIR).map_err(Error::io("list", DIR))?;
    let stem = path.replace('/', "-");
    let len = file.len().map_err(Error::io("stat", path))?;
    let bytes = bytes.start..bytes.end.min(len).max(bytes.start);
    for n in 0.. {
        let name = format!("{stem}-{:08x}-{n}.bytes", bytes.start);
        let copy = format!("{DIR}/{name}");
        if !taken.contains(&name) {
            let into = vfs.create(&copy).map_err(Error::space(DOING, &copy))?;
            let copied = fill(vfs, &into, file, &bytes).and_then(|()| into.sync_all());
            copied.map_err(|e| {
                drop(vfs.remove(&copy));
                Error::space(DOING, &copy)(e)
            })?;
        } else if !is_copy(vfs, &copy, file, &bytes).map_err(Error::io("read", &copy))? {
            continue;
        }
        vfs.sync_dir(DIR).map_err(Error::io("sync", DIR))?;
        return Ok(copy);
    }
    unreachable!("some file name is unused")
}

fn windows(bytes: &Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = bytes.end;
    (bytes.start..end).step_by(1 << 20).map(move |at| at..end.min(at + WINDOW))
}

/// Returns fewer bytes if the file has shrunk meanwhile. A resync changes the lengths of a mirror member's files.
fn read(vfs: &DynVfs, file: &DynFile, bytes: Range<u64>) -> io::Result<Vec<u8>> {
    let mut raw = vec![0; usize::try_from(bytes.end - bytes.start).expect("a window is small")];
    let Err(error) = read_small_or_fill(vfs, file, &mut raw, bytes.start) else { return Ok(raw) };
    match file.len().map(|len| len.max(bytes.start)) {
        Ok(end) if error.kind() == io::ErrorKind::UnexpectedEof && end < bytes.end => {
            read(vfs, file, bytes.start..end)
        }
        _ => Err(error),
    }
}

fn fill(vfs: &DynVfs, into: &DynFile, file: &DynFile, bytes: &Range<u64>) -> io::Result<()> {
    windows(bytes).try_for_each(|window| {
        let at = window.start - bytes.start;
        write_all_at(into, &read(vfs, file, window)?, at)
    })
}

/// Whether `copy` already holds these bytes. If so, makes it durable, because an earlier open may have died
/// first.
fn is_copy(vfs: &DynVfs, copy: &str, file: &DynFile, bytes: &Range<u64>) -> io::Result<bool> {
    let kept = vfs.open(copy, Access::ReadWrite)?;
    if kept.len()? != bytes.end - bytes.start {
        return Ok(false);
    }
    for window in windows(bytes) {
        let (from, to) = (window.start - bytes.start, window.end - bytes.start);
        let raw = read(vfs, file, window)?;
        if read(vfs, &kept, from..to)? != raw {
            return Ok(false);
        }
        // Rewrite it: after a failed sync, the bytes may exist only in the page cache.
        write_all_at(&kept, &raw, from)?;
    }
    kept.sync_all()?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::mem::MemVfs;

    #[test]
    fn a_file_that_has_shrunk_is_copied_up_to_its_new_end() {
        for old_len in [6, WINDOW + 1] {
            let vfs = MemVfs::new();
            let [file, copy] = ["file", "copy"].map(|name| vfs.erased().create(name).unwrap());
            write_all_at(&file, b"bytes", 0).unwrap();
            fill(&vfs.erased(), &copy, &file, &(0..old_len)).unwrap();
            assert_eq!(vfs.image().read("copy").unwrap(), b"bytes");
        }
    }
}
