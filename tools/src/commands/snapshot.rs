//! `seawall snapshot`: inspects, reads and writes snapshots. Export and import are in [`stream`].

mod fifo;
mod store_chunks;
mod stream;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use crashcheck_console::escape::word;
use crashcheck_console::values;
use indicatif::{ProgressBar, ProgressStyle};
use seawall::vfs::os::OsVfs;
use seawall::{
    Engine, Error, GroupId, Index, LogId, Lost, Options, SnapshotFault, SnapshotOwner, SnapshotReader, Store,
};
use serde_json::json;

use super::{group_of, may_concern, open_read_only, print_from};
use crate::exit::{Exit, Failure};
use crate::print::{self, Data, IgnoreClosed};

/// The openraft adapter sets this bit in the id of a log to get the group of its snapshots.
const OPENRAFT_SNAPSHOTS: u64 = 1 << 63;

/// List, verify, read and write snapshots, and transfer them between stores.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List each group's snapshot (read-only).
    List {
        /// The store's directory.
        dir: PathBuf,
        /// Print one JSON object per line instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Show the membership and chunks of a group's snapshot (read-only).
    Show(Report),
    /// Verify every chunk of a group's snapshot and report the damaged ones (read-only).
    Verify(Report),
    /// Print the contents of a group's snapshot (read-only).
    Read(Place),
    /// Publish FILE or standard input as a group's snapshot (writes).
    Write(Publish),
    /// Write a group's snapshot to standard output in the format that `import` reads (read-only).
    Export {
        #[command(flatten)]
        place: Place,
        /// Export only the chunks listed in this file, pipe or `-`, one hash per line, as written by `import --ask`.
        #[arg(long, value_name = "FILE", value_hint = values::FILE_OR_STDIN)]
        only: Option<PathBuf>,
    },
    /// Install an exported snapshot; the group's log then starts after it (writes).
    Import {
        #[command(flatten)]
        report: Report,
        /// The output of `export` [default: `-`, standard input].
        #[arg(value_hint = values::FILE_OR_STDIN)]
        file: Option<PathBuf>,
        /// Write the hashes of the missing chunks to this file or pipe, for `export --only`.
        #[arg(long, value_name = "FILE")]
        ask: Option<PathBuf>,
        /// Limit the transfer to this many bytes per second, such as 50M.
        #[arg(long, value_name = "SIZE", value_parser = values::bytes::<NonZeroU64>)]
        rate: Option<NonZeroU64>,
    },
    /// Cancel an interrupted import and free its space (writes).
    Cancel(Place),
}

#[derive(clap::Args)]
struct Place {
    /// The store's directory.
    dir: PathBuf,
    /// Group ID.
    #[arg(long, default_value_t = 1)]
    group: u64,
    /// Do not show progress.
    #[arg(long)]
    quiet: bool,
}

#[derive(clap::Args)]
struct Report {
    #[command(flatten)]
    place: Place,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args)]
struct Publish {
    #[command(flatten)]
    report: Report,
    /// Input file [default: `-`, standard input].
    #[arg(value_hint = values::FILE_OR_STDIN)]
    file: Option<PathBuf>,
    /// Index of the last entry that the snapshot covers [default: the group's last].
    #[arg(long)]
    index: Option<u64>,
    /// Membership at that entry [default: that of the current snapshot].
    #[arg(long)]
    membership: Option<String>,
    /// zstd compression level; 0 disables compression.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(i32).range(0..=22))]
    level: i32,
}

impl Args {
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let ok = |()| Exit::Ok;
        match &self.command {
            Command::List { dir, json } => {
                return print_from(dir, may_hide_snapshot, |store| {
                    list(store, dir, *json, &mut IgnoreClosed(out))
                });
            }
            Command::Verify(report) => {
                return report.place.print(|reader| report.verify(&reader, &mut IgnoreClosed(out)));
            }
            Command::Show(report) => return report.place.print(|reader| report.show(&reader, out).map(ok)),
            Command::Read(place) => return place.print(|reader| place.read(reader, out).map(ok)),
            Command::Export { place, only } => {
                return place.print(|reader| stream::export(place, reader, only.as_deref(), out).map(ok));
            }
            Command::Write(publish) => publish.run(out)?,
            Command::Import { report, file, ask, rate } => {
                stream::import(report, file.as_deref(), ask.as_deref(), *rate, out)?
            }
            Command::Cancel(place) => place.change(Options::default(), |engine| {
                engine.snapshot_receiver(place.group()).cancel();
                place.context(engine.group(place.group())).map(drop)
            })?,
        }
        Ok(Exit::Ok)
    }
}

/// Whether a loss may include a newer snapshot than the one that the store shows.
fn may_hide_snapshot(lost: &Lost) -> bool {
    !matches!(
        lost,
        Lost::Entries { .. }
            | Lost::Vote { .. }
            | Lost::Truncate { .. }
            | Lost::Purge { .. }
            | Lost::Commit { .. }
    )
}

