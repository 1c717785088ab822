//! Starts raft where the application's state machine is, or refuses to.
//!
//! [`Indexes::decide`] is the only place that compares the state machine with the store. [`Group::start`] always knows the
//! state machine's index. `unreported` serves the programs that create their `RawNode` themselves.

use std::io::{self, BufRead};

use raft::eraftpb::{ConfState, SnapshotMetadata};
use raft::{Config, RawNode, Ready, Result, Storage};
use seawall::replica::supervised::Configuration;
use seawall::vfs::Vfs;
use seawall::{Error, GroupStatus, Index, SnapshotFault};

use super::{Group, members, owned_snapshot_index, snapshot_index};
use crate::error::{UsageError, engine_error, failed, misused};
use crate::writer::Writer;

/// The application's state machine, whether it is in memory or durable itself. See [`Group::start`].
pub trait StateMachine {
    /// The index of the last entry that is applied, empty entries included, and the configuration as of that entry.
    /// An empty state machine returns 0 and the default configuration.
    ///
    /// Keep both with the state itself. An index that survives the loss of the state hides that loss.
    fn applied(&self) -> (u64, ConfState);

    /// The term of that entry, or of the snapshot that was loaded since. `None` means unknown. A durable state machine should keep it:
    /// [`Group::start`] then refuses one of another history, such as a node may keep when its store is replaced.
    fn applied_term(&self) -> Option<u64> {
        None
    }

    /// Replaces the state with a snapshot from the store, and takes its index, term and configuration from `metadata`.
    ///
    /// # Errors
    /// Return the errors of `data` as they are. Keep the old state after any error: it may be the last intact copy.
    fn load(&mut self, metadata: &SnapshotMetadata, data: &mut dyn BufRead) -> io::Result<()>;
}

/// What the store knows about a group's state. An index is 0 if there is no such thing.
#[derive(Clone, Copy, Debug)]
pub(super) struct Indexes {
    /// The application has declared its own state durable up to here, as an applied index or an external snapshot.
    pub(super) declared: u64,
    /// The snapshot whose data the store has.
    pub(super) snapshot: u64,
    pub(super) log_end: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Resume,
    Load,
    RefuseBehind,
    RefuseAhead,
}

impl Indexes {
    /// raft-rs delivers only the entries after `Config::applied`, and panics if that is outside its log. So the state
    /// machine must be exactly there.
    pub(super) fn decide(self, applied: u64) -> Decision {
        let Self { declared, snapshot, log_end } = self;
        match applied.max(snapshot) {
            // The state machine was lost or rolled back, and the snapshot does not make up for it. The store has relied on
            // the declared state: the entries up to it may be compacted or corrupt, and the records are as of that index.
            start if start < declared => Decision::RefuseBehind,
            // The log has lost its end, or is an old copy. Raft would give these indexes to other entries, which the state
            // machine would never apply.
            start if start > log_end => Decision::RefuseAhead,
            // The state machine is in memory or was lost, or a crash came between storing a peer's snapshot and loading it.
            // A declared index that equals the snapshot's does not show that the state machine still exists.
            start if start > applied => Decision::Load,
            // The log continues the state machine, which may be ahead of the declared index and of the stored commit index.
            _ => Decision::Resume,
        }
    }
}

/// # Everyday calls: running raft
impl<V: Vfs> Group<V> {
    /// Creates the group's `RawNode`, at every start and whenever the last one was dropped. It sets `Config::applied`.
    ///
    /// The first row that applies decides:
    ///
    /// | The state machine is | Result |
    /// | --- | --- |
    /// | Behind the index [declared durable](Writer::applied) or an external snapshot, and so is the stored snapshot | Refused |
    /// | Ahead of the log | Refused |
    /// | Behind the stored snapshot | It [loads](StateMachine::load) the snapshot, and raft resumes there |
    /// | At an entry that has [another term](StateMachine::applied_term) in the log | Refused |
    /// | Anywhere else | Raft resumes at its index, with its configuration |
    ///
    /// With a [`Supervisor`](crate::Supervisor), call this at [`Action::Start`](crate::Action::Start).
    ///
    /// # Errors
    /// [`UsageError::StateMachineBehind`], [`UsageError::StateMachineAhead`] and [`UsageError::StateMachineDiverged`] for the refusals.
    /// [`seawall::Error::Blocked`] or [`seawall::Error::Recovering`] while the group needs repair or must catch up.
    /// [`seawall::Error::WrongIdentity`] if the store's node id is that of another member. None of
    /// these touches the state machine. Otherwise the errors of `RawNode::new` and [`StateMachine::load`].
    pub fn start(
        &self,
        config: &Config,
        machine: &mut impl StateMachine,
        logger: &slog::Logger,
    ) -> Result<RawNode<Self>> {
        if self.other_owner(config.id)?.is_some() {
            let found = self.engine.identity();
            return Err(failed(Error::WrongIdentity { expected: (found.cluster, config.id), found }));
        }
        let (applied, conf) = machine.applied();
        let mut storage = self.clone();
        let decision = storage.resume(applied, conf).map_err(|error| match engine_error(&error) {
            // The released calls keep this error, which does not mention the state machine.
            Some(&Error::CommitOutOfRange { group, offered, last, .. }) => {
                misused(UsageError::StateMachineAhead { group: group.0, applied: offered.0, last: last.0 })
            }
            _ => error,
        })?;
        if let (Decision::Resume, Some(term)) = (decision, machine.applied_term()) {
            self.check_term(applied, term)?;
        }
        let config = Config { applied: storage.applied()?, ..config.clone() };
        let raw = RawNode::new(&config, storage, logger)?;
        if decision == Decision::Load {
            self.load_snapshot(machine)?;
        }
        Ok(raw)
    }

