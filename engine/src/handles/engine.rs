//! [`Engine`]. Its methods are in the submodules.

use std::marker::PhantomData;
use std::sync::Arc;

use super::Erased;
#[cfg(doc)]
use crate::Error;
use crate::engine::RawEngine;
use crate::types::report::RecoveryReport;
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;

// Rustdoc shows the methods in this order, and the blank lines keep rustfmt from sorting it.
mod open;

mod write;

mod read;
mod snapshots;

mod maintenance;

mod backup;
mod repair;

/// A store that is open for writing: one write-ahead log and one snapshot store, shared by any number of Raft groups.
///
/// Share the handle between threads by reference or in an `Arc`. The first failed write or fsync *poisons* it: all later
/// writes fail with [`Error::Poisoned`] until the store is reopened. So does another program that deletes or replaces the
/// identity file, the high-water file or the active segment.
pub struct Engine<V: Vfs = OsVfs> {
    /// Other references to it are dropped before this handle, except during a founding, which lends its engine.
    pub(crate) raw: Arc<RawEngine>,
    vfs: Erased<V>,
}

impl<V: Vfs> Engine<V> {
    pub(super) fn new(raw: Arc<RawEngine>) -> Self {
        Self { raw, vfs: PhantomData }
    }

    pub(crate) fn with_report((raw, report): (RawEngine, RecoveryReport)) -> (Self, RecoveryReport) {
        (Self::new(Arc::new(raw)), report)
    }
}