fn list(store: &Store, dir: &Path, as_json: bool, out: &mut impl Write) -> Result<Exit, Failure> {
    let mut exit = Exit::Ok;
    for group in store.groups() {
        let Some(pointer) = store.group(group).map_err(|e| Failure::store(dir, e))?.snapshot else {
            continue;
        };
        let mut view = json!({ "group": group.0, "snapshot": pointer });
        let text = match (pointer.owner == SnapshotOwner::Owned).then(|| store.snapshot_reader(group)) {
            None => "stored by the application".to_owned(),
            Some(Ok(reader)) => {
                (view["bytes"], view["chunks"]) = (reader.len().into(), reader.chunks().len().into());
                format!("{} bytes in {} chunks", reader.len(), reader.chunks().len())
            }
            Some(Err(e)) => {
                (view["damage"], exit) = (e.to_string().into(), Exit::Damage);
                format!("DAMAGED: {e}")
            }
        };
        if as_json {
            print::json(out, &view)?;
        } else {
            writeln!(out, "group {group}: snapshot {}, {}", pointer.id, word(&text))?;
        }
    }
    Ok(exit)
}

impl Report {
    fn show(&self, reader: &SnapshotReader<OsVfs>, out: &mut impl Write) -> Result<(), Failure> {
        let (id, bytes, membership) = (reader.id(), reader.len(), Data::new(reader.membership()));
        if self.json {
            let chunks: Vec<_> =
                reader.chunks().iter().map(|c| json!({ "hash": c.hash, "bytes": c.raw_len })).collect();
            let view = json!({ "id": id, "bytes": bytes, "membership": membership, "chunks": chunks });
            return Ok(print::json(out, &view)?);
        }
        writeln!(out, "group {}: snapshot {id}, {bytes} bytes\nmembership: {membership}", reader.group())?;
        Ok(reader.chunks().iter().try_for_each(|part| writeln!(out, "{} {}", part.hash, part.raw_len))?)
    }

    fn verify(&self, reader: &SnapshotReader<OsVfs>, out: &mut impl Write) -> Result<Exit, Failure> {
        let mut parts = reader.chunks().to_vec();
        parts.sort_unstable_by_key(|part| part.hash);
        parts.dedup();
        let bar = self.place.bar(Some(stream::raw_bytes(&parts)));
        let read =
            parts.iter().inspect(|part| bar.inc(part.raw_len.into())).map(|part| reader.read_chunk(part));
        let damage: Vec<_> = read.filter_map(Result::err).collect();
        drop(bar);
        let ok = damage.is_empty();
        if !ok {
            self.place.check_unreplaced(reader.id())?;
        }
        if self.json {
            print::json(out, &json!({ "ok": ok, "chunks": parts.len(), "damage": damage }))?;
        } else if ok {
            writeln!(out, "ok: {} chunks, {} bytes", parts.len(), reader.len())?;
        } else {
            damage.iter().try_for_each(|fault| writeln!(out, "{}", word(&fault.to_string())))?;
            writeln!(
                out,
                "DAMAGED: {} of {} chunks\nnext: import a peer's snapshot",
                damage.len(),
                parts.len()
            )?;
        }
        Ok(if ok { Exit::Ok } else { Exit::Damage })
    }
}

impl Publish {
    fn run(&self, out: &mut impl Write) -> Result<(), Failure> {
        let Report { place, json } = &self.report;
        let (group, mut input) = (place.group(), Input::open(self.file.as_deref())?);
        let options = Options { zstd_level: (self.level > 0).then_some(self.level), ..Options::default() };
        let (id, bytes) = place.change(options, |engine| {
            let index = self.index.map_or(place.context(engine.group(group))?.last.index, Index);
            if index == Index(0) {
                return Err(Failure::usage(
                    "a snapshot must cover at least one entry",
                    "`seawall append` adds one",
                ));
            }
            let id = LogId { index, term: place.context(engine.term(group, index))? };
            let membership = match (&self.membership, engine.snapshot_reader(group)) {
                (Some(text), _) => text.clone().into_bytes(),
                (None, Err(Error::NoSnapshot { .. })) => Vec::new(),
                (None, present) => place.context(present)?.membership().to_vec(),
            };
            let (mut writer, bar) =
                (place.context(engine.snapshot_writer(group, id, &membership))?, place.bar(input.len));
            match writer.read_from(bar.wrap_read(&mut input.bytes)) {
                Err(e) if writer.flush().is_ok() => return Err(Failure::input(&input.name, &e)),
                written => written.map_err(|e| place.failed("writing", e))?,
            };
            place.context(writer.publish()).map(|_| (id, bar.position()))
        })?;
        if *json {
            return Ok(print::json(out, &json!({ "id": id, "bytes": bytes }))?);
        }
        Ok(writeln!(out, "published snapshot {id} of group {group}: {bytes} bytes")?)
    }
}

