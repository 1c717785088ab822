//! Runs one simulation on a thread of its own, and turns panics and hangs into failures.

use std::cell::OnceCell;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Once};
use std::time::Duration;

use seawall::internals::shrink_capacities;

use crate::config::Config;
use crate::env::{Env, lock};
use crate::logging::ProductLog;
use crate::openraft::SeededRuntime;
use crate::report::{Kind, Report};
use crate::step::Plan;
use crate::world::World;

/// The real time after which a run is considered to hang.
const HANG: Duration = Duration::from_secs(300);
const STACK_BYTES: usize = 16 << 20;

thread_local! {
    /// The run that this thread belongs to. tokio catches the panics of tasks, so only a hook sees them all.
    static RUN: OnceCell<Arc<Env>> = const { OnceCell::new() };
}

/// Performs a plan, and then checks liveness. With `logs`, the trace includes seawall's own log.
#[must_use]
pub fn run(plan: &Plan, logs: bool) -> Report {
    let steps = plan.steps.clone();
    run_script(plan.config.clone(), logs, async move |world| {
        for step in steps {
            world.perform(step).await;
        }
        world.check_liveness().await;
    })
}

/// Forms a cluster and runs a script on it, with all safety checks. A failed assertion is reported as [`Kind::Panic`].
#[must_use]
pub fn run_script(
    config: Config,
    logs: bool,
    script: impl AsyncFnOnce(&mut World) + Send + 'static,
) -> Report {
    let env = Arc::new(Env::new(config));
    let (running, finished) = mpsc::channel::<()>();
    let shared = env.clone();
    let simulation = move || {
        let _running = running;
        let _log = logs.then(|| tracing::subscriber::set_default(ProductLog(shared.clone())));
        simulate(&shared, script);
    };
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(simulation).expect("a thread can be started");
    if finished.recv_timeout(HANG) == Err(RecvTimeoutError::Timeout) {
        env.fail(Kind::Hang, format_args!("the run has not ended after {HANG:?} of real time"));
    }
    env.take_report()
}

fn simulate(env: &Arc<Env>, script: impl AsyncFnOnce(&mut World)) {
    report_panics_to(env);
    shrink_capacities(env.config.shrinks_capacities.then_some(env.config.seed));
    let for_workers = env.clone();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).on_thread_start(move || report_panics_to(&for_workers));
    let runtime = builder.build().expect("the runtime needs no I/O");
    let _context = runtime.enter();
    let tasks = tokio::task::LocalSet::new();
    let main = tasks.run_until(async {
        let _teardown = Teardown(env);
        let mut world = World::form(env.clone()).await;
        script(&mut world).await;
        env.end();
    });
    runtime.block_on(SeededRuntime::scope(env.config.seed, main));
}

/// Breaks the reference cycle between the network and the processes, also after a panic.
struct Teardown<'a>(&'a Env);

impl Drop for Teardown<'_> {
    fn drop(&mut self) {
        let network = std::mem::take(&mut *lock(&self.0.network));
        for process in network.processes.values().chain(&network.clone) {
            process.context.disk.die_at(0);
            process.application.engine().abandon();
        }
    }
}

fn report_panics_to(env: &Arc<Env>) {
    static HOOK: Once = Once::new();
    RUN.with(|run| _ = run.set(env.clone()));
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| match RUN.try_with(|run| run.get().cloned()) {
            Ok(Some(env)) => env.fail(Kind::Panic, info.to_string().replace('\n', " ")),
            _ => print(info),
        }));
    });
}
