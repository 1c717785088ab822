//! Recordings: their contents, their file format, the crash states that they allow, and how a state becomes a directory.

mod checkpoints;
pub(crate) mod context;
pub mod crash_states;
pub(crate) mod encoding;
pub mod file;
pub(crate) mod found;
pub(crate) mod ignored;
pub mod location;
pub mod metadata;
pub mod recording;
pub(crate) mod shared;
pub mod sparse;
pub(crate) mod stash;
pub mod state_dir;
