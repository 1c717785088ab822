//! [`RawSalvage`]: makes a new store from what is left of a damaged one.
//!
//! `source` locks and identifies the store, `replay` rebuilds its state across any gaps, `prefix` decides how much of each log
//! can be trusted, and `copy` verifies that data while it writes it. Invariants:
//!
//! - The source is only read.
//! - The target cannot be opened until it is complete and durable, and its audit log records the loss.
//! - The target is a replacement or belongs to another cluster, so it cannot vote as if it had lost nothing.

mod copy;
pub(super) mod prefix;
pub(super) mod replay;
pub(super) mod source;
mod unlisted;

use std::path::Path;

use seawall_format::types::GroupId;

use crate::backup::target;
use crate::engine::directory::check_unused;
use crate::metadata::audit_log::{Act, Event};
use crate::metadata::identity::Feature;
use crate::restore::loader::{Loader, NewStore, options_like};
use crate::restore::omitted::{self, Omitted, SALVAGE_LOST, UNCOMMITTED};
use crate::types::error::{Error, Result};
use crate::types::options::CreateOptions;
use crate::types::report::Lost;
use crate::types::salvage_report::SalvageReport;
use crate::vfs::DynVfs;
use replay::Remains;
use source::Source;

/// The implementation of [`Salvage`](crate::Salvage), which documents its methods.
pub(crate) struct RawSalvage {
    pub(super) source: Source,
    pub(super) remains: Remains,
    pub(super) new_cluster: Option<u64>,
    pub(super) accepts_loss: bool,
}

impl RawSalvage {
    pub(crate) fn of(vfs: DynVfs) -> Result<Self> {
        let (source, facts) = Source::open(vfs)?;
        let reached = facts.audit_log_reached();
        let mut remains = Remains::of(&source, facts)?;
        if source.is_replacement {
            let omitted = Omitted::read(&source.vfs, &source.shape.identity, reached, &remains.groups);
            remains.lost.extend(omitted.into_losses());
        }
        Ok(Self { source, remains, new_cluster: None, accepts_loss: false })
    }

    pub(crate) fn new_cluster(self, cluster: u64) -> Self {
        Self { new_cluster: Some(cluster), ..self }
    }

    pub(crate) fn accept_loss(self) -> Self {
        Self { accepts_loss: true, ..self }
    }

    pub(crate) fn dry_run(&self, progress: &dyn Fn(u64, u64)) -> Result<SalvageReport> {
        self.check_cluster()?;
        self.copy(None, progress)
    }

    pub(crate) fn write_to(&self, dir: &Path, progress: &dyn Fn(u64, u64)) -> Result<SalvageReport> {
        crate::engine::create::refuse_network(dir)?;
        self.write_in(&DynVfs::at(dir), progress)
    }

    pub(crate) fn write_in(&self, vfs: &DynVfs, progress: &dyn Fn(u64, u64)) -> Result<SalvageReport> {
        self.check_cluster()?;
        self.check_target(vfs)?;
        // A directory that is not empty is refused below, without reading the source first.
        let is_empty = matches!(check_unused(vfs), Ok(_) | Err(Error::Io { .. }));
        if !self.accepts_loss && is_empty {
            self.check_loss(self.dry_run(progress)?)?;
        }
        let mut written = None;
        self.new_store().write(vfs, |loader| {
            let report = written.insert(self.check_loss(self.copy(Some(loader), progress)?)?);
            audit(loader, report).map(|()| Vec::new())
        })?;
        Ok(written.expect("the store was loaded"))
    }

    pub(super) fn check_target(&self, vfs: &DynVfs) -> Result<()> {
        target::refuse_within(vfs, &self.source.vfs)?;
        target::refuse_inside(vfs, &self.source.shape.identity)
    }

    pub(super) fn check_cluster(&self) -> Result<()> {
        if self.new_cluster == Some(self.source.shape.identity.cluster) {
            let why = "must differ from the source's cluster id, in which the new store must not vote";
            return Err(Error::InvalidOption { option: "new_cluster", why });
        }
        Ok(())
    }

    fn check_loss(&self, report: SalvageReport) -> Result<SalvageReport> {
        if report.has_loss() && !self.accepts_loss {
            return Err(Error::LossNotAccepted { report: Box::new(report) });
        }
        Ok(report)
    }

    pub(super) fn new_store(&self) -> NewStore {
        let Source { shape, dictionary, .. } = &self.source;
        let mut options = CreateOptions { replacement: self.new_cluster.is_none(), ..options_like(shape) };
        options.cluster = self.new_cluster.unwrap_or(options.cluster);
        if self.source.is_identity_lost {
            // The segments may not have grown to their full size yet.
            let usual = CreateOptions::new(0, 0);
            options.segment_bytes = options.segment_bytes.max(usual.segment_bytes);
            options.first_segment_bytes = usual.first_segment_bytes;
        }
        let has_records = self.remains.groups.values().any(|group| group.records.weight() > 0);
        let mut features = self.source.features;
        if has_records {
            features |= Feature::ApplicationRecords.bit();
        }
        NewStore { options, old_id: shape.identity.store, features, dictionary: dictionary.clone() }
    }
}

impl std::fmt::Debug for RawSalvage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Salvage").field("source", &self.source.shape.identity).finish_non_exhaustive()
    }
}

/// Records the salvage and its losses, as kinds of event that every release can read.
pub(super) fn audit(loader: &Loader<'_>, report: &SalvageReport) -> Result<()> {
    let of_groups = report.groups.iter().filter_map(|group| {
        let (from, to) = group.lost.clone()?.into_inner();
        let committed = match &group.lost_committed {
            Some(range) => format!("committed up to {}", range.end()),
            None => UNCOMMITTED.into(),
        };
        Some((Some(group.group), format!("entries {from} to {to} of group {}, {committed}", group.group)))
    });
    let unconfirmed = report.groups.iter().filter_map(|group| {
        let (from, to) = group.unconfirmed.clone()?.into_inner();
        Some((
            Some(group.group),
            format!("records that may have truncated entries {from} to {to} of group {}", group.group),
        ))
    });
    // Lost state may cost every group its vote and its records, so those must not displace the entries.
    let (of_state, others): (Vec<_>, Vec<_>) =
        report.lost.iter().partition(|lost| matches!(lost, Lost::Vote { .. } | Lost::GroupEvent { .. }));
    let describe = |lost: &&Lost| (lost.group(), lost.to_string());
    let losses =
        others.iter().map(describe).chain(of_groups).chain(unconfirmed).chain(of_state.iter().map(describe));
    let (store, cluster) = (u128::from_be_bytes(report.source.store), report.source.cluster);
    let outcome = match losses.clone().count() {
        0 if report.caveat.is_some() => "with a warning, but no known loss".into(),
        0 => "without loss".into(),
        count => format!("losses accepted: {count}"),
    };
    let text = format!("salvaged from store {store:032x} of cluster {cluster}; {outcome}");
    loader.audit(Event::new(Act::Created, text, 0..0))?;
    let events = losses.map(|(group, what)| {
        let event = Event::new(Act::Cut, format!("{SALVAGE_LOST}{what}"), 0..0);
        Event { group: group.unwrap_or(GroupId(0)), ..event }
    });
    omitted::audit(loader, events, false)
}
