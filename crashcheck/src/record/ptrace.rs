//! The seccomp filters that stop a traced program at selected system calls, and access to its registers.
//!
//! `sync_file_range` guarantees no durability, so it is ignored. If ptrace is not permitted, the program runs untraced
//! and the caller reports that. A traced program cannot trace others, gain privileges through setuid, be stopped by job
//! control or receive real-time signals. Calls from another ABI, such as 32-bit programs, are not seen.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};
use nix::libc;
use nix::sys::ptrace;
use nix::sys::signal::{Signal, raise};
use nix::unistd::Pid;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
    TargetArch,
};
use serde::{Deserialize, Serialize};

use crate::sandbox::namespaces::die_with;

/// The internal subcommand that installs the filters and executes a traced command.
pub const TRACED: &str = "__traced";

/// A list of system call numbers.
macro_rules! numbers {
    ($($call:ident)*) => { &[$(libc::$call),*] };
}

/// The system calls at which the ptrace recorder stops a program.
pub const SEEN: &[i64] = numbers!(
    SYS_openat SYS_openat2 SYS_write SYS_pwrite64 SYS_writev SYS_pwritev SYS_pwritev2
    SYS_sendfile SYS_splice SYS_copy_file_range SYS_ftruncate SYS_truncate SYS_fallocate
    SYS_mkdirat SYS_mknodat SYS_unlinkat SYS_linkat SYS_symlinkat SYS_renameat2 SYS_renameat
    SYS_fchmod SYS_fchmodat SYS_fchown SYS_fchownat SYS_utimensat
    SYS_setxattr SYS_lsetxattr SYS_fsetxattr SYS_removexattr SYS_lremovexattr SYS_fremovexattr
    SYS_fsync SYS_fdatasync SYS_sync SYS_syncfs SYS_msync SYS_mmap SYS_ioctl
    SYS_newfstatat SYS_statx SYS_faccessat SYS_faccessat2
);
/// Legacy forms of [`SEEN`], which newer architectures lack.
#[cfg(target_arch = "x86_64")]
pub const OLDER: &[i64] = numbers!(
    SYS_open SYS_creat SYS_mkdir SYS_mknod SYS_unlink SYS_rmdir SYS_link SYS_symlink SYS_rename SYS_chmod
    SYS_chown SYS_lchown SYS_utime SYS_utimes SYS_futimesat SYS_stat SYS_lstat SYS_access
);
/// Legacy forms of [`SEEN`]: none on this architecture.
#[cfg(not(target_arch = "x86_64"))]
pub const OLDER: &[i64] = &[];
/// `fchmodat2`, `setxattrat` and `removexattrat`, which have these numbers on every architecture.
pub const NEWER: &[i64] = &[452, 463, 466];
/// The calls that set up `io_uring` or AIO, whose writes ptrace cannot see.
pub const RINGS: &[i64] = numbers!(SYS_io_uring_setup SYS_io_setup);

/// The calls that can open a file for reading, besides `openat2`.
pub(super) const OPENS: &[i64] = &[
    libc::SYS_openat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_open,
];

/// The calls that remove a file.
pub(super) const UNLINKS: &[i64] = &[
    libc::SYS_unlinkat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_unlink,
];

/// Whether ptrace recording supports this architecture.
#[must_use]
pub fn is_supported() -> bool {
    cfg!(any(target_arch = "x86_64", target_arch = "aarch64"))
}

/// Which calls a program is stopped at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stops {
    /// `sync`, `syncfs`, and the other calls of which FUSE receives too little.
    Syncs,
    /// Every call that changes a directory. Setting up `io_uring` or AIO fails with `ENOSYS`.
    Calls,
    /// The same, but `io_uring` and AIO are allowed, and recorded as a gap.
    CallsAndRings,
}

impl Stops {
    /// One filter per seccomp action.
    fn filters(self) -> anyhow::Result<Vec<BpfProgram>> {
        let refused = SeccompAction::Errno(libc::ENOSYS.cast_unsigned());
        let trace = |calls: &[i64]| filter(calls, SeccompAction::Trace(0));
        let seen = [SEEN, OLDER, NEWER].concat();
        Ok(match self {
            Self::Syncs => vec![compile(with_fuse()?, SeccompAction::Trace(0))?],
            Self::Calls => vec![filter(RINGS, refused)?, trace(&seen)?],
            Self::CallsAndRings => vec![trace(&[RINGS, &seen].concat())?],
        })
    }
}

/// A seccomp filter that applies `action` to `calls`, and allows everything else.
///
/// # Errors
/// If there are no filters for this processor.
pub fn filter(calls: &[i64], action: SeccompAction) -> anyhow::Result<BpfProgram> {
    compile(calls.iter().map(|call| (*call, Vec::new())).collect(), action)
}

/// System calls, each with the conditions on its arguments. A call without conditions always matches.
type Rules = BTreeMap<i64, Vec<SeccompRule>>;

