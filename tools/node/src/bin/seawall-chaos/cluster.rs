//! The servers under test: their command lines, their power, and a supervisor that restarts them.
//!
//! The supervisor runs whenever the test waits. A server may exit by itself only because of a disk fault that it was
//! exposed to, or because it refuses a store with flipped bits. Any other exit fails the run.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, thread};

use anyhow::{Context, bail};
use nix::sys::signal::Signal;
use tokio::runtime::Runtime;

use crate::agent::{self, Agent, Process, Request};
use crate::bugs::Bug;
use crate::freezer::Freezer;
use crate::history::{Action, Recorder};
use crate::judge::{Kind, Problem};
use crate::machines::{Disk, Lose, Machines, name, names};
use crate::network::{CLIENT_PORT, Network, PEER_PORT, address};
use crate::observer;
use crate::options::{self, Options};

/// How long the cluster may take for anything that it must do.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
const RESTART_DELAY: Duration = Duration::from_millis(300);
/// How long after the end of a disk fault a server that was exposed to it may still exit.
const EXIT_GRACE: Duration = Duration::from_secs(10);
pub const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Small, so that snapshots are built and sent during most faults.
const SNAPSHOT_ENTRIES: u64 = 500;

/// Why a server is started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Start {
    Found,
    Join,
    Replace,
    Restart,
}

pub struct Server {
    pub id: u64,
    /// The reason for its next start. Every later one is a restart.
    pub start: Start,
    pub uses_other_build: bool,
    /// Whether the supervisor keeps it running.
    pub is_wanted: bool,
    pub has_flipped_bits: bool,
    /// `None` while the power is off.
    agent: Option<Agent>,
    /// From its start until its exit is noticed.
    pub is_running: bool,
    /// Whether the test has asked the running process to end.
    pub is_stopping: bool,
    disk: Disk,
    may_exit_until: Duration,
    restart_at: Duration,
}

/// What happened to the servers during a run.
#[derive(Default)]
pub struct Events {
    pub starts: u64,
    pub exits_on_disk_faults: u64,
    pub repairs: u64,
    pub refused_stores: u64,
    /// For each time that the leader lost its disk: how long until a write was acknowledged, and until it could vote.
    pub leader_replacements: Vec<(Duration, Duration)>,
    /// Each action of the test, with its time.
    pub log: Vec<(Duration, String)>,
}

pub struct Cluster<'a> {
    pub options: &'a Options,
    pub runtime: &'a Runtime,
    pub recorder: Arc<Recorder>,
    pub machines: Machines,
    pub network: Network,
    pub servers: Vec<Server>,
    pub events: Events,
    program: PathBuf,
    /// Dropped after `machines`, when no process is left in its cgroup.
    freezer: Option<Freezer>,
}

impl<'a> Cluster<'a> {
    /// Creates the machines in the current directory. They are off.
    pub fn new(options: &'a Options, runtime: &'a Runtime, recorder: Arc<Recorder>) -> anyhow::Result<Self> {
        fs::write("secret", format!("{:032x}", fastrand::u128(..)))?;
        let network = Network::new(options.nodes)?;
        let machines = Machines::new(&options.crashcheck, options.nodes, options.seed)?;
        let server = |id| Server {
            id,
            start: Start::Found,
            uses_other_build: false,
            is_wanted: true,
            has_flipped_bits: false,
            agent: None,
            is_running: false,
            is_stopping: false,
            disk: Disk::Healthy,
            may_exit_until: Duration::ZERO,
            restart_at: Duration::ZERO,
        };
        let (servers, program) = ((1..=options.nodes as u64).map(server).collect(), env::current_exe()?);
        Ok(Self {
            options,
            runtime,
            recorder,
            machines,
            network,
            servers,
            events: Events::default(),
            program,
            freezer: None,
        })
    }

    pub fn now(&self) -> Duration {
        self.recorder.now()
    }

