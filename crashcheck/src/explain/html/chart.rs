//! The SVG chart of a class: one column per step, and one lane per file or directory, plus one for acknowledgements.
//!
//! A line marks the crash and a ring marks the missing sync. Only the last `MOST_COLUMNS` steps are drawn.

use maud::{Markup, html};

use crate::explain::classes::{Class, Fate, Line};

/// The minimum and maximum width of a column.
const COLUMN: [usize; 2] = [68, 130];
const WIDTH: usize = 930;
const LANE: usize = 34;
const LEFT: usize = 190;
const RIGHT: usize = 30;
const TOP: usize = 30;
const MOST_COLUMNS: usize = 40;
/// How many characters a lane's name may have.
const NAME: usize = 24;

/// The last characters of a name that is too long.
fn short(name: &str) -> String {
    let count = name.chars().count();
    if count <= NAME {
        return name.to_owned();
    }
    let tail: String = name.chars().skip(count + 1 - NAME).collect();
    format!("\u{2026}{tail}")
}

/// The middle of a lane, from the top.
fn middle(lane: usize) -> usize {
    TOP + lane * LANE + LANE / 2
}

pub(super) fn chart(class: &Class) -> Markup {
    let shown = &class.timeline[class.timeline.len().saturating_sub(MOST_COLUMNS)..];
    let mut lanes: Vec<&str> = Vec::new();
    for line in shown {
        if !lanes.contains(&&*line.about) {
            lanes.push(&line.about);
        }
    }
    let columns = shown.len().max(1);
    let column = ((WIDTH - LEFT - RIGHT) / columns).clamp(COLUMN[0], COLUMN[1]);
    let cut = shown.iter().position(|line| line.step == class.state.cut).unwrap_or(shown.len());
    let crash = LEFT + cut * column;
    let (width, bottom) = (LEFT + columns * column + RIGHT, TOP + lanes.len() * LANE);
    let height = bottom + 42;
    let title = format!("The steps before the crash of state {}, by file", class.id);
    html! {
        div.scroll.chart {
            svg role="img" aria-label=(title) viewBox=(format!("0 0 {width} {height}")) width=(width) height=(height) {
                @for (lane, name) in lanes.iter().enumerate() {
                    @let y = middle(lane);
                    line.lane x1=(LEFT) x2=(width) y1=(y) y2=(y) {}
                    text.name x="0" y=(y + 4) { (short(name)) title { (name) } }
                }
                rect.beyond x=(crash) y=(TOP - 8) width=(width - crash) height=(bottom - TOP + 14) {}
                line.crash x1=(crash) x2=(crash) y1=(TOP - 8) y2=(bottom + 6) {}
                text.crash x=(crash) y=(TOP - 14) text-anchor="middle" { "crash" }
                @for (at, line) in shown.iter().enumerate() {
                    @let lane = lanes.iter().position(|name| *name == line.about).unwrap_or_default();
                    (draw(line, LEFT + at * column + column / 2, middle(lane), class))
                }
                @for (at, line) in shown.iter().enumerate() {
                    @let x = LEFT + at * column + column / 2;
                    text.step x=(x) y=(bottom + 18) text-anchor="middle" { (line.step) }
                    text.call x=(x) y=(bottom + 34) text-anchor="middle" { (line.call) }
                }
                text.step x="0" y=(bottom + 18) { "step" }
            }
        }
    }
}

/// Draws a step with a tooltip: a bar for a sync, a disc for an acknowledgement, and otherwise a box.
fn draw(line: &Line, x: usize, y: usize, class: &Class) -> Markup {
    let fate = line.fate;
    let about = format!("step {}, {}: {} {}", line.step, fate.word(), line.call, line.text);
    let belongs = class.missing_sync.is_some() && class.after.first() == Some(&line.step);
    html! {
        g.mark.(fate.word()) {
            title { (about) }
            @match fate {
                Fate::Sync => rect x=(x - 4) y=(y - 13) width="8" height="26" rx="2" {},
                Fate::Ack | Fate::Begin => circle cx=(x) cy=(y) r="8" {},
                _ => {
                    rect x=(x - 17) y=(y - 10) width="34" height="20" rx="4" {}
                    @if matches!(fate, Fate::Lost | Fate::Partly) {
                        path d=(format!("M{} {}l10 10m0 -10l-10 10", x - 5, y - 5)) {}
                    }
                }
            }
        }
        @if belongs {
            g.missing {
                title { "the missing sync belongs here" }
                circle cx=(x + 26) cy=(y) r="7" {}
                text x=(x + 26) y=(y + 4) text-anchor="middle" { "+" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_name_keeps_its_end() {
        assert_eq!(short("names in the directory"), "names in the directory");
        let long = short("a/very/long/path/to/some/segment.log");
        assert_eq!(long.chars().count(), NAME);
        assert!(long.starts_with('\u{2026}') && long.ends_with("/some/segment.log"), "{long}");
    }
}
