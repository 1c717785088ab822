//! Decides when the answer of a raft-rs leader shows every entry that this node may have acknowledged.
//!
//! Such a leader sends an entry before it stores it. Suppose that its loop stalls between the two, while a follower acknowledges
//! the entry, loses it and restarts. The leader answers with a log that lacks the entry, and later counts the acknowledgement.
//! raft-rs has at most one `Ready` that is not in the store, so it is enough to see the loop go on.

use std::collections::BTreeMap;

use super::review::Answer;
use crate::replica::summary::Role;

/// The first answer of each peer, if it may have been a leader then.
#[derive(Default)]
pub(super) struct FirstAnswers(BTreeMap<u64, Option<Progress>>);

#[derive(Clone, Copy)]
struct Progress {
    steps: u64,
    /// As of its last step. An application may keep a `Ready` that the store has refused, and go on stepping.
    has_unstored_entries: bool,
    last: u64,
    commit: u64,
}

/// Only raft-rs peers report their steps. Earlier releases report a leadership only in their role.
fn progress_of_leader(answer: &Answer) -> Option<Progress> {
    let peer = answer.admitted()?;
    let extension = peer.extension.as_deref();
    let may_lead = peer.role == Role::Leader || extension.is_some_and(|it| it.may_lead);
    may_lead.then_some(Progress {
        steps: answer.steps?,
        has_unstored_entries: extension.is_some_and(|it| it.has_unstored_entries),
        last: peer.last,
        commit: peer.commit,
    })
}

impl FirstAnswers {
    pub(super) fn add(&mut self, answer: &Answer) {
        if answer.admitted().is_some() {
            self.0.entry(answer.node).or_insert_with(|| progress_of_leader(answer));
        }
    }

    /// Whether the peer may have sent entries before its first answer that this answer does not show.
    pub(super) fn may_hide_entries(&self, answer: &Answer) -> bool {
        let first = self.0.get(&answer.node).copied().flatten();
        first.zip(progress_of_leader(answer)).is_some_and(|(first, now)| {
            let has_restarted = now.steps < first.steps;
            // The next step may report a state from before the stall.
            let has_stored_all = now.steps >= first.steps.saturating_add(2) && !now.has_unstored_entries;
            let has_committed_later_entry = now.commit > first.last;
            !(has_restarted || has_stored_all || has_committed_later_entry)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::extension::Extension;
    use crate::replica::summary::Summary;

    fn answer(may_lead: bool, steps: u64, commit: u64, last: u64) -> Answer {
        let extension = Some(Extension { may_lead, ..Extension::default() }.into());
        let summary = Some(Summary { node: 2, commit, last, extension, ..Summary::default() });
        Answer { node: 2, summary, is_admitted: true, steps: Some(steps) }
    }

    fn changed(mut answer: Answer, change: impl FnOnce(&mut Summary)) -> Answer {
        change(answer.summary.as_mut().unwrap());
        answer
    }

    fn keep_ready(peer: &mut Summary) {
        peer.extension.as_mut().unwrap().has_unstored_entries = true;
    }

    #[test]
    fn an_answer_is_complete_once_the_leader_has_gone_on() {
        let cases = [
            ("nothing has happened", answer(true, 5, 9, 10), true),
            ("one step", answer(true, 6, 10, 10), true),
            ("a part of the write", answer(true, 5, 10, 11), true),
            ("two steps with a refused write", changed(answer(true, 7, 10, 10), keep_ready), true),
            ("an earlier release", changed(answer(false, 6, 10, 10), |peer| peer.role = Role::Leader), true),
            ("two steps", answer(true, 7, 10, 10), false),
            ("a later commit", answer(true, 5, 11, 11), false),
            ("a restart", answer(true, 1, 9, 10), false),
            ("it follows another node", answer(false, 6, 9, 10), false),
        ];
        for (name, later, may_hide_entries) in cases {
            let mut first = FirstAnswers::default();
            first.add(&answer(true, 5, 9, 10));
            first.add(&later);
            assert_eq!(first.may_hide_entries(&later), may_hide_entries, "{name}");
        }
    }
}
