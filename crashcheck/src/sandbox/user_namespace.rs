//! Gives an ordinary user the capabilities to mount, in a user namespace that maps their IDs to themselves.
//!
//! Because the user is not root there, any program that is executed loses those capabilities. Only crashcheck's own
//! helper processes receive them, through the ambient set ([`pass_on`]), and each [`withhold`]s them from the user's
//! commands.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;

use anyhow::Context;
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

/// Enters a new user namespace, and then calls `first_use`. AppArmor lets the namespace be created and denies its
/// use, so an error from either is explained with the setting that causes it.
pub(super) fn enter(first_use: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    // The new namespace has its own limits, so read the settings first.
    let forbidden = forbidden(Path::new("/proc/sys"));
    create().and_then(|()| first_use()).map_err(|e| {
        let why = forbidden.unwrap_or_else(|| match e.downcast_ref() {
            Some(Errno::ENOSPC) => format!("the limit {MAXIMUM} is reached: raise it with sysctl"),
            _ => "a container's seccomp profile or a security module may deny them".to_owned(),
        });
        e.context(format!("this needs root or user namespaces, and {why}"))
    })
}

fn create() -> anyhow::Result<()> {
    let (uid, gid) = (geteuid(), getegid());
    unshare(CloneFlags::CLONE_NEWUSER).context("creating a user namespace")?;
    fs::write("/proc/self/setgroups", "deny").context("/proc/self/setgroups")?;
    fs::write("/proc/self/uid_map", format!("{uid} {uid} 1")).context("/proc/self/uid_map")?;
    fs::write("/proc/self/gid_map", format!("{gid} {gid} 1")).context("/proc/self/gid_map")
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
