//! A follower of raft-rs catches up through a large snapshot, and is killed twice on the way.
//!
//! `cargo run --release -p seawall-raft --example raft_far_behind -- ENTRIES MIB`
//!
//! The followers are processes that answer the leader through pipes. The state is the number of commands, and many MiB that
//! follow from it. The transfer is [`Cluster::transfer`]; a real node runs it outside raft's loop.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use protobuf::Message as _;
use raft::eraftpb::{ConfState, Entry, Message, MessageType, SnapshotMetadata};
use raft::{Config, RawNode, SnapshotStatus, StateRole};
use seawall::{CreateOptions, Digest, Engine, Options};
use seawall_raft::{Group, StateMachine};

/// The environment variable that holds a follower process's node id.
const FOLLOWER: &str = "FAR_BEHIND_NODE";

/// One MiB of the state. No two are alike, and none compresses.
fn block(commands: u64, number: u64) -> Vec<u8> {
    let mut bytes = vec![0; 1 << 20];
    blake3::Hasher::new().update(format!("{commands} {number}").as_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

fn voters() -> ConfState {
    ConfState::from(([1, 2, 3], []))
}

#[derive(Default)]
struct Machine {
    applied: u64,
    commands: u64,
    /// What the snapshot had, and was compared.
    mib: u64,
}

impl StateMachine for Machine {
    fn applied(&self) -> (u64, ConfState) {
        (self.applied, voters())
    }

    /// Compares each byte.
    fn load(&mut self, metadata: &SnapshotMetadata, mut data: &mut dyn BufRead) -> io::Result<()> {
        let commands = number(&mut data)?;
        let mut found = vec![0; 1 << 20];
        let mut mib = 0;
        while !data.fill_buf()?.is_empty() {
            data.read_exact(&mut found)?;
            if found != block(commands, mib) {
                return Err(io::Error::other(format!("MiB {mib} is not the leader's")));
            }
            mib += 1;
        }
        *self = Self { applied: metadata.index, commands, mib };
        Ok(())
    }
}

struct Node {
    group: Group,
    raw: RawNode<Group>,
    machine: Machine,
}

impl Node {
    fn open(id: u64) -> Result<Self> {
        let (engine, report) = Engine::open(id.to_string(), Options::default())?;
        ensure!(!report.is_alarm(), "node {id}: {report}");
        let group = Group::open(&Arc::new(engine), 1)?.in_chunks();
        group.bootstrap(&voters(), &0u64.to_le_bytes())?;
        let config = Config { id, max_size_per_msg: 1 << 20, ..Config::default() };
        let mut machine = Machine::default();
        let raw = group.start(&config, &mut machine, &slog::Logger::root(slog::Discard, slog::o!()))?;
        Ok(Self { group, raw, machine })
    }

    fn snapshot(&self, mib: u64) -> Result<()> {
        let Machine { applied, commands, .. } = self.machine;
        let mut writer = self.group.snapshot_writer(applied, &voters())?;
        writer.write_all(&commands.to_le_bytes())?;
        (0..mib).try_for_each(|number| writer.write_all(&block(commands, number)))?;
        writer.publish()?;
        Ok(self.group.compact(applied)?)
    }

    /// Handles a ready, and returns the messages to send.
    fn turn(&mut self) -> Result<Vec<Message>> {
        let mut ready = self.raw.ready();
        self.group.persist(&ready, &mut self.machine)?;
        self.apply(ready.committed_entries());
        let mut out = ready.take_messages();
        out.extend(ready.take_persisted_messages());
        let mut light = self.raw.advance(ready);
        self.apply(light.committed_entries());
        self.raw.advance_apply();
        out.extend(light.take_messages());
        Ok(out)
    }

    fn apply(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.machine.applied = entry.index;
            self.machine.commands += u64::from(!entry.data.is_empty());
        }
    }

    /// Runs a follower: answers calls until the leader's process ends.
    fn follow(mut self) -> Result<()> {
        while let Ok([call, bytes]) = receive(&mut io::stdin()).as_deref() {
            let (group, message) = (self.raw.store(), || decode(bytes));
            let answer = match &call[..] {
                b"offer" => {
                    group.offer(message()?.get_snapshot())?.iter().map(|hash| hash.0.into()).collect()
                }
                b"put" => group.put_all(&[bytes]).map(|()| Vec::new())?,
                b"finish" => group.finish(message()?.get_snapshot()).map(|()| Vec::new())?,
                b"step" => {
                    self.raw.step(message()?)?;
                    self.turn()?.iter().map(Message::write_to_bytes).collect::<Result<_, _>>()?
                }
                _ => vec![self.machine.commands.to_le_bytes().into(), self.machine.mib.to_le_bytes().into()],
            };
            send(&mut io::stdout(), &answer)?;
        }
        Ok(())
    }
}

fn decode(bytes: &[u8]) -> Result<Message> {
    let mut message = Message::default();
    message.merge_from_bytes(bytes)?;
    Ok(message)
}

fn send(out: &mut impl Write, parts: &[Vec<u8>]) -> io::Result<()> {
    out.write_all(&parts.len().to_le_bytes())?;
    parts.iter().try_for_each(|part| out.write_all(&[&part.len().to_le_bytes(), &part[..]].concat()))?;
    out.flush()
}

fn receive(input: &mut impl Read) -> Result<Vec<Vec<u8>>> {
    let mut parts = vec![Vec::new(); number(input)?.try_into()?];
    for part in &mut parts {
        *part = vec![0; number(input)?.try_into()?];
        input.read_exact(part)?;
    }
    Ok(parts)
}

fn number(input: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    input.read_exact(&mut bytes).map(|()| u64::from_le_bytes(bytes))
}

struct Cluster {
    leader: Node,
    /// Those that are up.
    followers: BTreeMap<u64, Child>,
    /// What was asked for at first.
    chunks: usize,
    sent: usize,
    kills: usize,
}

impl Cluster {
    fn start(&mut self, id: u64) -> Result<()> {
        let mut command = Command::new(std::env::current_exe()?);
        command.env(FOLLOWER, id.to_string()).stdin(Stdio::piped()).stdout(Stdio::piped());
        self.followers.insert(id, command.spawn()?);
        Ok(())
    }

    fn kill(&mut self, id: u64) -> Result<()> {
        let mut child = self.followers.remove(&id).context("a node that is up")?;
        Ok(child.kill().and_then(|()| child.wait()).map(drop)?)
    }

    /// With a SIGKILL after one third of the chunks, and after two.
    fn call(&mut self, id: u64, call: &str, bytes: Vec<u8>) -> Result<Vec<Vec<u8>>> {
        let child = self.followers.get_mut(&id).context("a node that is up")?;
        send(child.stdin.as_mut().context("a pipe")?, &[call.into(), bytes])?;
        self.sent += usize::from(call == "put");
        if call == "put" && self.kills < 2 && self.sent == self.chunks * (self.kills + 1) / 3 {
            self.kills += 1;
            self.kill(id).and_then(|()| self.start(id))?;
            bail!("node {id} was killed");
        }
        receive(child.stdout.as_mut().context("a pipe")?)
    }

    /// Sends the chunks that the follower lacks.
    fn transfer(&mut self, message: &Message) -> Result<()> {
        let sender = self.leader.raw.store().sender(message.to).context("each message has a sender")?;
        let missing = self.call(message.to, "offer", message.write_to_bytes()?)?;
        self.chunks = self.chunks.max(missing.len());
        for hash in missing {
            self.call(message.to, "put", sender.chunk(Digest(hash[..].try_into()?))?)?;
        }
        self.call(message.to, "finish", message.write_to_bytes()?).map(drop)
    }

    fn deliver(&mut self, message: &Message) -> Result<()> {
        if message.get_msg_type() == MessageType::MsgSnapshot {
            if let Err(e) = self.transfer(message) {
                println!("the transfer broke off: {e:#}");
                self.leader.raw.report_snapshot(message.to, SnapshotStatus::Failure);
                return Ok(());
            }
            self.leader.raw.report_snapshot(message.to, SnapshotStatus::Finish);
        }
        if self.followers.contains_key(&message.to) {
            for answer in self.call(message.to, "step", message.write_to_bytes()?)? {
                self.leader.raw.step(decode(&answer)?)?;
            }
        }
        Ok(())
    }

    /// Lets time pass until a follower has applied so many commands, and has compared so many MiB.
    fn run(&mut self, id: u64, state: [u64; 2]) -> Result<()> {
        for _ in 0..1_000 {
            self.leader.raw.tick();
            self.leader.turn()?.iter().try_for_each(|message| self.deliver(message))?;
            let leads = self.leader.raw.raft.state == StateRole::Leader;
            if leads && self.call(id, "state", Vec::new())? == state.map(u64::to_le_bytes) {
                return Ok(());
            }
        }
        bail!("node {id} does not catch up")
    }

    fn propose(&mut self, commands: u64) -> Result<()> {
        let command = Entry { data: std::iter::repeat_n(7, 32).collect(), ..Entry::default() };
        self.leader.raw.store().check_proposal(&command.context, &command.data)?;
        let entries = (0..commands).map(|_| command.clone()).collect();
        let mut message = Message { from: 1, entries, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        Ok(self.leader.raw.step(message)?)
    }
}

fn main() -> Result<()> {
    if let Ok(id) = std::env::var(FOLLOWER) {
        return Node::open(id.parse()?)?.follow();
    }
    let number = |n, default| std::env::args().nth(n).map_or(Ok(default), |word| word.parse::<u64>());
    let usage = "the arguments are ENTRIES and MIB, which are 1 and 6 at least";
    let (entries, mib) = (number(1, 10_000).context(usage)?, number(2, 12).context(usage)?);
    ensure!(entries >= 1 && mib >= 6, usage);
    let dir = tempfile::tempdir()?;
    std::env::set_current_dir(&dir)?;
    for id in 1..=3 {
        Engine::create(
            id.to_string(),
            &CreateOptions { segment_bytes: 4 << 20, ..CreateOptions::new(1, id) },
        )?;
    }
    let mut cluster =
        Cluster { leader: Node::open(1)?, followers: BTreeMap::new(), chunks: 0, sent: 0, kills: 0 };
    let begun = Instant::now();
    cluster.start(2)?;
    cluster.run(2, [0, 0])?;
    for done in (0..entries).step_by(1_000) {
        let more = (entries - done).min(1_000);
        cluster.propose(more)?;
        cluster.run(2, [done + more, 0])?;
    }
    cluster.leader.snapshot(mib)?;
    println!(
        "{entries} entries, a snapshot of {mib} MiB and a compaction without node 3: {:.1?}",
        begun.elapsed()
    );

    let begun = Instant::now();
    cluster.start(3)?;
    cluster.run(3, [entries, mib])?;
    let took = begun.elapsed();
    // Nothing is committed now without the node that was behind.
    cluster.kill(2)?;
    cluster.propose(1)?;
    cluster.run(3, [entries + 1, mib])?;
    let Cluster { chunks, sent, kills, .. } = cluster;
    println!(
        "node 3 caught up in {took:.1?}, killed {kills} times: {sent} chunks sent for {chunks}, every byte equal"
    );
    ensure!(kills == 2 && sent <= chunks + 2, "a kill may cost the one chunk that was on its way");
    cluster.kill(3)
}
