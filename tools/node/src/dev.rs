//! Runs a cluster of three processes on loopback.

use std::path::PathBuf;

use futures_util::future::join_all;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

#[derive(clap::Args)]
pub(crate) struct Settings {
    /// The directory for the three stores. A new cluster is founded if it does not exist
    #[arg(long, default_value = "seawall-cluster")]
    dir: PathBuf,
    /// The first of six ports: one for clients and one for peers, for each node in turn
    #[arg(long, default_value_t = 2379, value_parser = clap::value_parser!(u16).range(1..65_530))]
    port: u16,
}

pub(crate) async fn run(settings: Settings) -> anyhow::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let address = |id: u16, offset: u16| format!("127.0.0.1:{}", settings.port + 2 * (id - 1) + offset);
    let members = [1, 2, 3].map(|id| format!("{id}={}", address(id, 1))).join(",");
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["serve", "--id", &id.to_string(), "--intent", "auto", "--members", &members]);
        command.args(["--listen-client", &address(id, 0), "--listen-peer", &address(id, 1)]);
        let node = command.arg("--dir").arg(settings.dir.join(id.to_string())).kill_on_drop(true).spawn()?;
        println!("node {id}: process {}, clients on {}", node.id().unwrap_or_default(), address(id, 0));
        nodes.push(node);
    }
    println!("export ETCDCTL_ENDPOINTS={}", [1, 2, 3].map(|id| address(id, 0)).join(","));
    tokio::select! {
        _ = join_all(nodes.iter_mut().map(Child::wait)) => anyhow::bail!("all nodes have exited"),
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    join_all(nodes.iter_mut().map(Child::kill)).await;
    Ok(())
}
