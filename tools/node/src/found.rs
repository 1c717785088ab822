//! The `found` command: compares the stores that are left of a cluster, and founds a new cluster from the best.

use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use seawall_openraft::seawall::{Comparison, Founding, SalvageReport};

use crate::Log;
use crate::settings::{nodes, parse_id, parse_member};

/// The settings of a founding.
#[derive(Clone, Debug, clap::Args)]
pub struct FoundSettings {
    /// The stopped stores, checkpoints or salvaged stores to choose from, as DIR,... The most advanced one is used
    #[arg(long, required = true, value_delimiter = ',')]
    from: Vec<PathBuf>,
    /// Only compare them, and say what may be lost
    #[arg(long)]
    dry_run: bool,
    /// The id of the new cluster, which must differ from the old one
    #[arg(long, required_unless_present = "dry_run")]
    cluster: Option<u64>,
    /// The id of the node that gets the data, in hexadecimal
    #[arg(long, required_unless_present = "dry_run", value_parser = parse_id)]
    id: Option<u64>,
    /// That node's new directory, which must be missing or empty
    #[arg(long, required_unless_present = "dry_run")]
    dir: Option<PathBuf>,
    /// All members of the new cluster, as ID=HOST:PORT,...
    #[arg(long, required_unless_present = "dry_run", value_delimiter = ',', value_parser = parse_member)]
    members: Vec<(u64, String)>,
    /// Go on although damage has cost some data
    #[arg(long)]
    accept_loss: bool,
}

/// Founds a new cluster, or only reports what it would keep. No source is changed.
///
/// # Errors
/// If a source cannot be read, data would be lost without `--accept-loss`, or the new store cannot be written.
pub fn found(settings: &FoundSettings) -> anyhow::Result<()> {
    let open = |dir: &PathBuf| {
        let founding = Founding::of(dir, settings.cluster.unwrap_or(u64::MAX))?;
        founding.dry_run().map(|report| (founding, report))
    };
    let advice = |dir: &PathBuf| {
        format!("cannot use {}; check --cluster, stop its node, or leave it out of --from", dir.display())
    };
    let opened = settings.from.iter().map(|dir| open(dir).with_context(|| advice(dir)));
    let (mut foundings, reports): (Vec<_>, Vec<_>) = opened.collect::<anyhow::Result<_>>()?;
    let comparison = Founding::compare(&reports).context("check --from")?;
    print_comparison(&settings.from, &reports, &comparison);
    let has_loss = reports[comparison.best].has_loss() || !comparison.lost.is_empty();
    let FoundSettings { cluster: Some(cluster), id: Some(id), dir: Some(dir), dry_run: false, .. } = settings
    else {
        let flags = if has_loss { " --accept-loss" } else { "" };
        println!(
            "nothing was written; to go on, replace --dry-run with --cluster, --id, --dir, --members{flags}"
        );
        return Ok(());
    };
    let members = nodes(&settings.members);
    ensure!(members.len() == settings.members.len(), "--members lists an id twice");
    if has_loss && !settings.accept_loss {
        bail!("nothing was written, because data would be lost; find a better copy, or pass --accept-loss");
    }
    let founding = foundings.swap_remove(comparison.best).accept_loss();
    Log::found(&founding, dir, id, &members)
        .with_context(|| format!("cannot found a cluster in {}", dir.display()))?;
    let listed: Vec<_> = members.iter().map(|(id, node)| format!("{id:x}={}", node.addr)).collect();
    let common = format!("--cluster {cluster} --members {}", listed.join(","));
    println!("founded cluster {cluster} in {}; keep the nodes of the old cluster stopped", dir.display());
    println!("start node {id:x} with:   --id {id:x} --dir {} {common}", dir.display());
    if members.len() > 1 {
        println!("start the others with: --id ID --dir EMPTY {common} --intent new-cluster --join");
    }
    Ok(())
}

/// The indexes are Raft's, as `etcdctl endpoint status` shows them. The store's are one higher.
fn print_comparison(dirs: &[PathBuf], reports: &[SalvageReport], comparison: &Comparison) {
    let raft = |index: u64| index.saturating_sub(1);
    println!("{:<18}{:<6}{:<12}{:<12}directory", "node", "term", "last entry", "committed");
    for (dir, report) in dirs.iter().zip(reports) {
        let (last, commit) = report.logs().next().map(|log| (log.last, log.commit)).unwrap_or_default();
        let (node, term, damage) =
            (report.source.node, last.term.0, if report.has_loss() { " (damaged)" } else { "" });
        println!(
            "{node:<18x}{term:<6}{:<12}{:<12}{}{damage}",
            raft(last.index.0),
            raft(commit.0),
            dir.display()
        );
    }
    let best = &reports[comparison.best];
    println!("most advanced: {}", dirs[comparison.best].display());
    best.lost.iter().for_each(|lost| println!("LOST: {lost}"));
    for (lost, cause) in best.logs().filter_map(|log| log.lost.clone().zip(log.cause)) {
        println!("LOST: its entries {} to {} ({cause})", raft(lost.start().0), raft(lost.end().0));
    }
    for lost in comparison.lost.values() {
        println!("LOST: entries {} to {}, which were committed", raft(lost.start().0), raft(lost.end().0));
    }
    best.caveat.inspect(|caveat| println!("warning: {caveat}"));
    println!(
        "may be lost: any later write that only the other nodes acknowledged, or that came after a backup"
    );
    println!("may take effect: writes up to its last entry whose clients got an error");
}
