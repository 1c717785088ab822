//! `seawall archive`: incremental backups in a directory or in S3. It never modifies an existing store.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crashcheck_console::count;
use crashcheck_console::escape::{path, shell, word};
use crashcheck_console::values::DIR_OR_URL;
use seawall::backup::{Backup, Purpose};
use seawall::{Founding, Lost, Position, Store};
use seawall_archive::{Archive, Error, Format, Point, Pruned, Pushed, Retention, Verified};

use super::backup::{self, OUTSIDE, Target, progress, source, written};
use crate::exit::{Exit, Failure, chain, repair_or_salvage};
use crate::print::{MAX_LINES, json, more};

/// Back up a store incrementally to a directory or S3, and restore it to a log position.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    what: What,
    /// Print one JSON object per line instead of text.
    #[arg(long, global = true)]
    json: bool,
    /// Do not show progress.
    #[arg(long, global = true)]
    quiet: bool,
}

#[derive(clap::Subcommand)]
enum What {
    /// Add a restore point with the store's current state, uploading only new data. The store may be running.
    Push {
        /// The store's directory, or that of one member of a mirror.
        dir: PathBuf,
        /// A directory, or s3://bucket/prefix (configured by the AWS_ environment variables).
        #[arg(value_hint = DIR_OR_URL)]
        archive: PathBuf,
        /// Compare every block and upload damaged ones again; exit with 1 if damage remains.
        #[arg(long)]
        repair: bool,
        /// Change the archive's format [default: incremental for a new archive, otherwise the one it has].
        #[arg(long, value_enum)]
        format: Option<FormatName>,
    },
    /// List the restore points and any gaps between them.
    List {
        /// A directory, or s3://bucket/prefix.
        #[arg(value_hint = DIR_OR_URL)]
        archive: PathBuf,
    },
    /// Verify every byte and report the damaged objects.
    Verify {
        /// A directory, or s3://bucket/prefix.
        #[arg(value_hint = DIR_OR_URL)]
        archive: PathBuf,
    },
    /// Remove old restore points and the blocks that only they use. The newest point is always kept.
    Prune {
        /// A directory, or s3://bucket/prefix.
        #[arg(value_hint = DIR_OR_URL)]
        archive: PathBuf,
        #[command(flatten)]
        keep: Keep,
        /// Report what would be removed, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Create a node's store from the archive.
    Restore {
        /// A directory, or s3://bucket/prefix.
        #[arg(value_hint = DIR_OR_URL)]
        archive: PathBuf,
        #[command(flatten)]
        target: Target,
        /// Last log position to restore [default: that of the newest point].
        #[arg(long)]
        position: Option<u64>,
        /// Create a read-only checkpoint for inspection instead of a store.
        #[arg(long, conflicts_with = "keep_votes")]
        checkpoint: bool,
    },
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum FormatName {
    /// Readable by every release; each push uploads up to 2 MiB again.
    Compatible,
    /// Each push uploads little more than the new data; releases without this option cannot read it.
    Incremental,
}

/// A point is kept if either rule keeps it.
#[derive(clap::Args)]
#[group(required = true, multiple = true)]
struct Keep {
    /// Keep the newest N points.
    #[arg(long, value_name = "N")]
    keep_last: Option<u64>,
    /// Keep the points that were pushed within this time, such as 36h or 30d.
    #[arg(long, value_name = "DURATION", value_parser = crashcheck_console::values::seconds)]
    keep_within: Option<Duration>,
}

impl Keep {
    fn retention(&self) -> Retention {
        let last = Retention::keep_last(self.keep_last.unwrap_or(0));
        self.keep_within.map_or(last, |age| last.or(Retention::keep_within(age)))
    }
}

impl Args {
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let shown = |archive: Archive| archive.with_progress(progress(self.quiet));
        match &self.what {
            What::Push { dir, archive, repair, format } => {
                let backup = source(dir)?;
                let format = format.map(|name| match name {
                    FormatName::Compatible => Format::Compatible,
                    FormatName::Incremental => Format::Incremental,
                });
                let push = if *repair { Archive::repair } else { Archive::push_backup };
                let pushed = Archive::create(archive)
                    .and_then(|to| push(&format.into_iter().fold(shown(to), Archive::with_format), &backup))
                    .map_err(failure(archive, dir))?;
                self.report_push(out, &pushed, &backup, dir)?;
                if pushed.unrepaired == 0 {
                    return Ok(Exit::Ok);
                }
                let objects = count(pushed.unrepaired, "damaged object");
                let what = format!(
                    "{}: {objects} of older points cannot be repaired from the store",
                    archive.display()
                );
                Err(Failure::new(Exit::Damage, what, AFTER_REPAIR))
            }
            What::List { archive } => {
                let points =
                    open(archive).and_then(|found| found.list()).map_err(failure(archive, archive))?;
                for (nth, point) in points.iter().enumerate() {
                    let Ok(point) = point else { continue };
                    self.say(out, point, &line(point, nth == 0))?;
                }
                points
                    .into_iter()
                    .find_map(Result::err)
                    .map(failure(archive, archive))
                    .map_or(Ok(Exit::Ok), Err)
            }
            What::Verify { archive } => {
                let found = open(archive)
                    .and_then(|found| shown(found).verify())
                    .map_err(failure(archive, archive))?;
                self.report_verified(out, &found)
            }
            What::Prune { archive, keep, dry_run } => {
                let prune = if *dry_run { Archive::prune_dry_run } else { Archive::prune };
                let pruned = open(archive).and_then(|found| prune(&shown(found), &keep.retention()));
                let pruned = pruned.map_err(failure(archive, archive))?;
                self.say(out, &pruned, &summary(&pruned, *dry_run))
            }
            What::Restore { archive, target, position, checkpoint } => {
                let purpose = if *checkpoint { Purpose::Checkpoint } else { target.purpose() };
                let restore = |from| shown(from).restore(position.map(Position), &target.to, purpose);
                let position = open(archive).and_then(restore).map_err(failure(archive, &target.to))?;
                if !checkpoint {
                    super::owner::warn_if_locked_out(&target.to, &target.to);
                }
                if purpose == Purpose::Replacement {
                    let left_out = "any entries not known to be committed were left out";
                    drop(writeln!(std::io::stderr(), "warning: {left_out}; {}", backup::WITHOUT_PEER));
                }
                let after_loss = after_lossy_restore(archive, &target.to);
                target.exit(written(out, &target.to, position, purpose, &after_loss, self.json)?)
            }
        }
    }

    fn report_verified(&self, out: &mut impl Write, found: &Verified) -> Result<Exit, Failure> {
        let objects = found.damage.iter().map(|(object, what)| format!("{object} {what}"));
        let points = found
            .corrupt
            .iter()
            .map(|point| format!("point {point} was pushed with corrupt entries or snapshots"));
        let mut lines: Vec<_> = objects.chain(points).take(MAX_LINES).collect();
        lines.extend(more(found.damage.len() + found.corrupt.len() - lines.len()));
        let (word, exit) = if lines.is_empty() { ("ok", Exit::Ok) } else { ("DAMAGED", Exit::Damage) };
        lines.extend(found.pruned.iter().map(|point| format!("point {point} was pruned meanwhile")));
        lines.push(format!(
            "{word}: {}, {} bytes read",
            count(found.whole.len(), "intact point"),
            found.bytes
        ));
        let next = if found.damage.is_empty() { AFTER_CORRUPT_PUSH } else { AFTER_DAMAGE };
        lines.extend((exit != Exit::Ok).then(|| format!("next: {next}")));
        self.say(out, found, &lines.join("\n")).map(|_| exit)
    }

    fn report_push(
        &self,
        out: &mut impl Write,
        pushed: &Pushed,
        backup: &Backup,
        dir: &Path,
    ) -> std::io::Result<()> {
        #[derive(serde::Serialize)]
        struct View<'a> {
            #[serde(flatten)]
            pushed: &'a Pushed,
            #[serde(skip_serializing_if = "<[_]>::is_empty")]
            lost: &'a [Lost],
            #[serde(skip_serializing_if = "<[_]>::is_empty")]
            omitted: &'a [String],
        }
        let lost = &backup.lost();
        // The point is committed, so a failure here does not fail the push.
        let omitted = &omitted(dir, backup, lost).unwrap_or_else(|e| {
            let unknown = "it is unknown whether the store lacks committed entries";
            drop(writeln!(std::io::stderr(), "warning: {}: {unknown}: {}", path(dir), word(&chain(&e))));
            Vec::new()
        });
        if self.json {
            return json(out, &View { pushed, lost, omitted });
        }
        writeln!(out, "{}; sent {} bytes", line(&pushed.point, false), pushed.sent)?;
        backup::list_omitted(out, omitted)?;
        backup::list_lost(out, lost)?;
        if !lost.is_empty() || !omitted.is_empty() {
            writeln!(out, "next: {}", repair_or_salvage(dir))?;
        }
        Ok(())
    }

