//! Lives a life on real threads and files, where the engine's own timers and locks take the place of the simulator's steps.
//!
//! Only work, seals, stops and the timer apply. A second thread reads all the time. A seed repeats the steps, but not the
//! schedule, so a failure may need several replays.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use seawall::internals::{read_high_water, shrink_capacities};
use seawall::vfs::os::OsVfs;
use seawall::{Driver, Engine, Entry, GroupId, Options, Position};
use seawall_testkit::operations::{write_batch, write_snapshot};

use super::World;
use super::reads::{is_overtaken, read};
use super::work::{describe, write_durably};
use crate::oracle::{Check, Finding, properties};
use crate::simulator::step::{Job, Reader, Step};

/// Real fsyncs are slow, so only the first steps run.
const MAX_STEPS: usize = 80;
/// The period of the watermark's timer.
const PERIOD: Duration = Duration::from_millis(10);
/// A timer that has not ended after this long never will.
const HANG: Duration = Duration::from_secs(20);
/// The reader keeps this many different results.
const MAX_READS: usize = 500;

fn failed(what: &str) -> impl Fn(seawall::Error) -> Finding {
    move |e| Check::FalseAlarm.found(format!("{what} fails: {e}"))
}

fn is_stop(step: &Step) -> bool {
    matches!(step, Step::Start | Step::Close | Step::Drop)
}

impl World {
    pub(in crate::simulator) fn live_on_threads(&mut self, steps: &[Step]) -> Result<(), Finding> {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let dir = parent.path().join("store");
        Engine::create(&dir, &self.config.create_options(self.cluster, self.node))
            .map_err(failed("the creation"))?;
        let capacities = steps.iter().find_map(|step| match step {
            Step::Capacities { seed } => Some(u64::from(*seed)),
            _ => None,
        });
        shrink_capacities(capacities);
        self.coverage.steps = steps.len() as u64;
        // The last run has no steps, and only checks what the one before it has left.
        for run in steps[..steps.len().min(MAX_STEPS)].split_inclusive(is_stop).chain([&[][..]]) {
            self.run_on_threads(&dir, run, capacities)?;
        }
        Ok(())
    }

    /// Opens the store, runs the steps, and stops.
    fn run_on_threads(&mut self, dir: &Path, steps: &[Step], capacities: Option<u64>) -> Result<(), Finding> {
        let options =
            Options { driver: Driver::Threads, mark_when_idle: Some(PERIOD), ..self.config.options() };
        let (engine, report) = Engine::open(dir, options).map_err(failed("the open"))?;
        note!(self, "the node starts: {report}");
        Check::FalseAlarm.ensure(!report.is_alarm(), || format!("the open reports {report}"))?;
        properties::unchanged(&mut self.ledger, &engine)?;
        let unread = properties::contents(&self.ledger, &engine)?;
        Check::FalseAlarm.ensure(unread.is_empty(), || format!("{unread:?} cannot be read"))?;
        self.ledger.store.id = engine.identity().store;

        let is_over = AtomicBool::new(false);
        let (written, reads) = thread::scope(|scope| {
            let reader = scope.spawn(|| {
                shrink_capacities(capacities);
                keep_reading(&engine, &is_over)
            });
            let _stop = SetOnDrop(&is_over);
            let written = steps.iter().try_for_each(|step| self.step_on_threads(&engine, dir, *step));
            is_over.store(true, Ordering::Relaxed);
            (written, reader.join().expect("the reader does not panic"))
        });
        written?;
        for (group, entries) in reads.map_err(failed("a read"))? {
            properties::one_log(&self.ledger, self.ledger.past(), group, &entries)?;
        }
        if steps.last() == Some(&Step::Drop) {
            note!(self, "the handle is dropped");
            drop(engine);
        } else {
            engine.close().map_err(failed("the close"))?;
        }
        let promised = self.ledger.store.position;
        Check::WatermarkNotSaved.ensure(self.saved_watermark(dir) >= promised, || {
            format!("the stop has not covered position {promised}")
        })
    }

    fn step_on_threads(&mut self, engine: &Engine, dir: &Path, step: Step) -> Result<(), Finding> {
        match step {
            Step::Seal => engine.seal_now().map(drop).map_err(failed("the seal")),
            Step::Run(Job::Timer) => self.wait_for_timer(engine, dir, None),
            Step::Overlap(Job::Timer) => {
                let work = Step::Elect { group: 0, same_term: false, replaced: 1, entries: 1 };
                self.wait_for_timer(engine, dir, Some(work))
            }
            _ => self.work_on_threads(engine, step),
        }
    }

    fn work_on_threads(&mut self, engine: &Engine, step: Step) -> Result<(), Finding> {
        for batch in self.application.plan(self.ledger.live(), step) {
            if !batch[0].what.is_written() && !engine.fits(&write_batch(&batch)) {
                break;
            }
            note!(self, "{}", describe(&batch));
            self.ledger.submit(&batch).expect("the application writes only valid batches");
            let written = match &batch[..] {
                [act] if act.what.is_written() => write_snapshot(engine, act, || ()).map(drop),
                _ => write_durably(engine, &batch, None),
            };
            written.map_err(failed("the write"))?;
            self.ledger.acknowledge(engine.status().durable);
        }
        Ok(())
    }

    /// Waits until the watermark covers what is acknowledged now. The store is idle, or busy with `work`.
    fn wait_for_timer(&mut self, engine: &Engine, dir: &Path, work: Option<Step>) -> Result<(), Finding> {
        let promised = self.ledger.store.position;
        let begun = Instant::now();
        while self.saved_watermark(dir) < promised && !self.ledger.is_full() {
            Check::WatermarkNotSaved
                .ensure(begun.elapsed() < HANG, || format!("the timer never covers position {promised}"))?;
            work.map_or(Ok(()), |step| self.work_on_threads(engine, step))?;
            thread::sleep(PERIOD / 4);
        }
        Ok(())
    }

    fn saved_watermark(&self, dir: &Path) -> Position {
        let saved = read_high_water(&OsVfs::at(dir), &self.ledger.store.id).ok().flatten();
        saved.map(|it| it.position).unwrap_or_default()
    }
}

/// Ends the reader if the writer panics.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Reads every log in each way in turn, and returns the different results.
fn keep_reading(engine: &Engine, is_over: &AtomicBool) -> seawall::Result<Vec<(GroupId, Vec<Entry>)>> {
    let mut reads = Vec::new();
    for reader in [Reader::Whole, Reader::ByteLimit, Reader::Scan].into_iter().cycle() {
        if is_over.load(Ordering::Relaxed) || reads.len() >= MAX_READS {
            break;
        }
        for (id, group) in engine.status().groups {
            let (entries, result) = read(engine, reader, id, group.first..group.last.index.next());
            result.or_else(|e| if is_overtaken(&e) { Ok(()) } else { Err(e) })?;
            let seen = (id, entries);
            if !reads.contains(&seen) {
                reads.push(seen);
            }
        }
        thread::sleep(Duration::from_micros(100));
    }
    Ok(reads)
}
