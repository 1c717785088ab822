//! Three processes that talk through sockets. The third is down while the others commit and purge. It then catches up through
//! a snapshot, and is killed twice on the way.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use seawall::{CreateOptions, Options};
use seawall_openraft::{Node, Parcel};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::openraft::raft::AppendEntriesRequest;
use super::openraft::{BasicNode, Config, LogIdOptionExt, SnapshotPolicy};
use super::{Log, Machine, Raft, Snapshots, Types, Vote, VoteRequest, snapshot};

const PATIENCE: Duration = Duration::from_secs(150);
/// Tells a process which follower it is.
const FOLLOWER: &str = "FAR_BEHIND_NODE";

/// A manifest or a chunk follows the call as it is.
#[derive(Serialize, Deserialize)]
pub(crate) enum Call {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest),
    Offer,
    Put,
    Finish(Vote),
    Sum,
}

/// A connection for each call, to the socket of a node.
#[derive(Clone)]
pub(crate) struct Wire(pub(crate) u64);

impl Wire {
    /// The leader's side of a transfer.
    pub(crate) async fn send<A: DeserializeOwned>(&self, vote: Vote, parcel: &Parcel) -> io::Result<A> {
        let missing: Vec<[u8; 32]> = self.call(Call::Offer, parcel.manifest()?).await?;
        third().chunks.get_or_insert(missing.len());
        for hash in missing {
            let () = self.call(Call::Put, parcel.chunk(hash).await?).await?;
        }
        self.call(Call::Finish(vote), parcel.manifest()?).await
    }

    pub(crate) async fn call<A: DeserializeOwned>(&self, call: Call, bytes: Vec<u8>) -> io::Result<A> {
        let (mut socket, mut answer) = (UnixStream::connect(format!("{}.sock", self.0))?, Vec::new());
        let exchange = move || {
            socket.write_all(&rmp_serde::to_vec_named(&call).map_err(io::Error::other)?)?;
            socket.write_all(&bytes)?;
            socket.shutdown(Shutdown::Write)?;
            if let Call::Put = call {
                third().was_sent_a_chunk()?;
            }
            socket.read_to_end(&mut answer).map(|_| answer)
        };
        rmp_serde::from_slice(&tokio::task::spawn_blocking(exchange).await??).map_err(io::Error::other)
    }
}

/// The follower's side.
async fn answer(mut socket: &UnixStream, raft: &Raft, machine: &Machine) -> Result<()> {
    let (mut input, mut bytes, transfer) = (BufReader::new(socket), Vec::new(), machine.snapshots.transfer());
    let call = rmp_serde::from_read(&mut input)?;
    input.read_to_end(&mut bytes)?;
    let answer = match call {
        Call::Append(request) => rmp_serde::to_vec(&raft.append_entries(request).await?),
        Call::Vote(request) => rmp_serde::to_vec(&raft.vote(request).await?),
        Call::Offer => rmp_serde::to_vec(&transfer.offer(bytes).await?),
        Call::Put => rmp_serde::to_vec(&transfer.put(bytes).await?),
        Call::Finish(vote) => rmp_serde::to_vec(
            &raft.install_full_snapshot(vote, snapshot(transfer.finish(bytes).await?)).await?,
        ),
        Call::Sum => rmp_serde::to_vec(&machine.state().1),
    };
    Ok(socket.write_all(&answer?)?)
}

/// The node that is behind.
struct Third {
    process: Option<Child>,
    /// What it asked for at first.
    chunks: Option<usize>,
    sent: usize,
    kills: usize,
}

fn third() -> MutexGuard<'static, Third> {
    static THIRD: Mutex<Third> = Mutex::new(Third { process: None, chunks: None, sent: 0, kills: 0 });
    THIRD.lock().expect("no panic under the lock")
}

impl Third {
    fn start(&mut self) -> io::Result<()> {
        spawn(3).map(|child| self.process = Some(child))
    }

