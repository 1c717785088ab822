//! Checks that the store is not that of another member. Peers must not see it under this node's id, or they would distrust both stores.

use std::io;

use seawall::replica::Fault;
use seawall::vfs::Vfs;

use super::Supervisor;

/// Whose store it is, according to the memberships in its log.
#[derive(Clone)]
pub(super) enum Owner {
    NoOtherMember,
    OtherMember(Fault),
    /// Corruption may hide a member. The supervisor goes on, because the repair needs the peers, and checks again before a start.
    Unknown,
}

impl<V: Vfs> Supervisor<V> {
    /// Reads the log, unless the owner is known or the log is still corrupt.
    pub(super) fn owner(&self) -> raft::Result<Owner> {
        match self.owner.get() {
            Some(known) => Ok(known.clone()),
            None if self.group.lost().is_empty() => self.read_owner(),
            None => Ok(Owner::Unknown),
        }
    }

    /// Does not read the log, because a step may be repairing it.
    pub(super) fn check_owner_for_peer(&self) -> io::Result<()> {
        match self.owner.get() {
            Some(Owner::OtherMember(fault)) => Err(io::Error::other(fault.clone())),
            None if self.group.lost().is_empty() => {
                Err(io::Error::other("the next step must first check that this store is this node's"))
            }
            _ => Ok(()),
        }
    }

    /// Keeps the result, unless it is unknown or an error.
    pub(super) fn read_owner(&self) -> raft::Result<Owner> {
        let has_other_id = self.group.engine.identity().node != self.node;
        let owner = match self.group.other_owner(self.node) {
            Ok(Some(stored)) => Owner::OtherMember(Fault::WrongNode { node: self.node, stored }),
            _ if has_other_id && !self.group.lost().is_empty() => return Ok(Owner::Unknown),
            Ok(None) => Owner::NoOtherMember,
            Err(error) => return Err(error),
        };
        Ok(self.owner.get_or_init(|| owner).clone())
    }
}
