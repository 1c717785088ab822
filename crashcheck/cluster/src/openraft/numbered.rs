//! Both versions of openraft, with integers as node ids.

#[path = "v0_10.rs"]
pub(super) mod v0_10;
#[path = "v0_9.rs"]
pub(super) mod v0_9;

type Id = u64;

fn raft_id(node: u64) -> Id {
    node
}

fn node_of(id: Id) -> u64 {
    id
}
