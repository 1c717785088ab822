//! `Builder`, and the methods of [`Supervisor`](crate::Supervisor) that start Raft, for either version of openraft.
//!
//! As in `shared`, names resolve in the calling module. It also supplies `spawn`, which starts a task on openraft's runtime.

use std::io;
use std::path::PathBuf;

use seawall::vfs::Vfs;
use serde::Serialize;

use crate::group::{cast, io_error};
use crate::{Intent, Node};

/// Where a builder gets its store.
pub(crate) enum Source<V: Vfs> {
    /// Only with the operating system's file system.
    Directory {
        path: PathBuf,
        cluster: u64,
    },
    Open(Node<V>),
}

impl<V: Vfs> Source<V> {
    pub(crate) fn open(
        self,
        id: &impl Serialize,
        intent: Option<Intent>,
        is_supervised: bool,
    ) -> io::Result<Node<V>> {
        let (path, cluster) = match self {
            Self::Directory { path, cluster } => (path, cluster),
            Self::Open(store) => return Ok(store),
        };
        let started = match intent {
            _ if is_supervised => Node::start_supervised(&path, intent.unwrap_or(Intent::Auto), cluster, id),
            // Only a supervisor can tell a new cluster from a lost disk, and catch up after one.
            Some(Intent::Auto | Intent::Replacement) => {
                return Err(misuse(
                    "this intent needs `Builder::supervise`; without it, pass `NewCluster` or `Restart`",
                ));
            }
            _ => Node::start(&path, intent.unwrap_or(Intent::Restart), cluster, id),
        };
        let (store, report) = started.map_err(io_error)?;
        if report.is_alarm() {
            tracing::warn!("opened {}: {report}", path.display());
        } else {
            tracing::info!("opened {}: {report}", path.display());
        }
        Ok(cast(store).expect("only `Builder::new` takes a directory"))
    }
}

pub(crate) fn misuse(advice: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, advice)
}

