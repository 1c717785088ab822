//! Tests node replacement with a small Raft cluster on real stores, some of which lose their disks.
//!
//! It checks P31: no term has two leaders, and every later leader has all committed entries. Messages may be delayed,
//! duplicated or dropped, including those from a lost store. Nodes vote and acknowledge whenever their store allows it,
//! so safety depends on the engine alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use seawall::vfs::mem::{Fault, Image, MemVfs};
use seawall::{CreateOptions, Engine, Entry, Error, GroupId, GroupStatus, Index, LogId, Options};
use seawall::{Outcome, RollbackGuard, Vote, WriteBatch};

use crate::inject::FaultyVfs;
use crate::options::{create_options, open_options};
use crate::panics::quiet_result;
use crate::random::Random;
use crate::sweeps::misread::Finding;

const GROUP: GroupId = GroupId(7);
/// The number of random steps before the network becomes reliable.
const STEPS: u64 = 300;

/// Runs one cluster and returns its first violation. It has 3 nodes for an even seed and 5 for an odd one.
#[must_use]
pub fn finding(seed: u64) -> Option<Finding> {
    let ran = quiet_result(|| Cluster::new(seed)?.run()).unwrap_or_else(|panic| Err(("panics", panic)));
    ran.err().map(|(kind, text)| (kind, format!("seed {seed}: {text}")))
}

type Judged<T = ()> = Result<T, Finding>;

fn alarm(error: Error) -> Finding {
    ("false_alarms", error.to_string())
}

fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Judged {
    if holds { Ok(()) } else { Err(("silent", otherwise())) }
}

#[derive(Clone)]
struct Message {
    term: u64,
    from: usize,
    to: usize,
    body: Body,
}

#[derive(Clone)]
enum Body {
    /// Asks for a vote, with the last entry of the candidate.
    Request(LogId),
    Grant,
    /// The leader's whole log.
    Append(Vec<Entry>),
    /// The follower has this many of the leader's entries on disk.
    Ack(usize),
}

enum Role {
    Follower,
    /// Holds the nodes that voted for it.
    Candidate(BTreeSet<usize>),
    /// Holds the number of entries that each node has acknowledged.
    Leader(Vec<usize>),
}

struct Node {
    disk: MemVfs,
    engine: Engine<FaultyVfs>,
    role: Role,
    /// The disk before this open.
    backup: Image,
}

impl Node {
    fn create(id: usize, store: u64, replacement: bool) -> seawall::Result<Self> {
        let (disk, seed) = (MemVfs::new(), Some(u128::from(store).to_le_bytes()));
        let options = CreateOptions { cluster: 1, node: id as u64, seed, replacement, ..create_options(512) };
        Engine::create_in(&FaultyVfs(disk.clone()), &options)?;
        let node = Self::open(id, disk.image(), None)?;
        node.engine.create_group(GROUP)?;
        Ok(node)
    }

    fn open(id: usize, image: Image, witness: Option<RollbackGuard>) -> seawall::Result<Self> {
        let disk = MemVfs::from_image(image.clone());
        disk.track();
        let options = Options { expect: Some((1, id as u64)), witness, ..open_options() };
        let (engine, _) = Engine::open_in(FaultyVfs(disk.clone()), options)?;
        Ok(Self { disk, engine, role: Role::Follower, backup: image })
    }

    /// Restarts the node on this disk image, with its last epoch as the rollback guard.
    fn restarted(&self, id: usize, image: Image) -> seawall::Result<Self> {
        Self::open(id, image, Some(RollbackGuard { epoch: self.engine.epoch(), ..RollbackGuard::default() }))
    }

    fn status(&self) -> GroupStatus {
        self.engine.group(GROUP).expect("nobody removes it")
    }

    fn vote(&self) -> Vote {
        self.status().vote.unwrap_or_else(|| vote(0, None))
    }

    fn term(&self) -> u64 {
        self.vote().key.term.0
    }

    fn log(&self) -> Judged<Vec<Entry>> {
        self.engine.read_present(GROUP, Index(1)..Index::LAST, u64::MAX).map_err(alarm)
    }