    fn say(&self, out: &mut impl Write, value: &impl serde::Serialize, text: &str) -> Result<Exit, Failure> {
        if self.json { json(out, value) } else { writeln!(out, "{text}") }?;
        Ok(Exit::Ok)
    }
}

/// Describes what a replacement has yet to fetch, besides the losses that are `reported`.
fn omitted(dir: &Path, backup: &Backup, reported: &[Lost]) -> seawall::Result<Vec<String>> {
    if !backup::is_recovering(&Store::open_read_only(dir)?.0) {
        return Ok(Vec::new());
    }
    // A salvage would lock the store, which may be running. This dry run reads only the backup, and takes any other cluster ID.
    let lost = Founding::of_backup(backup, backup.identity().cluster.wrapping_add(1))?.dry_run()?.lost;
    Ok(lost.iter().filter(|lost| !reported.contains(lost)).map(Lost::to_string).collect())
}

/// Opens an archive, and warns if it may have lost its newest points.
fn open(location: &Path) -> Result<Archive, Error> {
    let archive = Archive::open(location)?;
    if archive.is_end_unknown()? && archive.list().is_ok() {
        drop(writeln!(std::io::stderr(), "warning: {}: {END_UNKNOWN}", path(location)));
    }
    Ok(archive)
}

const END_UNKNOWN: &str = "LATEST is missing or corrupt, so it is unknown whether newer points were lost. Until a push from the \
    original store writes it again, `prune` keeps the blocks that no point lists";
