//! `crashcheck cluster`: nodes that lose power independently, under the control of the user's test harness.
//!
//! The harness gives the verdict. The nodes end with it: it is either a child in a PID namespace of its own, or the parent.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use nix::unistd::{Pid, getppid};
use serde_json::json;

use super::setup::{directory, isolate};
use crate::campaign::power_loss::cluster::Cluster;
use crate::campaign::power_loss::control::Socket;
use crate::campaign::power_loss::node::Settings;
use crate::campaign::power_loss::protocol::{Code, SOCKET, Status};
use crate::console::{Exit, Missing, Usage, count, names, print, print_json, values};
use crate::escape;
use crate::record::ptrace;
use crate::sandbox::machine::Need;
use crate::sandbox::multi_dir;
use crate::sandbox::namespaces::{Supervised, Supervision};
use crate::sandbox::privileges::Rights;
use crate::trace::location;
use crashcheck_core::profile::Profile;

/// How often the harness and the nodes are checked.
const POLL: Duration = Duration::from_millis(20);

pub(super) const CLUSTER_HELP: &str = "\
Each DIR is a node, whose power is off at first. The harness starts nodes, cuts their power and injects disk faults, \
with `crashcheck node` or with JSON lines on the socket in $CRASHCHECK_SOCKET. No DIR is modified: a node sees an \
in-memory copy at the same path. All nodes end when the harness exits. Without a HARNESS, they end on a quit request \
or when the parent process exits.
Exit codes: 0 the harness succeeded, or sent quit; 1 the harness failed; 2 usage error; 3 mounting is not possible \
here, or the harness cannot be started; 4 a node changed nothing or keeps its data elsewhere, a limit was reached, the parent exited, or the run was interrupted.";

#[derive(Args, Debug)]
pub(super) struct ClusterArgs {
    /// The directory of each node, which is also its name; the initial contents count as durable
    #[arg(value_name = "DIR", required = true)]
    dirs: Vec<PathBuf>,
    /// Create the control socket here, instead of in a temporary directory
    #[arg(long, value_name = "PATH", required_unless_present = "harness")]
    socket: Option<PathBuf>,
    /// Seed for what each power loss drops; the harness gets it in CRASHCHECK_SEED
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The file system whose ordering guarantees to assume; the btrfs profile is incomplete
    #[arg(long, value_parser = super::explore::profile, default_value = "posix-strict")]
    profile: Profile,
    /// 1 also tears a write within a sector
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=1))]
    tears: u8,
    /// Capacity of each node's disk; a plain number is MiB
    #[arg(long, value_name = "SIZE")]
    #[arg(value_parser = values::within(values::mib_as_bytes, 1..=u64::MAX, "more than 0"))]
    disk: Option<u64>,
    /// Run the nodes' commands as this unprivileged user, who also owns their files
    #[arg(long, value_name = "NAME", value_parser = Rights::of)]
    user: Option<Rights>,
    /// Keep the recording that led to each power loss in this directory, for explore, replay and show
    #[arg(short, long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Size limit of the recording of one boot of a node; a plain number is MiB
    #[arg(long, default_value = "1G", value_name = "SIZE", value_parser = values::mib_as_bytes)]
    limit: u64,
    /// Time limit for the whole run; a plain number is seconds
    #[arg(long, value_name = "DURATION", value_parser = values::seconds)]
    time_limit: Option<Duration>,
    /// Hide the nodes' output, and do not report each power loss
    #[arg(long)]
    quiet: bool,
    /// Print a JSON summary as the last line
    #[arg(long)]
    json: bool,
    /// The test harness, with its arguments
    #[arg(last = true)]
    harness: Vec<OsString>,
}

