//! Other projects' stores as Raft log storage, for the cluster benchmark and the migration tests.
//!
//! Each store has a feature of its name, and its crate is re-exported, so that this package alone chooses its version. The
//! caller opens a store with its own settings, and then wraps it:
//!
//! | store | framework | adapter |
//! | --- | --- | --- |
//! | raft-engine | raft-rs | `raft_rs::RaftEngine` |
//! | raft-log | openraft 0.10 | `openraft::Log` |
//! | redb | openraft 0.10 | `conformance::subjects::redb::Opened` in a `conformance::for_openraft::Log` |
//!
//! The redb adapter is part of `seawall-conformance`, which is published and so cannot depend on this package.

#[cfg(feature = "raft-log")]
pub mod openraft;
#[cfg(feature = "raft-engine")]
pub mod raft_rs;

#[cfg(feature = "raft-engine")]
pub use raft_engine;
#[cfg(feature = "raft-log")]
pub use raft_log;
#[cfg(feature = "redb")]
pub use {redb, seawall_conformance as conformance};
