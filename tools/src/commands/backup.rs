//! `seawall checkpoint` and `seawall restore`. Neither modifies its source directory.

use std::io::Write;
use std::path::{Path, PathBuf};

use crashcheck_console::escape::{path, word};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use seawall::backup::{Backup, Purpose};
use seawall::{Act, Error, Lost, Position, Salvage, Store};

use crate::exit::{Exit, Failure, repair_or_salvage};
use crate::print::{MAX_LINES, abridged};

/// Make a verified copy of a store, which may be running (writes only the copy).
#[derive(clap::Args)]
pub(crate) struct Checkpoint {
    /// The store's directory, or that of one member of a mirror.
    dir: PathBuf,
    /// Directory for the copy, outside the store; must be empty or not exist.
    to: PathBuf,
    #[command(flatten)]
    output: Output,
}

/// Create a node's store from a checkpoint or another copy (writes only the new store).
#[derive(clap::Args)]
pub(crate) struct Restore {
    /// The directory of the copy.
    from: PathBuf,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    output: Output,
}

#[derive(clap::Args)]
pub(super) struct Output {
    /// Do not show progress.
    #[arg(long)]
    pub quiet: bool,
    /// Print one JSON object instead of text.
    #[arg(long)]
    pub json: bool,
}

#[derive(clap::Args)]
pub(super) struct Target {
    /// Directory for the new store; must be empty or not exist.
    pub to: PathBuf,
    /// Restore the exact state, including votes, instead of creating a replacement. Meant for a single node: members
    /// of a cluster forget their later votes and acknowledged entries, and can diverge.
    #[arg(long)]
    keep_votes: bool,
    /// Exit with 0 even if the new store lacks entries or a snapshot. It is written in either case.
    #[arg(long)]
    accept_loss: bool,
}

impl Target {
    /// The exit code of a restore that was written.
    pub(super) fn exit(&self, has_loss: bool) -> Result<Exit, Failure> {
        if !has_loss || self.accept_loss {
            return Ok(Exit::Ok);
        }
        let what =
            format!("{}: it was written, but lacks data that had been acknowledged", self.to.display());
        Err(Failure::new(
            Exit::Damage,
            what,
            "use it as it is, or remove it; `--accept-loss` makes this exit with 0",
        ))
    }

    pub(super) fn purpose(&self) -> Purpose {
        if !self.keep_votes {
            return Purpose::Replacement;
        }
        drop(writeln!(
            std::io::stderr(),
            "warning: nodes that are restored with --keep-votes can diverge. Restore a member of a running cluster \
             without it. If a majority is lost, found a new cluster from one backup"
        ));
        Purpose::Original
    }
}

impl Checkpoint {
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        copy(out, &self.dir, &self.to, Purpose::Checkpoint, &self.output).map(|_| Exit::Ok)
    }
}

impl Restore {
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let has_loss = copy(out, &self.from, &self.target.to, self.target.purpose(), &self.output)?;
        self.target.exit(has_loss)
    }
}

/// Returns whether the copy lacks anything.
fn copy(
    out: &mut impl Write,
    from: &Path,
    to: &Path,
    purpose: Purpose,
    output: &Output,
) -> Result<bool, Failure> {
    let backup = source(from)?;
    let position = backup.write_to(to, purpose, &progress(output.quiet)).map_err(|e| {
        let is_of_source =
            matches!(e, Error::Corrupt { .. } | Error::Damaged { .. } | Error::Snapshot { .. });
        failure(if is_of_source { from } else { to }, e)
    })?;
    if purpose != Purpose::Checkpoint {
        super::owner::warn_if_locked_out(from, to);
    }
    if purpose == Purpose::Replacement {
        warn_of_uncommitted(from);
    }
    // A restored replacement has less to salvage than its source.
    written(out, to, position, purpose, &repair_or_salvage(from), output.json)
}

/// Warns if a replacement that is restored from this directory leaves out entries.
fn warn_of_uncommitted(from: &Path) {
    let dropped = match uncommitted(from) {
        Ok(0) => return,
        Ok(1) => "1 entry".to_owned(),
        Ok(entries) => format!("{entries} entries"),
        Err(_) => "an unknown number of entries".to_owned(),
    };
    drop(writeln!(
        std::io::stderr(),
        "warning: left out {dropped} not known to be committed; {WITHOUT_PEER}"
    ));
}

/// Counts the entries after each group's commit index and snapshot.
fn uncommitted(dir: &Path) -> seawall::Result<u64> {
    let (store, _) = Store::open_read_only(dir)?;
    let mut entries = 0;
    for id in store.groups() {
        let group = store.group(id)?;
        let covered = group.snapshot.map_or(group.purged.index, |snapshot| snapshot.id.index);
        entries += group.last.index.0.saturating_sub(group.commit.max(covered).0);
    }
    Ok(entries)
}

pub(super) const WITHOUT_PEER: &str = "if no peer has them, restore again with `--keep-votes`";

/// Opens a store, checkpoint or mirror member as a backup source. Warns if it may lack acknowledged writes.
pub(super) fn source(dir: &Path) -> Result<Backup, Failure> {
    let backup = Backup::of_member(dir).map_err(|e| failure(dir, e))?;
    if let Some(caveat) = backup.caveat() {
        // Do not fail the backup because standard error is closed.
        drop(writeln!(std::io::stderr(), "warning: {}: {caveat}", path(dir)));
    }
    Ok(backup)
}

