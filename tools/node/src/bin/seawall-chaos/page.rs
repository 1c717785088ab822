//! The report as one HTML page without scripts or external files.

use std::time::Duration;

use maud::{DOCTYPE, Markup, PreEscaped, html};

use crate::history::{Outcome, Request, Status};
use crate::machines;
use crate::options::{name, replay_command};
use crate::report::{Injection, Report, Verdict};

// The timeline's layout, in pixels.
const LEFT: f64 = 130.0;
const MIN_WIDTH: f64 = 1050.0;
const MIN_PER_SECOND: f64 = 8.0;
const FAULT_ROW: f64 = 15.0;
const NODE_ROW: f64 = 22.0;
const CHART_HEIGHT: f64 = 110.0;
const BAR_WIDTH: f64 = 3.0;
const GAP: f64 = 14.0;

/// A node that has not answered for this long is drawn as absent.
const SILENCE: Duration = Duration::from_millis(300);
const OUTCOMES: [&str; 3] = ["acknowledged", "refused", "unknown"];
const LEGEND: [(&str, &str); 8] = [
    ("fault", "fault"),
    ("ineffective", "fault without effect"),
    ("leader", "leader, with its term"),
    ("follower", "follower"),
    ("leaderless", "knows no leader"),
    ("acknowledged", "acknowledged"),
    ("refused", "refused"),
    ("unknown", "unknown outcome"),
];

pub fn render(report: &Report<'_>) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                title { (report.headline()) }
                style { (PreEscaped(include_str!("page.css"))) }
            }
            body {
                h1.pass[report.verdict() == Verdict::Pass] { (report.headline()) }
                p { "Replay: " code { (replay_command()) } }
                table { @for (label, figures) in report.summary() { tr { th { (label) } td { (figures) } } } }
                @let checks = report.checks();
                @if !checks.is_empty() {
                    h2 { "Checked and skipped" }
                    table { @for (result, check, detail) in checks { tr { td { (result) } th.name { (check) } td { (detail) } } } }
                }
                h2 { "Timeline" }
                (timeline(report))
                @if !report.problems.is_empty() { h2 { "Problems" } }
                @for problem in &report.problems {
                    h3 { (problem) }
                    @if let Some((offender, around)) = &problem.evidence { (evidence(offender, around)) }
                }
                h2 { "Faults" }
                table {
                    tr { th.number { "Start" } th { "Fault" } th { "Result" } th { "Steps" } }
                    @for injection in &report.injections { (injection_row(report, injection)) }
                }
            }
        }
    };
    page.into_string()
}

fn injection_row(report: &Report<'_>, injection: &Injection) -> Markup {
    let during = injection.began..injection.recovered.unwrap_or(Duration::MAX);
    let steps = report.events.log.iter().filter(|(time, _)| during.contains(time));
    let steps: Vec<_> = steps.map(|(time, step)| format!("{:.2} {step}", time.as_secs_f64())).collect();
    html! {
        tr {
            td.number { (format!("{:.1} s", injection.began.as_secs_f64())) }
            td.name { (name(&injection.fault)) }
            td.name { (injection.result()) }
            td { (steps.join("; ")) }
        }
    }
}

/// The requests as a table, with a bar from each call to its return.
fn evidence(offender: &Request, requests: &[Request]) -> Markup {
    const WIDTH: f64 = 400.0;
    let first = requests.iter().map(|request| request.called).min().unwrap_or_default();
    let last = requests.iter().map(|request| request.returned).max().unwrap_or_default();
    let x = |time: Duration| ((time - first).div_duration_f64(last - first) * (WIDTH - 2.0)).round();
    html! {
        table {
            tr { th.number { "Called" } th.number { "Returned" } th { "Node" } th { "Request" } th {} }
            @for request in requests {
                tr.offender[request == offender] {
                    @for time in [request.called, request.returned] { td.number { (format!("{:.3} s", time.as_secs_f64())) } }
                    td { (machines::name(request.node)) }
                    td { (request) }
                    td { svg width=(WIDTH) height="10" {
                        rect class=(OUTCOMES[outcome_index(request)]) x=(x(request.called)) height="10"
                            width=(x(request.returned) - x(request.called) + 2.0) {}
                    } }
                }
            }
        }
    }
}

fn outcome_index(request: &Request) -> usize {
    match request.outcome {
        Outcome::Saw(_) => 0,
        Outcome::Refused => 1,
        Outcome::Unknown => 2,
    }
}

/// Pixels per second.
#[derive(Clone, Copy)]
struct Scale(f64);

impl Scale {
    fn x(self, time: Duration) -> f64 {
        (LEFT + time.as_secs_f64() * self.0).round()
    }

    fn bar(self, class: &str, (from, to): (Duration, Duration), y: f64, height: f64, title: &str) -> Markup {
        html! { rect class=(class) x=(self.x(from)) y=(y) width=((self.x(to) - self.x(from)).max(1.0)) height=(height) { title { (title) } } }
    }
}

