//! The application: a state machine, and Raft under the adapter's supervisor. It has no code of its own for any storage
//! fault. Compiled once for each version of openraft and type of node id.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, Read};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use seawall::vfs::mem::MemVfs;
use seawall::{Builder, Founding, Lost, SalvageReport};
use seawall_openraft::{Intent, Node, OwnSnapshots, Supervisor, SupervisorStatus};
use seawall_testkit::state_machine::{self, StateMachine};
use serde::{Deserialize, Serialize};

use super::openraft::{
    BasicNode, Config, EntryPayload, LogIdOptionExt, RaftLogReader, ServerState, SnapshotPolicy,
};
use super::{Entry, Id, Log, LogId, Membership, Meta, Raft, Snapshots, Unreachable, Vote};
use super::{confirm_leadership, meta_of, metrics, raft_id};
use crate::cluster::disk::{OwnStore, create_options};
use crate::cluster::group::{Build, Context, GROUP, Group, RaftCall, Source, StoreCall, View, lock};
use crate::cluster::history::Command;
use crate::cluster::network::Link;
use crate::cluster::settings::Storage;

pub(crate) const BUILD: Build = Build { start, open, found };
const NODES: std::ops::RangeInclusive<u64> = 1..=4;

pub(super) fn number_of(id: Id) -> u64 {
    NODES.into_iter().find(|number| raft_id(*number) == id).unwrap()
}

fn nodes(numbers: impl IntoIterator<Item = u64>) -> BTreeMap<Id, BasicNode> {
    numbers.into_iter().map(|number| (raft_id(number), BasicNode::default())).collect()
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) applied: Option<LogId>,
    pub(super) membership: Membership,
}

/// The state in a snapshot. Padding may follow it.
fn parse(content: &[u8]) -> (Position, BTreeSet<u64>) {
    Deserialize::deserialize(&mut serde_json::Deserializer::from_slice(content)).unwrap()
}

struct Own(OwnStore);

impl OwnSnapshots<Meta> for Own {
    fn current(&self) -> io::Result<Option<(Meta, Box<dyn Read + Send>)>> {
        Ok(self.0.load().map(|content| (meta_of(parse(&content).0), Box::new(Cursor::new(content)) as _)))
    }

    fn install(&self, meta: Meta, content: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;
        assert_eq!(meta, meta_of(parse(&bytes).0));
        self.0.save(meta.last_log_id.next_index(), bytes);
        Ok(())
    }
}

/// A set of command ids, kept in memory.
#[derive(Clone)]
pub(super) struct Machine {
    context: Arc<Context>,
    /// `None` if the application stores its snapshots itself.
    snapshots: Option<Snapshots>,
    position: Arc<Mutex<Position>>,
    ids: Arc<Mutex<BTreeSet<u64>>>,
}

impl Machine {
    fn empty(context: &Arc<Context>, snapshots: Option<Snapshots>) -> Self {
        Self { context: context.clone(), snapshots, position: Arc::default(), ids: Arc::default() }
    }

    fn load(&self) -> io::Result<Option<(Meta, Vec<u8>)>> {
        match &self.snapshots {
            Some(snapshots) => snapshots.load().map_err(io::Error::other),
            None => Ok(self.context.own.load().map(|content| (meta_of(parse(&content).0), content))),
        }
    }

    fn save(&self, meta: &Meta, content: &[u8]) -> io::Result<()> {
        let Some(snapshots) = &self.snapshots else {
            self.context.own.save(meta.last_log_id.next_index(), content.to_vec());
            return Ok(());
        };
        snapshots.save(meta, content).map(drop).map_err(io::Error::other)
    }

    fn restore(&self, content: &[u8]) {
        (*lock(&self.position), *lock(&self.ids)) = parse(content);
    }
}

impl state_machine::Application for Machine {
    type Entry = Entry;
    type Meta = Meta;
    type Data = Cursor<Vec<u8>>;

    fn applied(&self) -> io::Result<Meta> {
        Ok(meta_of(lock(&self.position).clone()))
    }

