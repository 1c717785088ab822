//! Finds out what this machine allows. A child process tries it, because a namespace cannot be left again.

use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use nix::mount::{MsFlags, mount};
use nix::unistd::{getegid, geteuid};
use serde::{Deserialize, Serialize};

use crate::sandbox::namespaces::{self, SUPERVISE, Supervised};
use crate::sandbox::network;

/// Follows [`SUPERVISE`] in the arguments of that child.
pub(crate) const PROBE: &str = "probe";
/// A directory that every machine has, for trial mounts.
const MOUNT_POINT: &str = "/dev";

/// The options that allow namespaces and mounts in a container.
const DOCKER: &str = "--security-opt seccomp=unconfined --security-opt apparmor=unconfined --security-opt systempaths=unconfined";
const PODMAN: &str = "--security-opt apparmor=unconfined --security-opt 'unmask=/proc/*'";

static IS_PLAIN: AtomicBool = AtomicBool::new(false);

/// Makes this process do without namespaces and mounts.
pub(crate) fn set_plain() {
    IS_PLAIN.store(true, Ordering::Relaxed);
}

/// Whether states are written into the user's directory itself, and commands share the machine's processes and network.
pub(crate) fn is_plain() -> bool {
    IS_PLAIN.load(Ordering::Relaxed)
}

/// What a command cannot do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    Sandbox,
    /// FUSE, within a sandbox.
    Fuse,
}

impl Need {
    pub(crate) fn container_advice(self) -> String {
        let device = if self == Self::Fuse { " --device /dev/fuse" } else { "" };
        format!("start a container with `docker run {DOCKER}{device}` or `podman run {PODMAN}{device}`")
    }
}

/// What works within a sandbox.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Features {
    pub(crate) fuse: bool,
}

/// The inner error says why there can be no sandbox. One for a server includes a private network.
pub(crate) fn probe(has_server: bool) -> anyhow::Result<Result<Features, String>> {
    let mut child = Command::new("/proc/self/exe");
    child.args([SUPERVISE, PROBE]).args(has_server.then_some("server")).stdin(Stdio::null());
    let output = child.output().context("starting a helper process, which needs /proc")?;
    // A seccomp profile may kill the child instead of failing its call.
    Ok(serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| Err(format!("the attempt to create namespaces ended with {}", output.status))))
}

/// The child's side of [`probe`]. It starts itself again as PID 1.
pub(crate) fn answer(arguments: &[OsString]) -> anyhow::Result<i32> {
    let found = if std::process::id() != 1 {
        let again = [&[SUPERVISE.into(), PROBE.into()], arguments].concat();
        match namespaces::enter().and_then(|()| Supervised::start(again, |_| (), |_| ())) {
            Ok(first) => return Ok(first.wait(Duration::MAX)?.unwrap_or_default()),
            Err(e) => Err(e),
        }
    } else {
        features(!arguments.is_empty())
    };
    serde_json::to_writer(std::io::stdout(), &found.map_err(|e| format!("{e:#}")))?;
    Ok(0)
}

fn features(has_server: bool) -> anyhow::Result<Features> {
    namespaces::become_first()?;
    if has_server {
        network::enter()?;
    }
    let device = File::options().read(true).write(true).open("/dev/fuse");
    namespaces::mount_memory(Path::new(MOUNT_POINT), "mode=700")?;
    let fuse = device.is_ok_and(|device| {
        let options =
            format!("fd={},rootmode=40000,user_id={},group_id={}", device.as_raw_fd(), geteuid(), getegid());
        mount(Some("crashcheck"), MOUNT_POINT, Some("fuse"), MsFlags::empty(), Some(&*options)).is_ok()
    });
    Ok(Features { fuse })
}
