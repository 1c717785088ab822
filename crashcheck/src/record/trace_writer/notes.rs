//! Interprets the lines that a recorded program prints, and keeps the context of its run.

use nix::unistd::Pid;

use super::{ACK, BEGIN, TraceWriter};
use crate::sandbox::pipes::MOST_LINE;
use crate::trace::recording::{Note, Recording};
use crashcheck_core::trace::Op;

/// The lines with which the process that runs a server reports on its client.
pub(crate) const CLIENT_STARTS: &str = "\0client starts";
pub(crate) const CLIENT_IS: &str = "\0client is ";
pub(crate) const CLIENT_EXITED: &str = "\0client exited";
/// How many characters of a near miss are searched and quoted.
const MOST_QUOTED: usize = 200;
/// Why there is no pass after a hold has ended too early.
const LATE_ACK: &str = "the server synced between a reply and its acknowledgement, which came too late to show whether \
    the reply needed that sync: let the client acknowledge as soon as it has the reply";
/// The end of a client's crash points until it has exited.
const RUNNING: usize = usize::MAX;

/// A line that means something to the recorder.
#[derive(Debug)]
pub(super) enum Line {
    Note(Note),
    /// A note that is too long.
    Truncated,
    NearMiss(String),
    ClientStarts,
    ClientIs(Pid),
    ClientExited,
}

impl Line {
    /// `is_truncated` is whether the end of the line is missing.
    pub(super) fn parse(line: &str, is_truncated: bool) -> Option<Self> {
        let ack = line.strip_prefix(ACK).map(|text| Note::Ack(text.to_owned()));
        match ack.or_else(|| line.strip_prefix(BEGIN).map(|text| Note::Begin(text.to_owned()))) {
            Some(_) if is_truncated => Some(Self::Truncated),
            Some(note) => Some(Self::Note(note)),
            None if line == CLIENT_STARTS => Some(Self::ClientStarts),
            None if line == CLIENT_EXITED => Some(Self::ClientExited),
            None => match line.strip_prefix(CLIENT_IS) {
                Some(id) => id.parse().ok().map(Pid::from_raw).map(Self::ClientIs),
                None => near_miss(line).map(Self::NearMiss),
            },
        }
    }
}

/// Describes a line if it seems meant as an acknowledgement: with a prefix, other punctuation or a typing error.
pub(crate) fn near_miss(line: &str) -> Option<String> {
    let line = line.char_indices().nth(MOST_QUOTED).map_or(line, |(end, _)| &line[..end]);
    if !line.contains(['k', 'K']) {
        return None;
    }
    let (lower, wanted) = (line.to_lowercase(), ACK.trim_end());
    let is_near =
        |word: &str| word.len().abs_diff(wanted.len()) <= 2 && strsim::osa_distance(word, wanted) <= 2;
    let letters: String = lower.chars().filter(char::is_ascii_alphabetic).collect();
    (letters.contains("durableack") || lower.split_whitespace().any(is_near))
        .then(|| format!("line \"{line}\""))
}

/// The text that a [`near_miss`] would have acknowledged.
pub(crate) fn meant_text(description: &str) -> Option<String> {
    let line = description.split_once('"')?.1.strip_suffix('"')?;
    let (end, _) = line.match_indices(' ').find(|(end, _)| near_miss(&line[..*end]).is_some())?;
    Some(line[end + 1..].to_owned())
}

impl TraceWriter {
    /// Records the files outside the directory that the program wrote.
    pub(in crate::record) fn wrote_outside(&mut self, paths: Vec<String>, is_incomplete: bool) {
        self.recording.metadata.context.outside = paths;
        self.recording.metadata.context.is_outside_incomplete = is_incomplete;
    }

    /// Whether the client of a server has started and not exited.
    pub(in crate::record) fn is_client_running(&self) -> bool {
        self.recording.metadata.context.client.as_ref().is_some_and(|client| *client.end() == RUNNING)
    }

    pub(super) fn hear(&mut self, line: Line) {
        let (steps, context) = (self.steps(), &mut self.recording.metadata.context);
        match line {
            Line::Note(note) => {
                if self.has_sync_after_reply && note.ack().is_some() && !self.is_deaf {
                    self.gap(String::new(), LATE_ACK);
                }
                self.say(note);
            }
            Line::Truncated => self.gap(
                String::new(),
                &format!("an acknowledgement or announcement exceeds {MOST_LINE} bytes: shorten it"),
            ),
            Line::NearMiss(line) => _ = context.near_miss.get_or_insert(line),
            Line::ClientStarts => context.client = Some(steps..=RUNNING),
            Line::ClientIs(id) => self.client = Some(id),
            Line::ClientExited => {
                context.client = context.client.take().map(|client| *client.start()..=steps)
            }
        }
    }
}

/// Makes the client's crash points end within the recording, and include all its notes, which arrive on other pipes.
pub(super) fn complete_client(recording: &mut Recording) {
    let steps = &recording.trace.steps;
    if let Some(client) = &mut recording.metadata.context.client {
        let mut notes = (0..steps.len()).filter(|step| matches!(steps[*step].op, Op::Mark(_)));
        let start = notes.clone().next().unwrap_or(RUNNING).min(*client.start());
        let end = notes.next_back().map_or(0, |last| last + 1).max(*client.end());
        *client = start..=end.min(steps.len());
    }
}

#[cfg(test)]
mod tests {
    use super::near_miss;

    #[test]
    fn near_misses_are_recognised() {
        for line in [
            "INFO durable-ack 1",
            " durable-ack 1",
            "durable-ack: a",
            "Durable_Ack 1",
            "durabel-ack 1",
            "durable ack",
        ] {
            assert!(near_miss(line).is_some(), "{line}");
        }
        for line in ["", "durable", "the write is durable, checking", "ack 1"] {
            assert_eq!(near_miss(line), None);
        }
    }
}
