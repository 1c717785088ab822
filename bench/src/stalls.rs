//! `seawall-bench stalls`: the longest waits while a sync stalls or segments are recycled.
//!
//! Three threads each make one call per millisecond. Calls that overlap the event are compared with those that do not.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use seawall::vfs::os::{OsFile, OsVfs};
use seawall::vfs::{Access, File, Vfs};
use seawall::{CreateOptions, Digest, Engine, Entry, GroupId, Index, LogId, Options, WriteBatch};
use seawall_bench::lock;
use seawall_bench::store::at_full_size;
use seawall_bench::table::{Column, Printer, TEXT};
use serde_json::json;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// How long a sync stalls, in milliseconds.
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(1..))]
    stall: u64,
    /// Number of segments that the compaction frees.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u64).range(1..))]
    segments: u64,
    /// Print one JSON object per line instead of a table.
    #[arg(long)]
    json: bool,
}

const CALLERS: [&str; 3] = ["read of an entry", "append, taken", "append, durable"];
/// The groups of the two that append; the first is read as well.
const TAKEN: GroupId = GroupId(1);
const DURABLE: GroupId = GroupId(2);
const SEGMENT: u64 = 16 << 20;
const PACE: Duration = Duration::from_millis(1);
/// Undisturbed time before the event.
const CALM: Duration = Duration::from_secs(2);

const COLUMNS: [Column<'_>; 5] = [
    ("event", "situation", TEXT),
    ("duration, ms", "lasted_ms", 0),
    ("call", "caller", TEXT),
    ("longest wait, ms", "during_ms", 2),
    ("without the event, ms", "beside_ms", 2),
];

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let temporary = tempfile::tempdir_in(dir)?;
        let printer = Printer::new(self.json, &COLUMNS)?;
        for situation in ["a batch's sync stalls", "a rotation's sync stalls", "segments are recycled"] {
            let (lasted, waits) = self.measure(&temporary.path().join("store"), situation)?;
            for (caller, [during, beside]) in CALLERS.into_iter().zip(waits) {
                let [beside, during, lasted] = [beside, during, lasted].map(|time| time.as_secs_f64() * 1e3);
                printer.row(&json!({
                    "situation": situation, "caller": caller, "beside_ms": beside, "during_ms": during, "lasted_ms": lasted,
                }))?;
            }
        }
        Ok(())
    }

    /// How long the situation lasted, and for each caller the longest wait then and before.
    fn measure(&self, store: &Path, situation: &str) -> anyhow::Result<(Duration, [[Duration; 2]; 3])> {
        let vfs = StallingVfs { inner: OsVfs::at(store), next: Arc::default() };
        let create = CreateOptions { segment_bytes: SEGMENT, ..at_full_size() };
        Engine::create_in(&vfs, &create)?;
        let (engine, _) = Engine::open_in(vfs.clone(), Options::default())?;
        engine.create_group(TAKEN)?;
        engine.create_group(DURABLE)?;
        let filled = self.fill(&engine)?;
        engine.maintain()?;
        let over = AtomicBool::new(false);
        let stall = Duration::from_millis(self.stall);
        let (began, ended, calls) = thread::scope(|scope| {
            let (engine, over, vfs) = (&engine, &over, &vfs);
            let reader = scope.spawn(move || {
                paced(over, |n| {
                    let index = Index(filled - n % 1_000);
                    ensure!(engine.read(TAKEN, index..index.next(), 0)?.len() == 1, "an entry is gone");
                    Ok(())
                })
            });
            let taken = scope.spawn(move || {
                paced(over, |n| {
                    // Write large entries to force a rotation, but only while preallocated segments are available.
                    let is_prepared = engine.status().reserve > RESERVE;
                    let bytes = if vfs.awaits_names() && is_prepared { 64 << 10 } else { 256 };
                    let mut batch = WriteBatch::new();
                    batch.append(TAKEN, Entry::command(filled + 1 + n, 1, vec![7; bytes]));
                    engine.write(batch)?.on_durable(drop);
                    Ok(())
                })
            });
            let durable = scope.spawn(move || {
                paced(over, |n| Ok(engine.append(DURABLE, &[Entry::command(1 + n, 1, vec![7; 256])])?))
            });
            thread::sleep(CALM);
            let begun = Instant::now();
            let lasted = match situation {
                "segments are recycled" => compact(engine, filled).map(|()| (begun, Instant::now())),
                "a batch's sync stalls" => vfs.stall(Sync::Data, stall),
                _ => vfs.stall(Sync::Names, stall),
            };
            over.store(true, Ordering::Relaxed);
            let calls = [reader, taken, durable].map(|caller| caller.join().expect("a caller panicked"));
            lasted.map(|(began, ended)| (began, ended, calls))
        })?;
        engine.close()?;
        std::fs::remove_dir_all(store)?;
        let mut waits = [[Duration::ZERO; 2]; 3];
        for (calls, [during, beside]) in calls.into_iter().zip(&mut waits) {
            for (begun, wait) in calls? {
                let meets = begun < ended && begun + wait > began;
                let longest = if meets { &mut *during } else { &mut *beside };
                *longest = wait.max(*longest);
            }
        }
        Ok((ended - began, waits))
    }

    /// Fills more segments than the compaction will free, and returns the last index.
    fn fill(&self, engine: &Engine<StallingVfs>) -> anyhow::Result<u64> {
        let entries = (self.segments + 1) * SEGMENT / (64 << 10);
        for first in (1..=entries).step_by(32) {
            let some = (first..first + 32).map(|index| Entry::command(index, 1, vec![7; 64 << 10]));
            engine.append(TAKEN, &some.collect::<Vec<_>>())?;
        }
        let last = entries.next_multiple_of(32);
        for index in last + 1..=last + 1_000 {
            let mut batch = WriteBatch::new();
            batch.append(TAKEN, Entry::command(index, 1, vec![7; 256]));
            engine.write(batch)?.on_durable(drop);
        }
        Ok(last + 1_000)
    }
}

