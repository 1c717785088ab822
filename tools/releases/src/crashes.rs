//! Stores as a power loss may leave them: crash states of workloads that ran on the simulated disk.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;

use anyhow::{Context, Result};
use crashcheck_core::choices::{Bounds, Tears};
use crashcheck_core::explore::{Sink, explore};
use crashcheck_core::image::Image;
use crashcheck_core::subject::{Checked, Subject};
use crashcheck_core::trace::{Cut, Trace};
use fastrand::Rng;
use seawall::{CreateOptions, Engine};

use crate::{case, store, version, workload};

/// How many states to take from one workload.
const STATES_PER_RUN: usize = 125;

/// Runs a workload with restarts. Returns its trace, and the content of the store at each mark of the trace.
fn record(rng: &mut Rng) -> Result<(Trace, Vec<String>)> {
    let vfs = version::recording_disk();
    let small = workload::create_options(rng);
    let create =
        if rng.u8(..4) == 0 { CreateOptions { unit: 4096, segment_bytes: 48 << 10, ..small } } else { small };
    Engine::create_in(&vfs, &create)?;
    let mut contents = vec![String::new()];
    vfs.mark(0);
    for _ in 0..3 {
        let (engine, _) = Engine::open_in(vfs.clone(), workload::options())?;
        for _ in 0..store::FIRST_STEPS / 3 {
            contents.push(workload::run(&engine, 1, rng)?);
            vfs.mark(0);
        }
        version::rewrite_segments(&engine)?;
        if rng.bool() {
            engine.close()?;
        }
    }
    Ok((version::take_trace(&vfs), contents))
}

/// Collects the crash states after the store's creation, by the number of marks and steps before the crash.
#[derive(Default)]
struct Collector(Mutex<BTreeMap<(usize, usize), Vec<Image>>>);

impl Subject for Collector {
    type Run = Trace;
    type Exposed = ();

    fn trace<'a>(&self, run: &'a Trace) -> &'a Trace {
        run
    }

    fn check(&self, _: &Trace, cut: Cut, image: Image, _: Option<&()>, _: bool) -> Checked<()> {
        if cut.marks > 0 {
            self.0.lock().expect("no panic").entry((cut.marks, cut.steps)).or_default().push(image);
        }
        Checked { violations: Vec::new(), trace: None, exposed: None }
    }
}

pub(crate) fn write(dir: &Path, states: usize) -> Result<()> {
    let bounds = Bounds { max_subset_units: 4, omissions: 1, tears: Tears::None, ..Bounds::default() };
    let (mut rng, mut written) = (Rng::with_seed(3), 0);
    while written < states {
        let ((trace, contents), collector) = (record(&mut rng)?, Collector::default());
        explore(&collector, &trace, &bounds, &mut Sink::new(0, 0));
        // One state for each point in time: otherwise most would be of the few large writes.
        let mut cuts: Vec<_> = collector.0.into_inner()?.into_iter().collect();
        rng.shuffle(&mut cuts);
        for ((marks, _), images) in cuts.into_iter().take(STATES_PER_RUN.min(states - written)) {
            let (case, image) =
                (dir.join(written.to_string()), rng.choice(images).context("a cut has a state")?);
            for path in &image.dirs {
                std::fs::create_dir_all(case.join("store").join(path))?;
            }
            let files = image.files.iter().map(|(path, content)| (path.clone(), content.to_bytes()));
            case::save(&case.join("store"), &files.collect())?;
            // The last acknowledged state, or the one that was being written.
            case::expect(&case, &contents[marks - 1..contents.len().min(marks + 1)])?;
            written += 1;
        }
    }
    Ok(())
}
