//! The settings of a copy, and its progress reports.

use std::fmt;

/// Which pass over the log is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// Entries are written to the target.
    Copy,
    /// Entries of the target are compared with those of the source.
    Verify,
}

/// How far a pass over the log has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The pass.
    pub phase: Phase,
    /// The entries that this pass has handled.
    pub done: u64,
    /// The entries in the log.
    pub total: u64,
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match self.phase {
            Phase::Copy => "copied",
            Phase::Verify => "verified",
        };
        write!(f, "{verb} {} of {} entries", self.done, self.total)
    }
}

/// The settings of a copy and of its verification.
#[must_use]
pub struct Options<'a> {
    pub(crate) batch_entries: u64,
    pub(crate) allow_unsaved_commit: bool,
    progress: Box<dyn FnMut(Progress) + Send + 'a>,
}

impl Default for Options<'_> {
    fn default() -> Self {
        Self { batch_entries: 1024, allow_unsaved_commit: false, progress: Box::new(drop) }
    }
}

impl<'a> Options<'a> {
    /// Calls `report` at the start of each pass over the log, and after each batch.
    pub fn on_progress(self, report: impl FnMut(Progress) + Send + 'a) -> Self {
        Self { progress: Box::new(report), ..self }
    }

    /// The most entries that are read at once; 1024 by default, and at least 1. A migration holds two batches in memory.
    ///
    /// With raft-rs a batch also ends after 4 MiB. With openraft it also ends where `limited_get_log_entries` does, so
    /// lower this if entries are large and a store does not implement that method.
    pub fn batch_entries(self, entries: u64) -> Self {
        Self { batch_entries: entries.max(1), ..self }
    }

    /// Accepts an openraft target that does not implement `save_committed`, which is optional. By default the
    /// verification fails if the committed log id is lost.
    pub fn allow_unsaved_commit(self) -> Self {
        Self { allow_unsaved_commit: true, ..self }
    }

    pub(crate) fn report(&mut self, progress: Progress) {
        (self.progress)(progress);
    }
}

impl fmt::Debug for Options<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("batch_entries", &self.batch_entries)
            .field("allow_unsaved_commit", &self.allow_unsaved_commit)
            .finish_non_exhaustive()
    }
}
