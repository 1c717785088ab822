//! Three servers with default settings on loopback, with their data in a temporary directory.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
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

pub(crate) struct Cluster {
    members: Vec<Member>,
    _dir: tempfile::TempDir,
}

impl Cluster {
    pub(crate) async fn start(server: Server<'_>) -> anyhow::Result<Self> {
        let (dir, mut members) = (tempfile::tempdir()?, Vec::new());
        let network = format!("127.{}.{}", fastrand::u8(1..255), fastrand::u8(..));
        let all = |scheme: &str| [1, 2, 3].map(|id| format!("{id}={scheme}{network}.{id}:2380")).join(",");
        for id in 1..=3 {
            let [client, peer] = [2379, 2380].map(|port| format!("{network}.{id}:{port}"));
            let (program, flags) = match server {
                Server::Seawall => (
                    std::env::current_exe()?.with_file_name("seawall-node"),
                    format!(
                        "serve --id {id} --dir {id} --intent new-cluster --members {} --listen-client {client} --listen-peer {peer}",
                        all("")
                    ),
                ),
                Server::Etcd(path) => (
                    if path.is_file() { std::path::absolute(path)? } else { path.to_owned() },
                    format!(
                        "--name {id} --initial-cluster {} --listen-client-urls http://{client} --advertise-client-urls http://{client} \
                         --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer}",
                        all("http://")
                    ),
                ),
            };
            let mut command = Command::new(&program);
            command.args(flags.split(' ')).current_dir(dir.path()).stderr(Stdio::null()).kill_on_drop(true);
            let process = command
                .spawn()
                .with_context(|| format!("cannot start {}: build or install it", program.display()))?;
            members.push(Member { address: client, process });
        }
        let cluster = Self { members, _dir: dir };
        cluster.leader().await?;
        Ok(cluster)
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
            let status =
                async { etcd_client::Client::connect([&member.address], None).await?.status().await };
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

impl Member {
    /// The process's peak resident memory.
    pub(crate) fn memory_mib(&self) -> anyhow::Result<f64> {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.process.id().context("it has exited")?))?;
        let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        Ok(kib.context("the kernel reports no peak memory")?.trim().parse::<f64>()? / 1024.0)
    }
}