    /// Writes a batch and returns whether it became durable.
    fn stores(&self, fill: impl FnOnce(&mut WriteBatch) -> &mut WriteBatch) -> Judged<bool> {
        let mut batch = WriteBatch::new();
        fill(&mut batch);
        match self.engine.write(batch) {
            Err(Error::Recovering { .. }) => Ok(false),
            written => Ok(written.map_err(alarm)?.wait() == Outcome::Durable),
        }
    }
}

fn vote(term: u64, candidate: Option<usize>) -> Vote {
    Vote::new(term, candidate.map_or(0, |id| id as u128 + 1), [])
}

struct Cluster {
    random: Random,
    nodes: Vec<Node>,
    network: Vec<Message>,
    /// By term, the log of its leader when it won.
    elected: BTreeMap<u64, Vec<Entry>>,
    /// By term, the longest log that its leader committed.
    committed: BTreeMap<u64, Vec<Entry>>,
    /// By node, the last term that was won before it lost its store.
    forgotten: BTreeMap<usize, u64>,
}

impl Cluster {
    fn new(seed: u64) -> Judged<Self> {
        let mut random = Random::new(seed);
        let nodes = 0..if seed.is_multiple_of(2) { 3 } else { 5 };
        let nodes =
            nodes.map(|id| Node::create(id, random.next(), false).map_err(alarm)).collect::<Judged<_>>()?;
        let (network, elected, committed, forgotten) = Default::default();
        Ok(Self { random, nodes, network, elected, committed, forgotten })
    }

    fn run(mut self) -> Judged {
        for _ in 0..STEPS {
            let id = self.random.index(self.nodes.len());
            match self.random.below(100) {
                0..6 => self.stand(id),
                6..24 => self.propose(id),
                24..28 => self.lose(id),
                28..29 => self.crash(id),
                29..40 => self.catch_up(id, true),
                _ => self.deliver_any(),
            }?;
        }
        self.heal()?;
        if self.random.below(4) == 0 {
            self.lose_behind_a_leader()?;
            self.heal()?;
        }
        Ok(())
    }

    /// Loses a disk while a leader does not know that it was deposed, and goes on proposing. Random steps rarely do this.
    fn lose_behind_a_leader(&mut self) -> Judged {
        let is_leader = |id: &usize| matches!(self.nodes[*id].role, Role::Leader(_));
        let Some(old) = (0..self.nodes.len()).find(is_leader) else { return Ok(()) };
        let [new, lost] =
            [(); 2].map(|()| (old + 1 + self.random.index(self.nodes.len() - 1)) % self.nodes.len());
        self.stand(new)?;
        while let Some(message) = self.network.pop() {
            if message.to != old {
                self.deliver(message)?;
            }
        }
        self.lose(lost)?;
        self.propose(old)
    }

    /// Checks that every replacement rejoins once the network is reliable.
    fn heal(&mut self) -> Judged {
        self.network.clear();
        // The first round brings all nodes to one term. In each later round a leader commits a rejoin token.
        for id in (0..self.nodes.len()).cycle().take(3 * self.nodes.len()) {
            for step in [Self::stand, Self::propose] {
                step(self, id)?;
                while let Some(message) = self.network.pop() {
                    self.deliver(message)?;
                }
            }
            (0..self.nodes.len()).try_for_each(|id| self.catch_up(id, false))?;
        }
        match self.nodes.iter().position(|node| node.status().recovering) {
            Some(id) => Err(("false_alarms", format!("node {id} has caught up and is recovering still"))),
            None => Ok(()),
        }
    }

    fn is_quorum(&self, nodes: usize) -> bool {
        2 * nodes > self.nodes.len()
    }

    fn broadcast(&mut self, from: usize, body: &Body) {
        let (term, others) = (self.nodes[from].term(), (0..self.nodes.len()).filter(|to| *to != from));
        self.network.extend(others.map(|to| Message { term, from, to, body: body.clone() }));
    }

