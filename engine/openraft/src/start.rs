//! Opens or creates the store of a node, according to what the operator intends.
//!
//! "Create the store if it is missing" is the mistake that this prevents: a node whose disk is lost or not mounted would
//! then vote with an empty log.

use std::path::Path;
use std::str::FromStr;

use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{CreateOptions, Engine, Error, Feature, Identity, Options, RecoveryReport, Result, Store};
use serde::Serialize;

use crate::group::{encode_id, is_log};
use crate::{Node, node_number};

/// Why a node is started. Take it from the operator, for example as a command-line flag, and never from whether the
/// directory is empty. It parses from `new-cluster`, `restart` and `replacement`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Intent {
    /// The first start of a node whose id has never been used in its cluster. The directory must be missing or empty.
    NewCluster,
    /// Any later start. The store must exist.
    #[default]
    Restart,
    /// The node has lost its store and keeps its id. The directory must be missing or empty, or hold a replacement store
    /// in which no group can vote yet. Its groups cannot start until `Log::rejoin` has returned. Once one has caught up,
    /// use `Restart`, which also lets the others continue.
    Replacement,
}

impl FromStr for Intent {
    type Err = Error;

    fn from_str(word: &str) -> Result<Self> {
        match word {
            "new-cluster" => Ok(Self::NewCluster),
            "restart" => Ok(Self::Restart),
            "replacement" => Ok(Self::Replacement),
            _ => Err(Error::InvalidOption {
                option: "intent",
                why: "must be new-cluster, restart or replacement",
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
    pub fn start<N: Serialize + ?Sized>(
        dir: impl AsRef<Path>,
        intent: Intent,
        cluster: u64,
        id: &N,
    ) -> Result<(Self, RecoveryReport)> {
        Self::start_with(dir, intent, cluster, id, |_, _| ())
    }

    /// Like [`Node::start`], with options that `configure` may change. The intent and the ids take precedence.
    /// With a [mirror](Options::mirror), a store in either directory counts as an existing store.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn start_with<N: Serialize + ?Sized>(
        dir: impl AsRef<Path>,
        intent: Intent,
        cluster: u64,
        id: &N,
        configure: impl FnOnce(&mut CreateOptions, &mut Options),
    ) -> Result<(Self, RecoveryReport)> {
        let dir = dir.as_ref();
        let start = Start::new(intent, cluster, id, configure)?;
        let second = start.options.mirror.as_ref().map(|mirror| OsVfs::at(&mirror.dir));
        start.prepare(&OsVfs::at(dir), second, &|options| Self::create(dir, options))?;
        let (node, report) = Self::open(dir, cluster, start.create.node, start.options)?;
        Ok((Self { id: Some(start.id.into()), ..node }, report))
    }
}

impl<V: Vfs> Node<V> {
    /// As [`Node::start_with`], on any file system, and without a mirror.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn start_in<N: Serialize + ?Sized>(
        vfs: V,
        intent: Intent,
        cluster: u64,
        id: &N,
        configure: impl FnOnce(&mut CreateOptions, &mut Options),
    ) -> Result<(Self, RecoveryReport)> {
        let create = |options: &_| Engine::builder().feature(Feature::ExactPayloads).create_in(&vfs, options);
        let start = Start::new(intent, cluster, id, configure)?;
        start.prepare(&vfs, None, &create)?;
        let (node, report) = Self::open_in(vfs, cluster, start.create.node, start.options)?;
        Ok((Self { id: Some(start.id.into()), ..node }, report))
    }
}

struct Start {
    intent: Intent,
    id: Vec<u8>,
    create: CreateOptions,
    options: Options,
}

impl Start {
    fn new<N: Serialize + ?Sized>(
        intent: Intent,
        cluster: u64,
        id: &N,
        configure: impl FnOnce(&mut CreateOptions, &mut Options),
    ) -> Result<Self> {
        let (node, replacement) = (node_number(id), intent == Intent::Replacement);
        let (mut create, mut options) = (CreateOptions::new(cluster, node), Options::default());
        configure(&mut create, &mut options);
        let id =
            encode_id(id).map_err(|_| Error::InvalidOption { option: "id", why: "must be serializable" })?;
        Ok(Self { intent, id, create: CreateOptions { cluster, node, replacement, ..create }, options })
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