fn timeline(report: &Report<'_>) -> Markup {
    let end = report.history.requests.last().map_or(report.stopped, |last| last.returned.max(report.stopped));
    let scale = Scale((MIN_WIDTH / end.as_secs_f64()).max(MIN_PER_SECOND));
    let counts = report.fault_counts();
    let nodes_top = counts.len() as f64 * FAULT_ROW + GAP;
    let chart_top = nodes_top + report.history.nodes.len() as f64 * NODE_ROW + GAP;
    let bottom = chart_top + CHART_HEIGHT;
    let tick = [1, 2, 5].into_iter().find(|seconds| *seconds as f64 * scale.0 >= 60.0).unwrap_or(10);
    html! {
        div.scroll { svg width=(scale.x(end) + GAP) height=(bottom + 20.0) role="img" aria-label="Faults, leaders and requests over time" {
            @for second in (0..=end.as_secs()).step_by(tick) {
                @let x = scale.x(Duration::from_secs(second));
                line.grid x1=(x) x2=(x) y2=(bottom) {}
                text x=(x) y=(bottom + 14.0) text-anchor="middle" { (second) " s" }
            }
            @for (row, (fault, (label, _, effective))) in report.options.faults.iter().zip(&counts).enumerate() {
                @let y = row as f64 * FAULT_ROW;
                text y=(y + 11.0) { (label) " (" (effective) ")" }
                @for injection in report.injections.iter().filter(|injection| injection.fault == *fault) {
                    @let span = (injection.began, injection.ended);
                    (scale.bar("shade", span, y, bottom - y, label))
                    (scale.bar(if injection.took_effect { "fault" } else { "ineffective" }, span, y + 1.0, FAULT_ROW - 3.0, label))
                }
            }
            @for (node, history) in report.history.nodes.iter().enumerate() {
                @let y = nodes_top + node as f64 * NODE_ROW;
                text y=(y + 13.0) { (machines::name(node)) }
                (roles(&history.statuses, scale, y))
            }
            (request_chart(report, scale, chart_top))
            @for (offender, _) in report.problems.iter().filter_map(|problem| problem.evidence.as_ref()) {
                line.problem x1=(scale.x(offender.returned)) x2=(scale.x(offender.returned)) y2=(bottom) {}
            }
        } }
        p.legend {
            @for (class, label) in LEGEND { span { svg width="14" height="10" { rect class=(class) width="10" height="10" {} } (label) } " " }
            br;
            span { "A gap in a node's row means that it did not answer. A dashed line marks an offending request." }
        }
    }
}

/// One node's row: what it reported about itself.
fn roles(statuses: &[Status], scale: Scale, y: f64) -> Markup {
    let role = |status: &Status| match status.leader {
        0 => "leaderless",
        leader if leader == status.id => "leader",
        _ => "follower",
    };
    let continues =
        |a: &Status, b: &Status| (role(a), a.term) == (role(b), b.term) && b.called - a.called < SILENCE;
    html! {
        @for run in statuses.chunk_by(continues) {
            @let (first, last) = (&run[0], run[run.len() - 1].called + crate::observer::INTERVAL);
            (scale.bar(role(first), (first.called, last), y, NODE_ROW - 4.0, &format!("{} in term {}", role(first), first.term)))
            @if role(first) == "leader" && scale.x(last) - scale.x(first.called) > 16.0 {
                text.term x=(scale.x(first.called) + 2.0) y=(y + 13.0) { (first.term) }
            }
        }
    }
}

/// The rate of responses, stacked by outcome.
fn request_chart(report: &Report<'_>, scale: Scale, top: f64) -> Markup {
    let column = |time: Duration| (time.as_secs_f64() * scale.0 / BAR_WIDTH) as usize;
    let mut columns = vec![[0_u32; 3]; column(report.stopped) + 1];
    for request in report.requests() {
        columns[column(request.returned)][outcome_index(request)] += 1;
    }
    let peak = f64::from(columns.iter().map(|counts| counts.iter().sum()).max().unwrap_or(0).max(1));
    let height = |counts: &[u32]| (f64::from(counts.iter().sum::<u32>()) / peak * CHART_HEIGHT).ceil();
    html! {
        text y=(top + CHART_HEIGHT / 2.0) { "responses/s" }
        text x=(LEFT - 6.0) y=(top + 8.0) text-anchor="end" { ((peak * scale.0 / BAR_WIDTH).round()) }
        text x=(LEFT - 6.0) y=(top + CHART_HEIGHT) text-anchor="end" { "0" }
        @for (number, counts) in columns.iter().enumerate() {
            @for (index, class) in OUTCOMES.iter().enumerate().filter(|(index, _)| counts[*index] > 0) {
                @let (below, upto) = (height(&counts[..index]), height(&counts[..=index]));
                rect class=(class) x=(LEFT + number as f64 * BAR_WIDTH) y=(top + CHART_HEIGHT - upto) width=(BAR_WIDTH) height=(upto - below) {}
            }
        }
    }
}