/// Defines `Builder`, without the two methods whose bounds differ.
macro_rules! define_builder {
    ($Config:ident) => {
        type Attach<C, V> = Box<dyn FnOnce(Log<C, V>) -> Log<C, V> + Send>;

        /// Opens one Raft group of a node. Finish with [`open`](Self::open) for the store alone, or with
        /// [`supervise`](Self::supervise) for a store that is repaired from its peers.
        #[must_use]
        pub struct Builder<C: $Config, V: Vfs = OsVfs> {
            source: Source<V>,
            group: u64,
            id: C::NodeId,
            intent: Option<Intent>,
            members: BTreeMap<C::NodeId, C::Node>,
            codec: Option<Box<dyn Codec<C::Entry>>>,
            own_snapshots: Option<Attach<C, V>>,
        }

        impl<C: $Config> Builder<C> {
            /// For a node with one Raft group, whose store is the directory `dir`. `cluster` is a number that only the nodes of
            /// this cluster use, and `id` is the node's Raft id.
            pub fn new(dir: impl AsRef<Path>, cluster: u64, id: C::NodeId) -> Self {
                Self::of(Source::Directory { path: dir.as_ref().into(), cluster }, 1, id)
            }
        }

        impl<C: $Config, V: Vfs> Builder<C, V> {
            /// For one of the groups of a store that [`Node::start_from`] has opened. [`Builder::new`] uses group 1.
            pub fn in_store(store: &Node<V>, group: u64, id: C::NodeId) -> Self {
                Self::of(Source::Open(store.clone()), group, id)
            }

            fn of(source: Source<V>, group: u64, id: C::NodeId) -> Self {
                let members = BTreeMap::new();
                Self { source, group, id, intent: None, members, codec: None, own_snapshots: None }
            }

            /// Says why the node is started, as its operator has told it. The default is [`Intent::Auto`] with a supervisor, and
            /// [`Intent::Restart`] without. It does not apply to a store that is open already.
            pub fn intent(self, intent: Intent) -> Self {
                Self { intent: Some(intent), ..self }
            }

            /// Sets the cluster's first members, which must be the same on all nodes. The supervisor initializes Raft with them
            /// once all of them run and are empty. Later, an empty node asks them for the cluster.
            pub fn first_members(self, members: impl IntoIterator<Item = (C::NodeId, C::Node)>) -> Self {
                Self { members: members.into_iter().collect(), ..self }
            }

            /// Encodes entries with the application's own codec. A log keeps the codec that it was created with.
            pub fn codec(self, codec: impl Codec<C::Entry>) -> Self {
                Self { codec: Some(Box::new(codec)), ..self }
            }

            /// For a state machine that stores its snapshots itself. The wrapper then stores none, and a repair or a catch-up
            /// uses `snapshots`.
            pub fn own_snapshots(self, snapshots: impl OwnSnapshots<Meta<C>>) -> Self {
                Self { own_snapshots: Some(Box::new(|log| log.with_own_snapshots(snapshots))), ..self }
            }

            fn open_groups(self, is_supervised: bool) -> io::Result<(Log<C, V>, Arc<Storage<V>>)> {
                let store = self.source.open(&self.id, self.intent, is_supervised)?;
                let group = entries::open::<Of<C>, V>(&store, self.group, self.codec).map_err(io_error)?;
                let mut log = Log { group: group.clone(), config: PhantomData };
                if let Some(attach) = self.own_snapshots {
                    log = attach(log);
                }
                Ok((log, Storage::open(group)?))
            }

            /// Opens the store without a supervisor, and loads the state machine. Pass both results to `Raft::new`.
            ///
            /// # Errors
            /// If the directory does not fit the [intent](Self::intent), if the store cannot be opened, or if its snapshot is
            /// corrupt. The source is the [`seawall::Error`]. Also if the state machine is of a later term than the store, or of another history.
            pub async fn open<M: RaftStateMachine<C>>(self, machine: M) -> io::Result<(Log<C, V>, Machine<M, V>)> {
                self.open_unsupervised(|_| Ok(machine)).await
            }

            /// Like [`open`](Self::open), for a state machine whose snapshot data is a [`Parcel`](crate::Parcel). `create` gets
            /// the group's snapshots, through which the state machine streams them.
            ///
            /// # Errors
            /// Like `open`, and if the state machine stores its snapshots itself.
            pub async fn open_with<M: RaftStateMachine<C>>(
                self,
                create: impl FnOnce(Snapshots<C, V>) -> M,
            ) -> io::Result<(Log<C, V>, Machine<M, V>)> {
                self.open_unsupervised(|storage| snapshots_of(storage).map(create)).await
            }

            async fn open_unsupervised<M: RaftStateMachine<C>>(
                self,
                create: impl FnOnce(&Storage<V>) -> io::Result<M>,
            ) -> io::Result<(Log<C, V>, Machine<M, V>)> {
                if !self.members.is_empty() {
                    let advice = "only a supervisor uses the first members: call `Builder::supervise`, or `Raft::initialize`";
                    return Err(crate::door::builder::misuse(advice));
                }
                let (log, storage) = self.open_groups(false)?;
                let mut machine = create(&storage)?;
                Machine::check_term::<Of<C>>(&mut machine, &storage).await?;
                let (machine, _) = wrap_machine::<C, M, V>(machine, storage).await?;
                Ok((log, machine))
            }

            fn open_supervisor<R>(self, command: fn(String) -> C::D) -> io::Result<Supervisor<R, V>>
            where
                R: Handle<NodeId = C::NodeId, Node = C::Node, Command = C::D>,
            {
                let (id, members) = (self.id.clone(), self.members.clone());
                let (log, storage) = self.open_groups(true)?;
                Ok(Supervisor::new(log.group.clone(), id, command).with_seeds(members).with_storage(storage))
            }
        }

        impl<C: $Config, V: Vfs> std::fmt::Debug for Builder<C, V> {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct("Builder").field("group", &self.group).field("id", &self.id).finish_non_exhaustive()
            }
        }

        fn snapshots_of<C: $Config, V: Vfs>(storage: &Storage<V>) -> io::Result<Snapshots<C, V>> {
            let advice = "the state machine stores its snapshots itself: leave out `Builder::own_snapshots`";
            let group = storage.snapshots.clone().ok_or_else(|| crate::door::builder::misuse(advice))?;
            Ok(Snapshots { group, config: PhantomData })
        }

        /// Loads a state machine, wraps it and starts its keeper.
        async fn wrap_machine<C: $Config, M: RaftStateMachine<C>, V: Vfs>(
            mut machine: M,
            storage: Arc<Storage<V>>,
        ) -> io::Result<(Machine<M, V>, Keeper)> {
            Machine::load::<Of<C>>(&mut machine, &storage).await?;
            let (machine, keeper, task) = Keeper::of::<Of<C>, M, V>(machine, storage);
            spawn::<C>(task);
            Ok((machine, keeper))
        }
    };
}
pub(crate) use define_builder;

