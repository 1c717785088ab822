//! Measures how far an open store shrinks by itself once the writes stop.

use std::time::{Duration, Instant};

use seawall_bench::fresh::{Cost, disk_kib};

use super::data::{Figure, Measured};
use super::setup::Setup;
use crate::child::Home;

pub(crate) const TITLE: &str = "10,000 entries of 100 B, each synced alone";
pub(super) const TARGET_MIB: f64 = 16.0;
const DEADLINE_MILLISECONDS: u64 = 60_000;
/// The measurement ends early once the store meets the target and has kept its size for this long.
const STABLE: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(250);

pub(super) fn measure(setup: &Setup<'_>, measured: &mut Measured) -> anyhow::Result<()> {
    eprintln!("idle store: {TITLE}");
    let (executable, name) = setup.host("seawall")?;
    let home = Home::new(executable, setup.dir, &["--engine", name, "--entries", "10000", "--batch", "1"])?;
    let (_open, cost) = home.serve::<Cost>("fresh", None)?;
    let mib = |kib: u64| kib as f64 / 1024.0;
    let begun = Instant::now();
    let (mut kib, mut changed) = (cost.filled_kib, begun);
    while begun.elapsed() + POLL < setup.scaled(DEADLINE_MILLISECONDS)
        && (mib(kib) > TARGET_MIB || changed.elapsed() < STABLE)
    {
        std::thread::sleep(POLL);
        match disk_kib(home.path()) {
            Ok(now) if now != kib => (kib, changed) = (now, Instant::now()),
            // The store may remove a file while its directory is listed.
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(e.into()),
            _ => {}
        }
    }
    let idle = if mib(kib) > TARGET_MIB { begun.elapsed() } else { changed - begun };
    let figures = [
        (Figure::WrittenMib, mib(cost.filled_kib)),
        (Figure::IdleMib, mib(kib)),
        (Figure::IdleSeconds, idle.as_secs_f64()),
    ];
    measured.record(TITLE, name, &figures);
    Ok(())
}
