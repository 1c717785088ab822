//! What an operator does to a cluster: found it, exchange a disk or a member, change the build, and found it again.

use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, bail};
use etcd_client::Client;
use nix::sys::signal::Signal;
use tokio::time::timeout;

use crate::agent::{Process, Request};
use crate::cluster::{Cluster, Start};
use crate::judge::{Kind, Problem};
use crate::machines::{Lose, name};
use crate::network::{PEER_PORT, address};
use crate::waiting::RECOVERY_TIMEOUT;
use crate::workload::connect;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster<'_> {
    pub fn found(&mut self) -> anyhow::Result<()> {
        let all = self.all();
        self.power_on(&all)?;
        self.require_service(&all)?;
        for &node in &all {
            let status = self.recorder.history().status_since(node, Duration::ZERO);
            self.servers[node].id = status.context("a node serves without a status")?.id;
        }
        self.sync_etcd_bootstrap(&all)
    }

    /// etcd does not sync the directories of its first WAL file and its database. This makes them durable.
    fn sync_etcd_bootstrap(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        if self.options.etcd.is_some() {
            self.power_off(nodes, Lose::None)?;
            self.power_on(nodes)?;
            self.require_service(nodes)?;
        }
        Ok(())
    }

    /// Ends a server, and keeps it down.
    pub fn shut_down(&mut self, node: usize, signal: Signal) -> anyhow::Result<bool> {
        let was_running = self.stop(node, signal)?;
        self.require(&format!("{} to exit", name(node)), |cluster| !cluster.servers[node].is_running)?;
        Ok(was_running)
    }

    /// Boots a machine that is off with an empty disk. Its server stays down.
    pub fn exchange_disk(&mut self, node: usize) -> anyhow::Result<()> {
        self.servers[node].is_wanted = false;
        self.power_on(&[node])?;
        self.erase(node)
    }

    /// Boots a machine that is off, and replaces its store with the first one of a new cluster. Its server stays down.
    pub fn found_from(&mut self, node: usize) -> anyhow::Result<()> {
        // A machine has only one directory, so the old store is moved out of it.
        let old = format!("{}.old", name(node));
        self.servers[node].is_wanted = false;
        self.power_on(&[node])?;
        self.ask_agent(node, &Request::CopyTo(old.clone().into()))?;
        self.erase(node)?;
        fs::remove_file(format!("{}.guard", name(node)))?;
        self.note("found a new cluster from", &[node]);
        self.servers[node].cluster += 1;
        self.servers[node].start = Start::Restart;
        let command = self.found_command(node, &old).context("a founding needs --build")?;
        let deadline = self.now() + RECOVERY_TIMEOUT;
        let mut process = self.ask_agent(node, &Request::Start(command))?;
        while process == Process::Running && self.now() < deadline {
            self.sleep(Duration::from_millis(25))?;
            process = self.ask_agent(node, &Request::Poll)?;
        }
        if process != Process::Exited(0) {
            let message = format!("`found` on {} ({process:?}): {}", name(node), self.last_log_line(node)?);
            bail!(Problem::new(Kind::NodeFailed, message));
        }
        Ok(())
    }

    /// Starts a server with an empty disk in the cluster that another has founded.
    pub fn join(&mut self, node: usize, founder: usize) {
        let (cluster, server) = (self.servers[founder].cluster, &mut self.servers[node]);
        (server.cluster, server.start, server.is_wanted) = (cluster, Start::Join, true);
    }

    /// Removes a member, and adds its machine again as a new member with an empty disk. Returns whether it now serves
    /// under another id. With `cut_after`, the other nodes lose power that long after each change is requested.
    pub fn exchange_member(
        &mut self,
        node: usize,
        through: usize,
        cut_after: Option<Duration>,
    ) -> anyhow::Result<bool> {
        let (old, url) = (self.servers[node].id, format!("http://{}:{PEER_PORT}", address(node)));
        self.note("remove the member", &[node]);
        // A removed member exits, except in release ea81978. Until then, it must not serve stale reads.
        (self.servers[node].is_wanted, self.servers[node].is_expelled) = (false, true);
        let remove = async move { connect(through).await?.member_remove(old).await.map(drop) };
        self.interrupt(remove, node, cut_after)?;
        // Either change may have an unknown outcome, so the member list decides.
        self.require("a member to be removed", |cluster| {
            cluster.call(through, async |client| client.member_remove(old).await);
            cluster.member_at(through, &url) == Some(None)
        })?;
        self.require_service(&self.others(&[node]))?;
        self.power_off(&[node], Lose::Random)?;
        self.exchange_disk(node)?;
        self.note("add the member", &[node]);
        let urls = [url.clone()];
        let add = async move { connect(through).await?.member_add(urls, None).await.map(drop) };
        self.interrupt(add, node, cut_after)?;
        let mut new = None;
        self.require("a member to be added", |cluster| {
            cluster.call(through, async |client| client.member_add([url.as_str()], None).await);
            new = cluster.member_at(through, &url).flatten();
            new.is_some()
        })?;
        // etcd's new member asks any other for the member list, so all of them must have applied the change.
        self.require_service(&self.others(&[node]))?;
        let server = &mut self.servers[node];
        (server.id, server.start, server.is_wanted) =
            (new.context("no member was added")?, Start::Join, true);
        self.require_service(&[node])?;
        self.sync_etcd_bootstrap(&[node])?;
        Ok(self.recorder.history().status_since(node, Duration::ZERO).is_some_and(|status| status.id != old))
    }

    /// Sends a request, and cuts the power of all nodes but one while it is in progress. Does nothing without a delay.
    fn interrupt(
        &mut self,
        request: impl Future<Output = Result<(), etcd_client::Error>> + Send + 'static,
        spared: usize,
        delay: Option<Duration>,
    ) -> anyhow::Result<()> {
        let Some(delay) = delay else { return Ok(()) };
        let (request, others) = (self.runtime.spawn(request), self.others(&[spared]));
        thread::sleep(delay);
        self.power_off(&others, Lose::Random)?;
        request.abort();
        self.power_on(&others)
    }

    /// The id of the member with a peer URL, if there is one. The outer `None` means that the list is not available.
    fn member_at(&self, through: usize, url: &str) -> Option<Option<u64>> {
        let list = self.call(through, async |client| client.member_list().await)?;
        Some(list.members().iter().find(|member| member.peer_urls() == [url]).map(|member| member.id()))
    }

    /// Sends one request on a new connection. Returns `None` after any error.
    pub fn call<T>(
        &self,
        node: usize,
        request: impl AsyncFnOnce(&mut Client) -> Result<T, etcd_client::Error>,
    ) -> Option<T> {
        self.runtime.block_on(async {
            timeout(CALL_TIMEOUT, request(&mut connect(node).await.ok()?)).await.ok()?.ok()
        })
    }

    /// Restarts one node after another with one of the two builds. Returns whether each was running before.
    pub fn roll_out(&mut self, order: &[usize], uses_other_build: bool) -> anyhow::Result<bool> {
        let mut took_effect = true;
        for &node in order {
            took_effect &= self.shut_down(node, Signal::SIGTERM)?;
            self.note(if uses_other_build { "upgrade" } else { "roll back" }, &[node]);
            (self.servers[node].uses_other_build, self.servers[node].is_wanted) = (uses_other_build, true);
            self.require_service(&[node])?;
        }
        Ok(took_effect)
    }
}
