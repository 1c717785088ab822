//! `seawall verify`: checks every byte of a store and reports the damaged ranges. It repairs nothing.

use std::io::Write;
use std::path::PathBuf;

use crashcheck_console::escape::word;
use seawall::{RecoveryReport, VerifyReport};
use serde::Serialize;

use super::open_read_only;
use crate::exit::{Exit, Failure};
use crate::print::json;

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
            text(out, &found, ok)?;
        }
        Ok(if ok { Exit::Ok } else { Exit::Damage })
    }
}

fn text(out: &mut impl Write, found: &VerifyReport, ok: bool) -> Result<(), Failure> {
    for damage in &found.damage {
        writeln!(
            out,
            "{}: bytes {}..{}: {}",
            word(&damage.file),
            damage.from,
            damage.to,
            word(&damage.what)
        )?;
    }
    writeln!(
        out,
        "{}: {} segments, {} records, {} bytes read, {} damaged ranges",
        if ok { "ok" } else { "DAMAGED" },
        found.segments,
        found.records,
        found.bytes,
        found.damage.len()
    )?;
    if !ok {
        writeln!(
            out,
            "next: keep a copy of the directory; `seawall status` shows what recovery would report"
        )?;
    }
    Ok(())
}
