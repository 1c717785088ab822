//! Explores crashes during the recovery that the checker itself performs.
//!
//! The checker is recorded while it runs on a state that passed. If it changes anything, the crash states of that
//! recording must pass too, with the acknowledgements of the first crash. The remaining budget is divided among the
//! remaining recoveries, and one that it does not reach counts as not measured.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;

use crate::explain::classes::ONLY_TORN;
use crate::explain::report;
use crate::explain::summary::Explored;
use crate::explore::options::{GRACE, Options, Tally};
use crate::explore::search::{Reach, Stage, Tears};
use crate::record::session::{self, End};
use crate::sandbox::privileges;
use crate::trace::crash_states::{Loss, MicroTrace};
use crate::trace::file;
use crate::trace::location::MemoryFile;
use crate::trace::recording::Recording;
use crashcheck_console::names;
use crashcheck_core::profile::Profile;

/// How many states of each recovery are checked.
const STATES: u64 = 300;
/// How many bytes a recovery may write.
const LIMIT: u64 = 256 << 20;

/// How many states are candidates: only some recoveries change anything.
pub(super) fn most_starts(options: &Options) -> usize {
    options.nested.saturating_mul(4)
}

/// The states to recover from. Stages alternate, starting with those that leave a partial write for recovery to repair.
fn starts<'t>(options: &Options, tally: &'t Tally) -> Vec<&'t Loss> {
    let mut all = Vec::new();
    for (stage, passed) in &tally.passed {
        let is_half_done =
            *stage == Stage::Part || (*stage == Stage::Torn && options.reach.tears == Tears::Count);
        all.extend(passed.values().enumerate().map(|(turn, loss)| ((turn, !is_half_done), loss)));
    }
    all.sort_by_key(|(order, _)| *order);
    all.into_iter().map(|(_, loss)| loss).take(most_starts(options)).collect()
}

/// Explores the recoveries of some states of a recording, and adds their failures to `explored`.
///
/// # Errors
/// If a recovery cannot be recorded, or the checker cannot be run.
pub fn descend(
    options: &Options,
    micro: &MicroTrace,
    tally: &Tally,
    explored: &mut Explored,
    begun: Instant,
    stop: &AtomicBool,
) -> anyhow::Result<()> {
    let states = starts(options, tally);
    for (at, outer) in states.iter().enumerate() {
        let wanted = (options.nested as u64 - explored.nested).min((states.len() - at) as u64);
        let to_come @ 1.. = u32::try_from(wanted).expect("fewer than 2^32 states") else { break };
        let left = || options.time.map(|time| time.saturating_sub(begun.elapsed()));
        let most = options
            .states
            .map_or(STATES, |most| (most.saturating_sub(explored.distinct) / u64::from(to_come)).min(STATES));
        let is_enough = stop.load(Ordering::Relaxed) || (options.fail_fast && explored.failed > 0);
        if is_enough || left() == Some(Duration::ZERO) || most == 0 {
            explored.nested_short += u64::from(to_come);
            break;
        }
        let limit = Duration::from_millis(options.checker.limit_millis);
        let timeout = left().map_or(limit, |left| limit.min(left + GRACE));
        let Some(recording) = recover(options, &explored.recording, micro, outer, (timeout, stop))? else {
            explored.nested_short += 1;
            continue;
        };
        if !recording.changes() {
            continue;
        }
        let before = [&explored.recording.before[..], &explored.recording.told_before(outer.cut)].concat();
        let held = file::held(&Recording { before, ..recording })?;
        let inner = Options {
            trace: held.path(),
            reach: Reach { omissions: 1, ..options.reach },
            time: left().map(|left| left / to_come),
            states: Some(most),
            resume: 0,
            nested: 0,
            ..options.clone()
        };
        let mut found = super::explore_part(&inner, stop)?;
        if outer.torn.is_some() && options.reach.tears == Tears::Apart {
            found.torn += std::mem::take(&mut found.failed);
            for class in found.classes.iter_mut().filter(|class| !class.only_torn) {
                (class.only_torn, class.cause) = (true, format!("{}, {ONLY_TORN}", class.cause));
            }
        }
        // State IDs use the numbering of posix-strict.
        let named = MicroTrace::new(&explored.recording.trace, Profile::PosixStrict, options.unit);
        add(explored, &micro.translate(outer, &named).unwrap_or_else(|| (*outer).clone()), found);
    }
    // Drop a torn-sector class if the same cause also fails without tearing.
    let torn: Vec<String> =
        explored.classes.iter().map(|class| format!("{}, {ONLY_TORN}", class.cause)).collect();
    explored.classes.retain(|class| !torn.contains(&class.cause));
    explored.classes.sort_by_key(|class| class.only_torn);
    Ok(())
}

/// Records the checker on a state. Returns `None` if it did not finish.
fn recover(
    options: &Options,
    recording: &Recording,
    micro: &MicroTrace,
    outer: &Loss,
    (timeout, stop): (Duration, &AtomicBool),
) -> anyhow::Result<Option<Recording>> {
    let dir = options.at.clone();
    let text: String = recording.acks_at(outer.cut).flat_map(|ack| [ack, "\n"]).collect();
    let acks = MemoryFile::new(text.as_bytes()).context("the file of acknowledgements")?;
    let cwd = options.checker.cwd.as_deref();
    let how = session::Options {
        dir: dir.clone(),
        command: options.checker.command.iter().map(Into::into).collect(),
        limit: LIMIT,
        patience: Some(timeout),
        // `LeakSanitizer` refuses to run under ptrace.
        stops: None,
        stacks: true,
        env: vec![
            ("CRASHCHECK_DIR".into(), dir.clone().into()),
            (privileges::ACKS.into(), acks.path().into()),
        ],
        cwd: Some(cwd.map_or(dir, |cwd| names::name(cwd).into())),
        ..session::Options::default()
    };
    let recorded = session::record_on(how, recording, micro, outer, options.checker.user, stop)?;
    Ok((recorded.end == End::Ended).then_some(recorded.recording))
}

/// Adds what a recovery's exploration found.
fn add(explored: &mut Explored, outer: &Loss, inner: Explored) {
    explored.nested += 1;
    explored.nested_states += inner.distinct;
    explored.nested_short += u64::from(inner.broken.is_none() && report::unmeasured(&inner).is_some());
    explored.flakes.add(inner.flakes);
    explored.failed += inner.failed;
    explored.torn += inner.torn;
    explored.distinct += inner.distinct;
    explored.states += inner.states;
    for mut class in inner.classes {
        class.id = format!("{outer}/{}", class.id);
        // Its call site is a number in another recording.
        class.fault = None;
        class.symptom = format!("after a crash within its own recovery: {}", class.symptom);
        class.cause = format!("within the checker's recovery: {}", class.cause);
        let known = explored.classes.iter_mut().find(|known| known.cause == class.cause);
        match known {
            Some(known) => known.states += class.states,
            None => explored.classes.push(class),
        }
    }
}
