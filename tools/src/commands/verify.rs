//! `seawall verify`: checks every byte of a store and reports the damaged ranges. It repairs nothing.

use std::io::Write;
use std::path::{Path, PathBuf};

use crashcheck_console::escape::{shell, word};
use seawall::{Damage, RecoveryReport, VerifyReport};
use serde::Serialize;

use super::open_read_only;
use crate::exit::{Exit, Failure, repair_or_salvage};
use crate::print::{MAX_LINES, abridged, json};

/// Verify every byte and report the damaged ranges (read-only).
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The store's directory.
    dir: PathBuf,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct View<'a> {
    ok: bool,
    #[serde(flatten)]
    found: &'a VerifyReport,
    report: &'a RecoveryReport,
}

impl Args {
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let (store, report) = open_read_only(&self.dir)?;
        let progress = crashcheck_console::busy("reading every byte");
        let found = store.verify();
        progress.finish_and_clear();
        let found = found.map_err(|e| Failure::store(&self.dir, e))?;
        let ok = found.damage.is_empty() && !report.is_alarm();
        if self.json {
            json(out, &View { ok, found: &found, report: &report })?;
        } else {
            text(out, &self.dir, &found, &report, ok)?;
        }
        Ok(if ok { Exit::Ok } else { Exit::Damage })
    }
}

/// One line for each damaged range or, if they would not fit on a screen, for each file.
fn lines(damage: &[Damage]) -> impl Iterator<Item = String> {
    damage.chunk_by(|a, b| damage.len() > MAX_LINES && a.file == b.file).map(|ranges| {
        let Damage { file, from, to, what } = &ranges[0];
        let (from, to) =
            ranges.iter().fold((*from, *to), |(from, to), next| (from.min(next.from), to.max(next.to)));
        let more = if ranges.len() > 1 { format!(", and {} more", ranges.len() - 1) } else { String::new() };
        format!("{}: bytes {from}..{to}: {}{more}", word(file), word(what))
    })
}

fn text(
    out: &mut impl Write,
    dir: &Path,
    found: &VerifyReport,
    report: &RecoveryReport,
    ok: bool,
) -> Result<(), Failure> {
    abridged(out, MAX_LINES, lines(&found.damage))?;
    writeln!(
        out,
        "{}: {} segments, {} records, {} bytes read, {} damaged ranges",
        if ok { "ok" } else { "DAMAGED" },
        found.segments,
        found.records,
        found.bytes,
        found.damage.len()
    )?;
    if found.damage.is_empty() && !ok {
        writeln!(out, "recovery would report: {}", word(&report.to_string()))?;
    } else if let Some(caveat) = report.caveat {
        writeln!(out, "warning: {caveat}")?;
    }
    let is_repairable = report.lost.is_empty() && !report.repaired.is_empty();
    if is_repairable && dir.join("BACKUP").exists() {
        writeln!(
            out,
            "next: take a new checkpoint; if the store is gone, `seawall restore` this one and verify the result"
        )?;
    } else if is_repairable {
        writeln!(
            out,
            "next: restart the node, which repairs what it can, then run `seawall verify {}`",
            shell([dir])
        )?;
    } else if !ok {
        writeln!(out, "next: {}", repair_or_salvage(dir))?;
    }
    Ok(())
}
