//! `seawall append`: splits its input into entries and appends them in batches.
//!
//! An index is reported only once it is durable, and errors include the last durable index.

use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use crashcheck_console::values;
use indicatif::ProgressBar;
use seawall::{CreateOptions, Engine, Entry, Error, GroupId, Index, Options, Outcome, WriteBatch};
use seawall_monitor::{Monitor, Recorder, SOCKET};

use crate::exit::{AFTER_FAILED_WRITE, Exit, Failure, repair_or_salvage};

/// Append the lines of FILE or of standard input as entries (writes).
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The store's directory.
    dir: PathBuf,
    /// Input file [default: `-`, standard input].
    #[arg(value_hint = values::FILE_OR_STDIN)]
    file: Option<PathBuf>,
    /// Group ID; the group is created if necessary.
    #[arg(long, default_value_t = 1)]
    group: u64,
    /// Term of the new entries [default: the term of the group's last entry, or 1].
    #[arg(long)]
    term: Option<u64>,
    /// Create the store if the directory is missing or empty.
    #[arg(long)]
    create: bool,
    /// With --create: the cluster ID of the new store.
    #[arg(long, default_value_t = 1, requires = "create")]
    cluster: u64,
    /// With --create: the node ID of the new store, a number or the string ID of an openraft node.
    #[arg(long, default_value_t = 1, requires = "create", value_parser = super::node_id)]
    node: u64,
    /// Maximum number of entries per batch.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    batch: u64,
    /// Maximum time to wait for more input before writing a batch; a plain number is milliseconds.
    #[arg(long, default_value = "200ms", value_name = "DURATION", value_parser = values::millis)]
    wait: Duration,
    /// Append the whole input as one entry instead of one entry per line.
    #[arg(long)]
    whole_file: bool,
    /// Run a monitor for `seawall top` and `seawall metrics`.
    #[arg(long)]
    monitor: bool,
    /// Do not show progress.
    #[arg(long)]
    quiet: bool,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

impl Args {
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let (name, input) = self.input()?;
        if self.create && is_missing_or_empty(&self.dir) {
            Engine::create(&self.dir, &CreateOptions::new(self.cluster, self.node))
                .map_err(|e| Failure::store(&self.dir, e))?;
        }
        if self.monitor {
            Recorder::install();
        }
        let options = Options::default();
        let (limit, batch_bytes) =
            (u64::from(options.max_entry_bytes), u64::from(options.max_batch_bytes) / 2);
        let (engine, report) = Engine::open(&self.dir, options).map_err(|e| Failure::store(&self.dir, e))?;
        if report.is_alarm() && report.lost.is_empty() {
            let what = format!("{}: recovery repaired damage, so nothing was appended", self.dir.display());
            let next = if report.caveat.is_some() || report.maybe_acked.is_some() {
                "it is unknown whether data was lost; check the last index with `seawall status` before you retry"
            } else {
                "no data was lost, so you can retry"
            };
            let failure =
                Failure::new(Exit::Refused, what, format!("{next}; `seawall history` shows the repair"));
            return Err(report.caveat.into_iter().fold(failure, Failure::after));
        }
        if report.lost.iter().any(|lost| super::may_concern(lost, GroupId(self.group))) {
            return Err(Failure::new(
                Exit::Refused,
                format!("{}: recovery reports data loss, so nothing was appended", self.dir.display()),
                repair_or_salvage(&self.dir),
            ));
        }
        let engine = Arc::new(engine);
        let monitor =
            self.monitor.then(|| Monitor::start(engine.clone(), &self.dir)).transpose().map_err(|e| {
                let what = format!("{}: {e}", self.dir.join(SOCKET).display());
                Failure::new(Exit::Io, what, "remove that file, or omit --monitor")
            })?;
        let source = Source { name, input, limit, whole: self.whole_file, line: 0 };
        let mut sink = Sink::open(self, &engine)?;
        let before = sink.durable;
        let result = sink.take(&source.read_ahead()?, self, batch_bytes);
        let result = result.and_then(|()| sink.flush());
        sink.progress.finish_and_clear();
        let durable = format!("durable through index {}", sink.durable);
        result.map_err(|failure| failure.after(&durable))?;
        let appended = sink.durable - before;
        drop(monitor);
        let engine = Arc::into_inner(engine).expect("the monitor has ended");
        engine.close().map_err(|e| Failure::store(&self.dir, e).after(&durable))?;
        if self.json {
            crate::print::json(
                out,
                &serde_json::json!({ "appended": appended, "durable": before + appended }),
            )?;
        } else {
            writeln!(out, "appended {appended} entries to group {}; {durable}", self.group)?;
        }
        Ok(Exit::Ok)
    }

    fn input(&self) -> Result<(String, Box<dyn BufRead + Send>), Failure> {
        let path = self.file.as_deref().unwrap_or("-".as_ref());
        let name =
            if values::is_stdin(path) { "standard input".to_owned() } else { path.display().to_string() };
        let file = values::open(path).map_err(|e| Failure::input(&name, &e))?;
        Ok((name, Box::new(BufReader::with_capacity(1 << 16, file))))
    }
}

