//! The HTML report: one self-contained file with a chart, a timeline and a fix for each class.
//!
//! It loads no scripts, fonts or images. All text is escaped, and colour is never the only signal.

use maud::{DOCTYPE, Markup, PreEscaped, html};

use crate::escape;
use crate::explain::baseline::Compared;
use crate::explain::classes::{Class, Fate, Line, ONLY_TORN};
use crate::explain::finding::replay_command;
use crate::explain::report::{self, Verdict};
use crate::explain::summary::Explored;
use crate::explore::options::Options;
use crate::sandbox::privileges;

mod chart;

const STYLE: &str = include_str!("html/style.css");

/// The legend. Each fate's name is also its CSS class.
const FATES: [(Fate, &str); 8] = [
    (Fate::Durable, "a sync made it durable"),
    (Fate::Kept, "it reached the disk, although nothing made sure that it would"),
    (Fate::Partly, "some of it reached the disk"),
    (Fate::Lost, "it completed, but none of it reached the disk"),
    (Fate::Sync, "a sync, shown where it returned"),
    (Fate::Ack, "the program acknowledged a write as durable"),
    (Fate::Begin, "the program announced a write"),
    (Fate::After, "it comes after the crash"),
];

/// Renders the report.
#[must_use]
pub fn html(explored: &Explored, options: &Options, compared: Option<&Compared>) -> String {
    with_coverage(explored, options, compared, "")
}

/// The same, with lines on what was covered and left out.
pub(crate) fn with_coverage(
    explored: &Explored,
    options: &Options,
    compared: Option<&Compared>,
    coverage: &str,
) -> String {
    let verdict = report::verdict(explored);
    let command = escape::shell_of_names(&explored.recording.origin.command);
    let title = format!("{}: {command}", verdict.name());
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) }
                style { (PreEscaped(STYLE)) }
            }
            body {
                (head(explored, options, verdict))
                main {
                    @if let Some(flaky) = explored.flakes.text().filter(|_| verdict == Verdict::Fail) { p { "Note: " (escape::word(&flaky)) "." } }
                    @for line in coverage.lines() { p { (line) } }
                    (overview(explored))
                    @for (number, class) in explored.classes.iter().enumerate() {
                        (finding(number + 1, &class.shown(), options, compared.is_some_and(|compared| compared.knows(class))))
                    }
                    (covered(explored, options))
                    (origin(explored, options))
                }
                footer { "crashcheck " (env!("CARGO_PKG_VERSION")) }
            }
        }
    };
    escape::lines(&page.into_string()).into_owned()
}

fn head(explored: &Explored, options: &Options, verdict: Verdict) -> Markup {
    let origin = &explored.recording.origin;
    let tone = match verdict {
        Verdict::Pass => "good",
        Verdict::Fail => "bad",
        Verdict::NotMeasured | Verdict::HarnessBroken | Verdict::Flaky => "unsure",
    };
    let rate = report::per_second(explored);
    let first = explored.first_failure.map_or("none".to_owned(), |first| format!("{first:.2} s"));
    html! {
        header class=(tone) {
            p.command { "Crash states of " code { (escape::shell_of_names(&origin.command)) } }
            h1 { span.badge { (verdict.name()) } " " (sentence(explored, options, verdict)) }
            dl.numbers {
                div { dt { "states checked" } dd { (explored.distinct) } }
                div { dt { "failed" } dd { (explored.failed) } }
                div { dt { "classes" } dd { (explored.classes.len()) } }
                div { dt { "first failure after" } dd { (first) } }
                div { dt { "states per second" } dd { (rate) } }
                div { dt { "profile" } dd { (options.profile.name()) } }
            }
        }
    }
}

