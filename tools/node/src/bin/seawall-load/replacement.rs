//! Replaces a follower with an empty one while clients write.

use std::time::Duration;

use anyhow::Context;
use etcd_client::Client;
use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::clients::{self, Sample};
use crate::cluster::Cluster;

const VALUE_BYTES: u32 = 10_000;
const FILLING_CLIENTS: u32 = 32;
const TIME_LIMIT: Duration = Duration::from_secs(300);

/// Stores this many megabytes of random values.
async fn fill(address: &str, megabytes: u16) -> anyhow::Result<()> {
    let keys = u32::from(megabytes) * (1_000_000 / VALUE_BYTES);
    let client = Client::connect([address], None).await?;
    let write = async |first: u32| {
        let mut random = fastrand::Rng::with_seed(first.into());
        for key in (first..keys).step_by(FILLING_CLIENTS as usize) {
            let mut value = vec![0; VALUE_BYTES as usize];
            random.fill(&mut value);
            client.kv_client().put(format!("large {key}"), value, None).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..FILLING_CLIENTS).map(write)).await.map(drop)
}

/// Waits until a server answers a linearizable read, for which it must have caught up and take part in Raft.
async fn await_read(address: &str) {
    let read = async || Client::connect([address], None).await?.get("large 0", None).await;
    while !read().await.is_ok_and(|reply| reply.count() == 1) {
        sleep(Duration::from_millis(10)).await;
    }
}

/// What the clients see from the start of the new process until it serves a read.
pub(crate) async fn run(cluster: &mut Cluster<'_>, megabytes: u16, clients: usize) -> anyhow::Result<Sample> {
    fill(&cluster.leader().await?.address, megabytes).await?;
    let leader = cluster.leader().await?.address.clone();
    let id = cluster.wipe_follower().await?;
    let replace = async {
        let address = cluster.start_replacement(id)?;
        timeout(TIME_LIMIT, await_read(&address)).await.context("the replacement has not caught up")
    };
    clients::run_during(&leader, clients, replace).await
}
