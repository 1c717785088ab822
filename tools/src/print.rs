//! Text and JSON formatting shared by the subcommands.

use std::fmt::Write as _;
use std::io;

use crashcheck_console::escape;
use seawall::{GroupId, GroupStatus, SnapshotPointer, Vote};
use serde::Serialize;

/// Bytes as one of two fields: `data` for UTF-8, `data_hex` for everything else.
#[derive(Serialize)]
pub(crate) struct Data<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data_hex: Option<String>,
}

impl<'a> Data<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self { data: Some(text), data_hex: None },
            Err(_) => Self { data: None, data_hex: Some(base16(bytes)) },
        }
    }
}

impl std::fmt::Display for Data<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = self.data.map(|text| text.escape_debug().to_string());
        f.write_str(&text.or_else(|| self.data_hex.clone()).unwrap_or_default())
    }
}

/// Discards output once the reader has closed the pipe, so that a command still reaches its exit code.
pub(crate) struct IgnoreClosed<W>(pub(crate) W);

impl<W: io::Write> io::Write for IgnoreClosed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.write(bytes) {
            Err(e) if e.kind() == io::ErrorKind::BrokenPipe => Ok(bytes.len()),
            written => written,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.0.flush() {
            Err(e) if e.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            flushed => flushed,
        }
    }
}

/// Prints a value as one line of JSON.
pub(crate) fn json(out: &mut impl io::Write, value: &impl Serialize) -> io::Result<()> {
    writeln!(out, "{}", escape::json(value)?)
}

/// The most lines of a list in a report, so that the report fits on a screen.
pub(crate) const MAX_LINES: usize = 12;

/// Prints the first `most` lines of a list, and counts the rest.
pub(crate) fn abridged(
    out: &mut impl io::Write,
    most: usize,
    mut lines: impl Iterator<Item = String>,
) -> io::Result<()> {
    lines.by_ref().take(most).try_for_each(|line| writeln!(out, "{line}"))?;
    more(lines.count()).map_or(Ok(()), |line| writeln!(out, "{line}"))
}

/// The line that stands for the items that a list omits.
pub(crate) fn more(omitted: usize) -> Option<String> {
    (omitted > 0).then(|| format!("... and {omitted} more; --json lists all"))
}

/// The name that a unit variant has in JSON, so that text output uses the same word.
pub(crate) fn name(variant: &impl Serialize) -> String {
    serde_json::json!(variant).as_str().unwrap_or_default().to_owned()
}

/// Lower-case base16.
pub(crate) fn base16(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

#[derive(Serialize)]
pub(crate) struct VoteView<'a> {
    term: u64,
    rank: u128,
    #[serde(flatten)]
    data: Data<'a>,
}

#[derive(Serialize)]
pub(crate) struct GroupView<'a> {
    group: u64,
    incarnation: u64,
    first_index: u64,
    last_index: u64,
    last_term: u64,
    durable_index: u64,
    commit_index: u64,
    purged_index: u64,
    purged_term: u64,
    vote: Option<VoteView<'a>>,
    recovering: bool,
    stale: bool,
    diverged: bool,
    snapshot: Option<SnapshotPointer>,
}

impl<'a> GroupView<'a> {
    pub(crate) fn new(group: GroupId, status: &'a GroupStatus, stale: bool, diverged: bool) -> Self {
        let vote = |Vote { key, data }: &'a Vote| {
            let data = Data::new(data);
            VoteView { term: key.term.0, rank: key.rank, data }
        };
        Self {
            group: group.0,
            incarnation: status.incarnation.0,
            first_index: status.first.0,
            last_index: status.last.index.0,
            last_term: status.last.term.0,
            durable_index: status.durable_last.0,
            commit_index: status.commit.0,
            purged_index: status.purged.index.0,
            purged_term: status.purged.term.0,
            vote: status.vote.as_ref().map(vote),
            recovering: status.recovering,
            stale,
            diverged,
            snapshot: status.snapshot,
        }
    }

    /// Formats the group as a line of `seawall status`.
    pub(crate) fn line(&self) -> String {
        let mut text = format!("group {}: ", self.group);
        if self.last_index < self.first_index {
            let _ = write!(text, "no entries, next index {}", self.first_index);
        } else {
            let _ = write!(
                text,
                "entries {}..={} (last term {}, durable through {})",
                self.first_index, self.last_index, self.last_term, self.durable_index
            );
        }
        let _ = write!(text, ", commit {}", self.commit_index);
        match &self.vote {
            Some(vote) => {
                let _ = write!(text, ", vote term {} rank {}", vote.term, vote.rank);
            }
            None if self.recovering => text.push_str(", RECOVERING: no vote until it has caught up"),
            None => text.push_str(", no vote"),
        }
        if self.diverged {
            text.push_str(", DIVERGED: it has another history than its peers, and does not vote");
        } else if self.stale {
            text.push_str(", STALE: no vote until it has caught up");
        }
        if let Some(snapshot) = &self.snapshot {
            let _ = write!(text, ", snapshot {} {}", snapshot.id, snapshot.digest);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_utf8_bytes_are_printed_as_data_hex() {
        let text = |bytes: &[u8]| serde_json::to_string(&Data::new(bytes)).expect("plain JSON");
        assert_eq!(text(b"caf\xc3\xa9\n"), "{\"data\":\"caf\u{e9}\\n\"}");
        assert_eq!(text(b""), r#"{"data":""}"#);
        assert_eq!(text(&[0xff, 0x00]), r#"{"data_hex":"ff00"}"#);
    }
}