/// The verdict as a sentence.
fn sentence(explored: &Explored, options: &Options, verdict: Verdict) -> String {
    match verdict {
        Verdict::Pass if explored.torn > 0 => {
            format!("No crash state within the bounds fails the checker; what fails does so {ONLY_TORN}.")
        }
        Verdict::Pass => "No crash state within the bounds fails the checker.".to_owned(),
        Verdict::NotMeasured => {
            let why = report::unmeasured(explored).unwrap_or_default();
            format!("Nothing failed, but not enough was measured: {}.", escape::word(&why))
        }
        Verdict::Flaky => {
            format!("No verdict: {}.", escape::word(&explored.flakes.text().unwrap_or_default()))
        }
        Verdict::HarnessBroken => format!(
            "The checker fails on the complete state, in which nothing is lost: {}",
            escape::word(explored.broken.as_deref().unwrap_or_default())
        ),
        Verdict::Fail => {
            let counted = || explored.classes.iter().filter(|class| !class.only_torn);
            let classes = counted().count();
            let unit = if classes == 1 { "reason" } else { "reasons" };
            let syncs = counted().filter(|class| class.missing_sync.is_some()).count();
            let profile = options.profile.name();
            let unconfirmed = counted().filter(|class| !class.confirmed).count();
            let cured = match syncs {
                _ if unconfirmed > 0 => format!("the cause is unconfirmed for {unconfirmed} of them"),
                0 => "no sync helps".to_owned(),
                _ if syncs == classes => "a missing sync for each".to_owned(),
                _ => format!("a missing sync for {syncs} of them"),
            };
            format!("A crash under {profile} breaks this program for {classes} {unit}: {cured}.")
        }
    }
}

fn overview(explored: &Explored) -> Markup {
    if explored.classes.is_empty() {
        return html! {};
    }
    html! {
        section {
            h2 { "What was found" }
            div.scroll { table.overview {
                thead { tr { th { "" } th { "symptom" } th { "cause" } th { "profiles" } th.number { "states" } } }
                tbody {
                    @for (number, class) in explored.classes.iter().enumerate() {
                        tr {
                            td.number { (number + 1) }
                            td { a href=(format!("#class-{}", number + 1)) { (escape::word(&class.symptom)) } }
                            td { (escape::word(&class.cure())) }
                            td { (class.profiles.join(", ")) }
                            td.number { (class.states) }
                        }
                    }
                }
            } }
        }
    }
}

fn finding(number: usize, class: &Class, options: &Options, is_known: bool) -> Markup {
    let is_nested = class.id.contains('/');
    html! {
        article id=(format!("class-{number}")) {
            h2 { span.ordinal { (number) } (class.symptom) @if is_known { " " span.known { "known" } } @if class.only_torn { " " span.known { (ONLY_TORN) } } }
            @if !class.also.is_empty() { p.facts { "Also: " (class.also.join("; ")) } }
            p.facts {
                (class.states) @if class.states == 1 { " state fails" } @else { " states fail" }
                " for this. The smallest is " code { (class.id) } ", a crash after step " (class.state.cut)
                @if is_nested { " of what the checker itself does" } ", under " (class.profiles.join(", ")) "."
            }
            (cure(class))
            @if let Some(note) = class.narrow_race { p.facts { "Likelihood: " (note) } }
            div.columns {
                (list("Lost", "lost", &class.lost, "Nothing: the program was only cut short."))
                (list("Survived, although it came later", "kept", &class.survived, "Nothing that came later."))
            }
            (chart::chart(class))
            (timeline(class))
            p.replay {
                @if let Some(replay) = replay_command(number, class, options) {
                    @if is_nested { "See the state in which the checker begins: " } @else { "See this state: " }
                    code { (replay) }
                } @else {
                    "To see this state, keep the recording: " code { "crashcheck test -o FILE .." }
                }
            }
        }
    }
}

fn cure(class: &Class) -> Markup {
    let more = class.after.len().saturating_sub(1);
    html! {
        @match &class.missing_sync {
            _ if !class.confirmed => div.cure.none {
                p.label { "The cause is unconfirmed" }
                p { (class.cure().trim_start_matches("unconfirmed: ")) "." }
            },
            Some(sync) => div.cure {
                p.label { "The sync that is missing" }
                p { (sync) @if more > 0 { ", and at " (more) " more places" } "." }
                @if let Some(site) = &class.call_site { p.why { "That call is made in " code { (site) } "." } }
                p.why { "With this sync added to the recording, no crash can leave these states, and a second exploration found no failure with this cause." }
            },
            None => div.cure.none {
                p.label { "No sync helps" }
                p { (class.instead.as_deref().unwrap_or_default()) "." }
            }
        }
    }
}

