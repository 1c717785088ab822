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

#[doc = include_str!("../../../docs/guide/openraft-reference.md")]
struct OpenraftReference;

#[doc = include_str!("../../../docs/guide/raft-rs-reference.md")]
struct RaftRsReference;

#[doc = include_str!("../../../engine/README.md")]
struct EngineReadme;

#[doc = include_str!("../../../engine/archive/README.md")]
struct ArchiveReadme;

#[doc = include_str!("../../../engine/conformance/README.md")]
struct ConformanceReadme;

#[doc = include_str!("../../../engine/format/README.md")]
struct FormatReadme;