/// Runs the nodes until the harness ends.
pub(super) fn cluster(args: &ClusterArgs) -> anyhow::Result<Exit> {
    let parent = getppid();
    ensure!(ptrace::is_supported(), "this needs x86_64 or aarch64: use `crashcheck test`");
    let dirs = args.dirs.iter().map(|dir| directory(dir)).collect::<anyhow::Result<Vec<_>>>()?;
    dirs.iter().try_for_each(|dir| location::allow(dir))?;
    let (parts, settings) = (multi_dir::of(&dirs)?, settings(args, &dirs)?);
    let mut scratch = None;
    let path = match &args.socket {
        Some(path) => std::path::absolute(path)?,
        None => {
            scratch.insert(tempfile::tempdir().context("a directory for the socket")?).path().join("control")
        }
    };
    let socket = Socket::bind(&path)?;
    // The nodes create their own namespaces, so they start before this process enters its own.
    let cluster = Arc::new(Cluster::start(&settings)?);
    let mut harness = None;
    let ended = isolate(&dirs[0], &parts, Need::Fuse).and_then(|stop| {
        check(&cluster)?;
        socket.serve(&cluster, args.harness.is_empty())?;
        print(&format!("seed {}; the control socket is {}\n", args.seed, escape::path(&path)))?;
        if !args.harness.is_empty() {
            harness = Some(start_harness(args, &dirs[0], &path)?);
        }
        wait(args, &cluster, &socket, harness.as_ref().ok_or(parent), &stop)
    });
    if let Some(harness) = harness.filter(|_| !matches!(ended, Ok(Some(_)))) {
        harness.kill();
        // The error that ended the run is the one to report.
        let _ = harness.wait(Duration::from_secs(10));
    }
    let nodes = cluster.end();
    report(args, ended?, &nodes)
}

fn settings(args: &ClusterArgs, dirs: &[PathBuf]) -> anyhow::Result<Vec<Settings>> {
    let output = args.output.as_deref().map(std::fs::canonicalize);
    let is_outside = |output: &PathBuf| output.is_dir() && !dirs.iter().any(|dir| output.starts_with(dir));
    ensure!(
        output.is_none_or(|output| output.as_ref().is_ok_and(is_outside)),
        Usage("give -o a directory that exists, outside the nodes' directories".into())
    );
    let of_node = |(number, dir): (u64, &PathBuf)| {
        let name = dir.to_str().ok_or_else(|| Usage("name directories whose paths are UTF-8".into()))?;
        Ok(Settings {
            name: name.to_owned(),
            number,
            seed: args.seed,
            profile: args.profile,
            tears: args.tears == 1,
            disk: args.disk,
            limit: args.limit,
            user: args.user,
            output: args.output.clone(),
            quiet: args.quiet,
        })
    };
    (1..).zip(&args.dirs).map(of_node).collect()
}

fn start_harness(args: &ClusterArgs, dir: &Path, socket: &Path) -> anyhow::Result<Supervised> {
    let how = Supervision {
        dir: dir.to_owned(),
        parts: Vec::new(),
        own_temp_dirs: false,
        linked: Vec::new(),
        is_boot: false,
        cwd: None,
    };
    let env = [(SOCKET, OsString::from(socket)), ("CRASHCHECK_SEED", args.seed.to_string().into())];
    Supervised::start(how.of(&args.harness)?, |command| _ = command.envs(env), |_| ())
}

/// Fails if a node has broken.
fn check(cluster: &Cluster) -> anyhow::Result<()> {
    match cluster.failure() {
        Some(failure) if failure.error == Code::NotMeasured => bail!(Missing(failure.message.clone())),
        Some(failure) => bail!("{}", failure.message),
        None => Ok(()),
    }
}