fn is_missing_or_empty(dir: &Path) -> bool {
    /// What a new volume has, and what a failed creation leaves.
    const WITHOUT_DATA: [&str; 3] = ["lost+found", "IDENTITY.new", "snapshots"];
    match std::fs::read_dir(dir) {
        Ok(mut entries) => {
            entries.all(|entry| entry.is_ok_and(|it| WITHOUT_DATA.iter().any(|name| it.file_name() == *name)))
        }
        Err(e) => e.kind() == io::ErrorKind::NotFound,
    }
}

/// Splits the input into entries.
struct Source {
    name: String,
    input: Box<dyn BufRead + Send>,
    limit: u64,
    whole: bool,
    line: u64,
}

/// A channel of entries; an error ends it.
type Entries = Receiver<Result<Vec<u8>, Failure>>;

/// How many entries to read ahead. Kept small because each may have the maximum size.
const AHEAD: usize = 8;

impl Source {
    /// Reads on a separate thread, so that the caller can flush a batch on a timeout. The thread is never joined,
    /// because it may be blocked in a read.
    fn read_ahead(mut self) -> Result<Entries, Failure> {
        let (give, entries) = sync_channel(AHEAD);
        let read = move || {
            while let Some(entry) = self.next().transpose() {
                let last = entry.is_err();
                if give.send(entry).is_err() || last {
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new().name("input".to_owned()).spawn(read);
        thread.map_err(|e| Failure::input("the input thread", &e))?;
        Ok(entries)
    }

    /// Returns the next entry, or `None` at the end. Empty input yields an entry only with `--whole-file`.
    fn next(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        if self.whole && self.line > 0 {
            return Ok(None);
        }
        self.line += 1;
        let mut bytes = Vec::new();
        // Allow one byte for the newline and one to detect an oversized entry.
        let mut bounded = (&mut self.input).take(self.limit + 2);
        let read =
            if self.whole { bounded.read_to_end(&mut bytes) } else { bounded.read_until(b'\n', &mut bytes) };
        let count = read.map_err(|e| Failure::input(&self.name, &e))?;
        if count == 0 && !self.whole {
            return Ok(None);
        }
        if !self.whole && bytes.last() == Some(&b'\n') {
            bytes.pop();
        }
        if bytes.len() as u64 > self.limit {
            return Err(Failure::usage(
                format!("{}: entry {} is larger than {} bytes", self.name, self.line, self.limit),
                "split it into smaller entries, or store it elsewhere and append a reference to it",
            ));
        }
        Ok(Some(bytes))
    }
}

/// The pending batch and the group's last durable index.
struct Sink<'a> {
    engine: &'a Engine,
    dir: &'a Path,
    group: GroupId,
    term: u64,
    next: Index,
    create: bool,
    pending: Vec<Entry>,
    bytes: u64,
    durable: u64,
    progress: ProgressBar,
    lines: bool,
}

impl<'a> Sink<'a> {
    fn open(args: &'a Args, engine: &'a Engine) -> Result<Self, Failure> {
        let group = GroupId(args.group);
        let create = !engine.groups().contains(&group);
        let (last_index, last_term) = if create {
            (Index(0), 0)
        } else {
            let status = engine.group(group).map_err(|e| Failure::store(&args.dir, e))?;
            (status.last.index, status.last.term.0)
        };
        let term = args.term.unwrap_or(last_term.max(1));
        if term < last_term {
            return Err(Failure::usage(
                format!("the term {term} is below the term {last_term} of the group's last entry"),
                format!("pass --term {last_term} or higher"),
            ));
        }
        let terminal = io::stderr().is_terminal();
        let progress =
            if terminal && !args.quiet { ProgressBar::new_spinner() } else { ProgressBar::hidden() };
        Ok(Self {
            engine,
            dir: &args.dir,
            group,
            term,
            next: last_index.next(),
            create,
            pending: Vec::new(),
            bytes: 0,
            durable: last_index.0,
            progress,
            lines: !terminal && !args.quiet,
        })
    }

    /// Consumes the input, writing batches of at most `batch_bytes`. A final partial batch stays pending.
    fn take(&mut self, source: &Entries, args: &Args, batch_bytes: u64) -> Result<(), Failure> {
        let mut begun = Instant::now();
        loop {
            let next = match self.pending.is_empty() {
                true => source.recv().map_err(|_| RecvTimeoutError::Disconnected),
                false => source.recv_timeout(args.wait.saturating_sub(begun.elapsed())),
            };
            let data = match next {
                Ok(data) => data?,
                Err(RecvTimeoutError::Timeout) => {
                    self.flush()?;
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            };
            if self.pending.is_empty() {
                begun = Instant::now();
            }
            let bytes = data.len() as u64;
            if !self.pending.is_empty() && self.bytes + bytes > batch_bytes {
                self.flush()?;
            }
            self.pending.push(Entry::command(self.next.0, self.term, data));
            self.next = self.next.next();
            self.bytes += bytes;
            if self.pending.len() as u64 >= args.batch {
                self.flush()?;
            }
        }
    }

    /// Makes the pending entries durable, then reports progress.
    fn flush(&mut self) -> Result<(), Failure> {
        let pending = std::mem::take(&mut self.pending);
        self.bytes = 0;
        self.write(&pending)?;
        self.progress.set_message(format!("durable through index {}", self.durable));
        self.progress.tick();
        if self.lines && !pending.is_empty() {
            eprintln!("durable through index {}", self.durable);
        }
        Ok(())
    }

    /// Writes one batch, splitting it in half recursively if it does not fit in a segment.
    fn write(&mut self, entries: &[Entry]) -> Result<(), Failure> {
        // An empty input still creates the group, so that it reads back as empty.
        if entries.is_empty() && !self.create {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        if self.create {
            batch.create_group(self.group);
        }
        for entry in entries {
            batch.append(self.group, entry.clone());
        }
        let ticket = match self.engine.write(batch) {
            Ok(ticket) => ticket,
            Err(Error::TooLarge { .. }) if entries.len() > 1 => {
                let (front, back) = entries.split_at(entries.len() / 2);
                self.write(front)?;
                return self.write(back);
            }
            Err(e) => return Err(Failure::store(self.dir, e)),
        };
        let outcome = ticket.wait();
        if outcome != Outcome::Durable {
            let state = if outcome == Outcome::Unknown { "may or may not be" } else { "is not" };
            let what = format!("{}: a write failed, and the last batch {state} durable", self.dir.display());
            let failure = Failure::new(Exit::Io, what, AFTER_FAILED_WRITE);
            return Err(self.engine.status().poison.as_deref().into_iter().fold(failure, Failure::after));
        }
        self.create = false;
        self.durable = entries.last().map_or(self.durable, |last| last.id.index.0);
        Ok(())
    }
}
