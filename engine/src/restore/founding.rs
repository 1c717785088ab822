//! [`RawFounding`]: makes the first store of a new cluster from the stores that are left of an old one.
//!
//! `survey` reads what each source has. For each Raft group, `agreement` decides which of those entries belong to the most
//! advanced log, `plan` chooses a snapshot and an intact copy of each later entry, and `records` chooses what is not replicated.
//! `copy` writes that. Before the store gets its name, an adapter replaces the membership, every entry is committed, and each
//! Raft group gets a new history id.

mod agreement;
pub(crate) mod compare;
mod copy;
mod plan;
mod records;
mod report;
mod survey;

use std::sync::Arc;

use seawall_format::types::{GroupId, Index};

use super::salvage::{RawSalvage, audit};
use crate::engine::RawEngine;
use crate::engine::directory::check_unused;
use crate::metadata::audit_log::{Act, Event};
use crate::replica::history::History;
use crate::types::error::{Error, Result};
use crate::types::salvage_report::{SalvageReport, SalvagedGroup};
use crate::vfs::DynVfs;
use plan::Plan;
use survey::Survivor;

/// Appends a group's new membership.
type SetMembers<'a> = Box<dyn FnMut(&Arc<RawEngine>, GroupId) -> Result<()> + 'a>;

/// The implementation of [`Founding`](crate::Founding), which documents its methods.
pub(crate) struct RawFounding(Vec<Survivor>);

impl RawFounding {
    pub(crate) fn of(vfs: DynVfs, cluster: u64) -> Result<Self> {
        let source = Survivor::new(RawSalvage::of(vfs)?.new_cluster(cluster));
        Ok(Self(vec![source]))
    }

    pub(crate) fn and(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }

    pub(crate) fn accept_loss(mut self) -> Self {
        self.0.iter_mut().for_each(|source| source.salvage.accepts_loss = true);
        self
    }

    pub(crate) fn dry_run(&self) -> Result<SalvageReport> {
        Ok(report::of(&self.0, &self.plans()?))
    }

    fn plans(&self) -> Result<Vec<Plan>> {
        let first = &self.0[0];
        for source in &self.0 {
            source.salvage.check_cluster()?;
            if source.identity().cluster != first.identity().cluster {
                return Err(invalid_sources("belong to different clusters; use only those of one cluster"));
            }
            if source.salvage.new_cluster != first.salvage.new_cluster {
                return Err(invalid_sources("have different ids for the new cluster; give all the same"));
            }
        }
        plan::all(&self.0)
    }

    pub(crate) fn write_in(
        &self,
        vfs: &DynVfs,
        node: u64,
        mut set_members: SetMembers<'_>,
    ) -> Result<SalvageReport> {
        self.0.iter().try_for_each(|source| source.salvage.check_target(vfs))?;
        let plans = self.plans()?;
        let report = report::of(&self.0, &plans);
        let check_loss = || {
            if report.has_loss() && !self.0.iter().all(|source| source.salvage.accepts_loss) {
                return Err(Error::LossNotAccepted { report: Box::new(report.clone()) });
            }
            Ok(())
        };
        // The creation refuses a directory that is not empty, and that error comes first.
        if matches!(check_unused(vfs), Ok(_) | Err(Error::Io { .. })) {
            check_loss()?;
        }
        let store = copy::new_store(&self.0, node);
        store.write(vfs, |loader| {
            check_loss()?;
            if report.groups.iter().all(|group| group.last.index == Index(0)) {
                let why = "has no entry or snapshot that can be kept; choose another store or a backup";
                return Err(Error::InvalidOption { option: "source", why });
            }
            copy::load(loader, &store, &self.0, &plans)?;
            audit(loader, &report)?;
            let engine = loader.engine()?;
            let history = History::id_of(engine.identity());
            for SalvagedGroup { group, .. } in report.logs() {
                set_members(engine, *group)?;
                let last = engine.group(*group)?.last.index;
                loader.commit(*group, last)?;
                History::store(engine, *group, &[history, last.0])?;
            }
            // It holds a handle of the engine, which could not be closed otherwise.
            drop(set_members);
            let new = engine.identity().cluster;
            let nodes: Vec<_> = self.0.iter().map(|it| it.identity().node.to_string()).collect();
            let text = format!(
                "founded cluster {new}, history {history:016x}, from node {} of cluster {}",
                nodes.join(", "),
                report.source.cluster
            );
            loader.audit(Event::new(Act::Created, text, 0..0)).map(|()| Vec::new())
        })?;
        Ok(report)
    }
}

impl std::fmt::Debug for RawFounding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Founding").field(&self.0).finish()
    }
}

fn invalid_sources(why: &'static str) -> Error {
    Error::InvalidOption { option: "sources", why }
}

impl SalvageReport {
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
