//! Nodes on simulated disks that are started through the builder, and their state machine and network.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, Cursor};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use seawall::vfs::mem::MemVfs;
use seawall::{Driver, Engine};
use seawall_openraft::{Intent, Node, Supervisor};
use seawall_testkit::fixtures::noise;
use seawall_testkit::state_machine::{Application, StateMachine};
use tokio::time::{sleep, timeout};

use super::openraft::{BasicNode, Config, EntryPayload};
use super::{Builder, Entry, Membership, Meta, Raft, Types, Unreachable};
use crate::cluster::flush;

pub(super) const ALL: [u64; 3] = [1, 2, 3];
/// Time on the paused clock after which something counts as never happening.
pub(super) const PATIENCE: Duration = Duration::from_secs(120);

pub(super) async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let poll = async {
        while !holds() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, poll).await.unwrap_or_else(|_| panic!("this never happened: {what}"));
}

pub(super) fn long_line(seed: u64, bytes: usize) -> String {
    noise(seed, bytes).iter().map(|byte| char::from(b'0' + byte % 64)).collect()
}

/// A list of lines in memory. It keeps no snapshot.
#[derive(Clone, Default)]
pub(super) struct Lines(Arc<Mutex<(Meta, Vec<String>)>>);

/// The first snapshot after this line fails, and with it Raft.
pub(super) const FAIL_ONCE: &str = "the next snapshot fails";
pub(super) const FAIL_ALWAYS: &str = "every snapshot fails";
pub(super) const PANIC: &str = "a snapshot panics";

impl Lines {
    pub(super) fn has(&self, line: &str) -> bool {
        self.0.lock().unwrap().1.iter().any(|it| it == line)
    }
}

impl Application for Lines {
    type Entry = Entry;
    type Meta = Meta;
    type Data = Cursor<Vec<u8>>;

    fn applied(&self) -> io::Result<Meta> {
        Ok(self.0.lock().unwrap().0.clone())
    }

    fn apply(&self, entry: Entry) {
        let (meta, lines) = &mut *self.0.lock().unwrap();
        meta.last_log_id = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(line) => lines.push(line),
            EntryPayload::Membership(members) => {
                meta.last_membership = Membership::new(meta.last_log_id, members)
            }
        }
    }

    async fn build(&self) -> io::Result<(Meta, Self::Data)> {
        assert!(!self.has(PANIC), "{PANIC}");
        if self.0.lock().unwrap().1.pop_if(|line| line == FAIL_ONCE).is_some() {
            return Err(io::Error::other(FAIL_ONCE));
        } else if self.has(FAIL_ALWAYS) {
            return Err(io::Error::other(FAIL_ALWAYS));
        }
        let (meta, lines) = self.0.lock().unwrap().clone();
        Ok((meta, Cursor::new(serde_json::to_vec(&lines)?)))
    }

    async fn install(&self, meta: &Meta, data: Self::Data) -> io::Result<()> {
        *self.0.lock().unwrap() = (meta.clone(), serde_json::from_reader(data)?);
        Ok(())
    }

    fn current(&self) -> io::Result<Option<(Meta, Self::Data)>> {
        Ok(None)
    }

    fn empty_snapshot(&self) -> io::Result<Self::Data> {
        Ok(Cursor::default())
    }
}

/// What the peers can reach of a node.
#[derive(Clone, Default)]
pub(super) struct Route {
    raft: Option<Raft>,
    /// Without it, the node lacks the supervisors' RPC.
    pub(super) supervisor: Option<Supervisor<Raft, MemVfs>>,
    /// How many of Raft's requests have arrived.
    pub(super) requests: u64,
}

#[derive(Clone, Default)]
pub(super) struct Link {
    routes: Arc<Mutex<BTreeMap<u64, Route>>>,
    to: u64,
    /// How long each call takes.
    delay: Duration,
}

impl Link {
    pub(super) fn slow(delay: Duration) -> Self {
        Self { delay, ..Self::default() }
    }

