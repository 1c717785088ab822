//! `seawall salvage`: makes a new store from what is left of a damaged one, which it never modifies.

use std::ffi::OsString;
use std::io::Write;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use crashcheck_console::escape::{path, shell, word};
use seawall::{Error, Index, LossCause, Salvage, SalvageReport, SalvagedGroup};
use serde::Serialize;

use super::backup::{self, Output, progress};
use crate::exit::{Exit, Failure};
use crate::print::{MAX_LINES, abridged, json};

/// The most losses that are listed below the table.
const OTHER_LOSSES: usize = 3;

/// Create a store from each group's snapshot and longest intact log in a damaged one (writes only the new store).
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The damaged store, a checkpoint, or one member of a mirror. It must not be running.
    source: PathBuf,
    /// Directory for the new store; must be empty or not exist.
    #[arg(required_unless_present = "dry_run")]
    target: Option<PathBuf>,
    /// Report what would be kept and lost, and write nothing. Exits with 1 if anything would be lost.
    #[arg(long)]
    dry_run: bool,
    /// For a node without a peer: create a writable store with this new cluster ID, which also keeps votes, application
    /// records and uncommitted entries [default: a replacement, which votes once it has caught up with its peers].
    #[arg(long, value_name = "ID")]
    new_cluster: Option<u64>,
    /// Write the store even if data is lost. The loss is recorded in its audit log.
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    output: Output,
}

#[derive(Serialize)]
struct View<'a> {
    written: bool,
    replacement: bool,
    loss: bool,
    #[serde(flatten)]
    report: &'a SalvageReport,
}

impl Args {
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let target = self.target.as_deref().filter(|_| !self.dry_run);
        let (report, written) = match self.salvage(target) {
            Ok(report) => (report, target),
            Err(Error::LossNotAccepted { report }) => (*report, None),
            Err(e) => return Err(self.failure(e)),
        };
        written.inspect(|target| super::owner::warn_if_locked_out(&self.source, target));
        let (replacement, loss) = (self.new_cluster.is_none(), report.has_loss());
        if self.output.json {
            json(out, &View { written: written.is_some(), replacement, loss, report: &report })?;
        } else {
            table(out, &report)?;
            self.conclusion(out, &report, written)?;
        }
        Ok(if loss && written.is_none() { Exit::Damage } else { Exit::Ok })
    }

    fn salvage(&self, target: Option<&Path>) -> seawall::Result<SalvageReport> {
        let busy = (!self.output.quiet).then(|| crashcheck_console::busy("reading the log"));
        let salvage = self.new_cluster.into_iter().fold(Salvage::of(&self.source)?, Salvage::new_cluster);
        drop(busy);
        let salvage = if self.accept_loss { salvage.accept_loss() } else { salvage };
        let progress = progress(self.output.quiet);
        target.map_or_else(|| salvage.dry_run(&progress), |target| salvage.write_to(target, &progress))
    }

    fn failure(&self, error: Error) -> Failure {
        let is_of_target = match &error {
            Error::NotEmpty { .. } | Error::InsideStore { .. } | Error::NoSpace { .. } => true,
            Error::Poisoned { .. } | Error::NotAcknowledged { .. } => true,
            // These can concern either directory.
            Error::CreationIncomplete | Error::Locked | Error::Io { .. } => Salvage::of(&self.source).is_ok(),
            _ => false,
        };
        let dir = self.target.as_ref().filter(|_| is_of_target && !self.dry_run).unwrap_or(&self.source);
        let (exit, next) = match error {
            Error::Damaged { .. } => (Exit::Damage, "restore a backup with `seawall restore`"),
            Error::NoSpace { .. } => (Exit::Io, "free some space, and run it again"),
            Error::Locked => (Exit::Refused, "stop the process that `lslocks` lists, and run it again"),
            _ => return backup::failure(dir, error),
        };
        Failure::new(exit, format!("{}: {error}", dir.display()), next)
    }

    /// Says what was written, and what to run next.
    fn conclusion(
        &self,
        out: &mut impl Write,
        report: &SalvageReport,
        written: Option<&Path>,
    ) -> std::io::Result<()> {
        let old = report.source.cluster;
        let kind = match self.new_cluster {
            Some(cluster) => {
                format!("a store of the new cluster {cluster}, which must never talk to cluster {old}")
            }
            None => "a replacement, which votes once it has caught up with its peers".into(),
        };
        if let Some(target) = written {
            writeln!(out, "wrote {}: {kind}", path(target))?;
            return writeln!(out, "next: seawall status {}", shell([target]));
        }
        writeln!(out, "nothing was written; this would be {kind}")?;
        let mut next: Vec<OsString> = vec![self.source.clone().into()];
        if self.new_cluster.is_none() {
            let drops = report.groups.iter().any(|group| group.cause == Some(LossCause::Uncommitted));
            let (more, other) =
                (if drops { ", keeping uncommitted entries" } else { "" }, old.wrapping_add(1));
            writeln!(
                out,
                "without a peer{more}: seawall salvage {} --new-cluster {other} --dry-run",
                shell(&next)
            )?;
        }
        next.push(self.target.clone().map_or("TARGET".into(), Into::into));
        next.extend(
            self.new_cluster.into_iter().flat_map(|id| ["--new-cluster".into(), id.to_string().into()]),
        );
        next.extend(report.has_loss().then(|| "--accept-loss".into()));
        writeln!(out, "next: seawall salvage {}", shell(next))
    }
}

