//! Both versions of openraft, with `u64` node ids.

#[expect(clippy::duplicate_mod, reason = "it is compiled with each type of node id")]
#[path = "v0_10.rs"]
pub(crate) mod v0_10;
#[expect(clippy::duplicate_mod, reason = "as above")]
#[path = "v0_9.rs"]
pub(crate) mod v0_9;

type Id = u64;

fn raft_id(number: u64) -> Id {
    number
}
