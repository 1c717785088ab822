//! `seawall read`: prints a group's payloads, one per line, as the inverse of `seawall append`.

use std::io::Write;
use std::path::PathBuf;

use seawall::{GroupId, Index, Lost, Store};

use super::{READ_BYTES, group_of, may_concern, print_from};
use crate::exit::{Exit, Failure};

/// Print the payloads of a group's entries, one per line (read-only).
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The store's directory.
    dir: PathBuf,
    /// Group ID.
    #[arg(long, default_value_t = 1)]
    group: u64,
    /// The first index to print [default: the group's first].
    #[arg(long)]
    from: Option<u64>,
    /// The last index to print [default: the group's last].
    #[arg(long)]
    to: Option<u64>,
    /// Omit the newline after the last entry.
    #[arg(long)]
    no_final_newline: bool,
    /// Omit all newlines, to reproduce the input of `append --whole-file`.
    #[arg(long, conflicts_with = "no_final_newline")]
    raw: bool,
}

impl Args {
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        print_from(&self.dir, |lost| self.is_affected_by(lost), |store| self.print(store, out))
    }

    fn is_affected_by(&self, lost: &Lost) -> bool {
        may_concern(lost, GroupId(self.group))
            && match lost {
                Lost::Entries { from, to, .. } => {
                    self.from.is_none_or(|first| first <= to.0) && self.to.is_none_or(|last| from.0 <= last)
                }
                Lost::Vote { .. } | Lost::Commit { .. } | Lost::SnapshotPointer { .. } => false,
                _ => true,
            }
    }

    fn print(&self, store: &Store, out: &mut impl Write) -> Result<Exit, Failure> {
        let group = GroupId(self.group);
        let status = group_of(store, &self.dir, group)?;
        let (first, last) = (status.first.0, status.last.index.0);
        let from = self.from.unwrap_or(first);
        let to = self.to.unwrap_or(last);
        if from < first || to > last {
            return Err(Failure::usage(
                format!("{}: group {group} has no entries {from}..={to}", self.dir.display()),
                format!("ask for indexes within {first}..={last}"),
            ));
        }
        let (mut next, mut count) = (from, u64::MAX);
        while next <= to {
            let end = next.saturating_add(count).min(to + 1);
            let entries = match store.read(group, Index(next)..Index(end), READ_BYTES) {
                Ok(entries) => entries,
                // A read fails as a whole. Continue one entry at a time, up to the one that fails.
                Err(_) if count > 1 => {
                    count = 1;
                    continue;
                }
                Err(e) => {
                    return Err(Failure::store(&self.dir, e)
                        .after(&format!("entry {next} of group {group} cannot be read")));
                }
            };
            assert!(!entries.is_empty(), "a read of a range that is not empty gives an entry");
            for entry in &entries {
                assert_eq!(entry.id.index.0, next, "a read never skips an entry");
                out.write_all(&entry.data)?;
                if !(self.raw || self.no_final_newline && next == to) {
                    out.write_all(b"\n")?;
                }
                next += 1;
            }
        }
        Ok(Exit::Ok)
    }
}
