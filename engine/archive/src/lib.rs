//! Archives a [`seawall`] store to object storage, and restores it to a position.
//!
//! ```
//! use seawall::backup::Purpose;
//! use seawall::{CreateOptions, Engine, GroupId, Options};
//! use seawall_archive::Archive;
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
//! # Ok(()) }
//! ```
//!
//! Every call blocks. In a program with Tokio, make them by `spawn_blocking`.

mod error;
mod objects;
mod place;
mod point;
mod push;
mod restore;

use std::sync::Arc;

pub use error::{Error, Result};
pub use object_store;
pub use point::Point;
pub use push::Pushed;
pub use restore::Verified;

/// The archive of one store.
pub struct Archive {
    objects: Arc<objects::Objects>,
    progress: Box<dyn Fn(u64, u64) + Send + Sync>,
}

impl Archive {
    /// An archive in any storage whose puts are atomic, durable on return, and can be conditional.
    pub fn new(storage: Arc<dyn object_store::ObjectStore>) -> Result<Self> {
        objects::Objects::new(storage, None).map(Self::of)
    }

    fn of(objects: objects::Objects) -> Self {
        Self { objects: Arc::new(objects), progress: Box::new(|_, _| ()) }
    }

    /// Tells how much of a step is done, and of how much.
    #[must_use]
    pub fn with_progress(self, progress: impl Fn(u64, u64) + Send + Sync + 'static) -> Self {
        Self { progress: Box::new(progress), ..self }
    }
}

impl std::fmt::Debug for Archive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Archive").finish_non_exhaustive()
    }
}
