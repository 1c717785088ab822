//! Block mode: records the block requests of a real file system, and mounts and checks the states that a crash can
//! leave.
//!
//! No file system profile is involved. The states are those of a disk with a volatile write cache, and the kernel
//! recovers them as it would after a power loss. [`campaign`] is the entry point: it records through [`server`],
//! enumerates [`states`], mounts each with [`present`] and runs the [`check`].

pub mod campaign;
pub mod check;
pub mod command;
pub mod disk;
pub mod fs;
pub mod log;
pub mod mounter;
pub mod mounts;
pub mod present;
pub mod probe;
pub mod record;
pub mod server;
pub mod states;
pub mod supervised;
pub mod tools;
mod verdict;
