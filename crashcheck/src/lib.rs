//! Finds crash-consistency bugs in any program, and reports the missing sync.
//!
//! [`program`] records a program's file operations and checks their crash states. [`block`] does the same at the block
//! level, under a real file system, and [`calibrate`] tests the file system profiles against the kernel. The crash
//! model is in `crashcheck_core`, and the command is in [`cli`].
//!
//! Behind [`program`] are six private stages, each depending only on earlier ones: `sandbox`, `trace`, `record`,
//! `explore`, `explain` and `campaign`.
#![deny(missing_docs)]

mod advice;
pub mod block;
pub mod calibrate;
mod campaign;
pub mod cli;
mod console;
#[deprecated(note = "use `crashcheck_core::disk`")]
pub mod disk;
mod explain;
mod explore;
pub mod program;
mod record;
mod sandbox;
pub mod subjects;
mod trace;

/// The former path of [`crashcheck_core`].
#[deprecated(note = "use the crate `crashcheck_core`")]
pub mod core {
    pub use crashcheck_core::*;
}

use crashcheck_console::escape;

/// Locks a mutex, and passes on the panic of a thread that held it.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().expect("the lock is not poisoned")
}
