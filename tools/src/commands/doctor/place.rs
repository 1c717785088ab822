//! Finds a directory's mount and the disks under it.
//!
//! The sources are /proc/self/fdinfo and mountinfo (see proc(5)), and sysfs (see the kernel's
//! Documentation/block/stat.rst and ABI/stable/sysfs-block).

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::Serialize;

/// The unit of the kernel's counters, regardless of the disk's sector size.
const SECTOR: u64 = 512;

/// The storage under a directory.
#[derive(Debug, Serialize)]
pub(super) struct Place {
    /// The file system type, as in mount(8).
    pub(super) file_system: String,
    /// Mount and superblock options, separated by commas.
    pub(super) options: String,
    /// The block device, if it is local.
    pub(super) device: Option<String>,
    /// Whether an underlying disk has a volatile write cache.
    pub(super) has_write_cache: bool,
    /// Whether an underlying disk reports itself as rotational.
    pub(super) rotates: bool,
    /// Bytes that are free for this user.
    pub(super) free: u64,
    pub(super) kernel: String,
    /// Whether this is ext2, or ext4 without a journal.
    #[serde(skip)]
    pub(super) lacks_journal: bool,
    /// The sysfs directories of the underlying disks.
    #[serde(skip)]
    disks: Vec<PathBuf>,
}

/// What was written to disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Disks {
    pub(super) bytes: u64,
    /// Cache flushes; `None` before Linux 5.5, which does not count them.
    pub(super) flushes: Option<u64>,
}

impl Place {
    pub(super) fn of(dir: &Path) -> io::Result<Self> {
        let mount = Mount::of(dir)?;
        let own = mount.disk();
        let disks = own.as_deref().map_or_else(all_disks, leaves);
        let space = rustix::fs::statvfs(dir)?;
        let says = |name: &str, text: &str| {
            own.is_some() && disks.iter().any(|disk| read(&disk.join("queue").join(name)) == text)
        };
        Ok(Self {
            device: own.as_deref().and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned()),
            has_write_cache: says("write_cache", "write back"),
            rotates: says("rotational", "1"),
            free: space.f_bavail.saturating_mul(space.f_frsize),
            kernel: read(Path::new("/proc/sys/kernel/osrelease")),
            lacks_journal: mount.lacks_journal(),
            file_system: mount.kind,
            options: mount.options,
            disks,
        })
    }

    /// Whether this is a network file system.
    pub(super) fn is_remote(&self) -> bool {
        let remote = ["nfs", "nfs4", "cifs", "smb3", "9p", "ceph", "afs", "coda", "lustre", "gpfs", "beegfs"];
        remote.contains(&self.file_system.as_str())
    }

    /// Writes since boot to the underlying disks, or to all disks if those are unknown.
    pub(super) fn written(&self) -> Disks {
        let counts = self.disks.iter().map(|disk| {
            let text = read(&disk.join("stat"));
            let count = |at| text.split_whitespace().nth(at).and_then(|count| count.parse::<u64>().ok());
            (count(6).unwrap_or(0) * SECTOR, count(15))
        });
        counts.fold(Disks::default(), |all, (bytes, flushes)| Disks {
            bytes: all.bytes + bytes,
            flushes: flushes.map(|flushes| all.flushes.unwrap_or(0) + flushes),
        })
    }
}

impl Disks {
    pub(super) fn since(self, before: Self) -> Self {
        let flushes = self.flushes.zip(before.flushes).map(|(now, before)| now.saturating_sub(before));
        Self { bytes: self.bytes.saturating_sub(before.bytes), flushes }
    }
}

/// A line of mountinfo.
struct Mount {
    device: String,
    kind: String,
    source: String,
    options: String,
}

impl Mount {
    fn of(dir: &Path) -> io::Result<Self> {
        let open = File::open(dir)?;
        let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", open.as_raw_fd()))?;
        let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:")).map(str::trim);
        let table = fs::read_to_string("/proc/self/mountinfo")?;
        let line = table.lines().find(|line| line.split(' ').next() == id);
        line.and_then(Self::parse)
            .ok_or_else(|| io::Error::other("its mount is not listed in /proc/self/mountinfo"))
    }

    fn parse(line: &str) -> Option<Self> {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut mount = mount.split(' ').skip(2);
        let (device, own) = (mount.next()?, mount.nth(2)?);
        let mut file_system = file_system.split(' ').map(str::to_owned);
        let (kind, source) = (file_system.next()?, file_system.next()?);
        let options = format!("{own},{}", file_system.next()?);
        Some(Self { device: device.into(), kind, source, options })
    }

    /// The ext4 driver lists each mount under the name of its partition.
    fn lacks_journal(&self) -> bool {
        let device = fs::canonicalize(Path::new("/sys/dev/block").join(&self.device)).unwrap_or_default();
        let task = |name| read(&Path::new("/sys/fs/ext4").join(name).join("journal_task"));
        self.kind == "ext2" || device.file_name().is_some_and(|name| task(name) == "<none>")
    }

    /// The disk's sysfs directory. A multi-device file system has an anonymous device number, so its mount source is used.
    fn disk(&self) -> Option<PathBuf> {
        let numbers = match self.device.starts_with("0:") {
            true => {
                let number = fs::metadata(&self.source).ok()?.rdev();
                format!("{}:{}", rustix::fs::major(number), rustix::fs::minor(number))
            }
            false => self.device.clone(),
        };
        let found = fs::canonicalize(Path::new("/sys/dev/block").join(numbers)).ok()?;
        // Counters and queue settings belong to the whole disk, not the partition.
        if found.join("partition").exists() { found.parent().map(Path::to_path_buf) } else { Some(found) }
    }
}

/// The disks under a device-mapper or md device, or else the device itself.
fn leaves(device: &Path) -> Vec<PathBuf> {
    let parts = names(&device.join("slaves"));
    if parts.is_empty() {
        vec![device.to_path_buf()]
    } else {
        parts.iter().flat_map(|part| leaves(part)).collect()
    }
}

/// Every disk that is neither a loop device nor stacked on other devices.
fn all_disks() -> Vec<PathBuf> {
    let is_made_of_another =
        |disk: &PathBuf| disk.join("loop").exists() || !names(&disk.join("slaves")).is_empty();
    names(Path::new("/sys/block")).into_iter().filter(|disk| !is_made_of_another(disk)).collect()
}

fn names(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| fs::canonicalize(entry.path()).ok()).collect()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_mountinfo_is_read_with_any_number_of_optional_fields() {
        for optional in ["", "shared:1 ", "shared:1 master:2 "] {
            let line = format!("36 35 98:0 /r /mnt rw,noatime {optional}- ext4 /dev/root rw,barrier=0");
            let mount = Mount::parse(&line).expect("it is well-formed");
            assert_eq!(
                (mount.device.as_str(), mount.kind.as_str(), mount.source.as_str()),
                ("98:0", "ext4", "/dev/root")
            );
            assert_eq!(mount.options, "rw,noatime,rw,barrier=0");
        }
        assert!(Mount::parse("36 35 98:0 / /mnt rw").is_none());
    }
}
