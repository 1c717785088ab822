//! The cluster as a subject of `crashcheck mount`: it is made once, writes until the power fails, and is asked for all
//! that its client was promised. `tools/scripts/test-quorum-power-loss` runs it.

use std::path::Path;
use std::{env, fs};

use anyhow::{Result, bail, ensure};
use seawall::{CreateOptions, Engine};
use seawall_openraft::{Intent, Node};

use super::restart::{Cluster, set};
use super::{ALL, Version};

/// Plays a role on the stores in a directory.
pub(crate) async fn run(version: Version, role: &str, dir: &Path) -> Result<()> {
    if role == "create" {
        // Small segments: many power losses are to meet a rotation.
        let small = |create: &mut CreateOptions, _: &mut _| create.segment_bytes = 128 << 10;
        for id in ALL {
            Node::start_from(
                &Engine::builder(),
                dir.join(id.to_string()),
                Intent::NewCluster,
                1,
                &id,
                small,
            )?;
        }
        let mut cluster = Cluster::at(version, dir);
        cluster.start(&ALL).await?;
        cluster.initialize().await?;
        cluster.write(0..1).await?;
        return cluster.stop(&ALL).await;
    }
    let mut cluster = Cluster::at(version, dir);
    cluster.start(&ALL).await?;
    match role {
        "write" => write(&cluster).await,
        "check" => {
            let acks = fs::read_to_string(env::var("CRASHCHECK_ACKS")?)?;
            let last: u32 = acks.lines().last().unwrap_or("0").parse()?;
            let missing = cluster.missing(0..last + 1).await?;
            ensure!(missing == 0, "{missing} acknowledged values are gone");
            Ok(())
        }
        _ => bail!("the roles are create, write and check"),
    }
}

/// Writes one key after the other, from where the last boot ended; the nodes take turns to snapshot and compact.
async fn write(cluster: &Cluster) -> Result<()> {
    let (leader, _) = cluster.propose(set(0)).await?;
    let first = u32::try_from(leader.values().await?.len())?;
    for key in first..u32::MAX {
        let (_, index) = cluster.propose(set(key)).await?;
        println!("durable-ack {key}");
        if let Some(member) = cluster.members.get(&u64::from(key % 40)) {
            member.compact(index).await?;
        }
    }
    Ok(())
}
