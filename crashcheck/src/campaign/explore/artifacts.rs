//! Withholds a verdict that would rest on how crashcheck presents the directories.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;

use anyhow::{bail, ensure};

use crate::console::Missing;
use crate::escape;
use crate::explore::options::{Failure, Options};
use crate::explore::worker::{Purpose, WorkerPool};
use crate::sandbox::confinement::{self, Refused};
use crate::sandbox::machine;
use crate::trace::crash_states::{Loss, MicroTrace};
use crate::trace::recording::Recording;
use crashcheck_core::profile::Profile;

/// Returns an error if the checker may have failed only because crashcheck has refused one of its calls.
pub(super) fn rule_out(
    failure: &Failure,
    micro: &MicroTrace,
    options: &Options,
    workers: &mut WorkerPool,
) -> anyhow::Result<()> {
    rule_out_confinement(&failure.loss, micro, workers)?;
    rule_out_move(failure, micro, options, workers)
}

/// A recovery may reach outside the directory although the recorded run has not.
pub(super) fn rule_out_confinement(
    state: &Loss,
    micro: &MicroTrace,
    workers: &mut WorkerPool,
) -> anyhow::Result<()> {
    let Some(confinement) = confinement::current() else { return Ok(()) };
    let mut refused_in = |loss: Loss| {
        let reply = workers.ask_all([(loss, Purpose::Refusals(confinement.clone()))])?.pop();
        anyhow::Ok(reply.map(|reply| reply.refused_actions))
    };
    let Some(mut refused) = refused_in(state.clone())? else { return Ok(()) };
    // The initial and the final state have passed, so the command copes with what is refused there too.
    for cut in [0, micro.steps.len()] {
        if !refused.is_empty() {
            refused =
                &refused - &refused_in(Loss { cut, ..Loss::default() })?.unwrap_or_else(|| refused.clone());
        }
    }
    if let Some(action) = refused.pop_first() {
        bail!(Refused(action));
    }
    Ok(())
}

/// The sandbox refuses a rename or a link between its mounts.
fn rule_out_move(
    failure: &Failure,
    micro: &MicroTrace,
    options: &Options,
    workers: &mut WorkerPool,
) -> anyhow::Result<()> {
    if machine::is_plain() || options.checker.persistent || options.checker.command.is_empty() {
        return Ok(());
    }
    let mut refused_in = |loss: Loss| {
        let reply = workers.ask_all([(loss, Purpose::Moves)])?.pop();
        anyhow::Ok(reply.and_then(|reply| reply.refused_move).filter(|moved| moved.works_here()))
    };
    let Some(refused) = refused_in(failure.loss.clone())? else { return Ok(()) };
    // The final state has passed, so a checker that is refused there too copes with it.
    ensure!(
        refused_in(Loss { cut: micro.steps.len(), ..Loss::default() })?.is_some(),
        Missing(format!(
            "no verdict: a state fails ({}), but the checker moves a file from {} to {} there, which are separate mounts only \
             under crashcheck: record one directory that contains both",
            escape::word(&failure.reason),
            escape::path(&refused.from),
            escape::path(&refused.to)
        ))
    );
    Ok(())
}

/// The objection to a pass, if the recording lets a sync of one file system cover another.
pub(super) fn shared_sync(recording: &Recording, options: &Options) -> Option<String> {
    let devices = options.checker.parts.iter().filter_map(|part| Some(part.dir().metadata().ok()?.dev()));
    if BTreeSet::from_iter(devices).len() < 2 {
        return None;
    }
    let cause = if !matches!(options.profile, Profile::PosixStrict | Profile::Btrfs) {
        "the profile gives them one journal: use posix-strict"
    } else if (0..recording.trace.steps.len()).any(|step| recording.call(step) == "syncfs") {
        "a syncfs was recorded for all of them: test one directory at a time"
    } else {
        return None;
    };
    Some(format!("the directories are on different file systems, but {cause}"))
}
