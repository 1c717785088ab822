//! The hand-over: replaces one store by another, so that no crash leaves two current stores or a path without a marker.
//!
//! Every decision is made from the markers at the two paths, so there is no journal that could disagree with them.

mod exchange;
mod files;
mod lock;
mod marker;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use dunce::simplified;
use seawall::internals::Staging;

use crate::inventory::{groups, is_seawall, only_store, owner, splits_a_mirror};
use crate::{Error, Result};
use exchange::exchange;
use lock::{Lock, check_unlocked};
use marker::{Content, Marker, Role};

/// The suffix of the path where the copy is built.
const STAGING: &str = Staging::EXTENSION;
/// The suffix of the path that holds the source from step 3 on.
const RETIRED: &str = "retired";
/// The suffix of the path where a marker is built.
const MARKER: &str = "marker";
/// The suffix of the path that holds an existing target store between steps 2 and 4.
const DISPLACED: &str = "migrating-displaced";

/// Makes a copy of a store current in place of the original.
///
/// Many stores start empty if their path is missing, and a Raft node that starts empty can vote twice in one term. So
/// a path that must not be used holds a *marker*, which no store can open: a text file in place of a directory, or a
/// directory in place of a file.
///
/// | After | The source path holds | The target path holds | [`Handover::begin`] then |
/// | --- | --- | --- | --- |
/// | 1. The copy is built in `TARGET.migrating` | the store | what it held before | discards the copy |
/// | 2. The copy is fsynced, and the target reserved | the store | a marker | discards the copy |
/// | 3. The source is retired to `SOURCE.retired` | a marker | a marker | does step 4 |
/// | 4. The copy is published | a marker | the store | does nothing |
///
/// Steps 3 and 4 each swap two names, and fsync the directory. Neither path may be a mount point, but the two may be on
/// different file systems. Linux and macOS swap the names atomically (`RENAME_EXCHANGE`). Windows needs three renames, and a
/// crash between the last two leaves the path missing until the next call puts that right. So on Windows, run the migration
/// again after a crash before you start the old program.
///
/// When `migrate` adds a group to an existing target, step 1 starts from a copy of that store, and step 2 moves the store to
/// `TARGET.migrating-displaced`. It is put back if the copy is discarded, and deleted after step 4.
///
/// Dropping a hand-over before [`Handover::commit`] deletes the copy.
#[derive(Debug)]
#[must_use = "the copy is deleted unless it is committed"]
pub struct Handover {
    source: PathBuf,
    target: PathBuf,
    staging: PathBuf,
    retired: PathBuf,
    displaced: PathBuf,
    /// If the copy extends an existing target, the locks that keep a node from changing that store meanwhile.
    target_locks: Option<Vec<Lock>>,
    /// Whether the source is known to be current, so that the copy may be deleted.
    owns_staging: bool,
    /// Tells the engine which opens belong to the migration, during step 1.
    marks: Option<Staging>,
    _locks: Vec<Lock>,
}

impl Handover {
    /// Starts a hand-over, or returns `None` if the target is already current. It finishes a hand-over that was
    /// interrupted after the source was retired.
    ///
    /// Open the source only after this call. One hand-over at a time can run in each of the two parent directories.
    ///
    /// # Errors
    /// [`Error::SourceMissing`], [`Error::InUse`], [`Error::TargetNotEmpty`], [`Error::Path`] or [`Error::Io`].
    pub fn begin(source: impl AsRef<Path>, target: impl AsRef<Path>) -> Result<Option<Self>> {
        Self::lock(source.as_ref(), target.as_ref())?.start(false)
    }

    /// Like [`Handover::begin`], but the target may hold a seawall store: see [`Handover::stage_target`].
    pub(crate) fn begin_or_extend(source: &Path, target: &Path) -> Result<Option<Self>> {
        Self::lock(source, target)?.start(true)
    }

