//! `round_trip PLACE KILLS [SEED]`: kills a node with its uploader again and again, then restores three positions.
//!
//! Nothing that was acknowledged or pushed may be gone, the archive may have no gap, and each restored store must equal one
//! that was never killed. The seed sets the delays, but the result also depends on scheduling.

mod history;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use history::{History, digest};
use seawall::backup::Purpose;
use seawall::vfs::os::OsVfs;
use seawall::{Engine, Options, Position, Store};
use seawall_archive::{Archive, Point};

const HISTORY: History = History { round: 100, segment_bytes: 256 << 10 };

fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match &words[..] {
        [role, dir, place] if role == "--node" => node(dir.as_ref(), place),
        [place, kills] => round_trip(place, kills.parse()?, fastrand::u64(..)),
        [place, kills, seed] => round_trip(place, kills.parse()?, seed.parse()?),
        _ => bail!("usage: round_trip PLACE KILLS [SEED]"),
    }
}

fn open(dir: &Path) -> Result<Engine> {
    let (engine, report) = Engine::open(dir, Options { unarchived_segments: 256, ..Options::default() })?;
    ensure!(!report.is_alarm(), "{report}");
    Ok(engine)
}

/// Writes and pushes until it is killed, or nobody listens.
fn node(dir: &Path, place: &str) -> Result<()> {
    let (engine, archive) = (std::sync::Arc::new(open(dir)?), Archive::create(place)?);
    let uploading = engine.clone();
    let uploader = std::thread::spawn(move || -> Result<()> {
        loop {
            println!("pushed {}", archive.push(&uploading)?.point.position);
        }
    });
    for position in (engine.status().durable.0 + 1..).take_while(|_| !uploader.is_finished()) {
        HISTORY.run_to(&engine, position)?;
        println!("acknowledged {position}");
        std::thread::sleep(Duration::from_millis(2));
    }
    uploader.join().ok().context("the uploader panicked")?
}

/// Runs a node and kills it: some time after its start, or after its first push. Gives the positions that it pushed.
fn kill(dir: &Path, place: &str, after_push: bool, delay: Duration) -> Result<Vec<u64>> {
    let mut node = Command::new(std::env::current_exe()?)
        .arg("--node")
        .arg(dir)
        .arg(place)
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(node.stdout.take().context("its output")?).lines().map_while(Result::ok);
    let mut printed: Vec<String> = Vec::new();
    while after_push && printed.last().is_none_or(|line| !line.starts_with("pushed")) {
        printed.push(lines.next().context("the node ended")?);
    }
    std::thread::sleep(delay);
    node.kill()?;
    ensure!(node.wait()?.code().is_none(), "the node ended by itself");
    printed.extend(lines);
    let numbers = |word| printed.iter().filter_map(move |line| line.strip_prefix(word)?.parse::<u64>().ok());
    ensure!(
        numbers("acknowledged ").max() <= Some(Store::open_read_only(dir)?.1.position.0),
        "records are lost"
    );
    Ok(numbers("pushed ").collect())
}

fn round_trip(place: &str, kills: u32, seed: u64) -> Result<()> {
    println!("{place}: again by `tools/scripts/test-archive-round-trip {kills} {seed}`");
    let (home, begun, mut random) = (tempfile::tempdir()?, Instant::now(), fastrand::Rng::with_seed(seed));
    let (dir, archive, mut pushed) = (home.path().join("store"), Archive::create(place)?, Vec::new());
    Engine::create(&dir, &HISTORY.create_options(1))?;
    // A server that has just started may take long over its first object.
    archive.push(&open(&dir)?)?;
    for n in 0..kills {
        pushed.extend(kill(&dir, place, n % 3 == 0, Duration::from_micros(random.u64(..250_000)))?);
    }
    let last = archive.push(&open(&dir)?)?.point.position.0;
    let (points, verified) =
        (archive.list()?.into_iter().collect::<Result<Vec<Point>, _>>()?, archive.verify()?);
    ensure!(verified.damage.is_empty(), "{verified:?}");
    ensure!(points[1..].iter().all(|point| point.unbroken), "there is a gap: {points:?}");
    ensure!(pushed.iter().all(|at| points.iter().any(|point| point.position.0 == *at)), "a point is lost");
    println!(
        "  {kills} kills, {last} records, {} points, no gap, {} bytes verified",
        points.len(),
        verified.bytes
    );

    // Between two points, and under the snapshot of the later one.
    let inner = points.windows(2).filter(|two| two[0].position.0 + 4 < two[1].position.0);
    let inner: Vec<_> = inner.map(|two| two[1].position.0).filter(|at| at % HISTORY.round > 0).collect();
    ensure!(inner.len() >= 2, "too few points: take more kills");
    let wanted = [inner[(inner.len() - 1) / 3] - 1, inner[inner.len() * 2 / 3] - 1, last];
    for (position, expected) in wanted.into_iter().zip(HISTORY.digests(wanted)?) {
        let to = home.path().join(position.to_string());
        let reached = archive.restore(Some(Position(position)), &to, Purpose::Original)?;
        open(&to)?.close()?;
        ensure!(
            digest(OsVfs::at(&to))? == expected,
            "position {position}: reached {reached}, and the digests differ"
        );
        println!("  position {position}: digests equal, {expected}");
    }
    let other = home.path().join("other");
    Engine::create(&other, &HISTORY.create_options(2))?;
    ensure!(
        matches!(archive.push(&open(&other)?), Err(seawall_archive::Error::Foreign { .. })),
        "another node pushed"
    );
    println!("  another node is refused; {:.1} s", begun.elapsed().as_secs_f64());
    Ok(())
}
