//! `crashcheck node`: the client of a cluster's control socket, for shell scripts.

use std::io::{self, BufReader};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf, absolute};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::{Args, ValueEnum};

use crate::campaign::power_loss::LossPolicy;
use crate::campaign::power_loss::cluster::PATIENCE;
use crate::campaign::power_loss::protocol::{Op, Reply, Request, SOCKET, Status, receive, send};
use crate::console::{Exit, Missing, Usage, complain, count, print, print_json, values};
use crate::escape;
use crate::record::power::DiskFault;

/// How long a cluster that was just started may take to create its socket.
const STARTING: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);

pub(super) const NODE_HELP: &str = "\
Exit codes: 0 done; 1 a command that was waited for failed; 2 usage error, or the request was refused; 3 the cluster \
cannot be reached or has broken; 4 the wait timed out.";

#[derive(Args, Debug)]
pub(super) struct NodeArgs {
    action: Action,
    /// The nodes' directories, as given to `crashcheck cluster`; status and wait default to all
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// The cluster's control socket; the default is $CRASHCHECK_SOCKET
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// For power-on: append the command's output to this file
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
    /// For power-on: run the command in this network namespace, such as /run/netns/NAME
    #[arg(long, value_name = "PATH")]
    netns: Option<PathBuf>,
    /// For power-off: which unsynced changes are lost; the default is random
    #[arg(long)]
    lose: Option<LossPolicy>,
    /// For disk: the fault, which lasts until it is replaced
    #[arg(long)]
    fault: Option<DiskFault>,
    /// For wait: the time limit; a plain number is seconds
    #[arg(long, default_value = "60s", value_name = "DURATION", value_parser = values::seconds)]
    time_limit: Duration,
    /// Print the reply as JSON
    #[arg(long)]
    json: bool,
    /// For power-on: the command, with its arguments; the default is the node's last one
    #[arg(last = true)]
    command: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Action {
    /// Start a command on the node's disk
    PowerOn,
    /// Kill the node's processes, and drop unsynced changes
    PowerOff,
    /// Set or clear a disk fault
    Disk,
    /// Print the state of each node
    Status,
    /// Wait until the commands of the nodes that are on have exited
    Wait,
    /// End a cluster that was started without a harness
    Quit,
}

/// Sends one request, or for `wait`, repeats it.
pub(super) fn node(args: &NodeArgs) -> anyhow::Result<Exit> {
    let path = args.socket.clone().or_else(|| std::env::var_os(SOCKET).map(PathBuf::from));
    let path = path
        .ok_or_else(|| Usage("run this in the harness of `crashcheck cluster`, or give --socket".into()))?;
    let (request, socket, begun) = (request(args)?, connect(&path)?, Instant::now());
    let mut input = BufReader::new(&socket);
    let reply = loop {
        // If the cluster closes the connection early, it has sent the reason.
        let _ = send(&socket, &request);
        let reply: Reply = receive(&mut input).context("the cluster did not reply: see its output")?;
        let running = reply.nodes.iter().find(|node| node.on && node.exit.is_none());
        let Some(Status { node, .. }) = running.filter(|_| args.action == Action::Wait) else { break reply };
        ensure!(
            begun.elapsed() < args.time_limit,
            Missing(format!("{node} is still running: raise --time-limit"))
        );
        thread::sleep(POLL);
    };
    if args.action == Action::Status && !args.json {
        print(&reply.nodes.iter().map(line).collect::<String>())?;
    }
    print_json(args.json, &serde_json::to_value(&reply)?)?;
    if let Some(refusal) = &reply.refusal {
        complain(&escape::word(&refusal.message))?;
        return Ok(if refusal.is_fatal() { Exit::HarnessBroken } else { Exit::Usage });
    }
    let has_failed = |node: &Status| node.on && node.exit != Some(0);
    Ok(if args.action == Action::Wait && reply.nodes.iter().any(has_failed) {
        Exit::Finding
    } else {
        Exit::Pass
    })
}

fn request(args: &NodeArgs) -> io::Result<Request> {
    let op = match args.action {
        Action::PowerOn => Op::PowerOn,
        Action::PowerOff => Op::PowerOff,
        Action::Disk => Op::Disk,
        Action::Status | Action::Wait => Op::Status,
        Action::Quit => Op::Quit,
    };
    let command = (!args.command.is_empty()).then(|| args.command.clone());
    Ok(Request {
        op,
        nodes: args.nodes.clone(),
        cwd: command.is_some().then(std::env::current_dir).transpose()?,
        command,
        log: args.log.as_deref().map(absolute).transpose()?,
        netns: args.netns.as_deref().map(absolute).transpose()?,
        lose: args.lose,
        fault: args.fault,
    })
}

fn connect(path: &Path) -> anyhow::Result<UnixStream> {
    let begun = Instant::now();
    loop {
        match UnixStream::connect(path) {
            Ok(socket) => {
                // The cluster itself gives up on a node sooner.
                socket.set_read_timeout(Some(2 * PATIENCE))?;
                socket.set_write_timeout(Some(PATIENCE))?;
                return Ok(socket);
            }
            Err(_) if begun.elapsed() < STARTING => thread::sleep(POLL),
            Err(e) => bail!("cannot connect to {}: {e}; start `crashcheck cluster` first", path.display()),
        }
    }
}

fn line(status: &Status) -> String {
    let Status { node, on, exit, fault, faulted_calls, losses, lossy, .. } = status;
    let power = match (on, exit) {
        (false, _) => "off".to_owned(),
        (true, None) => "on".to_owned(),
        (true, Some(exit)) => format!("exited with code {exit}"),
    };
    let fault = fault.to_possible_value().expect("no fault is hidden");
    format!(
        "{}: {power}; {}, of which {lossy} lost something; disk fault {}, {} affected\n",
        escape::word(node),
        count(losses, "power loss"),
        fault.get_name(),
        count(faulted_calls, "call")
    )
}