    /// Whether the node can start without a hand-over, because it has no source to move.
    pub(crate) fn has_no_source(source: &Path, target: &Path, allows_no_store: bool) -> Result<bool> {
        let source = locate(source)?;
        let target = locate(target)?;
        Ok(match (Content::of(&source)?, Content::of(&target)?) {
            // The call for another source finishes that hand-over.
            (Content::Missing | Content::Empty, Content::Marker(_)) => {
                is_seawall(&files::sibling(&target, DISPLACED))
            }
            (Content::Missing | Content::Empty, _) => allows_no_store || is_seawall(&target),
            (Content::Marker(found), Content::Missing | Content::Empty) => {
                allows_no_store && found == Marker::new(Role::Retired, &source, &target)
            }
            _ => false,
        })
    }

    /// Fails if one of these groups would start empty on a node whose other groups are migrated.
    pub(crate) fn check_none_missing(sources: &[(u64, PathBuf)], target: &Path) -> Result<()> {
        let target = locate(target)?;
        let has_target = !matches!(Content::of(&target)?, Content::Missing | Content::Empty);
        let mut missing = Vec::new();
        let mut is_migrating = false;
        for (group, path) in sources {
            match Content::of(&locate(path)?)? {
                Content::Missing | Content::Empty => missing.push((*group, path)),
                Content::Store => is_migrating = true,
                // Without a target, the node is being replaced, and no group has a store.
                Content::Marker(_) => is_migrating |= has_target,
            }
        }
        if !is_migrating || missing.is_empty() {
            return Ok(());
        }
        // An interrupted hand-over may have displaced the store.
        let store = [files::sibling(&target, DISPLACED), target].into_iter().rfind(|path| is_seawall(path));
        let present = store.map(|path| groups(&path)).transpose().map_err(Error::of_target("inspect"))?;
        let present = present.unwrap_or_default();
        match missing.into_iter().find(|(group, _)| !present.contains(group)) {
            Some((_, path)) => Err(Error::SourceMissing { path: path.clone() }),
            None => Ok(()),
        }
    }

    fn start(mut self, may_extend: bool) -> Result<Option<Self>> {
        match Content::of(&self.source)? {
            Content::Store => {}
            Content::Marker(found) if found == self.retired_marker() => return self.resume().map(|()| None),
            Content::Marker(found) => return Err(Error::path(&self.source, format!("it is {found}"))),
            Content::Missing | Content::Empty => {
                return Err(Error::SourceMissing { path: self.source().to_owned() });
            }
        }
        self.check_source()?;
        if Content::of(&self.target)? == Content::Marker(self.reserved_marker()) && self.has_displaced()? {
            exchange(&self.target, &self.displaced)?;
        }
        if may_extend && is_seawall(&self.target) {
            self.target_locks = Some(Lock::store(&self.target)?);
        }
        self.check_target()?;
        // A kill may have left either name in place but not durable, by interrupting an earlier hand-over to it.
        files::sync_parent(&self.source)?;
        files::sync_parent(&self.target)?;
        self.owns_staging = true;
        files::remove_tree(&self.staging)?;
        files::remove_tree(&self.displaced)?;
        // Find out now, and not after the source is retired.
        exchange::check_supported(&self.source)?;
        exchange::check_supported(&self.target)?;
        let marks = Staging::new(self.source(), self.staging(), self.extends_target());
        self.marks = Some(marks.map_err(Error::of_target("prepare"))?);
        Ok(Some(self))
    }

    pub(crate) fn extends_target(&self) -> bool {
        self.target_locks.is_some()
    }

    /// Replaces the new, empty store at the staging path by a copy of the target, if both belong to the same node.
    pub(crate) fn stage_target(&self) -> Result<()> {
        let (cluster, node) = owner(&self.target).map_err(Error::of_target("inspect"))?;
        if owner(&self.staging).ok() != Some((cluster, node)) {
            let found = format!(
                "a seawall store of cluster {cluster}, node {node} at {}",
                simplified(&self.target).display()
            );
            return Err(Error::TargetNotEmpty { found });
        }
        files::remove_tree(&self.staging)?;
        files::copy_tree(&self.target, &self.staging).map_err(Error::of_target("copy"))
    }

    fn has_displaced(&self) -> Result<bool> {
        Ok(Content::of(&self.displaced)? == Content::Store)
    }

    /// The source path, with symbolic links resolved.
    #[must_use]
    pub fn source(&self) -> &Path {
        // Many stores cannot open the form of a path that Windows calls verbatim.
        simplified(&self.source)
    }

