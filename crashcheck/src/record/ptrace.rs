//! Stops a program at the calls that matter, and nowhere else.
//!
//! I own the traced program and its stops: a seccomp filter stops a thread at those calls, [`calls`] is told when one
//! begins and when it returned, and the thread goes on when that is noted. Beside a recording file system those are the
//! calls that no file system is told of, `sync` and `syncfs`; without one, all that change a directory. (T1) Forks,
//! threads and new programs are followed. (T2) `sync_file_range` promises nothing that outlives a crash, so it is no
//! sync and is not looked at. (T3) Where tracing is not permitted the program runs without, and I say that it does. What
//! being traced costs a program: it cannot trace another, set-user-id programs gain nothing, job control does not stop
//! it, and a real-time signal cannot be passed on. Programs of another word size than ours are let through unseen.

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
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, SeccompRule, TargetArch};
use serde::{Deserialize, Serialize};

use crate::sandbox::namespaces::die_with;

/// What asks this program to become a traced one.
pub const TRACED: &str = "__traced";

/// The numbers of some calls.
macro_rules! numbers {
    ($($call:ident)*) => { &[$(libc::$call),*] };
}

/// The calls at which a program stops.
pub const SEEN: &[i64] = numbers!(
    SYS_openat SYS_openat2 SYS_write SYS_pwrite64 SYS_writev SYS_pwritev SYS_pwritev2
    SYS_sendfile SYS_splice SYS_copy_file_range SYS_ftruncate SYS_truncate SYS_fallocate
    SYS_mkdirat SYS_mknodat SYS_unlinkat SYS_linkat SYS_symlinkat SYS_renameat2 SYS_renameat SYS_fchmod SYS_fchmodat
    SYS_fsync SYS_fdatasync SYS_sync SYS_syncfs SYS_msync SYS_mmap SYS_ioctl
    SYS_newfstatat SYS_statx SYS_faccessat SYS_faccessat2
);
/// Older forms of them, which new machines do not have.
#[cfg(target_arch = "x86_64")]
pub const OLDER: &[i64] = numbers!(
    SYS_open SYS_creat SYS_mkdir SYS_mknod SYS_unlink SYS_rmdir SYS_link SYS_symlink SYS_rename SYS_chmod
    SYS_stat SYS_lstat SYS_access
);
/// Older forms of them, of which there are none here.
#[cfg(not(target_arch = "x86_64"))]
pub const OLDER: &[i64] = &[];
/// The calls that set up a ring, through which writes go that no call tells of.
pub const RINGS: &[i64] = numbers!(SYS_io_uring_setup SYS_io_setup);

/// Whether this machine's calls are known.
#[must_use]
pub fn is_supported() -> bool {
    cfg!(any(target_arch = "x86_64", target_arch = "aarch64"))
}

/// Which calls a program is stopped at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stops {
    /// Those that sync everything.
    Syncs,
    /// All that change a directory; rings are refused, as by a kernel that has none.
    Calls,
    /// The same, and those that set up a ring.
    CallsAndRings,
}

impl Stops {
    /// One filter for each thing that is done with a call.
    fn filters(self) -> anyhow::Result<Vec<BpfProgram>> {
        let refused = SeccompAction::Errno(libc::ENOSYS.cast_unsigned());
        let trace = |calls: &[i64]| filter(calls, SeccompAction::Trace(0));
        let seen = [SEEN, OLDER].concat();
        Ok(match self {
            Self::Syncs => vec![trace(&[libc::SYS_sync, libc::SYS_syncfs])?],
            Self::Calls => vec![filter(RINGS, refused)?, trace(&seen)?],
            Self::CallsAndRings => vec![trace(&[RINGS, &seen].concat())?],
        })
    }
}

/// Does something with some calls, and lets everything else through.
///
/// # Errors
/// If there are no filters for this processor.
pub fn filter(calls: &[i64], action: SeccompAction) -> anyhow::Result<BpfProgram> {
    let calls: BTreeMap<i64, Vec<SeccompRule>> = calls.iter().map(|call| (*call, Vec::new())).collect();
    let arch = TargetArch::try_from(std::env::consts::ARCH)?;
    let mut program = BpfProgram::try_from(SeccompFilter::new(calls, SeccompAction::Allow, action, arch)?)?;
    // The library kills programs of another word size; ours are to run as they did.
    let kill = u32::from(SeccompAction::KillProcess);
    for instruction in program.iter_mut().filter(|instruction| instruction.k == kill) {
        instruction.k = u32::from(SeccompAction::Allow);
    }
    Ok(program)
}

/// Becomes a command that its parent traces.
///
/// # Errors
/// If it cannot be run.
pub fn traced(arguments: &[OsString]) -> anyhow::Result<i32> {
    let [starter, stops, program, arguments @ ..] = arguments else { bail!("no command") };
    let stops: Stops = serde_json::from_slice(stops.as_encoded_bytes()).context("no such stops")?;
    // Until the tracer has set its options, its end would leave this stopped for good.
    die_with(starter)?;
    if ptrace::traceme().is_ok() {
        // The tracer sets its options while this is stopped: without them a filtered call would fail.
        raise(Signal::SIGSTOP)?;
        for filter in stops.filters()? {
            seccompiler::apply_filter(&filter).context("a seccomp filter")?;
        }
    }
    let e = Command::new(program).args(arguments).exec();
    bail!("{}: {e}", Path::new(program).display())
}

/// What the registers of a stopped thread say of its call.
pub struct Registers {
    /// Its number.
    pub call: i64,
    /// Its arguments, until it returned.
    pub arguments: [u64; 6],
    /// What it gave, once it returned.
    pub result: i64,
}

impl Registers {
    /// Those of a thread.
    ///
    /// # Errors
    /// If it is gone.
    #[cfg(target_arch = "x86_64")]
    pub fn of(pid: Pid) -> anyhow::Result<Self> {
        let regs = ptrace::getregs(pid)?;
        let arguments = [regs.rdi, regs.rsi, regs.rdx, regs.r10, regs.r8, regs.r9];
        Ok(Self { call: regs.orig_rax.cast_signed(), arguments, result: regs.rax.cast_signed() })
    }

    /// Those of a thread.
    ///
    /// # Errors
    /// If it is gone.
    #[cfg(target_arch = "aarch64")]
    pub fn of(pid: Pid) -> anyhow::Result<Self> {
        let regs = ptrace::getregs(pid)?.regs;
        let arguments = [regs[0], regs[1], regs[2], regs[3], regs[4], regs[5]];
        Ok(Self { call: regs[8].cast_signed(), arguments, result: regs[0].cast_signed() })
    }

    /// None: such a machine is not supported, and nothing is traced there.
    ///
    /// # Errors
    /// Always.
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    pub fn of(_pid: Pid) -> anyhow::Result<Self> {
        bail!("ptrace recording is not supported on this architecture")
    }
}
