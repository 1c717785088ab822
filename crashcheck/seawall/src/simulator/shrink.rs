//! Removes the steps and settings that a failure does not need.

use crashcheck_core::minimise::ddmin;

use super::config::Config;
use super::life::Life;
use super::run::run;
use super::step::Step;
use crate::oracle::{Check, Finding};

/// Returns a shorter life that fails the same check, and is known or new like the original. Once `is_stopped` returns
/// `true`, it returns the shortest so far.
pub fn shrink(life: &Life, finding: &Finding, is_stopped: impl Fn() -> bool) -> Life {
    let fails = |life: Life| !is_stopped() && run(&life).failure_like(finding).is_some();
    let mut life = life.clone();
    // A life that hangs does not report how far it got.
    let Some(reached) = Some(run(&life).coverage.steps).filter(|steps| *steps > 0) else { return life };
    // A probe also uses the steps after it.
    if !matches!(finding.check, Check::Probe(_)) {
        life.steps.truncate(reached as usize);
    }
    loop {
        let steps =
            ddmin(&life.steps, |steps| fails(Life { config: life.config.clone(), steps: steps.to_vec() }));
        let settings = ddmin(&life.config.0, |settings| {
            fails(Life { config: Config(settings.to_vec()), steps: steps.clone() })
        });
        let is_done = settings == life.config.0;
        life = Life { config: Config(settings), steps };
        if is_done {
            break;
        }
    }
    // Many steps are needed only for what they do first.
    for at in 0..life.steps.len() {
        let with = |plain| {
            let mut plainer = life.clone();
            plainer.steps[at] = plain;
            plainer
        };
        let mut candidates = [Step::Kill, Step::Start, Step::CreateGroup, Step::Batch].into_iter().map(with);
        life = candidates.find(|plainer| *plainer == life || fails(plainer.clone())).unwrap_or(life);
    }
    life
}
