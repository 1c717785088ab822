//! Moves the entries of one directory into another. It never replaces a file, and can be repeated or reversed after a kill.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, XattrFlags, removexattr, setxattr, utimensat};

use crate::trace::metadata::{Xattrs, read_xattrs, xattr_names};
use crate::trace::state_dir::attributes::{UNLOCKED, if_possible};

/// Both directories are left writable.
pub(super) fn move_entries(from: &Path, to: &Path) -> anyhow::Result<()> {
    [from, to].into_iter().try_for_each(make_writable)?;
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        let source = entry.path();
        move_entry(&source, &to.join(entry.file_name()))
            .with_context(|| format!("moving {}", source.display()))?;
    }
    Ok([to, from].into_iter().try_for_each(sync)?)
}

fn move_entry(from: &Path, to: &Path) -> anyhow::Result<()> {
    let is_dir = fs::symlink_metadata(from)?.is_dir();
    if let Ok(existing) = fs::symlink_metadata(to) {
        ensure!(is_dir && existing.is_dir(), "{} exists too: move one of them away", to.display());
        return merge(from, to, &SavedMetadata::read(to)?);
    }
    match fs::rename(from, to) {
        // overlayfs cannot rename a directory of a container's image, and a user cannot rename a read-only one.
        Err(e) if is_dir && matches!(e.kind(), ErrorKind::CrossesDevices | ErrorKind::PermissionDenied) => {
            let metadata = SavedMetadata::read(from)?;
            fs::create_dir(to)?;
            metadata.apply(to)?;
            if owners(&fs::metadata(to)?) != owners(&metadata.stat) {
                fs::remove_dir(to)?;
                bail!(
                    "it cannot be renamed, and a copy would have another owner or group: change them, or run crashcheck as root"
                );
            }
            to.parent().into_iter().try_for_each(sync)?;
            merge(from, to, &metadata)
        }
        renamed => Ok(renamed?),
    }
}

fn owners(stat: &Metadata) -> [u32; 2] {
    [stat.uid(), stat.gid()]
}

fn merge(from: &Path, to: &Path, metadata: &SavedMetadata) -> anyhow::Result<()> {
    move_entries(from, to).inspect_err(|_| _ = metadata.apply(from))?;
    metadata.apply(to)?;
    Ok(fs::remove_dir(from)?)
}

fn make_writable(dir: &Path) -> io::Result<()> {
    let mode = fs::metadata(dir)?.mode();
    if_possible(fs::set_permissions(dir, Permissions::from_mode(mode | UNLOCKED))).map(drop)
}

pub(super) fn sync(dir: &Path) -> io::Result<()> {
    if_possible(File::open(dir).and_then(|dir| dir.sync_all())).map(drop)
}

/// The owner, mode, times and extended attributes of a directory.
pub(super) struct SavedMetadata {
    stat: Metadata,
    xattrs: Xattrs,
}

impl SavedMetadata {
    pub(super) fn read(dir: &Path) -> io::Result<Self> {
        Ok(Self { stat: fs::metadata(dir)?, xattrs: read_xattrs(dir) })
    }

    /// Leaves out what this user may not set.
    pub(super) fn apply(&self, dir: &Path) -> io::Result<()> {
        let Self { stat, xattrs } = self;
        if_possible(chown(dir, Some(stat.uid()), Some(stat.gid())))?;
        for name in xattr_names(dir)? {
            if_possible(removexattr(dir, &name[..]).map_err(Into::into))?;
        }
        // An ACL can take away the permission to set the others, and sorts before them.
        for (name, value) in xattrs.iter().rev() {
            if_possible(setxattr(dir, &name[..], value, XattrFlags::empty()).map_err(Into::into))?;
        }
        let times = Timestamps {
            last_access: Timespec { tv_sec: stat.atime(), tv_nsec: stat.atime_nsec() },
            last_modification: Timespec { tv_sec: stat.mtime(), tv_nsec: stat.mtime_nsec() },
        };
        if_possible(utimensat(CWD, dir, &times, AtFlags::empty()).map_err(Into::into))?;
        if_possible(fs::set_permissions(dir, stat.permissions())).map(drop)
    }
}
