//! The result of a run, and its summary as text.

use std::fmt;
use std::time::Duration;

use crate::cluster::Events;
use crate::coverage::Finding;
use crate::faults::Fault;
use crate::history::{History, Key, Outcome, Request};
use crate::judge::{Kind, Problem};
use crate::machines;
use crate::options::{Options, name};

/// The discriminants are the exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Pass = 0,
    Fail = 1,
    NotMeasured = 3,
}

impl Verdict {
    fn of(problems: &[Problem]) -> Self {
        match problems {
            [] => Self::Pass,
            _ if problems.iter().all(|problem| problem.kind == Kind::NotMeasured) => Self::NotMeasured,
            _ => Self::Fail,
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pass => "PASS",
            Self::Fail => "FAIL",
            Self::NotMeasured => "NOT MEASURED",
        })
    }
}

/// One injection of a fault.
pub struct Injection {
    pub fault: Fault,
    pub began: Duration,
    pub ended: Duration,
    /// When every node had served a read and a write again.
    pub recovered: Option<Duration>,
    pub took_effect: bool,
}

impl Injection {
    pub fn result(&self) -> String {
        let Some(recovered) = self.recovered else { return "the run ended here".into() };
        let effect = if self.took_effect { "took effect" } else { "no effect" };
        format!("{effect}, all nodes served {:.1} s after its end", (recovered - self.ended).as_secs_f64())
    }
}

pub struct Report<'a> {
    pub options: &'a Options,
    pub history: History,
    pub injections: Vec<Injection>,
    pub events: Events,
    /// All power losses of a node, and those that dropped an unsynced change.
    pub power_losses: (u64, u64),
    pub problems: Vec<Problem>,
    /// When the clients had stopped. Later requests are the final reads.
    pub stopped: Duration,
    pub elapsed: Duration,
}

impl Report<'_> {
    pub fn verdict(&self) -> Verdict {
        Verdict::of(&self.problems)
    }

    pub fn headline(&self) -> String {
        let (Options { nodes, seed, .. }, system) = (self.options, self.options.system());
        format!(
            "{}: {nodes} nodes of {system}, seed {seed}, {:.0} s",
            self.verdict(),
            self.elapsed.as_secs_f64()
        )
    }

    /// The clients' requests, without the final reads.
    pub fn requests(&self) -> impl Iterator<Item = &Request> {
        self.history.requests.iter().filter(|request| request.called < self.stopped)
    }

    /// For each requested fault: its name, how often it was injected, and how often it took effect.
    pub fn fault_counts(&self) -> Vec<(String, usize, usize)> {
        let count = |fault: &Fault| {
            let all = self.injections.iter().filter(|injection| injection.fault == *fault);
            (name(fault), all.clone().count(), all.filter(|injection| injection.took_effect).count())
        };
        self.options.faults.iter().map(count).collect()
    }

    /// Labels and their figures.
    pub fn summary(&self) -> Vec<(&'static str, String)> {
        let with = |outcome| self.requests().filter(|request| request.outcome == outcome).count();
        let acknowledged = || self.requests().filter(|request| matches!(request.outcome, Outcome::Saw(_)));
        let once = acknowledged().filter(|request| matches!(request.key, Key::Once(_))).count();
        let (done, refused, unknown) =
            (acknowledged().count(), with(Outcome::Refused), with(Outcome::Unknown));
        let final_reads = self.history.requests.len() - self.requests().count();
        let Events { starts, exits_on_disk_faults, foundings, leader_replacements, .. } = &self.events;
        let mut lines = vec![
            (
                "requests",
                format!("{done} acknowledged, {refused} refused, {unknown} with an unknown outcome"),
            ),
            (
                "write-once keys",
                format!("{once} acknowledged; {final_reads} final reads of all keys on all nodes"),
            ),
            (
                "power losses",
                format!("{}, of which {} dropped unsynced changes", self.power_losses.0, self.power_losses.1),
            ),
            (
                "process starts",
                format!("{starts}, of which {exits_on_disk_faults} after an exit on a disk fault"),
            ),
        ];
        if !foundings.is_empty() {
            lines.push(("majority lost, until the new cluster serves", spread(foundings.clone())));
        }
        if !leader_replacements.is_empty() {
            let (writes, votes): (Vec<_>, Vec<_>) = leader_replacements.iter().copied().unzip();
            lines.push(("leader's disk lost, until a write", spread(writes)));
            lines.push(("leader's disk lost, until the replacement votes", spread(votes)));
        }
        lines
    }

    /// For a run that has passed: "checked" or "skipped", the check's name, and its evidence or the reason.
    pub fn checks(&self) -> Vec<(&'static str, &'static str, String)> {
        let row = |(check, finding)| match finding {
            _ if self.verdict() != Verdict::Pass => None,
            Finding::Checked(evidence) => Some(("checked", check, evidence)),
            Finding::Skipped(reason) => Some(("skipped", check, reason)),
            Finding::Missing(_) => None,
        };
        let mut rows: Vec<_> = self.coverage().into_iter().filter_map(row).collect();
        rows.sort_by_key(|(result, ..)| *result);
        rows
    }

    pub fn print(&self) {
        println!("\n{:<20} {:>8} {:>12}", "fault", "injected", "took effect");
        for (name, injected, effective) in self.fault_counts() {
            println!("{name:<20} {injected:>8} {effective:>12}");
        }
        println!();
        self.summary().iter().for_each(|(label, figures)| println!("{label}: {figures}"));
        self.checks().iter().for_each(|(result, check, detail)| println!("{result} {check}: {detail}"));
        for problem in &self.problems {
            println!("{problem}");
            let Some((offender, around)) = &problem.evidence else { continue };
            for request in around {
                let (called, returned) = (request.called.as_secs_f64(), request.returned.as_secs_f64());
                let (mark, node) =
                    (if request == offender { '>' } else { ' ' }, machines::name(request.node));
                println!("  {mark} {called:8.3} to {returned:8.3} s  {node}  {request}");
            }
        }
    }
}

fn spread(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    let (median, longest) = (times[times.len() / 2].as_secs_f64(), times[times.len() - 1].as_secs_f64());
    format!("median {median:.2} s, maximum {longest:.2} s (samples: {})", times.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_check_is_never_a_pass_and_hides_no_failure() {
        let verdict = |kinds: &[Kind]| {
            Verdict::of(&kinds.iter().map(|kind| Problem::new(*kind, String::new())).collect::<Vec<_>>())
        };
        assert_eq!(verdict(&[]), Verdict::Pass);
        assert_eq!(verdict(&[Kind::NotMeasured]), Verdict::NotMeasured);
        assert_eq!(verdict(&[Kind::NotMeasured, Kind::LostWrite]), Verdict::Fail);
    }
}