/// Defines the methods of a supervisor that start Raft. `$Raft` is its type, and `[$machine]` declares `M` if that is not
/// a parameter of the type. `$network` is the bound of the application's network factory.
macro_rules! define_start {
    ($Raft:ty, [$($machine:tt)*], [$($network:tt)*]) => {
        /// Repairs the store, lets it catch up if it is empty or old, loads the state machine and starts Raft. That may need the
        /// peers, so answer them with [`serve`](Self::serve) meanwhile. [`status`](Self::status) says what it is waiting for.
        ///
        /// `call` is the one RPC: it delivers a request to the given node's `serve` and returns the response, within a timeout.
        /// Its calls may overlap. For a node that has no such RPC yet, it must fail with [`io::ErrorKind::Unsupported`].
        ///
        /// The supervisor then watches Raft in a task of its own. The returned future ends when that task does: with `Ok` after a
        /// shutdown or a removal from the cluster, and otherwise with the reason why the process should restart.
        ///
        /// # Errors
        /// A [`Fault`](seawall::repair::Fault) as the source, or the error of the state machine or of `Raft::new`.
        pub async fn start<$($machine)* N, Call, F>(
            &self,
            config: impl Into<Arc<Config>>,
            network: N,
            machine: M,
            call: Call,
        ) -> io::Result<($Raft, Watching)>
        where
            N: $($network)*,
            Call: Fn(C::NodeId, C::Node, Vec<u8>) -> F + OptionalSend + OptionalSync + 'static,
            F: Future<Output = io::Result<Vec<u8>>> + OptionalSend + 'static,
        {
            let shared = Arc::new(call);
            let call = move |id, node, request| shared(id, node, request);
            let _claim = self.claim_start()?;
            self.storage()?.check::<<Of<C> as Calls<M>>::Data>()?;
            let created = async {
                self.await_callers().await?;
                self.prepare(&call).await?;
                let (log, network, machine) = self.wrap(network, machine, call.clone()).await?;
                let raft = Raft::new(self.id(), config.into(), network, log, machine).await;
                let raft = raft.map_err(|e| io::Error::other(format!("Raft has not started: {e}")))?;
                if let Some(members) = self.members_to_initialize() {
                    // openraft refuses this if the node has a log or a vote. The supervisor sees any other failure.
                    drop(raft.initialize(BTreeMap::from_iter(members)).await);
                }
                io::Result::Ok(raft)
            };
            let raft = match Box::pin(created).await {
                Ok(raft) => raft,
                Err(error) => return Err(self.give_up(error).await),
            };
            let (ended, task) = self.clone().watch_in_task(raft, call);
            spawn::<C>(task);
            match self.wait_for_raft().await {
                Some(raft) => Ok((raft, watching(ended))),
                None => Err(early_end(ended).await),
            }
        }

        /// For the `start` function of [`run`](Self::run): loads the state machine, and returns the log, the network and the state
        /// machine for `Raft::new`. `call` is as in [`start`](Self::start).
        ///
        /// # Errors
        /// If the snapshot cannot be read, or the state machine fails or is of another history.
        pub async fn wrap<$($machine)* N, Call>(
            &self,
            network: N,
            machine: M,
            call: Call,
        ) -> io::Result<(Log<C, V>, Network<N, $Raft, V, Call>, Machine<M, V>)> {
            let (machine, keeper) = wrap_machine::<C, M, V>(machine, self.storage()?).await?;
            self.set_keeper(keeper);
            Ok((self.log(), Network::new(network, self.clone(), Arc::new(call)), machine))
        }

        /// The group's snapshots, for a state machine whose snapshot data is a [`Parcel`](crate::Parcel).
        ///
        /// # Errors
        /// If the state machine stores its snapshots itself.
        pub fn snapshots(&self) -> io::Result<Snapshots<C, V>> {
            snapshots_of(&*self.storage()?)
        }

        /// The group's log, for `check_command`, application records and its store.
        #[must_use]
        pub fn log(&self) -> Log<C, V> {
            Log { group: self.group(), config: PhantomData }
        }
    };
}
pub(crate) use define_start;
