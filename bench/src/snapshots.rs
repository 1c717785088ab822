//! `seawall-bench snapshots`: full, incremental and interrupted transfers of a tar archive of the Rust toolchain.
//!
//! The command fails if it misses an objective for size or memory. Throughput objectives are only reported.

mod stores;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use nix::sys::resource::{UsageWho, getrusage};
use seawall::vfs::os::OsVfs;
use seawall::vfs::{File as _, Vfs, write_all_at};
use seawall::{ChunkRef, CreateOptions, Digest, Entry, GroupId, LogId};
use seawall_bench::results::{figures, paired};
use seawall_bench::stats::Estimate;
use seawall_bench::table::{Column, Printer, TEXT, note};
use serde::Serialize;
use serde_json::json;

use crate::plots;
use crate::small::milliseconds;
use stores::Stores;

const MIB: f64 = 1_048_576.0;
/// The most that `seawall snapshot import` has read but not stored.
const IMPORT_QUEUE_BYTES: u64 = 48 << 20;
const COLUMNS: [Column<'_>; 3] =
    [("what", "what", TEXT), ("value", "value", 2), ("objective", "verdict", TEXT)];

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Size of the snapshot in MiB.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..1 << 20))]
    mib: u64,
    /// Number of places over which a 1 % change is spread.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    places: u64,
    /// Number of times to kill the sender or the receiver, alternately.
    #[arg(long, default_value_t = 50)]
    kills: usize,
    /// Number of rounds for timing snapshot writes.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    /// Random seed for the changes and the kills.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Plot the results against their objectives to this SVG file.
    #[arg(long)]
    plot: Option<PathBuf>,
    /// Print one JSON object per line instead of a table.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum Objective {
    None,
    AtMost(f64),
    /// Used for throughput.
    AtLeast(f64),
}

struct Figure {
    what: String,
    value: f64,
    objective: Objective,
}

impl Figure {
    /// How much of what the objective allows is used.
    fn share(&self) -> Option<f64> {
        match self.objective {
            Objective::None => None,
            Objective::AtMost(most) => Some(self.value / most),
            Objective::AtLeast(least) => Some(least / self.value),
        }
    }
}

struct Run<'a> {
    args: &'a Args,
    printer: Printer<'a>,
    stores: Stores,
    random: fastrand::Rng,
    figures: Vec<Figure>,
    /// What the snapshot holds.
    file: PathBuf,
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> Result<()> {
        let Self { mib, places, kills, seed, .. } = self;
        let again =
            format!("seawall-bench snapshots --mib {mib} --places {places} --kills {kills} --seed {seed}");
        note(self.json, &format!("{again}\n"))?;
        let printer = Printer::new(self.json, &COLUMNS)?;
        let (stores, random) = (Stores::new(dir)?, fastrand::Rng::with_seed(*seed));
        let mut run =
            Run { args: self, printer, file: stores.path("files.tar"), stores, random, figures: Vec::new() };
        toolchain(&run.file, mib << 20)?;
        let whole = run.first()?;
        run.killed(whole)?;
        run.changed("overwritten", *places, whole, Objective::AtMost(5.0))?;
        run.changed("inserted", *places, whole, Objective::AtMost(5.0))?;
        run.changed("overwritten", 16 * places, whole, Objective::None)?;
        let peak = getrusage(UsageWho::RUSAGE_CHILDREN)?.max_rss() as f64 / 1024.0;
        run.say("peak memory of any command, MiB", peak, Objective::AtMost(64.0))?;
        run.writing()?;
        if let Some(path) = &self.plot {
            let share =
                |f: &Figure| Some((format!("{}: {:.2}", f.what, f.value), Estimate::of(&[f.share()?])));
            let title = "The share of each objective's allowance that is used".into();
            let image = plots::ratios(&[(title, run.figures.iter().filter_map(share).collect())], 0.05..2.0)?;
            fs::write(path, image).with_context(|| format!("writing {}", path.display()))?;
        }
        let missed =
            run.figures.iter().find(|f| matches!(f.objective, Objective::AtMost(most) if f.value > most));
        missed.map_or(Ok(()), |figure| anyhow::bail!("missed: {}; {again}", figure.what))
    }
}