    fn stand(&mut self, id: usize) -> Judged {
        let node = &mut self.nodes[id];
        if node.stores(|batch| batch.vote(GROUP, vote(node.term() + 1, Some(id))))? {
            node.role = Role::Candidate([id].into());
            let last = node.status().last;
            self.broadcast(id, &Body::Request(last));
        }
        Ok(())
    }

    /// A leader proposes a command that includes the rejoin tokens of all recovering nodes.
    fn propose(&mut self, id: usize) -> Judged {
        let node = &self.nodes[id];
        if !matches!(node.role, Role::Leader(_)) {
            return Ok(());
        }
        let mut command = self.random.next().to_string();
        for other in &self.nodes {
            command.extend(other.engine.rejoin_token(GROUP).map_err(alarm)?);
        }
        let entry = Entry::command(node.status().last.index.next().0, node.term(), command.into_bytes());
        node.engine.append(GROUP, &[entry]).map_err(alarm)?;
        self.broadcast(id, &Body::Append(node.log()?));
        Ok(())
    }

    /// Delivers a random message, usually a recent one, so that old messages arrive very late.
    fn deliver_any(&mut self) -> Judged {
        let Some(newest) = self.network.len().checked_sub(1) else { return Ok(()) };
        let reach = if self.random.below(4) == 0 { newest } else { newest.min(3) };
        let message = self.network.remove(newest - self.random.index(reach + 1));
        let fate = self.random.below(10);
        if fate == 0 {
            self.network.insert(0, message.clone());
        }
        if fate < 8 { self.deliver(message) } else { Ok(()) }
    }

    fn deliver(&mut self, Message { term, from, to, body }: Message) -> Judged {
        let node = &mut self.nodes[to];
        if term > node.term() && node.stores(|batch| batch.vote(GROUP, vote(term, None)))? {
            node.role = Role::Follower;
        }
        if term < node.term() {
            return Ok(());
        }
        let answer = match body {
            Body::Request(last) => {
                let (own, wanted) = (node.status().last, vote(term, Some(from)));
                let may = node.vote().key.rank == 0 && (last.term, last.index) >= (own.term, own.index);
                (may && node.stores(|batch| batch.vote(GROUP, wanted))?).then_some(Body::Grant)
            }
            Body::Append(log) => accepts(node, &log)?.then_some(Body::Ack(log.len())),
            Body::Grant => return self.granted(to, from),
            Body::Ack(len) => return self.acked(to, from, len),
        };
        self.network.extend(answer.map(|body| Message { term, from: to, to: from, body }));
        Ok(())
    }

    fn granted(&mut self, id: usize, voter: usize) -> Judged {
        let Role::Candidate(voters) = &mut self.nodes[id].role else { return Ok(()) };
        voters.insert(voter);
        let voters = voters.len();
        if !self.is_quorum(voters) {
            return Ok(());
        }
        self.nodes[id].role = Role::Leader(vec![0; self.nodes.len()]);
        let (term, log) = (self.nodes[id].term(), self.nodes[id].log()?);
        ensure(self.elected.insert(term, log).is_none(), || format!("term {term} is won twice"))?;
        self.check_kept()
    }

    fn acked(&mut self, id: usize, follower: usize, len: usize) -> Judged {
        let Role::Leader(acked) = &mut self.nodes[id].role else { return Ok(()) };
        acked[follower] = acked[follower].max(len);
        let holders = 1 + acked.iter().filter(|theirs| **theirs >= len).count();
        let term = self.nodes[id].term();
        if self.is_quorum(holders) && self.committed.get(&term).is_none_or(|log| log.len() < len) {
            self.committed.insert(term, self.nodes[id].log()?[..len].to_vec());
        }
        self.check_kept()
    }

    fn check_kept(&self) -> Judged {
        for (term, committed) in &self.committed {
            for (later, log) in self.elected.range(term + 1..) {
                ensure(log.starts_with(committed), || {
                    format!("the leader of term {later} lacks what was committed in term {term}")
                })?;
            }
        }
        Ok(())
    }

