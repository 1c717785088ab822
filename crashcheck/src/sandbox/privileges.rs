//! Drops privileges before running other people's code.
//!
//! A command is prefixed with this executable and [`AS`]. That step permanently drops groups, IDs and capabilities and
//! then executes the command, so callers need no special handling. No process keeps the capabilities that affect the
//! whole machine ([`leave_machine`]). A checker that stays root keeps only those over files and its own processes, so
//! it cannot unmount its state or see what is beneath.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::IntoRawFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};
use nix::sys::prctl::{set_dumpable, set_no_new_privs};
use nix::unistd::{Gid, Uid, User, getegid, geteuid, setfsgid, setfsuid, setgid, setgroups, setuid};
use rustix::io::Errno;
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, remove_capability_from_bounding_set, set_capabilities,
};
use serde::{Deserialize, Serialize};

use crate::sandbox::confinement::{CONFINED, Confinement};
use crate::sandbox::user_namespace;

/// The internal subcommand that drops privileges and executes a command.
pub const AS: &str = "__as";
/// In place of an ID: keep the current one.
const OWN: &str = "own";
/// The environment variable with the path of the acknowledgements file.
pub const ACKS: &str = "CRASHCHECK_ACKS";

/// An unprivileged user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rights {
    /// The user.
    pub uid: u32,
    /// Its primary group. Supplementary groups are dropped.
    pub gid: u32,
}

impl Rights {
    /// Looks up a user by name.
    ///
    /// # Errors
    /// If there is no such user, or this process may not become it.
    pub fn of(name: &str) -> anyhow::Result<Self> {
        let user = User::from_name(name).with_context(|| format!("the user {name}"))?;
        let user = user.with_context(|| format!("there is no user {name}"))?;
        if !geteuid().is_root() {
            bail!("--user requires root: you are already unprivileged, so omit it");
        }
        if user.uid.is_root() {
            bail!("--user {name}: that user is root; choose another, such as nobody");
        }
        Ok(Self { uid: user.uid.as_raw(), gid: user.gid.as_raw() })
    }

    /// The user's name.
    ///
    /// # Errors
    /// If it has none any more.
    pub fn name(self) -> anyhow::Result<String> {
        let user = User::from_uid(Uid::from_raw(self.uid)).context("a user's name")?;
        Ok(user.with_context(|| format!("the user {} has no name", self.uid))?.name)
    }

    /// Wraps a command so that it runs as this user.
    #[must_use]
    pub fn lent<W: From<String> + Clone>(self, command: &[W]) -> Vec<W> {
        by_way_of_us([self.uid, self.gid].map(|id| id.to_string()), command)
    }
}

/// Wraps a checker's command so that it runs as `user`, or else as the current user with reduced capabilities.
#[must_use]
pub fn confined<W: From<String> + Clone>(user: Option<Rights>, command: &[W]) -> Vec<W> {
    user.map_or_else(|| by_way_of_us([OWN, OWN].map(str::to_owned), command), |user| user.lent(command))
}

fn by_way_of_us<W: From<String> + Clone>(who: [String; 2], command: &[W]) -> Vec<W> {
    let head = ["/proc/self/exe", AS].map(str::to_owned).into_iter().chain(who);
    head.map(W::from).chain(command.iter().cloned()).collect()
}

/// A set of capabilities.
macro_rules! capabilities {
    ($($name:ident)*) => { CapabilitySet::empty()$(.union(CapabilitySet::$name))* };
}

/// The capabilities that affect the whole machine: kernel modules and log, clock, reboot, raw I/O, auditing and
/// security policy. crashcheck needs none of them.
const MACHINE: CapabilitySet = capabilities!(
    SYS_MODULE SYS_RAWIO SYS_BOOT SYS_TIME SYS_PACCT SYS_TTY_CONFIG SYSLOG WAKE_ALARM BLOCK_SUSPEND
    AUDIT_CONTROL AUDIT_READ MAC_ADMIN MAC_OVERRIDE
);

/// The capabilities that a root checker keeps. None allows mounting, tracing, creating devices or loading code into the
/// kernel.
const CHECKER: CapabilitySet = capabilities!(
    CHOWN DAC_OVERRIDE FOWNER FSETID SETFCAP LEASE KILL SETGID SETUID SETPCAP NET_BIND_SERVICE SYS_CHROOT
    IPC_LOCK IPC_OWNER SYS_NICE SYS_RESOURCE
);

/// While this guard lives, the current thread accesses files as another user.
#[derive(Debug)]
pub struct Acting(());

