//! The servers under test: their power, and a supervisor that restarts them.
//!
//! The supervisor runs whenever the test waits. A server may exit by itself only because of a disk fault that it was
//! exposed to, because it is no longer a member, or because it refuses a store whose damage justifies that. Any other exit
//! fails the run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, bail};
use nix::sys::signal::Signal;
use tokio::runtime::Runtime;

use crate::agent::{self, Agent, Process, Request};
use crate::bugs::Bug;
use crate::counters::ProcessCounters;
use crate::damage::{Damage, justifies_refusal};
use crate::freezer::Freezer;
use crate::history::Recorder;
use crate::judge::{Kind, Problem};
use crate::machines::{Disk, Lose, Machines, name, names};
use crate::network::Network;
use crate::options::Options;

const RESTART_DELAY: Duration = Duration::from_millis(300);
/// How long after the end of a disk fault a server that was exposed to it may still exit.
const EXIT_GRACE: Duration = Duration::from_secs(10);
/// How many restarts of Raft one exposure to a failing or full disk explains.
const RESTARTS_PER_DISK_FAULT: u64 = 5;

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
    pub cluster: u64,
    /// The reason for its next start. Every later one is a restart.
    pub start: Start,
    pub uses_other_build: bool,
    /// Whether the supervisor keeps it running.
    pub is_wanted: bool,
    /// What was done to its store since the disk was last erased.
    pub damage: Vec<Damage>,
    /// Whether its store belongs to a removed member or to an old cluster, so that it may exit with an error.
    pub is_expelled: bool,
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
    pub refused_stores: u64,
    pub transfers_after_purge: u64,
    /// For each kind of place: how many sectors were destroyed, and how many repairs followed.
    pub sectors: BTreeMap<String, (u64, u64)>,
    /// How long a healthy majority took to serve, each time that this was required.
    pub majority_waits: Vec<Duration>,
    /// For each founding: the time from the loss of the majority until the new cluster served.
    pub foundings: Vec<Duration>,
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
    pub program: PathBuf,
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
            cluster: 1,
            damage: Vec::new(),
            is_expelled: false,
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
            self.allow_restarts(node, restarts_explained_by(disk));
        }
        Ok(())
    }

    fn allow_restarts(&self, node: usize, count: u64) {
        if let Some(process) = self.recorder.history().nodes[node].processes.last_mut() {
            process.allowed_restarts += count;
        }
    }

    fn agent(&mut self, node: usize) -> anyhow::Result<&mut Agent> {
        self.servers[node].agent.as_mut().with_context(|| format!("{} has no power", name(node)))
    }

    pub fn ask_agent(&mut self, node: usize, request: &Request) -> anyhow::Result<Process> {
        self.agent(node)?.call(request)
    }

    /// Sends a request that damages a store, and returns what it has done.
    pub fn damage(&mut self, node: usize, request: &Request) -> anyhow::Result<Vec<Damage>> {
        let done: Vec<Damage> = self.agent(node)?.call(request)?;
        done.iter().for_each(|damage| self.note(&format!("{damage} on"), &[node]));
        if self.servers[node].is_running {
            self.allow_restarts(node, done.len() as u64);
        }
        self.servers[node].damage.extend_from_slice(&done);
        Ok(done)
    }

    pub fn describe_damage(&self, node: usize) -> String {
        let all: Vec<_> = self.servers[node].damage.iter().map(Damage::to_string).collect();
        format!("after the test had only {}", all.join(", and "))
    }

    pub fn last_log_line(&self, node: usize) -> anyhow::Result<String> {
        let output = fs::read(agent::log_path(Path::new(&name(node))))?;
        Ok(String::from_utf8_lossy(&output).lines().last().unwrap_or_default().to_owned())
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
        (server.damage, server.is_expelled) = (Vec::new(), false);
        server.start =
            if self.options.bug == Some(Bug::VotingReplacement) { Start::Join } else { Start::Replace };
        Ok(())
    }

    /// Notices exits, and starts the servers that should be running.
    pub fn supervise(&mut self) -> anyhow::Result<()> {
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
                let (restarts, damage) = (restarts_explained_by(server.disk), server.damage.len() as u64);
                let counters = ProcessCounters::new(self.now(), restarts, damage);
                self.recorder.history().nodes[node].processes.push(counters);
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
        let (last_line, server) = (self.last_log_line(node)?, &mut self.servers[node]);
        // etcd panics on some disk errors. seawall-node must report them.
        let is_orderly = ended == Process::Exited(1) || self.options.etcd.is_some();
        if is_orderly && (server.disk != Disk::Healthy || now < server.may_exit_until) {
            server.restart_at = now + RESTART_DELAY;
            self.events.exits_on_disk_faults += 1;
            self.note("a disk fault ended", &[node]);
        } else if is_orderly && server.is_expelled {
            self.note("the loss of its membership ended", &[node]);
        } else if is_orderly && !server.damage.is_empty() && last_line.contains("and start with --intent") {
            if self.options.has_supervisor && !justifies_refusal(&server.damage) {
                let message =
                    format!("{} refused its store {}: {last_line}", name(node), self.describe_damage(node));
                bail!(Problem::new(Kind::UnjustifiedRefusal, message));
            }
            self.events.refused_stores += 1;
            self.note("the corrupt store was refused by", &[node]);
            self.erase(node)?;
        } else {
            let message = format!("{} ended by itself at {now:.3?} ({ended:?}): {last_line}", name(node));
            bail!(Problem::new(Kind::NodeFailed, message));
        }
        Ok(())
    }
}

/// A disk that hangs explains none: the node either waits or exits.
fn restarts_explained_by(disk: Disk) -> u64 {
    match disk {
        Disk::Eio | Disk::SyncEio | Disk::Full => RESTARTS_PER_DISK_FAULT,
        Disk::Hang | Disk::Healthy => 0,
    }
}
