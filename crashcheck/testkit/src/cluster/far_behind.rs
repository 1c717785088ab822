//! Three processes that talk through sockets. The third is down while the others commit and purge. It then catches up
//! through a snapshot, and is killed twice on the way.

use std::io::{self, Read};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use seawall_openraft::Intent;

use super::network::PATIENCE;
use super::restart::open;
use super::{ALL, Call, Network, Peer, Server, Set, Setup, Version};

/// Holds the node id of a follower's process.
const FOLLOWER: &str = "FAR_BEHIND_NODE";

fn peer(id: u64) -> Peer {
    Peer::at(format!("{id}.sock").into())
}

/// The route to the node that is behind, which kills that node while chunks are on their way to it.
#[derive(Default)]
struct Third(Mutex<Transfer>);

#[derive(Default)]
struct Transfer {
    process: Option<Child>,
    /// The size of the snapshot, and of the messages sent so far.
    total_bytes: usize,
    sent_bytes: usize,
    largest_chunk: usize,
    kills: usize,
}

impl Third {
    fn transfer(&self) -> MutexGuard<'_, Transfer> {
        self.0.lock().expect("no panic under the lock")
    }

    /// SIGKILL after one third of the snapshot, and after two.
    fn count_chunk(&self, bytes: usize) -> io::Result<()> {
        let transfer = &mut *self.transfer();
        if transfer.process.is_none() {
            return Ok(());
        }
        transfer.sent_bytes += bytes;
        transfer.largest_chunk = transfer.largest_chunk.max(bytes);
        if transfer.kills < 2 && transfer.sent_bytes >= transfer.total_bytes * (transfer.kills + 1) / 3 {
            transfer.process.take().map_or(Ok(()), kill)?;
            (transfer.process, transfer.kills) = (Some(spawn(3)?), transfer.kills + 1);
        }
        Ok(())
    }
}

impl Server for Third {
    fn answer(&self, call: Call, body: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        Box::pin(async move {
            let chunk = matches!(call, Call::Transfer).then_some(body.len());
            let third = peer(3);
            let count = async {
                // Lets the call start, so that a kill interrupts it.
                tokio::task::yield_now().await;
                chunk.map_or(Ok(()), |bytes| self.count_chunk(bytes))
            };
            let (answer, counted) = tokio::join!(third.0.answer(call, body), count);
            counted?;
            answer
        })
    }
}

/// Starts a follower, and waits until it listens.
fn spawn(id: u64) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args().skip(1)).env(FOLLOWER, id.to_string());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    child.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).map(|()| child)
}

fn kill(mut child: Child) -> io::Result<()> {
    child.kill().and_then(|()| child.wait()).map(drop)
}

async fn start(version: Version, id: u64, padding_mib: u64, network: Network) -> Result<Peer> {
    let store = open(id.to_string().as_ref(), Intent::Restart, id)?;
    // Node 1 leads throughout.
    let setup = Setup { store, network, timeouts: [1_000, 60_000, 61_000], manual: true, padding_mib };
    Ok(Peer((version.start)(setup).await?))
}

pub(crate) async fn run(version: Version) -> Result<()> {
    let number = |n, default| std::env::args().nth(n).map_or(Ok(default), |word| word.parse::<u64>());
    let usage = "the arguments are ENTRIES and MIB, which is 6 at least";
    let (entries, mib) = (number(1, 1_000).context(usage)?, number(2, 12).context(usage)?);
    ensure!(mib >= 6, usage);
    if let Ok(id) = std::env::var(FOLLOWER) {
        start(version, id.parse()?, mib, Network::default()).await?.listen(format!("{id}.sock").as_ref())?;
        println!();
        // The pipe closes when the leader's process ends.
        std::process::exit(io::stdin().read_line(&mut String::new()).map_or(1, |_| 0));
    }
    let dir = tempfile::tempdir()?;
    std::env::set_current_dir(&dir)?;
    for id in ALL {
        open(id.to_string().as_ref(), Intent::NewCluster, id)?.close(PATIENCE).await?;
    }
    let (second, third, network) = (spawn(2)?, Arc::new(Third::default()), Network::default());
    network.routes().extend([(2, peer(2)), (3, Peer(third.clone()))]);
    let (leader, begun) = (start(version, 1, mib, network).await?, Instant::now());
    leader.ask::<()>(Call::Initialize).await?;
    leader.wait("a leader", |progress| progress.applied > 1).await?;
    let set = |number: u64| Call::Write(Set { key: "last".into(), value: number.to_string() });
    let write = async |number| leader.ask::<u64>(set(number)).await.map(drop);
    stream::iter(1..=entries).map(Ok).try_for_each_concurrent(1_000, write).await?;
    leader.ask::<()>(Call::Snapshot).await?;
    leader.wait("a purged log", |progress| progress.purged > entries).await?;
    println!(
        "{entries} entries, a snapshot of {mib} MiB and a purge without node 3: {:.1?}",
        begun.elapsed()
    );

    let (begun, total_bytes) = (Instant::now(), usize::try_from(mib << 20)?);
    {
        let mut transfer = third.transfer();
        *transfer = Transfer { process: Some(spawn(3)?), total_bytes, ..Transfer::default() };
    }
    peer(3).wait("node 3 to catch up", |progress| progress.commands == entries).await?;
    let took = begun.elapsed();
    // Nothing is committed now without the node that was behind.
    kill(second)?;
    tokio::time::timeout(PATIENCE, write(0)).await??;
    peer(3).wait("one more command", |progress| progress.commands == entries + 1).await?;
    leader.ask::<()>(Call::Shutdown).await?;
    let Transfer { process, sent_bytes, largest_chunk, kills, .. } = std::mem::take(&mut *third.transfer());
    process.map_or(Ok(()), kill)?;
    let sent_mib = sent_bytes >> 20;
    println!(
        "node 3 caught up in {took:.1?}, killed {kills} times: {sent_mib} MiB sent for {mib}, every byte equal"
    );
    let overhead = total_bytes / 100;
    ensure!(
        kills == 2 && sent_bytes <= total_bytes + overhead + 2 * largest_chunk,
        "a kill may cost only the chunk that was on its way"
    );
    Ok(())
}
