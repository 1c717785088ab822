//! `seawall doctor`: checks whether a directory is suitable for a store.
//!
//! [`place`] describes the mount and its disks, [`trial`] times test writes, and this module evaluates both.

mod place;
mod trial;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crashcheck_console::escape::word;
use seawall::CreateOptions;
use serde::Serialize;

use crate::exit::{Exit, Failure};
use crate::print::json;
use place::{Disks, Place};
use trial::{Latency, Lock, Trial};

/// Check whether a directory is suitable for a store (writes up to 17 MiB of temporary files).
#[derive(clap::Args)]
pub(crate) struct Args {
    /// An existing or planned store directory.
    dir: PathBuf,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

/// What a finding means for a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Ok,
    /// A warning: a store works here, with the stated limit.
    Note,
    /// The store's guarantees do not hold here.
    Unfit,
}

#[derive(Debug, Serialize)]
struct Finding {
    level: Level,
    of: &'static str,
    what: String,
}

#[derive(Serialize)]
struct View<'a> {
    fit: bool,
    place: &'a Place,
    syncs: &'a Trial,
    findings: Vec<Finding>,
}

impl Args {
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let failed = |e: std::io::Error| {
            let next = "choose a writable directory, or a new one inside a writable directory";
            Failure::new(Exit::Io, format!("{}: {e}", self.dir.display()), next)
        };
        let dir = nearest(&self.dir);
        let place = Place::of(dir).map_err(failed)?;
        let busy = crashcheck_console::busy("timing syncs");
        let trial = Trial::run(dir, &place).map_err(failed)?;
        drop(busy);
        let findings = judge(&place, &trial);
        let fit = findings.iter().all(|finding| finding.level != Level::Unfit);
        let view = View { fit, place: &place, syncs: &trial, findings };
        if self.json {
            json(out, &view)?
        } else {
            view.text(out)?
        }
        Ok(if fit { Exit::Ok } else { Exit::Damage })
    }
}

/// `dir` or its nearest existing ancestor.
fn nearest(dir: &Path) -> &Path {
    dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."))
}

impl View<'_> {
    fn text(&self, out: &mut impl Write) -> Result<(), Failure> {
        for Finding { level, of, what } in &self.findings {
            let level = match level {
                Level::Ok => "ok",
                Level::Note => "note",
                Level::Unfit => "UNFIT",
            };
            // `of` is also a JSON value, which must stay as released.
            let of = of.replace("time of a sync", "sync latency").replace("ways to write", "write modes");
            writeln!(out, "{level:5}  {of}: {}", word(what))?;
        }
        Ok(writeln!(out, "{}", if self.fit { "fit for a store" } else { "NOT FIT for a store" })?)
    }
}

fn judge(place: &Place, trial: &Trial) -> Vec<Finding> {
    let judged = [
        ("file system", file_system(place)),
        ("sync", reached(place, &trial.wrote, trial.syncs.count)),
        ("time of a sync", time(place, &trial.syncs)),
        ("ways to write", (Level::Ok, ways(trial))),
        ("lock", lock(&trial.lock)),
        ("space", space(place.free)),
        ("kernel", kernel(&place.kernel)),
    ];
    judged
        .into_iter()
        .chain(journal(place).map(|found| ("journal", found)))
        .map(|(of, (level, what))| Finding { level, of, what })
        .collect()
}

/// The options that disable flushes come from ext4(5), xfs(5), btrfs(5) and the kernel's overlayfs.rst.
fn file_system(place: &Place) -> (Level, String) {
    let Place { file_system, options, .. } = place;
    let is_on = |option: &&str| options.split(',').any(|one| one == *option);
    let unsafe_option = ["nobarrier", "barrier=0", "volatile", "fsync=volatile"].into_iter().find(is_on);
    let here = format!("{file_system} on {}", place.device.as_deref().unwrap_or("no local disk"));
    match (file_system.as_str(), unsafe_option) {
        ("tmpfs" | "ramfs", _) => {
            (Level::Unfit, format!("{file_system}: files are in memory, and a restart loses them"))
        }
        (_, Some(option)) => (
            Level::Unfit,
            format!(
                "{here} is mounted with {option}: syncs do not reach the disk; remount it without that option"
            ),
        ),
        ("btrfs" | "zfs", _) => {
            (Level::Note, format!("{here} is copy-on-write: votes may fail when the disk is full"))
        }
        _ if place.is_remote() => {
            (Level::Note, format!("{file_system}: durability depends on the file server"))
        }
        _ if file_system.starts_with("fuse") || file_system == "virtiofs" => {
            (Level::Note, format!("{file_system}: durability depends on the user-space driver"))
        }
        _ => (Level::Ok, here),
    }
}

