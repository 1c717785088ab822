//! Three servers with default settings on loopback, with their data in a temporary directory.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use etcd_client::Client;
use tokio::process::{Child, Command};

#[derive(Clone, Copy)]
pub(crate) enum Server<'a> {
    Seawall,
    Etcd(&'a Path),
}

pub(crate) struct Member {
    pub(crate) address: String,
    process: Child,
}

pub(crate) struct Cluster<'a> {
    /// In the order of their ids, which start at 1.
    members: Vec<Member>,
    server: Server<'a>,
    /// The first three numbers of the members' addresses.
    network: String,
    dir: tempfile::TempDir,
}

impl<'a> Cluster<'a> {
    pub(crate) async fn start(server: Server<'a>) -> anyhow::Result<Self> {
        let network = format!("127.{}.{}", fastrand::u8(1..255), fastrand::u8(..));
        let mut cluster = Self { members: Vec::new(), server, network, dir: tempfile::tempdir()? };
        for id in 1..=3 {
            cluster.members.push(cluster.spawn(id, false)?);
        }
        cluster.leader().await?;
        Ok(cluster)
    }

    fn spawn(&self, id: usize, is_replacement: bool) -> anyhow::Result<Member> {
        let network = &self.network;
        let all = |scheme: &str| [1, 2, 3].map(|id| format!("{id}={scheme}{network}.{id}:2380")).join(",");
        let [client, peer] = [2379, 2380].map(|port| format!("{network}.{id}:{port}"));
        let (program, flags) = match self.server {
            Server::Seawall => (
                std::env::current_exe()?.with_file_name("seawall-node"),
                format!(
                    "serve --id {id} --dir {id} --intent {} --members {} --listen-client {client} --listen-peer {peer}",
                    if is_replacement { "replacement" } else { "new-cluster" },
                    all("")
                ),
            ),
            Server::Etcd(path) => (
                if path.is_file() { std::path::absolute(path)? } else { path.to_owned() },
                format!(
                    "--name {id} --data-dir {id} --initial-cluster-state {} --initial-cluster {} --listen-client-urls http://{client} \
                     --advertise-client-urls http://{client} --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer}",
                    if is_replacement { "existing" } else { "new" },
                    all("http://")
                ),
            ),
        };
        let mut command = Command::new(&program);
        command.args(flags.split(' ')).current_dir(&self.dir).stderr(Stdio::null()).kill_on_drop(true);
        let process = command
            .spawn()
            .with_context(|| format!("cannot start {}: build or install it", program.display()))?;
        Ok(Member { address: client, process })
    }

    /// Kills a follower and deletes its data. Returns its id, with which an empty server may now start.
    pub(crate) async fn wipe_follower(&mut self) -> anyhow::Result<usize> {
        let leader = self.leader().await?.address.clone();
        let id = if self.members[0].address == leader { 2 } else { 1 };
        let follower = &mut self.members[id - 1];
        let status = Client::connect([&follower.address], None).await?.status().await?;
        follower.process.kill().await?;
        std::fs::remove_dir_all(self.dir.path().join(id.to_string()))?;
        if let Server::Etcd(_) = self.server {
            let mut leader = Client::connect([leader], None).await?;
            let old = status.header().context("etcd has sent no header")?.member_id();
            retry(async || leader.member_remove(old).await).await?;
            retry(async || leader.member_add([format!("http://{}.{id}:2380", self.network)], None).await)
                .await?;
        }
        Ok(id)
    }

    /// Returns its address.
    pub(crate) fn start_replacement(&mut self, id: usize) -> anyhow::Result<String> {
        self.members[id - 1] = self.spawn(id, true)?;
        Ok(self.members[id - 1].address.clone())
    }

    /// Kills the servers and waits for them, so that none still writes when the directory is removed.
    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        for member in &mut self.members {
            member.process.kill().await?;
        }
        Ok(())
    }

    pub(crate) async fn leader(&self) -> anyhow::Result<&Member> {
        for member in self.members.iter().cycle().take(600) {
            let status = async { Client::connect([&member.address], None).await?.status().await };
            if let Ok(Ok(status)) = tokio::time::timeout(Duration::from_secs(1), status).await
                && status.header().is_some_and(|header| header.member_id() == status.leader())
            {
                return Ok(member);
            }
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
        anyhow::bail!("the cluster has no leader")
    }
}

/// etcd changes its members only once they have been connected for five seconds.
async fn retry<T>(mut change: impl AsyncFnMut() -> Result<T, etcd_client::Error>) -> anyhow::Result<T> {
    for _ in 0..100 {
        if let Ok(done) = change().await {
            return Ok(done);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(change().await?)
}

impl Member {
    /// The process's peak resident memory.
    pub(crate) fn memory_mib(&self) -> anyhow::Result<f64> {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.process.id().context("it has exited")?))?;
        let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        Ok(kib.context("the kernel reports no peak memory")?.trim().parse::<f64>()? / 1024.0)
    }
}
