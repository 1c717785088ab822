//! The steps of a migration in order, independent of the framework.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use crate::inventory::Inventory;
use crate::{BoxError, Error, Handover, Options, Result};

/// Which store moves, and where to.
#[derive(Debug)]
#[must_use]
pub struct Migration<'a> {
    source: PathBuf,
    target: PathBuf,
    node: String,
    allows_no_store: bool,
    options: Options<'a>,
}

/// An open source store, and the node that it belongs to.
#[derive(Debug)]
pub struct Source<S> {
    store: S,
    node: Option<String>,
    groups: usize,
}

impl<S> Source<S> {
    /// A store that records its node. Pass the id that you read from the store, and not the one from the configuration.
    pub fn of_node(store: S, node: impl Display) -> Self {
        Self { store, node: Some(node.to_string()), groups: 1 }
    }

    /// A store that does not record its node. The migration cannot notice if it is the store of another node.
    pub fn of_unknown_node(store: S) -> Self {
        Self { store, node: None, groups: 1 }
    }

    /// Declares how many groups the store holds, so that the migration is refused if it would leave some behind. Call this
    /// for any store that can list its groups. Those of a seawall store are counted without it.
    #[must_use]
    pub fn with_group_count(self, groups: usize) -> Self {
        Self { groups, ..self }
    }
}

/// What a verification found in both stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The number of entries.
    pub entries: u64,
    /// Whether a snapshot was compared.
    pub has_snapshot: bool,
}

/// How a migration ended. In each case the node can now start on the target path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// This call copied and verified the store.
    Migrated(Summary),
    /// An earlier call did. If it was interrupted during the hand-over, this call finished that.
    AlreadyMigrated,
    /// There is no store to move. The target is a seawall store, or [`Migration::allow_no_store`] was set.
    NoSource,
}

impl<'a> Migration<'a> {
    /// A migration of the store of `node`. Each path is a directory or a single file that holds a whole store.
    ///
    /// The target's parent directory must exist. The target itself must be missing or empty, or be the path that the
    /// source was migrated from. It may also be a seawall store of the same node that lacks the source's group. The group
    /// is then added to a copy of that store, which replaces it. For several such sources, use [`Migration::for_groups`].
    pub fn new(source: impl Into<PathBuf>, target: impl Into<PathBuf>, node: impl Display) -> Self {
        Self {
            source: source.into(),
            target: target.into(),
            node: node.to_string(),
            allows_no_store: false,
            options: Options::default(),
        }
    }

    /// The migrations of a node that has an old store for each group, into one seawall store. `sources` has each group's id
    /// in the target, and the path of its old store. Run them in turn.
    ///
    /// Unlike [`Migration::new`], this notices a wrong path before anything moves. Its group would otherwise start empty,
    /// and could vote twice in one term.
    ///
    /// # Errors
    /// [`Error::SourceMissing`] if some group has or had an old store, and another is neither at its path nor in the target.
    pub fn for_groups(
        sources: impl IntoIterator<Item = (u64, impl Into<PathBuf>)>,
        target: impl AsRef<Path>,
        node: impl Display,
    ) -> Result<Vec<(u64, Self)>> {
        let target = target.as_ref();
        let sources: Vec<_> = sources.into_iter().map(|(group, path)| (group, path.into())).collect();
        Handover::check_none_missing(&sources, target)?;
        Ok(sources.into_iter().map(|(group, path)| (group, Self::new(path, target, &node))).collect())
    }

    /// Replaces the default options.
    pub fn options(self, options: Options<'a>) -> Self {
        Self { options, ..self }
    }

    /// Whether this is the first start of a new or replaced node, which may have neither store. Take that from the operator,
    /// as `seawall_openraft::Intent` does. Otherwise it is an error, because a node that starts empty can vote twice.
    ///
    /// A source that does exist is still migrated.
    pub fn allow_no_store(self, is_allowed: bool) -> Self {
        Self { allows_no_store: is_allowed, ..self }
    }

    /// Starts a migration in which the caller copies the data, for a source with several groups or other data. It is like
    /// [`Handover::begin`], but also returns `None` in the cases of [`Outcome::NoSource`]. The caller checks the node.
    ///
    /// # Errors
    /// As [`Handover::begin`].
    pub fn begin(&self) -> Result<Option<Handover>> {
        if Handover::has_no_source(&self.source, &self.target, self.allows_no_store)? {
            return Ok(None);
        }
        Handover::begin(&self.source, &self.target)
    }

    /// `copy` returns whether the source has any state.
    pub(crate) async fn run<S, T>(
        mut self,
        open_source: impl AsyncFnOnce(&Path) -> Result<Source<S>, BoxError>,
        mut open_target: impl AsyncFnMut(&Path, bool) -> Result<T, BoxError>,
        copy: impl AsyncFnOnce(&mut S, &mut T, &mut Options<'a>) -> Result<bool>,
        verify: impl AsyncFnOnce(&mut S, &mut T, &mut Options<'a>) -> Result<Summary>,
    ) -> Result<Outcome> {
        if Handover::has_no_source(&self.source, &self.target, self.allows_no_store)? {
            return Ok(Outcome::NoSource);
        }
        let Some(handover) = Handover::begin_or_extend(&self.source, &self.target)? else {
            return Ok(Outcome::AlreadyMigrated);
        };
        // The source stays open as long as possible, so that its own lock keeps the old program out.
        let mut source = open_source(handover.source()).await.map_err(Error::of_source("open"))?;
        if let Some(found) = source.node.take().filter(|found| *found != self.node) {
            return Err(Error::WrongNode { expected: self.node, found });
        }
        let inventory = Inventory::of(handover.source(), source.groups)?;
        inventory.check_one_group()?;
        let mut target = open_target(handover.staging(), true).await.map_err(Error::of_target("create"))?;
        if handover.extends_target() {
            drop(target);
            handover.stage_target()?;
            target = open_target(handover.staging(), false).await.map_err(Error::of_target("open"))?;
        }
        if !copy(&mut source.store, &mut target, &mut self.options).await? {
            return Err(Error::SourceEmpty);
        }
        // Verify what the node will find when it starts, and not what the target has cached.
        drop(target);
        let mut target = open_target(handover.staging(), false).await.map_err(Error::of_target("reopen"))?;
        let summary = verify(&mut source.store, &mut target, &mut self.options).await?;
        drop(target);
        inventory.check_snapshot(summary.has_snapshot)?;
        handover.commit_and_close(source)?;
        Ok(Outcome::Migrated(summary))
    }
}