    pub(super) fn to(&self, to: u64) -> Self {
        Self { to, ..self.clone() }
    }

    pub(super) fn routes(&self) -> MutexGuard<'_, BTreeMap<u64, Route>> {
        self.routes.lock().unwrap()
    }

    pub(super) async fn send<T, E, F>(&self, call: impl FnOnce(Raft) -> F) -> Result<T, Unreachable>
    where
        F: Future<Output = Result<T, E>>,
    {
        let answer = async {
            sleep(self.delay + Duration::from_millis(1)).await;
            let raft = self.routes().get_mut(&self.to).and_then(|route| {
                route.requests += 1;
                route.raft.clone()
            });
            timeout(Duration::from_secs(1), call(raft?)).await.ok()?.ok()
        };
        answer.await.ok_or_else(|| Unreachable::new(&io::Error::other("no answer")))
    }

    pub(super) fn call(self, request: Vec<u8>) -> BoxFuture<'static, io::Result<Vec<u8>>> {
        Box::pin(async move {
            sleep(self.delay + Duration::from_millis(1)).await;
            let route = self.routes().get(&self.to).cloned().ok_or(io::ErrorKind::HostUnreachable)?;
            route.supervisor.ok_or(io::ErrorKind::Unsupported)?.serve(request).await
        })
    }
}

pub(super) fn config(id: u64) -> Config {
    // openraft's own random numbers cannot be seeded, so each node has one timeout.
    let election_timeout_min = 400 + 100 * id;
    let config = Config {
        heartbeat_interval: 100,
        election_timeout_min,
        election_timeout_max: election_timeout_min + 1,
        max_in_snapshot_log_to_keep: 0,
        ..Config::default()
    };
    config.validate().unwrap()
}

pub(super) fn members(ids: &[u64]) -> BTreeMap<u64, BasicNode> {
    ids.iter().map(|id| (*id, BasicNode::default())).collect()
}

thread_local! {
    /// Every simulated disk would generate the same store id, so each open gets the next seed.
    static STORES: Cell<u128> = const { Cell::new(1) };
}

pub(super) fn open_store(disk: &MemVfs, id: u64, intent: Intent) -> Node<MemVfs> {
    let started = Node::start_from_in(
        &Engine::builder().supervised(),
        disk.clone(),
        intent,
        7,
        &id,
        |create, options| {
            create.segment_bytes = 64 << 10;
            create.seed = Some(STORES.replace(STORES.get() + 1).to_le_bytes());
            options.driver = Driver::Caller;
        },
    );
    let store = started.unwrap().0;
    tokio::spawn(drive(Arc::downgrade(store.engine())));
    store
}

/// Does the work of the engine's threads, which the paused clock would not wait for.
async fn drive(engine: Weak<Engine<MemVfs>>) {
    for tick in 0_u64.. {
        sleep(Duration::from_millis(5)).await;
        let Some(engine) = engine.upgrade() else { return };
        flush(&engine);
        if tick % 16 == 0 {
            // This fails on a full disk.
            _ = engine.maintain();
        }
    }
}

type Ended = BoxFuture<'static, io::Result<()>>;

/// A running node.
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) disk: MemVfs,
    pub(super) raft: Raft,
    pub(super) lines: Lines,
    pub(super) supervised: Option<(Supervisor<Raft, MemVfs>, Ended)>,
}

impl Link {
    pub(super) async fn start(&self, id: u64, disk: MemVfs, first_members: &[u64]) -> io::Result<Member> {
        self.start_as(Intent::Auto, id, disk, first_members).await
    }

    pub(super) async fn start_as(
        &self,
        intent: Intent,
        id: u64,
        disk: MemVfs,
        first_members: &[u64],
    ) -> io::Result<Member> {
        self.start_with(Lines::default(), intent, id, disk, first_members).await
    }

