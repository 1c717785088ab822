//! Adapts the engine to the [`Subject`] trait of `crashcheck-core`.
//!
//! A check recovers a disk image, reads everything back and tests the properties. It is a pure function of its
//! arguments. The expensive properties (P11, P19, P25 and P27) are tested only at every [`SAMPLE`]-th crash point.

use std::mem::ManuallyDrop;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use seawall::vfs::mem::MemVfs;
use seawall::{Engine, Store};

use crate::audit::Kept;
use crate::execute::{LastingCorruption, Run, heal};
use crate::inject::FaultyVfs;
use crate::judge::{self, Case, Exposed};
use crate::observe::observe;
use crate::options::open;
use crate::oracle::{Moment, State};
use crate::panics::quiet_result;
use crate::violation::{false_alarm, p22, silent};
use crashcheck_core::image::Image;
use crashcheck_core::subject::{Checked, Subject, Violation};
use crashcheck_core::trace::{Cut, Op, Trace};

/// The expensive properties are checked at one crash point in this many.
pub const SAMPLE: usize = 32;

/// The engine as the system under test.
#[derive(Clone, Copy, Debug, Default)]
pub struct EngineSubject<'a> {
    /// A flag to set at the first violation, optionally only of the given property.
    pub until: Option<(&'a AtomicBool, Option<&'a str>)>,
    /// Record every recovery, as P23 requires, rather than only those that will be crashed again.
    pub records_all: bool,
}

impl EngineSubject<'_> {
    /// The configuration for replaying a single state.
    pub const REPLAYED: Self = Self { until: None, records_all: true };
}

impl Subject for EngineSubject<'_> {
    type Run = Run;
    type Exposed = Exposed;

    fn trace<'a>(&self, run: &'a Run) -> &'a Trace {
        &run.trace
    }

    fn history_key(&self, run: &Run, cut: Cut) -> u64 {
        run.keys[run.before + cut.marks]
    }

    fn first_cut(&self, run: &Run) -> usize {
        if !run.sequence.prefix_known {
            return 0;
        }
        let mut events = run.before;
        let reached = run.trace.steps.iter().position(|step| {
            events += usize::from(matches!(step.op, Op::Mark(_)));
            events > run.last_step_at
        });
        // The marker belongs to the last step. Earlier crash points were covered by the shorter sequence.
        reached.unwrap_or(run.trace.steps.len())
    }

    fn check(
        &self,
        run: &Run,
        cut: Cut,
        image: Image,
        exposed: Option<&Exposed>,
        record: bool,
    ) -> Checked<Exposed> {
        let checked = quiet_result(|| recover(run, cut, image, exposed, record || self.records_all));
        let Some((found, property)) = self.until else {
            // The core counts panics.
            return checked.unwrap_or_else(|panic| resume_unwind(Box::new(panic)));
        };
        let checked = checked.unwrap_or_else(|panic| Checked {
            violations: vec![p22(&panic)],
            trace: None,
            exposed: None,
        });
        if checked.violations.iter().any(|v| property.is_none_or(|p| p == v.property)) {
            found.store(true, Ordering::Relaxed);
        }
        checked
    }
}

fn recover(run: &Run, cut: Cut, image: Image, exposed: Option<&Exposed>, record: bool) -> Checked<Exposed> {
    let events = run.before + cut.marks;
    let moment = &run.history.moments[events];
    let damaged = moment.damaged && exposed.is_none();
    let sampled = exposed.is_none() && !moment.lied && !damaged && cut.steps % SAMPLE == SAMPLE / 2;
    let kept = sampled.then(|| image.clone());
    let mem = MemVfs::from_image(image);
    if record {
        mem.record();
    }
    let ended = |violation: Option<Violation>| Checked {
        violations: violation.into_iter().collect(),
        trace: record.then(|| mem.take_trace()),
        exposed: None,
    };
    let (engine, report) = match open(&mem) {
        // Leak the engine on panic, because dropping it could panic again.
        Ok((engine, report)) => (ManuallyDrop::new(engine), report),
        Err(e) => return ended(judge::refused(moment, &e)),
    };
    let healed = if damaged { heal(&engine, &moment.allowed) } else { Ok(()) };
    let healed = healed.map_err(|e| format!("repair from peers failed: {e}"));
    let state = match healed.and_then(|()| observe(&*engine).map_err(|e| e.text)) {
        Ok(state) => state,
        Err(text) => {
            drop(ManuallyDrop::into_inner(engine));
            return ended(judge::unreadable(moment, &text));
        }
    };
    let trace = record.then(|| mem.take_trace());
    let case = Case { run, events, moment, state: &state, report: &report, exposed };
    let mut violations = judge::judge(&case);
    if let Some(trace) = &trace {
        let evidence = Store::evidence_in(&FaultyVfs(mem.clone())).map_err(|e| e.to_string());
        violations.extend(judge::p23(trace, &report, &evidence).map(|text| silent("P23", text)));
    }
    let promised = exposed.map_or_else(|| run.kept_after(events), |exposed| exposed.kept.as_ref());
    let promised = promised.map(|before| {
        let now = Kept::of(&mem);
        violations.extend(before.lost_in(&now).map(|text| silent("P23", text)));
        Arc::new(now)
    });
    let engine = ManuallyDrop::into_inner(engine);
    if let Some(before) = kept {
        violations.extend(p13(&before, moment));
        violations.extend(check_sampled(before, &mem, engine, &state, &run.lasting));
    }
    let exposed = Exposed { state: Arc::new(state), epoch: report.epoch, kept: promised };
    Checked { violations, trace, exposed: Some(exposed) }
}

