//! The kinds of store, the six directions between them, and what must hold whenever a migration stops.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use seawall_migrate::{Migration, Options};

use crate::openraft::{self, RaftLog, Redb, Seawall};
use crate::raft_rs::{self, RaftEngine};
use seawall_raft::Group;

pub(crate) const CLUSTER: u64 = 7;
pub(crate) const NODE: u64 = 1;
/// The last index that every log has purged.
pub(crate) const PURGED: u64 = 99;

/// The term of an entry.
pub(crate) fn term(index: u64) -> u64 {
    2 + index / 700
}

/// The command of an entry: 64 to 192 random letters and digits after a searchable prefix.
pub(crate) fn command(index: u64) -> String {
    let mut random = fastrand::Rng::with_seed(index);
    let mut command = format!("command {index} ");
    command.extend((0..random.usize(64..=192)).map(|_| random.alphanumeric()));
    command
}

/// Why a store is opened.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mode {
    /// To create the store of this node.
    Create(u64),
    /// As a careless application starts: it tolerates a torn tail, and starts empty if there is no store.
    Start,
    /// To be migrated: corruption is an error, and nothing is repaired.
    Source,
}

impl Mode {
    /// The node whose store an open at this path must create, if any.
    pub(crate) fn creates(self, path: &Path) -> Option<u64> {
        match self {
            Self::Create(node) => Some(node),
            Self::Start => (!path.exists()).then_some(NODE),
            Self::Source => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(crate) enum Kind {
    RaftLog,
    Redb,
    RaftEngine,
    SeawallOpenraft,
    SeawallRaftRs,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no kind is skipped").get_name())
    }
}

/// Calls the function of the kind's framework, with the kind's type.
macro_rules! dispatch {
    ($kind:expr, $function:ident($($argument:expr),*)) => {
        match $kind {
            Kind::RaftLog => openraft::$function::<RaftLog>($($argument),*),
            Kind::Redb => openraft::$function::<Redb>($($argument),*),
            Kind::SeawallOpenraft => openraft::$function::<Seawall>($($argument),*),
            Kind::RaftEngine => raft_rs::$function::<RaftEngine>($($argument),*),
            Kind::SeawallRaftRs => raft_rs::$function::<Group>($($argument),*),
        }
    };
}

impl Kind {
    pub(crate) const PEERS: [Self; 3] = [Self::RaftLog, Self::Redb, Self::RaftEngine];

    /// Each store has its own parent directory, so that an fsync of one does not cover the other.
    pub(crate) fn path(self, dir: &Path) -> PathBuf {
        let is_peer = Self::PEERS.contains(&self);
        dir.join(if is_peer { "peer" } else { "seawall" }).join(self.to_string())
    }

    /// Creates a store with the expected content, and the parent directories of both stores.
    pub(crate) fn fill(self, path: &Path, node: u64, entries: u64) -> Result<()> {
        let dir = path.ancestors().nth(2).context("not the path of a store")?;
        ["peer", "seawall"].iter().try_for_each(|parent| std::fs::create_dir_all(dir.join(parent)))?;
        dispatch!(self, fill(path, node, entries))
    }

    /// Opens the store as its application does. Dropping the result closes it.
    pub(crate) fn start(self, path: &Path) -> Result<Box<dyn Running>> {
        dispatch!(self, start(path))
    }
}

/// A store that an application has opened.
pub(crate) trait Running {
    /// Compares the store with what [`Kind::fill`] writes, without the help of `seawall_migrate`.
    fn check(&mut self, entries: u64) -> Result<()>;
}

#[derive(Clone, Copy, Args)]
pub(crate) struct Direction {
    pub(crate) from: Kind,
    pub(crate) to: Kind,
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.from, self.to)
    }
}

impl Direction {
    pub(crate) fn importing(from: Kind) -> Self {
        Self { from, to: if from == Kind::RaftEngine { Kind::SeawallRaftRs } else { Kind::SeawallOpenraft } }
    }

    pub(crate) fn reversed(self) -> Self {
        Self { from: self.to, to: self.from }
    }

    pub(crate) fn all() -> Vec<Self> {
        Kind::PEERS.map(Self::importing).into_iter().flat_map(|there| [there, there.reversed()]).collect()
    }

    pub(crate) fn migrate(self, source: &Path, target: &Path, options: Options<'_>) -> Result<()> {
        let migration = Migration::new(source, target, NODE).options(options);
        match (self.from, self.to) {
            (Kind::RaftLog, Kind::SeawallOpenraft) => openraft::migrate::<RaftLog, Seawall>(migration),
            (Kind::SeawallOpenraft, Kind::RaftLog) => openraft::migrate::<Seawall, RaftLog>(migration),
            (Kind::Redb, Kind::SeawallOpenraft) => openraft::migrate::<Redb, Seawall>(migration),
            (Kind::SeawallOpenraft, Kind::Redb) => openraft::migrate::<Seawall, Redb>(migration),
            (Kind::RaftEngine, Kind::SeawallRaftRs) => raft_rs::migrate::<RaftEngine, Group>(migration),
            (Kind::SeawallRaftRs, Kind::RaftEngine) => raft_rs::migrate::<Group, RaftEngine>(migration),
            _ => bail!("{self} is not one of the six directions"),
        }
    }

    /// Starts both applications, and returns the one that came up. It is an error if both do, or if one does without all
    /// of the data. The target's is not started on a missing path while the source is current, as before any migration.
    pub(crate) fn current(self, dir: &Path, entries: u64) -> Result<Option<Kind>> {
        let mut current = None;
        for kind in [self.from, self.to] {
            let path = kind.path(dir);
            if current.is_some() && !path.exists() {
                continue;
            }
            if let Ok(mut store) = kind.start(&path) {
                store.check(entries).with_context(|| format!("{kind} started without its data"))?;
                ensure!(current.replace(kind).is_none(), "both stores are current");
            }
        }
        Ok(current)
    }

    /// Runs the migration to its end, and checks that only the target is current and that no copy is left behind.
    pub(crate) fn finish(self, dir: &Path, entries: u64) -> Result<()> {
        let target = self.to.path(dir);
        self.migrate(&self.from.path(dir), &target, Options::default())?;
        ensure!(self.current(dir, entries)? == Some(self.to), "the target is not current");
        ensure!(!target.with_extension("migrating").exists(), "the staging path was left behind");
        Ok(())
    }
}
