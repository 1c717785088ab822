//! crashcheck run by an ordinary user, who needs a user namespace to mount.

use std::fs;
use std::os::unix::fs::chown;
use std::process::{Command, Stdio};

use super::fixture::copy_program;
use crate::common::{CRASHCHECK, Fixture, Ran, finish};

/// An ID that differs from the one that unmapped users appear as.
const ID: u32 = 54321;
/// A shell condition: the process has the user's IDs, and no capabilities to use or to pass on.
const IS_PLAIN: &str =
    "[ $(id -u):$(id -g) = 54321:54321 ] && ! grep -E '^Cap(Inh|Prm|Eff|Amb):.*[1-9a-f]' /proc/self/status";
/// Runs its arguments as the user, in a mount namespace where anyone may open `/dev/fuse`, as on most distributions.
const AS_USER: &str = "mount -t tmpfs none dev && mknod -m 666 dev/fuse c 10 229 && mount --bind dev/fuse /dev/fuse && \
                       exec setpriv --reuid 54321 --regid 54321 --clear-groups \"$@\"";

/// A directory that the user owns, with a copy of crashcheck. Skips the case and returns `None` if the user may not
/// create a user namespace here.
fn home() -> Option<Fixture> {
    let fixture = Fixture::new();
    fs::create_dir(fixture.path("dev")).unwrap();
    let copy = fixture.path("crashcheck");
    fs::hard_link(CRASHCHECK, &copy).unwrap_or_else(|_| copy_program(CRASHCHECK, &copy));
    for name in ["", "data"] {
        chown(fixture.path(name), Some(ID), Some(ID)).unwrap();
    }
    if run(&fixture, &["unshare", "-rm", "true"]).code != 0 {
        crate::skip("ordinary users cannot use user namespaces here");
        return None;
    }
    Some(fixture)
}

fn run(fixture: &Fixture, words: &[&str]) -> Ran {
    let mut command = Command::new("unshare");
    command.args(["-m", "sh", "-c", AS_USER, "sh"]).args(words).current_dir(&fixture.home);
    finish(
        command.env("HOME", fixture.home.path()).env("PATH", "/usr/sbin:/usr/bin:/bin").stdin(Stdio::null()),
    )
}

pub(crate) fn keeps_their_ids_and_gains_no_capabilities() {
    let Some(fixture) = home() else { return };
    let workload = format!("{IS_PLAIN} && echo x >> data/f && sync data/f data && echo durable-ack f");
    let check = format!(
        "{IS_PLAIN} && acks=$(cat \"$CRASHCHECK_ACKS\") && touch recovered && ([ -z \"$acks\" ] || grep -q x f)"
    );
    let server = format!("{IS_PLAIN} && touch /dev/shm/up && exec sleep 600");
    let ready = format!("{IS_PLAIN} && test -e /dev/shm/up");
    for options in [
        &["test", "--dir", "data", "--nested", "1"][..],
        &["test", "--dir", "data", "--no-ptrace"],
        &["test", "--dir", "data", "--by", "ptrace"],
        &["test", "--dir", "data", "--server", &server, "--ready", &ready],
        &["test", "--dir", "data", "--by", "ptrace", "--server", &server, "--ready", &ready],
        &["mount", "data", "--losses", "2"],
    ] {
        let rest = ["--check", &check, "--", "sh", "-c", &workload];
        run(&fixture, &[&["./crashcheck"], options, &rest].concat()).ends(0);
    }
    fixture.leaves_nothing();
}

/// The limit is lowered only within a user namespace of the test's own.
pub(crate) fn missing_user_namespaces_are_explained() {
    let Some(fixture) = home() else { return };
    let script = "echo 0 > /proc/sys/user/max_user_namespaces && exec ./crashcheck mount data -- true";
    let ran = run(&fixture, &["unshare", "--map-current-user", "--keep-caps", "sh", "-c", script]);
    ran.ends(3).err_has("user.max_user_namespaces is 0");
}