    /// SIGKILL after one third of the chunks, and after two.
    fn was_sent_a_chunk(&mut self) -> io::Result<()> {
        self.sent += 1;
        if self.kills < 2 && Some(self.sent) == self.chunks.map(|all| all * (self.kills + 1) / 3) {
            self.process.take().map_or(Ok(()), kill)?;
            self.kills += 1;
            self.start()?;
        }
        Ok(())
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

async fn start(id: u64, mib: u64) -> Result<(Raft, Machine)> {
    // Node 1 leads throughout, and takes a snapshot when it is told to.
    let config = Config {
        heartbeat_interval: 1_000,
        election_timeout_min: 60_000,
        election_timeout_max: 61_000,
        enable_elect: false,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        ..Config::default()
    };
    let (node, report) = Node::open(id.to_string(), 1, id, Options::default())?;
    ensure!(!report.is_alarm(), "node {id}: {report}");
    let (log, machine) = (Log::<Types>::open(&node, 1)?, Machine::open(Snapshots::open(&node, 1)?, mib)?);
    Ok((Raft::new(id, Arc::new(config.validate()?), Wire(id), log, machine.clone()).await?, machine))
}

/// Answers until the leader's process ends.
async fn follow(id: u64, mib: u64) -> Result<()> {
    std::thread::spawn(|| std::process::exit(io::stdin().read_line(&mut String::new()).map_or(1, |_| 0)));
    let (raft, machine) = start(id, mib).await?;
    let listener = UnixListener::bind("new.sock")?;
    std::fs::rename("new.sock", format!("{id}.sock"))?;
    println!();
    loop {
        if let Err(e) = answer(&listener.accept()?.0, &raft, &machine).await {
            eprintln!("node {id}: {e:#}");
        }
    }
}

async fn await_sum(id: u64, sum: u64) -> Result<()> {
    let poll = async {
        while Wire(id).call(Call::Sum, Vec::new()).await.ok() != Some(sum) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(PATIENCE, poll).await.with_context(|| format!("node {id} does not catch up"))
}

pub(crate) async fn run() -> Result<()> {
    let number = |n, default| std::env::args().nth(n).map_or(Ok(default), |word| word.parse::<u64>());
    let usage = "the arguments are ENTRIES and MIB, which is 6 at least";
    let (entries, mib) = (number(1, 1_000).context(usage)?, number(2, 12).context(usage)?);
    ensure!(mib >= 6, usage);
    if let Ok(id) = std::env::var(FOLLOWER) {
        return follow(id.parse()?, mib).await;
    }
    let dir = tempfile::tempdir()?;
    std::env::set_current_dir(&dir)?;
    for id in 1..=3 {
        Node::create(id.to_string(), &CreateOptions { segment_bytes: 4 << 20, ..CreateOptions::new(1, id) })?;
    }
    let (second, (raft, machine), begun) = (spawn(2)?, start(1, mib).await?, Instant::now());
    raft.initialize(BTreeMap::from([1, 2, 3].map(|id| (id, BasicNode::default())))).await?;
    raft.wait(Some(PATIENCE)).metrics(|m| m.last_applied.next_index() > 1, "a leader").await?;
    let write = async |number| raft.client_write(number).await.map(drop);
    stream::iter(1..=entries).map(Ok).try_for_each_concurrent(1_000, write).await?;
    raft.trigger().snapshot().await?;
    raft.wait(Some(PATIENCE)).metrics(|m| m.purged.next_index() > entries, "a purged log").await?;
    println!(
        "{entries} entries, a snapshot of {mib} MiB and a purge without node 3: {:.1?}",
        begun.elapsed()
    );

    let (begun, sum) = (Instant::now(), machine.state().1);
    third().start()?;
    await_sum(3, sum).await?;
    let took = begun.elapsed();
    // Nothing is committed now without the node that was behind.
    kill(second)?;
    tokio::time::timeout(PATIENCE, write(1)).await??;
    await_sum(3, sum + 1).await?;
    raft.shutdown().await?;
    let Third { process, chunks, sent, kills } = &mut *third();
    process.take().map_or(Ok(()), kill)?;
    let chunks = chunks.context("a snapshot was offered")?;
    println!(
        "node 3 caught up in {took:.1?}, killed {kills} times: {sent} chunks sent for {chunks}, every byte equal"
    );
    ensure!(*kills == 2 && *sent <= chunks + 2, "a kill may cost the one chunk that was on its way");
    Ok(())
}
