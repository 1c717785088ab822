//! The cluster, and the passing of time in it.
//!
//! `steps` performs a plan's steps, `lifecycle` starts and ends processes, `groups` places replicas on nodes, `platform`
//! copies their volumes, `amnesia` recreates their replicas, and `settle`, `space` and `fork` are the last phase. The world acts as a
//! client and an operator would, and leaves every repair to the supervisors.

mod amnesia;
mod fork;
mod groups;
mod lifecycle;
mod platform;
mod settle;
mod space;
mod steps;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use seawall::GroupStatus;
use seawall::vfs::mem::MemVfs;
use tempfile::TempDir;

use crate::application::{Process, Program, Request};
use crate::config::{Config, Launch};
use crate::disk::Disk;
use crate::env::{Env, lock};
use crate::oracle::copies::{Census, Strike};
use crate::oracle::tail;
use crate::oracle::witnesses::Witnesses;
use crate::state::Nodes;
use crate::step::Exit;
use groups::Placement;

/// Each node takes one turn in this time, so it is also about the duration of an fsync.
pub(crate) const TICK_MS: u64 = 25;
const TICKS_PER_SECOND: u64 = 1000 / TICK_MS;
/// How often the operator looks at each node.
const OPERATOR_TICKS: u64 = 10;

/// What outlasts a node's processes.
struct Node {
    disk: Disk,
    /// The disk that a restore gives it.
    backup: Option<Disk>,
    image: Option<platform::Image>,
    is_supervised: bool,
    groups: BTreeMap<u64, Placement>,
    /// The groups that it has deleted after it left them.
    left_groups: Vec<u64>,
    /// When it starts, if it is down. `None` while it runs, or if it stays down.
    starts_at: Option<Duration>,
    /// How its next crash ends, and how long it then stays down.
    next_exit: Exit,
    next_downtime: Duration,
    /// The last durable index of each group when its last process ended.
    durable: BTreeMap<u64, u64>,
}

/// A simulated cluster. After the first failure, its methods return at once.
pub struct World {
    env: Arc<Env>,
    program: Program,
    /// The id of the cluster, which each founding increases.
    cluster: u64,
    nodes: BTreeMap<u64, Node>,
    groups: Vec<u64>,
    /// The group that steps refer to.
    group: u64,
    /// The nodes that the last step selected.
    selected: Nodes,
    strikes: Vec<Strike>,
    witnesses: Witnesses,
    /// The directory of the guard files.
    guards: Option<TempDir>,
    ticks: u64,
    is_scrub_paused: bool,
    is_background_client_paused: bool,
}

impl World {
    /// Starts the nodes, and waits until each group serves.
    pub(crate) async fn form(env: Arc<Env>) -> Self {
        let config = &env.config;
        env.trace(format_args!("{:?}", Config { nodes: Vec::new(), ..config.clone() }));
        let new_node = |id| Node {
            disk: Disk::holding(MemVfs::new()),
            backup: None,
            image: None,
            is_supervised: !config.habits(id).starts_unsupervised,
            groups: BTreeMap::new(),
            left_groups: Vec::new(),
            starts_at: Some(Duration::ZERO),
            next_exit: Exit::Kill,
            next_downtime: Duration::ZERO,
            durable: BTreeMap::new(),
        };
        let mut world = Self {
            env: env.clone(),
            program: Program::of(config),
            cluster: 1,
            nodes: config.node_ids().map(|id| (id, new_node(id))).collect(),
            groups: Vec::new(),
            group: 1,
            selected: Nodes::from([1]),
            strikes: Vec::new(),
            witnesses: Witnesses::default(),
            guards: config.has_guards.then(|| TempDir::new().expect("a temporary directory can be created")),
            ticks: 0,
            is_scrub_paused: config.scrubs_late,
            is_background_client_paused: false,
        };
        for id in config.node_ids() {
            env.trace(format_args!("node {id} has {:?}", config.habits(id)));
            world.create_store(id, false);
        }
        (0..config.groups).for_each(|_| world.create_group(&(1..=config.voters).collect()));
        world.settle().await;
        world
    }

