//! The stale groups of an open store, and the bit in its identity file that keeps earlier releases from voting in them.

use std::sync::atomic::Ordering;

use seawall_format::types::GroupId;

use super::{RawEngine, Shared};
use crate::state::generation::{has_diverged, stale_groups};
use crate::types::error::Result;

impl RawEngine {
    pub(crate) fn stale_groups(&self) -> Vec<GroupId> {
        self.shared
            .queue
            .read(|state| stale_groups(state.groups.iter().map(|(id, group)| (*id, &group.state))))
    }

    /// Closes the gate for each group whose records show that it may not vote.
    pub(super) fn hold_groups(&self) {
        let stale = self.stale_groups();
        let held: Vec<_> = self.shared.queue.read(|state| {
            let groups = state.groups.iter().map(|(id, group)| (*id, &group.state));
            let held = groups.filter(|(id, group)| stale.binary_search(id).is_ok() || has_diverged(group));
            held.map(|(id, group)| (id, group.incarnation)).collect()
        });
        held.into_iter().for_each(|(id, incarnation)| self.gate.close(id, incarnation));
    }

    /// Keeps all groups from voting, because the guard file objects to the store. Only a supervisor opens the gate again.
    pub(crate) fn hold_voters(&self) {
        // A recovering group has a hold of its own.
        for (id, status) in self.status().groups.into_iter().filter(|(_, status)| !status.recovering) {
            match status.vote {
                Some(_) => self.gate.close(id, status.incarnation),
                None => self.gate.close_to_votes(id, status.incarnation),
            }
        }
    }

    pub(crate) fn is_marked_stale(&self) -> bool {
        self.is_marked_stale.load(Ordering::SeqCst)
    }

    /// Sets the bit if a group is stale, and otherwise clears it. Durable on return.
    pub(crate) fn update_stale_mark(&self) -> Result<()> {
        let is_stale = || !self.stale_groups().is_empty();
        let wanted = is_stale();
        if wanted == self.is_marked_stale() {
            return Ok(());
        }
        // A crash must not undo the catch-up once the bit is cleared.
        self.sync_submitted()?;
        let Shared { queue, store_lock, segments, .. } = &*self.shared;
        let _metadata = store_lock.guard_metadata();
        queue.check_writable()?;
        if wanted == is_stale() && wanted != self.is_marked_stale() {
            store_lock.set_stale(&segments.vfs, wanted).inspect_err(|e| queue.poison_on(e))?;
            self.is_marked_stale.store(wanted, Ordering::SeqCst);
        }
        Ok(())
    }
}