impl Run<'_> {
    fn say(&mut self, what: &str, value: f64, objective: Objective) -> Result<()> {
        let figure = Figure { what: what.into(), value, objective };
        let verdict = if figure.share() > Some(1.0) { "MISSED" } else { "reached" };
        let verdict = match objective {
            Objective::None => String::new(),
            Objective::AtMost(most) => format!("at most {most}: {verdict}"),
            Objective::AtLeast(least) => format!("at least {least}: {verdict}"),
        };
        self.printer
            .row(&json!({ "what": what, "value": value, "objective": objective, "verdict": verdict }))?;
        self.figures.push(figure);
        Ok(())
    }

    /// Publishes and transfers the whole snapshot. Returns the bytes sent.
    fn first(&mut self) -> Result<u64> {
        let (mib, begun) = (self.args.mib as f64, Instant::now());
        self.stores.publish(&self.file)?;
        self.say("write and publish, MiB/s", mib / begun.elapsed().as_secs_f64(), Objective::None)?;
        let begun = Instant::now();
        let (whole, _) = self.stores.transfer("2")?;
        // What a link of 1 Gbit/s carries.
        self.say(
            "transfer and install, MiB/s",
            mib / begun.elapsed().as_secs_f64(),
            Objective::AtLeast(120.0),
        )?;
        self.stores.compare("2", &self.file)?;
        self.say("sent, compressed, MiB", whole as f64 / MIB, Objective::None).map(|()| whole)
    }

    fn killed(&mut self, whole: u64) -> Result<()> {
        let mut points: Vec<u64> = (0..self.args.kills).map(|_| self.random.u64(1..whole)).collect();
        points.sort_unstable();
        let mut arrived = 0;
        let mut may_be_unstored = 0;
        for (n, point) in points.into_iter().enumerate() {
            self.stores.kill_after("3", point - arrived, n % 2)?;
            // Only a killed receiver loses its queue, and never what an earlier attempt has stored.
            if n % 2 == 1 {
                may_be_unstored += IMPORT_QUEUE_BYTES.min(point - arrived);
            }
            arrived = point;
        }
        let again = arrived + self.stores.transfer("3")?.0 - whole;
        self.stores.compare("3", &self.file)?;
        let what = format!("sent again over {} kills, % of what had arrived", self.args.kills);
        let allowed = 10.0 + percent(may_be_unstored, arrived.max(1)).ceil();
        self.say(&what, percent(again, arrived.max(1)), Objective::AtMost(allowed))
    }

    fn changed(&mut self, how: &str, places: u64, whole: u64, objective: Objective) -> Result<()> {
        let (fixed, had) = (fixed_chunks(&self.file)?, self.stores.chunks()?);
        self.change(places, how == "inserted")?;
        self.stores.publish(&self.file)?;
        let (sent, count) = self.stores.transfer("2")?;
        self.stores.compare("2", &self.file)?;
        let (new, len) = (lacking(&had, &self.stores.chunks()?), fs::metadata(&self.file)?.len());
        ensure!(count == new.len(), "{count} chunks were asked for, and {} are new", new.len());
        let what = format!("1 % {how} in {places} places: sent, %");
        self.say(&what, percent(new.iter().sum(), len), objective)?;
        self.say("the same, of the compressed bytes", percent(sent, whole), Objective::None)?;
        let fixed = lacking(&fixed, &fixed_chunks(&self.file)?).iter().sum();
        self.say("the same, if chunks were 1 MiB each", percent(fixed, len), Objective::None)
    }

    /// The new bytes are the old ones plus one, so that they compress alike.
    fn change(&mut self, places: u64, inserts: bool) -> Result<()> {
        let old = File::open(&self.file)?;
        fs::remove_file(&self.file)?;
        let (mut new, stretch) = (File::create(&self.file)?, old.metadata()?.len() / places);
        let mut bytes = vec![0; usize::try_from(stretch / 100)?];
        for _ in 0..places {
            let before = io::copy(&mut (&old).take(self.random.u64(..stretch - stretch / 100)), &mut new)?;
            (&old).read_exact(&mut bytes)?;
            if inserts {
                new.write_all(&bytes)?;
            }
            bytes.iter_mut().for_each(|byte| *byte = byte.wrapping_add(1));
            new.write_all(&bytes)?;
            io::copy(&mut (&old).take(stretch - stretch / 100 - before), &mut new)?;
        }
        Ok(io::copy(&mut &old, &mut new).map(drop)?)
    }

    fn writing(&mut self) -> Result<()> {
        let (chunks, group, mut turns) = (self.stores.chunks()?, GroupId(1), 0);
        let names =
            ["seawall", "the zstd command", "zstd, a sync for each chunk", "zstd, eight files at once"];
        let all = paired(self.args.rounds.try_into()?, &names, |way| {
            turns += 1;
            let dir = self.stores.path(&format!("turn-{turns}"));
            let create = CreateOptions { segment_bytes: 1 << 20, ..CreateOptions::new(1, 1) };
            let engine = seawall_bench::store::create(&dir, &create)?;
            engine.create_group(group)?;
            engine.append(group, &[Entry::command(1, 1, *b"")])?;
            let ours = || {
                let mut writer = engine.snapshot_writer(group, LogId::new(1, 1), b"")?;
                writer.read_from(File::open(&self.file)?)?;
                Ok(writer.publish().map(drop)?)
            };
            let theirs = |window| Ok(zstd_alone(&File::open(&self.file)?, &chunks, &dir, window)?);
            let ways: [&dyn Fn() -> Result<()>; 4] =
                [&ours, &|| zstd_command(&self.file, &dir), &|| theirs(1), &|| theirs(8)];
            // Flush earlier writes before timing this one.
            nix::unistd::syncfs(File::open(&dir)?)?;
            let ms = milliseconds(ways[way])?;
            drop(engine);
            empty_files(&dir)?;
            Ok(figures([("ms", ms)]))
        })?;
        let beside = |way: usize| all[way].ratio(&all[0], "ms").map_or(f64::NAN, |ratio| ratio.median);
        let least = Objective::AtLeast(0.9);
        self.say("writing, of the speed of the command zstd and one sync", beside(1), least)?;
        self.say("writing, of the speed of zstd and a sync for each chunk", beside(2), least)?;
        self.say("the same, if zstd too put its syncs off for eight files", beside(3), Objective::None)
    }
}