    /// The node that leads a group in the newest term.
    #[must_use]
    pub fn leader(&self, group: u64) -> Option<u64> {
        let term = |process: &Process| process.application.view(group)?.leads;
        self.leaders(group).into_iter().max_by_key(term).map(|process| process.context.node)
    }

    fn leader_term(&self, group: u64) -> u64 {
        self.leaders(group).iter().filter_map(|it| it.application.view(group)?.leads).max().unwrap_or(0)
    }

    /// The highest index of a group that any node has applied.
    #[must_use]
    pub fn acknowledged(&self, group: u64) -> u64 {
        self.env.acknowledged(group)
    }

    /// What a running node has stored of a group. A stale group counts as recovering.
    #[must_use]
    pub fn stored(&self, node: u64, group: u64) -> Option<GroupStatus> {
        let process = self.env.process(node)?;
        let mut status = process.stored(group)?;
        status.recovering |= process.is_stale(group);
        Some(status)
    }

    /// Lets time pass until the condition holds, and returns whether it did so within the limit.
    pub async fn until(&mut self, limit: Duration, holds: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.env.now() + limit;
        while !self.env.has_ended() && self.env.now() < deadline {
            tokio::time::sleep(Duration::from_millis(TICK_MS)).await;
            // Checking before the turns lets a crash strike before the nodes write anything more.
            if holds(self) {
                return true;
            }
            self.tick();
        }
        false
    }

    async fn wait(&mut self, time: Duration) {
        self.until(time, |_| false).await;
    }

    fn tick(&mut self) {
        self.ticks += 1;
        self.env.config.node_ids().for_each(|id| self.reap_or_start(id));
        tail::update(&self.env);
        if self.env.config.launch != Launch::Operator {
            self.witnesses.update(&self.env, &self.groups);
        }
        self.run_clients();
        let clone = lock(&self.env.network).clone.clone();
        clone.inspect(|clone| clone.application.turn());
        for process in self.env.processes() {
            process.application.turn();
            let phase = self.ticks + 7 * process.context.node;
            if phase.is_multiple_of(TICKS_PER_SECOND) {
                self.maintain(&process);
            }
            if phase.is_multiple_of(OPERATOR_TICKS) {
                self.tend_groups(&process);
            }
        }
    }

    fn run_clients(&self) {
        let is_due = |every_ms| self.env.random(0..every_ms) < TICK_MS;
        let any_group = || self.groups[self.env.random(0..self.groups.len() as u64) as usize];
        if !self.is_background_client_paused && self.env.config.write_every_ms.is_some_and(is_due) {
            self.write(any_group(), 40);
        }
        if is_due(1000) {
            self.read(any_group());
        }
    }

    fn leaders(&self, group: u64) -> Vec<Process> {
        let mut processes = self.env.processes();
        processes.retain(|process| process.application.view(group).is_some_and(|view| view.leads.is_some()));
        processes
    }

    fn write(&self, group: u64, bytes: usize) {
        self.leaders(group).iter().for_each(|it| it.application.request(group, Request::Write { bytes }));
    }

    /// Reads from every node that claims to lead, and from one other.
    fn read(&self, group: u64) {
        let other = self.env.process(1 + self.env.random(0..self.nodes.len() as u64));
        self.leaders(group).iter().chain(&other).for_each(|it| it.application.request(group, Request::Read));
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("steps select only nodes that exist")
    }

    fn census(&self) -> Census {
        Census::take(&self.env, &self.groups, self.nodes.iter().map(|(id, node)| (*id, &node.disk)))
    }

    /// Injects a fault that may destroy copies, and records which existed before and after it.
    fn strike<T>(&mut self, fault: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.census();
        let result = fault(self);
        self.strikes.push(Strike { before, after: self.census() });
        result
    }
}
