//! The system's codes for the errors that unit tests inject. Windows has its own numbers.

pub(crate) const EACCES: i32 = if cfg!(windows) { 5 } else { 13 };
pub(crate) const EIO: i32 = if cfg!(windows) { 1117 } else { 5 };
pub(crate) const EMFILE: i32 = if cfg!(windows) { 4 } else { 24 };
/// Windows has no limit for the whole system.
pub(crate) const ENFILE: i32 = if cfg!(windows) { EMFILE } else { 23 };
pub(crate) const ENOSPC: i32 = if cfg!(windows) { 112 } else { 28 };
