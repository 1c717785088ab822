//! Private shared memory, semaphores and message queues, which disappear with the program's namespaces.
//!
//! System V objects and POSIX message queues belong to an IPC namespace. POSIX shared memory and semaphores are files
//! directly in `/dev/shm`, which gets a new tmpfs. The directories that were in it stay visible and shared, because the
//! user may keep programs or data there.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::Context;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use rustix::fs::{CWD, FileType, Mode, mknodat};

use crate::sandbox::path_fd::{at, named};

const MEMORY: &str = "/dev/shm";
const QUEUES: &str = "/dev/mqueue";
const FLAGS: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV);
const NONE: Option<&str> = None;

/// Gives this process, which must have its own mount namespace, private IPC objects of every kind. The files that are
/// already in `/dev/shm` stay visible only if `keep_files` is set.
pub(crate) fn isolate(keep_files: bool) -> anyhow::Result<()> {
    new_namespace()?;
    let Ok(old) = at(MEMORY.as_ref()) else { return Ok(()) };
    mount(Some("crashcheck"), MEMORY, Some("tmpfs"), FLAGS, Some("mode=1777"))
        .context("mounting a private /dev/shm")?;
    for entry in fs::read_dir(named(&old))?.flatten() {
        // Its owner may remove the entry at any time.
        let _ = keep(&entry, keep_files);
    }
    Ok(())
}

/// Shows an entry of the old `/dev/shm` in the new one.
fn keep(entry: &fs::DirEntry, keep_files: bool) -> anyhow::Result<()> {
    let (kind, new) = (entry.file_type()?, Path::new(MEMORY).join(entry.file_name()));
    if kind.is_symlink() {
        return Ok(symlink(fs::read_link(entry.path())?, new)?);
    } else if kind.is_dir() {
        fs::create_dir(&new)?;
    } else if keep_files || !kind.is_file() {
        // The recorder would take an open for a write of the program.
        mknodat(CWD, &new, FileType::RegularFile, Mode::RUSR, 0)?;
    } else {
        return Ok(());
    }
    Ok(mount(Some(&entry.path()), &new, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)?)
}

/// Enters a new IPC namespace. A mount of `/dev/mqueue` shows the namespace that it was made in, so it is replaced.
pub(crate) fn new_namespace() -> anyhow::Result<()> {
    unshare(CloneFlags::CLONE_NEWIPC).context("creating an IPC namespace")?;
    if Path::new(QUEUES).is_dir() {
        // A user namespace cannot remove the mounts that it inherited, but can cover them.
        let _ = umount2(QUEUES, MntFlags::MNT_DETACH);
        let _ = mount(Some("mqueue"), QUEUES, Some("mqueue"), FLAGS, NONE);
    }
    Ok(())
}

/// Discards the System V objects and message queues that a checker left behind, if there are any.
pub(crate) fn renew() {
    // Each table begins with a line of headings.
    let is_used = |table| fs::read_to_string(table).is_ok_and(|table| table.lines().count() > 1);
    let has_queues = || fs::read_dir(QUEUES).is_ok_and(|mut queues| queues.next().is_some());
    if ["/proc/sysvipc/shm", "/proc/sysvipc/sem", "/proc/sysvipc/msg"].into_iter().any(is_used)
        || has_queues()
    {
        // Best effort, like the checker's other private places.
        let _ = new_namespace();
    }
}