const AFTER_DAMAGE: &str = "`seawall archive verify --json` lists the intact points; `push --repair` restores the blocks that the store still has";
const AFTER_CORRUPT_PUSH: &str =
    "repair the node from a peer and push again; `prune` can then remove these points";
const AFTER_REPAIR: &str = "the new point needs none of them; `seawall archive verify --json` lists the intact points, and `prune` removes old ones";

/// The store or an earlier point may still have what a restore lacks, so a salvage comes last.
fn after_lossy_restore(archive: &Path, restored: &Path) -> String {
    format!(
        "run `seawall archive verify {}`. If it names damaged objects, run `push --repair` on the original store and restore \
         again. An earlier position (`--position`) may also be whole. Otherwise, {}",
        shell([archive]),
        repair_or_salvage(restored)
    )
}

/// The next step after a failed request. The S3 client tells these causes apart only in its messages.
fn after_storage_error(message: &str) -> &'static str {
    let causes = [
        ("URL scheme is not allowed", "the endpoint has no TLS: use https, or set AWS_ALLOW_HTTP=true"),
        ("NoSuchBucket", "create the bucket, or correct its name"),
        ("InvalidAccessKeyId", "check AWS_ACCESS_KEY_ID"),
        ("SignatureDoesNotMatch", "check AWS_SECRET_ACCESS_KEY and AWS_REGION"),
        ("error sending request", "check AWS_ENDPOINT, and that the server is running and reachable"),
    ];
    let cause = causes.into_iter().find(|(sign, _)| message.contains(sign));
    cause
        .map_or("check free space and permissions, and for S3 the AWS_ environment variables", |(_, next)| {
            next
        })
}

fn summary(Pruned { removed, kept, blocks, bytes, all_corrupt, .. }: &Pruned, dry_run: bool) -> String {
    let (remove, keep) = if dry_run { ("would remove", "would keep") } else { ("removed", "kept") };
    let range = removed.first().zip(removed.last()).map(|(from, to)| format!(" ({from} to {to})"));
    let points = count(removed.len(), "point") + &range.unwrap_or_default();
    let reason = if *all_corrupt {
        format!(", because none is intact\nnext: {AFTER_CORRUPT_PUSH}")
    } else {
        String::new()
    };
    format!(
        "{remove} {points} and {} of {bytes} bytes; {keep} {}{reason}",
        count(blocks, "block"),
        count(kept, "point")
    )
}

fn line(Point { number, position, unbroken, bytes, .. }: &Point, is_oldest: bool) -> String {
    let before = match (number, unbroken) {
        (1, _) => "the first",
        _ if is_oldest => "the oldest that was kept",
        (_, true) => "with every record since the point before",
        (_, false) => "after a GAP",
    };
    format!("point {number}: position {position}, {bytes} bytes, {before}")
}

fn failure(archive: &Path, store: &Path) -> impl FnOnce(Error) -> Failure {
    move |error| {
        let (exit, next) = match error {
            Error::NotArchived { .. }
            | Error::Pruned { .. }
            | Error::Store(seawall::Error::NotInBackup { .. }) => {
                (Exit::Usage, "`seawall archive list` shows the points")
            }
            Error::Store(e @ seawall::Error::InsideStore { .. }) => return backup::failure(archive, e),
            Error::Store(e) => return Failure::store(store, e),
            Error::InsideArchive => (Exit::Usage, OUTSIDE),
            Error::Damaged { .. } => (Exit::Damage, AFTER_DAMAGE),
            Error::Place { .. } => (Exit::Usage, "`seawall archive --help` has examples"),
            Error::Storage(e) => {
                let message = chain(&e);
                let what = format!("{}: the storage failed: {message}", archive.display());
                return Failure::new(Exit::Io, what, after_storage_error(&message));
            }
            Error::Io(_) => (Exit::Io, "check free space and permissions"),
            Error::Empty => (Exit::Refused, "`seawall archive push` creates an archive"),
            _ => (Exit::Refused, "`seawall archive list` shows the archive's contents; no point was changed"),
        };
        Failure::new(exit, format!("{}: {error}", archive.display()), next)
    }
}
