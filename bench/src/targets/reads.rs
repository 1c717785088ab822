//! Measures reads of 1 KiB entries from stores that were filled, closed and reopened, and are in the page cache.

use seawall_bench::device::Device;
use seawall_bench::reopen::{Answer, Cost, Request};
use seawall_bench::stats::in_rounds;

use super::data::{Figure, Measured};
use super::setup::{EARLIER, Setup};
use crate::engines::MAPPED;
use crate::open::filled;

pub(crate) const RANDOM: &str = "random reads";
pub(super) const SEQUENTIAL: &str = "sequential reads";

/// Compares random reads with LMDB's. Every engine reads all bytes of the same entries in the same order.
pub(super) fn mapped(setup: &Setup<'_>, measured: &mut Measured) -> anyhow::Result<()> {
    let requests = [(RANDOM, Request::RandomSum(1 << 16))];
    compare(setup, &[MAPPED, "seawall", "lmdb"], &requests, (1024, setup.rounds(20)), measured)
}

/// Compares this build with the earlier one.
pub(super) fn earlier(setup: &Setup<'_>, measured: &mut Measured) -> anyhow::Result<()> {
    let requests = [(SEQUENTIAL, Request::Scan(1 << 17)), (RANDOM, Request::Random(1 << 13))];
    compare(setup, &["seawall", EARLIER], &requests, (256, setup.rounds(48)), measured)
}

fn compare(
    setup: &Setup<'_>,
    engines: &[&str],
    requests: &[(&str, Request)],
    (mib, rounds): (u64, u32),
    measured: &mut Measured,
) -> anyhow::Result<()> {
    eprintln!("reads: {}", engines.join(", "));
    let mut all = Vec::new();
    for engine in engines {
        let (executable, name) = setup.host(engine)?;
        let (served, _) =
            filled(name, executable, setup.dir, (mib, 1), false)?.serve::<Cost>("reopen", None)?;
        all.push((engine, served));
    }
    Device::synced(setup.dir)?;
    // Load the indexes and fault in the mappings. This comes last, because filling a store may evict another's pages.
    for (_, served) in &mut all {
        served.ask::<Answer>(&Request::Scan(mib << 10))?;
        served.ask::<Answer>(&Request::Random(mib << 8))?;
    }
    for (title, request) in requests {
        in_rounds(rounds, &mut all, |(engine, served)| {
            measured.record(title, engine, &[(Figure::EntriesPerSecond, served.ask(request)?)]);
            Ok(())
        })?;
    }
    Ok(())
}