/// Checks P13: if the newest segment is also missing from this crash state, recovery must report the loss.
fn p13(before: &Image, moment: &Moment) -> Option<Violation> {
    let mut lacking = before.clone();
    let newest = before.files.keys().rfind(|name| name.ends_with(".seg"))?;
    lacking.files.remove(newest);
    let (engine, report) = open(&MemVfs::from_image(lacking)).ok()?;
    let is_told = report.is_alarm()
        || observe(&engine).is_ok_and(|seen| moment.allowed.iter().any(|s| s.admits(&seen)));
    (!is_told).then(|| silent("P13", format!("after a crash {newest} is missing, unreported")))
}

/// Checks the expensive properties (P11, P19, P25 and P27) of a recovered state.
fn check_sampled(
    before: Image,
    mem: &MemVfs,
    engine: Engine<FaultyVfs>,
    state: &State,
    lasting: &[LastingCorruption],
) -> Vec<Violation> {
    let after = mem.image();
    let second = open(mem).map(drop);
    let p19 = judge::p19(&second, mem.image() != after);
    drop((second, engine));

    let (mut states, mut bytes) = (Vec::new(), vec![after.bytes()]);
    for _ in 0..4 {
        match open(mem).map(|(engine, _)| observe(&engine)) {
            Ok(Ok(state)) => states.push(state),
            Ok(Err(e)) => return vec![silent("P11", format!("after another open, {e}"))],
            Err(e) => return vec![false_alarm(format!("another open refused: {e}"))],
        }
        bytes.push(mem.image().bytes());
    }
    let p11 = judge::p11(state, &states, &bytes);

    let again = MemVfs::from_image(before.clone());
    let same = open(&again).is_ok_and(|(engine, _)| observe(&engine).as_ref() == Ok(state));
    let p25 = judge::p25(same, again.image() == after);

    let looked = MemVfs::from_image(before.clone());
    let seen = Store::open_read_only_in(FaultyVfs(looked.clone()));
    let verified = seen.as_ref().ok().map(|(store, _)| store.verify().map_err(|e| e.to_string()));
    let seen = seen.map_err(|e| e.to_string()).and_then(|(store, _)| observe(&store).map_err(|e| e.text));
    let p27 = judge::p27(&seen, state, looked.image() != before);
    let p12 = verified.and_then(|verified| judge::unexplained_damage(&verified, lasting));

    let p43 = crate::sweeps::agreement::check_intact(&before).err();

    let asked = [("P11", p11), ("P19", p19), ("P25", p25), ("P27", p27), ("P43", p43)];
    asked
        .into_iter()
        .filter_map(|(property, text)| Some(silent(property, text?)))
        .chain(p12.map(false_alarm))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::execute::{damages, execute};
    use crate::images::flip;
    use crate::sequence::Sequence;
    use crate::step::{Kind, Step};
    use crate::sweeps::media::Known;

    #[test]
    fn a_read_error_after_another_open_is_a_violation() {
        let intact = Known::unclean().image;
        let mem = MemVfs::from_image(intact.clone());
        let (engine, _) = open(&mem).unwrap();
        let state = observe(&engine).unwrap();
        for name in intact.files.keys().filter(|name| name.ends_with(".chunk")) {
            let corrupt = flip(&intact, name, intact.files[name].len * 8 - 1);
            mem.open(name).unwrap().write_at(&corrupt.read(name).unwrap(), 0).unwrap();
        }
        let found = check_sampled(intact, &mem, engine, &state, &[]);
        assert!(found.iter().any(|violation| violation.property == "P11"), "{found:?}");
    }

    #[test]
    fn a_run_records_the_corruption_that_outlasts_recovery() {
        let mut reported = 0;
        for salt in damages() {
            let rotate = Step::new(Kind::Rotate, 0);
            let steps = vec![Step::new(Kind::Rot, salt), rotate, rotate, Step::new(Kind::Reopen, 0)];
            let run = execute(&Sequence::of(steps));
            let (store, _) = Store::open_read_only_in(MemVfs::from_image(run.image)).unwrap();
            let report = store.verify().unwrap();
            reported += report.damage.len();
            assert_eq!(judge::unexplained_damage(&Ok(report), &run.lasting), None, "rot.{salt}");
        }
        assert!(reported > 0, "no case needed an excuse");
    }
}