    fn apply(&self, entry: Entry) {
        let (mut position, id, history) = (lock(&self.position), entry.log_id, &self.context.history);
        if position.applied.next_index() != id.index {
            history.violation(format!("{id} was applied after {:?}", position.applied));
        }
        position.applied = Some(id);
        let command = match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(command) => Some(command).filter(|command| !command.is_token()),
            EntryPayload::Membership(members) => {
                position.membership = Membership::new(Some(id), members);
                None
            }
        };
        lock(&self.ids).extend(command.as_ref().map(|command| command.id));
        // The crash may be placed before this moment, and undo the fsync that committed the entry.
        if self.context.is_alive() {
            history.applied(id.index, id.leader_id.term, command.as_ref());
        }
    }

    async fn build(&self) -> io::Result<(Meta, Self::Data)> {
        let position = lock(&self.position).clone();
        let mut content = serde_json::to_vec(&(&position, &*lock(&self.ids)))?;
        let mut padding = vec![0; self.context.settings.padding_bytes];
        fastrand::Rng::with_seed(position.applied.next_index()).fill(&mut padding);
        content.extend(padding);
        let meta = meta_of(position);
        // A full disk may stop a node, but must always leave room for its snapshot.
        self.save(&meta, &content).inspect_err(|e| {
            let must_fit = self.context.is_alive() && self.context.settings.snapshot_entries.is_none();
            if must_fit && e.to_string().to_lowercase().contains("space") {
                self.context.history.violation(format!("no room for a snapshot: {e}"));
            }
        })?;
        Ok((meta, Cursor::new(content)))
    }

    async fn install(&self, meta: &Meta, content: Self::Data) -> io::Result<()> {
        if self.snapshots.is_none() {
            // The application's own disk is not in step with the store's.
            tokio::time::sleep(Duration::from_millis(self.context.history.random(5..20))).await;
        }
        self.save(meta, content.get_ref())?;
        self.restore(content.get_ref());
        self.context.history.count_install();
        Ok(())
    }

    fn current(&self) -> io::Result<Option<(Meta, Self::Data)>> {
        Ok(self.load()?.map(|(meta, content)| (meta, Cursor::new(content))))
    }

    fn empty_snapshot(&self) -> io::Result<Self::Data> {
        Ok(Cursor::default())
    }
}

struct Application {
    context: Arc<Context>,
    log: Log,
    snapshots: Option<Snapshots>,
    supervisor: Supervisor<Raft, MemVfs>,
}

fn start(
    builder: &Builder,
    vfs: MemVfs,
    intent: Intent,
    cluster: u64,
    context: &Context,
) -> seawall::Result<Node<MemVfs>> {
    let id = raft_id(context.id);
    let started = Node::start_from_in(builder, vfs, intent, cluster, &id, |create, _| {
        *create = create_options(context.settings, &context.history, cluster, create.node);
    });
    started.map(|(store, _)| store)
}

fn open_log(store: &Node<MemVfs>, group: u64, context: &Context) -> seawall::Result<Log> {
    let codec = context.settings.codec::<Entry>();
    let log = codec.map_or_else(|| Log::open(store, group), |codec| Log::open_with(store, group, codec))?;
    let has_hook = context.settings.storage == Storage::Own;
    Ok(if has_hook { log.with_own_snapshots(Own(context.own.clone())) } else { log })
}

fn open(store: &Node<MemVfs>, context: &Arc<Context>, seeds: Vec<u64>) -> seawall::Result<Box<dyn Group>> {
    let log = open_log(store, GROUP, context)?;
    let snapshots = (context.settings.storage == Storage::Stored).then(|| Snapshots::open(store, GROUP));
    let supervisor = log.supervisor(raft_id(context.id), Command::token).with_seeds(nodes(seeds));
    Ok(Box::new(Application { context: context.clone(), log, snapshots: snapshots.transpose()?, supervisor }))
}

fn found(
    source: Source<'_>,
    target: &MemVfs,
    context: &Arc<Context>,
    members: &[u64],
) -> seawall::Result<SalvageReport> {
    let (id, members) = (raft_id(context.id), nodes(members.iter().copied()));
    let open = |store: &Node<MemVfs>, group| open_log(store, group, context);
    match source {
        Source::Disk(founding) => Log::found_in(founding, target, &id, &members, open),
        Source::Backup(backup, cluster) => {
            Log::found_in(&Founding::of_backup(backup, cluster)?, target, &id, &members, open)
        }
    }
}

/// Calls a peer's Raft. The peer is unreachable if that failed, or if the request or the response was lost.
pub(super) async fn send<T, E, F>(link: &Link, call: impl FnOnce(Raft) -> F) -> Result<T, Unreachable>
where
    F: Future<Output = Result<T, E>>,
{
    let answer = async {
        let peer = link.connect().await?;
        let raft = (&*peer.group as &dyn Any).downcast_ref::<Application>()?.supervisor.raft()?;
        call(raft).await.ok().filter(|_| link.can_reply(&peer))
    };
    answer.await.ok_or_else(|| Unreachable::new(&io::Error::other("no answer")))
}

