//! Opens or creates the store of a node, according to what the operator intends.
//!
//! "Create the store if it is missing" is the mistake that this prevents: a node whose disk is lost or not mounted would
//! then vote with an empty log.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{
    Builder, CreateOptions, Engine, Error, Feature, Identity, Options, RecoveryReport, Result, Store,
};
use serde::Serialize;

use crate::group::{encode_id, is_log};
use crate::{Node, node_number};

/// Why a node is started. With a [`Supervisor`](crate::Supervisor), use `Auto`, except for the first start of an application that calls
/// `Raft::initialize` itself. Take any other intent from the operator, and never from whether the directory is empty.
/// It parses from `auto`, `new-cluster`, `restart` and `replacement`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Intent {
    /// The first start of a node whose id has never been used in its cluster. The directory must be missing or empty.
    NewCluster,
    /// Any later start. The store must exist.
    #[default]
    Restart,
    /// The node has lost its store and keeps its id. The directory must be missing or empty, or hold a replacement store
    /// in which no group can vote yet. Its groups cannot start until they have caught up. Once one has caught up,
    /// use `Restart`, which also lets the others continue.
    Replacement,
    /// Any start of a node whose groups all have a supervisor: see [`Builder::open_auto`].
    Auto,
}

impl FromStr for Intent {
    type Err = Error;

    fn from_str(word: &str) -> Result<Self> {
        match word {
            "new-cluster" => Ok(Self::NewCluster),
            "auto" => Ok(Self::Auto),
            "restart" => Ok(Self::Restart),
            "replacement" => Ok(Self::Replacement),
            _ => Err(Error::InvalidOption {
                option: "intent",
                why: "must be auto, new-cluster, restart or replacement",
            }),
        }
    }
}

impl Node {
    /// Opens the store of a node, and creates it first if the intent calls for that. `id` is the node's Raft id, and
    /// must serialize like the `NodeId` of its logs. The report describes what recovery found.
    ///
    /// # Errors
    /// - [`Error::StoreExists`] for a new cluster or a replacement in a directory that holds a store. It is not changed.
    /// - [`Error::NotAStore`] for a restart without a store.
    /// - As [`Node::create`] and [`Node::open`].
    #[doc(hidden)]
    pub fn start<N: Serialize + ?Sized>(
        dir: impl AsRef<Path>,
        intent: Intent,
        cluster: u64,
        id: &N,
    ) -> Result<(Self, RecoveryReport)> {
        Self::start_with(dir, intent, cluster, id, |_, _| ())
    }

    /// Like [`Node::start`], with [all protection](Builder::supervised) for a node whose groups have a
    /// [`Supervisor`](crate::Supervisor).
    ///
    /// # Errors
    /// As [`Node::start`], and if the guard file shows that the store is an old copy, or that a new node has had a store before.
    #[doc(hidden)]
    pub fn start_supervised<N: Serialize + ?Sized>(
        dir: impl AsRef<Path>,
        intent: Intent,
        cluster: u64,
        id: &N,
    ) -> Result<(Self, RecoveryReport)> {
        Self::start_from(&Engine::builder().supervised(), dir, intent, cluster, id, |_, _| ())
    }

    /// Like [`Node::start`], with options that `configure` may change. The intent and the ids take precedence.
    /// With a [mirror](Options::mirror), a store in either directory counts as an existing store.
    ///
    /// # Errors
    /// As [`Node::start`].
    #[doc(hidden)]
    pub fn start_with<N: Serialize + ?Sized>(
        dir: impl AsRef<Path>,
        intent: Intent,
        cluster: u64,
        id: &N,
        configure: impl FnOnce(&mut CreateOptions, &mut Options),
    ) -> Result<(Self, RecoveryReport)> {
        Self::start_from(&Builder::default(), dir, intent, cluster, id, configure)
    }

    /// Opens the store of a node, and creates it first if the intent calls for that. Use it for a store with many groups or with
    /// settings of its own, and pass the store to `Builder::in_store`. The report describes what recovery found.
    ///
    /// If the groups have supervisors, `builder` must be [`supervised`](Builder::supervised). `id` is the node's Raft id.
    /// `configure` may change the options, but the intent and the ids take precedence. With a [mirror](Options::mirror), a store in
    /// either directory counts as an existing store.
    ///
    /// # Errors
    /// - [`Error::StoreExists`] for a new cluster or a replacement in a directory that holds a store. It is not changed.
    /// - [`Error::NotAStore`] for a restart without a store.
    /// - [`Error::WrongIdentity`] for the store of another node, and any error of recovery.
    pub fn start_from<N: Serialize + ?Sized>(
        builder: &Builder,
        dir: impl AsRef<Path>,
        intent: Intent,
        cluster: u64,
        id: &N,
        configure: impl FnOnce(&mut CreateOptions, &mut Options),
    ) -> Result<(Self, RecoveryReport)> {
        Start::new(builder, intent, cluster, id, configure)?.at(dir.as_ref())
    }
}