fn list(title: &str, kind: &str, lines: &[String], none: &str) -> Markup {
    html! {
        div.list.(kind) {
            h3 { (title) }
            @if lines.is_empty() { p { (none) } }
            @else { ul { @for line in lines { li { (line) } } } }
        }
    }
}

fn timeline(class: &Class) -> Markup {
    let cut = class.state.cut;
    html! {
        div.scroll { table.timeline {
            thead { tr { th.number { "step" } th { "fate" } th { "call" } th { "what" } th { "who" } th { "where" } } }
            tbody {
                @for (at, line) in class.timeline.iter().enumerate() {
                    @if at > 0 && class.timeline[at - 1].step + 1 < line.step {
                        tr.gap { td colspan="6" { "steps without a loss are left out" } }
                    }
                    @if line.step == cut { (crash()) }
                    (row(line))
                    @if class.after.first() == Some(&line.step) && class.confirmed {
                        tr.cure { td {} td colspan="5" { "the missing sync belongs here" } }
                    }
                }
                @if class.timeline.last().is_none_or(|line| line.step < cut) { (crash()) }
            }
        } }
    }
}

fn crash() -> Markup {
    html! { tr.crash { td colspan="6" { "crash" } } }
}

fn row(line: &Line) -> Markup {
    html! {
        tr {
            td.number { (line.step) }
            td { span.fate.(line.fate.word()) { (line.fate.word()) } }
            td { code { (line.call) } }
            td { (line.text) }
            td.who { (line.task) }
            td.site { @if let Some(site) = &line.site {
                details { summary { (site) } ol { @for frame in &line.stack { li { (frame) } } } }
            } }
        }
    }
}

fn covered(explored: &Explored, options: &Options) -> Markup {
    html! {
        section {
            h2 { "What was covered" }
            p { (report::certificate(explored, options)) "." }
            div.scroll { table.stages {
                thead { tr { th { "stage" } th.number { "states checked" } th { "" } } }
                tbody {
                    @for progress in &explored.stages {
                        tr {
                            td { (progress.stage.name()) }
                            td.number { (progress.checked) }
                            td { (progress.end()) }
                        }
                    }
                }
            } }
            @if !explored.recording.gaps.is_empty() {
                h3 { "Not measured" }
                ul { @for gap in &explored.recording.gaps { li { code { (escape::word(&gap.path)) } ": " (escape::word(&gap.reason)) } } }
            }
        }
    }
}

fn origin(explored: &Explored, options: &Options) -> Markup {
    let origin = &explored.recording.origin;
    let recording = &explored.recording;
    let syncs = recording.syncs();
    let operations = recording.trace.steps.len() - recording.notes.len() - syncs;
    html! {
        section {
            h2 { "About this run" }
            dl.origin {
                dt { "command" } dd { code { (escape::shell_of_names(&origin.command)) } }
                dt { "directory" } dd { code { (escape::word(&origin.dir)) } }
                dt { "checker" } dd { code { (escape::shell(privileges::own(&options.checker.command))) } }
                dt { "recording" } dd {
                    code { (escape::path(&options.trace)) } ": " (operations) " operations, " (syncs) " syncs, "
                    (recording.acks().count()) " acknowledgements, by " (escape::word(&origin.recorder)) " on Linux " (escape::word(&origin.kernel))
                }
                dt { "seed" } dd { (options.reach.seed) }
            }
            h3 { "Legend" }
            dl.legend {
                @for (fate, means) in FATES {
                    dt { span.fate.(fate.word()) { (fate.word()) } } dd { (means) }
                }
            }
        }
    }
}