    pub fn all(&self) -> Vec<usize> {
        (0..self.servers.len()).collect()
    }

    pub fn others(&self, nodes: &[usize]) -> Vec<usize> {
        self.all().into_iter().filter(|node| !nodes.contains(node)).collect()
    }

    pub fn note(&mut self, action: &str, nodes: &[usize]) {
        self.events.log.push((self.now(), format!("{action} {}", names(nodes).join(", "))));
    }

    pub fn power_on(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        self.note("power on", nodes);
        for &node in nodes {
            let command = [self.program.display().to_string(), "agent".into(), name(node)];
            self.machines.power_on(node, &command, &self.network.namespace(node))?;
        }
        for &node in nodes {
            self.servers[node].agent = Some(Agent::connect(name(node).as_ref())?);
        }
        self.supervise()
    }

    pub fn power_off(&mut self, nodes: &[usize], lose: Lose) -> anyhow::Result<()> {
        // The power loss must not hide an exit that came before it.
        self.supervise()?;
        self.note("cut the power of", nodes);
        self.machines.power_off(nodes, lose)?;
        for &node in nodes {
            (self.servers[node].agent, self.servers[node].is_running) = (None, false);
        }
        Ok(())
    }

    pub fn set_disk(&mut self, nodes: &[usize], disk: Disk) -> anyhow::Result<()> {
        let action = match disk {
            Disk::Eio => "fail writes and syncs on",
            Disk::SyncEio => "fail syncs on",
            Disk::Full => "fill the disk of",
            Disk::Hang => "hang the disk of",
            Disk::Healthy => "restore the disk of",
        };
        self.note(action, nodes);
        self.machines.set_disk(nodes, disk)?;
        for &node in nodes {
            (self.servers[node].disk, self.servers[node].may_exit_until) = (disk, self.now() + EXIT_GRACE);
        }
        Ok(())
    }

    pub fn ask_agent(&mut self, node: usize, request: &Request) -> anyhow::Result<Process> {
        self.servers[node]
            .agent
            .as_mut()
            .with_context(|| format!("{} has no power", name(node)))?
            .call(request)
    }

    /// Returns whether the server was running.
    pub fn pause(&mut self, node: usize) -> anyhow::Result<bool> {
        self.note("pause", &[node]);
        let freezer = self.freezer.insert(Freezer::new()?);
        freezer.freeze()?;
        let request = Request::MoveTo(freezer.frozen.clone());
        Ok(self.ask_agent(node, &request)? == Process::Running)
    }

    pub fn resume(&mut self, node: usize) -> anyhow::Result<()> {
        self.note("resume", &[node]);
        let freezer = self.freezer.as_ref().context("no server is paused")?;
        freezer.thaw()?;
        self.ask_agent(node, &Request::MoveTo(freezer.home.clone()))?;
        if let Some(freezer) = &self.freezer {
            freezer.remove();
        }
        Ok(())
    }

    /// Signals a server to end, and keeps it down until [`Server::is_wanted`] is set. Returns whether it was running.
    pub fn stop(&mut self, node: usize, signal: Signal) -> anyhow::Result<bool> {
        self.note(&format!("send {signal} to"), &[node]);
        let was_running = self.ask_agent(node, &Request::Signal(signal as i32))? == Process::Running;
        self.servers[node].is_stopping |= was_running;
        self.servers[node].is_wanted = false;
        Ok(was_running)
    }

    /// Erases the disk of a server that is not running.
    pub fn erase(&mut self, node: usize) -> anyhow::Result<()> {
        self.note("erase the disk of", &[node]);
        self.ask_agent(node, &Request::Erase)?;
        self.recorder.history().nodes[node].erasures += 1;
        let server = &mut self.servers[node];
        server.has_flipped_bits = false;
        server.start =
            if self.options.bug == Some(Bug::VotingReplacement) { Start::Join } else { Start::Replace };
        Ok(())
    }

