//! Keeps the reruns of the recorded command from having any effect outside its directory. The user has asked for one run, and a
//! further one could consume real input or repeat a request.
//!
//! | A rerun's | In a sandbox | Without one |
//! | --- | --- | --- |
//! | Files | Private overlays; all other mounts are read-only | Landlock refuses writes |
//! | Devices and FIFOs | Landlock refuses writes, if the kernel has it | The same |
//! | Network | A private loopback interface; seccomp refuses Unix sockets | seccomp refuses all sockets |
//! | Signals and System V IPC | Private namespaces | seccomp refuses them |
//! | Inherited descriptors | Lead to `/dev/null` | The same |
//!
//! The namespaces belong to the worker. The rest applies to the rerun alone, just before it is executed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::fd::{IntoRawFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, ensure};
use landlock::{
    ABI, AccessFs, CompatLevel, Compatible, Ruleset, RulesetAttr, RulesetCreated, RulesetCreatedAttr,
    path_beneath_rules,
};
use nix::errno::Errno;
use nix::libc;
use nix::mount::{MsFlags, mount};
use rustix::io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
};
use serde::{Deserialize, Serialize};

use crate::sandbox::{machine, mount_table};
use crashcheck_console::names;

/// Precedes a [`Confinement`] and its command, in the arguments of [`AS`](super::privileges::AS).
pub(crate) const CONFINED: &str = "__confined";
/// The first version of Landlock that covers truncation.
const VERSION: ABI = ABI::V3;
/// The devices on which a write has no effect.
const SINKS: [&str; 3] = ["/dev/null", "/dev/zero", "/dev/full"];

static CURRENT: Mutex<Option<Confinement>> = Mutex::new(None);

/// What a rerun may reach.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Confinement {
    /// The directories that hold the state or get a private overlay, as encoded names.
    writable: Vec<String>,
    /// The descriptors that crashcheck has inherited, besides the standard streams.
    descriptors: Vec<RawFd>,
    /// The inode number of the user's network namespace.
    network: Option<u64>,
    is_plain: bool,
}

/// A state has failed, and the rerun has tried this action there, which the confinement refuses.
#[derive(Debug, thiserror::Error)]
#[error("after a crash, it {0}")]
pub(crate) struct Refused(pub(crate) String);

/// A system call that is refused, unless one of its arguments has a harmless value.
struct Refusal {
    call: i64,
    argument: u8,
    harmless: &'static [i32],
}

/// Sets the confinement of all workers that this process starts from now on, and of the recoveries that it records.
pub(crate) fn set(confinement: Option<Confinement>) {
    *CURRENT.lock().unwrap_or_else(PoisonError::into_inner) = confinement;
}

