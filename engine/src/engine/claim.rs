//! Advisory, in-process locks on group ids. A group has at most one claim at a time, but writes do not require one.

use std::collections::BTreeSet;
use std::sync::Arc;

use seawall_format::types::GroupId;

use super::RawEngine;
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};

/// The groups that are claimed.
pub(super) type Claims = Arc<Mutex<BTreeSet<GroupId>>>;

/// An advisory lock on a group, returned by [`Engine::claim`](crate::Engine::claim). Dropping it releases the group.
#[must_use = "the claim is released when this is dropped"]
#[derive(Debug)]
pub struct Claim {
    claims: Claims,
    group: GroupId,
}

impl RawEngine {
    pub(crate) fn claim(&self, group: GroupId) -> Result<Claim> {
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
