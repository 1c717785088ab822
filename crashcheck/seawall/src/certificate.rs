//! Formats a campaign's results as text and JSON, and parses replay IDs.
//!
//! The report claims only what was checked: it lists each bound that limited the search, and how often it did.

use serde_json::{Value, json};

use crate::campaign::{Found, Options, Summary};
use crate::generate::EXHAUSTIVE;
use crate::sequence::Sequence;
use crate::step::{self, Kind};
use crate::subject::SAMPLE;
use crashcheck_core::choices::{Bounds, Tears};
use crashcheck_core::counts::{Counters, CutBounds};
use crashcheck_core::id::Id;

/// Formats a sequence as `[4096:][GROUPS:][!]STEPS`. The prefixes give a non-default alignment unit and group count,
/// and `!` means that the store's creation is also crashed.
#[must_use]
pub fn sequence_text(sequence: &Sequence) -> String {
    let unit = if sequence.unit == 512 { "" } else { "4096:" };
    let groups = if sequence.groups == 2 { String::new() } else { format!("{}:", sequence.groups) };
    let nothing = if sequence.from_nothing { "!" } else { "" };
    format!("{unit}{groups}{nothing}{}", step::text(&sequence.steps))
}

/// Parses a replay ID: a sequence, optionally followed by `@` and a crash state.
pub fn parse_replay(text: &str) -> Result<(Sequence, Option<Id>), String> {
    let (steps, state) = text.split_once('@').map_or((text, None), |(steps, state)| (steps, Some(state)));
    let (unit, steps) = steps.strip_prefix("4096:").map_or((512, steps), |rest| (4096, rest));
    let (groups, steps) = match steps.split_once(':') {
        None => (2, steps),
        Some((groups @ ("3" | "4"), steps)) => (groups.parse().expect("a digit"), steps),
        Some((other, _)) => {
            return Err(format!("{other:?} is not a valid group count: give 3 or 4, or omit it for 2"));
        }
    };
    let (from_nothing, steps) = steps.strip_prefix('!').map_or((false, steps), |rest| (true, rest));
    let sequence = Sequence { groups, from_nothing, unit, ..Sequence::of(step::parse(steps)?) };
    let id = state.map(|s| Id::parse(s).ok_or_else(|| format!("{s:?} is not a valid crash state ID")));
    Ok((sequence, id.transpose()?))
}

/// The replay id of a finding.
#[must_use]
pub fn replay_id(found: &Found) -> String {
    let state = found.id.as_ref().map(|id| format!("@{id}")).unwrap_or_default();
    sequence_text(&found.sequence) + &state
}

/// Returns the command that reproduces a finding.
#[must_use]
pub fn replay_command(found: &Found, options: &Options) -> String {
    format!("seawall-check replay --profile {} '{}'", options.bounds.profile.name(), replay_id(found))
}

/// Formats the report as text.
#[must_use]
pub fn text(summary: &Summary, options: &Options) -> String {
    let findings: String = summary.found.iter().map(|found| finding(found, options)).collect();
    findings + &body(summary, options)
}

fn finding(found: &Found, options: &Options) -> String {
    let violation = &found.violation;
    let class = match (violation.silent, violation.false_alarm) {
        (true, _) => "SILENT",
        (_, true) => "FALSE ALARM",
        _ => "WRONG",
    };
    let text: String = violation.text.lines().map(|line| format!("  {line}\n")).collect();
    let (operations, again) = (sequence_text(&found.sequence), replay_command(found, options));
    format!("{class} {}\n  operations: {operations}\n  reproduce with: {again}\n{text}\n", violation.property)
}

