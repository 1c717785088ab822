//! `crashcheck mutate-syncs`: removes each sync in turn, and reports the removals that the checker does not detect.

use clap::Args;
use serde_json::json;

use super::explore::RecordingArgs;
use super::setup::isolate_if_possible;
use crate::campaign::explore;
use crate::campaign::mutate::{self, Dropped};
use crate::console::{Exit, bar, count, print, print_json};
use crate::escape;
use crate::explain::report::Verdict;
use crate::explore::worker::plain;
use crashcheck_core::profile::Profile;

pub(super) const MUTATE_HELP: &str = "\
If no state fails without a sync, either the sync is redundant or the workload and checker do not test what it \
protects.
Exit codes: 0 every removal was detected; 1 some were not; 2 usage error; 3 the harness is broken; 4 the recording \
has no sync or fails even with its syncs, the checker is flaky, or some removals were not explored far enough.";

#[derive(Args, Debug)]
pub(super) struct MutateArgs {
    #[command(flatten)]
    recording: RecordingArgs,
    /// The file system whose ordering guarantees to assume; the btrfs profile is incomplete
    #[arg(long, value_parser = super::explore::profile, default_value = "posix-strict")]
    profile: Profile,
    /// Maximum number of states to try for each removed sync
    #[arg(long, default_value_t = 500)]
    states: u64,
    /// Print a JSON summary as the last line
    #[arg(long)]
    json: bool,
}

pub(super) fn mutate(args: &MutateArgs) -> anyhow::Result<Exit> {
    let (recording, options, _held) = args.recording.open()?;
    let mut options = explore::Options { profile: args.profile, ..options };
    let stop = isolate_if_possible(&mut options)?;
    let bar = bar(recording.syncs() as u64);
    let all = mutate::mutate(&options, args.states, &stop, &mut |_| bar.inc(1))?;
    bar.finish_and_clear();
    plain::require_restored()?;
    let total = |is: fn(&Dropped) -> bool| all.iter().filter(|dropped| is(dropped)).count();
    let killed = total(|dropped| dropped.symptom.is_some());
    let survivors = total(|dropped| dropped.symptom.is_none() && !dropped.cut_short);
    // After an interrupt, the last syncs have no result.
    let unmeasured = recording.syncs_that_returned() - killed - survivors;
    let rows: String = all.iter().map(row).collect();
    print(&format!("{rows}{killed} of {} sync removals were detected\n", all.len()))?;
    let flaky = all.iter().find_map(|dropped| dropped.flaky.as_ref());
    if let Some(reason) = flaky {
        print(&format!("FLAKY: a failure did not repeat on the same state: {}\n", escape::word(reason)))?;
    }
    if unmeasured > 0 {
        print(&format!("NOT-MEASURED: too few states were tried for {}\n", count(unmeasured, "sync")))?;
    } else if all.is_empty() {
        print("NOT-MEASURED: no sync was recorded; `crashcheck explore` finds missing syncs\n")?;
    }
    let verdict = match survivors {
        1.. => Verdict::Fail,
        0 if flaky.is_some() => Verdict::Flaky,
        0 if all.is_empty() || unmeasured > 0 => Verdict::NotMeasured,
        0 => Verdict::Pass,
    };
    let summary = json!({
        "verdict": verdict, "syncs": all.len(), "missed": killed, "survivors": survivors, "unmeasured": unmeasured,
        "rows": all,
    });
    print_json(args.json, &summary)?;
    Ok(verdict.into())
}

fn row(dropped: &Dropped) -> String {
    let Dropped { step, sync, symptom, state, states, cut_short, .. } = dropped;
    let (sync, tried) = (escape::word(sync), count(states, "state"));
    match (symptom, state) {
        (Some(symptom), Some(state)) => {
            format!("{step:6} detected  {sync}: {} ({state})\n", escape::word(symptom))
        }
        _ if *cut_short => {
            format!(
                "{step:6} NOT-MEASURED {sync}: nothing fails in {tried}, but more remain: raise --states\n"
            )
        }
        _ if *states == 0 => {
            format!("{step:6} SURVIVES  {sync}: redundant, since its removal adds no crash state\n")
        }
        _ => {
            format!("{step:6} SURVIVES  {sync}: nothing fails in {tried}: redundant, or not tested\n")
        }
    }
}
