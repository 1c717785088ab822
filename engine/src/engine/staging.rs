//! The directories in which a migration of this process is building a copy.
//!
//! The application opens the copy with the node's usual settings. But it is not the node's store yet, and may be discarded, so
//! the guard file must not record it.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

static DIRECTORIES: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

fn directories() -> MutexGuard<'static, Vec<PathBuf>> {
    DIRECTORIES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Exempts a directory from guard files until it is dropped.
#[derive(Debug)]
pub struct Staging(PathBuf);

impl Staging {
    /// Registers the path that the application will be asked to open.
    #[must_use]
    pub fn new(dir: &Path) -> Self {
        directories().push(dir.to_owned());
        Self(dir.to_owned())
    }

    pub(super) fn contains(dir: &Path) -> bool {
        directories().iter().any(|staging| dir.starts_with(staging))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        directories().retain(|dir| *dir != self.0);
    }
}
