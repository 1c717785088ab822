//! Compiles the Rust snippets of the manual as doctests. Each snippet is complete, so that a reader can paste it.
#![cfg(doctest)]

#[doc = include_str!("../../../docs/guide/openraft.md")]
struct OpenraftGuide;

#[doc = include_str!("../../../engine/openraft/README.md")]
struct OpenraftReadme;

#[doc = include_str!("../../../docs/guide/raft-rs.md")]
struct RaftRsGuide;

#[doc = include_str!("../../../engine/raft-rs/README.md")]
struct RaftRsReadme;

#[doc = include_str!("../../../docs/guide/records.md")]
struct RecordsGuide;

#[doc = include_str!("../../../docs/guide/snapshots.md")]
struct SnapshotsGuide;