    /// Stores a `Ready` and waits until it is durable. If it has a snapshot, the state machine then loads that, unless it
    /// went to [`ExternalSnapshots::install`](crate::ExternalSnapshots::install).
    ///
    /// Send the persisted messages and apply the committed entries afterwards. A [`Writer`] lets many groups share an fsync.
    ///
    /// # Errors
    /// Do not advance the `Ready`: see [Handling errors](crate#handling-errors).
    pub fn persist(&self, ready: &Ready, machine: &mut impl StateMachine) -> Result<()> {
        let mut writer = Writer::new(&self.engine);
        writer.ready(self, ready)?;
        writer.submit()?.wait()?;
        if ready.snapshot().is_empty() { Ok(()) } else { self.load_snapshot(machine) }
    }

    /// The store's node id, if it is the Raft id of a member other than `node`. This reads the log, unless the two are equal.
    pub(crate) fn other_owner(&self, node: u64) -> Result<Option<u64>> {
        let owner = self.engine.identity().node;
        let has_owner = |it: &Configuration| it.nodes().any(|member| member == owner);
        let is_other_member = owner != node && members::stored(self)?.iter().any(has_owner);
        Ok(is_other_member.then_some(owner))
    }

    /// Raft takes the log's entry at the applied index for committed, and so would never replace it.
    fn check_term(&self, applied: u64, term: u64) -> Result<()> {
        if applied == 0 || self.may_be_filler_entry(applied)? {
            return Ok(());
        }
        let stored = self.term(applied)?;
        if stored == term {
            return Ok(());
        }
        Err(misused(UsageError::StateMachineDiverged { group: self.id.0, applied, term, stored }))
    }

    /// Does nothing unless the store has the snapshot's data.
    fn load_snapshot(&self, machine: &mut impl StateMachine) -> Result<()> {
        let Some(metadata) = self.snapshot_metadata()? else { return Ok(()) };
        let loaded = machine.load(&metadata, &mut self.snapshot_reader()?);
        loaded.map_err(|error| match error.downcast::<SnapshotFault>() {
            Ok(fault) => failed(fault.into()),
            Err(error) => error.into(),
        })
    }

    /// Makes this handle the storage for a state machine at `applied`.
    pub(super) fn resume(&mut self, applied: u64, conf: ConfState) -> Result<Decision> {
        self.settle_install()?;
        let decision = self.check_index(applied)?;
        // A new `RawNode` assumes that all earlier writes are durable.
        self.sync()?;
        self.resumed = Some((applied, conf));
        Ok(decision)
    }

    /// Returns the two refusals as errors.
    pub(super) fn check_index(&self, applied: u64) -> Result<Decision> {
        let status = self.status()?;
        let indexes = self.indexes(&status)?;
        match indexes.decide(applied) {
            Decision::RefuseBehind => Err(self.behind_store(applied, indexes.declared)),
            Decision::RefuseAhead => Err(self.ahead_of_log(applied.max(indexes.snapshot), &status)),
            decision => Ok(decision),
        }
    }

    pub(super) fn indexes(&self, status: &GroupStatus) -> Result<Indexes> {
        let snapshot = owned_snapshot_index(status);
        let external = if snapshot == 0 { snapshot_index(status) } else { 0 };
        let declared = self.declared(status)?.map_or(external, |declared| declared.index);
        Ok(Indexes { declared, snapshot, log_end: status.last.index.0 })
    }

    pub(super) fn behind_store(&self, applied: u64, stored: u64) -> raft::Error {
        misused(UsageError::StateMachineBehind { group: self.id.0, applied, stored })
    }

    pub(super) fn ahead_of_log(&self, applied: u64, status: &GroupStatus) -> raft::Error {
        let last = status.last.index;
        tracing::warn!(
            group = self.id.0,
            "the state machine is at index {applied}, but the log ends at {last}. A supervisor fetches the entries before \
             its `Action::Start`. If no peer has them, use an older state machine, or replace the node and empty \
             its state machine too"
        );
        failed(Error::CommitOutOfRange {
            group: self.id,
            offered: Index(applied),
            present: status.commit,
            last,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This includes the orders that only damage produces, such as a declared index beyond the log.
    #[test]
    fn raft_starts_exactly_if_a_state_exists_between_the_declared_index_and_the_end_of_the_log() {
        for digits in 0..4u64.pow(4) {
            let [applied, declared, snapshot, log_end] = [0, 1, 2, 3].map(|nth| digits / 4u64.pow(nth) % 4);
            let indexes = Indexes { declared, snapshot, log_end };
            let start = match indexes.decide(applied) {
                Decision::Resume => Some(applied),
                Decision::Load => Some(snapshot),
                Decision::RefuseBehind | Decision::RefuseAhead => None,
            };
            let loses_nothing = |index: &u64| [applied, declared, snapshot].iter().all(|it| it <= index);
            let usable =
                [applied, snapshot].into_iter().filter(loses_nothing).find(|index| *index <= log_end);
            assert_eq!(start, usable, "at {applied} with {indexes:?}");
        }
    }
}
