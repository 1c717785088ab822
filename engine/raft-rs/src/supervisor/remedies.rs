//! Carries out the remedies that the core chooses, with raft-rs's entries and this adapter's requests.

use std::ops::{ControlFlow, RangeInclusive};
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use raft::Result;
use raft::eraftpb::Entry;
use seawall::replica::Role;
use seawall::replica::supervised::{Outcome, Remedy, Task, deferred, is_replacement, raw};
use seawall::vfs::Vfs;
use seawall::{Error, Index, LogId, Lost, Vote, WriteBatch};

use super::remote::{Remote, Stopped};
use super::session::Session;
use super::wire::{Fields, Request, number};
use super::{Progress, Supervisor};
use crate::convert::{found_at, stored};
use crate::error::failed;
use crate::group::members;
use crate::records::APPLIED;
use crate::writer::check_durable;

pub(super) fn decode_entries(answer: &Fields) -> impl Iterator<Item = Entry> {
    let (entries, _) = answer.as_chunks();
    entries
        .iter()
        .map_while(|[index, term, data]| found_at(LogId::new(number(index)?, number(term)?), data).ok())
}

impl<V: Vfs> Supervisor<V> {
    fn read_log(&self, progress: &mut Progress) -> Result<()> {
        progress.applied = None;
        // The scrub may not have read the snapshot that the application is about to load, now or after a fault.
        let may_fail = self.core.keeps_raft() || self.core.configuration().nodes().eq([self.node]);
        if !progress.has_verified_snapshot || (progress.has_run && may_fail) {
            self.core.replica().damaged_chunks().map_err(failed)?;
            progress.has_verified_snapshot = true;
        }
        let applied = self.group.applied()?.min(self.group.status()?.last.index.0);
        self.core.on_log_read(members::stored(&self.group)?, applied);
        Ok(())
    }

    fn repair_locally(&self, progress: &Progress) -> Result<()> {
        self.core.on_snapshot_read(self.group.status()?.snapshot.map_or(0, |pointer| pointer.id.index.0));
        self.core.repair_locally().map_err(failed)?;
        if self.group.external.is_none() {
            return Ok(());
        }
        self.compact_applied()?;
        // Once Raft has run, the application is asked for a snapshot instead.
        match self.group.lost().first() {
            Some(Lost::Entries { from, .. }) if !progress.has_run => {
                self.group.switch_to_durable_state(from.0)
            }
            _ => Ok(()),
        }
    }

    fn compact_applied(&self) -> Result<()> {
        let Some(applied) = self.group.stored(APPLIED)? else {
            return Ok(());
        };
        // The application's durable state covers the log up to there, whether or not it has compacted yet.
        let needed = |lost: Lost| match lost {
            Lost::Entries { from, to, .. } => (from.0 <= applied.index).then_some(to.0.min(applied.index)),
            _ => Some(0),
        };
        let Some(upto) = self.group.lost().into_iter().filter_map(needed).max() else { return Ok(()) };
        if self.group.external.is_none() {
            if self.group.has_newer_snapshot()? {
                return self.group.rewind_to(&applied);
            }
            self.group.point_to_applied(&self.group.status()?)?;
            self.group.want_snapshot(applied.index, self.node);
        }
        self.group.compact(upto)
    }

    /// Durable on return.
    pub(super) fn store_term(&self, term: u64) -> Result<()> {
        if term <= self.group.status()?.vote.map_or(0, |vote| vote.key.term.0) {
            return Ok(());
        }
        self.core.tolerate_damage(true);
        let written = self.write(|batch| batch.vote(self.group.id, Vote::new(term, 0, [])));
        self.core.tolerate_damage(false);
        written
    }

    pub(super) fn truncate(&self, from: Index) -> Result<()> {
        self.write(|batch| batch.truncate_suffix(self.group.id, from))
    }

    /// Durable on return.
    fn write(&self, fill: impl FnOnce(&mut WriteBatch) -> &mut WriteBatch) -> Result<()> {
        let mut batch = self.group.batch();
        fill(&mut batch);
        check_durable(self.group.submit(batch)?.wait())
    }

