//! Builds the trace while a program runs. Both recorders write to it.
//!
//! An operation is performed and recorded under one lock, so steps are in their real order. Taking the lock first
//! drains the program's output, so an acknowledgement precedes every operation that began after it. A sync is recorded
//! where it returned, with the step count at its start. Host inode numbers map to [`Ino`]s, which are never reused.
//! Stacks are never read under the lock, because a thread that holds the program's mmap lock may be waiting for it.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use nix::unistd::Pid;

use crate::lock;
use crate::record::hold::{Hold, Holds};
use crate::record::stacks::walker::Walker;
use crate::record::writeback::Writeback;
use crate::sandbox::pipes::{Lines, read_present, unwaiting};
use crate::trace::recording::{Gap, Meta, Note, Recording, Task, names};
use crashcheck_core::trace::{Ino, Op, Step};

mod arena;
mod metadata;
pub(crate) mod notes;
mod sync_all;
mod sync_range;
pub mod tree;

use arena::Arena;
use notes::Line;
use sync_range::RangeSyncs;

/// What begins a line that is an acknowledgement.
pub const ACK: &str = "durable-ack ";
/// What begins a line that announces what is about to be done.
pub const BEGIN: &str = "durable-begin ";

/// What a step counts against the size limit, besides its names and data: roughly its size in memory.
pub(crate) const STEP: u64 = 128;

/// A trace, shared by the threads of a recorder.
#[derive(Debug)]
pub struct SharedTrace {
    inner: Mutex<TraceWriter>,
    pipes: Mutex<Vec<Pipe>>,
    walker: Option<Walker>,
    /// Brings stores to mappings into the trace, under FUSE.
    pub(super) writeback: Writeback,
    pub(super) holds: Holds,
    /// Whether the program is a server with its client.
    has_server: AtomicBool,
}

/// Writes a trace; held under its lock.
#[derive(Debug)]
pub struct TraceWriter {
    recording: Recording,
    /// The file of each of the host's inode numbers.
    inos: HashMap<u64, Ino>,
    /// The parent and name of each directory, by host inode number.
    dirs: HashMap<u64, (u64, String)>,
    /// The number of each directory in the recording's metadata, by host inode number.
    dir_numbers: HashMap<u64, u32>,
    next_dir: u32,
    root: u64,
    next: u32,
    calls: HashMap<&'static str, u32>,
    tasks: HashMap<u32, u32>,
    written: Arena,
    bytes: u64,
    limit: u64,
    full: bool,
    is_deaf: bool,
    /// Whether the trace has ended at a call that cannot be modelled, although the program runs on.
    is_cut_short: bool,
    range_syncs: RangeSyncs,
    /// The process ID of a server's client, in its own namespace.
    client: Option<Pid>,
    /// Whether a sync has returned since that client got its last reply.
    has_sync_after_reply: bool,
    started: Instant,
}

/// The caller of an operation.
#[derive(Clone, Copy, Debug)]
pub struct Who {
    /// The call's name.
    pub call: &'static str,
    /// The thread, or 0 if the kernel acts on its own.
    pub tid: u32,
    /// How many steps there were when the call began.
    pub entered: usize,
    /// The call site from [`SharedTrace::site`], or 0.
    pub site: u32,
}

/// An output stream of the program, which is forwarded and scanned for notes.
#[derive(Debug)]
pub struct Pipe {
    from: File,
    to: Onward,
    lines: Lines,
    closed: bool,
}

/// Where a stream is forwarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Onward {
    /// Our standard output.
    Stdout,
    /// Our standard error.
    Stderr,
    /// Nowhere.
    #[default]
    Nowhere,
}

impl Pipe {
    /// A stream; it is read without waiting.
    ///
    /// # Errors
    /// If the pipe cannot be set up.
    pub fn new(from: io::PipeReader, to: Onward) -> io::Result<Self> {
        Ok(Self { from: unwaiting(from)?, to, lines: Lines::default(), closed: false })
    }

