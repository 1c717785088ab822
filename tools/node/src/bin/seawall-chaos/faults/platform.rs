//! What a platform does to a node without telling it: a volume goes back to an image, or a machine is cloned.

use std::fs::{self, File};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Result, bail};
use etcd_client::Client;
use tokio::time::timeout;

use super::{ELECTION, Scene};
use crate::agent::Request;
use crate::cluster::Cluster;
use crate::judge::{Kind, Problem};
use crate::machines::name;
use crate::network::{CLIENT_PORT, PEER_PORT, address};

const IMAGE: &str = "image";
const CLONE_LOG: &str = "clone.log";
/// The clone runs on the router, from where it can call all nodes.
const CLONE_HOST: &str = "127.0.0.1";
/// The peers record a node's progress once a second.
const RECORDING: Duration = Duration::from_millis(2500);

/// Kills the process when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn copy_guard(from: &str, to: &str) -> Result<()> {
    Ok(fs::copy(format!("{from}.guard"), format!("{to}.guard")).map(drop)?)
}

fn take_image(cluster: &mut Cluster<'_>, node: usize) -> Result<()> {
    cluster.pause(node)?;
    cluster.note("take an image of", &[node]);
    copy_guard(&name(node), IMAGE)?;
    cluster.ask_agent(node, &Request::CopyTo(IMAGE.into()))?;
    cluster.resume(node)?;
    cluster.require_service(&cluster.all())
}

impl Scene<'_, '_> {
    pub(super) fn reverted_volume(&mut self) -> Result<bool> {
        let node = self.target;
        take_image(self.cluster, node)?;
        let damage = self.cluster.servers[node].damage.clone();
        self.cluster.sleep(RECORDING)?;
        self.forget_while_others_lag(node, |cluster| {
            cluster.note("put the image back on", &[node]);
            cluster.ask_agent(node, &Request::CopyFrom(IMAGE.into()))?;
            cluster.servers[node].damage = damage;
            copy_guard(IMAGE, &name(node))
        })
    }

    /// Takes effect if the clone has found out what it is.
    pub(super) fn cloned_machine(&mut self) -> Result<bool> {
        let node = self.target;
        let cluster = &mut *self.cluster;
        take_image(cluster, node)?;
        cluster.note("start a clone of", &[node]);
        let _clone = start_clone(cluster, node)?;
        let read = async {
            let mut client = Client::connect([format!("http://{CLONE_HOST}:{CLIENT_PORT}")], None).await?;
            client.get("clone", None).await
        };
        cluster.sleep(ELECTION)?;
        if let Ok(Ok(_)) = cluster.runtime.block_on(async { timeout(ELECTION, read).await }) {
            bail!(Problem::new(Kind::Divergence, format!("a clone of {} has served a request", name(node))));
        }
        cluster.require_service(&cluster.all())?;
        Ok(fs::read_to_string(CLONE_LOG)?.contains("reaches another process"))
    }
}

fn start_clone(cluster: &Cluster<'_>, node: usize) -> Result<Running> {
    let mut words = cluster.command(node);
    for word in &mut words {
        if *word == name(node) {
            *word = IMAGE.into();
        } else if [CLIENT_PORT, PEER_PORT].iter().any(|port| *word == format!("{}:{port}", address(node))) {
            *word = word.replace(&address(node), CLONE_HOST);
        }
    }
    Ok(Running(Command::new(&words[0]).args(&words[1..]).stderr(File::create(CLONE_LOG)?).spawn()?))
}
