//! A node loses its disk, the same for both lines of openraft. As a replacement it votes once it has caught up, under
//! load. As a new node it votes at once, and the cluster loses what it had acknowledged.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use seawall::{CreateOptions, GroupId, Options};
use seawall_openraft::Node;

use super::openraft::{LogIdOptionExt, RaftLogReader, storage::RaftLogStorage};
use super::walk::{Cluster, PATIENCE, create_options};
use super::{Log, Set, Types};

/// A cluster in which node 3 has lost its disk. Of 40 values node 2 missed the last 20, and node 1 is down.
async fn after_the_loss(dir: &Path, replacement: bool) -> Result<Cluster> {
    let mut cluster = Cluster::create(dir).await?;
    cluster.write(0..20).await?;
    cluster.applied(2, 20).await?;
    cluster.stop(&[2]).await?;
    cluster.write(20..40).await?;
    cluster.stop(&[1, 3]).await?;
    std::fs::remove_dir_all(dir.join("3"))?;
    Node::create(dir.join("3"), &CreateOptions { replacement, ..create_options(3) })?;
    cluster.start(&[2]).await?;
    Ok(cluster)
}

/// What a host does at each start, before `Raft::new`. For a store that is not recovering it is nothing.
async fn catch_up(mut log: Log<Types>, cluster: &Cluster) -> Result<()> {
    while let Some(token) = log.rejoin_token()? {
        let (leader, committed) = cluster.propose(Set { key: "rejoin".into(), value: token }).await?;
        let next = log.get_log_state().await?.last_log_id.next_index();
        log.catch_up(&leader.log.clone().try_get_log_entries(next..=committed).await?)?;
    }
    Ok(())
}

async fn as_a_replacement(dir: &Path) -> Result<()> {
    let mut cluster = after_the_loss(dir, true).await?;
    let refused = cluster.start(&[3]).await.err().context("the replacement takes part at once")?;
    ensure!(refused.to_string().contains("is recovering"), refused);
    println!("node 3 lost its disk; as a replacement it does not vote");
    cluster.start(&[1]).await?;
    let (store, _) = Node::open(dir.join("3"), 1, 3, Options::default())?;
    tokio::try_join!(cluster.write(40..140), catch_up(Log::open(&store, 1)?, &cluster))?;
    ensure!(store.close(PATIENCE).await?, "node 3 still holds its store");
    println!("it caught up while the others took 100 writes");
    cluster.start(&[3]).await?;
    cluster.stop(&[1]).await?;
    let missing = cluster.missing(0..140).await?;
    ensure!(missing == 0, "{missing} acknowledged values are gone");
    println!("without node 1, nodes 2 and 3 go on with all 140 values");
    cluster.stop(&[2, 3]).await
}

/// The mistake that a replacement is there for.
async fn as_a_new_node(dir: &Path) -> Result<()> {
    let mut cluster = after_the_loss(dir, false).await?;
    cluster.start(&[3]).await?;
    let missing = cluster.missing(0..40).await?;
    let voted = cluster.members[&3].store.engine().group(GroupId(1))?.vote.is_some();
    ensure!(voted && missing > 0, "the mistake did no harm, so this shows nothing");
    println!("the mistake: as a new node it votes at once, and {missing} of 40 acknowledged values are gone");
    cluster.stop(&[2, 3]).await
}

/// Runs both.
pub(crate) async fn run() -> Result<()> {
    as_a_replacement(tempfile::tempdir()?.path()).await?;
    as_a_new_node(tempfile::tempdir()?.path()).await
}
