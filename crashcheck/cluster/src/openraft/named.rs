//! Both versions of openraft, with node ids that are not integers.

#[path = "v0_10.rs"]
pub(super) mod v0_10;
#[path = "v0_9.rs"]
pub(super) mod v0_9;

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Id {
    zone: char,
    host: u64,
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.zone, self.host)
    }
}

fn raft_id(node: u64) -> Id {
    Id { zone: 'a', host: node }
}

fn node_of(id: Id) -> u64 {
    id.host
}
