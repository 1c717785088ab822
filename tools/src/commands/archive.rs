//! `seawall archive`: a store's past in object storage.
//!
//! I own the command line, the shape of the answers, and the exit code of each error. I write to no store that is there.

use std::io::Write;
use std::path::{Path, PathBuf};

use seawall::Position;
use seawall::backup::{Backup, Purpose};
use seawall_archive::{Archive, Error, Point};

use super::backup::{Target, progress, written};
use crate::exit::{Exit, Failure};
use crate::print::json;

/// Push a store to a directory or to S3, and restore it to a position.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    what: What,
    /// JSON instead of text, an object a line.
    #[arg(long, global = true)]
    json: bool,
    /// No progress on a terminal.
    #[arg(long, global = true)]
    quiet: bool,
}

#[derive(clap::Subcommand)]
enum What {
    /// Add a point: the store as it is now, also if it runs. Sends what the archive lacks.
    Push {
        /// The store's directory.
        dir: PathBuf,
        /// A directory, or s3://bucket/prefix with the AWS_ variables of the environment.
        archive: PathBuf,
        /// Compare every block, and send again what is damaged.
        #[arg(long)]
        repair: bool,
    },
    /// The points, and where there are gaps.
    List {
        /// A directory, or s3://bucket/prefix.
        archive: PathBuf,
    },
    /// Read and check every byte, and name what is damaged.
    Verify {
        /// A directory, or s3://bucket/prefix.
        archive: PathBuf,
    },
    /// Make a node's store.
    Restore {
        /// A directory, or s3://bucket/prefix.
        archive: PathBuf,
        #[command(flatten)]
        target: Target,
        /// The last position to restore [default: that of the newest point].
        #[arg(long)]
        position: Option<u64>,
        /// A checkpoint to look into, from which no node starts.
        #[arg(long, conflicts_with = "keep_votes")]
        checkpoint: bool,
    },
}

impl Args {
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let shown = |archive: Archive| archive.with_progress(progress(self.quiet));
        match &self.what {
            What::Push { dir, archive, repair } => {
                let backup = Backup::of(dir).map_err(|e| Failure::store(dir, e))?;
                let push = if *repair { Archive::repair } else { Archive::push_backup };
                let pushed = Archive::create(archive)
                    .and_then(|to| push(&shown(to), &backup))
                    .map_err(failure(archive, dir))?;
                self.say(out, &pushed, &format!("{}; sent {} bytes", line(&pushed.point), pushed.sent))
            }
            What::List { archive } => {
                let points = Archive::open(archive)
                    .and_then(|found| found.list())
                    .map_err(failure(archive, archive))?;
                for point in points.iter().flatten() {
                    self.say(out, point, &line(point))?;
                }
                points
                    .into_iter()
                    .find_map(Result::err)
                    .map(failure(archive, archive))
                    .map_or(Ok(Exit::Ok), Err)
            }
            What::Verify { archive } => {
                let found = Archive::open(archive)
                    .and_then(|found| shown(found).verify())
                    .map_err(failure(archive, archive))?;
                let mut lines: Vec<_> =
                    found.damage.iter().map(|(object, what)| format!("{object} {what}")).collect();
                let (word, exit) =
                    if lines.is_empty() { ("ok", Exit::Ok) } else { ("DAMAGED", Exit::Damage) };
                lines.push(format!("{word}: {} whole points, {} bytes read", found.whole.len(), found.bytes));
                lines.extend((exit != Exit::Ok).then(|| format!("next: {AFTER_DAMAGE}")));
                self.say(out, &found, &lines.join("\n")).map(|_| exit)
            }
            What::Restore { archive, target, position, checkpoint } => {
                let purpose = if *checkpoint { Purpose::Checkpoint } else { target.purpose() };
                let restore = |from| shown(from).restore(position.map(Position), &target.to, purpose);
                let position =
                    Archive::open(archive).and_then(restore).map_err(failure(archive, &target.to))?;
                written(out, &target.to, position, purpose, self.json)
            }
        }
    }

    fn say(&self, out: &mut impl Write, value: &impl serde::Serialize, text: &str) -> Result<Exit, Failure> {
        if self.json { json(out, value) } else { writeln!(out, "{text}") }?;
        Ok(Exit::Ok)
    }
}

const AFTER_DAMAGE: &str =
    "`seawall archive verify --json` lists the whole points; `push --repair` mends what the store still has";

fn line(Point { number, position, unbroken, bytes, .. }: &Point) -> String {
    let before = match (number, unbroken) {
        (1, _) => "the first",
        (_, true) => "with every record since the point before",
        (_, false) => "after a GAP",
    };
    format!("point {number}: position {position}, {bytes} bytes, {before}")
}

fn failure(archive: &Path, store: &Path) -> impl FnOnce(Error) -> Failure {
    move |error| {
        let (exit, next) = match error {
            Error::NotArchived { .. } | Error::Store(seawall::Error::NotInBackup { .. }) => {
                (Exit::Usage, "`seawall archive list` shows the points")
            }
            Error::Store(e) => return Failure::store(store, e),
            Error::Damaged { .. } => (Exit::Damage, AFTER_DAMAGE),
            Error::Place { .. } => (Exit::Usage, "`seawall archive --help` has examples"),
            Error::Storage(_) | Error::Io(_) => {
                (Exit::Io, "check room and permissions, and for S3 the AWS_ variables")
            }
            Error::Empty => (Exit::Refused, "`seawall archive push` begins an archive"),
            _ => (Exit::Refused, "`seawall archive list` shows what is there; no point was changed"),
        };
        Failure::new(exit, format!("{}: {error}", archive.display()), next)
    }
}
