//! The builder and its wrappers, with an application that makes no storage call of its own. The tests and their nodes are
//! compiled for each version of openraft.
#![expect(clippy::duplicate_mod, reason = "they are compiled with the types of each version")]

mod v0_10;
mod v0_9;
