//! `seawall dump`: prints every record in log order. Damaged records are marked, not omitted.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;

use seawall::{DumpRecord, GroupId, Proof, Store};
use serde::Serialize;

use super::{may_concern, open_read_only, print_from, report_gap};
use crate::exit::{Exit, Failure};
use crate::print::{Data, base16, json, name};

/// Print every record in log order (read-only).
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The store's directory.
    dir: PathBuf,
    /// Print only this group's records.
    #[arg(long)]
    group: Option<u64>,
    /// Print the current application records instead of the log.
    #[arg(long)]
    records: bool,
    /// Print one JSON object per line; payloads are in `data` if they are UTF-8, otherwise in `data_hex`.
    #[arg(long)]
    json: bool,
}

/// The key of an application record: `key` for UTF-8, `key_hex` for everything else.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Key<'a> {
    Key(&'a str),
    KeyHex(String),
}

impl<'a> Key<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        std::str::from_utf8(bytes).map_or_else(|_| Self::KeyHex(base16(bytes)), Self::Key)
    }
}

#[derive(Serialize)]
struct ApplicationView<'a> {
    group: GroupId,
    #[serde(flatten)]
    key: Key<'a>,
    #[serde(flatten)]
    data: Data<'a>,
}

#[derive(Serialize)]
struct View<'a> {
    #[serde(flatten)]
    record: &'a DumpRecord,
    #[serde(flatten)]
    key: Option<Key<'a>>,
    #[serde(flatten)]
    data: Data<'a>,
}

impl Args {
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        if self.records {
            // Recovery stops at a lost frame, so any loss may hide a later change.
            return print_from(&self.dir, |_| true, |store| self.application_records(store, out));
        }
        let affects = |lost: &_| self.group.is_none_or(|group| may_concern(lost, GroupId(group)));
        print_from(&self.dir, affects, |store| self.log(store, out))
    }

    fn log(&self, store: &Store, out: &mut impl Write) -> Result<Exit, Failure> {
        let mut exit = Exit::Ok;
        let groups = store.groups().into_iter().filter(|id| self.group.is_none_or(|group| group == id.0));
        let mut unlisted: BTreeMap<_, _> = groups
            .filter_map(|id| {
                store.group(id).ok().map(|it| ((id, it.incarnation), it.first.0..=it.last.index.0))
            })
            .collect();
        for record in store.records().map_err(|e| Failure::store(&self.dir, e))? {
            let record = match record {
                Ok(record) => record,
                Err(e) => {
                    exit = report_gap(&self.dir, e, out)?;
                    continue;
                }
            };
            if self.group.is_some_and(|group| group != record.group.0) {
                continue;
            }
            if record.state == Proof::Damaged {
                exit = Exit::Damage;
            }
            if let Some(live) = unlisted.get_mut(&(record.group, record.incarnation))
                && matches!(record.kind, "command" | "membership")
                && *live.start() == record.id.index.0
            {
                live.next();
            }
            let printed = if self.json {
                let (key, data) = key_and_data(&record);
                json(out, &View { record: &record, key: key.map(Key::new), data: Data::new(data) })
                    .map_err(Failure::from)
            } else {
                line(out, &record)
            };
            match printed {
                // The pipe is closed.
                Err(Failure { exit: Exit::Ok, .. }) => return Ok(exit),
                printed => printed?,
            }
        }
        let missed = unlisted.iter().find(|(_, live)| !live.is_empty()).filter(|_| exit == Exit::Ok);
        let Some(((group, _), live)) = missed else { return Ok(exit) };
        if open_read_only(&self.dir)?.1.position == store.report().position {
            return Ok(exit);
        }
        let (dir, index) = (self.dir.display(), live.start());
        Err(Failure::new(
            Exit::Refused,
            format!(
                "{dir}: the listing has a gap: a writer removed entry {index} of group {group} before it was read"
            ),
            "dump a copy that `seawall checkpoint` has made, or redirect the output to a file",
        ))
    }

    fn application_records(&self, store: &Store, out: &mut impl Write) -> Result<Exit, Failure> {
        for group in self.group.map_or_else(|| store.groups(), |group| vec![GroupId(group)]) {
            for (key, value) in store.group_records(group, "").map_err(|e| Failure::store(&self.dir, e))? {
                if self.json {
                    json(out, &ApplicationView { group, key: Key::new(&key), data: Data::new(&value) })?;
                } else {
                    writeln!(out, "group {group}  {} = {}", key.escape_ascii(), value.escape_ascii())?;
                }
            }
        }
        Ok(Exit::Ok)
    }
}

/// The key and value of a change to an application record, or the payload of any other record.
fn key_and_data(record: &DumpRecord) -> (Option<&[u8]>, &[u8]) {
    record
        .application_record()
        .map_or((None, &record.data), |(key, value)| (Some(key), value.unwrap_or_default()))
}

fn line(out: &mut impl Write, record: &DumpRecord) -> Result<(), Failure> {
    let (state, (key, data)) = (name(&record.state), key_and_data(record));
    writeln!(
        out,
        "{:>8}  group {}  {:<10} {:<12} {state:<8}  segment {} offset {}  {} B  {}",
        record.position,
        record.group,
        record.kind,
        key.map_or_else(|| record.id.to_string(), |key| key.escape_ascii().to_string()),
        record.segment,
        record.offset,
        data.len(),
        excerpt(data)
    )?;
    Ok(())
}

/// The first bytes, printable and in one line.
fn excerpt(data: &[u8]) -> String {
    const SHOWN: usize = 32;
    let shown = data.get(..SHOWN).unwrap_or(data).escape_ascii();
    if data.len() > SHOWN { format!("{shown}...") } else { shown.to_string() }
}
