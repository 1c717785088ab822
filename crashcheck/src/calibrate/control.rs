//! A positive control for the kernel test: a FUSE file system that loses a synced rename.
//!
//! The file system is the recorder, and a crash keeps what its trace shows as synced. The injected bug makes a sync
//! after a rename commit nothing. The one-call programs must pass without the bug and detect it when it is present.

use std::path::Path;
use std::sync::atomic::AtomicBool;

use anyhow::{Context, ensure};

use crate::block::mounts::{MOUNTED, within};
use crate::block::tools::AMPLE;
use crate::calibrate::generated::programs;
use crate::calibrate::judge::{judge, observed, perform, set_up};
use crate::record::session::{End, Options, record};
use crate::record::trace_writer::Onward;
use crate::sandbox::namespaces;
use crate::trace::crash_states::{CrashPoint, MicroTrace};
use crate::trace::recording::{Recording, is_sync};
use crate::trace::state_dir::StateDir;
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::trace::Op;

/// Runs the programs. This needs a separate process: one that is killed while waiting for its own FUSE mount never
/// exits.
pub(crate) fn work() -> anyhow::Result<()> {
    programs(1).iter().enumerate().try_for_each(|(number, acts)| perform(number, acts))
}

/// Returns how many programs detect the injected bug.
pub(super) fn run() -> anyhow::Result<usize> {
    within(|_| {
        (0..programs(1).len()).try_for_each(set_up)?;
        let options = Options {
            dir: MOUNTED.into(),
            command: vec!["/proc/self/exe".into(), "calibrate-control".into()],
            limit: 64 << 20,
            patience: Some(AMPLE),
            output: [Onward::Nowhere, Onward::Stderr],
            ..Options::default()
        };
        let done = record(&options, &AtomicBool::new(false))?;
        let mut recording = done.recording;
        ensure!(
            done.end == End::Ended && recording.origin.exit == 0,
            "the programs of the control did not run"
        );
        ensure!(findings(&recording)? == 0, "the control fails even without its injected bug");
        let mut follows_rename = false;
        for step in &mut recording.trace.steps {
            if follows_rename && is_sync(&step.op) {
                step.since = Some(0);
            }
            follows_rename = matches!(step.op, Op::Rename { .. });
        }
        Some(findings(&recording)?)
            .filter(|caught| *caught > 0)
            .context("the control's injected bug was not detected")
    })
}

/// Crashes the file system, and counts the programs that miss something.
fn findings(recording: &Recording) -> anyhow::Result<usize> {
    let micro = MicroTrace::new(&recording.trace, Profile::PosixStrict, Unit::Block);
    let mut point = CrashPoint::at(&micro, micro.steps.len());
    let loss = point.losing(point.free()).context("what is not synced can be lost")?;
    namespaces::mount_states(Path::new(MOUNTED), None)?;
    StateDir::new(Path::new(MOUNTED), recording)?.show(&point.state(&loss))?;
    let all = programs(1).into_iter().enumerate();
    Ok(all.filter_map(|program| judge(&program, observed(program.0), Profile::PosixStrict)).count())
}