/// Prints a row for each group, first those that lose the most important data, and then the other losses.
fn table(out: &mut impl Write, report: &SalvageReport) -> std::io::Result<()> {
    let is_tail_unknown = report.lost.iter().any(|lost| lost.group().is_none());
    let mut groups: Vec<_> = report.groups.iter().collect();
    if groups.len() > MAX_LINES {
        groups.sort_by_key(|group| (group.lost_committed.is_none(), group.lost.is_none()));
    }
    let header = ["group", "snapshot", "kept", "lost", "lost and committed", "cause"].map(String::from);
    let rows: Vec<_> =
        [header].into_iter().chain(groups.iter().map(|group| row(group, is_tail_unknown))).collect();
    let width =
        |column: usize| rows.iter().take(1 + MAX_LINES).map(|row| row[column].len()).max().unwrap_or(0);
    let line = |row: &[String; 6]| {
        let cells: Vec<_> =
            (0..row.len()).map(|column| format!("{:1$}", row[column], width(column))).collect();
        cells.join("  ").trim_end().to_owned()
    };
    abridged(out, 1 + MAX_LINES, rows.iter().map(line))?;
    let unconfirmed = report.groups.iter().filter_map(|SalvagedGroup { group, unconfirmed, .. }| {
        let (from, to) = unconfirmed.clone()?.into_inner();
        Some(format!(
            "UNCONFIRMED: lost records may have truncated the kept entries {from} to {to} of group {group}"
        ))
    });
    let lost = report.lost.iter().map(|lost| format!("LOST: {}", word(&lost.to_string())));
    abridged(out, OTHER_LOSSES, lost.chain(unconfirmed))?;
    if is_tail_unknown {
        writeln!(
            out,
            "?: any group may have voted, or changed its entries or application records, in those records"
        )?;
    }
    report.caveat.map_or(Ok(()), |caveat| writeln!(out, "warning: {caveat}"))
}

fn row(group: &SalvagedGroup, is_tail_unknown: bool) -> [String; 6] {
    let range = |range: &Option<RangeInclusive<Index>>, is_uncertain| match (range, is_uncertain) {
        (Some(range), _) => {
            format!("{}..={}{}", range.start(), range.end(), if is_uncertain { " ?" } else { "" })
        }
        (None, true) => "?".into(),
        (None, false) => "-".into(),
    };
    [
        group.group.to_string(),
        group.snapshot.map_or("-".into(), |index| index.to_string()),
        range(&group.kept, false),
        range(&group.lost, is_tail_unknown),
        range(&group.lost_committed, is_tail_unknown),
        group.cause.map(|cause| cause.to_string()).unwrap_or_default(),
    ]
}
