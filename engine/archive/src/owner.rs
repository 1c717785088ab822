//! Gives what root adds to a local archive to the archive's owner, who might not be able to read it otherwise.

use std::io;
use std::path::Path;

#[cfg(unix)]
pub(crate) fn inherit(archive: &Path, name: &str) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, lchown};
    let owner = archive.metadata()?;
    let path = archive.join(name);
    let is_ours = |file: std::fs::Metadata| file.uid() == 0 && (file.is_dir() || file.nlink() == 1);
    if owner.uid() != 0 && path.symlink_metadata().is_ok_and(is_ours) {
        lchown(path, Some(owner.uid()), Some(owner.gid()))?;
    }
    Ok(())
}

#[cfg(not(unix))]
pub(crate) fn inherit(_archive: &Path, _name: &str) -> io::Result<()> {
    Ok(())
}
