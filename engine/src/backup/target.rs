//! Refuses targets of backups and restores that are inside a store.
//!
//! A store is recognised by its identity file, not by its path. That covers both members of a mirror, and any path to them.

use std::path::{Component, Path, PathBuf};

use seawall_format::segment::parse_name;
use seawall_format::types::Identity;

use crate::inspect::identify;
use crate::metadata::identity;
use crate::types::error::{Error, Result};
use crate::vfs::DynVfs;

/// Checks that a directory, which need not exist, is neither a store nor inside one. Follows symbolic links and `..`.
/// Call it before you write a backup's [files](super::Backup::files) there.
///
/// # Errors
/// [`Error::InsideStore`].
pub fn refuse_inside_store(dir: impl AsRef<Path>) -> Result<()> {
    refuse(affected(dir.as_ref()).iter().flat_map(|dir| dir.ancestors()), |_| true)
}

/// Refuses a directory of the real file system that is below a directory of this store.
pub(crate) fn refuse_inside(target: &DynVfs, source: &Identity) -> Result<()> {
    let Some(target) = target.as_os() else { return Ok(()) };
    refuse(affected(target.root()).iter().flat_map(|dir| dir.ancestors().skip(1)), |found| found == source)
}

/// Refuses a directory of the real file system that is `source` or is below it, even if `source` has lost its identity file.
pub(crate) fn refuse_within(target: &DynVfs, source: &DynVfs) -> Result<()> {
    let paths = |vfs: &DynVfs| vfs.as_os().map(|vfs| affected(vfs.root())).unwrap_or_default();
    let store = paths(source).pop().filter(|store| paths(target).iter().any(|dir| dir.starts_with(store)));
    store.map_or(Ok(()), |store| Err(Error::InsideStore { store }))
}

fn refuse<'a>(mut dirs: impl Iterator<Item = &'a Path>, is_source: impl Fn(&Identity) -> bool) -> Result<()> {
    let store = dirs.find(|dir| {
        let vfs = DynVfs::at(dir);
        // An operator may have saved a copy of the identity file here, so segments are required too.
        dir.join(identity::NAME).is_file()
            && vfs.list("").is_ok_and(|names| names.iter().any(|name| parse_name(name).is_some()))
            && identify(&vfs).is_ok_and(|found| is_source(&found.shape.identity))
    });
    store.map_or(Ok(()), |store| Err(Error::InsideStore { store: store.to_owned() }))
}

/// The resolved paths of a directory and of each directory that would be created on the way to it.
fn affected(dir: &Path) -> Vec<PathBuf> {
    let (mut resolved, mut affected) = (PathBuf::new(), Vec::new());
    for part in std::path::absolute(dir).unwrap_or_default().components() {
        if part == Component::ParentDir {
            resolved.pop();
            continue;
        }
        let next = resolved.join(part);
        resolved = next.canonicalize().unwrap_or_else(|_| {
            let missing = next.read_link().map_or_else(|_| next.clone(), |link| resolved.join(link));
            affected.push(missing.clone());
            missing
        });
    }
    affected.push(resolved);
    affected
}