impl Acting {
    /// Switches the thread's file system user and group. Supplementary groups must be dropped beforehand.
    ///
    /// # Errors
    /// If this thread may not.
    pub fn begin(user: Rights) -> io::Result<Self> {
        let (uid, gid) = (Uid::from_raw(user.uid), Gid::from_raw(user.gid));
        setfsgid(gid);
        setfsuid(uid);
        let acting = Self(());
        // These calls return the previous ID instead of an error, so repeat them to verify.
        if setfsuid(uid) == uid && setfsgid(gid) == gid { Ok(acting) } else { Err(Errno::PERM.into()) }
    }

    /// Without `CAP_SYS_PTRACE`, as in a container, root can inspect a user's processes in `/proc` only as that user.
    pub(crate) fn to_inspect(user: Option<Rights>) -> io::Result<Option<Self>> {
        user.filter(|_| !is_root_with(CapabilitySet::SYS_PTRACE)).map(Self::begin).transpose()
    }
}

impl Drop for Acting {
    fn drop(&mut self) {
        setfsuid(geteuid());
        setfsgid(getegid());
        // A change of IDs closes our descriptors in `/proc` to our own helpers.
        let _ = set_dumpable(true);
    }
}

pub(crate) fn is_root_with(capability: CapabilitySet) -> bool {
    geteuid().is_root() && capabilities(None).is_ok_and(|sets| sets.effective.contains(capability))
}

/// Permanently drops the machine-wide capabilities of this process and its children. Call it before starting any
/// thread.
///
/// # Errors
/// If a system call fails.
pub fn leave_machine() -> anyhow::Result<()> {
    give_up(MACHINE)
}

fn give_up(these: CapabilitySet) -> anyhow::Result<()> {
    let had = capabilities(None).context("reading capabilities")?;
    for one in these.iter() {
        match remove_capability_from_bounding_set(one) {
            // `EINVAL`: this kernel does not know the capability.
            Ok(()) | Err(Errno::INVAL) => {}
            // A process without `CAP_SETPCAP` has none of them to pass on.
            Err(Errno::PERM) if !had.effective.contains(CapabilitySet::SETPCAP) => break,
            Err(e) => return Err(e).context("dropping capabilities"),
        }
    }
    let left = CapabilitySets {
        effective: had.effective.difference(these),
        permitted: had.permitted.difference(these),
        inheritable: had.inheritable.difference(these),
    };
    set_capabilities(None, left).context("dropping capabilities")
}

/// A command without the wrapper that drops privileges.
#[must_use]
pub fn own<W: AsRef<OsStr>>(command: &[W]) -> &[W] {
    match command {
        [_, word, _, _, mark, _, own @ ..] if word.as_ref() == AS && mark.as_ref() == CONFINED => own,
        [_, word, _, _, own @ ..] if word.as_ref() == AS => own,
        command => command,
    }
}

/// Switches to another user and group, without supplementary groups.
fn take_ids(uid: &OsStr, gid: &OsStr) -> anyhow::Result<()> {
    let number = |word: &OsStr| word.to_str().and_then(|word| word.parse().ok()).context("a user's number");
    let (uid, gid) = (number(uid)?, number(gid)?);
    setgroups(&[]).context("dropping supplementary groups")?;
    setgid(Gid::from_raw(gid)).context("setting the group ID")?;
    setuid(Uid::from_raw(uid)).context("setting the user ID")
}

/// Drops privileges and executes a command. The acknowledgements file is opened first, while it is still accessible.
///
/// # Errors
/// If it cannot; nothing was run then.
pub fn step_down(arguments: &[OsString]) -> anyhow::Result<i32> {
    let [uid, gid, rest @ ..] = arguments else { bail!("no user") };
    let (confinement, rest) = match rest {
        [mark, how, rest @ ..] if mark == CONFINED => {
            (Some(serde_json::from_slice::<Confinement>(how.as_encoded_bytes())?), rest)
        }
        rest => (None, rest),
    };
    let (program, arguments) = rest.split_first().context("no command")?;
    let mut command = Command::new(program);
    command.args(arguments);
    if let Some(acks) = std::env::var_os(ACKS) {
        let file = File::open(acks).context("the file of acknowledgements")?;
        // `dup` clears close-on-exec.
        let copy = rustix::io::dup(&file)?.into_raw_fd();
        command.env(ACKS, format!("/proc/{}/fd/{copy}", std::process::id()));
    }
    set_no_new_privs().context("setting no_new_privs")?;
    confinement.iter().try_for_each(Confinement::enter).context("confining the command")?;
    if uid == OWN {
        give_up(CapabilitySet::all().difference(CHECKER))?
    } else {
        take_ids(uid, gid)?
    }
    user_namespace::withhold()?;
    let e = command.exec();
    bail!("{}: {e}", Path::new(program).display())
}