    /// Forwards the available output and collects the lines that mean something. A read error ends the stream.
    fn drain(&mut self, heard: &mut Vec<Line>) {
        let Self { from, to, lines, closed } = self;
        *closed = *closed
            || read_present(from, &mut |bytes| {
                to.pass_on(bytes);
                lines.take(bytes, &mut |line, over| heard.extend(Line::parse(line, over)));
            })
            .unwrap_or(true);
        if *closed {
            // The last line may lack its newline.
            lines.take(b"\n", &mut |line, over| heard.extend(Line::parse(line, over)));
        }
    }
}

impl Onward {
    /// Write errors are ignored, so that a closed output does not stop the recording.
    fn pass_on(self, bytes: &[u8]) {
        let _ = match self {
            Self::Stdout => io::stdout().write_all(bytes).and_then(|()| io::stdout().flush()),
            Self::Stderr => io::stderr().write_all(bytes),
            Self::Nowhere => Ok(()),
        };
    }
}

impl SharedTrace {
    /// A trace with an initial tree and a size limit in bytes. Without a walker, no call sites are captured.
    #[must_use]
    pub fn new(start: Start, limit: u64, walker: Option<Walker>) -> Self {
        let Start { recording, inos, dirs, root, bytes } = start;
        let mut writer = TraceWriter {
            recording,
            next: u32::try_from(inos.len()).expect("fewer files than 2^32"),
            inos,
            dirs,
            dir_numbers: HashMap::new(),
            next_dir: 0,
            root,
            calls: HashMap::new(),
            tasks: HashMap::new(),
            written: Arena::default(),
            bytes,
            limit,
            full: false,
            is_deaf: false,
            is_cut_short: false,
            range_syncs: RangeSyncs::default(),
            client: None,
            has_sync_after_reply: false,
            started: Instant::now(),
        };
        writer.number_initial_dirs();
        Self {
            inner: Mutex::new(writer),
            pipes: Mutex::default(),
            walker,
            writeback: Writeback::default(),
            holds: Holds::default(),
            has_server: AtomicBool::new(false),
        }
    }

    /// The site of the call that a thread is blocked in, or 0. The trace lock must not be held.
    pub fn site(&self, tid: u32) -> u32 {
        self.walker.as_ref().filter(|_| tid != 0).map_or(0, |walker| walker.site(tid))
    }

    /// Whether the trace is full. Returns `false` instead of waiting for the lock.
    pub fn looks_full(&self) -> bool {
        self.inner.try_lock().is_ok_and(|writer| writer.full)
    }

    /// Locks the trace if that needs no wait. The tracer may hold the lock while it waits for a lookup.
    pub(super) fn try_lock(&self) -> Option<MutexGuard<'_, TraceWriter>> {
        self.inner.try_lock().ok()
    }

    /// Adds a stream to scan for notes.
    pub fn listen(&self, pipe: Pipe) {
        lock(&self.pipes).push(pipe);
    }

    /// Adds the stream that tells when a server's client starts and exits.
    pub(super) fn listen_to_server(&self, events: Pipe) {
        self.has_server.store(true, Ordering::Relaxed);
        self.listen(events);
    }

    pub(super) fn has_server(&self) -> bool {
        self.has_server.load(Ordering::Relaxed)
    }

    /// Whether a held sync may return now. `queued` are the threads that wait for the recorder.
    pub(super) fn may_return(&self, hold: &mut Hold, queued: &[Pid]) -> bool {
        let writer = self.lock();
        let is_running = writer.is_client_running() && !writer.is_deaf;
        let client = writer.client;
        drop(writer);
        if !is_running {
            return true;
        }
        let may_return = self.holds.may_return(hold, client, queued);
        if may_return {
            let mut writer = self.lock();
            writer.has_sync_after_reply |= self.holds.leaves_reply(hold);
        }
        may_return
    }

    /// A thread of a server or its client is about to write to a descriptor.
    pub(super) fn writes(&self, thread: Pid, descriptor: &Path) {
        if self.holds.writes(thread, descriptor) {
            self.lock().has_sync_after_reply = false;
        }
    }

    /// Locks the trace, and records all notes that the program has printed so far.
    pub fn lock(&self) -> MutexGuard<'_, TraceWriter> {
        let mut writer = lock(&self.inner);
        let mut heard = Vec::new();
        lock(&self.pipes).iter_mut().for_each(|pipe| pipe.drain(&mut heard));
        heard.into_iter().for_each(|line| writer.hear(line));
        writer
    }

    /// Preallocates memory for written data, off the recorder's critical path.
    pub fn prepare(&self) {
        if lock(&self.inner).written.wants_piece() {
            let piece = arena::piece();
            lock(&self.inner).written.take_piece(piece);
        }
    }

    /// Whether every stream has ended.
    pub fn is_silent(&self) -> bool {
        lock(&self.pipes).iter().all(|pipe| pipe.closed)
    }

    /// The recording so far.
    pub fn take(&self) -> Recording {
        let (sites, modules) = self.walker.as_ref().map_or((vec![Vec::new()], Vec::new()), Walker::list);
        let mut writer = self.lock();
        let TraceWriter { written, recording, .. } = &mut *writer;
        written.give_to(&mut recording.trace.steps);
        notes::complete_client(recording);
        Recording { sites, modules, ..std::mem::take(recording) }
    }
}

