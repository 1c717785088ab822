//! Runs of the checker that find out what it reads.

use std::fs::{self, File, FileTimes};
use std::time::UNIX_EPOCH;

use super::{Checker, Reason};
use crate::sandbox::namespaces;
use crate::trace::recording::Note;

impl Checker {
    /// Like [`check`](Self::check), but every process of the check descends from the calling thread.
    pub(crate) fn check_afresh(
        &mut self,
        acks: &[String],
        history: &[Note],
        pending: &str,
    ) -> anyhow::Result<Result<(), Reason>> {
        self.afresh(|checker| checker.check(acks, history, pending))
    }

    /// Runs a check that shares no process with earlier or later ones.
    pub(crate) fn afresh<T>(&mut self, check: impl FnOnce(&mut Self) -> T) -> T {
        self.end_processes();
        // The second run would start a fork server.
        self.runs = 2;
        let outcome = check(self);
        self.runs = 1;
        self.end_processes();
        outcome
    }

    fn end_processes(&mut self) {
        namespaces::end_all_others();
        self.forked = None;
        self.process = None;
    }

    /// Like [`check`](Self::check). Also returns whether the file of acknowledgements was read.
    pub(crate) fn check_reading(
        &mut self,
        acks: &[String],
        history: &[Note],
        pending: &str,
    ) -> anyhow::Result<(Result<(), Reason>, bool)> {
        let path = self.acks.0.path();
        File::open(&path)?.set_times(FileTimes::new().set_accessed(UNIX_EPOCH))?;
        let result = self.check(acks, history, pending)?;
        Ok((result, fs::metadata(&path)?.accessed()? != UNIX_EPOCH))
    }
}