/// The calls that are intercepted alongside FUSE.
fn with_fuse() -> anyhow::Result<Rules> {
    let flags = |argument, mask: i32, value: i32| {
        let [mask, value] = [mask, value].map(|bits| u64::from(bits.cast_unsigned()));
        let test =
            SeccompCondition::new(argument, SeccompCmpArgLen::Dword, SeccompCmpOp::MaskedEq(mask), value)?;
        anyhow::Ok(vec![SeccompRule::new(vec![test])?])
    };
    let always: &[i64] = numbers!(
        SYS_sync SYS_syncfs SYS_truncate SYS_ftruncate SYS_renameat SYS_renameat2 SYS_linkat SYS_openat2
    );
    let mut rules: Rules = always.iter().map(|call| (*call, Vec::new())).collect();
    rules.insert(libc::SYS_msync, flags(2, libc::MS_SYNC, libc::MS_SYNC)?);
    rules.insert(libc::SYS_mmap, flags(3, libc::MAP_SHARED | libc::MAP_ANONYMOUS, libc::MAP_SHARED)?);
    // An open matters if it truncates, or if the program may write to a file outside the directory through it.
    let opens = |argument| {
        let each = [libc::O_TRUNC, libc::O_WRONLY, libc::O_RDWR].map(|flag| flags(argument, flag, flag));
        anyhow::Ok(each.into_iter().collect::<anyhow::Result<Vec<_>>>()?.concat())
    };
    rules.insert(libc::SYS_openat, opens(2)?);
    #[cfg(target_arch = "x86_64")]
    {
        rules.extend([libc::SYS_rename, libc::SYS_link, libc::SYS_creat].map(|call| (call, Vec::new())));
        rules.insert(libc::SYS_open, opens(1)?);
    }
    Ok(rules)
}

fn compile(calls: Rules, action: SeccompAction) -> anyhow::Result<BpfProgram> {
    let arch = TargetArch::try_from(std::env::consts::ARCH)?;
    let mut program = BpfProgram::try_from(SeccompFilter::new(calls, SeccompAction::Allow, action, arch)?)?;
    // seccompiler kills programs of another ABI. Let them run instead.
    let kill = u32::from(SeccompAction::KillProcess);
    for instruction in program.iter_mut().filter(|instruction| instruction.k == kill) {
        instruction.k = u32::from(SeccompAction::Allow);
    }
    Ok(program)
}

/// Executes a command under the parent's ptrace.
///
/// # Errors
/// If it cannot be run.
pub fn traced(arguments: &[OsString]) -> anyhow::Result<i32> {
    let [starter, stops, program, arguments @ ..] = arguments else { bail!("no command") };
    let (stops, further): (Stops, Vec<i64>) =
        serde_json::from_slice(stops.as_encoded_bytes()).context("no such stops")?;
    // If the tracer died before setting its options, this process would stay stopped forever.
    die_with(starter)?;
    if ptrace::traceme().is_ok() {
        // The tracer sets its options while this is stopped: without them a filtered call would fail.
        raise(Signal::SIGSTOP)?;
        let further = (!further.is_empty()).then(|| filter(&further, SeccompAction::Trace(0))).transpose()?;
        for filter in stops.filters()?.into_iter().chain(further) {
            seccompiler::apply_filter(&filter).context("a seccomp filter")?;
        }
    }
    let e = Command::new(program).args(arguments).exec();
    bail!("{}: {e}", Path::new(program).display())
}

/// The system call registers of a stopped thread.
pub struct Registers {
    /// The call's number.
    pub call: i64,
    /// Its arguments, until it returned.
    pub arguments: [u64; 6],
    /// Its return value, once it has returned.
    pub result: i64,
}

impl Registers {
    /// Reads a thread's registers.
    ///
    /// # Errors
    /// If it is gone.
    #[cfg(target_arch = "x86_64")]
    pub fn of(pid: Pid) -> anyhow::Result<Self> {
        let regs = ptrace::getregs(pid)?;
        let arguments = [regs.rdi, regs.rsi, regs.rdx, regs.r10, regs.r8, regs.r9];
        Ok(Self { call: regs.orig_rax.cast_signed(), arguments, result: regs.rax.cast_signed() })
    }

    /// Reads a thread's registers.
    ///
    /// # Errors
    /// If it is gone.
    #[cfg(target_arch = "aarch64")]
    pub fn of(pid: Pid) -> anyhow::Result<Self> {
        let regs = ptrace::getregs(pid)?.regs;
        let arguments = [regs[0], regs[1], regs[2], regs[3], regs[4], regs[5]];
        Ok(Self { call: regs[8].cast_signed(), arguments, result: regs[0].cast_signed() })
    }

    /// This architecture is not supported.
    ///
    /// # Errors
    /// Always.
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    pub fn of(_pid: Pid) -> anyhow::Result<Self> {
        bail!("ptrace recording is not supported on this architecture")
    }
}

/// Changes the result of the call from which a stopped thread is returning.
pub(super) fn set_result(pid: Pid, result: i64) -> anyhow::Result<()> {
    #[cfg(target_arch = "x86_64")]
    ptrace::setregs(pid, libc::user_regs_struct { rax: result.cast_unsigned(), ..ptrace::getregs(pid)? })?;
    #[cfg(target_arch = "aarch64")]
    {
        let mut all = ptrace::getregs(pid)?;
        all.regs[0] = result.cast_unsigned();
        ptrace::setregs(pid, all)?;
    }
    anyhow::ensure!(is_supported(), "thread {pid} cannot get the result {result} on this architecture");
    Ok(())
}

/// Whether there is no ptrace at all, as when an emulator runs the programs of another processor.
pub(super) fn is_missing() -> bool {
    ptrace::getevent(Pid::this()) == Err(nix::Error::ENOSYS)
}
