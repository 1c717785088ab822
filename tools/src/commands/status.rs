//! `seawall status`: prints a store's identity, its groups and any damage that recovery would report.

use std::io::Write;
use std::path::{Path, PathBuf};

use crashcheck_console::escape::word;
use seawall::{Feature, GroupStatus, Identity, RecoveryReport};
use serde::Serialize;

use super::open_read_only;
use crate::exit::{Exit, Failure, list_damage};
use crate::print::{GroupView, base16, json};

/// Show the store's identity, its groups and what recovery would report (read-only).
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The store's directory.
    dir: PathBuf,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct View<'a> {
    identity: Identity,
    replacement: bool,
    features: Vec<Feature>,
    groups: Vec<GroupView<'a>>,
    alarm: bool,
    report: &'a RecoveryReport,
}

impl Args {
    /// Exits with [`Exit::Damage`] if recovery would report damage.
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let (store, report) = open_read_only(&self.dir)?;
        let mut groups: Vec<(_, GroupStatus)> = Vec::new();
        for group in store.groups() {
            groups.push((group, store.group(group).map_err(|e| Failure::store(&self.dir, e))?));
        }
        let stale = store.stale_groups();
        let is_stale = |group| stale.binary_search(group).is_ok();
        let has_diverged =
            |group| store.record(group, "seawall/history").is_ok_and(|id| id == Some(vec![0; 8]));
        let view = View {
            identity: store.identity(),
            replacement: store.is_replacement(),
            features: store.features(),
            groups: groups
                .iter()
                .map(|(group, status)| GroupView::new(*group, status, is_stale(group), has_diverged(*group)))
                .collect(),
            alarm: report.is_alarm(),
            report: &report,
        };
        if self.json {
            json(out, &view)?;
        } else {
            view.text(out, &self.dir)?;
        }
        Ok(if view.alarm { Exit::Damage } else { Exit::Ok })
    }
}

impl View<'_> {
    fn text(&self, out: &mut impl Write, dir: &Path) -> Result<(), Failure> {
        let Identity { cluster, node, store } = &self.identity;
        let kind = if self.replacement { ", a replacement" } else { "" };
        writeln!(out, "store {}: cluster {cluster}, node {node}{kind}", base16(store))?;
        writeln!(
            out,
            "epoch {}, {}",
            self.report.epoch,
            if self.report.clean { "closed cleanly" } else { "not closed cleanly, or open now" }
        )?;
        let features: Vec<_> = self.features.iter().map(|feature| feature.name()).collect();
        writeln!(
            out,
            "format features: {}",
            if features.is_empty() { "none".into() } else { features.join(", ") }
        )?;
        if self.groups.is_empty() {
            writeln!(out, "no groups")?;
        }
        for group in &self.groups {
            writeln!(out, "{}", group.line())?;
        }
        if self.alarm {
            writeln!(out, "DAMAGED; recovery would report:\n{}", word(&self.report.to_string()))?;
            writeln!(out, "next: {}", list_damage(dir))?;
        }
        Ok(())
    }
}
