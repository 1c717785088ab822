//! `seawall dump`: prints every record in log order. Damaged records are marked, not omitted.

use std::io::Write;
use std::path::PathBuf;

use seawall::{DumpRecord, Proof};
use serde::Serialize;

use super::open_read_only;
use crate::exit::{Exit, Failure};
use crate::print::{Data, json, name};

/// Print every record in log order (read-only).
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The store's directory.
    dir: PathBuf,
    /// Print only this group's records.
    #[arg(long)]
    group: Option<u64>,
    /// Print one JSON object per line; payloads are in `data` if they are UTF-8, otherwise in `data_hex`.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct View<'a> {
    #[serde(flatten)]
    record: &'a DumpRecord,
    #[serde(flatten)]
    data: Data<'a>,
}

impl Args {
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let (store, _) = open_read_only(&self.dir)?;
        let mut exit = Exit::Ok;
        for record in store.records().map_err(|e| Failure::store(&self.dir, e))? {
            let record = record.map_err(|e| Failure::store(&self.dir, e))?;
            if self.group.is_some_and(|group| group != record.group.0) {
                continue;
            }
            if record.state == Proof::Damaged {
                exit = Exit::Damage;
            }
            if self.json {
                json(out, &View { record: &record, data: Data::new(&record.data) })?;
            } else {
                line(out, &record)?;
            }
        }
        Ok(exit)
    }
}

fn line(out: &mut impl Write, record: &DumpRecord) -> Result<(), Failure> {
    let state = name(&record.state);
    writeln!(
        out,
        "{:>8}  group {}  {:<10} {:<12} {state:<8}  segment {} offset {}  {} B  {}",
        record.position,
        record.group,
        record.kind,
        record.id.to_string(),
        record.segment,
        record.offset,
        record.data.len(),
        excerpt(&record.data)
    )?;
    Ok(())
}

/// The first bytes, printable and in one line.
fn excerpt(data: &[u8]) -> String {
    const SHOWN: usize = 32;
    let shown = data.get(..SHOWN).unwrap_or(data).escape_ascii();
    if data.len() > SHOWN { format!("{shown}...") } else { shown.to_string() }
}
