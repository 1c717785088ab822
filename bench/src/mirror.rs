//! `seawall-bench mirror`: appends and reads while a fault affects one mirror member, compared with a single disk.
//!
//! After the fault ends and the member has rejoined, each directory is read on its own to count lost entries.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{CreateOptions, Engine, Entry, GroupId, Index, Mirror, MirrorMode, Options, Store};
use seawall_bench::scratch::Scratch;
use seawall_bench::store::at_full_size;
use seawall_bench::table::{Column, Printer, TEXT};
use serde::Serialize;
use serde_json::json;

mod troubled;

use troubled::{Trouble, Troubled};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Directory for the second member, ideally on another disk [default: the same as for the first].
    #[arg(long)]
    second: Option<PathBuf>,
    /// Inject the faults into the second member instead of the first.
    #[arg(long)]
    trouble_second: bool,
    /// Duration of each fault, in milliseconds.
    #[arg(long, default_value_t = 2_000)]
    lasts: u64,
    /// How long a member may delay a write before the mirror degrades, in milliseconds.
    #[arg(long, default_value_t = 250)]
    patience: u64,
    /// Print one JSON object per line instead of a table.
    #[arg(long)]
    json: bool,
}

const GROUP: GroupId = GroupId(1);
/// Small, so that a full disk is met soon.
const SEGMENT: u64 = 1 << 20;
const PACE: Duration = Duration::from_millis(1);
/// Entries written before the fault. The corruption fault damages every tenth one.
const BEFORE: u64 = 100;
/// The run fails if the member has not rejoined by then.
const LIMIT: Duration = Duration::from_secs(120);
const COLUMNS: [Column<'_>; 9] = [
    ("fault", "trouble", TEXT),
    ("mirror", "mode", TEXT),
    ("appends", "acknowledged", 0),
    ("failed calls", "failed", 0),
    ("lost", "lost", 0),
    ("median, ms", "median_ms", 2),
    ("max, ms", "worst_ms", 1),
    ("rejoined after, ms", "back_ms", 0),
    ("status", "status", TEXT),
];

#[derive(Default, Serialize)]
struct Row {
    /// `None` for one disk.
    mode: Option<MirrorMode>,
    trouble: Trouble,
    acknowledged: u64,
    /// Appends and reads that ended in an error.
    failed: u64,
    lost: u64,
    median_ms: f64,
    worst_ms: f64,
    /// Time from the end of the fault until the member rejoined.
    back_ms: f64,
    status: String,
}

fn entry(index: u64) -> Entry {
    Entry::command(index, 1, format!("entry {index:09}.").repeat(16).into_bytes())
}

