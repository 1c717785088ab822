//! How long a group waits for a witness that is silent. Raft needs only a majority, so each of these waits ends.
//!
//! Its end proves nothing. The store keeps the last open in which it met each peer, and `witness` judges that peer's mark
//! however late it arrives.

use super::{GroupCore, StoreCore};

/// The wait after a cut write, unless the application chooses otherwise.
pub(super) const DEFAULT_PEER_WAIT: u32 = 30;

/// What a group waits for.
#[derive(Clone, Copy)]
pub(super) enum Wait {
    /// A cluster that has outgrown the list of members, before the listed ones begin another.
    Cluster,
    /// The members of a group that was declared new, and knows no peer. An idle group of a large store calls only every few seconds.
    Members,
    /// A peer's call back. After that, only `check_peer` keeps a clone out.
    CallBack,
    /// The history id or the leadership that the group's own leader records, before it accepts another peer's.
    Leader,
    /// The last entries of a peer that has answered a probe, but not the request for them.
    Comparison,
    /// The log of a peer that answers, if no write is known to have been cut.
    Transfer,
    /// The logs of all voters, after a cut.
    Voters,
    /// The logs of a sole voter's seeds, which may not exist.
    Seeds,
}

/// The second in which each wait has begun.
#[derive(Default)]
pub(super) struct Waits {
    pub(super) call_back: Option<u32>,
    pub(super) comparison: Option<u32>,
    pub(super) leader: Option<u32>,
    pub(super) logs: Option<u32>,
}

impl GroupCore {
    /// Begins the wait, unless it has begun. Returns whether it still lasts.
    pub(super) fn awaits(&mut self, wait: Wait, store: &StoreCore) -> bool {
        let now = self.seconds;
        let elapsed = |since: &mut Option<u32>| now - *since.get_or_insert(now);
        match wait {
            Wait::Cluster => store.round() < 3,
            Wait::Members => now <= 6,
            Wait::CallBack => elapsed(&mut self.waits.call_back) < 3,
            Wait::Comparison => elapsed(&mut self.waits.comparison) < 3,
            Wait::Leader => elapsed(&mut self.waits.leader) < 3,
            Wait::Transfer => elapsed(&mut self.waits.logs) < 5,
            Wait::Voters => elapsed(&mut self.waits.logs) < self.peer_wait,
            Wait::Seeds => elapsed(&mut self.waits.logs) < self.peer_wait.min(DEFAULT_PEER_WAIT),
        }
    }

    /// The members that have not confirmed this group's history since its supervision began.
    pub(crate) fn unheard(&self) -> Vec<u64> {
        let mut voters = self.configuration.members().voters;
        voters.retain(|node| *node != self.node && !self.has_met(*node));
        voters.into_iter().collect()
    }
}
