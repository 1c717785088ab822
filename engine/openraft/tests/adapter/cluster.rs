//! Clusters of real openraft nodes on simulated disks, under seeded faults, for both versions of openraft.
//!
//! Each node runs under the adapter's supervisor, and the test repairs nothing itself. A seed draws the configuration.
//!
//! A seed fails on a stale read, a lost or changed write, a panic in any task, a node that stops without cause or cannot
//! restart, and a cluster that makes no progress once a fault has ended.
//!
//! `SEAWALL_SEEDS=N` runs N seeds, starting at `SEAWALL_FIRST_SEED`, and `SEAWALL_SEED=S` replays one.
//! All timeouts use tokio's paused clock, so a busy
//! machine cannot make a seed fail. A seed fixes the faults and their nodes, but not the order in which openraft polls
//! futures that are ready at the same time, so a replay may need a few attempts.

mod corruption;
mod ctrl;
mod disk;
mod faults;
mod founding;
mod group;
mod history;
mod network;
mod node;
mod numbered;
mod scenarios;
mod settings;
mod uuids;
mod world;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Once, mpsc};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use history::{Event, History};
use settings::{Settings, Version};
use world::World;

const DEFAULT_SEEDS: u64 = 32;
const MAX_FAILURES: usize = 5;
/// Real time after which a seed, which normally takes about a second, is considered to hang.
const HANG: Duration = Duration::from_secs(600);

thread_local! {
    /// tokio catches the panics of spawned tasks. All tasks of a seed run on its test's thread.
    static PANICKED: Cell<bool> = const { Cell::new(false) };
}

fn watch_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICKED.set(true);
            print(info);
        }));
    });
}

/// Ends the process if the seed hangs. Dropping the sender stops the watch.
fn watch_for_hang(replay: String) -> mpsc::Sender<()> {
    let (running, finished) = mpsc::channel();
    std::thread::spawn(move || {
        if finished.recv_timeout(HANG) == Err(mpsc::RecvTimeoutError::Timeout) {
            // `eprintln!` would be captured by the test harness, and lost.
            drop(writeln!(std::io::stderr(), "the seed hangs\n{replay}"));
            std::process::exit(1);
        }
    });
    running
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap_or_else(|e| panic!("{name}={value}: {e}")))
}

/// Runs a simulation on a paused clock, and records its failure in the history.
fn simulate(history: &History, replay: &str, run: LocalBoxFuture<'_, anyhow::Result<()>>) {
    watch_panics();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let (runtime, _watch) = (runtime.unwrap(), watch_for_hang(replay.to_owned()));
    if let Err(e) = tokio::task::LocalSet::new().block_on(&runtime, run) {
        history.violation(format!("{e:#}"));
    }
    if PANICKED.take() {
        history.violation("a task panicked".to_owned());
    }
}

/// Runs a script on a new cluster of `size` nodes, with all the checks of a seed.
fn scenario(settings: Settings, size: u64, script: impl AsyncFnOnce(&mut World) -> anyhow::Result<()>) {
    let history = History::new(variable("SEAWALL_SEED").unwrap_or(0));
    let run = async {
        let mut world = World::new(history.clone(), settings);
        world.form(size).await?;
        script(&mut world).await
    };
    simulate(&history, &format!("in {:?}", std::thread::current().name()), Box::pin(run));
    history.finish(&mut BTreeMap::new()).unwrap_or_else(|report| panic!("{report}"));
}

fn run_seeds(test: &str, version: Version) {
    let first = variable("SEAWALL_FIRST_SEED").unwrap_or(0);
    let seeds = match variable("SEAWALL_SEED") {
        Some(seed) => seed..seed + 1,
        None => first..first + variable("SEAWALL_SEEDS").unwrap_or(DEFAULT_SEEDS),
    };
    let mut counts = BTreeMap::from(Event::ALL.map(|event| (event, 0)));
    let mut failed = Vec::new();
    for seed in seeds.clone() {
        let replay = format!(
            "replay: SEAWALL_SEED={seed} cargo test -p seawall-openraft --test adapter cluster::{test}"
        );
        let history = History::new(seed);
        simulate(&history, &replay, Box::pin(faults::run(version, seed, history.clone())));
        if let Err(report) = history.finish(&mut counts) {
            println!("{report}\n{replay}\n");
            failed.push(seed);
            assert!(failed.len() < MAX_FAILURES, "seeds {failed:?} failed, and the rest were not run");
        }
    }
    assert!(failed.is_empty(), "seeds {failed:?} failed");
    println!("{test}, seeds {seeds:?}: {counts:?}");
    if seeds.end - seeds.start >= DEFAULT_SEEDS {
        counts.retain(|_, count| *count == 0);
        assert!(counts.is_empty(), "these never happened: {:?}", counts.keys());
    }
}

#[test]
fn openraft_0_9() {
    run_seeds("openraft_0_9", Version::V0_9);
}

#[test]
fn openraft_0_10() {
    run_seeds("openraft_0_10", Version::V0_10);
}

/// In the first seed, an append finds the disk full before the store counts as low on space. In the second, the leader's
/// entries compete with the purge at each start.
#[test]
fn a_supervisor_outlasts_an_append_that_does_not_fit() {
    for seed in [75, 233] {
        let (history, test) = (History::new(seed), "a_supervisor_outlasts_an_append_that_does_not_fit");
        simulate(&history, test, Box::pin(faults::run(Version::V0_9, seed, history.clone())));
        history.finish(&mut BTreeMap::new()).unwrap_or_else(|report| panic!("{report}"));
    }
}
