//! `seawall top`: a live view of a running store. It changes no terminal modes, so it needs no cleanup on exit.

mod view;

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use console::{Term, truncate_str};
use crashcheck_console::values;

use super::query_monitor;
use crate::exit::{Exit, Failure};
use crate::print::json;
use view::View;

const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// Watch a running store's throughput, sync latency, disk use and damage (read-only).
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The store's directory; the application must have started a monitor.
    dir: PathBuf,
    /// Refresh interval; a plain number is milliseconds.
    #[arg(long, default_value = "1s", value_name = "DURATION")]
    #[arg(value_parser = values::within(values::millis, MIN_INTERVAL..=Duration::MAX, "at least 10ms"))]
    interval: Duration,
    /// Exit after this many updates [default: unlimited on a terminal, otherwise 1].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Print each reading as a line of JSON.
    #[arg(long)]
    json: bool,
}

impl Args {
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let terminal = Term::stdout();
        let mut view = View::new(query_monitor(&self.dir)?);
        for _ in 0..self.count.unwrap_or(if terminal.is_term() { u64::MAX } else { 1 }) {
            std::thread::sleep(self.interval);
            let reading = query_monitor(&self.dir)?;
            if self.json {
                json(out, &reading)?;
            } else if terminal.is_term() {
                draw(out, &view.next(reading), terminal.size())?;
            } else {
                writeln!(out, "{}\n", view.next(reading).join("\n"))?;
            }
            out.flush()?;
        }
        Ok(Exit::Ok)
    }
}

/// Overwrites the previous view in place, because clearing the screen first would flicker.
fn draw(out: &mut impl Write, lines: &[String], (rows, columns): (u16, u16)) -> io::Result<()> {
    let (home, clear_line, clear_below) = ("\x1b[H", "\x1b[K", "\x1b[J");
    write!(out, "{home}")?;
    for line in lines.iter().take(rows.saturating_sub(1).into()) {
        writeln!(out, "{clear_line}{}", truncate_str(line, columns.into(), "…"))?;
    }
    write!(out, "{clear_below}")
}