/// As [`Failure::store`], with the errors that only backups have.
pub(super) fn failure(dir: &Path, error: Error) -> Failure {
    let what = format!("{}: {error}", dir.display());
    match error {
        Error::InsideStore { .. } => Failure::usage(what, OUTSIDE),
        Error::MemberBehind => {
            Failure::new(Exit::Refused, what, "run it again with the other member's directory")
        }
        _ => Failure::store(dir, error),
    }
}

pub(super) const OUTSIDE: &str = "nothing was changed; run it again with another target";

/// Reports what kind of directory was written, and any data that it lacks. `after_loss` is the next step in that case.
/// Returns whether it lacks any.
pub(super) fn written(
    out: &mut impl Write,
    to: &Path,
    position: Position,
    purpose: Purpose,
    after_loss: &str,
    json: bool,
) -> Result<bool, Failure> {
    let (store, report) = Store::open_read_only(to).map_err(|e| Failure::store(to, e))?;
    let omitted = omitted(to, &store, &report.lost, purpose).map_err(|e| Failure::store(to, e))?;
    let has_loss = !omitted.is_empty() || !report.lost.is_empty();
    if json {
        let mut answer = serde_json::json!({ "position": position });
        if !report.lost.is_empty() {
            answer["lost"] = serde_json::json!(report.lost);
        }
        if !omitted.is_empty() {
            answer["omitted"] = serde_json::json!(omitted);
        }
        crate::print::json(out, &answer)?;
        return Ok(has_loss);
    }
    let meaning = match purpose {
        Purpose::Checkpoint => {
            "a checkpoint: you can inspect it, or create a store from it with `seawall restore`"
        }
        Purpose::Replacement => {
            "a replacement: it holds the committed entries, and votes once it has caught up with its peers"
        }
        Purpose::Original => {
            "the exact state, with its votes: start it only if no peer relies on the node's later votes or acknowledgements"
        }
    };
    writeln!(out, "wrote {} as of position {position}\n{meaning}", path(to))?;
    if purpose == Purpose::Replacement {
        let groups = store.groups().into_iter().flat_map(|id| store.group(id));
        let entries: u64 = groups.map(|group| group.last.index.0 - group.purged.index.0).sum();
        writeln!(
            out,
            "it has {entries} entries after its snapshots, but no votes, application records or entries that may be uncommitted"
        )?;
    }
    list_omitted(out, &omitted)?;
    list_lost(out, &report.lost)?;
    if has_loss {
        writeln!(out, "next: {after_loss}")?;
    }
    Ok(has_loss)
}

/// Describes what a new store lacks besides the losses that an open reports, which are `reported`.
fn omitted(dir: &Path, store: &Store, reported: &[Lost], purpose: Purpose) -> seawall::Result<Vec<String>> {
    if purpose == Purpose::Replacement {
        // Its log ends before an entry that no peer could repair in it. Only its audit log records that.
        let events = Store::evidence(dir)?.events.into_iter().map(|noted| noted.event);
        return Ok(events.filter(|event| event.act == Act::Cut).map(|event| event.text).collect());
    }
    if !is_recovering(store) {
        return Ok(Vec::new());
    }
    // The source may be such a replacement, or the result of a salvage. A dry run finds what it has not fetched since.
    let lost = Salvage::of(dir)?.dry_run(&|_, _| ())?.lost;
    Ok(lost.iter().filter(|lost| !reported.contains(lost)).map(Lost::to_string).collect())
}

/// Whether a group has yet to catch up with its peers.
pub(super) fn is_recovering(store: &Store) -> bool {
    store.groups().into_iter().flat_map(|id| store.group(id)).any(|group| group.recovering)
}

pub(super) fn list_omitted(out: &mut impl Write, omitted: &[String]) -> std::io::Result<()> {
    abridged(out, MAX_LINES, omitted.iter().map(|text| format!("LOST: {}", word(text))))
}

/// Reports the data that a backup lacks.
pub(super) fn list_lost(out: &mut impl Write, lost: &[Lost]) -> std::io::Result<()> {
    let line = |lost: &Lost| match lost {
        Lost::Entries { group, from, to, .. } => format!("LOST: entries {from} to {to} of group {group}"),
        Lost::SnapshotPointer { group, .. } => format!("LOST: a file of the snapshot of group {group}"),
        other => format!("LOST: {}", word(&other.to_string())),
    };
    abridged(out, MAX_LINES, lost.iter().map(line))?;
    if !lost.is_empty() {
        writeln!(
            out,
            "the source is corrupt there; in a store restored from it, only those groups are blocked"
        )?;
    }
    Ok(())
}

/// A progress callback that draws a bar on a terminal and clears it when dropped.
pub(super) fn progress(quiet: bool) -> impl Fn(u64, u64) + Send + Sync + 'static {
    let bar = if quiet { ProgressBar::hidden() } else { ProgressBar::no_length() };
    let style =
        ProgressStyle::with_template("{wide_bar} {percent:>3} % {elapsed}").expect("a valid template");
    let bar = bar.with_style(style).with_finish(ProgressFinish::AndClear);
    move |done, total| {
        if bar.length() != Some(total) {
            bar.set_length(total);
        }
        bar.set_position(done);
    }
}
