//! Records the file operations of a running program, through FUSE or ptrace. `session` is the entry point.

pub mod fuse;
mod hold;
pub mod power;
pub mod ptrace;
pub(crate) mod served;
pub mod session;
pub(crate) mod several;
pub mod stacks;
pub mod stalling;
pub(crate) mod syscalls;
pub mod trace_writer;
pub(crate) mod tracer;
mod writeback;
