//! The status of an open store and of its groups.

use std::collections::BTreeMap;

use seawall_format::types::GroupId;

use super::{MirrorControl, RawEngine, Shared};
use crate::commit::State;
use crate::state::submit::SubmittedGroup;
use crate::types::error::{Error, Result};
use crate::types::status::{GroupStatus, Status};

impl RawEngine {
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        let mut groups: Vec<_> =
            self.shared.queue.read(|state| state.groups.iter().map(|(id, _)| *id).collect());
        groups.sort_unstable();
        groups
    }

    pub(crate) fn group(&self, group: GroupId) -> Result<GroupStatus> {
        let status = |state: &State| Some(self.group_status(state, group, state.groups.get(group)?));
        self.shared.queue.read(status).ok_or(Error::UnknownGroup { group })
    }

    fn group_status(&self, state: &State, id: GroupId, group: &SubmittedGroup) -> GroupStatus {
        let g = &group.state;
        GroupStatus {
            incarnation: g.incarnation,
            first: g.first(),
            last: g.last,
            purged: g.purged,
            vote: g.vote.as_ref().map(|(_, v)| v.clone()),
            commit: g.commit,
            snapshot: g.snapshot.map(|(_, p)| p),
            durable_last: group.durable_last(state.frames.durable),
            recovering: self.replacement.is_some() && g.vote.is_none(),
            lost: state.losses.of(id).cloned().collect(),
        }
    }

    pub(crate) fn status(&self) -> Status {
        let Shared { queue, background, segments, store_lock, .. } = &*self.shared;
        let mut groups = Vec::new();
        let mut status = queue.read(|state| {
            groups.extend(state.groups.iter().map(|(id, group)| (*id, self.group_status(state, *id, group))));
            let (segments, reserve) = {
                let catalog = segments.catalog();
                (catalog.sealed.len() + 1, catalog.prepared().0)
            };
            Status {
                identity: self.shape.identity,
                epoch: self.epoch,
                format: seawall_format::FORMAT_VERSION,
                unit: self.shape.unit,
                segment_bytes: self.shape.size,
                segments,
                reserve,
                merge: background.merge_status(),
                submitted: state.frames.submitted,
                durable: state.frames.durable,
                in_flight_bytes: state.admission.in_flight_bytes(),
                in_flight_age: state.frames.age(),
                stalled: background.longest_stall(state),
                removed: false,
                poison: state.poison.clone(),
                mirror: None,
                groups: BTreeMap::new(),
            }
        });
        // The system call and the sorting happen without the queue's lock.
        status.removed = store_lock.is_removed();
        status.mirror = self.mirror.as_deref().map(MirrorControl::status);
        status.groups = groups.into_iter().collect();
        status
    }
}
