//! Refuses the votes and entries of the groups that are stale or have diverged, whether or not they have a supervisor.
//!
//! A node finds that its volume was reverted, and is restarted with a build that has no supervisor. It has still forgotten votes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use seawall_format::types::{GroupId, Incarnation};

use crate::state::submit::{Op, SubmittedGroups, WriteBatch};
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};

struct Held {
    incarnation: Incarnation,
    /// Its supervisor is storing a peer's entries or a term, and Raft is stopped.
    is_open: bool,
    /// It may be a plain log, which has no votes and no supervisor.
    allows_entries: bool,
}

#[derive(Default)]
pub(crate) struct Gate {
    /// Keeps the lock off the path of an append.
    holds_any: AtomicBool,
    groups: Mutex<BTreeMap<GroupId, Held>>,
}

impl Gate {
    pub(crate) fn close(&self, group: GroupId, incarnation: Incarnation) {
        self.hold(group, Held { incarnation, is_open: false, allows_entries: false });
    }

    /// For a group that has no vote yet. If it belongs to Raft, it must store one before any entry.
    pub(super) fn close_to_votes(&self, group: GroupId, incarnation: Incarnation) {
        if !lock(&self.groups).contains_key(&group) {
            self.hold(group, Held { incarnation, is_open: false, allows_entries: true });
        }
    }

    fn hold(&self, group: GroupId, held: Held) {
        lock(&self.groups).insert(group, held);
        self.holds_any.store(true, Ordering::SeqCst);
    }

    #[inline]
    pub(super) fn holds_any(&self) -> bool {
        self.holds_any.load(Ordering::Relaxed)
    }

    pub(crate) fn set_open(&self, group: GroupId, is_open: bool) {
        if self.holds_any() {
            lock(&self.groups).entry(group).and_modify(|held| held.is_open = is_open);
        }
    }

    /// The group has caught up.
    pub(crate) fn remove(&self, group: GroupId) {
        if self.holds_any() {
            let mut groups = lock(&self.groups);
            groups.remove(&group);
            self.holds_any.store(!groups.is_empty(), Ordering::SeqCst);
        }
    }

    #[cold]
    pub(super) fn check(&self, submitted: &SubmittedGroups, batch: &WriteBatch) -> Result<()> {
        let groups = lock(&self.groups);
        let is_closed = |group: &GroupId| {
            let incarnation = submitted.get(*group).map(|it| it.state.incarnation);
            groups.get(group).is_some_and(|held| !held.is_open && Some(held.incarnation) == incarnation)
        };
        for (group, op) in batch.ops() {
            match op {
                Op::Vouch => break,
                Op::Append(_) if groups.get(group).is_some_and(|held| held.allows_entries) => {}
                Op::Vote(_) | Op::Append(_) if is_closed(group) => {
                    return Err(Error::Recovering { group: *group });
                }
                _ => {}
            }
        }
        Ok(())
    }
}