/// Waits for the end of the run, and returns the exit code of the harness if there is one. Otherwise `harness` is the
/// parent process.
fn wait(
    args: &ClusterArgs,
    cluster: &Cluster,
    socket: &Socket,
    harness: Result<&Supervised, Pid>,
    stop: &AtomicBool,
) -> anyhow::Result<Option<i32>> {
    let begun = Instant::now();
    let ended = |why: &str| Missing(format!("{why}, and all nodes were stopped"));
    loop {
        thread::sleep(POLL);
        let exit = harness.map_or(Ok(None), |harness| harness.wait(Duration::ZERO))?;
        // A broken node or a signal also makes the harness fail, which must not count as a finding.
        check(cluster)?;
        ensure!(!stop.load(Ordering::Relaxed), ended("interrupted"));
        if exit.is_some() || socket.has_quit() {
            return Ok(exit);
        }
        let is_orphan = harness.is_err_and(|parent| parent != getppid());
        ensure!(!is_orphan, ended("the parent process exited without a quit request"));
        ensure!(
            args.time_limit.is_none_or(|limit| begun.elapsed() < limit),
            Missing("the run exceeded --time-limit, and all nodes were stopped: raise that limit".into())
        );
    }
}

fn report(args: &ClusterArgs, exit: Option<i32>, nodes: &[Status]) -> anyhow::Result<Exit> {
    let reason = exit.filter(|exit| *exit != 0).map(|exit| format!("the harness exited with code {exit}"));
    if let Some(Status { node, .. }) =
        nodes.iter().find(|node| node.losses > 0 && !node.changed && reason.is_none())
    {
        bail!(Missing(format!(
            "node {node} changed nothing before it lost power: name the directory that it writes to"
        )));
    }
    for Status { node, read_back, synced, .. } in nodes.iter().filter(|_| exit == Some(0)) {
        if let (Some(file), false) = (read_back, synced) {
            bail!(Missing(format!(
                "the test could not have failed: node {node} never synced its directory, and after a power loss it read \
                 {file}, which no power loss affects; keep all of a node's data in its directory"
            )));
        }
    }
    let sum = |of: fn(&Status) -> u64| nodes.iter().map(of).sum::<u64>();
    let (losses, lossy, seed) = (sum(|node| node.losses), sum(|node| node.lossy), args.seed);
    if let (Some(code @ (126 | 127)), 0) = (exit, losses) {
        bail!(
            "the harness, or a command in it, could not be started (exit code {code}): correct its path, and make it \
             executable"
        );
    }
    let verdict = match exit {
        Some(0) if losses > 0 => "PASS",
        Some(0) | None => "UNCHECKED",
        Some(_) => "FAIL",
    };
    if let Some(reason) = &reason {
        let words: Vec<String> = std::env::args_os().map(|word| names::text(&word)).collect();
        print(&format!("{reason}\nagain: {}\n", escape::shell_of_names(&words)))?;
        if args.output.is_none() {
            print("to replay each state exactly, keep the recordings with -o DIR\n")?;
        }
    }
    let counted = count(losses, "power loss");
    print(&format!("{verdict}: {counted} by --seed {seed}, of which {lossy} lost something\n"))?;
    if verdict == "PASS" {
        let (failed, all) = (nodes.iter().filter(|node| node.losses > 0).count(), count(nodes.len(), "node"));
        print(&format!(
            "covered: power losses of {failed} of {all}, judged by the harness without a negative control\n"
        ))?;
        if nodes.iter().all(|node| node.boots < 2) {
            print("note: no node was powered on again, so nothing read what a power loss left\n")?;
        } else if lossy == 0 {
            print("note: no power loss dropped anything: cut the power during writes, or use --lose all\n")?;
        }
    }
    for node in nodes.iter().filter(|node| reason.is_none() && !node.outside.is_empty()) {
        let files = Vec::from_iter(node.outside.iter().cloned()).join(", ");
        let read =
            node.read_back.as_ref().map_or(String::new(), |file| format!("; after a restart it read {file}"));
        let note = format!("no power loss affects {files}, written outside {}{read}", node.node);
        print(&format!("note: {}\n", escape::word(&note)))?;
    }
    let summary = json!({ "verdict": verdict, "reason": reason, "seed": seed, "losses": losses, "lossy": lossy, "nodes": nodes });
    print_json(args.json, &summary)?;
    Ok(if reason.is_some() { Exit::Finding } else { Exit::Pass })
}