impl<V: Vfs> Node<V> {
    /// As [`Node::start_with`], on any file system, and without a mirror.
    ///
    /// # Errors
    /// As [`Node::start`].
    #[doc(hidden)]
    pub fn start_in<N: Serialize + ?Sized>(
        vfs: V,
        intent: Intent,
        cluster: u64,
        id: &N,
        configure: impl FnOnce(&mut CreateOptions, &mut Options),
    ) -> Result<(Self, RecoveryReport)> {
        Self::start_from_in(&Builder::default(), vfs, intent, cluster, id, configure)
    }

    /// As [`Node::start_from`], on any file system, and without a mirror.
    ///
    /// # Errors
    /// As [`Node::start`].
    #[doc(hidden)]
    pub fn start_from_in<N: Serialize + ?Sized>(
        builder: &Builder,
        vfs: V,
        intent: Intent,
        cluster: u64,
        id: &N,
        configure: impl FnOnce(&mut CreateOptions, &mut Options),
    ) -> Result<(Self, RecoveryReport)> {
        let start = Start::new(builder, intent, cluster, id, configure)?;
        if intent == Intent::Auto {
            return start.builder.open_auto_in(vfs, &start.create).map(|opened| start.node(opened));
        }
        start.prepare(&vfs, None, &|options| start.builder.create_in(&vfs, options))?;
        start.builder.open_in(vfs).map(|opened| start.node(opened))
    }
}

struct Start {
    intent: Intent,
    id: Vec<u8>,
    create: CreateOptions,
    builder: Builder,
    /// The directory of a mirror's second member.
    mirror: Option<PathBuf>,
}

impl Start {
    fn new<N: Serialize + ?Sized>(
        builder: &Builder,
        intent: Intent,
        cluster: u64,
        id: &N,
        configure: impl FnOnce(&mut CreateOptions, &mut Options),
    ) -> Result<Self> {
        let (node, replacement) = (node_number(id), intent == Intent::Replacement);
        let (mut create, mut mirror) = (CreateOptions::new(cluster, node), None);
        let builder = builder.clone().feature_if_new(Feature::ExactPayloads).adjust_options(|options| {
            configure(&mut create, options);
            options.expect = Some((cluster, node));
            mirror = options.mirror.as_ref().map(|mirror| mirror.dir.clone());
        });
        let id =
            encode_id(id).map_err(|_| Error::InvalidOption { option: "id", why: "must be serializable" })?;
        Ok(Self {
            intent,
            id,
            create: CreateOptions { cluster, node, replacement, ..create },
            builder,
            mirror,
        })
    }

    fn at(self, dir: &Path) -> Result<(Node, RecoveryReport)> {
        if self.intent == Intent::Auto {
            return self.builder.open_auto(dir, &self.create).map(|opened| self.node(opened));
        }
        let second = self.mirror.as_ref().map(OsVfs::at);
        self.prepare(&OsVfs::at(dir), second, &|options| self.builder.create(dir, options))?;
        self.builder.open(dir).map(|opened| self.node(opened))
    }

    fn node<V: Vfs>(&self, (engine, report): (Engine<V>, RecoveryReport)) -> (Node<V>, RecoveryReport) {
        (Node { engine: engine.into(), id: Some(self.id[..].into()) }, report)
    }

    /// Creates the store if the intent calls for that, and refuses an existing one that the intent rules out. `second` is
    /// the directory of a mirror's second member.
    fn prepare<V: Vfs>(
        &self,
        vfs: &V,
        second: Option<V>,
        create: &dyn Fn(&CreateOptions) -> Result<Identity>,
    ) -> Result<()> {
        if self.intent == Intent::Restart {
            return Ok(());
        }
        // A second member that went on alone opens whatever the first directory holds. One that cannot be read, for
        // example in the middle of a resync, is left for the open to judge.
        if let Some(Ok((store, _))) = second.map(Store::open_read_only_in) {
            self.check_existing(&store)?;
            return Store::open_read_only_in(vfs.clone())
                .map_or(Ok(()), |(first, _)| self.check_existing(&first));
        }
        match create(&self.create) {
            Err(not_empty @ Error::NotEmpty { .. }) => match Store::open_read_only_in(vfs.clone()) {
                Ok((store, _)) => self.check_existing(&store),
                Err(Error::NotAStore { .. }) => Err(not_empty),
                Err(e) => Err(e),
            },
            created => created.map(drop),
        }
    }

    fn check_existing<V: Vfs>(&self, store: &Store<V>) -> Result<()> {
        if self.create.replacement && is_unused_replacement(store) { Ok(()) } else { Err(Error::StoreExists) }
    }
}

/// A replacement in which a group can vote has become an ordinary store, and the directory may be an old copy of it.
fn is_unused_replacement<V: Vfs>(store: &Store<V>) -> bool {
    let mut logs = store.groups().into_iter().filter(|group| is_log(*group));
    store.is_replacement() && logs.all(|log| store.group(log).is_ok_and(|status| status.recovering))
}
