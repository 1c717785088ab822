//! Decides which metadata a file or directory gets in a state, and applies it.
//!
//! Metadata can grant privileges, and anyone can forge a recording. So owners, a file's setuid and setgid bits, and
//! extended attributes outside `user.` are applied only from a recording that this user made. Even then, the bits and
//! those attributes are dropped if the file cannot have its recorded owner.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, XattrFlags, removexattr, setxattr, utimensat};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};

use crate::sandbox::privileges::Rights;
use crate::trace::metadata::{Node, xattr_names};
use crate::trace::recording::Recording;

/// The mode that lets the owner change a file or directory, and keeps everyone else out.
pub(crate) const UNLOCKED: u32 = 0o700;
/// The setuid and setgid bits.
const SET_ID: u32 = 0o6000;

/// Where the metadata of states comes from.
#[derive(Debug)]
pub(super) struct Policy<'r> {
    pub(super) recording: &'r Recording,
    /// The user that owns everything, in place of the recorded owners.
    pub(super) user: Option<Rights>,
    /// The mode of directories in a recording that has none for them.
    pub(super) dir_mode: u32,
}

/// The metadata of one file or directory in a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Attributes<'r> {
    pub(super) mode: u32,
    pub(super) owner: Rights,
    /// Whether `owner` is the one in a trusted recording.
    has_recorded_owner: bool,
    is_file: bool,
    modified: Option<(i64, i64)>,
    xattrs: &'r [(Vec<u8>, Vec<u8>)],
}

impl<'r> Policy<'r> {
    pub(super) fn of(&self, node: Node, cut: usize) -> Attributes<'r> {
        let Recording { metadata, modes, origin, .. } = self.recording;
        let stat = metadata.stat(node, cut);
        let recorded = stat.filter(|stat| origin.here && self.user.is_none_or(|user| user.uid == stat.uid));
        let owner = recorded.map(|stat| Rights { uid: stat.uid, gid: stat.gid }).or(self.user);
        let mode = match (stat, node) {
            (Some(stat), _) => stat.mode & 0o7777,
            (None, Node::File(ino)) => modes.get(&ino).map_or(0o644, |mode| mode & 0o777),
            (None, Node::Dir(_)) => self.dir_mode,
        };
        Attributes {
            mode,
            owner: owner.unwrap_or_else(|| Rights { uid: geteuid().as_raw(), gid: getegid().as_raw() }),
            has_recorded_owner: recorded.is_some(),
            is_file: matches!(node, Node::File(_)),
            modified: stat.map(|stat| stat.modified),
            xattrs: metadata.xattrs(node, cut),
        }
    }
}

impl Attributes<'_> {
    /// Replaces all metadata of a file or directory.
    pub(super) fn apply(&self, path: &Path) -> io::Result<()> {
        // A change of owner clears the setuid bit and capabilities, so it comes first.
        let is_owned = if_possible(chown(path, Some(self.owner.uid), Some(self.owner.gid)))?;
        let may_grant = is_owned && self.has_recorded_owner;
        let present = xattr_names(path)?;
        if !present.is_empty() || !self.xattrs.is_empty() {
            unlock(path)?;
        }
        // Setting an ACL (`system.`) can take away the write permission that `user.` attributes need, so it comes last.
        for name in present {
            if_possible(removexattr(path, &name[..]).map_err(Into::into))?;
        }
        for (name, value) in
            self.xattrs.iter().rev().filter(|(name, _)| may_grant || name.starts_with(b"user."))
        {
            if_possible(setxattr(path, &name[..], value, XattrFlags::empty()).map_err(Into::into))?;
        }
        if let Some((tv_sec, nanos)) = self.modified {
            let time = Timespec { tv_sec, tv_nsec: nanos.clamp(0, 999_999_999) };
            let times = Timestamps { last_access: time, last_modification: time };
            if_possible(utimensat(CWD, path, &times, AtFlags::empty()).map_err(Into::into))?;
        }
        let mode = if self.is_file && !may_grant { self.mode & !SET_ID } else { self.mode };
        if_possible(fs::set_permissions(path, Permissions::from_mode(mode))).map(drop)
    }
}

/// Lets the owner change a file or directory, whatever its mode was. A plain directory may belong to another user.
pub(in crate::trace) fn unlock(path: &Path) -> io::Result<()> {
    if_possible(fs::set_permissions(path, Permissions::from_mode(UNLOCKED))).map(drop)
}

/// Returns `false` for a change that this user, user namespace or file system does not allow.
pub(crate) fn if_possible(changed: io::Result<()>) -> io::Result<bool> {
    match changed.as_ref().map_err(Errno::from_io_error) {
        Err(Some(Errno::PERM | Errno::ACCESS | Errno::INVAL | Errno::NOTSUP)) => Ok(false),
        _ => changed.map(|()| true),
    }
}
