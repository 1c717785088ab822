//! Progress bars and colours, shown only on a terminal. `--quiet` hides progress, and `NO_COLOR` disables colours.

use std::io::{self, IsTerminal};
use std::time::Duration;
use std::{env, fmt};

use clap::builder::styling::{AnsiColor, Style};
use indicatif::{ProgressBar, ProgressState, ProgressStyle};

/// Line prefixes and their colours.
const COLOURS: [(&str, Style); 5] = [
    ("PASS", AnsiColor::Green.on_default().bold()),
    ("FAIL", AnsiColor::Red.on_default().bold()),
    ("NOT-MEASURED", AnsiColor::Yellow.on_default().bold()),
    ("HARNESS-BROKEN", AnsiColor::Yellow.on_default().bold()),
    ("  missing:", AnsiColor::Cyan.on_default().bold()),
];

/// Returns a progress bar, which is hidden without a terminal. With length 0 it shows only a count.
#[must_use]
pub fn bar(length: u64) -> ProgressBar {
    let bar = shown("{elapsed_precise} {done} {wide_msg}");
    bar.set_length(length);
    bar
}

/// Shows a spinner until the result is dropped. On a terminal this starts a thread.
#[must_use]
pub fn busy(with: &'static str) -> ProgressBar {
    let spinner = shown("{spinner} {msg}, {elapsed}");
    if !spinner.is_hidden() {
        spinner.set_message(with);
        spinner.enable_steady_tick(Duration::from_millis(100));
    }
    spinner
}

fn shown(template: &str) -> ProgressBar {
    if crate::asked().quiet || !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template(template).expect("the template is well-formed");
    ProgressBar::no_length().with_style(style.with_key("done", done))
}

fn done(state: &ProgressState, out: &mut dyn fmt::Write) {
    let _ = match state.len() {
        None | Some(0) => write!(out, "{}", state.pos()),
        Some(all) => {
            write!(out, "{:░<20} {}/{all}", "█".repeat((state.fraction() * 20.0) as usize), state.pos())
        }
    };
}

/// Colours the verdicts in `text`, if standard output supports colour.
pub(crate) fn coloured(text: &str) -> String {
    let is_wanted = io::stdout().is_terminal()
        && env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && env::var_os("TERM").is_some_and(|name| name != "dumb");
    let line = |line: &str| match COLOURS.iter().find(|(word, _)| is_wanted && line.starts_with(word)) {
        Some((word, style)) => format!("{style}{word}{style:#}{}", &line[word.len()..]),
        None => line.to_owned(),
    };
    text.split_inclusive('\n').map(line).collect()
}
