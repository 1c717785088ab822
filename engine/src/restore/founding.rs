//! [`Founding`]: makes the first store of a new cluster from one store of an old one.
//!
//! It is a salvage into a new cluster, with three additions before the store gets its name: an adapter replaces the
//! membership, every entry is committed, and each Raft group gets a new history id.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use seawall_format::types::{GroupId, Index, LogId};

use super::salvage::Salvage;
use crate::backup::Backup;
use crate::engine::Engine;
use crate::metadata::audit_log::{Act, Event};
use crate::replica::history::History;
use crate::types::error::{Error, Result};
use crate::types::salvage_report::{SalvageReport, SalvagedGroup};
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;

/// The source of a new cluster, for when the old one has lost its quorum for good. Pass it to an adapter's `found`.
///
/// The new cluster has everything that the source can read, including entries that were never committed. It lacks what the
/// old cluster acknowledged without this node, so [compare](Founding::compare) all stores that are left. The source is never
/// changed, and stays locked until this value is dropped.
#[derive(Debug)]
pub struct Founding<V: Vfs = OsVfs>(Salvage<V>);

/// The result of [`Founding::compare`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Comparison {
    /// The position of the most advanced candidate in the list.
    pub best: usize,
    /// The entries that the best candidate does not keep, and that may have been acknowledged: some candidate knows them to be
    /// committed, or has them in a log that is ahead, even if that log is damaged.
    pub lost: BTreeMap<GroupId, RangeInclusive<Index>>,
}

impl Founding<OsVfs> {
    /// Takes the stopped store, checkpoint, salvaged store or mirror member in `dir`. `cluster` is the id of the new cluster,
    /// and must differ from the old one.
    ///
    /// # Errors
    /// As [`Salvage::of`].
    pub fn of(dir: impl AsRef<Path>, cluster: u64) -> Result<Self> {
        Self::of_vfs(OsVfs::at(dir), cluster)
    }

    /// Like [`Founding::of`], for a backup, such as a restore point of an archive.
    pub fn of_backup(backup: &Backup, cluster: u64) -> Result<Founding<impl Vfs + use<>>> {
        Founding::of_vfs(backup.files.clone(), cluster)
    }

    /// Chooses among the [dry runs](Founding::dry_run) of several candidates. As in an election, the log whose last entry has
    /// the highest term and then the highest index is ahead. The best candidate is ahead in the most groups.
    ///
    /// # Errors
    /// [`Error::InvalidOption`] if there is no candidate, or they belong to different clusters or histories.
    pub fn compare(candidates: &[SalvageReport]) -> Result<Comparison> {
        if candidates
            .first()
            .is_none_or(|first| candidates.iter().any(|it| it.source.cluster != first.source.cluster))
        {
            return Err(Error::InvalidOption {
                option: "candidates",
                why: "must be one or more stores of one cluster",
            });
        }
        let rank = |log: &SalvagedGroup| (log.last.term, log.last.index);
        let (mut furthest, mut histories) = (BTreeMap::new(), BTreeMap::new());
        for log in candidates.iter().flat_map(SalvageReport::founded_logs) {
            let last = furthest.entry(log.group).or_insert(rank(&log));
            if log.history.is_some_and(|id| *histories.entry(log.group).or_insert(id) != id) {
                let why =
                    "come from different foundings, or one has diverged; choose among those of one history";
                return Err(Error::InvalidOption { option: "candidates", why });
            }
            *last = rank(&log).max(*last);
        }
        let score = |report: &SalvageReport| {
            (
                report.founded_logs().filter(|log| rank(log) == furthest[&log.group]).count(),
                !report.has_loss(),
            )
        };
        let best = (0..candidates.len()).rev().max_by_key(|at| score(&candidates[*at])).unwrap_or(0);
        Ok(Comparison { best, lost: losses(&candidates[best], candidates) })
    }
}