/// Truncates files instead of removing them: ext4 without a journal creates files slowly after removals.
fn empty_files(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| empty_files(&entry?.path()))
    } else {
        File::create(path).map(drop)
    }
}

fn percent(part: u64, whole: u64) -> f64 {
    100.0 * part as f64 / whole as f64
}

/// The first bytes of a tar of the toolchain.
fn toolchain(file: &Path, bytes: u64) -> Result<()> {
    // The shell does not wait for rustc, so its memory stays out of `RUSAGE_CHILDREN`.
    let root = Command::new("sh").args(["-c", "rustc --print sysroot &"]).output()?.stdout;
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--mtime=@0", "-c", "-C", str::from_utf8(&root)?.trim(), "."]);
    let mut tar = tar.stdout(Stdio::piped()).spawn().context("starting tar")?;
    let found = io::copy(&mut tar.stdout.as_mut().context("a pipe")?.take(bytes), &mut File::create(file)?)?;
    tar.kill().and_then(|()| tar.wait())?;
    ensure!(found == bytes, "the files under `rustc --print sysroot` are {} MiB: lower --mib", found >> 20);
    Ok(())
}

fn fixed_chunks(file: &Path) -> Result<Vec<ChunkRef>> {
    let (file, mut bytes, mut all) = (File::open(file)?, Vec::new(), Vec::new());
    while (&file).take(1 << 20).read_to_end(&mut bytes)? > 0 {
        all.push(ChunkRef { hash: Digest::of(&bytes), raw_len: bytes.len().try_into()? });
        bytes.clear();
    }
    Ok(all)
}

/// The lengths of the chunks that a store with `had` needs for `wanted`.
fn lacking(had: &[ChunkRef], wanted: &[ChunkRef]) -> Vec<u64> {
    let mut had: BTreeSet<_> = had.iter().map(|part| part.hash).collect();
    wanted.iter().filter(|part| had.insert(part.hash)).map(|part| part.raw_len.into()).collect()
}

/// Runs the zstd command with seawall's level and thread count.
fn zstd_command(file: &Path, dir: &Path) -> Result<()> {
    let out = File::create(dir.join("zstd"))?;
    let mut zstd = Command::new("zstd");
    let status = zstd.args(["-1", "-T3", "-q", "-c"]).arg(file).stdout(out.try_clone()?).status();
    ensure!(status.context("starting zstd (Debian's package of that name)")?.success(), "zstd failed");
    Ok(out.sync_all()?)
}

/// Compresses seawall's chunks into one synced file each, without chunking or hashing.
/// A thread writes `window` files before it syncs them.
fn zstd_alone(file: &File, chunks: &[ChunkRef], dir: &Path, window: usize) -> io::Result<()> {
    let dir = dir.join(window.to_string());
    fs::create_dir(&dir)?;
    let vfs = OsVfs::at(&dir);
    let lengths = chunks.iter().map(|part| part.raw_len);
    let pieces =
        Mutex::new(lengths.scan(0, |at, len| Some((std::mem::replace(at, *at + u64::from(len)), len))));
    let work = || {
        let (mut zstd, mut raw, mut packed) =
            (zstd::bulk::Compressor::new(1)?, vec![0; 1 << 20], vec![0; 2 << 20]);
        let (mut written, next) = (Vec::new(), || seawall_bench::lock(&pieces).next());
        loop {
            for (at, len) in std::iter::from_fn(next).take(window) {
                file.read_exact_at(&mut raw[..len as usize], at)?;
                let len = zstd.compress_to_buffer(&raw[..len as usize], &mut packed[..])?;
                let out = vfs.create(&at.to_string())?;
                write_all_at::<OsVfs>(&out, &packed[..len], 0)?;
                if window > 1 {
                    out.begin_sync(0, len as u64);
                }
                written.push(out);
            }
            if written.is_empty() {
                return io::Result::Ok(());
            }
            written.drain(..).try_for_each(|out| out.sync_data())?;
        }
    };
    std::thread::scope(|scope| {
        [(); 3]
            .map(|()| scope.spawn(work))
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no panic"))
    })?;
    File::open(dir)?.sync_all()
}
