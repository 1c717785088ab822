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
        Start::new(intent, cluster, id, configure)?.run(OsVfs::at(dir), &|options| Self::create(dir, options))
    }
}

impl<V: Vfs> Node<V> {
    /// As [`Node::start_with`], on any file system.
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
        Start::new(intent, cluster, id, configure)?.run(vfs.clone(), &create)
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

    fn run<V: Vfs>(
        self,
        vfs: V,
        create: &dyn Fn(&CreateOptions) -> Result<Identity>,
    ) -> Result<(Node<V>, RecoveryReport)> {
        if self.intent != Intent::Restart {
            match create(&self.create) {
                Ok(_) => {}
                Err(not_empty @ Error::NotEmpty { .. }) => match Store::open_read_only_in(vfs.clone()) {
                    Ok((store, _)) if self.create.replacement && is_unused_replacement(&store) => {}
                    Ok(_) => return Err(Error::StoreExists),
                    Err(Error::NotAStore { .. }) => return Err(not_empty),
                    Err(e) => return Err(e),
                },
                Err(e) => return Err(e),
            }
        }
        let (node, report) = Node::open_in(vfs, self.create.cluster, self.create.node, self.options)?;
        Ok((Node { id: Some(self.id.into()), ..node }, report))
    }
}

/// A replacement in which a group can vote has become an ordinary store, and the directory may be an old copy of it.
fn is_unused_replacement<V: Vfs>(store: &Store<V>) -> bool {
    let mut logs = store.groups().into_iter().filter(|group| is_log(*group));
    store.is_replacement() && logs.all(|log| store.group(log).is_ok_and(|status| status.recovering))
}
