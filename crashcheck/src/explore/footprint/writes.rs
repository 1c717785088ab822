//! Finds out which paths a checker changes, and what a rerun tries that its confinement refuses.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::libc;
use rustix::fs::{StatVfsMountFlags, statvfs};

use super::notify::{Answer, Call, intercept, listen};
use super::observer::{RENAMEAT, path};
use crate::sandbox::confinement::Confinement;
use crate::sandbox::privileges::{Acting, Rights};
use crate::trace::stash::Made;
use crashcheck_console::names;

/// The calls that change a path.
const CHANGES: &[i64] = &[
    libc::SYS_openat,
    libc::SYS_mkdirat,
    libc::SYS_mknodat,
    libc::SYS_unlinkat,
    libc::SYS_linkat,
    libc::SYS_symlinkat,
    libc::SYS_truncate,
    RENAMEAT,
    libc::SYS_renameat2,
];
/// Their legacy forms.
#[cfg(target_arch = "x86_64")]
const OLDER: &[i64] = &[
    libc::SYS_open,
    libc::SYS_creat,
    libc::SYS_mkdir,
    libc::SYS_rmdir,
    libc::SYS_unlink,
    libc::SYS_link,
    libc::SYS_symlink,
    libc::SYS_rename,
];
#[cfg(not(target_arch = "x86_64"))]
const OLDER: &[i64] = &[];
/// The calls that reach other processes.
const CONTACTS: &[i64] = &[
    libc::SYS_socket,
    libc::SYS_connect,
    libc::SYS_kill,
    libc::SYS_pidfd_send_signal,
    libc::SYS_shmget,
    libc::SYS_semget,
    libc::SYS_msgget,
    libc::SYS_mq_open,
];

/// The paths that a call changes, with its links resolved. Only a rename has two.
fn changed_paths(call: Call) -> Vec<PathBuf> {
    let writes = |flags: usize| call.arguments[flags] as i32 & (libc::O_ACCMODE | libc::O_CREAT) != 0;
    let name = |dir, text| {
        let path = path(call, dir, text).ok()?;
        Some(fs::canonicalize(path.parent()?).ok()?.join(path.file_name()?))
    };
    let file = |dir, text| name(dir, text).map(|path| fs::canonicalize(&path).unwrap_or(path));
    let paths = match call.number.unwrap_or(-1) {
        libc::SYS_openat if writes(2) => vec![file(Some(0), 1)],
        libc::SYS_truncate => vec![file(None, 0)],
        libc::SYS_mkdirat | libc::SYS_mknodat | libc::SYS_unlinkat => vec![name(Some(0), 1)],
        libc::SYS_linkat => vec![name(Some(2), 3)],
        libc::SYS_symlinkat => vec![name(Some(1), 2)],
        RENAMEAT | libc::SYS_renameat2 => vec![name(Some(0), 1), name(Some(2), 3)],
        #[cfg(target_arch = "x86_64")]
        number => match number {
            libc::SYS_open if writes(1) => vec![file(None, 0)],
            libc::SYS_creat => vec![file(None, 0)],
            libc::SYS_mkdir | libc::SYS_rmdir | libc::SYS_unlink => vec![name(None, 0)],
            libc::SYS_link | libc::SYS_symlink => vec![name(None, 1)],
            libc::SYS_rename => vec![name(None, 0), name(None, 1)],
            _ => Vec::new(),
        },
        #[cfg(not(target_arch = "x86_64"))]
        _ => Vec::new(),
    };
    paths.into_iter().flatten().collect()
}

/// Runs `check` as `user`, and returns the paths that it changes in `states`. There are none if it cannot be observed.
pub(in crate::explore) fn changes_in(
    states: &Path,
    user: Option<Rights>,
    check: impl FnOnce() + Send,
) -> anyhow::Result<Vec<Made>> {
    let mut changes = Vec::new();
    listen(&[CHANGES, OLDER].concat(), check, |call| {
        let _acting = Acting::to_inspect(user);
        for (path, made) in changed_paths(call).iter().zip([Made::Path, Made::Tree]) {
            changes.extend(path.strip_prefix(states).map(|path| made(path.to_owned())));
        }
    })?;
    Ok(changes)
}

/// What a change to a path would have changed, if the confinement refuses it.
fn refused_change(path: &Path, confinement: &Confinement) -> Option<String> {
    let place = match fs::metadata(path) {
        Ok(meta) if !meta.is_file() => path,
        _ => path.parent()?,
    };
    let is_writable = confinement.writable().any(|dir| place.starts_with(dir))
        && !statvfs(place).ok()?.f_flag.contains(StatVfsMountFlags::RDONLY);
    let is_own_stream = place == Path::new("/dev/null") || place.starts_with("/proc");
    (!is_writable && !is_own_stream).then(|| format!("changes {}", names::text(place.as_os_str())))
}

/// Describes the address of a `connect`.
fn address(call: Call) -> Option<String> {
    let mut bytes = [0; size_of::<libc::sockaddr_un>()];
    let len = bytes.len().min(call.arguments[2] as usize);
    let memory = File::open(format!("/proc/{}/mem", call.thread)).ok()?;
    memory.read_exact_at(&mut bytes[..len], call.arguments[1]).ok()?;
    let port = u16::from_be_bytes([bytes[2], bytes[3]]);
    Some(match i32::from(u16::from_ne_bytes([bytes[0], bytes[1]])) {
        libc::AF_INET => SocketAddr::from((<[u8; 4]>::try_from(&bytes[4..8]).ok()?, port)).to_string(),
        libc::AF_INET6 => SocketAddr::from((<[u8; 16]>::try_from(&bytes[8..24]).ok()?, port)).to_string(),
        _ => {
            String::from_utf8_lossy(bytes[2..].split(|byte| *byte == 0).find(|name| !name.is_empty())?).into()
        }
    })
}

/// Runs `check` as `user`, and describes each action that the confinement may have kept from working.
pub(in crate::explore) fn refused_actions(
    confinement: &Confinement,
    user: Option<Rights>,
    check: impl FnOnce() + Send,
) -> anyhow::Result<BTreeSet<String>> {
    let mut actions = BTreeSet::new();
    intercept(&[CHANGES, OLDER, CONTACTS].concat(), check, |call| {
        let _acting = Acting::to_inspect(user);
        actions.extend(changed_paths(call).iter().filter_map(|path| refused_change(path, confinement)));
        let Some(number) = call.number else { return Answer::Run };
        if number == libc::SYS_connect {
            actions.extend(address(call).map(|address| format!("connects to {address}")));
        }
        // A call that the listener lets run would bypass the confinement's filter.
        if !confinement.refuses(number, call.arguments) {
            return Answer::Run;
        }
        if number != libc::SYS_socket {
            actions.insert("uses signals or System V IPC".to_owned());
            return Answer::Fail(libc::ENOSYS);
        }
        let kind = if call.arguments[0] as i32 == libc::AF_UNIX { "Unix" } else { "network" };
        actions.insert(format!("opens a {kind} socket"));
        // With a descriptor that is no socket, the command goes on until it shows the address.
        File::open("/dev/null").map_or(Answer::Fail(libc::ENOSYS), |null| Answer::Descriptor(null.into()))
    })?;
    Ok(actions)
}