fn losses(best: &SalvageReport, candidates: &[SalvageReport]) -> BTreeMap<GroupId, RangeInclusive<Index>> {
    let rank = |id: LogId| (id.term, id.index);
    let kept: BTreeMap<_, _> = best.founded_logs().map(|log| (log.group, log)).collect();
    let mut lost = BTreeMap::new();
    for other in candidates.iter().flat_map(SalvageReport::founded_logs) {
        let own = kept.get(&other.group);
        let last = own.map(|own| own.last).unwrap_or_default();
        let end = std::cmp::max_by_key(other.last, other.source_last, |id| rank(*id));
        // A later leader may have replaced the entries that are not known to be committed.
        let is_superseded = |own: &&SalvagedGroup| end.term > last.term.max(own.source_last.term);
        let from = own.filter(is_superseded).map_or(last.index, |own| own.commit.min(last.index)).next();
        // The stored commit index lags behind the acknowledgements.
        let to = if rank(end) > rank(last) { end.index.max(other.commit) } else { other.commit };
        if from <= to {
            let range = lost.entry(other.group).or_insert(from..=to);
            *range = from.min(*range.start())..=to.max(*range.end());
        }
    }
    lost
}

impl<V: Vfs> Founding<V> {
    /// Like [`Founding::of`], on any file system.
    pub fn of_vfs(vfs: V, cluster: u64) -> Result<Self> {
        Ok(Self(Salvage::of_vfs(vfs)?.for_founding(cluster, snapshot_group)))
    }

    /// Allows a source that is damaged so that the new store lacks some of its data. The audit log records the loss.
    #[must_use]
    pub fn accept_loss(self) -> Self {
        Self(self.0.accept_loss())
    }

    /// Reads and verifies all that would be kept, and writes nothing.
    pub fn dry_run(&self) -> Result<SalvageReport> {
        self.0.dry_run(&|_, _| ())
    }

    /// For adapters: writes the store of `node` into a missing or empty directory. Durable on return.
    ///
    /// `set_members` is called for each Raft group, when its log is complete and none of it is committed. It must append the new
    /// membership under a new term. It must not replace a snapshot, or keep a handle of the engine.
    ///
    /// # Errors
    /// As [`Salvage::write_to`]. After a crash, the directory is unchanged or complete, or opening it fails with
    /// [`Error::CreationIncomplete`].
    pub fn write_in<T: Vfs>(
        &self,
        vfs: &T,
        node: u64,
        mut set_members: impl FnMut(&Arc<Engine<T>>, GroupId) -> Result<()>,
    ) -> Result<SalvageReport> {
        self.0.write_with(vfs, Some(node), &|_, _| (), |loader, report| {
            let (engine, old) = (loader.engine()?, report.source);
            if report.groups.iter().all(|group| group.last.index == Index(0)) {
                let why = "has no entry or snapshot that can be kept; choose another store or a backup";
                return Err(Error::InvalidOption { option: "source", why });
            }
            let history = History::id_of(engine.identity());
            for SalvagedGroup { group, .. } in report.logs() {
                set_members(engine, *group)?;
                let last = engine.group(*group)?.last.index;
                loader.commit(*group, last)?;
                History::store(engine, *group, &[history, last.0])?;
            }
            let new = engine.identity().cluster;
            let text = format!(
                "founded cluster {new}, history {history:016x}, from node {} of cluster {}",
                old.node, old.cluster
            );
            loader.audit(Event::new(Act::Created, text, 0..0))
        })
    }
}

impl SalvageReport {
    /// The logs as a founding leaves them: a snapshot that is ahead of its log replaces it.
    fn founded_logs(&self) -> impl Iterator<Item = SalvagedGroup> {
        self.logs().cloned().map(|mut log| {
            let at = self.groups.binary_search_by_key(&snapshot_group(log.group), |it| it.group);
            let Some(snapshots) = at.ok().map(|at| &self.groups[at]) else { return log };
            let in_log = |index: Index| Index(index.0.saturating_sub(1));
            let covered = LogId { index: in_log(snapshots.last.index), ..snapshots.last };
            if covered.index > log.last.index || covered.term > log.last.term {
                log.last = covered;
            }
            log.commit = log.commit.max(in_log(snapshots.commit));
            log
        })
    }

    /// The groups that hold a Raft log, without those in which the openraft adapter keeps snapshots.
    pub fn logs(&self) -> impl Iterator<Item = &SalvagedGroup> {
        let exists = |id| self.groups.binary_search_by_key(&id, |it| it.group).is_ok();
        let log_of = |id: GroupId| GroupId(id.0 & !snapshot_group(GroupId(0)).0);
        self.groups.iter().filter(move |it| log_of(it.group) == it.group || !exists(log_of(it.group)))
    }
}

/// The group in which the openraft adapter keeps the snapshots of a log. It stores each under an index that is one higher than
/// that of its last entry.
fn snapshot_group(log: GroupId) -> GroupId {
    GroupId(log.0 | 1 << 63)
}
