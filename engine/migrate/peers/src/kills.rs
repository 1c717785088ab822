//! Kills real migrations with SIGKILL at random points.
//!
//! The hand-over is a small part of a migration's time, so every second kill is timed from the end of the verification.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::direction::{Direction, NODE};

const SIGKILL: i32 = 9;

pub(crate) fn run(kills: usize, seed: u64, entries: u64) -> Result<()> {
    let (directions, mut random) = (Direction::all(), fastrand::Rng::with_seed(seed));
    for (n, direction) in directions.iter().copied().enumerate() {
        let wanted = (kills + n) / directions.len();
        let states = kill(direction, wanted, entries, &mut random).with_context(|| direction.to_string())?;
        println!("{direction}: {wanted} kills, which left {states:?}");
    }
    println!("{kills} kills lost nothing");
    Ok(())
}

/// Returns how often each state was left.
fn kill(
    direction: Direction,
    wanted: usize,
    entries: u64,
    random: &mut fastrand::Rng,
) -> Result<BTreeMap<&'static str, usize>> {
    let fresh = || -> Result<_> {
        let dir = tempfile::tempdir()?;
        direction.from.fill(&direction.from.path(dir.path()), NODE, entries)?;
        Ok(dir)
    };
    let mut lengths = time(direction, fresh()?.path())?;
    let (mut states, mut landed, mut dir) = (BTreeMap::new(), 0, fresh()?);
    while landed < wanted {
        let part = landed % 2;
        let mut child = crate::migration(direction, dir.path())?.stdout(Stdio::piped()).spawn()?;
        let mut output = BufReader::new(child.stdout.take().context("no pipe")?);
        if part == 1 {
            output.read_line(&mut String::new())?;
        }
        std::thread::sleep(lengths[part].mul_f64(random.f64()));
        child.kill()?;
        let status = child.wait()?;
        let current = direction.current(dir.path(), entries)?;
        if status.signal() == Some(SIGKILL) {
            landed += 1;
            let state = match current {
                None => "neither current",
                Some(kind) if kind == direction.to => "target current",
                Some(_) => "source current",
            };
            *states.entry(state).or_default() += 1;
        } else {
            ensure!(status.success(), "the migration failed");
            lengths[part] = lengths[part].mul_f64(0.8);
        }
        // Otherwise the next process starts from what this one left.
        if current != Some(direction.from) || landed == wanted || random.bool() {
            direction.finish(dir.path(), entries)?;
            dir = fresh()?;
        }
    }
    Ok(states)
}

/// How long a whole migration takes, and how long its hand-over does.
fn time(direction: Direction, dir: &Path) -> Result<[Duration; 2]> {
    let start = Instant::now();
    let mut child = crate::migration(direction, dir)?.stdout(Stdio::piped()).spawn()?;
    let mut output = BufReader::new(child.stdout.take().context("no pipe")?);
    output.read_line(&mut String::new())?;
    let verified = Instant::now();
    ensure!(child.wait()?.success(), "the migration failed");
    Ok([start.elapsed(), verified.elapsed()])
}
