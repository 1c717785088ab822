//! Builds and classifies violations of the fault model's properties.

use crashcheck_core::subject::{TOTAL, Violation};
use seawall_testkit::model::State;
use seawall_testkit::observe::{View, observe};

use crate::difference::difference;

/// The result of a check that stops at its first violation.
pub(crate) type Judged<T = ()> = Result<T, Violation>;

/// Creates a violation that the application would not have noticed.
#[must_use]
pub fn silent(property: &'static str, text: String) -> Violation {
    Violation { property, silent: true, false_alarm: false, text }
}

/// Creates a violation for an error or alarm that no fault explains.
#[must_use]
pub fn false_alarm(text: String) -> Violation {
    Violation { property: "P12", silent: false, false_alarm: true, text }
}

/// P22 (totality): recovery terminates without a panic on any input. `panic` is the panic message.
#[must_use]
pub fn p22(panic: &str) -> Violation {
    Violation { property: "P22", silent: false, false_alarm: false, text: format!("panic: {panic}") }
}

/// Turns an error from a call that must succeed into a false alarm.
pub(crate) fn must<T>(doing: &str, done: Result<T, impl std::fmt::Display>) -> Judged<T> {
    done.map_err(|e| false_alarm(format!("{doing}: {e}")))
}

/// Reports a silent violation of `property` unless the condition holds.
pub(crate) fn ensure(holds: bool, property: &'static str, text: impl FnOnce() -> String) -> Judged {
    if holds { Ok(()) } else { Err(silent(property, text())) }
}

/// Reads a store and checks that it is in one of the allowed states.
pub(crate) fn holds(
    view: &impl View,
    allowed: &[State],
    property: &'static str,
    when: &str,
) -> Judged<State> {
    let seen = observe(view).map_err(|e| silent(property, format!("{when}: {e}")))?;
    ensure(allowed.iter().any(|it| it.admits(&seen)), property, || {
        format!("{when}: {}", difference(allowed, &seen))
    })?;
    Ok(seen)
}

/// Adds up the states that each case has checked. A violation says in which case it occurred.
pub(crate) fn sum_cases<T: std::fmt::Debug>(
    name: &str,
    cases: impl Iterator<Item = T>,
    mut check: impl FnMut(&T) -> Judged<u64>,
) -> Judged<u64> {
    let located =
        |case, wrong: Violation| Violation { text: format!("{name} {case:?}: {}", wrong.text), ..wrong };
    cases.map(|case| check(&case).map_err(|wrong| located(case, wrong))).sum()
}

/// Returns the name of the scoreboard counter for a violation.
#[must_use]
pub fn counted_as(wrong: &Violation) -> &'static str {
    match wrong {
        Violation { property: TOTAL, .. } => "panics",
        Violation { false_alarm: true, .. } => "false_alarms",
        _ => "silent",
    }
}