/// The initial state of a trace.
#[derive(Debug, Default)]
pub struct Start {
    /// A recording without steps.
    pub recording: Recording,
    /// The file of each of the host's inode numbers.
    pub inos: HashMap<u64, Ino>,
    /// The parent and name of each directory but the root.
    pub dirs: HashMap<u64, (u64, String)>,
    /// The root's inode number.
    pub root: u64,
    /// How many bytes the files hold.
    pub bytes: u64,
}

impl TraceWriter {
    /// How many steps there are.
    #[must_use]
    pub fn steps(&self) -> usize {
        self.recording.trace.steps.len()
    }

    /// Whether the limit was reached and something is missing.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.full
    }

    /// A thread that begins a call now.
    #[must_use]
    pub fn who(&self, call: &'static str, tid: u32) -> Who {
        Who { call, tid, entered: self.steps(), site: 0 }
    }

    /// Records a completed operation other than a write.
    pub fn note(&mut self, who: Who, op: Op) {
        self.push(who, Step::with_partial_blocks(op));
    }

    /// Records a write.
    pub fn note_write(&mut self, who: Who, ino: Ino, offset: u64, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        let step = self.steps();
        self.push(who, Op::Write { ino, offset, data: Arc::default() }.into());
        if self.steps() > step {
            self.written.take(step, bytes);
        }
    }

    /// Records a write that is part of a larger copy.
    ///
    /// # Errors
    /// If the trace is full, so that the caller stops reading.
    pub fn note_piece(&mut self, who: Who, ino: Ino, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.note_write(who, ino, at, bytes);
        if self.full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Records a sync that returned. It began when there were `who.entered` steps.
    pub fn note_sync(&mut self, who: Who, op: Op, failed: bool) {
        let since = (who.entered < self.steps()).then_some(who.entered);
        self.push(who, Step { op, failed, since });
    }

    fn push(&mut self, who: Who, step: Step) {
        if self.is_cut_short {
            return;
        }
        self.bytes += STEP + names_of(&step.op) as u64;
        self.full |= self.bytes > self.limit;
        if self.full {
            return;
        }
        let micros = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
        let (call, task) = (self.call(who.call), self.task(who.tid));
        self.recording.metas.push(Meta { call, task, entered: who.entered as u64, micros, site: who.site });
        self.recording.trace.steps.push(step);
    }

    /// Ignores all further notes and steps.
    pub(super) fn freeze(&mut self) {
        self.stop_listening();
        self.full = true;
    }

    /// Ends the trace with a gap. Later crash states would be wrong, and could accuse a correct program.
    pub(super) fn cut_short(&mut self, path: String, reason: &str) {
        if !self.is_cut_short {
            self.gap(path, reason);
        }
        self.stop_listening();
        self.is_cut_short = true;
    }

    /// Whether the trace ends before the program did.
    pub(super) fn is_cut_short(&self) -> bool {
        self.is_cut_short
    }

    /// Ignores all further notes.
    pub(super) fn stop_listening(&mut self) {
        self.is_deaf = true;
    }

    /// Records an acknowledgement or announcement.
    pub fn say(&mut self, note: Note) {
        if self.is_deaf {
            return;
        }
        let number = u32::try_from(self.recording.notes.len()).expect("fewer notes than 2^32");
        let call = if note.ack().is_some() { "ack" } else { "begin" };
        self.bytes += note.text().len() as u64;
        let who = self.who(call, 0);
        self.push(who, Op::Mark(number).into());
        if !self.full {
            self.recording.notes.push(note);
        }
    }

    /// Records a gap, once for each file and reason.
    pub fn gap(&mut self, path: String, reason: &str) {
        let gap = Gap { path, reason: reason.to_owned() };
        if !self.recording.gaps.contains(&gap) {
            self.recording.gaps.push(gap);
        }
    }

    fn call(&mut self, name: &'static str) -> u32 {
        let calls = &mut self.recording.calls;
        *self.calls.entry(name).or_insert_with(|| {
            calls.push(name.to_owned());
            u32::try_from(calls.len() - 1).expect("fewer than 2^32 call names")
        })
    }

    fn task(&mut self, tid: u32) -> u32 {
        let tasks = &mut self.recording.tasks;
        *self.tasks.entry(tid).or_insert_with(|| {
            tasks.push(task(tid));
            u32::try_from(tasks.len() - 1).expect("fewer threads than 2^32")
        })
    }

    /// Assigns a fresh [`Ino`] to a host inode number, which may have been reused.
    pub fn new_ino(&mut self, backing_ino: u64) -> Ino {
        let ino = Ino(self.next);
        self.next += 1;
        self.inos.insert(backing_ino, ino);
        ino
    }

    /// The file of one of the host's inode numbers.
    #[must_use]
    pub fn ino(&self, backing_ino: u64) -> Option<Ino> {
        self.inos.get(&backing_ino).copied()
    }

    /// The path of a name in a directory; `None` if the directory itself has lost its name.
    #[must_use]
    pub fn path(&self, dir: u64, name: &str) -> Option<String> {
        let above = self.dir_path(dir)?;
        Some(if above.is_empty() { name.to_owned() } else { format!("{above}/{name}") })
    }

    /// A directory's path; the root's is empty.
    #[must_use]
    pub fn dir_path(&self, dir: u64) -> Option<String> {
        if dir == self.root {
            return Some(String::new());
        }
        let (parent, name) = self.dirs.get(&dir)?;
        self.path(*parent, name)
    }

    /// Notes where a directory is now.
    pub fn place_dir(&mut self, dir: u64, parent: u64, name: &str) {
        self.dirs.insert(dir, (parent, name.to_owned()));
    }
}

/// How many bytes the names in an operation have.
fn names_of(op: &Op) -> usize {
    let more = match op {
        Op::SyncDir { path } | Op::Symlink { target: path, .. } => path.len(),
        _ => 0,
    };
    names(op).iter().map(|name| name.len()).sum::<usize>() + more
}

/// Reads a thread's name and process ID. Neither file takes its mmap lock.
fn task(tid: u32) -> Task {
    if tid == 0 {
        return Task::default();
    }
    let read = |what: &str| fs::read_to_string(format!("/proc/{tid}/{what}")).unwrap_or_default();
    let status = read("status");
    let pid =
        status.lines().find_map(|line| line.strip_prefix("Tgid:")).and_then(|pid| pid.trim().parse().ok());
    Task { tid, pid: pid.unwrap_or(tid), name: read("comm").trim_end().to_owned() }
}
