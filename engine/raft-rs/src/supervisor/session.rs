//! The calls to peers within one step. Only the answers of peers with the same history are passed on.

use std::collections::BTreeSet;
use std::io;

use seawall::replica::Summary;
use seawall::replica::supervised::{Assembled, Assembly, STEP_BYTES};
use seawall::vfs::Vfs;

use super::Supervisor;
use super::wire::{Fields, Reply, Request};

pub(super) type Rpc<'a> = &'a mut dyn FnMut(u64, &[u8]) -> Option<Vec<u8>>;

/// The same call, if several threads may make it at once.
pub(super) type SharedRpc<'a> = &'a (dyn Fn(u64, &[u8]) -> Option<Vec<u8>> + Sync);

pub(super) struct Session<'a, V: Vfs> {
    pub(super) supervisor: &'a Supervisor<V>,
    /// The admitted peers that have answered a probe.
    pub(super) peers: Vec<u64>,
    call: Rpc<'a>,
    pub(super) shared_call: Option<SharedRpc<'a>>,
    /// The peers whose call has failed. They are not called again in this step, because each call may take a timeout.
    silent: BTreeSet<u64>,
    pub(super) received_bytes: usize,
}

impl<'a, V: Vfs> Session<'a, V> {
    pub(super) fn new(supervisor: &'a Supervisor<V>, call: Rpc<'a>) -> Self {
        Self {
            supervisor,
            peers: Vec::new(),
            call,
            shared_call: None,
            silent: BTreeSet::new(),
            received_bytes: 0,
        }
    }

    pub(super) fn with_shared_call(self, call: SharedRpc<'a>) -> Self {
        Self { shared_call: Some(call), ..self }
    }

    pub(super) fn probe(&mut self, node: u64) {
        let core = &self.supervisor.core;
        let Ok(own) = core.probe(node) else { return };
        match self.exchange(node, Request::Summary.encode(&own)) {
            Ok(Reply { summary, steps, .. }) => {
                self.peers.extend(core.on_reply(node, &node, Some(summary), Some(steps)).then_some(node));
                core.save_peers();
            }
            Err(cause) => core.on_failure(node, &node, &cause),
        }
    }

    fn exchange(&mut self, node: u64, mut request: Vec<u8>) -> io::Result<Reply> {
        let mut assembly = Assembly::default();
        let bytes = loop {
            let response = (self.call)(node, &request).filter(|response| !response.is_empty());
            let response = response.ok_or_else(|| io::Error::other("no reply"))?;
            self.received_bytes += response.len();
            match assembly.add(response)? {
                Assembled::Reply(bytes) => break bytes,
                Assembled::Next(next) => request = next,
            }
        };
        match Reply::decode(&bytes) {
            None => Err(io::Error::other("a malformed reply: check the transport")),
            Some(reply) if reply.summary.node == node => Ok(reply),
            Some(reply) => {
                Err(io::Error::other(format!("node {} has replied: check the address", reply.summary.node)))
            }
        }
    }

    /// The peer's summary as of its answer, and the answer. `None` if the call failed.
    pub(super) fn ask(&mut self, node: u64, request: &Request) -> Option<(Summary, Fields)> {
        let core = &self.supervisor.core;
        let own = core.summary().ok().filter(|_| !self.is_silent(node))?;
        let request = request.encode(&own);
        match self.exchange(node, if core.sends_pages(node) { Assembly::accept(&request) } else { request }) {
            Ok(Reply { summary, answer, .. }) => {
                core.replica().admit(&own, &summary).ok().map(|()| (summary, answer))
            }
            Err(cause) => {
                core.log_failure(node, &node, &cause);
                self.silent.insert(node);
                None
            }
        }
    }

    /// The answer to a request that has a single field, if the peer has fulfilled it.
    pub(super) fn fetch(&mut self, node: u64, request: &Request) -> Option<Vec<u8>> {
        self.ask(node, request)?.1.pop()
    }

    pub(super) fn is_silent(&self, node: u64) -> bool {
        self.silent.contains(&node)
    }

    pub(super) fn may_fetch_more(&self) -> bool {
        self.received_bytes < STEP_BYTES
    }
}