fn body(summary: &Summary, options: &Options) -> String {
    let Summary { sequences, resume, nested_runs, complete_length, seen: (different, all), .. } = summary;
    let Counters { distinct, generated, nested, panics, cuts, cut_bounds, .. } = &summary.counters;
    let CutBounds { wide_cuts, most_free, torn_partly, .. } = cut_bounds;
    let Options { seed, nested_every, .. } = options;
    let Bounds { max_subset_units, omissions, nested_depth, .. } = &options.bounds;
    let is_torn = options.bounds.tears == Tears::One;
    let tears = if is_torn {
        format!(
            "one sector per state; {torn_partly} torn states were combined only with all or none of the rest"
        )
    } else {
        "none; each 512-byte sector is written atomically".into()
    };
    let torn_in_recoveries = if is_torn && *nested_depth > 0 {
        "\n                   in those runs a sector is torn at up to five offsets, in the run or in its recovery"
    } else {
        ""
    };
    format!(
        "\
{verdict}
sequences run      {sequences} (seed {seed}, next {resume})
states checked     {distinct} of {generated} generated
distinct states    {at_least}{different} across all runs
nested             {nested} states from crashes during recovery, in {nested_runs} of the runs
silent failures    {silent}
false alarms       {false_alarms}
panics             {panics}
states per second  {rate:.0}
exhaustive         sequences up to length {complete_length} over {exhaustive} kinds of operation (and each of \
         {kinds} kinds alone), at every crash point,
                   with every subset of up to {max_subset_units} unsynced units under {profile}; {wide_cuts} of {cuts} \
         crash points had more (at most {most_free}),
                   and there every prefix and every way to lose or keep at most {omissions} was checked
torn writes        {tears}
nested depth       {nested_depth}, in one run out of {nested_every}{torn_in_recoveries}
sampled            P11, P19, P25, P27 at one crash point in {SAMPLE}; P26 in one run in 8; random sequences of 3 to 10 \
         operations after the exhaustive ones
mix                {structural} % of the steps truncate, compact, publish or install
",
        verdict = if summary.is_pass() { "PASS" } else { "FAIL" },
        at_least = if *all { "" } else { "at least " },
        silent = silent(summary),
        false_alarms = false_alarms(summary),
        rate = rate(summary),
        exhaustive = EXHAUSTIVE.len(),
        kinds = Kind::ALL.len(),
        profile = options.bounds.profile.name(),
        structural = share(summary),
    )
}

/// Returns the percentage of steps that truncate, compact, publish or install.
fn share(summary: &Summary) -> u64 {
    let all: u64 = summary.kinds.values().sum();
    let kinds = Kind::ALL.iter().filter(|k| k.is_structural());
    let structural: u64 = kinds.filter_map(|k| summary.kinds.get(k.name())).sum();
    (structural * 100).checked_div(all).unwrap_or(0)
}

fn live(summary: &Summary, alarm: bool) -> u64 {
    summary.live.iter().filter(|(property, _)| (**property == "P12") == alarm).map(|(_, n)| n).sum()
}

fn silent(summary: &Summary) -> u64 {
    summary.counters.silent + live(summary, false)
}

fn false_alarms(summary: &Summary) -> u64 {
    summary.counters.false_alarms + live(summary, true)
}

fn rate(summary: &Summary) -> f64 {
    if summary.seconds > 0.0 { summary.counters.distinct as f64 / summary.seconds } else { 0.0 }
}

/// Formats the report as JSON.
#[must_use]
pub fn machine(summary: &Summary, options: &Options) -> Value {
    let counters = &summary.counters;
    let mut violations = counters.violations.clone();
    for (property, n) in &summary.live {
        *violations.entry(property).or_default() += n;
    }
    let findings: Vec<Value> = summary
        .found
        .iter()
        .map(|f| {
            json!({
                "property": f.violation.property, "silent": f.violation.silent,
                "false_alarm": f.violation.false_alarm, "operations": sequence_text(&f.sequence),
                "replay": replay_command(f, options), "text": f.violation.text,
            })
        })
        .collect();
    json!({
        "verdict": verdict(summary),
        "distinct_states": counters.distinct,
        "different_states": summary.seen.0,
        "nested_states": counters.nested,
        "silent": silent(summary),
        "false_alarms": false_alarms(summary),
        "panics": counters.panics,
        "states_per_second": rate(summary).round(),
        "complete_bounds": {
            "length": summary.complete_length,
            "groups": options.groups,
            "operations": EXHAUSTIVE.iter().map(|k| k.name()).collect::<Vec<_>>(),
            "bounds": options.bounds,
            "nested_every": options.nested_every,
            "crash_points": counters.cuts,
            "cut_short": counters.cut_bounds,
        },
        "violations": violations,
        "generated": counters.generated,
        "sequences": summary.sequences,
        "steps": summary.kinds,
        "structural_percent": share(summary),
        "seed": options.seed,
        "resume": summary.resume,
        "seconds": (summary.seconds * 10.0).round() / 10.0,
        "findings": findings,
    })
}

fn verdict(summary: &Summary) -> &'static str {
    match summary {
        s if s.broken.is_some() => "HARNESS-BROKEN",
        s if !s.is_pass() => "FAIL",
        s if s.counters.distinct == 0 => "NOT-MEASURED",
        _ => "PASS",
    }
}