    /// Starts a node whose state machine has outlasted its last process.
    pub(super) async fn start_with(
        &self,
        lines: Lines,
        intent: Intent,
        id: u64,
        disk: MemVfs,
        first_members: &[u64],
    ) -> io::Result<Member> {
        self.supervise_in(&open_store(&disk, id, intent), lines, id, disk, first_members).await
    }

    /// Starts a node with a supervisor on an open store.
    pub(super) async fn supervise_in(
        &self,
        store: &Node<MemVfs>,
        lines: Lines,
        id: u64,
        disk: MemVfs,
        first_members: &[u64],
    ) -> io::Result<Member> {
        let builder = Builder::<Types, _>::in_store(store, 1, id);
        let supervisor: Supervisor<Raft, _> =
            builder.first_members(members(first_members)).supervise(|token| token)?;
        self.routes().insert(id, Route { supervisor: Some(supervisor.clone()), ..Route::default() });
        let link = self.clone();
        let call = move |to, _, request| link.to(to).call(request);
        let started = supervisor.start(config(id), self.clone(), StateMachine(lines.clone()), call);
        let (raft, ended) = timeout(PATIENCE, started).await??;
        self.routes().entry(id).or_default().raft = Some(raft.clone());
        Ok(Member { id, disk, raft, lines, supervised: Some((supervisor, ended)) })
    }

    pub(super) async fn start_unsupervised(
        &self,
        id: u64,
        disk: MemVfs,
        intent: Intent,
    ) -> io::Result<Member> {
        self.start_in(&open_store(&disk, id, intent), id, disk, Lines::default()).await
    }

    /// Starts a node without a supervisor on an open store.
    pub(super) async fn start_in(
        &self,
        store: &Node<MemVfs>,
        id: u64,
        disk: MemVfs,
        lines: Lines,
    ) -> io::Result<Member> {
        let builder = Builder::<Types, _>::in_store(store, 1, id);
        let (log, machine) = builder.open(StateMachine(lines.clone())).await?;
        let raft =
            Raft::new(id, config(id).into(), self.clone(), log, machine).await.map_err(io::Error::other)?;
        self.routes().insert(id, Route { raft: Some(raft.clone()), ..Route::default() });
        Ok(Member { id, disk, raft, lines, supervised: None })
    }

    pub(super) async fn start_cluster(&self, ids: &[u64]) -> Vec<Member> {
        try_join_all(ids.iter().map(|id| self.start(*id, MemVfs::new(), ids))).await.unwrap()
    }

    /// Returns the disk as a kill would leave it.
    pub(super) async fn kill(&self, member: Member) -> MemVfs {
        self.routes().remove(&member.id);
        let disk = member.disk.copy();
        match &member.supervised {
            Some((supervisor, _)) => supervisor.shutdown().await,
            None => drop(member.raft.shutdown().await),
        }
        disk
    }
}

impl Member {
    pub(super) fn supervisor(&self) -> &Supervisor<Raft, MemVfs> {
        &self.supervised.as_ref().unwrap().0
    }

    /// What the supervisor's future returns.
    pub(super) async fn end(&mut self) -> io::Result<()> {
        timeout(PATIENCE, &mut self.supervised.as_mut().unwrap().1).await.expect("the supervisor ends")
    }

    /// Takes a snapshot, and purges the whole log.
    pub(super) async fn compact(&self) {
        self.raft.trigger().snapshot().await.unwrap();
        let wait = self.raft.wait(Some(PATIENCE));
        wait.metrics(|it| it.purged.is_some() && it.purged == it.last_applied, "a purge").await.unwrap();
    }
}

/// Commits a line through whichever node leads, and returns that node's position in the list.
pub(super) async fn write(members: &[Member], line: &str) -> usize {
    let attempts = async {
        loop {
            for (position, member) in members.iter().enumerate() {
                let written =
                    timeout(Duration::from_secs(1), member.raft.client_write(line.to_owned())).await;
                if matches!(written, Ok(Ok(_))) {
                    return position;
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(PATIENCE, attempts).await.unwrap_or_else(|_| panic!("no node takes the line {line:.20}"))
}