fn journal(place: &Place) -> Option<(Level, String)> {
    let warning = "has no journal: a power failure can corrupt the file system and lose synced files; \
        add one with `tune2fs -j`, or run `e2fsck` before mounting it after a crash";
    place.lacks_journal.then(|| (Level::Note, format!("this {} {warning}", place.file_system)))
}

/// Checks that synced data reached a disk. Other programs' writes can hide a problem but cannot cause a false alarm.
fn reached(place: &Place, wrote: &Disks, syncs: u64) -> (Level, String) {
    let bytes = syncs * trial::PAGE as u64;
    let below = place.device.as_deref().unwrap_or("any local disk");
    if wrote.bytes < bytes {
        let level = if place.is_remote() { Level::Note } else { Level::Unfit };
        let what = format!(
            "{syncs} syncs of {bytes} bytes succeeded, but only {} bytes were written to {below}: the data is in memory, or \
            its durability depends on another machine",
            wrote.bytes
        );
        return (level, what);
    }
    match wrote.flushes {
        // Each sequential sync needs its own flush. Requiring only half allows for miscounting.
        Some(flushes) if place.device.is_some() && place.has_write_cache && flushes < syncs / 2 => (
            Level::Unfit,
            format!(
                "{below} has a write cache, but {syncs} syncs flushed it only {flushes} times: a power failure can lose data"
            ),
        ),
        Some(flushes) => {
            (Level::Ok, format!("{syncs} syncs: {} bytes and {flushes} flushes reached {below}", wrote.bytes))
        }
        None => (
            Level::Ok,
            format!(
                "{syncs} syncs: {} bytes reached {below}; this kernel does not count flushes",
                wrote.bytes
            ),
        ),
    }
}

/// The limit of 10 ms at the 99th percentile follows etcd's hardware guidance.
fn time(place: &Place, syncs: &Latency) -> (Level, String) {
    /// Half a rotation at 15,000 rpm, the speed of the fastest hard disks.
    const HALF_A_TURN: Duration = Duration::from_millis(2);
    const SLOW: Duration = Duration::from_millis(10);
    if syncs.p99 > SLOW {
        return (Level::Note, format!("{syncs}: set election timeouts well above this"));
    }
    if place.rotates && syncs.median < HALF_A_TURN {
        let why = "too fast for a disk that is reported as rotational; ask its provider whether synced data survives a power failure";
        return (Level::Note, format!("{syncs}: {why}"));
    }
    (Level::Ok, syncs.to_string())
}

fn ways(trial: &Trial) -> String {
    let direct = trial.direct.as_ref().map_or("not supported".to_owned(), ToString::to_string);
    format!(
        "512-byte writes: {}; direct I/O: {direct}; with a competing writer: {}",
        trial.sectors, trial.crowded
    )
}

/// A store is locked by flock(2), so that two processes never write to it.
fn lock(lock: &Lock) -> (Level, String) {
    match lock {
        Lock::Works => (Level::Ok, "flock excludes a second process".into()),
        Lock::Shared => (Level::Unfit, "flock does not exclude a second process".into()),
        Lock::Refused(why) => (Level::Unfit, format!("flock failed: {why}")),
    }
}

fn space(free: u64) -> (Level, String) {
    let needed = CreateOptions::new(0, 0).initial_bytes();
    let level = if free < needed { Level::Unfit } else { Level::Ok };
    (level, format!("{} MiB are free; a new store takes {} MiB", free >> 20, needed.div_ceil(1 << 20)))
}

/// Since Linux 4.13, a write-back error is reported to every open file (`errseq_t`; lwn.net/Articles/724307).
fn kernel(release: &str) -> (Level, String) {
    let mut numbers =
        release.split(|c: char| !c.is_ascii_digit()).map_while(|number| number.parse::<u32>().ok());
    match (numbers.next(), numbers.next()) {
        (Some(major), Some(minor)) if (major, minor) < (4, 13) => {
            (Level::Unfit, format!("{release} can lose write errors; use Linux 4.13 or newer"))
        }
        _ => (Level::Ok, format!("{release} reports write errors")),
    }
}
