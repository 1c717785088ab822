//! Crashes within the recovery that the checker itself performs.
//!
//! I own the second level. A state that passed is laid out again, the checker is recorded over it as a
//! program of its own, and what it did becomes a recording with crash states: after each of them the checker
//! must pass as well, with the acknowledgements of the first crash. A checker that changes nothing has no
//! second level. (N1) What is left of the budget is shared by the recoveries that are still to come, and one that it
//! does not reach is one that was not tried far enough. (N2) The stages take turns, first those that leave a write half
//! done: a program repairs those. What follows from a torn unit is told apart if torn units are.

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
use crate::trace::recording::{Note, Recording};
use crashcheck_console::names;

/// How many states of each recovery are checked.
const STATES: u64 = 300;
/// How many bytes a recovery may write.
const LIMIT: u64 = 256 << 20;

/// Of how many states the recovery is recorded, to find those that change something.
pub(super) fn most_starts(options: &Options) -> usize {
    options.nested.saturating_mul(4)
}

/// The states to start from, in order (N2).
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

/// Explores crashes during recovery. `explore` explores the recording of one recovery.
pub(super) fn descend(
    options: &Options,
    micro: &MicroTrace,
    tally: &Tally,
    explored: &mut Explored,
    begun: Instant,
    stop: &AtomicBool,
    explore: impl Fn(&Options) -> anyhow::Result<Explored>,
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
        let patience = left().map_or(limit, |left| limit.min(left + GRACE));
        let Some(recording) = recover(options, &explored.recording, micro, outer, (patience, stop))? else {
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
        let mut found = explore(&inner)?;
        if outer.torn.is_some() && options.reach.tears == Tears::Apart {
            found.torn += std::mem::take(&mut found.failed);
            for class in found.classes.iter_mut().filter(|class| !class.only_torn) {
                (class.only_torn, class.cause) = (true, format!("{}, {ONLY_TORN}", class.cause));
            }
        }
        add(explored, outer, found);
    }
    // What fails without a torn unit too is one class.
    let torn: Vec<String> =
        explored.classes.iter().map(|class| format!("{}, {ONLY_TORN}", class.cause)).collect();
    explored.classes.retain(|class| !torn.contains(&class.cause));
    explored.classes.sort_by_key(|class| class.only_torn);
    Ok(())
}

/// What the checker does to a state; `None` if it did not end.
fn recover(
    options: &Options,
    recording: &Recording,
    micro: &MicroTrace,
    outer: &Loss,
    (patience, stop): (Duration, &AtomicBool),
) -> anyhow::Result<Option<Recording>> {
    let dir = options.at.clone();
    let said = recording.before.iter().chain(recording.said_before(outer.cut));
    let text: String = said.filter_map(Note::ack).flat_map(|ack| [ack, "\n"]).collect();
    let acks = MemoryFile::new(text.as_bytes()).context("the file of acknowledgements")?;
    let cwd = options.checker.cwd.as_deref();
    let how = session::Options {
        dir: dir.clone(),
        command: options.checker.command.iter().map(Into::into).collect(),
        limit: LIMIT,
        patience: Some(patience),
        // A leak checker in the command would refuse to be traced.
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
    explored.failed += inner.failed;
    explored.torn += inner.torn;
    explored.distinct += inner.distinct;
    explored.states += inner.states;
    for mut class in inner.classes {
        class.id = format!("{outer}/{}", class.id);
        class.symptom = format!("after a crash within its own recovery: {}", class.symptom);
        class.cause = format!("within the checker's recovery: {}", class.cause);
        let known = explored.classes.iter_mut().find(|known| known.cause == class.cause);
        match known {
            Some(known) => known.states += class.states,
            None => explored.classes.push(class),
        }
    }
}
