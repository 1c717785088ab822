//! Reads the system call and the arguments of a stopped thread.
//!
//! Paths are resolved through `/proc/TID`, so that the tracer can open them. Legacy calls are converted to their `*at`
//! forms.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::libc;
use nix::unistd::Pid;

use crate::record::ptrace::Registers;
use crate::record::stacks::Mapping;

/// The longest path that the kernel takes.
const MOST_PATH: usize = 4096;

/// A thread that is about to make a call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Thread {
    pub(super) pid: Pid,
    /// The call's number.
    pub(super) call: i64,
    pub(super) arguments: [u64; 6],
}

/// What is known of an open file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Open {
    pub(super) position: u64,
    pub(super) flags: i32,
}

/// Converts a legacy call to its `*at` form.
#[cfg(target_arch = "x86_64")]
fn newer(call: i64, [a, b, c, d, e, f]: [u64; 6]) -> (i64, [u64; 6]) {
    let here = i64::from(libc::AT_FDCWD).cast_unsigned();
    let creating = libc::O_CREAT | libc::O_WRONLY | libc::O_TRUNC;
    let creating = u64::from(creating.cast_unsigned());
    let removing = u64::from(libc::AT_REMOVEDIR.cast_unsigned());
    match call {
        libc::SYS_open => (libc::SYS_openat, [here, a, b, c, 0, 0]),
        libc::SYS_creat => (libc::SYS_openat, [here, a, creating, b, 0, 0]),
        libc::SYS_mkdir => (libc::SYS_mkdirat, [here, a, b, 0, 0, 0]),
        libc::SYS_mknod => (libc::SYS_mknodat, [here, a, b, c, 0, 0]),
        libc::SYS_unlink => (libc::SYS_unlinkat, [here, a, 0, 0, 0, 0]),
        libc::SYS_rmdir => (libc::SYS_unlinkat, [here, a, removing, 0, 0, 0]),
        libc::SYS_link => (libc::SYS_linkat, [here, a, here, b, 0, 0]),
        libc::SYS_symlink => (libc::SYS_symlinkat, [a, here, b, 0, 0, 0]),
        libc::SYS_rename => (libc::SYS_renameat2, [here, a, here, b, 0, 0]),
        libc::SYS_renameat => (libc::SYS_renameat2, [a, b, c, d, 0, 0]),
        libc::SYS_chmod => (libc::SYS_fchmodat, [here, a, b, 0, 0, 0]),
        libc::SYS_chown | libc::SYS_lchown => (libc::SYS_fchownat, [here, a, b, c, 0, 0]),
        libc::SYS_utime | libc::SYS_utimes => (libc::SYS_utimensat, [here, a, 0, 0, 0, 0]),
        libc::SYS_futimesat => (libc::SYS_utimensat, [a, b, 0, 0, 0, 0]),
        libc::SYS_stat | libc::SYS_lstat | libc::SYS_access => (libc::SYS_newfstatat, [here, a, 0, 0, 0, 0]),
        _ => (call, [a, b, c, d, e, f]),
    }
}

/// A call in its newer form.
#[cfg(not(target_arch = "x86_64"))]
fn newer(call: i64, [a, b, c, d, e, f]: [u64; 6]) -> (i64, [u64; 6]) {
    match call {
        libc::SYS_renameat => (libc::SYS_renameat2, [a, b, c, d, 0, 0]),
        _ => (call, [a, b, c, d, e, f]),
    }
}

/// The `/proc` path of a thread's file descriptor.
pub(super) fn descriptor(pid: Pid, fd: i32) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}/fd/{fd}"))
}

impl Thread {
    /// The call that a stopped thread is about to make.
    pub(super) fn stopped(pid: Pid) -> anyhow::Result<Self> {
        let Registers { call, arguments, .. } = Registers::of(pid)?;
        let (call, arguments) = newer(call, arguments);
        Ok(Self { pid, call, arguments })
    }

