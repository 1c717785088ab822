//! Identifies the file system under a directory, and describes what it cannot guarantee.

use std::path::Path;
use std::{fmt, io};

/// The type of a file system, as far as it affects durability.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FileSystemKind {
    /// ext4, or ext2 and ext3, which carry the same magic number.
    Ext4,
    /// xfs.
    Xfs,
    /// btrfs. It is copy-on-write, so zero-filling a file reserves no space.
    Btrfs,
    /// ZFS, which is also copy-on-write.
    Zfs,
    /// tmpfs or ramfs. Nothing survives a power loss.
    Tmpfs,
    /// NFS. Locks and syncs are only as reliable as the server.
    Nfs,
    /// Any other.
    Other,
    /// SMB or CIFS.
    Smb,
    /// CephFS.
    Ceph,
    /// 9p, which virtual machines and WSL use to share a directory with their host.
    NineP,
    /// Any file system in user space, such as GlusterFS, sshfs, s3fs or virtiofs.
    Fuse,
    /// Another network or cluster file system, such as AFS, Lustre, GPFS or GFS2.
    OtherNetwork,
}

#[cfg(all(target_os = "linux", not(seawall_portable)))]
impl FileSystemKind {
    /// What an operator should know before trusting a store to this file system.
    pub(super) fn caveat(self) -> Option<&'static str> {
        Some(match self {
            Self::Ext4 | Self::Xfs | Self::Other => return None,
            Self::Btrfs | Self::Zfs => {
                "the file system copies on write: the reserve may not last on a full disk"
            }
            Self::Tmpfs => "the files are in memory: nothing survives a power loss",
            Self::Nfs => "NFS is a network file system: a sync is as durable as the server makes it",
            Self::Smb => "SMB is a network file system: a sync is as durable as the server makes it",
            Self::Ceph => "CephFS is a network file system: a sync is as durable as the server makes it",
            Self::NineP => "9p is a network file system: a sync is as durable as the server makes it",
            Self::OtherNetwork => {
                "this is a network file system: a sync is as durable as the server makes it"
            }
            Self::Fuse => {
                "this is a FUSE file system: a sync is as durable as its user-space driver makes it"
            }
        })
    }
}

impl fmt::Display for FileSystemKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
            Self::Btrfs => "btrfs",
            Self::Zfs => "zfs",
            Self::Tmpfs => "tmpfs",
            Self::Nfs => "nfs",
            Self::Other => "other",
            Self::Smb => "smb",
            Self::Ceph => "ceph",
            Self::NineP => "9p",
            Self::Fuse => "fuse",
            Self::OtherNetwork => "network",
        })
    }
}

/// The type of the file system that holds `path`, or its nearest existing parent. Outside Linux it is always
/// [`FileSystemKind::Other`].
pub fn file_system_kind(path: impl AsRef<Path>) -> io::Result<FileSystemKind> {
    let path = path.as_ref();
    let there = path.ancestors().find(|dir| dir.exists());
    kind_of(match there {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    })
}

#[cfg(target_os = "linux")]
fn kind_of(path: &Path) -> io::Result<FileSystemKind> {
    Ok(kind(&rustix::fs::statfs(path)?))
}

#[cfg(target_os = "linux")]
pub(super) fn kind(stat: &rustix::fs::StatFs) -> FileSystemKind {
    // linux/magic.h, XFS_SUPER_MAGIC from the xfs headers, ZFS_SUPER_MAGIC from those of OpenZFS.
    match stat.f_type as u32 {
        0xEF53 => FileSystemKind::Ext4,
        0x5846_5342 => FileSystemKind::Xfs,
        0x9123_683E => FileSystemKind::Btrfs,
        0x2FC1_2FC1 => FileSystemKind::Zfs,
        // tmpfs and ramfs.
        0x0102_1994 | 0x8584_58F6 => FileSystemKind::Tmpfs,
        0x6969 => FileSystemKind::Nfs,
        0x517B | 0xFF53_4D42 | 0xFE53_4D42 => FileSystemKind::Smb,
        0x00C3_6400 => FileSystemKind::Ceph,
        0x0102_1997 => FileSystemKind::NineP,
        0x6573_5546 => FileSystemKind::Fuse,
        // OpenAFS, the kernel's AFS, Coda, NCP, OCFS2 and GFS2.
        0x5346_414F | 0x6B41_4653 | 0x7375_7245 | 0x564C | 0x7461_636F | 0x0116_1970 => {
            FileSystemKind::OtherNetwork
        }
        // Lustre, GPFS, BeeGFS, PanFS and VirtualBox's shared folders, which linux/magic.h does not list.
        0x0BD0_0BD0 | 0x4750_4653 | 0x1983_0326 | 0xAAD7_AAEA | 0x786F_4256 => FileSystemKind::OtherNetwork,
        _ => FileSystemKind::Other,
    }
}

#[cfg(not(target_os = "linux"))]
fn kind_of(_path: &Path) -> io::Result<FileSystemKind> {
    Ok(FileSystemKind::Other)
}

#[cfg(all(test, target_os = "linux", not(seawall_portable)))]
mod tests {
    use super::*;

    #[test]
    fn network_and_user_space_file_systems_have_a_caveat() {
        let caveat = |magic: u32| {
            let mut stat = rustix::fs::statfs("/").unwrap();
            stat.f_type = magic as _;
            kind(&stat).caveat()
        };
        for (magics, word) in [
            (&[0x6969][..], "NFS"),
            (&[0x517B, 0xFF53_4D42, 0xFE53_4D42], "SMB"),
            (&[0x00C3_6400], "CephFS"),
            (&[0x0102_1997], "9p"),
            (&[0x6573_5546], "FUSE"),
            (&[0x5346_414F, 0x0BD0_0BD0, 0x4750_4653, 0x0116_1970, 0x786F_4256], "network"),
            (&[0x0102_1994, 0x8584_58F6], "in memory"),
        ] {
            for magic in magics {
                assert!(caveat(*magic).is_some_and(|text| text.contains(word)), "{magic:#x}");
            }
        }
        let (ext4, xfs, overlay) = (0xEF53, 0x5846_5342, 0x794C_7630);
        assert_eq!([ext4, xfs, overlay].map(caveat), [None; 3]);
    }
}
