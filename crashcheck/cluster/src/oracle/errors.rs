//! Decides whether an injected fault explains an error.

use std::fmt::Display;
use std::sync::atomic::Ordering::Relaxed;

use seawall::Error;
use seawall::replica::Fault;

use crate::application::{Context, End};
use crate::env::lock;
use crate::report::{Event, Excuse, Kind};

impl Context {
    /// Fails the run, unless the process is dead.
    pub(crate) fn fail(&self, kind: Kind, group: u64, text: impl Display) {
        if self.is_alive() {
            self.env.fail_in(group, kind, format_args!("node {}, group {group}: {text}", self.node));
        }
    }

    fn judge(&self, group: u64, excuse: Option<Excuse>, text: impl Display) {
        match excuse.filter(|_| self.is_alive()) {
            Some(excuse) => {
                self.env.excuse(excuse, format_args!("node {}, group {group}: {text}", self.node))
            }
            None => self.fail(Kind::Unexplained, group, text),
        }
    }

    pub(crate) fn excuse_for(&self, error: &Error) -> Option<Excuse> {
        let exposure = self.disk.exposure();
        match error {
            Error::NoSpace { .. } if exposure.no_space => Some(Excuse::NoResources),
            Error::OutOfDescriptors { .. } if exposure.no_descriptors => Some(Excuse::NoResources),
            Error::Blocked { .. } | Error::Damaged { .. } | Error::Snapshot { .. }
                if exposure.media_fault =>
            {
                Some(Excuse::ReportedDamage)
            }
            // The state machine is ahead of the log. The next tick decides whether a peer could have supplied the rest.
            Error::CommitOutOfRange { group, .. } if self.has_just_lost_tail(group.0) => {
                Some(Excuse::ReportedDamage)
            }
            // A replacement that applies its log for a corrupt peer must not vote.
            Error::Recovering { .. } if self.env.has_had_media_fault.load(Relaxed) => {
                Some(Excuse::ReportedDamage)
            }
            Error::Io { .. } | Error::Poisoned { .. } | Error::NotAcknowledged { .. }
                if exposure.bad_sector =>
            {
                Some(Excuse::BadSector)
            }
            _ => None,
        }
    }

    fn has_just_lost_tail(&self, group: u64) -> bool {
        let now = self.env.now();
        lock(&self.env.lost_tails)
            .iter()
            .any(|it| it.node == self.node && it.group == group && it.opened_at == now && !it.saw_tear)
    }

    /// Such a node may have been the only one with the history id.
    fn has_left_in_first_term(&self, group: u64) -> bool {
        let stored = self.env.process(self.node).and_then(|process| process.stored(group));
        !self.env.members(group).contains(self.node)
            && stored.is_some_and(|status| {
                Some(status.last.term.0) == self.env.history(group, |history| history.term(2))
            })
    }

    /// Checks the error of a call. `cause` is the engine's error inside it.
    pub(crate) fn check_error(&self, group: u64, cause: Option<&Error>, error: impl Display) {
        self.judge(group, cause.and_then(|cause| self.excuse_for(cause)), error);
    }

    /// Checks a stop of openraft, which does not keep the type of its cause.
    pub(crate) fn check_restart(&self, group: u64, has_failed: bool, why: impl Display) {
        let exposure = self.disk.exposure();
        // The node may have learnt that it is stale only after its start.
        if exposure.amnesia && !has_failed {
            return;
        }
        // A supervisor also restarts Raft for a damaged peer, so that the peer can discard an entry.
        // A replacement runs Raft only for such a peer, and fails if it is asked to vote.
        let stored = self.env.process(self.node).and_then(|process| process.stored(group));
        let is_recovering = stored.is_some_and(|status| status.recovering);
        let is_for_peer = (!has_failed || is_recovering) && self.env.has_had_media_fault.load(Relaxed);
        let excuse = (exposure.media_fault || is_for_peer).then_some(Excuse::ReportedDamage);
        let excuse = excuse.or(exposure.no_space.then_some(Excuse::NoResources));
        self.judge(group, excuse, format_args!("Raft starts again: {why}"));
    }

    /// Checks why a supervisor has given up.
    pub(crate) fn check_end(&self, group: u64, end: &End) {
        let exposure = self.disk.exposure();
        match end {
            End::Fault(Fault::Removed) => {
                if !self.env.history(group, |history| history.was_recently_absent(self.node, self.env.now()))
                {
                    let members = self.env.members(group);
                    self.fail(
                        Kind::MemberRemoved,
                        group,
                        format_args!("it stops as removed from {members:?}"),
                    );
                }
                self.env.count(Event::RemovedNodeStopped);
            }
            End::Fault(Fault::OtherHistory) if self.is_outcast(group) || self.is_reverted(group) => {}
            End::Fault(Fault::OtherHistory) if self.has_left_in_first_term(group) => {
                self.env.count(Event::RemovedNodeStopped)
            }
            // It may have left before any other member had a supervisor to take its history id. They then choose another.
            End::Fault(fault @ Fault::OtherHistory) if !self.env.members(group).contains(self.node) => {
                let is_upgrade = self.env.config.nodes.iter().any(|habits| habits.starts_unsupervised);
                self.judge(group, is_upgrade.then_some(Excuse::NoSupervisor), fault);
            }
            End::Fault(fault @ Fault::Poisoned { .. }) => {
                self.judge(group, exposure.bad_sector.then_some(Excuse::BadSector), fault);
            }
            // The liveness check decides whether there was a copy.
            End::Fault(fault @ Fault::Unrepairable { .. }) => {
                self.judge(group, exposure.media_fault.then_some(Excuse::ReportedDamage), fault);
            }
            End::Fault(fault @ Fault::MustRestart { lost }) => {
                self.check_restart(group, !lost.is_empty(), fault)
            }
            End::RaftFailed(error) => self.check_restart(group, true, error),
            End::Fault(fault) => self.fail(Kind::Unexplained, group, fault),
            End::Error(error) => {
                self.fail(Kind::Unexplained, group, format_args!("the supervisor ends: {error}"))
            }
        }
    }
}