fn is_right(read: seawall::Result<Vec<Entry>>, index: u64) -> bool {
    read.is_ok_and(|entries| entries == [entry(index)])
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let printer = Printer::new(self.json, &COLUMNS)?;
        for trouble in [Trouble::None, Trouble::Killed, Trouble::Filled, Trouble::Stalled, Trouble::Rotted] {
            for mode in [None, Some(MirrorMode::Both), Some(MirrorMode::Either), Some(MirrorMode::Standby)] {
                let row = self.measure(dir, mode, trouble)?;
                printer.row(&json!(row))?;
                let is_masked = mode.is_none() || row.failed + row.lost == 0;
                ensure!(is_masked, "the mirror did not mask the fault of one member");
            }
        }
        Ok(())
    }

    fn measure(&self, dir: &Path, mode: Option<MirrorMode>, trouble: Trouble) -> anyhow::Result<Row> {
        let scratch = [Scratch::new(dir)?, Scratch::new(self.second.as_deref().unwrap_or(dir))?];
        let dirs = scratch.each_ref().map(Scratch::path);
        let disks = dirs.map(|dir| Troubled::new(OsVfs::at(dir)));
        Engine::create(dirs[0], &CreateOptions { segment_bytes: SEGMENT, ..at_full_size() })?;
        let mut row = Row { mode, trouble, ..Row::default() };
        if let Some(mode) = mode {
            let mirror =
                Mirror { patience: Duration::from_millis(self.patience), ..Mirror::new(dirs[1], mode) };
            let (sides, options) = (disks.clone(), Options { mirror: Some(mirror), ..Options::default() });
            let (engine, _) = Engine::open_mirrored_in(move |side| sides[side].clone(), options)?;
            self.load(&engine, &disks[usize::from(self.trouble_second)], &mut row)?;
            // Only a resync finds corruption on a member that was never read.
            engine.resync()?;
            if let Some(healed @ 1..) = engine.status().mirror.map(|mirror| mirror.healed) {
                row.status = format!("files healed: {healed}");
            }
            engine.close()?;
        } else {
            self.load(&Engine::open_in(disks[0].clone(), Options::default())?.0, &disks[0], &mut row)?;
        }
        for dir in &dirs[..=usize::from(mode.is_some())] {
            let (store, _) = Store::open_read_only(dir)?;
            let is_lost =
                |index: &u64| !is_right(store.read(GROUP, Index(*index)..Index(index + 1), 0), *index);
            row.lost += (1..=row.acknowledged).filter(is_lost).count() as u64;
        }
        Ok(row)
    }

    fn load<V: Vfs>(&self, engine: &Engine<V>, disk: &Troubled<OsVfs>, row: &mut Row) -> anyhow::Result<()> {
        engine.create_group(GROUP)?;
        (1..=BEFORE).try_for_each(|index| engine.append(GROUP, &[entry(index)]))?;
        row.mode.map(|_| engine.resync()).transpose()?;
        let (over, last, failed) = (AtomicBool::new(false), AtomicU64::new(BEFORE), AtomicU64::new(0));
        let paced = |call: &dyn Fn(u64) -> bool| {
            let timed = |n| {
                let begun = Instant::now();
                failed.fetch_add(u64::from(!call(n)), SeqCst);
                let took = begun.elapsed();
                thread::sleep(PACE.saturating_sub(took));
                took
            };
            (0..).take_while(|n| *n == 0 || !over.load(SeqCst)).map(timed).collect::<Vec<_>>()
        };
        let append = |_| {
            engine.append(GROUP, &[entry(last.load(SeqCst) + 1)]).map(|()| last.fetch_add(1, SeqCst)).is_ok()
        };
        let read = |n: u64| {
            let index = 1 + n * 7_919 % last.load(SeqCst);
            is_right(engine.read(GROUP, Index(index)..Index(index + 1), 0), index)
        };
        let mut times = thread::scope(|scope| {
            let writer = scope.spawn(|| paced(&append));
            scope.spawn(|| paced(&read));
            let suffered = self.suffer(engine, disk, row);
            over.store(true, SeqCst);
            suffered.map(|()| writer.join().expect("the writer panicked"))
        })?;
        times.sort_unstable();
        (row.median_ms, row.worst_ms) = (ms(times[times.len() / 2]), ms(times[times.len() - 1]));
        (row.acknowledged, row.failed) = (last.into_inner(), failed.into_inner());
        Ok(())
    }

    /// Injects the fault, removes it, and waits until the member has rejoined.
    fn suffer<V: Vfs>(
        &self,
        engine: &Engine<V>,
        disk: &Troubled<OsVfs>,
        row: &mut Row,
    ) -> anyhow::Result<()> {
        if row.trouble == Trouble::Rotted {
            corrupt(disk.inner.root())?;
        }
        disk.set(row.trouble);
        thread::sleep(Duration::from_millis(self.lasts));
        let status = engine.status();
        row.status = match (status.poison, status.mirror) {
            (Some(_), _) => "poisoned".into(),
            (_, Some(mirror)) => {
                let behind =
                    format!("{} KiB behind", mirror.lag_bytes[usize::from(self.trouble_second)] >> 10);
                mirror.out.map_or(behind, |out| out.to_string())
            }
            _ => String::new(),
        };
        disk.set(Trouble::None);
        let ended = Instant::now();
        while let Some(out) = engine.status().mirror.and_then(|mirror| mirror.out) {
            ensure!(ended.elapsed() < LIMIT, "the member did not rejoin: {out}");
            thread::sleep(PACE);
        }
        row.back_ms = ms(ended.elapsed());
        Ok(())
    }
}

/// Changes a byte in some of the first entries, which are in the oldest segment.
fn corrupt(dir: &Path) -> anyhow::Result<()> {
    let paths = fs::read_dir(dir)?.flatten().map(|file| file.path());
    let oldest =
        paths.filter(|path| path.extension().is_some_and(|end| end == "seg")).min().context("no segment")?;
    let (bytes, file) = (fs::read(&oldest)?, fs::File::options().write(true).open(&oldest)?);
    for data in (1..=BEFORE).step_by(10).map(|index| entry(index).data) {
        let at =
            bytes.windows(data.len()).position(|window| *window == *data).context("an entry is not there")?;
        file.write_all_at(b"?", at as u64)?;
    }
    Ok(file.sync_data()?)
}
