//! Writes execution traces as TLA+ modules, to be validated against `crashcheck/seawall/tla/SeawallTrace.tla`.
//!
//! Each module holds a batch of traces, so that one run of the model checker validates many. Each trace also has a
//! mutated copy, which the specification must reject.

mod event;
mod mutations;
mod translate;

use std::fs;
use std::io;
use std::path::Path;
use std::time::Instant;

use crate::execute::execute;
use crate::generate::Plan;
use crate::list;
use crate::random::Random;
use crate::sequence::Sequence;
use crate::step::{Kind, Step};
use crate::tally::{Tally, seconds};
use event::Event;
use mutations::spoil;
use translate::{SpecTrace, translate};

/// Traces in a module.
const BATCH: usize = 500;
/// Longer traces are skipped.
const LONGEST: usize = 160;

/// The counters. They cover the valid traces only, each of which has one mutated copy.
const COUNTED: &str = "traces events frames restarts rotations";

/// Generates `count` traces from runs without injected errors, and writes them to `accept-0`, `refuse-0` and so on in
/// `dir`.
///
/// # Errors
/// If a write fails, or a run cannot be translated.
pub fn write(seed: u64, count: u64, dir: &Path) -> io::Result<Tally> {
    let begun = Instant::now();
    let mut written = Tally::of(COUNTED);
    let mut random = Random::new(seed);
    let mut batch = Vec::new();
    for sequence in sequences(seed) {
        let recording = translate(&execute(&sequence)).map_err(io::Error::other)?;
        if recording.events.len() > LONGEST {
            continue;
        }
        written.add(counted(&recording));
        batch.push(recording);
        if batch.len() == BATCH || written["traces"] == count {
            let number = (written["traces"] - 1) / BATCH as u64;
            let wrong: Vec<SpecTrace> = batch.iter().map(|r| spoil(r, &mut random).1).collect();
            save(&dir.join(format!("accept-{number}")), &batch)?;
            save(&dir.join(format!("refuse-{number}")), &wrong)?;
            batch.clear();
        }
        if written["traces"] == count {
            break;
        }
    }
    written.seconds = seconds(begun, 10.0);
    Ok(written)
}

/// Returns a campaign's sequences that the specification models, starting from the store's creation. `End` is excluded
/// because TLC's integers have 32 bits.
fn sequences(seed: u64) -> impl Iterator<Item = Sequence> {
    let plan = Plan::new(seed, 2, 2);
    let all = (0..).map(move |number| plan.sequence(number));
    let is_sound = |step: &Step| {
        !step.kind.is_fault()
            && step.kind.weight() > 0
            && ![Kind::End, Kind::Rot, Kind::Merge].contains(&step.kind)
    };
    let sound = all.filter(move |s| s.steps.iter().all(is_sound));
    sound.map(|s| Sequence { from_nothing: true, unit: 512, prefix_known: false, ..s })
}

fn counted(recording: &SpecTrace) -> Tally {
    let of = |wanted: fn(&Event) -> bool| recording.events.iter().filter(|e| wanted(e)).count() as u64;
    let mut tally = Tally::of(COUNTED);
    (tally["traces"], tally["events"]) = (1, of(|_| true));
    tally["frames"] = of(|e| matches!(e, Event::Frame { again: false, .. }));
    tally["restarts"] = of(|e| matches!(e, Event::Opened(_))) - 1;
    tally["rotations"] = of(|e| matches!(e, Event::Foot { by: "rot", .. }));
    tally
}

fn save(dir: &Path, batch: &[SpecTrace]) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::write(dir.join("TraceData.tla"), module(batch))
}

fn module(batch: &[SpecTrace]) -> String {
    let trace = |recording: &SpecTrace| format!("<<{}>>", list(&recording.events, ", ", Event::to_string));
    let kills = |recording: &SpecTrace| {
        let frames = list(recording.kills.iter().enumerate(), ", ", |(frame, killers)| {
            format!("f{frame} |-> {{{}}}", list(killers, ", ", |killer| format!("\"f{killer}\"")))
        });
        format!("[{frames}]")
    };
    format!(
        "------ MODULE TraceData ------\nEXTENDS Integers\nCount == {}\nTraceFiles == 1..{}\n\
         Traces == <<\n{}\n>>\nKills == <<\n{}\n>>\n====\n",
        batch.len(),
        batch.iter().map(|r| r.files).max().unwrap_or(1),
        list(batch, ",\n", trace),
        list(batch, ",\n", kills)
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::mutations::WRONG;
    use super::*;

    fn recordings(count: usize) -> Vec<SpecTrace> {
        let runs = sequences(3).take(count).map(|s| execute(&s));
        runs.map(|run| translate(&run).expect("a correct run translates to a trace")).collect()
    }

    #[test]
    fn runs_become_traces_that_begin_with_an_open() {
        for recording in recordings(40) {
            assert!(matches!(recording.events[0], Event::Name { .. }), "{:?}", recording.events[0]);
            assert!(recording.events.iter().any(|e| matches!(e, Event::Ack(_))));
            let frames = recording.events.iter().filter(|e| matches!(e, Event::Frame { again: false, .. }));
            assert_eq!(frames.count(), recording.kills.len());
        }
    }

    #[test]
    fn each_mutation_changes_a_trace() {
        let mut random = Random::new(1);
        let mut ways = BTreeSet::new();
        for recording in recordings(200) {
            let (way, wrong) = spoil(&recording, &mut random);
            assert_ne!(wrong.events, recording.events);
            ways.insert(way);
        }
        assert_eq!(ways.len(), WRONG.len(), "{ways:?}");
    }

    #[test]
    fn a_module_holds_each_trace_once() {
        let batch = recordings(3);
        let text = module(&batch);
        assert_eq!(text.matches("<<\"opened\", 0>>").count(), 3);
        assert_eq!(text.matches("f0 |->").count(), 3);
    }
}
