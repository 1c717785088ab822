//! Archives a [`seawall`] store to object storage, and restores it to a position.
//!
//! ```
//! use seawall::backup::Purpose;
//! use seawall::{CreateOptions, Engine, GroupId, Options};
//! use seawall_archive::{Archive, Retention};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let home = tempfile::tempdir()?;
//! # let [dir, place, restored] = ["store", "archive", "restored"].map(|name| home.path().join(name));
//! # Engine::create(&dir, &CreateOptions { segment_bytes: 1 << 20, ..CreateOptions::new(1, 1) })?;
//! let (engine, _) = Engine::open(&dir, Options { unarchived_segments: 16, ..Options::default() })?;
//! engine.create_group(GroupId(1))?;
//!
//! let archive = Archive::create(&place)?;
//! let pushed = archive.push(&engine)?; // now and then, on a thread of its own
//! archive.restore(Some(pushed.point.position), &restored, Purpose::Replacement)?;
//! archive.prune(&Retention::keep_last(100))?;
//! # Ok(()) }
//! ```
//!
//! Every call blocks, so use `spawn_blocking` under Tokio.

mod blocks;
mod error;
mod loss;
mod objects;
mod owner;
mod place;
mod point;
mod prune;
mod push;
mod restore;
mod send;
mod verify;

use std::sync::Arc;

pub use error::{Error, Result};
pub use object_store;
pub use point::Point;
pub use prune::{Pruned, Retention};
pub use push::{Format, Pushed};
pub use verify::Verified;

/// The archive of one store: a series of restore [points](Point) in a directory or in object storage.
pub struct Archive {
    objects: Arc<objects::Objects>,
    progress: Arc<dyn Fn(u64, u64) + Send + Sync>,
    format: Option<Format>,
}

impl Archive {
    /// An archive in any object store whose puts are atomic and durable on return, and that supports conditional puts.
    pub fn new(storage: Arc<dyn object_store::ObjectStore>) -> Result<Self> {
        objects::Objects::new(storage, None).map(Self::of)
    }

    fn of(objects: objects::Objects) -> Self {
        Self { objects: Arc::new(objects), progress: Arc::new(|_, _| ()), format: None }
    }

    /// Sets a callback that receives the work done and the total work of the current step.
    #[must_use]
    pub fn with_progress(self, progress: impl Fn(u64, u64) + Send + Sync + 'static) -> Self {
        Self { progress: Arc::new(progress), ..self }
    }

    /// Changes the archive to this format with the next push. Without this call a new archive is
    /// [incremental](Format::Incremental), and an existing one keeps its format.
    #[must_use]
    pub fn with_format(self, format: Format) -> Self {
        Self { format: Some(format), ..self }
    }
}

impl std::fmt::Debug for Archive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Archive").finish_non_exhaustive()
    }
}
