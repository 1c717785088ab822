//! Advisory, in-process locks on group ids. A group has at most one claim at a time, but writes do not require one.

use std::collections::BTreeSet;
use std::sync::Arc;

use seawall_format::types::GroupId;

use super::Engine;
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};
use crate::vfs::Vfs;

/// The groups that are claimed.
pub(super) type Claims = Arc<Mutex<BTreeSet<GroupId>>>;

/// An advisory lock on a group, returned by [`Engine::claim`]. Dropping it releases the group.
#[must_use = "the claim is released when this is dropped"]
#[derive(Debug)]
pub struct Claim {
    claims: Claims,
    group: GroupId,
}

impl<V: Vfs> Engine<V> {
    /// Claims a group for one Raft instance, so that two instances with the same id cannot share a log by mistake.
    ///
    /// Nothing is written. The claim is on the id and survives removal of the group, so guard the instance's batches with
    /// [`WriteBatch::expect_incarnation`](crate::WriteBatch::expect_incarnation).
    ///
    /// # Errors
    /// [`Error::GroupInUse`] if the group is already claimed.
    pub fn claim(&self, group: GroupId) -> Result<Claim> {
        let claims = self.claims.clone();
        if !lock(&claims).insert(group) {
            return Err(Error::GroupInUse { group });
        }
        Ok(Claim { claims, group })
    }
}

impl Claim {
    /// The claimed group.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.group
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        lock(&self.claims).remove(&self.group);
    }
}