    /// Where to create the copy, as a directory or as a file. Nothing is there yet.
    #[must_use]
    pub fn staging(&self) -> &Path {
        simplified(&self.staging)
    }

    /// Retires the source and moves the copy to the target path. Durable on return.
    ///
    /// Close the copy first. Keep the source open until this returns, so that its lock keeps the old program out.
    /// On Windows, close the source too: a directory with an open file cannot be renamed, which keeps the old program out.
    ///
    /// # Errors
    /// [`Error::InUse`] if the copy is still open, [`Error::TargetNotEmpty`] if something took the target path meanwhile,
    /// [`Error::Path`] or [`Error::Io`]. Call [`Handover::begin`] again to continue.
    pub fn commit(self) -> Result<()> {
        self.commit_and_close(())
    }

    /// Like [`Handover::commit`], and closes the source as late as the system allows.
    pub(crate) fn commit_and_close<S>(mut self, open_source: S) -> Result<()> {
        if let Some((source, copy)) = only_store(self.source()).zip(only_store(self.staging())) {
            Staging::inherit_cut(&source, &copy).map_err(Error::of_target("record a cut write in"))?;
            if !splits_a_mirror(&copy) {
                seawall::replica::supervised::inherit(&source, &copy)
                    .map_err(Error::of_target("record the peers in"))?;
            }
        }
        self.reserve()?;
        if cfg!(windows) {
            drop(open_source);
            check_unlocked(&self.source)?;
        }
        self.retire()?;
        self.publish()
    }

    fn lock(source: &Path, target: &Path) -> Result<Self> {
        exchange::lock_and_finish_interrupted(source)?;
        exchange::lock_and_finish_interrupted(target)?;
        let source = files::resolve(source)?;
        let target = files::resolve(target)?;
        let staging = files::sibling(&target, STAGING);
        let retired = files::sibling(&source, RETIRED);
        let displaced = files::sibling(&target, DISPLACED);
        for (one, other) in
            [(&source, &target), (&source, &staging), (&source, &displaced), (&retired, &target)]
        {
            if one.starts_with(other) || other.starts_with(one) {
                return Err(Error::path(
                    one,
                    format!("it overlaps {}; choose another target", simplified(other).display()),
                ));
            }
        }
        let mut parents = vec![files::parent(&source), files::parent(&target)];
        parents.dedup();
        let _locks = parents.into_iter().map(Lock::directory).collect::<Result<_>>()?;
        // Another migration may have been killed since the first look.
        exchange::finish_interrupted(&source)?;
        exchange::finish_interrupted(&target)?;
        Ok(Self {
            source,
            target,
            marks: None,
            staging,
            retired,
            displaced,
            target_locks: None,
            owns_staging: false,
            _locks,
        })
    }

    fn retired_marker(&self) -> Marker {
        Marker::new(Role::Retired, &self.source, &self.target)
    }

    fn reserved_marker(&self) -> Marker {
        Marker::new(Role::Reserved, &self.target, &self.source)
    }

    fn check_source(&self) -> Result<()> {
        if self.source.extension().is_some_and(|extension| extension == RETIRED)
            && matches!(Content::of(&self.source.with_extension(""))?, Content::Marker(_))
        {
            let why = "it is a retired store, and may lack votes and entries; migrate from the current one";
            return Err(Error::path(&self.source, why));
        }
        if !matches!(Content::of(&self.retired)?, Content::Missing | Content::Marker(_)) {
            let why =
                "the source is retired to this path; delete or move what an earlier migration left there";
            return Err(Error::path(&self.retired, why));
        }
        if splits_a_mirror(&self.source) {
            let why = "it holds one member of a mirror, and the node could still start on the other; close the store \
                       while both are in sync, and remove the other member and this one's MIRROR file";
            return Err(Error::path(&self.source, why));
        }
        files::check_not_mount_point(&self.source)?;
        check_unlocked(&self.source)
    }

