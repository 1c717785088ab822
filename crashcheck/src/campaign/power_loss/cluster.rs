//! The nodes of `crashcheck cluster`: starts a process for each, and passes requests on to them.
//!
//! A request is checked against all of its nodes before it reaches any, and reaches all of them before any answer is
//! awaited. Requests for different nodes run concurrently. The first node that breaks ends the cluster.

use std::io::BufReader;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use anyhow::Context;

use super::node::{self, Answer, Settings};
use super::protocol::{Code, Op, Refusal, Request, Status, receive, send};
use crate::lock;
use crate::sandbox::pipes;

/// How long a node may take to answer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);
/// How long a node may take to end before it is killed.
const ENDING: Duration = Duration::from_secs(10);

/// Nodes that fail independently.
#[derive(Debug)]
pub(crate) struct Cluster {
    nodes: Vec<NodeConnection>,
    failure: OnceLock<Refusal>,
}

/// The connection to a node's process.
#[derive(Debug)]
struct NodeConnection {
    name: String,
    process: Mutex<Child>,
    socket: UnixStream,
    /// Locked from a request until its answer.
    input: Mutex<BufReader<UnixStream>>,
    /// The last answer.
    status: Mutex<Status>,
}

impl NodeConnection {
    fn start(settings: &Settings) -> anyhow::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.set_write_timeout(Some(PATIENCE))?;
        send(&socket, settings)?;
        let mut command = Command::new("/proc/self/exe");
        // In its own process group, Ctrl-C does not reach it.
        command.arg(node::SUBCOMMAND).stdin(OwnedFd::from(theirs)).process_group(0);
        let (input, process) = (BufReader::new(socket.try_clone()?).into(), command.spawn()?.into());
        Ok(Self { name: settings.name.clone(), process, socket, input, status: Mutex::default() })
    }

    /// Checks that the node's state allows a request.
    fn admits(&self, request: &Request) -> Result<(), Refusal> {
        let (name, status) = (&self.name, lock(&self.status));
        match request.op {
            Op::PowerOn if status.on => {
                Code::AlreadyOn.refuse(format!("{name} is already on: power it off first"))
            }
            Op::PowerOn if status.boots == 0 && request.command.is_none() => {
                Code::BadRequest.refuse(format!("{name} has never been on: give the command to run"))
            }
            Op::PowerOff if !status.on => {
                Code::AlreadyOff.refuse(format!("{name} is already off: power it on first"))
            }
            _ => Ok(()),
        }
    }
}

impl Cluster {
    /// Starts the nodes, with their power off. Their processes die with the calling thread.
    pub(crate) fn start(settings: &[Settings]) -> anyhow::Result<Self> {
        let nodes = settings
            .iter()
            .map(NodeConnection::start)
            .collect::<anyhow::Result<_>>()
            .context("starting a node")?;
        let cluster = Self { nodes, failure: OnceLock::new() };
        for node in &cluster.nodes {
            // `failure` reports an error.
            let _ = cluster.answer(node, &mut lock(&node.input));
        }
        Ok(cluster)
    }

    /// Carries out a request, and returns the status of its nodes.
    pub(super) fn handle(&self, request: &Request) -> Result<Vec<Status>, Refusal> {
        request.validate()?;
        let is_named = |node: &NodeConnection, name: &String| {
            Path::new(".").join(&node.name) == Path::new(".").join(name)
        };
        if let Some(name) =
            request.nodes.iter().find(|name| !self.nodes.iter().any(|node| is_named(node, name)))
        {
            let known: Vec<&str> = self.nodes.iter().map(|node| &*node.name).collect();
            return Code::UnknownNode
                .refuse(format!("there is no node {name}: name one of {}", known.join(", ")));
        }
        let is_meant = |node: &&NodeConnection| {
            request.nodes.is_empty() || request.nodes.iter().any(|name| is_named(node, name))
        };
        // All requests lock the nodes in the same order.
        let mut meant: Vec<_> =
            self.nodes.iter().filter(is_meant).map(|node| (node, lock(&node.input))).collect();
        self.failure.get().map_or(Ok(()), |failure| Err(failure.clone()))?;
        meant.iter().try_for_each(|(node, _)| node.admits(request))?;
        for (node, _) in &meant {
            // If the node has ended, its last answer gives the reason.
            let _ = send(&node.socket, request);
        }
        let answers: Vec<Answer> = meant.iter_mut().map(|(node, input)| self.answer(node, input)).collect();
        answers.into_iter().collect()
    }

    fn answer(&self, node: &NodeConnection, input: &mut BufReader<UnixStream>) -> Answer {
        let answer: Answer = receive(input).unwrap_or_else(|e| {
            Code::Broken
                .refuse(format!("its process does not answer ({e}): check that memory has not run out, and that the output of crashcheck is being read"))
        });
        let answer =
            answer.map_err(|e| Refusal { message: format!("node {}: {}", node.name, e.message), ..e });
        match &answer {
            Ok(status) => lock(&node.status).clone_from(status),
            Err(refusal) if refusal.is_fatal() => _ = self.failure.set(refusal.clone()),
            Err(_) => {}
        }
        answer
    }

    /// Why the cluster cannot go on, if a node has broken.
    pub(crate) fn failure(&self) -> Option<&Refusal> {
        for node in &self.nodes {
            if !matches!(lock(&node.process).try_wait(), Ok(None)) {
                // Its last answer gives the reason.
                let _ = self.answer(node, &mut lock(&node.input));
            }
        }
        self.failure.get()
    }

    /// Ends all nodes, waits until their processes are gone, and returns their last status.
    pub(crate) fn end(&self) -> Vec<Status> {
        self.nodes.iter().for_each(|node| _ = node.socket.shutdown(Shutdown::Write));
        for node in &self.nodes {
            let mut process = lock(&node.process);
            if !matches!(pipes::wait(&mut process, &mut [], ENDING), Ok(Some(_))) {
                let _ = process.kill().and_then(|()| process.wait());
            }
        }
        self.nodes.iter().map(|node| lock(&node.status).clone()).collect()
    }
}
