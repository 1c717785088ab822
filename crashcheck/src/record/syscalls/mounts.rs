//! Finds the mount that a path would be on if crashcheck had mounted nothing over it.

use std::fs;
use std::path::Path;

use nix::unistd::Pid;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

/// The source of every mount that crashcheck makes: the recorder, crash states and private temporary directories.
const OURS: &str = "crashcheck";

/// The mount tables of a traced thread and of the tracer. Mount IDs are unique across namespaces.
pub(super) struct Mounts(String);

/// A mount, described so that its copies in other namespaces are equal to it.
#[derive(Debug, PartialEq, Eq)]
struct Mount<'m> {
    /// The device of its superblock. Unlike `st_dev`, this is the same for all btrfs subvolumes.
    device: &'m str,
    mount_point: &'m str,
}

impl Mounts {
    pub(super) fn of(pid: Pid) -> Self {
        let read = |task: &str| fs::read(format!("/proc/{task}/mountinfo")).unwrap_or_default();
        Self(String::from_utf8_lossy(&[read(&pid.to_string()), read("thread-self")].concat()).into_owned())
    }

    /// Whether `syncfs` on one path would cover the other.
    pub(super) fn share_file_system(&self, one: &Path, other: &Path) -> bool {
        self.under(one).zip(self.under(other)).is_some_and(|(one, other)| one.device == other.device)
    }

    /// Whether a rename or link between two paths would be possible.
    pub(super) fn share_mount(&self, one: &Path, other: &Path) -> bool {
        self.under(one).is_some_and(|one| Some(one) == self.under(other))
    }

    fn under(&self, path: &Path) -> Option<Mount<'_>> {
        self.beneath(statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::MNT_ID).ok()?.stx_mnt_id)
    }

    /// The mount with this ID, or its nearest ancestor that is not ours.
    fn beneath(&self, id: u64) -> Option<Mount<'_>> {
        let prefix = format!("{id} ");
        let (place, origin) =
            self.0.lines().find_map(|line| line.strip_prefix(&prefix))?.split_once(" - ")?;
        let [parent, device, _root, mount_point, ..] = place.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        match parent.parse().ok()? {
            parent if parent != id && origin.split(' ').nth(1) == Some(OURS) => self.beneath(parent),
            _ => Some(Mount { device, mount_point }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_own_mounts_are_looked_through() {
        let mounts = Mounts(
            "2 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n\
             21 2 8:2 / /srv rw - xfs /dev/sda2 rw\n\
             22 21 0:40 / /srv/data rw - tmpfs crashcheck rw\n\
             23 22 0:41 / /srv/data rw - fuse crashcheck rw\n"
                .to_owned(),
        );
        assert_eq!(mounts.beneath(23), Some(Mount { device: "8:2", mount_point: "/srv" }));
        assert_eq!(mounts.beneath(2), Some(Mount { device: "8:1", mount_point: "/" }));
        assert_eq!(mounts.beneath(3), None);
    }
}