    fn check_target(&self) -> Result<()> {
        files::check_not_mount_point(&self.target)?;
        let switching_back = Marker::new(Role::Retired, &self.target, &self.source);
        let found = match Content::of(&self.target)? {
            Content::Missing | Content::Empty => return self.check_target_not_lost(),
            Content::Marker(found) if found == self.reserved_marker() || found == switching_back => {
                return Ok(());
            }
            Content::Marker(found) => {
                format!("a marker at {}, which is {found}", simplified(&self.target).display())
            }
            Content::Store if self.extends_target() => return Ok(()),
            Content::Store => format!("data at {}", simplified(&self.target).display()),
        };
        Err(Error::TargetNotEmpty { found })
    }

    /// Fails if a source next to this one has moved to the target, which is now missing. A new target would lack that
    /// source's votes and entries.
    fn check_target_not_lost(&self) -> Result<()> {
        let siblings =
            self.source.parent().and_then(|parent| parent.read_dir().ok()).into_iter().flatten().flatten();
        let has_moved = |path: &PathBuf| {
            // A marker that waits under a temporary name has no retired store next to it.
            files::sibling(path, RETIRED).exists()
                && Content::of(path).is_ok_and(|found| {
                    found == Content::Marker(Marker::new(Role::Retired, path, &self.target))
                })
        };
        let Some(moved) = siblings.map(|entry| entry.path()).find(has_moved) else { return Ok(()) };
        let next = "restore it, or remove the remaining sources and start the node as a replacement";
        Err(Error::path(
            &self.target,
            format!("{} was migrated to it, but the store is missing; {next}", simplified(&moved).display()),
        ))
    }

    /// Step 2. It also creates the source's marker, so that the remaining steps need no free space.
    fn reserve(&mut self) -> Result<()> {
        self.marks = None;
        if Content::of(&self.staging)? != Content::Store {
            return Err(Error::path(&self.staging, "no store was created there"));
        }
        check_unlocked(&self.staging)?;
        files::sync_tree(&self.staging)?;
        self.check_target()?;
        self.retired_marker().place(&self.retired, &self.source)?;
        if !self.extends_target() {
            return self.reserved_marker().place(&self.target, &self.staging);
        }
        self.reserved_marker().place(&self.displaced, &self.staging)?;
        if cfg!(windows) {
            // The open files would block the rename, as those of a node would.
            self.target_locks = Some(Vec::new());
        }
        exchange(&self.target, &self.displaced)?;
        files::sync_parent(&self.target)
    }

    /// Step 3, the commit point.
    fn retire(&mut self) -> Result<()> {
        self.owns_staging = false;
        exchange(&self.source, &self.retired)?;
        files::sync_parent(&self.source)
    }

    /// Step 4.
    fn publish(&self) -> Result<()> {
        exchange(&self.target, &self.staging)?;
        self.finish()
    }

    /// Makes step 4 durable, and removes what steps 2 and 4 moved away from the target path.
    fn finish(&self) -> Result<()> {
        files::sync_parent(&self.target)?;
        files::remove_tree(&self.displaced)?;
        if Content::of(&self.staging)? == Content::Store { Ok(()) } else { marker::remove(&self.staging) }
    }

    /// Continues after step 3. A killed process may not have synced its last step.
    fn resume(&self) -> Result<()> {
        files::sync_parent(&self.source)?;
        let found = match Content::of(&self.target)? {
            Content::Store => return self.finish(),
            // This source has moved, and the call for a later one finishes its own hand-over.
            Content::Marker(found) if found != self.reserved_marker() && self.has_displaced()? => return Ok(()),
            Content::Marker(found) if found != self.reserved_marker() => format!("it is {found}"),
            Content::Marker(_) if Content::of(&self.staging)? == Content::Store => return self.publish(),
            _ => "the source was migrated to it, but the store is missing; restore it, or start the node as a replacement, \
                  for which the application sets `Migration::allow_no_store`"
                .into(),
        };
        Err(Error::path(&self.target, found))
    }
}

/// Resolves the path of a source or target, so that what it holds can be trusted.
fn locate(path: &Path) -> Result<PathBuf> {
    exchange::lock_and_finish_interrupted(path)?;
    files::resolve_if_present(path)
}

impl Drop for Handover {
    fn drop(&mut self) {
        if self.owns_staging {
            // This frees the space of a copy that filled the disk. If it fails, the next `begin` reports why.
            drop(files::remove_tree(&self.staging));
        }
    }
}
