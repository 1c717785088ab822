//! Measures what a node that is behind waits for on its own disk: cold reads, the open, and the import of a snapshot.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use seawall_bench::device::Device;
use seawall_bench::reopen::{Answer, Cost, Request};
use seawall_bench::results::{FLUSHES, Figures, MEMORY_MIB, Series, THROUGHPUT, TIME, figures, paired};
use seawall_bench::scratch::Scratch;

use super::measure::Host;
use super::rows::{COPY, Row};
use crate::child::{Home, output};
use crate::open::{fill, filled};

/// 101 groups with a little over 5,000 entries of 256 B each.
const INTERLEAVED: [&str; 5] = ["--mib", "124", "--groups", "101", "--interleaved"];
const COLD_ENTRIES: u64 = 5000;

/// Removes the files in a directory from the page cache. They must have been synced.
fn evict(dir: &Path) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            evict(&path)?;
        } else {
            posix_fadvise(File::open(&path)?, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
        }
    }
    Ok(())
}

/// Reads one group of an open store, none of which is in the page cache.
pub(super) fn cold_read(
    row: &Row,
    hosts: &[Host<'_>],
    dir: &Path,
    own_batches: bool,
) -> anyhow::Result<Vec<Series>> {
    let layout = own_batches.then_some("--own-batches");
    let mut open = Vec::new();
    for (executable, engine) in hosts {
        let home = Home::new(
            executable,
            dir,
            &[&["--engine", engine][..], &INTERLEAVED, layout.as_slice()].concat(),
        )?;
        fill(&home, engine, false)?;
        open.push((home.serve::<Cost>("reopen", None)?.0, home));
    }
    paired(row.rounds, &row.engines, |at| {
        let (served, home) = &mut open[at];
        Device::synced(dir)?;
        evict(home.path())?;
        Ok(figures([(THROUGHPUT, served.ask::<Answer>(&Request::Scan(COLD_ENTRIES))?)]))
    })
}

/// Opens a closed store that is not in the page cache.
pub(super) fn open(row: &Row, hosts: &[Host<'_>], dir: &Path, mib: u64) -> anyhow::Result<Vec<Series>> {
    let homes = hosts.iter().map(|(executable, engine)| filled(engine, executable, dir, (mib, 1), false));
    let homes = homes.collect::<anyhow::Result<Vec<_>>>()?;
    paired(row.rounds, &row.engines, |at| {
        Device::synced(dir)?;
        evict(homes[at].path())?;
        let (_served, cost) = homes[at].serve::<Cost>("reopen", None)?;
        Ok(figures([(TIME, cost.seconds * 1e3)]))
    })
}

/// Imports random bytes into a new store with the `seawall` command, or copies them with `dd`. The source is in the system's
/// temporary directory, and in the page cache if it fits.
pub(super) fn import(row: &Row, seawall: &Path, dir: &Path, mib: u64) -> anyhow::Result<Vec<Series>> {
    let source = Scratch::new(&std::env::temp_dir())?;
    let export = source.path().join("export");
    write_export(seawall, source.path(), mib, &export)?;
    paired(row.rounds, &row.engines, |at| {
        let home = tempfile::tempdir_in(dir)?;
        let mut command;
        if row.engines[at] == COPY {
            command = Command::new("dd");
            command.args(["of=copy", "bs=1M", "conv=fsync", "status=none"]);
        } else {
            output(&mut in_dir(seawall, home.path(), "create store --cluster 1 --node 2"))?;
            command = in_dir(seawall, home.path(), "snapshot import store --quiet");
        }
        timed(command.current_dir(&home).stdin(File::open(&export)?), dir)
    })
}

fn in_dir(seawall: &Path, dir: &Path, words: &str) -> Command {
    let mut command = Command::new(seawall);
    command.args(words.split(' ')).current_dir(dir);
    command
}

fn write_export(seawall: &Path, dir: &Path, mib: u64, export: &Path) -> anyhow::Result<()> {
    std::fs::write(dir.join("entry"), "entry\n")?;
    output(&mut in_dir(seawall, dir, "create store --cluster 1 --node 1"))?;
    output(&mut in_dir(seawall, dir, "append store entry"))?;
    let mut writing = in_dir(seawall, dir, "snapshot write store --quiet");
    let mut writing = writing.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    let mut content = writing.stdin.take().context("a pipe")?;
    let mut random = fastrand::Rng::with_seed(1);
    let mut block = vec![0; 1 << 20];
    for _ in 0..mib {
        random.fill(&mut block);
        content.write_all(&block)?;
    }
    drop(content);
    ensure!(writing.wait()?.success(), "the snapshot could not be written");
    output(in_dir(seawall, dir, "snapshot export store --quiet").stdout(File::create(export)?))?;
    std::fs::remove_dir_all(dir.join("store"))?;
    Ok(Device::synced(dir).map(drop)?)
}

/// The time, the flushes of the device under `dir`, and the peak memory as of the last millisecond.
fn timed(command: &mut Command, dir: &Path) -> anyhow::Result<Figures> {
    let before = Device::synced(dir)?;
    let begun = Instant::now();
    let mut child = command.stdout(Stdio::null()).spawn()?;
    let mut peak_kib = f64::NAN;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        peak_kib = seawall_bench::reopen::memory_of(child.id(), "VmHWM").map_or(peak_kib, |kib| kib as f64);
        std::thread::sleep(Duration::from_millis(1));
    };
    let time = begun.elapsed().as_secs_f64() * 1e3;
    ensure!(status.success(), "{} failed", command.get_program().display());
    let flushes = Device::under(dir)?.flushes - before.flushes;
    Ok(figures([(TIME, time), (FLUSHES, flushes), (MEMORY_MIB, peak_kib / 1024.0)]))
}