impl Application {
    async fn start_raft(&self, config: Arc<Config>, link: Link) -> anyhow::Result<Raft> {
        let Context { id, history, starts, applied, .. } = &*self.context;
        if starts.fetch_add(1, Ordering::Relaxed) > 0 {
            history.step(format!("node {id} starts Raft again: {:?}", self.status().waiting));
        }
        let machine = Machine::empty(&self.context, self.snapshots.clone());
        machine.load()?.inspect(|(_, content)| machine.restore(content));
        *lock(applied) = machine.ids.clone();
        Ok(Raft::new(raft_id(*id), config, link, self.log.clone(), StateMachine(machine)).await?)
    }

    async fn commit(&self, token: String) -> anyhow::Result<u64> {
        let raft = self.supervisor.raft().context("Raft is not running")?;
        Ok(raft.client_write(Command::token(token)).await?.log_id.index)
    }
}

impl Group for Application {
    fn run(&self, link: Link) -> LocalBoxFuture<'_, io::Result<()>> {
        // A range of one value, because openraft's own random numbers cannot be seeded.
        let election_timeout_min = self.context.history.random(250..500);
        // openraft 0.9 draws its timeout once, and with `single-term-leader` no node id breaks a tie. On one paused clock,
        // two candidates would split the vote forever, so their ticks drift apart as those of real machines do.
        let can_tie = Vote::new(1, raft_id(1)).partial_cmp(&Vote::new(1, raft_id(2))).is_none();
        let config = Config {
            heartbeat_interval: 100 + if can_tie { self.context.id } else { 0 },
            election_timeout_min,
            election_timeout_max: election_timeout_min + 1,
            max_in_snapshot_log_to_keep: self.context.settings.kept_entries,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(
                self.context.settings.snapshot_entries.unwrap_or(5000),
            ),
            ..Config::default()
        };
        let for_raft = link.clone();
        let start = move |config| self.start_raft(config, for_raft.clone());
        let call = move |id, _, request| link.to(number_of(id)).fetch(request);
        Box::pin(self.supervisor.clone().run(config.validate().unwrap(), start, call))
    }

    fn status(&self) -> SupervisorStatus {
        self.supervisor.status()
    }

    fn view(&self) -> Option<View> {
        metrics(&self.supervisor.raft()?, |metrics| {
            metrics.running_state.is_ok().then(|| View {
                leads: metrics.state == ServerState::Leader,
                term: metrics.current_term,
                applied: metrics.last_applied.next_index(),
                snapshot: metrics.snapshot.next_index(),
                purged: metrics.purged.next_index(),
            })
        })
    }

    fn lost(&self) -> Vec<Lost> {
        self.log.lost()
    }

    fn raft(&self, call: RaftCall) -> LocalBoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async move {
            let raft = self.supervisor.raft().context("Raft is not running")?;
            match call {
                RaftCall::Initialize(members) => raft.initialize(nodes(members)).await?,
                RaftCall::Write(command) => drop(raft.client_write(command).await?),
                RaftCall::ConfirmLeadership => anyhow::ensure!(confirm_leadership(&raft).await),
                RaftCall::ChangeVoters(voters, retain) => {
                    let voters: BTreeSet<_> = nodes(voters).into_keys().collect();
                    raft.change_membership(voters, retain).await?;
                }
                RaftCall::Snapshot => raft.trigger().snapshot().await?,
                RaftCall::Purge(count) => raft.trigger().purge_log(count - 1).await?,
                RaftCall::Shutdown => drop(raft.shutdown().await),
            }
            Ok(())
        })
    }

    fn store(&self, call: StoreCall) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            match call {
                StoreCall::ReadLog => {
                    self.log.clone().try_get_log_entries(..).await.map(drop).map_err(io::Error::other)
                }
                StoreCall::CheckRemoval(id) => self.supervisor.check_removal(&raft_id(id)).await,
                StoreCall::WaitForRaft => {
                    self.supervisor.wait_for_raft().await.map(drop).ok_or(io::ErrorKind::NotFound.into())
                }
                StoreCall::Shutdown => {
                    self.supervisor.shutdown().await;
                    Ok(())
                }
                StoreCall::Watch => {
                    let raft = self.supervisor.raft().unwrap();
                    self.supervisor.clone().watch(raft, |_, _, _| std::future::pending()).await
                }
                StoreCall::Rejoin(link) => self.log.rejoin(link).await,
                StoreCall::RepairFrom(link) => self.log.repair_from(link).await,
            }
        })
    }

    fn serve(&self, request: Vec<u8>, is_plain: bool) -> BoxFuture<'_, io::Result<Vec<u8>>> {
        if is_plain {
            Box::pin(self.log.serve(request, |token| self.commit(token)))
        } else {
            Box::pin(self.supervisor.serve(request))
        }
    }

    fn check_peer(&self, link: Link) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(self.supervisor.check_peer(link))
    }
}