impl Place {
    fn read(&self, reader: SnapshotReader<OsVfs>, out: &mut impl Write) -> Result<(), Failure> {
        let mut reader = reader.on_threads(2);
        let (id, bar) = (reader.id(), self.bar(Some(reader.len())));
        let failed = |e| self.check_unreplaced(id).err().unwrap_or_else(|| self.failed("reading", e));
        while let piece @ [_, ..] = reader.fill_buf().map_err(failed)? {
            let len = piece.len();
            out.write_all(piece)?;
            reader.consume(len);
            bar.inc(len as u64);
        }
        Ok(())
    }

    fn group(&self) -> GroupId {
        GroupId(self.group)
    }

    fn reader(&self, store: &Store) -> Result<SnapshotReader<OsVfs>, Failure> {
        group_of(store, &self.dir, self.group())?;
        let adapters = GroupId(self.group | OPENRAFT_SNAPSHOTS);
        match store.snapshot_reader(self.group()) {
            Err(Error::NoSnapshot { group }) if store.snapshot_reader(adapters).is_ok() => {
                Err(Failure::usage(
                    format!("{}: group {group} has no snapshot of its own", self.dir.display()),
                    format!("pass `--group {adapters}`, where the openraft adapter keeps it"),
                ))
            }
            reader => self.context(reader),
        }
    }

    /// Runs a command that prints from the group's snapshot.
    fn print(
        &self,
        print: impl FnOnce(SnapshotReader<OsVfs>) -> Result<Exit, Failure>,
    ) -> Result<Exit, Failure> {
        let affects = |lost: &_| may_concern(lost, self.group()) && may_hide_snapshot(lost);
        print_from(&self.dir, affects, |store| print(self.reader(store)?))
    }

    /// A running node deletes a snapshot's files when it publishes a newer one. Do not report that as damage.
    fn check_unreplaced(&self, id: LogId) -> Result<(), Failure> {
        let what =
            format!("{}: snapshot {id} was replaced by a newer one during the read", self.dir.display());
        if self.reader(&open_read_only(&self.dir)?.0)?.id() == id {
            Ok(())
        } else {
            Err(Failure::new(Exit::Refused, what, "run it again"))
        }
    }

    /// Opens the store for writing, and closes it also if the change fails.
    fn change<T>(
        &self,
        options: Options,
        change: impl FnOnce(&Engine) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (engine, report) = self.context(Engine::open(&self.dir, options))?;
        // Continue anyway: a snapshot may be what repairs the store.
        if report.is_alarm() {
            eprintln!("seawall: recovery reports: {}", word(&report.to_string()));
        }
        let (changed, closed) = (change(&engine), self.context(engine.close()));
        changed.and_then(|value| closed.map(|()| value))
    }

    fn context<T>(&self, result: seawall::Result<T>) -> Result<T, Failure> {
        result.map_err(|e| Failure::store(&self.dir, e))
    }

    /// Converts an I/O error from a snapshot reader or writer.
    fn failed(&self, doing: &'static str, error: io::Error) -> Failure {
        let error = match error.downcast::<SnapshotFault>() {
            Ok(fault) => fault.into(),
            Err(e) if e.kind() == io::ErrorKind::StorageFull => Error::NoSpace { doing },
            Err(source) => Error::Io { doing, path: "the snapshot".into(), source },
        };
        Failure::store(&self.dir, error)
    }

    /// A progress bar, shown only on a terminal and cleared when dropped.
    fn bar(&self, bytes: Option<u64>) -> ProgressBar {
        let (bar, template) = match bytes {
            _ if self.quiet => return ProgressBar::hidden(),
            Some(bytes) => {
                (ProgressBar::new(bytes), "{bar:30} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left")
            }
            None => (ProgressBar::no_length(), "{spinner} {bytes}, {bytes_per_sec}"),
        };
        bar.with_style(ProgressStyle::with_template(template).expect("the template is well-formed"))
    }
}

/// A file, or standard input.
struct Input {
    name: String,
    bytes: BufReader<Box<dyn Read + Send>>,
    len: Option<u64>,
}

impl Input {
    fn open(path: Option<&Path>) -> Result<Self, Failure> {
        let path = path.filter(|path| !values::is_stdin(path));
        let name = path.map_or("standard input".to_owned(), |path| path.display().to_string());
        let file = path.map(File::open).transpose().map_err(|e| Failure::input(&name, &e))?;
        let len =
            file.as_ref().and_then(|file| file.metadata().ok()).filter(|m| m.is_file()).map(|m| m.len());
        let bytes: Box<dyn Read + Send> =
            if let Some(file) = file { Box::new(file) } else { Box::new(io::stdin()) };
        Ok(Self { name, bytes: BufReader::with_capacity(128 << 10, bytes), len })
    }
}
