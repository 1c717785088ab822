//! The `found` command: founds a new cluster from the best of all the stores that are left of an old one.

mod old_members;
mod revisions;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use seawall_openraft::seawall::vfs::os::OsVfs;
use seawall_openraft::seawall::{Error, Founding, Identity, SalvageReport};
use tokio::runtime::{Builder, Runtime};

use crate::Log;
use crate::settings::{guard_of, is_address, nodes, parse_id, parse_member};

const AVOID_LOSS: &str = "Data would be lost. Add every other store and checkpoint of the cluster to --from. If the loss \
                          remains, pass --accept-loss";

/// The settings of a founding.
#[derive(Clone, Debug, clap::Args)]
pub struct FoundSettings {
    /// The stopped stores, checkpoints or salvaged stores of the old cluster, as DIR,... Each supplies what the others lack
    #[arg(long, required = true, value_delimiter = ',')]
    from: Vec<PathBuf>,
    /// Only compare them, and say what may be lost
    #[arg(long)]
    dry_run: bool,
    /// The id of the new cluster, which must differ from the old one, and should be higher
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
    /// The old cluster's secret, with which to ask a member that still runs whether it serves
    #[arg(long)]
    secret_file: Option<PathBuf>,
    /// Do not ask whether the old members still serve, for example to make a copy of a cluster for a test
    #[arg(long)]
    ignore_old_members: bool,
}

/// Founds a new cluster, or only reports what it would keep. No source is changed.
///
/// # Errors
/// If a source cannot be read, the old cluster still serves, data would be lost without `--accept-loss`, or the new store
/// cannot be written.
pub fn found(settings: &FoundSettings) -> anyhow::Result<()> {
    check_arguments(settings)?;
    // The caller may be on a runtime, which must not block.
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| run(settings, &Builder::new_current_thread().enable_all().build()?));
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Opens all sources, and prints what each has and what they lack together.
fn combine(settings: &FoundSettings) -> anyhow::Result<(Founding, SalvageReport)> {
    let opened = settings.from.iter().map(|dir| open(dir, settings.cluster.unwrap_or(u64::MAX)));
    let (foundings, reports): (Vec<_>, Vec<_>) = opened.collect::<anyhow::Result<_>>()?;
    print_candidates(&settings.from, &reports);
    let comparison = Founding::compare(&reports).context("check --from")?;
    println!("most advanced: {}", settings.from[comparison.best].display());
    let founding = foundings.into_iter().reduce(Founding::and).context("pass --from")?;
    let report = founding.dry_run().context("check --from")?;
    print_outcome(&report);
    ensure!(
        report.groups.iter().any(|it| it.last.index.0 > 0),
        "it has no data that can be kept: find another store or a backup"
    );
    Ok((founding, report))
}

fn run(settings: &FoundSettings, runtime: &Runtime) -> anyhow::Result<()> {
    let (founding, report) = combine(settings)?;
    if !settings.ignore_old_members {
        runtime.block_on(old_members::check(settings, report.source.cluster))?;
    }
    let has_loss = report.has_loss();
    let FoundSettings { cluster: Some(cluster), id: Some(id), dir: Some(dir), dry_run: false, .. } = settings
    else {
        println!(
            "nothing was written; to go on, replace --dry-run with --cluster, --id, --dir and --members"
        );
        if has_loss {
            println!("{AVOID_LOSS}");
        }
        return Ok(());
    };
    ensure!(!has_loss || settings.accept_loss, "nothing was written. {AVOID_LOSS}");
    let members = nodes(&settings.members);
    let open_log = |store: &_, group| runtime.block_on(revisions::open_and_skip(store, group, *id));
    Log::found_in(&founding.accept_loss(), &OsVfs::at(dir), id, &members, open_log).map_err(|e| {
        let advice = match e {
            Error::NoSpace { .. } => "; remove that directory, and allow twice the size of the source",
            _ => "",
        };
        anyhow::Error::new(e).context(format!("cannot found a cluster in {}{advice}", dir.display()))
    })?;
    // The guard of an earlier attempt would refuse the new store.
    drop(std::fs::remove_file(guard_of(dir)?));
    if *cluster < report.source.cluster {
        println!(
            "the cluster id is lower than the old one, so pass --cluster {cluster} at every start of every node"
        );
    }
    let listed: Vec<_> = members.iter().map(|(id, node)| format!("{id:x}={}", node.addr)).collect();
    let common = format!("--intent auto --members {}", listed.join(","));
    println!("founded cluster {cluster} in {}; keep the nodes of the old cluster stopped", dir.display());
    println!("first start node {id:x} with: --id {id:x} --dir {} {common}", dir.display());
    if members.len() > 1 {
        println!("then the others with: --id ID --dir EMPTY {common}");
    }
    Ok(())
}

fn check_arguments(FoundSettings { from, members, .. }: &FoundSettings) -> anyhow::Result<()> {
    for (at, (id, address)) in members.iter().enumerate() {
        ensure!(is_address(address), "{address} in --members is not of the form HOST:PORT");
        let is_repeated = members[..at].iter().any(|other| other.0 == *id || other.1 == *address);
        ensure!(!is_repeated, "--members has the id or the address of {id:x}={address} twice");
    }
    ensure!(from.iter().collect::<BTreeSet<_>>().len() == from.len(), "--from has a directory twice");
    Ok(())
}

fn open(dir: &Path, cluster: u64) -> anyhow::Result<(Founding, SalvageReport)> {
    let opened =
        Founding::of(dir, cluster).and_then(|founding| founding.dry_run().map(|report| (founding, report)));
    opened.map_err(|e| {
        let why = match e {
            Error::Locked => "it is locked: stop its node first".into(),
            Error::NotAStore { .. } => {
                "it is not a store: check the path. For an archive, run `seawall archive restore --checkpoint` first".into()
            }
            Error::InvalidOption { .. } => "--cluster must differ from its cluster id: choose one that was never used".into(),
            e => format!("{e}; or leave it out of --from"),
        };
        anyhow::anyhow!("cannot use {}: {why}", dir.display())
    })
}

fn print_candidates(dirs: &[PathBuf], reports: &[SalvageReport]) {
    println!("{:<9}{:<18}{:<6}{:<12}{:<12}directory", "cluster", "node", "term", "last entry", "committed");
    for (dir, report) in dirs.iter().zip(reports) {
        let (last, commit) = report.logs().next().map(|log| (log.last, log.commit)).unwrap_or_default();
        let (Identity { cluster, node, .. }, damage) =
            (report.source, if report.has_loss() { " (damaged)" } else { "" });
        println!(
            "{cluster:<8} {node:<18x}{:<6}{:<12}{:<12}{}{damage}",
            last.term.0,
            last.index.0,
            commit.0,
            dir.display()
        );
    }
}

fn print_outcome(report: &SalvageReport) {
    report.lost.iter().for_each(|lost| println!("LOST: {lost}"));
    for log in report.logs() {
        println!("kept: all up to entry {}", log.last.index);
        if let Some((lost, cause)) = log.lost.as_ref().zip(log.cause) {
            println!(
                "LOST: entries {} to {}, which may have been acknowledged ({cause})",
                lost.start(),
                lost.end()
            );
        }
        if let Some(kept) = &log.unconfirmed {
            println!("LOST: whatever may have replaced entries {} to {}", kept.start(), kept.end());
        }
    }
    report.caveat.inspect(|caveat| println!("warning: {caveat}"));
    println!(
        "may be lost: any later write that only the other nodes acknowledged, or that came after a backup"
    );
    println!("may take effect: writes up to the last entry whose clients got an error");
}
