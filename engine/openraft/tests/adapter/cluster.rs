//! Scripted faults in clusters of real openraft nodes on simulated disks. The random ones are in the package `seawall-cluster`.
//!
//! Each node runs under the adapter's supervisor, on tokio's paused clock. A script also fails on a stale read, a lost or changed
//! write, a panic in any task, and a node that stops without cause. `SEAWALL_SEED` varies the delays.

mod ctrl;
mod disk;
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
use std::io::Write;
use std::sync::{Once, mpsc};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use history::History;
use settings::Settings;
use world::World;
pub(crate) use world::flush;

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
    history.finish().unwrap_or_else(|report| panic!("{report}"));
}
