//! Checks a state machine whose index has not reached [`Group::start`]: the supervisor has yet to allow the start, or the
//! program creates its `RawNode` itself, with the calls that preceded `start`.
//!
//! Wherever the index is known, `start`'s table decides. Otherwise only proof refuses a start, because these programs were
//! not required to report it, and the rest get a warning.

use raft::Result;
use raft::eraftpb::ConfState;
use seawall::GroupStatus;
use seawall::replica::supervised::{is_replacement, raw};
use seawall::vfs::Vfs;

use super::start::Decision;
use super::{ExternalSnapshots, Group, owned_snapshot_index, snapshot_index};
use crate::error::{UsageError, usage_error};
use crate::records::APPLIED;

/// For how many steps a founder that shows no state waits for its application to build a snapshot.
const FOUNDER_STEPS: u32 = 10;

impl<V: Vfs> Group<V> {
    /// The first half of [`Group::start`], with the same refusals. Check [`Group::must_load_snapshot`] on the result, and pass
    /// it to `RawNode::new`.
    #[doc(hidden)]
    pub fn resume_at(mut self, applied: u64, conf: &ConfState) -> Result<Self> {
        self.resume(applied, conf.clone())?;
        Ok(self)
    }

    /// The value for `Config::applied`: the highest of the snapshot's index, the index stored with
    /// [`Writer::applied`](crate::Writer::applied), and the index given to [`Group::resume_at`].
    #[doc(hidden)]
    pub fn applied(&self) -> Result<u64> {
        Ok(snapshot_index(&self.status()?).max(self.highest_reported()?))
    }

    /// Whether the state machine must be loaded from [`Group::snapshot_reader`] before raft starts. If its index is unknown,
    /// it is assumed to be the stored applied index.
    #[doc(hidden)]
    pub fn must_load_snapshot(&self) -> Result<bool> {
        // Without `resume_at`, raft starts at the snapshot even if the state machine is ahead, and would apply entries twice.
        if self.resumed.is_none() && self.has_newer_snapshot()? {
            return Ok(true);
        }
        let indexes = self.indexes(&self.status()?)?;
        Ok(self.known_index()?.is_some_and(|applied| indexes.decide(applied) == Decision::Load))
    }

    /// Whether the store has a snapshot that is newer than every index that the application has reported.
    pub(crate) fn has_newer_snapshot(&self) -> Result<bool> {
        Ok(owned_snapshot_index(&self.status()?) > self.highest_reported()?)
    }

    fn highest_reported(&self) -> Result<u64> {
        let resumed = self.resumed.as_ref().map_or(0, |(applied, _)| *applied);
        Ok(self.stored(APPLIED)?.map_or(0, |applied| applied.index).max(resumed))
    }

    fn known_index(&self) -> Result<Option<u64>> {
        match (&self.resumed, &self.external) {
            (Some((applied, _)), _) => Ok(Some(*applied)),
            (None, Some(application)) => application.state_machine_index(),
            (None, None) => Ok(None),
        }
    }

    /// The last check before a `RawNode` exists.
    pub(super) fn check_initial_state(&self, status: &GroupStatus) -> Result<()> {
        // That index was checked when it was given. The state machine may have advanced since.
        if self.resumed.is_some() {
            return Ok(());
        }
        if let Some(applied) = self.known_index()? {
            return self.check_index(applied).map(drop);
        }
        self.check_restored_state(status)?;
        let declared = self.indexes(status)?.declared;
        let mut held = self.held();
        if held.steps_without_state > 0 {
            return Err(self.behind_store(0, declared));
        }
        if declared > 0 && !std::mem::replace(&mut held.has_warned_of_index, true) {
            tracing::warn!(
                group = self.id.0,
                "the state machine's index is unknown, and is assumed to be {declared}. If the state machine was lost or \
                 rolled back, the node runs without acknowledged writes. Create the `RawNode` with `Group::start`"
            );
        }
        Ok(())
    }

    /// A restore keeps the pointer to the application's state, but not the records that vouch for that state. Neither does a
    /// founding from a restored store.
    fn check_restored_state(&self, status: &GroupStatus) -> Result<()> {
        let stored = snapshot_index(status);
        let is_vouched_for = stored == owned_snapshot_index(status) || self.declared(status)?.is_some();
        let applied = match &self.external {
            _ if is_vouched_for => stored,
            Some(application) if self.founded_at > 0 => application.installed_index()?,
            _ if self.founded_at > 0 || is_replacement(raw(&self.engine)) => 0,
            _ => stored,
        };
        if applied < stored { Err(self.behind_store(applied, stored)) } else { Ok(()) }
    }

    /// The supervisor's check before it allows a start. After a crash, the log may have lost its end. A founder may come
    /// from a backup, which does not include the application's state.
    pub(crate) fn check_external_state(&self, may_have_lost_end: bool) -> Result<()> {
        let Some(application) = &self.external else { return Ok(()) };
        let waited = std::mem::take(&mut self.held().steps_without_state);
        if let Some(applied) = application.state_machine_index()? {
            return self.check_index(applied).map(drop);
        }
        if self.has_newer_snapshot()? {
            return Ok(());
        }
        let status = self.status()?;
        let stored = self.applied()?;
        let is_new_founder = stored < self.founded_at;
        // This is only a lower bound, because it may count nothing but the installs.
        let installed = application.installed_index()?;
        // A restore drops the record of an install that a crash has interrupted.
        let may_be_ahead = is_new_founder || may_have_lost_end || is_replacement(raw(&self.engine));
        if may_be_ahead && installed > status.last.index.0 {
            return Err(self.ahead_of_log(installed, &status));
        }
        // A snapshot can be expensive, so the application is asked for one only if there is a reason for doubt.
        if installed >= stored || self.resumed.is_some() || (installed > 0 && !is_new_founder) {
            return Ok(());
        }
        let min_index = if is_new_founder { stored } else { 0 };
        let has_shown_state = self.shows_state(&**application, min_index, stored)?;
        // An install shows that the state exists. The wait is for a snapshot that is built in the background, and may show
        // that it was rolled back.
        if has_shown_state || !is_new_founder || (installed > 0 && waited >= FOUNDER_STEPS) {
            return Ok(());
        }
        // Either the state is lost, or this founder never had an install and builds its snapshots only while raft runs. It
        // would give a loss to the whole cluster, so after the wait it can start only by reporting its index.
        self.held().steps_without_state = waited.saturating_add(1);
        if waited < FOUNDER_STEPS { Err(self.behind_store(installed, stored)) } else { Ok(()) }
    }

    /// Asks the application for a snapshot. Returns `false` if it has none at the moment, which proves nothing, and an error
    /// if it has one that the log does not continue.
    fn shows_state(&self, application: &dyn ExternalSnapshots, min_index: u64, stored: u64) -> Result<bool> {
        let error = match self.external_snapshot(application, min_index, raft::INVALID_ID) {
            Ok(snapshot) => return Ok(snapshot.is_some()),
            Err(error) => error,
        };
        match usage_error(&error) {
            Some(UsageError::SnapshotTooOld { index, .. }) => Err(self.behind_store(*index, stored)),
            Some(_) => Err(error),
            None => Ok(false),
        }
    }
}