    pub fn sleep(&mut self, duration: Duration) -> anyhow::Result<()> {
        self.wait_at_most(duration, |_| false).map(drop)
    }

    /// Returns whether the condition became true.
    pub fn wait_at_most(
        &mut self,
        limit: Duration,
        mut is_done: impl FnMut(&Self) -> bool,
    ) -> anyhow::Result<bool> {
        let deadline = self.now() + limit;
        loop {
            self.supervise()?;
            if is_done(self) {
                return Ok(true);
            } else if self.now() >= deadline {
                return Ok(false);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits for something that a working cluster does, and fails the run if it does not happen.
    pub fn require(&mut self, what: &str, is_done: impl FnMut(&Self) -> bool) -> anyhow::Result<()> {
        if !self.wait_at_most(RECOVERY_TIMEOUT, is_done)? {
            bail!(Problem::new(Kind::NoRecovery, format!("waited {RECOVERY_TIMEOUT:?} for {what}")));
        }
        Ok(())
    }

    /// Waits until a node is a voter, and has acknowledged a new read and a new write.
    pub fn require_service(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        let since = self.now();
        for &node in nodes {
            self.require(&format!("{} to serve reads and writes as a voter", name(node)), |cluster| {
                let history = cluster.recorder.history();
                let has = |is_read| {
                    history
                        .acknowledged_since(since)
                        .any(|done| done.node == node && (done.action == Action::Get) == is_read)
                };
                has(true)
                    && has(false)
                    && history.status_since(node, since).is_some_and(|status| status.is_voter)
            })?;
        }
        Ok(())
    }

    /// Waits until a node answers Status, which needs no quorum.
    pub fn require_status(&mut self, node: usize) -> anyhow::Result<()> {
        let since = self.now();
        self.require(&format!("{} to start", name(node)), |cluster| cluster.has_answered(node, since))
    }

    pub fn require_open_store(&mut self, node: usize) -> anyhow::Result<()> {
        self.require(&format!("{} to open its store", name(node)), |_| {
            observer::metric(node, "raft_term").is_some()
        })
    }

    pub fn has_answered(&self, node: usize, since: Duration) -> bool {
        self.recorder.history().status_since(node, since).is_some()
    }

    /// The node among `nodes` that has claimed the highest term as its own since a time.
    pub fn leader_since(&self, nodes: &[usize], since: Duration) -> Option<usize> {
        let history = self.recorder.history();
        let statuses = nodes.iter().filter_map(|&node| Some((node, history.status_since(node, since)?)));
        statuses
            .filter(|(_, status)| status.leader == status.id)
            .max_by_key(|(_, status)| status.term)
            .map(|(node, _)| node)
    }

    pub fn require_leader(&mut self, nodes: &[usize]) -> anyhow::Result<usize> {
        let (since, mut leader) = (self.now(), None);
        self.require("a leader", |cluster| {
            leader = cluster.leader_since(nodes, since);
            leader.is_some()
        })?;
        leader.context("there is no leader")
    }

    /// Notices exits, and starts the servers that should be running.
    fn supervise(&mut self) -> anyhow::Result<()> {
        for node in self.all() {
            if self.servers[node].is_running {
                match self.ask_agent(node, &Request::Poll)? {
                    Process::Running => continue,
                    ended => self.handle_exit(node, ended)?,
                }
            }
            let server = &self.servers[node];
            if server.agent.is_some() && server.is_wanted && self.now() >= server.restart_at {
                if server.start == Start::Join {
                    // The rollback guard belongs to the machine's previous member. etcd has none.
                    drop(fs::remove_file(format!("{}.guard", name(node))));
                }
                self.ask_agent(node, &Request::Start(self.command(node)))?;
                self.events.starts += 1;
                let server = &mut self.servers[node];
                (server.is_running, server.is_stopping) = (true, false);
                (server.start, server.may_exit_until) = (Start::Restart, Duration::ZERO);
            }
        }
        Ok(())
    }

    fn handle_exit(&mut self, node: usize, ended: Process) -> anyhow::Result<()> {
        let (now, server) = (self.now(), &mut self.servers[node]);
        server.is_running = false;
        if server.is_stopping {
            return Ok(());
        }
        let output = fs::read(agent::log_path(Path::new(&name(node))))?;
        let output = String::from_utf8_lossy(&output);
        let last_line = output.lines().last().unwrap_or_default();
        // etcd panics on some disk errors. seawall-node must report them.
        let is_orderly = ended == Process::Exited(1) || self.options.etcd.is_some();
        if is_orderly && (server.disk != Disk::Healthy || now < server.may_exit_until) {
            server.restart_at = now + RESTART_DELAY;
            self.events.exits_on_disk_faults += 1;
            self.note("a disk fault ended", &[node]);
        } else if is_orderly
            && server.has_flipped_bits
            && last_line.contains("start with --intent replacement")
        {
            self.events.refused_stores += 1;
            self.note("the corrupt store was refused by", &[node]);
            self.erase(node)?;
        } else {
            let message = format!("{} ended by itself at {now:.3?} ({ended:?}): {last_line}", name(node));
            bail!(Problem::new(Kind::NodeFailed, message));
        }
        Ok(())
    }

    fn command(&self, node: usize) -> Vec<String> {
        let (program, arguments) = match (&self.options.etcd, &self.options.other_build) {
            (Some(etcd), _) => (etcd, self.etcd_arguments(node)),
            (None, Some(other)) if self.servers[node].uses_other_build => (other, self.node_arguments(node)),
            (None, _) => (self.options.build.as_ref().unwrap_or(&self.program), self.node_arguments(node)),
        };
        [program.display().to_string()]
            .into_iter()
            .chain(arguments.split_whitespace().map(String::from))
            .collect()
    }

    fn node_arguments(&self, node: usize) -> String {
        let member = |node: usize| format!("{:x}={}:{PEER_PORT}", self.servers[node].id, address(node));
        let members = self.all().into_iter().map(member).collect::<Vec<_>>().join(",");
        let (Server { id, start, .. }, dir, host) = (&self.servers[node], name(node), address(node));
        let intent = match start {
            Start::Found => "new-cluster",
            Start::Join => "new-cluster --join",
            Start::Replace => "replacement",
            Start::Restart => "restart",
        };
        let bug = self.options.bug.map(|bug| format!("--bug {}", options::name(&bug))).unwrap_or_default();
        format!(
            "serve --id {id:x} --dir {dir} --intent {intent} --members {members} --secret-file secret \
             --listen-client {host}:{CLIENT_PORT} --listen-peer {host}:{PEER_PORT} \
             --snapshot-entries {SNAPSHOT_ENTRIES} --stall-timeout {}ms {bug}",
            STALL_TIMEOUT.as_millis()
        )
    }

    fn etcd_arguments(&self, node: usize) -> String {
        let member = |node: usize| format!("{}=http://{}:{PEER_PORT}", name(node), address(node));
        let members = self.all().into_iter().map(member).collect::<Vec<_>>().join(",");
        let (start, dir, host) = (self.servers[node].start, name(node), address(node));
        let state = if start == Start::Found { "new" } else { "existing" };
        let no_fsync =
            if self.options.unsafe_no_fsync && start == Start::Restart { "--unsafe-no-fsync" } else { "" };
        format!(
            "--name {dir} --data-dir {dir} --initial-cluster {members} --initial-cluster-state {state} \
             --listen-client-urls http://{host}:{CLIENT_PORT} --advertise-client-urls http://{host}:{CLIENT_PORT} \
             --listen-peer-urls http://{host}:{PEER_PORT} --initial-advertise-peer-urls http://{host}:{PEER_PORT} \
             --heartbeat-interval 50 --election-timeout 500 --pre-vote --strict-reconfig-check=false \
             --snapshot-count {SNAPSHOT_ENTRIES} {no_fsync}"
        )
    }
}