    /// Appends a peer's committed entries to a recovering group. Returns the log's next index.
    pub(super) fn store_committed(&self, entries: &[seawall::Entry]) -> Result<u64> {
        let group = &self.group;
        let vote = |entry: &seawall::Entry| Vote::new(entry.id.term.0, 0, []);
        deferred::catch_up_before_start(
            raw(&group.engine),
            group.id,
            entries,
            &|at| &entries[at].data,
            &vote,
        )
        .map_err(failed)?;
        Ok(group.status()?.last.index.0 + 1)
    }

    /// Whether the state from which the log continues is known to exist. A restore drops the records that describe a state of the
    /// application, which may not have been restored with the store.
    fn has_first_state(&self) -> Result<bool> {
        let group = &self.group;
        let status = group.status()?;
        // A restore keeps a founding's configuration, which therefore proves nothing there.
        let conf = if is_replacement(raw(&group.engine)) {
            group.state_configuration(&status)?
        } else {
            group.initial_configuration(&status)?
        };
        Ok(!conf.voters.is_empty())
    }

    fn term(&self, index: u64) -> Option<u64> {
        self.group.engine.term(self.group.id, Index(index)).ok().map(|term| term.0)
    }
}

impl<V: Vfs> Session<'_, V> {
    pub(super) fn apply(&mut self, remedy: Remedy, progress: &mut Progress) -> Result<Outcome> {
        let supervisor = self.supervisor;
        let finished = |()| Outcome::Finished;
        match remedy {
            Remedy::ReadLog => supervisor.read_log(progress).map(finished),
            Remedy::RepairLocally => supervisor.repair_locally(progress).map(finished),
            Remedy::RaiseTerm(term) => supervisor.store_term(term).map(finished),
            Remedy::Discard { from, term } => {
                supervisor.store_term(term)?;
                supervisor.truncate(Index(from)).map(finished)
            }
            Remedy::FetchSnapshot { peer, min_index } => self.fetch_snapshot(peer, min_index, progress),
            Remedy::DropSnapshot => supervisor.compact_applied().map(finished),
            Remedy::CatchUp { peer } => {
                let outcome = self.catch_up(peer, progress)?;
                progress.has_caught_up = !supervisor.group.status()?.recovering;
                Ok(outcome)
            }
            Remedy::CommitToken { peer } => self.commit_token(peer).map(finished),
            // An entry has only one encoding.
            Remedy::Ask(_, Task::ReplaceEntries) => Ok(Outcome::Finished),
            Remedy::Ask(node, task) => {
                let mut remote = Remote { session: self, node };
                let log = Stopped(supervisor);
                let performed = pin!(supervisor.core.perform(task, node, &mut remote, &log));
                match performed.poll(&mut Context::from_waker(Waker::noop())) {
                    Poll::Ready(outcome) => outcome,
                    Poll::Pending => unreachable!("each call blocks until it is done"),
                }
            }
            Remedy::Record(change) => supervisor.core.record(change).map(finished).map_err(failed),
        }
    }

    /// The leader proposes the token in its next step, so a later step of this node finds it in the log.
    fn commit_token(&mut self, peer: u64) -> Result<()> {
        let Supervisor { core, group, .. } = self.supervisor;
        let (token, from) = core.token();
        let commit = core.summary()?.commit;
        let mut is_found = false;
        group.scan_intact(from.max(group.status()?.first.0)..=commit, |entry| {
            is_found = entry.data.windows(token.len()).any(|part| part == token.as_bytes());
            if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if is_found {
            core.on_token_committed(core.summary_of(peer).map_or(commit, |leader| leader.commit.max(commit)));
        } else {
            self.ask(peer, &Request::Propose { token: token.into_bytes() });
        }
        Ok(())
    }

    /// Appends what the peer has committed and, if it leads, asks it to commit the next token.
    fn catch_up(&mut self, peer: u64, progress: &mut Progress) -> Result<Outcome> {
        let Supervisor { core, group, .. } = self.supervisor;
        let Some(summary) = core.summary_of(peer) else { return Ok(Outcome::Failed) };
        if !self.supervisor.has_first_state()? {
            self.resume_from_durable_state(peer, summary.commit)?;
        }
        while let Some(token) = group.rejoin_token()? {
            let next = group.status()?.last.index.0 + 1;
            if progress.download.is_none() && summary.commit < next {
                if summary.role == Role::Leader {
                    self.ask(peer, &Request::Propose { token: token.into_bytes() });
                }
                break;
            }
            // The entries may never mention the first configuration, so an empty log starts with a snapshot. So does one
            // that may have been bootstrapped with a wrong list.
            let needs_snapshot = next == 1
                || (next == 2 && core.has_other_voters(&summary))
                || !self.supervisor.has_first_state()?;
            if needs_snapshot {
                self.check_last_entry(peer, next - 1)?;
            }
            if progress.download.is_some()
                || needs_snapshot
                || !self.append_committed(peer, next..=summary.commit)?
            {
                return self.fetch_snapshot(peer, next, progress);
            } else if !self.may_fetch_more() {
                return Ok(Outcome::Unfinished);
            }
        }
        Ok(Outcome::Finished)
    }

    /// Continues a restored log from the application's own state, which may be the last intact copy. If that state was backed up
    /// later than the store, the log first takes the entries in between from a peer that has committed up to `commit`.
    fn resume_from_durable_state(&mut self, peer: u64, commit: u64) -> Result<()> {
        let group = &self.supervisor.group;
        let Some(application) = &group.external else { return Ok(()) };
        let end = application.installed_index()?.min(commit);
        loop {
            let last = group.status()?.last.index.0;
            // An empty log does not show which history that state belongs to.
            let is_behind = (1..end).contains(&last);
            if !(is_behind && self.append_committed(peer, last + 1..=end)? && self.may_fetch_more()) {
                return group.switch_to_durable_state(group.applied()?.max(1));
            }
        }
    }

    /// Returns whether the peer has supplied the first entry of the range.
    fn append_committed(&mut self, peer: u64, range: RangeInclusive<u64>) -> Result<bool> {
        let Some(entries) = self.committed_entries(peer, range.clone()) else { return Ok(false) };
        self.check_last_entry(peer, range.start() - 1)?;
        let next = self.supervisor.store_committed(&entries)?;
        if self.shared_call.is_some() {
            self.overlap_entries(peer, &entries, next..=*range.end())?;
        }
        Ok(true)
    }

    /// At least one entry from the start of the range, all of which the peer has committed.
    pub(super) fn committed_entries(
        &mut self,
        peer: u64,
        range: RangeInclusive<u64>,
    ) -> Option<Vec<seawall::Entry>> {
        let (from, to) = range.into_inner();
        let (summary, answer) = self.ask(peer, &Request::Entries { from, to })?;
        let consecutive = decode_entries(&answer).zip(from..=summary.commit);
        let entries: Vec<_> =
            consecutive.map_while(|(it, index)| (it.index == index).then(|| stored(&it))).collect();
        (!entries.is_empty()).then_some(entries)
    }

    /// Fails if the peer has committed another entry at this log's last index, so that its log does not continue this one.
    fn check_last_entry(&mut self, peer: u64, index: u64) -> Result<()> {
        if index < self.supervisor.group.status()?.first.0 {
            return Ok(());
        }
        let theirs = self.fetch(peer, &Request::Term { index }).and_then(|term| number(&term));
        let Some((term, _)) = theirs.zip(self.supervisor.term(index)).filter(|(theirs, own)| theirs != own)
        else {
            return Ok(());
        };
        let why = "this store has another entry there; move it aside, and start an empty replacement";
        Err(failed(Error::RepairMismatch {
            group: self.supervisor.group.id,
            offered: LogId::new(index, term),
            why,
        }))
    }
}
