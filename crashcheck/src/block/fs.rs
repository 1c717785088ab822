//! Creates and mounts the file systems of block mode, always with `nosuid` and `nodev`.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;
use nix::mount::MsFlags;
use serde::Serialize;
use strum::IntoStaticStr;

use crate::block::disk::Disk;
use crate::block::mounts::file;
use crate::block::tools::{AMPLE, run, tool};

/// A file system of the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ValueEnum, Serialize, IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum FileSystem {
    /// ext4
    Ext4,
    /// XFS
    Xfs,
    /// Btrfs
    Btrfs,
    /// ext3
    Ext3,
    /// ext2, which has no journal: e2fsck repairs each state
    Ext2,
}

impl FileSystem {
    /// The name, as the kernel knows it.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// The default device size in bytes, kept small so that states are quick to build.
    #[must_use]
    pub fn default_size(self) -> u64 {
        match self {
            Self::Ext2 | Self::Ext3 | Self::Ext4 => 16 << 20,
            Self::Xfs => 32 << 20,
            Self::Btrfs => 128 << 20,
        }
    }

    /// Whether several devices of one image can be mounted at once.
    #[must_use]
    pub fn mounts_copies(self) -> bool {
        self != Self::Btrfs
    }

    /// Runs mkfs with extra arguments, and returns the image.
    ///
    /// # Errors
    /// [`Missing`](crate::block::mounts::Missing) if mkfs is not installed, or its error message.
    pub fn make(self, size: u64, args: &str) -> anyhow::Result<Disk> {
        let path = file("base.img");
        File::create(&path)?.set_len(size)?;
        let (program, package, always): (_, _, &[&str]) = match self {
            // Nothing is left for the kernel to do in the background.
            Self::Ext4 => (
                "mkfs.ext4",
                "e2fsprogs",
                &["-q", "-F", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0"],
            ),
            Self::Ext3 => ("mkfs.ext3", "e2fsprogs", &["-q", "-F", "-b", "4096"]),
            Self::Ext2 => ("mkfs.ext2", "e2fsprogs", &["-q", "-F", "-b", "4096"]),
            Self::Xfs => ("mkfs.xfs", "xfsprogs", &["-q", "-f"]),
            Self::Btrfs => ("mkfs.btrfs", "btrfs-progs", &["-q", "-f"]),
        };
        let mut command = Command::new(tool(program, package)?);
        command.args(always).args(args.split_whitespace()).arg(&path);
        // mkfs.xfs requires these, which xfstests sets, for a file system under 300 MB.
        command.envs([("TEST_DIR", "1"), ("TEST_DEV", "1"), ("QA_CHECK_FS", "1")]);
        run(&mut command, AMPLE)?;
        let disk = Disk::read(&File::open(&path)?)?;
        fs::remove_file(&path)?;
        Ok(disk)
    }

    /// The options for `mount -o`: the file system's own, the user's, then the mandatory ones.
    #[must_use]
    pub fn options(self, users: &str) -> String {
        // Several copies of one image are mounted at once.
        let own = if self == Self::Xfs { "nouuid" } else { "" };
        let all = [own, users.trim().trim_start_matches("-o").trim(), "nosuid,nodev"];
        all.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(",")
    }

    /// The options for an untrusted image. Unless the user overrides them, they add `noexec` and, for ext,
    /// `errors=continue`, because an image can ask for a kernel panic on errors.
    #[must_use]
    pub fn wary_options(self, users: &str) -> String {
        let has = |name: &str| users.split(',').any(|option| option.trim().starts_with(name));
        let no_exec = if has("exec") { "" } else { ",noexec" };
        let errors =
            if matches!(self, Self::Xfs | Self::Btrfs) || has("errors=") { "" } else { ",errors=continue" };
        format!("{}{no_exec}{errors}", self.options(users))
    }

    /// Runs fsck on an image without a journal, as a reboot would. Returns the error if it cannot be repaired.
    pub(crate) fn repair(self, image: &Path, limit: Duration) -> anyhow::Result<Option<String>> {
        if self != Self::Ext2 {
            return Ok(None);
        }
        // Codes below 4 say that all is repaired.
        let mut command = Command::new("/bin/sh");
        command.args(["-c", r#""$0" -fy "$1"; test $? -lt 4"#]).arg(tool("e2fsck", "e2fsprogs")?);
        Ok(run(command.arg(image), limit).err().map(|e| format!("e2fsck does not repair it: {e:#}")))
    }

    /// Makes the kernel forget a device that is no longer mounted: btrfs remembers the newest state that it
    /// saw, and refuses older ones on other devices.
    pub(crate) fn forget(self, device: &Path) -> anyhow::Result<()> {
        if self != Self::Btrfs {
            return Ok(());
        }
        let mut command = Command::new(tool("btrfs", "btrfs-progs")?);
        run(command.args(["device", "scan", "--forget"]).arg(device), AMPLE)
    }
}

/// Splits the options of `mount -o` into the flags and data of mount(2).
#[must_use]
pub fn flags(options: &str) -> (MsFlags, String) {
    let mut flags = MsFlags::empty();
    let mut rest: Vec<&str> = Vec::new();
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option {
            "defaults" | "rw" | "async" | "exec" => {}
            "ro" => flags |= MsFlags::MS_RDONLY,
            "sync" => flags |= MsFlags::MS_SYNCHRONOUS,
            "dirsync" => flags |= MsFlags::MS_DIRSYNC,
            "noatime" => flags |= MsFlags::MS_NOATIME,
            "nodiratime" => flags |= MsFlags::MS_NODIRATIME,
            "relatime" => flags |= MsFlags::MS_RELATIME,
            "strictatime" => flags |= MsFlags::MS_STRICTATIME,
            "nodev" => flags |= MsFlags::MS_NODEV,
            "nosuid" => flags |= MsFlags::MS_NOSUID,
            "noexec" => flags |= MsFlags::MS_NOEXEC,
            other => rest.push(other),
        }
    }
    (flags, rest.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_options_are_split_into_flags_and_data() {
        let (bits, data) = flags(&FileSystem::Xfs.options("-o noatime,logbsize=32k,ro"));
        let always = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        assert_eq!(bits, MsFlags::MS_NOATIME | MsFlags::MS_RDONLY | always);
        assert_eq!(data, "nouuid,logbsize=32k");
        let (bits, data) = flags(&FileSystem::Ext4.wary_options("exec,errors=remount-ro"));
        assert_eq!((bits, data.as_str()), (always, "errors=remount-ro"));
        let (bits, data) = flags(&FileSystem::Ext4.wary_options(""));
        assert_eq!((bits, data.as_str()), (always | MsFlags::MS_NOEXEC, "errors=continue"));
    }
}