    /// Simulates a power loss or a process crash.
    fn crash(&mut self, id: usize) -> Judged {
        let node = &self.nodes[id];
        let left = if self.random.below(2) == 0 { node.disk.durable_image() } else { node.disk.image() };
        self.nodes[id] = node.restarted(id, left).map_err(alarm)?;
        Ok(())
    }

    /// Gives a node the wrong disk, provided that the others form a quorum. Opening it must fail, and the node is then
    /// recreated as a replacement.
    fn lose(&mut self, id: usize) -> Judged {
        let is_sound = |other: &usize| *other != id && !self.nodes[*other].status().recovering;
        if !self.is_quorum((0..self.nodes.len()).filter(is_sound).count()) {
            return Ok(());
        }
        let node = &self.nodes[id];
        let (what, found) = match self.random.below(4) {
            0 => ("is empty", Image::default()),
            1 => ("was rolled back", node.backup.clone()),
            2 => ("is another node's", self.nodes[(id + 1) % self.nodes.len()].disk.image()),
            _ => {
                let mut image = node.disk.image();
                let newest = image.files.keys().rfind(|name| name.ends_with(".seg")).cloned();
                image.files.remove(&newest.expect("a store has a segment"));
                ("lacks the segment with its vote", image)
            }
        };
        ensure(node.restarted(id, found).is_err(), || format!("node {id} opens a directory that {what}"))?;
        self.nodes[id] = Node::create(id, self.random.next(), true).map_err(alarm)?;
        self.forgotten.extend(self.elected.keys().next_back().map(|term| (id, *term)));
        Ok(())
    }

    /// A recovering node fetches committed entries. With `trouble`, it may get only some, or crash at any call.
    fn catch_up(&mut self, id: usize, trouble: bool) -> Judged {
        let (node, status) = (&self.nodes[id], self.nodes[id].status());
        let Some(log) = self.committed.values().next_back().filter(|_| status.recovering) else {
            return Ok(());
        };
        let mut next = &log[log.partition_point(|entry| entry.id.index <= status.last.index)..];
        if trouble && self.random.below(3) == 0 {
            next = &next[..self.random.index(next.len() + 1)];
        }
        let crashes = trouble && self.random.below(3) == 0;
        if crashes {
            let last = self.random.below(4);
            let dead = Fault::Errno(rustix::io::Errno::IO.raw_os_error());
            node.disk.set_faults(Some(Arc::new(move |call| (call.number >= last).then_some(dead))));
        }
        let caught = node.engine.catch_up(GROUP, next, |entry| vote(entry.id.term.0, None));
        let said = node.status();
        if crashes {
            self.crash(id)?;
        }
        let node = &self.nodes[id];
        match caught {
            Ok(()) => {
                ensure(node.status() == said, || format!("what node {id} caught up with is not durable"))?
            }
            Err(_) if crashes => {}
            Err(error) => return Err(alarm(error)),
        }
        let forgotten =
            self.forgotten.get(&id).filter(|term| !node.status().recovering && node.term() < **term);
        ensure(forgotten.is_none(), || {
            format!("node {id} takes part again in a term that was over before its loss")
        })
    }
}

/// Applies a leader's log to a follower, and returns whether it stored anything new.
fn accepts(node: &Node, log: &[Entry]) -> Judged<bool> {
    let same = node.log()?.iter().zip(log).take_while(|(own, theirs)| own == theirs).count();
    let Some(first) = log.get(same).map(|entry| entry.id.index) else { return Ok(false) };
    let status = node.status();
    if status.recovering {
        let stores = node.stores(|batch| batch.append(GROUP, log[same].clone()))?;
        return ensure(!stores, || "a node that is recovering acknowledges an entry".into()).map(|()| false);
    }
    node.engine.truncate_suffix(GROUP, first).map_err(alarm)?;
    log[same..].chunks(8).try_for_each(|entries| node.engine.append(GROUP, entries)).map_err(alarm)?;
    Ok(true)
}