    /// An argument that is an `int`, such as a descriptor.
    pub(super) fn int(&self, number: usize) -> i32 {
        let low = self.arguments[number] & 0xffff_ffff;
        u32::try_from(low).expect("32 bits").cast_signed()
    }

    /// The metadata of the descriptor in argument `number`.
    pub(super) fn stat(&self, number: usize) -> Option<Metadata> {
        fs::metadata(descriptor(self.pid, self.int(number))).ok()
    }

    /// For `msync`: the inode number and file range of each shared mapping that the call covers, in order.
    pub(super) fn mapped_ranges(&self) -> Option<Vec<(u64, Range<u64>)>> {
        let [from, len, ..] = self.arguments;
        let maps = fs::read(format!("/proc/{}/maps", self.pid)).ok()?;
        let pages =
            from..from.checked_add(len)?.checked_next_multiple_of(rustix::param::page_size() as u64)?;
        let part = |mapping: Mapping<'_>| Some((mapping.inode, mapping.shared(&pages)?));
        Some(String::from_utf8_lossy(&maps).lines().filter_map(Mapping::parse).filter_map(part).collect())
    }

    /// Bytes of its memory.
    pub(super) fn memory(&self, from: u64, len: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; len];
        let memory = File::open(format!("/proc/{}/mem", self.pid)).ok()?;
        let read = memory.read_at(&mut bytes, from).ok()?;
        bytes.truncate(read);
        Some(bytes)
    }

    /// A number in its memory.
    pub(super) fn word(&self, from: u64) -> Option<u64> {
        self.memory(from, 8)?.try_into().ok().map(u64::from_ne_bytes)
    }

    fn text(&self, from: u64) -> Option<OsString> {
        // The string may end just before an unmapped page.
        let to_page = usize::try_from(4096 - from % 4096).ok()?;
        let mut bytes = self.memory(from, to_page)?;
        if !bytes.contains(&0) {
            bytes.extend(self.memory(from + bytes.len() as u64, MOST_PATH).unwrap_or_default());
        }
        let end = bytes.iter().position(|byte| *byte == 0)?;
        bytes.truncate(end);
        Some(OsString::from_vec(bytes))
    }

    /// The text of an argument.
    pub(super) fn string(&self, number: usize) -> Option<OsString> {
        self.text(self.arguments[number])
    }

    /// The path in argument `number`, relative to the directory descriptor in argument `dir`.
    pub(super) fn path(&self, dir: usize, number: usize) -> Option<PathBuf> {
        let text = self.string(number)?;
        let pid = self.pid;
        if text.is_empty() {
            return Some(descriptor(pid, self.int(dir)));
        }
        if text.as_bytes().first() == Some(&b'/') {
            // `/proc/self` must refer to the traced thread, not to the tracer.
            let own = ["/proc/self/", "/proc/thread-self/"];
            let rest = own.iter().find_map(|own| text.as_bytes().strip_prefix(own.as_bytes()));
            return Some(match rest {
                Some(rest) => PathBuf::from(format!("/proc/{pid}")).join(OsStr::from_bytes(rest)),
                None => {
                    PathBuf::from(format!("/proc/{pid}/root")).join(Path::new(&text).strip_prefix("/").ok()?)
                }
            });
        }
        let from = match self.int(dir) {
            libc::AT_FDCWD => PathBuf::from(format!("/proc/{pid}/cwd")),
            fd => descriptor(pid, fd),
        };
        Some(from.join(text))
    }
}

impl Open {
    /// Whether a shared mapping of it is writable, or can be made so.
    pub(super) fn can_store(&self) -> bool {
        self.flags & libc::O_ACCMODE == libc::O_RDWR
    }

    /// Reads `/proc/PID/fdinfo/FD`.
    pub(super) fn of(pid: Pid, fd: i32) -> Option<Self> {
        let text = fs::read_to_string(format!("/proc/{pid}/fdinfo/{fd}")).ok()?;
        let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let flags = i32::from_str_radix(field("flags:")?, 8).ok()?;
        Some(Self { position: field("pos:")?.parse().ok()?, flags })
    }
}