/// Compacts the large entries and recycles their segments.
fn compact(engine: &Engine<StallingVfs>, filled: u64) -> anyhow::Result<()> {
    let upto = filled - 1_000;
    engine.record_external_snapshot(TAKEN, LogId::new(upto, 1), Digest([1; 32]))?;
    engine.compact_prefix(TAKEN, Index(upto))?;
    Ok(engine.maintain()?)
}

/// Preallocated segments that appends may not use.
const RESERVE: usize = 4;

type Calls = Vec<(Instant, Duration)>;

/// Repeats `call` until `over` is set. Returns each call's start time and duration.
fn paced(over: &AtomicBool, mut call: impl FnMut(u64) -> anyhow::Result<()>) -> anyhow::Result<Calls> {
    let mut calls = Vec::new();
    for n in 0.. {
        if over.load(Ordering::Relaxed) {
            break;
        }
        let begun = Instant::now();
        call(n)?;
        calls.push((begun, begun.elapsed()));
        thread::sleep(PACE.saturating_sub(begun.elapsed()));
    }
    Ok(calls)
}

/// A sync of a file or of a directory.
#[derive(Clone, Copy, PartialEq)]
enum Sync {
    Data,
    Names,
}

/// The sync to stall, the duration, and a channel for the stall's start and end.
type Stall = (Sync, Duration, Sender<(Instant, Instant)>);

/// The real file system, with one sync delayed on request.
#[derive(Clone)]
struct StallingVfs {
    inner: OsVfs,
    next: Arc<Mutex<Option<Stall>>>,
}

impl StallingVfs {
    /// Stalls the next sync of this kind, and returns the stall's start and end.
    fn stall(&self, sync: Sync, long: Duration) -> anyhow::Result<(Instant, Instant)> {
        let (told, stalled) = channel();
        *lock(&self.next) = Some((sync, long, told));
        stalled.recv_timeout(long + Duration::from_secs(60)).context("no such sync came in a minute")
    }

    /// Whether a requested stall of a directory sync is still pending.
    fn awaits_names(&self) -> bool {
        matches!(*lock(&self.next), Some((Sync::Names, ..)))
    }

    fn pass(&self, sync: Sync) {
        let next = lock(&self.next).take_if(|(stalls, ..)| *stalls == sync);
        if let Some((_, long, told)) = next {
            let began = Instant::now();
            thread::sleep(long);
            // The receiver is gone if it timed out.
            let _ = told.send((began, Instant::now()));
        }
    }

    fn opened(&self, inner: OsFile) -> StallingFile {
        StallingFile { inner, vfs: self.clone() }
    }
}

struct StallingFile {
    inner: OsFile,
    vfs: StallingVfs,
}

impl Vfs for StallingVfs {
    type File = StallingFile;
    const PIECE: usize = OsVfs::PIECE;
    const OPEN_FILES: usize = OsVfs::OPEN_FILES;

    fn create_root(&self) -> io::Result<()> {
        self.inner.create_root()
    }
    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.inner.create_dir(path)
    }
    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }
    fn create(&self, path: &str) -> io::Result<StallingFile> {
        Ok(self.opened(self.inner.create(path)?))
    }
    fn open(&self, path: &str, access: Access) -> io::Result<StallingFile> {
        Ok(self.opened(self.inner.open(path, access)?))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.inner.remove(path)
    }
    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.pass(Sync::Names);
        self.inner.sync_dir(dir)
    }
    fn available_space(&self) -> io::Result<u64> {
        self.inner.available_space()
    }
    fn entropy(&self) -> io::Result<[u8; 16]> {
        self.inner.entropy()
    }
}

impl File for StallingFile {
    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.inner.read_at(buf, offset)
    }
    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<usize> {
        self.inner.write_at(buf, offset)
    }
    fn write_vectored_at(&self, slices: &[io::IoSlice<'_>], offset: u64) -> io::Result<usize> {
        self.inner.write_vectored_at(slices, offset)
    }
    fn begin_sync(&self, offset: u64, len: u64) {
        self.inner.begin_sync(offset, len);
    }
    fn allocate(&self, len: u64) -> io::Result<bool> {
        self.inner.allocate(len)
    }
    fn release(&self) {
        self.inner.release();
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.inner.set_len(len)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.vfs.pass(Sync::Data);
        self.inner.sync_data()
    }
    fn sync_all(&self) -> io::Result<()> {
        self.inner.sync_all()
    }
    fn try_lock(&self) -> io::Result<bool> {
        self.inner.try_lock()
    }
    fn is_named(&self, path: &str) -> io::Result<bool> {
        self.inner.is_named(path)
    }
}
