//! A node loses its disk. As a replacement it votes once it has caught up, under
//! load. As a new node it votes at once, and the cluster loses what it had acknowledged.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use seawall::GroupId;
use seawall_openraft::Intent;

use super::Version;
use super::network::PATIENCE;
use super::restart::{Cluster, open, set};

/// A cluster in which node 3 has lost its disk. Of 40 values node 2 missed the last 20, and node 1 is down.
async fn after_the_loss(version: Version, dir: &Path) -> Result<Cluster> {
    let mut cluster = Cluster::create(version, dir).await?;
    cluster.write(0..20).await?;
    cluster.members[&2].peer.wait("20 entries", |progress| progress.applied > 20).await?;
    cluster.stop(&[2]).await?;
    cluster.write(20..40).await?;
    cluster.stop(&[1, 3]).await?;
    std::fs::remove_dir_all(dir.join("3"))?;
    cluster.start(&[2]).await?;
    Ok(cluster)
}

async fn as_a_replacement(version: Version, dir: &Path) -> Result<()> {
    let mut cluster = after_the_loss(version, dir).await?;
    let refused = cluster
        .start_as(Intent::Replacement, &[3])
        .await
        .err()
        .context("the replacement takes part at once")?;
    ensure!(refused.to_string().contains("is recovering"), refused);
    println!("node 3 lost its disk; as a replacement it does not vote");
    cluster.start(&[1]).await?;
    let store = open(&dir.join("3"), Intent::Replacement, 3)?;
    let leader = cluster.propose(set(40)).await?.0.peer.clone();
    tokio::try_join!(cluster.write(40..140), (version.catch_up)(store.clone(), leader))?;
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
async fn as_a_new_node(version: Version, dir: &Path) -> Result<()> {
    let mut cluster = after_the_loss(version, dir).await?;
    cluster.start_as(Intent::NewCluster, &[3]).await?;
    let missing = cluster.missing(0..40).await?;
    let voted = cluster.members[&3].store.engine().group(GroupId(1))?.vote.is_some();
    ensure!(voted && missing > 0, "the mistake did no harm, so this shows nothing");
    println!("the mistake: as a new node it votes at once, and {missing} of 40 acknowledged values are gone");
    cluster.stop(&[2, 3]).await
}

/// Runs both.
pub(crate) async fn run(version: Version) -> Result<()> {
    as_a_replacement(version, tempfile::tempdir()?.path()).await?;
    as_a_new_node(version, tempfile::tempdir()?.path()).await
}
