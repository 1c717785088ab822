//! What an exploration may leave out.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::console::Usage;
use crate::explore::checker::CheckerOptions;
use crate::explore::expect::Expect;
use crate::explore::expect::files::Rules;
use crate::trace::ignored::Ignored;
use crate::trace::recording::{Recording, is_sync};
use crashcheck_core::trace::Op;

/// Observing a checker costs more than it saves, unless a check takes this long.
const WORTH_OBSERVING: Duration = Duration::from_millis(200);

/// When to skip states that the checker cannot tell from one that it has passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Prune {
    /// If the checker is slow
    #[default]
    Auto,
    /// Whenever that is possible
    Always,
    /// Run the checker on every state
    Never,
}

/// The settings of an exploration that [`Options`](super::Options) lacks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scope {
    /// Whether to search only the crash points during the run of a server's client.
    pub(crate) client_only: bool,
    pub(crate) ignored: Ignored,
    pub(crate) prune: Prune,
    /// Whether to skip the negative controls, for a recording that is one of many.
    pub(crate) without_controls: bool,
    /// Whether a pass is possible although they object to it.
    pub(crate) overrides_controls: bool,
    /// Whether the user has chosen no check.
    pub(crate) is_default_check: bool,
    /// The SQLite databases that the default check tests too.
    pub(crate) databases: Vec<String>,
}

impl Scope {
    /// The rules for the built-in check of files.
    pub(crate) fn rules(&self) -> Rules {
        let databases = self.databases.clone();
        Rules { is_default_check: self.is_default_check, ignored: self.ignored.texts(), databases }
    }

    /// Why the crash points in scope cannot support a pass, if nothing changed among them.
    pub(super) fn idle(&self, recording: &Recording) -> Option<String> {
        let client = recording.metadata.context.client.as_ref().filter(|_| self.client_only)?;
        let steps = recording.trace.steps.get(*client.start()..*client.end())?;
        let why = "nothing changed while the client ran: record the directory that the server writes to, or leave out --client-only";
        steps.iter().all(|step| is_sync(&step.op) || matches!(step.op, Op::Mark(_))).then(|| why.to_owned())
    }

    /// The crash points to search from `from` on, and those to search first.
    pub(super) fn cuts(
        &self,
        recording: &Recording,
        from: usize,
    ) -> Result<[RangeInclusive<usize>; 2], Usage> {
        let all = from..=recording.trace.steps.len();
        match (recording.metadata.context.client.clone(), self.client_only) {
            (None, true) => Err(Usage("--client-only needs a client: record again with --server".into())),
            (None, false) => Ok([all.clone(), all]),
            (Some(client), true) => Ok([client.clone(), client]),
            (Some(client), false) => Ok([all, client]),
        }
    }

    /// Rejects patterns that ignore nothing, or that leave nothing to test.
    pub(super) fn check_ignored(&self, recording: &Recording, checker: &CheckerOptions) -> Result<(), Usage> {
        if let Some(pattern) = self.ignored.unused(&recording.trace) {
            return Err(Usage(format!(
                "--ignore {pattern} matches no file that was changed: patterns are relative to the recorded directory, \
                 and `crashcheck show` lists the paths"
            )));
        }
        let (ignored, steps) = (self.ignored.steps(&recording.trace), recording.trace.steps.len());
        let is_database = matches!(&checker.expect, Some(Expect::Sqlite(path)) if self.ignored.matches(path));
        let is_all =
            !ignored.is_empty() && ignored.len() + recording.syncs() + recording.notes.len() == steps;
        if is_database || is_all {
            return Err(Usage(
                "--ignore leaves nothing to test: name only files that the check does not need".into(),
            ));
        }
        Ok(())
    }

    /// Whether to observe a checker that took this long for one state. A persistent one remembers earlier states, and
    /// the built-in check of files reads all of them. A server without a check is judged by when it falls idle, which
    /// observing it could change.
    pub(super) fn prunes(&self, checker: &CheckerOptions, took: Duration) -> bool {
        let is_wanted = self.prune == Prune::Always || (self.prune == Prune::Auto && took >= WORTH_OBSERVING);
        is_wanted
            && (checker.server.is_none() || checker.has_client())
            && !checker.persistent
            && checker.expect != Some(Expect::Files)
    }
}
