//! The `quarantine/` directory, and the decision what goes into it.
//!
//! Every automatic step that removes or overwrites damaged data, or data whose value is in doubt, calls [`retire`] first.
//! What is kept is durable before that returns. The engine never changes or removes it.

use std::io;
use std::ops::Range;

use crate::types::error::{Error, Result};
use crate::vfs::bad_sectors::read_small_or_fill;
use crate::vfs::write::write_all_at;
use crate::vfs::{Access, DynFile, DynVfs, File, Unusual};

/// The directory's name.
pub const DIR: &str = "quarantine";
/// The range of a whole file.
pub(crate) const ALL: Range<u64> = 0..u64::MAX;
/// Bytes copied at once.
const WINDOW: u64 = 1 << 20;
/// The most copies for one step. Beyond that, a copy also holds the bytes between two ranges.
const MAX_COPIES: usize = 64;
const DOING: &str = "quarantining corrupt bytes";

/// What the caller is about to do to a file.
#[derive(Clone, Copy)]
pub(crate) enum Step<'a> {
    /// Delete it.
    Delete,
    /// Rename another file over it, which is durable already. No open needs the old one.
    Displace,
    /// Like `Displace`, where the other file is the last copy of acknowledged writes and is lost if the step fails.
    DisplaceByLastCopy,
    /// Replace all of it. It may be missing. Until then an open still needs it.
    Replace,
    /// Discard these ranges of an open file. The path only names the copies.
    Overwrite(&'a DynFile, &'a [Range<u64>]),
}

/// Whether a step may go on if the disk has no space to keep the bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contents {
    /// Whatever is intact in them is stored elsewhere, and an open must not fail for the sake of the rest.
    Expendable,
    /// They may be the last copy of something, or the step can wait for space.
    Needed,
}

/// The outcome of [`retire`].
#[derive(Default)]
pub(crate) struct Retired {
    /// The paths in the quarantine.
    pub kept: Vec<String>,
    /// Whether nothing was kept because the disk is full. After [`Step::Delete`], the file must then stay where it is.
    pub lacks_space: bool,
}

/// Keeps what a step would destroy. Fails with `NoSpace` if the step must wait.
pub(crate) fn retire(vfs: &DynVfs, path: &str, step: Step<'_>, contents: Contents) -> Result<Retired> {
    let kept = match step {
        Step::Delete => move_in(vfs, path),
        Step::Displace | Step::DisplaceByLastCopy | Step::Replace => match vfs.open(path, Access::Again) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(e) => Err(Error::io("open", path)(e)),
            Ok(file) => copy_in(vfs, path, &file, &[ALL]),
        },
        Step::Overwrite(file, ranges) => copy_in(vfs, path, file, ranges),
    };
    let kept = match (kept, step) {
        // A copy is preferred, because a crash after the move and before the caller's rename leaves neither file in place.
        (Err(Error::NoSpace { .. }), Step::Displace) => move_in(vfs, path),
        // A symbolic link or an unreadable file has taken the name of an open segment. It cannot be copied, but it can be moved.
        (Err(_), Step::DisplaceByLastCopy) => move_in(vfs, path).or_else(|e| {
            let is_gone = vfs.open(path, Access::Again).is_err_and(|e| e.kind() == io::ErrorKind::NotFound);
            if is_gone { Ok(Vec::new()) } else { Err(e) }
        }),
        (kept, _) => kept,
    };
    let may_go_on = contents == Contents::Expendable || matches!(step, Step::Delete);
    failpoint!(DamageNeedsRoom, let may_go_on = false);
    match kept {
        // A node with a full disk and one corrupt footer must still start and vote.
        Err(Error::NoSpace { .. }) if may_go_on => {
            tracing::warn!(path, "the disk is full, so nothing of this file was quarantined");
            Ok(Retired { kept: Vec::new(), lacks_space: true })
        }
        kept => Ok(Retired { kept: kept?, lacks_space: false }),
    }
}

/// Creates the directory if it is missing, and returns the paths in it.
fn prepare(vfs: &DynVfs) -> Result<Vec<String>> {
    match vfs.create_dir(DIR) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
        Err(e) => return Err(Error::space(DOING, DIR)(e)),
        Ok(()) => vfs.sync_dir("").map_err(Error::io("sync the directory for", DIR))?,
    }
    Ok(vfs.list(DIR).map_err(Error::io("list", DIR))?.iter().map(|name| format!("{DIR}/{name}")).collect())
}

/// The paths that the bytes of a file from `start` on may get.
fn paths_for(path: &str, start: u64) -> impl Iterator<Item = String> {
    let stem = path.replace('/', "-");
    (0_u64..).map(move |n| format!("{DIR}/{stem}-{start:08x}-{n}.bytes"))
}

/// Durably renames a file into the quarantine, which needs no space for its data.
fn move_in(vfs: &DynVfs, path: &str) -> Result<Vec<String>> {
    let taken = prepare(vfs)?;
    let kept = paths_for(path, 0).find(|it| !taken.contains(it)).expect("some file name is unused");
    // Its writer may have been killed before the fsync. A file that a checkpoint shares cannot be opened, and is durable.
    if let Ok(file) = vfs.open(path, Access::ReadWrite) {
        file.sync_all().map_err(Error::io("sync", path))?;
    }
    vfs.rename(path, &kept).map_err(Error::space(DOING, path))?;
    // The new name comes first, so that a crash in between cannot leave the file without any.
    vfs.sync_dir(DIR).map_err(Error::io("sync", DIR))?;
    let parent = path.rsplit_once('/').map_or("", |(dir, _)| dir);
    vfs.sync_dir(parent).map_err(Error::io("sync the directory for", path))?;
    Ok(vec![kept])
}

/// Durably copies ranges of a file, as far as it has them. Adjacent ranges share a copy.
fn copy_in(vfs: &DynVfs, path: &str, file: &DynFile, ranges: &[Range<u64>]) -> Result<Vec<String>> {
    let len = file.len().map_err(Error::io("stat", path))?;
    let mut ranges: Vec<_> = ranges.iter().map(|it| it.start..it.end.min(len)).collect();
    ranges.retain(|range| !range.is_empty());
    ranges.sort_by_key(|range| range.start);
    let mut runs: Vec<_> = ranges.chunk_by(|range, next| range.end == next.start).collect();
    if runs.len() > MAX_COPIES {
        runs = ranges.chunks(ranges.len().div_ceil(MAX_COPIES)).collect();
    }
    let span = |run: &[Range<u64>]| run[0].start..run.iter().fold(0, |end, range| range.end.max(end));
    runs.into_iter().map(|run| keep(vfs, path, file, span(run))).collect()
}

/// Copies one range, and returns the copy's path. An identical copy is reused, and a failed one is removed.
fn keep(vfs: &DynVfs, path: &str, file: &DynFile, bytes: Range<u64>) -> Result<String> {
    let taken = prepare(vfs)?;
    for copy in paths_for(path, bytes.start) {
        if !taken.contains(&copy) {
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
    let kept = match vfs.open(copy, Access::ReadWrite) {
        // A file that was moved here may be shared with a checkpoint.
        Err(e) if e.get_ref().is_some_and(|inner| inner.is::<Unusual>()) => return Ok(false),
        kept => kept?,
    };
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
