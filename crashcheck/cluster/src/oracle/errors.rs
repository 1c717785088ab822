//! Decides whether an injected fault explains an error.

use std::fmt::Display;
use std::time::Duration;

use seawall::replica::Fault;
use seawall::{Error, Index};

use super::history::History;
use super::tail::LostTail;
use crate::application::{Context, End, Process};
use crate::env::lock;
use crate::report::{Event, Excuse, Kind};

impl Context {
    /// Fails the run, unless the process is dead.
    pub(crate) fn fail(&self, kind: Kind, group: u64, text: impl Display) {
        let is_refusal = matches!(kind, Kind::Unexplained | Kind::NeedlessRefusal | Kind::OtherHistory);
        let is_stale =
            || self.env.process(self.node).is_some_and(|it| it.is_stale(group) || it.has_diverged(group));
        if is_refusal && self.is_alive() && self.may_have_forgotten_meeting() && is_stale() {
            self.env
                .excuse(Excuse::MeetingForgotten, format_args!("node {}, group {group}: {text}", self.node));
            self.env.end();
        } else if self.is_alive() {
            self.env.fail_in(
                group,
                Some(self.node),
                kind,
                format_args!("node {}, group {group}: {text}", self.node),
            );
        }
    }

    /// A store that has dropped the timeline of a peer's mark needs its record of their last meeting. Only a shrunk list of
    /// timelines is short enough for that.
    fn may_have_forgotten_meeting(&self) -> bool {
        let exposure = self.disk.exposure();
        exposure.may_lack_meeting && !exposure.amnesia && self.env.config.shrinks_capacities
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
            // It has truncated its corrupt copy, because nodes that have forgotten the entry said that they lack it. The store did
            // not know how far the state machine was, so only the start shows that, and is refused.
            Error::CommitOutOfRange { group, last, .. }
                if exposure.media_fault && self.has_peer_forgotten(group.0, last.0 + 1) =>
            {
                Some(Excuse::AboveWatermark)
            }
            // It was reverted to an image whose last write was destroyed. The liveness check decides whether it catches up.
            Error::CommitOutOfRange { group, offered, last, .. }
                if offered > last && self.disk.is_from_damaged_image(group.0, offered.0) =>
            {
                Some(Excuse::ReportedDamage)
            }
            // Its open has reported the loss of the log's end, and it was to apply the rest for a corrupt peer.
            Error::CommitOutOfRange { group, offered, last, .. }
                if offered > last
                    && exposure.media_fault
                    && self.is_recovering(group.0)
                    && self.has_had_corrupt_peer(group.0) =>
            {
                Some(Excuse::ReportedDamage)
            }
            // A crash interrupted the bootstrap after the application's install, and a restore has dropped the record of that. The
            // next step fetches a peer's snapshot.
            Error::CommitOutOfRange { offered: Index(1), last: Index(0), .. } if exposure.amnesia => {
                Some(Excuse::ReportedDamage)
            }
            // The gate closes before the next step records that the group is stale.
            Error::Recovering { .. } if self.may_have_forgotten_meeting() => Some(Excuse::OldCopy),
            // A replacement that applies its log for a corrupt peer must not vote.
            Error::Recovering { group } if self.has_had_corrupt_peer(group.0) => Some(Excuse::ReportedDamage),
            Error::Recovering { group } if self.may_have_gone_on_alone(group.0) => Some(Excuse::OldCopy),
            Error::Io { .. } | Error::Poisoned { .. } | Error::NotAcknowledged { .. }
                if exposure.bad_sector =>
            {
                Some(Excuse::BadSector)
            }
            _ => None,
        }
    }

    fn is_recovering(&self, group: u64) -> bool {
        let stored = self.env.process(self.node).and_then(|process| process.stored(group));
        stored.is_some_and(|status| status.recovering)
    }

    /// Whether another node has known of corruption in this group while this process ran.
    pub(crate) fn has_had_corrupt_peer(&self, group: u64) -> bool {
        let is_since_start = |(node, at): (&u64, &Duration)| *node != self.node && *at >= self.started_at;
        self.env.history(group, |history| history.corrupt_at.iter().any(is_since_start))
    }

    /// Whether the node runs on an old or empty store, and was a quorum or part of a fork. It stops with an error.
    fn may_have_gone_on_alone(&self, group: u64) -> bool {
        let was_quorum = |history: &mut History| {
            history.memberships_from(0).iter().any(|members| members.is_quorum(&[self.node].into()))
        };
        self.is_reverted(group) || (self.disk.exposure().amnesia && self.env.history(group, was_quorum))
    }

    fn has_just_lost_tail(&self, group: u64) -> bool {
        let now = self.env.now();
        lock(&self.env.lost_tails)
            .iter()
            .any(|it| it.node == self.node && it.group == group && it.opened_at == now && !it.saw_tear)
    }

    /// Whether another node has lost this entry without a trace.
    pub(crate) fn has_peer_forgotten(&self, group: u64, index: u64) -> bool {
        let has_forgotten = |it: &LostTail| it.is_excused == Some(true) && it.index >= index;
        lock(&self.env.lost_tails)
            .iter()
            .any(|it| it.node != self.node && it.group == group && has_forgotten(it))
    }

    /// The oracle learns of a membership when a node applies it, and a corrupt leader commits entries that it cannot apply.
    fn may_have_unapplied_removal(&self, group: u64) -> bool {
        let is_stuck = |process: &Process| {
            let leads = process.application.view(group).is_some_and(|view| view.leads.is_some());
            leads && process.stored(group).is_some_and(|status| !status.lost.is_empty())
        };
        self.env.history(group, |history| history.proposed.iter().any(|voters| !voters.contains(&self.node)))
            && self.env.processes().iter().any(is_stuck)
    }

    fn was_removed(&self, group: u64) -> bool {
        let memberships = self.env.history(group, |history| history.memberships_from(0));
        memberships.iter().skip_while(|it| !it.contains(self.node)).any(|it| !it.contains(self.node))
    }

    /// Such a node may have been the only one with the history id.
    fn has_left_in_first_term(&self, group: u64) -> bool {
        let stored = self.env.process(self.node).and_then(|process| process.stored(group));
        (self.was_removed(group) || !self.env.members(group).contains(self.node))
            && stored.is_some_and(|status| {
                Some(status.last.term.0) == self.env.history(group, |history| history.term(2))
            })
    }

    /// Ends the run if this node was added again after a member had chosen another history id. With two voters, neither stops.
    pub(crate) fn ends_with_removed_history_id(&self, group: u64) -> bool {
        let id_of = |node| {
            self.env
                .process(node)?
                .application
                .engine()
                .record(seawall::GroupId(group), "seawall/history")
                .ok()?
        };
        let is_other = |node| id_of(node).zip(id_of(self.node)).is_some_and(|(theirs, own)| theirs != own);
        let may_have_missed_it = |node| {
            self.has_left_in_first_term(group)
                || (self.was_removed(group) && self.env.config.habits(node).starts_unsupervised)
        };
        let ends =
            self.env.members(group).all().into_iter().any(|node| is_other(node) && may_have_missed_it(node));
        if ends {
            self.env.excuse(Excuse::HistoryIdRemoved, format_args!("node {} is added again", self.node));
            self.env.end();
        }
        ends
    }

    /// Ends the run if the others need not have kept the term of this node's last committed entry.
    pub(crate) fn ends_with_forgotten_term(&self, group: u64) -> bool {
        let commit_of = |node| {
            let status = self.env.process(node)?.stored(group)?;
            Some(status.commit.max(status.purged.index).0)
        };
        let Some(commit) = commit_of(self.node) else { return false };
        let memberships = self.env.history(group, |history| history.memberships_from(commit));
        let terms_after = |index| self.env.history(group, |history| history.terms_after(index));
        let terms = terms_after(commit);
        let [newest, older] = if self.env.config.shrinks_capacities { [2, 6] } else { [8, 56] };
        // Beyond the newest terms, only those from the most lagging member's on are kept.
        let was_removed = memberships.iter().any(|members| !members.contains(self.node));
        let had_other_voters =
            self.disk.exposure().amnesia && memberships.iter().any(|it| it.voters != memberships[0].voters);
        // A member without a supervisor reports no commit index.
        let may_lag = |node: u64| {
            self.env.config.habits(node).starts_unsupervised || commit_of(node).is_none_or(|it| it < commit)
        };
        // One that has just returned may have caught up before the refusal stops this node.
        let has_lagged = |node: &u64| {
            let returned = self.env.history(group, |history| history.returns.get(node).copied());
            returned.is_some_and(|(at, from)| from < commit && self.env.now() < at + Duration::from_secs(3))
        };
        let lags_more = |node: &u64| *node != self.node && (may_lag(*node) || has_lagged(node));
        // A peer's snapshot, or a part of its log, may have taken the node itself from the oldest terms into the gap after them.
        let reached = self.env.history(group, |history| history.reached.get(&self.node).copied());
        let stored = self.env.process(self.node).and_then(|process| process.stored(group));
        let later_terms = terms_after(stored.map_or(commit, |status| status.last.index.0));
        let has_jumped = reached.is_some_and(|[from, to]| to == commit && terms_after(from) > terms + older)
            || (later_terms > newest && terms > later_terms + older);
        let had_no_room = has_jumped
            || (self.env.members(group).all().iter().any(lags_more) && terms_after(0) > newest + older);
        let is_forgotten = terms > newest && (was_removed || had_other_voters || had_no_room);
        if is_forgotten {
            self.env
                .excuse(Excuse::TermForgotten, format_args!("node {} is {terms} terms behind", self.node));
            self.env.end();
        }
        is_forgotten
    }

    /// Checks the error of a call. `cause` is the engine's error inside it.
    pub(crate) fn check_error(&self, group: u64, cause: Option<&Error>, error: impl Display) {
        self.judge(group, cause.and_then(|cause| self.excuse_for(cause)), error);
    }

    /// Checks a stop of openraft, which does not keep the type of its cause.
    pub(crate) fn check_restart(&self, group: u64, has_failed: bool, why: impl Display) {
        let exposure = self.disk.exposure();
        // The node may have learnt that it is stale only after its start. One that was just added again may have got an old
        // request, which tells of its earlier replica.
        let is_new =
            || self.env.history(group, |history| history.was_recently_absent(self.node, self.env.now()));
        if (!has_failed && (exposure.amnesia || is_new())) || self.may_have_gone_on_alone(group) {
            return;
        }
        // A supervisor also restarts Raft for a damaged peer, so that the peer can discard an entry.
        // A replacement runs Raft only for such a peer, and fails if it is asked to vote.
        let is_for_peer = (!has_failed || self.is_recovering(group)) && self.has_had_corrupt_peer(group);
        let excuse = (exposure.media_fault || is_for_peer).then_some(Excuse::ReportedDamage);
        let excuse = excuse.or(exposure.no_space.then_some(Excuse::NoResources));
        self.judge(group, excuse, format_args!("Raft starts again: {why}"));
    }

    /// Checks why a supervisor has given up.
    pub(crate) fn check_end(&self, group: u64, end: &End) {
        let exposure = self.disk.exposure();
        match end {
            End::Fault(Fault::Removed) => {
                let is_absent =
                    |history: &mut History| history.was_recently_absent(self.node, self.env.now());
                if !self.env.history(group, is_absent) && !self.may_have_unapplied_removal(group) {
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
                self.env.count(Event::RemovedNodeStopped);
                if self.env.members(group).contains(self.node) {
                    self.env
                        .excuse(Excuse::HistoryIdRemoved, format_args!("node {} is added again", self.node));
                    self.env.end();
                }
            }
            // It may have left before any other member had a supervisor to take its history id. They then choose another.
            End::Fault(fault @ Fault::OtherHistory) if !self.env.members(group).contains(self.node) => {
                let is_upgrade = self.env.config.nodes.iter().any(|habits| habits.starts_unsupervised);
                self.judge(group, is_upgrade.then_some(Excuse::NoSupervisor), fault);
            }
            End::Fault(Fault::OtherHistory) if self.ends_with_forgotten_term(group) => {}
            End::Fault(fault @ Fault::OtherHistory) => self.fail(Kind::OtherHistory, group, fault),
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