pub(crate) fn current() -> Option<Confinement> {
    CURRENT.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

impl Confinement {
    /// The inner error says what this machine lacks.
    pub(crate) fn new(writable: &[PathBuf]) -> anyhow::Result<Result<Self, &'static str>> {
        let confinement = Self {
            writable: writable.iter().map(|dir| names::text(dir.as_os_str())).collect(),
            descriptors: inherited_descriptors().context("listing the inherited descriptors")?,
            network: network(),
            is_plain: machine::is_plain(),
        };
        Ok(if confinement.is_plain && landlock().is_err() {
            Err("this machine has neither sandboxes nor Landlock")
        } else if confinement.filter().is_err() {
            Err("there is no seccomp filter for this processor")
        } else {
            Ok(confinement)
        })
    }

    pub(crate) fn writable(&self) -> impl Iterator<Item = PathBuf> {
        self.writable.iter().map(|dir| names::name(dir).into())
    }

    /// Applies to this process and to all that it starts, for good.
    pub(super) fn enter(&self) -> anyhow::Result<()> {
        self.descriptors.iter().try_for_each(|fd| discard(*fd)).context("replacing a descriptor")?;
        match landlock() {
            // The read-only mounts still protect all regular files.
            Err(_) if !self.is_plain => {}
            rules => {
                let own_processes = (!self.is_plain).then(|| PathBuf::from("/proc"));
                let paths = self.writable().chain(SINKS.map(PathBuf::from)).chain(own_processes);
                rules?
                    .add_rules(path_beneath_rules(paths, AccessFs::from_write(VERSION)))?
                    .restrict_self()?;
            }
        }
        Ok(seccompiler::apply_filter(&self.filter()?)?)
    }

    /// Whether the seccomp filter refuses a call.
    pub(crate) fn refuses(&self, call: i64, arguments: [u64; 6]) -> bool {
        self.refusals().iter().any(|refusal| {
            let argument = arguments[usize::from(refusal.argument)] as i32;
            refusal.call == call && !refusal.harmless.contains(&argument)
        })
    }

    fn refusals(&self) -> Vec<Refusal> {
        let has_own_network = network().zip(self.network).is_some_and(|(own, users)| own != users);
        // A Unix socket with a path is reachable from any network, and on a read-only mount.
        let families: &[i32] =
            if has_own_network { &[libc::AF_INET, libc::AF_INET6, libc::AF_NETLINK] } else { &[] };
        let mut refusals = vec![Refusal { call: libc::SYS_socket, argument: 0, harmless: families }];
        if self.is_plain {
            // Signal 0 only tests whether a process exists.
            let signals = [libc::SYS_kill, libc::SYS_pidfd_send_signal];
            refusals.extend(signals.map(|call| Refusal { call, argument: 1, harmless: &[0] }));
            let ipc = [libc::SYS_shmget, libc::SYS_semget, libc::SYS_msgget, libc::SYS_mq_open];
            refusals.extend(ipc.map(|call| Refusal { call, argument: 0, harmless: &[] }));
        }
        refusals
    }

    fn filter(&self) -> anyhow::Result<BpfProgram> {
        let mut rules = BTreeMap::new();
        for Refusal { call, argument, harmless } in self.refusals() {
            let differs = |value: &i32| {
                let value = value.cast_unsigned().into();
                SeccompCondition::new(argument, SeccompCmpArgLen::Dword, SeccompCmpOp::Ne, value)
            };
            let conditions = harmless.iter().map(differs).collect::<Result<Vec<_>, _>>()?;
            let rule = (!conditions.is_empty()).then(|| SeccompRule::new(conditions)).transpose()?;
            rules.insert(call, Vec::from_iter(rule));
        }
        // Without a tracer, this action fails the call with ENOSYS. Unlike an error number, it yields to a listener,
        // through which a worker finds out what a failed rerun has tried.
        let refuse = SeccompAction::Trace(0);
        let arch = std::env::consts::ARCH.try_into()?;
        Ok(SeccompFilter::new(rules, SeccompAction::Allow, refuse, arch)?.try_into()?)
    }
}

/// Makes the mounts of this namespace read-only, except in `dir`.
pub(super) fn make_mounts_read_only(dir: &Path) -> anyhow::Result<()> {
    // Of the mounts on one path, only the last is visible.
    let visible: BTreeMap<_, _> = mount_table::read()?.into_iter().map(|it| (it.point, it.flags)).collect();
    let is_exempt = |point: &Path| point.starts_with(dir) || point.starts_with("/proc");
    for (point, flags) in visible.iter().filter(|(point, _)| !is_exempt(point)) {
        let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | *flags;
        let none = None::<&str>;
        match mount(none, point, none, flags, none) {
            // The command cannot reach such a mount either.
            Ok(()) | Err(Errno::ENOENT | Errno::ENOTDIR | Errno::EINVAL | Errno::EACCES) => {}
            Err(Errno::ESTALE | Errno::ENOTCONN) => {}
            Err(e) => return Err(e).with_context(|| format!("making {} read-only", point.display())),
        }
    }
    Ok(())
}

fn landlock() -> anyhow::Result<RulesetCreated> {
    let strict = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    Ok(strict.handle_access(AccessFs::from_write(VERSION))?.create()?)
}

fn network() -> Option<u64> {
    fs::metadata("/proc/thread-self/ns/net").ok().map(|meta| meta.ino())
}

/// crashcheck opens its own descriptors with close-on-exec, so all others were inherited.
fn inherited_descriptors() -> anyhow::Result<Vec<RawFd>> {
    let is_inherited = |fd: &RawFd| {
        let info = fs::read_to_string(format!("/proc/self/fdinfo/{fd}")).unwrap_or_default();
        let flags =
            info.lines().find_map(|line| i32::from_str_radix(line.strip_prefix("flags:")?.trim(), 8).ok());
        flags.is_some_and(|flags| flags & libc::O_CLOEXEC == 0)
    };
    let all =
        fs::read_dir("/proc/self/fd")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    Ok(all.filter(|fd| *fd > libc::STDERR_FILENO).filter(is_inherited).collect())
}

/// Makes a descriptor lead to `/dev/null`. A closed one would fail the command's writes.
fn discard(fd: RawFd) -> anyhow::Result<()> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    nix::unistd::close(fd)?;
    let copy = fcntl_dupfd_cloexec(null, fd)?;
    fcntl_setfd(&copy, FdFlags::empty())?;
    ensure!(copy.into_raw_fd() == fd, "descriptor {fd} is in use");
    Ok(())
}
