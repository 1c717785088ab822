//! `seawall doctor`: whether a place is fit for a store.
//!
//! I own the judgements: each names its threshold and where that comes from. What Linux says of the place is
//! [`place`]'s, what writes and syncs take is [`trial`]'s. I leave nothing behind.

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

/// Find out whether a place is fit for a store: writes up to 17 MiB there, syncs them and gives them back.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The directory of a store, or where one is to be made.
    dir: PathBuf,
    /// One JSON object instead of text.
    #[arg(long)]
    json: bool,
}

/// What a finding means for a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Ok,
    /// Worth knowing; a store keeps its promises.
    Note,
    /// A store cannot keep its promises here.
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
    /// Prints what was found. A place that is not fit makes the exit code.
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let failed = |e: std::io::Error| {
            let next = "name a directory that can be written to, or one that can be made in such a directory";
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

/// The directory, or the nearest above it that is there.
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
    judged.into_iter().map(|(of, (level, what))| Finding { level, of, what }).collect()
}

/// Options that turn a sync's flush off are those of ext4(5), xfs(5), btrfs(5) and the kernel's overlayfs.rst.
fn file_system(place: &Place) -> (Level, String) {
    let Place { file_system, options, .. } = place;
    let is_on = |option: &&str| options.split(',').any(|one| one == *option);
    let unsafe_option = ["nobarrier", "barrier=0", "volatile", "fsync=volatile"].into_iter().find(is_on);
    let here = format!("{file_system} on {}", place.device.as_deref().unwrap_or("no disk of this machine"));
    match (file_system.as_str(), unsafe_option) {
        ("tmpfs" | "ramfs", _) => {
            (Level::Unfit, format!("{file_system}: files are in memory, and a restart loses them"))
        }
        (_, Some(option)) => (
            Level::Unfit,
            format!("{here} is mounted with {option}: a sync does not reach the disk; mount it without"),
        ),
        ("btrfs" | "zfs", _) => {
            (Level::Note, format!("{here} copies on write: votes may find no space when the disk is full"))
        }
        _ if place.is_remote() => {
            (Level::Note, format!("{file_system}: a sync is as durable as its server makes it"))
        }
        _ if file_system.starts_with("fuse") || file_system == "virtiofs" => {
            (Level::Note, format!("{file_system}: a sync is as durable as its user-space driver makes it"))
        }
        _ => (Level::Ok, here),
    }
}

/// Whether what was synced arrived. Other programs' writes can hide a lie, and can make nobody a liar.
fn reached(place: &Place, wrote: &Disks, syncs: u64) -> (Level, String) {
    let bytes = syncs * trial::PAGE as u64;
    let below = place.device.as_deref().unwrap_or("any disk of this machine");
    if wrote.bytes < bytes {
        let level = if place.is_remote() { Level::Note } else { Level::Unfit };
        let what = format!(
            "{syncs} syncs of {bytes} bytes returned, and {} bytes were written to {below}: they are in memory, or on \
            another machine that has to answer for them",
            wrote.bytes
        );
        return (level, what);
    }
    match wrote.flushes {
        // One flush answers for one of syncs that follow one another; half as many leaves room for a miscount.
        Some(flushes) if place.device.is_some() && place.has_write_cache && flushes < syncs / 2 => (
            Level::Unfit,
            format!(
                "{below} has a write cache, and {syncs} syncs flushed it {flushes} times: a power loss empties it"
            ),
        ),
        Some(flushes) => {
            (Level::Ok, format!("{syncs} syncs: {} bytes and {flushes} flushes reached {below}", wrote.bytes))
        }
        None => (
            Level::Ok,
            format!("{syncs} syncs: {} bytes reached {below}; the kernel counts no flushes", wrote.bytes),
        ),
    }
}

/// 10 ms for the slowest of a hundred is what etcd's guide to hardware asks of a disk.
fn time(place: &Place, syncs: &Latency) -> (Level, String) {
    /// Half a turn at 15,000 per minute, the fastest that disks were made.
    const HALF_A_TURN: Duration = Duration::from_millis(2);
    const SLOW: Duration = Duration::from_millis(10);
    if syncs.p99 > SLOW {
        return (Level::Note, format!("{syncs}: elections need timeouts well above that"));
    }
    if place.rotates && syncs.median < HALF_A_TURN {
        let why =
            "the disk is said to rotate, and cannot be so fast; ask who provides it what a power loss leaves";
        return (Level::Note, format!("{syncs}: {why}"));
    }
    (Level::Ok, syncs.to_string())
}

fn ways(trial: &Trial) -> String {
    let direct = trial.direct.as_ref().map_or("not possible here".to_owned(), ToString::to_string);
    format!(
        "units of 512 bytes {}; direct and synchronous {direct}; beside another writer {}",
        trial.sectors, trial.crowded
    )
}

/// A store is locked by flock(2), so that two processes never write to it.
fn lock(lock: &Lock) -> (Level, String) {
    match lock {
        Lock::Works => (Level::Ok, "a second process is kept out".into()),
        Lock::Shared => (Level::Unfit, "two can hold it at once: nothing keeps a second process out".into()),
        Lock::Refused(why) => (Level::Unfit, format!("it cannot be taken: {why}")),
    }
}

fn space(free: u64) -> (Level, String) {
    let needed = CreateOptions::new(0, 0).initial_bytes();
    let level = if free < needed { Level::Unfit } else { Level::Ok };
    (level, format!("{} MiB are free; a new store takes {} MiB", free >> 20, needed.div_ceil(1 << 20)))
}

/// Since 4.13 each open file hears of a write-back that failed (errseq_t; lwn.net/Articles/724307).
fn kernel(release: &str) -> (Level, String) {
    let mut numbers =
        release.split(|c: char| !c.is_ascii_digit()).map_while(|number| number.parse::<u32>().ok());
    match (numbers.next(), numbers.next()) {
        (Some(major), Some(minor)) if (major, minor) < (4, 13) => {
            (Level::Unfit, format!("{release} can forget a write that failed; 4.13 and newer tell"))
        }
        _ => (Level::Ok, format!("{release} tells of writes that failed")),
    }
}
