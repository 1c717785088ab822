//! Makes files appear empty to the checker without a mount, by answering the calls that open them.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::libc;
use rustix::fs::{MemfdFlags, memfd_create};

use super::notify::{Answer, Call, intercept};
use super::observer::path;
use crate::sandbox::privileges::{Acting, Rights};

const OPENS: &[i64] = &[
    libc::SYS_openat,
    libc::SYS_openat2,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_open,
];
/// A signal can spoil an attempt.
const ATTEMPTS: usize = 4;

/// Runs `check`, whose commands run as `user`. Returns `None` if this is not possible here, as before Linux 5.9.
pub(in crate::explore) fn with_empty<T: Send>(
    files: &[PathBuf],
    user: Option<Rights>,
    mut check: impl FnMut() -> T + Send,
) -> anyhow::Result<Option<T>> {
    let files: Vec<_> = files.iter().filter_map(|file| identity(file)).collect();
    let substitute = |call| {
        let file = opened(call).or_else(|| {
            let _acting = Acting::to_inspect(user).ok()??;
            opened(call)
        })?;
        files.contains(&file).then(|| memfd_create("empty", MemfdFlags::CLOEXEC).ok())?
    };
    let answer = |call| substitute(call).map_or(Answer::Run, Answer::Descriptor);
    let mut attempts = (0..ATTEMPTS).map(|_| intercept(OPENS, &mut check, answer));
    Ok(attempts.find_map(Result::transpose).transpose()?)
}

fn opened(call: Call) -> Option<(u64, u64)> {
    let path = match call.number? {
        libc::SYS_openat | libc::SYS_openat2 => path(call, Some(0), 1),
        _ => path(call, None, 0),
    };
    identity(&path.ok()?)
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|meta| (meta.dev(), meta.ino()))
}
