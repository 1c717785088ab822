//! Gives an ordinary user the capabilities to mount, in a user namespace that maps their IDs to themselves.
//!
//! Because the user is not root there, any program that is executed loses those capabilities. Only crashcheck's own
//! helper processes receive them, through the ambient set ([`pass_on`]), and each [`withhold`]s them from the user's
//! commands. Root needs such a namespace if it lacks `CAP_SYS_ADMIN`, and then keeps all users in it.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::process::parent_id;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{getegid, geteuid};
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, configure_capability_in_ambient_set, set_capabilities,
};

/// The settings that forbid user namespaces, each with the value that forbids them and one that allows them.
const SETTINGS: [(&str, &str, &str); 3] = [
    (MAXIMUM, "0", "15000"),
    ("kernel.unprivileged_userns_clone", "0", "1"),
    ("kernel.apparmor_restrict_unprivileged_userns", "1", "0"),
];
const MAXIMUM: &str = "user.max_user_namespaces";
/// The internal subcommand that maps the IDs of its parent.
pub(crate) const MAP_IDS: [&str; 2] = ["__supervise", "map-ids"];

/// Enters a new user namespace, and then calls `first_use`. AppArmor lets the namespace be created and denies its
/// use, so an error from either is explained with the setting that causes it.
pub(super) fn enter(first_use: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    // The new namespace has its own limits, so read the settings first.
    let forbidden = forbidden(Path::new("/proc/sys"));
    let created = if geteuid().is_root() { create_for_root() } else { create() };
    created.and_then(|()| first_use()).map_err(|e| {
        let why = forbidden.unwrap_or_else(|| match e.downcast_ref() {
            Some(Errno::ENOSPC) => format!("the limit {MAXIMUM} is reached: raise it with sysctl"),
            _ => "a container's seccomp profile or a security module may deny them".to_owned(),
        });
        e.context(format!("this needs CAP_SYS_ADMIN or user namespaces, and {why}"))
    })
}

fn create() -> anyhow::Result<()> {
    let (uid, gid) = (geteuid(), getegid());
    unshare(CloneFlags::CLONE_NEWUSER).context("creating a user namespace")?;
    fs::write("/proc/self/setgroups", "deny").context("/proc/self/setgroups")?;
    fs::write("/proc/self/uid_map", format!("{uid} {uid} 1")).context("/proc/self/uid_map")?;
    fs::write("/proc/self/gid_map", format!("{gid} {gid} 1")).context("/proc/self/gid_map")
}

/// Only a process that stays outside may map more than one ID.
fn create_for_root() -> anyhow::Result<()> {
    let mut helper = Command::new("/proc/self/exe").args(MAP_IDS).stdin(Stdio::piped()).spawn()?;
    let created = unshare(CloneFlags::CLONE_NEWUSER);
    if let (Some(mut input), Ok(())) = (helper.stdin.take(), created) {
        input.write_all(b"\n")?;
    }
    ensure!(helper.wait()?.success(), "cannot map the IDs of a user namespace");
    created.context("creating a user namespace")
}

/// Waits for a byte from the parent, and then maps every ID of its new namespace to itself.
pub(crate) fn map_ids() -> anyhow::Result<i32> {
    if io::stdin().read(&mut [0])? == 0 {
        return Ok(0);
    }
    for name in ["uid_map", "gid_map"] {
        let own = fs::read_to_string(format!("/proc/self/{name}"))?;
        let numbers = own.split_whitespace().map(str::parse).collect::<Result<Vec<u32>, _>>()?;
        // The full range would make it look like the initial namespace.
        let line = |&[first, _, count]: &[u32; 3]| format!("{first} {first} {}\n", count.min(u32::MAX - 1));
        let map: String = numbers.as_chunks().0.iter().map(line).collect();
        fs::write(format!("/proc/{}/{name}", parent_id()), map).context(name)?;
    }
    Ok(0)
}

/// Describes the settings below `sys` that forbid user namespaces, if any do.
fn forbidden(sys: &Path) -> Option<String> {
    let found = SETTINGS.iter().filter(|(name, forbids, _)| {
        fs::read_to_string(sys.join(name.replace('.', "/"))).is_ok_and(|value| value.trim() == *forbids)
    });
    let advice = |(name, forbids, allows): &(&str, &str, &str)| {
        format!("{name} is {forbids} (change it with `sudo sysctl -w {name}={allows}`)")
    };
    Some(found.map(advice).collect::<Vec<_>>().join(", and ")).filter(|text| !text.is_empty())
}

/// Whether a program is crashcheck itself, as it is named for an internal subcommand.
pub(crate) fn is_helper(program: &OsStr) -> bool {
    program == "/proc/self/exe"
}

/// Lets the programs that this thread starts keep its capabilities. Root's do anyway.
pub(crate) fn pass_on() -> anyhow::Result<()> {
    if geteuid().is_root() {
        return Ok(());
    }
    let had = capabilities(None).context("reading capabilities")?;
    set_capabilities(None, CapabilitySets { inheritable: had.permitted, ..had })
        .and_then(|()| {
            let mut known = had.permitted.intersection(CapabilitySet::all()).iter_names();
            known.try_for_each(|(_, one)| configure_capability_in_ambient_set(one, true))
        })
        .context("passing capabilities to a helper process")
}

/// Undoes [`pass_on`]: the programs that this thread starts get no capabilities, unless the user is root.
pub(crate) fn withhold() -> anyhow::Result<()> {
    if geteuid().is_root() {
        return Ok(());
    }
    let had = capabilities(None).context("reading capabilities")?;
    // The kernel keeps the ambient set within the inheritable one.
    set_capabilities(None, CapabilitySets { inheritable: CapabilitySet::empty(), ..had })
        .context("dropping capabilities")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_settings_that_forbid_user_namespaces_are_reported() {
        let sys = tempfile::tempdir().unwrap();
        assert_eq!(forbidden(sys.path()), None, "a kernel may lack the settings");
        let set = |name: &str, value: &str| {
            let path = sys.path().join(name.replace('.', "/"));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{value}\n")).unwrap();
        };
        for (name, forbids, allows) in SETTINGS {
            set(name, forbids);
            let advice = format!("{name} is {forbids} (change it with `sudo sysctl -w {name}={allows}`)");
            assert_eq!(forbidden(sys.path()), Some(advice));
            set(name, allows);
            assert_eq!(forbidden(sys.path()), None);
        }
    }
}
