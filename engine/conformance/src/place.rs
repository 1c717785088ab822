//! The location of a store under test, and its possible states after a crash.
//!
//! A simulated disk yields two crash states: only the synced data, and everything that was written. A real directory yields
//! only the latter, as after a process crash. `recorded` simulates power loss for real directories.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use seawall::vfs::mem::{Content, MemVfs};
use tempfile::TempDir;

/// The location of one store. Clones refer to the same location.
#[derive(Clone, Debug)]
pub enum Place {
    /// A simulated disk.
    Simulated(MemVfs),
    /// A real directory.
    Directory {
        /// Its path.
        path: PathBuf,
        /// For a temporary directory, deletes it when the last clone is dropped.
        temporary: Option<Arc<TempDir>>,
    },
}

impl Place {
    /// An empty simulated disk.
    #[must_use]
    pub fn simulated() -> Self {
        Self::on(MemVfs::new())
    }

    fn on(disk: MemVfs) -> Self {
        disk.track();
        Self::Simulated(disk)
    }

    /// An empty temporary directory.
    ///
    /// # Errors
    /// If the directory cannot be created.
    pub fn directory() -> io::Result<Self> {
        let dir = tempfile::tempdir()?;
        Ok(Self::Directory { path: dir.path().to_owned(), temporary: Some(Arc::new(dir)) })
    }

    /// An existing directory, which is not deleted afterwards.
    #[must_use]
    pub fn at(path: &Path) -> Self {
        Self::Directory { path: path.to_owned(), temporary: None }
    }

    /// The simulated disk.
    ///
    /// # Errors
    /// If it is a directory.
    pub fn disk(&self) -> io::Result<&MemVfs> {
        match self {
            Self::Simulated(disk) => Ok(disk),
            Self::Directory { .. } => Err(io::Error::other("the store needs a simulated disk")),
        }
    }

    /// The directory.
    ///
    /// # Errors
    /// If it is a simulated disk.
    pub fn path(&self) -> io::Result<&Path> {
        match self {
            Self::Directory { path, .. } => Ok(path),
            Self::Simulated(_) => Err(io::Error::other("the store needs a directory")),
        }
    }

    /// A copy of a tree of plain files.
    fn copy(from: &Path) -> io::Result<Self> {
        let copy = Self::directory()?;
        for file in files(from)? {
            let target = copy.path()?.join(file.strip_prefix(from).expect("below the directory"));
            std::fs::create_dir_all(target.parent().expect("below a directory"))?;
            std::fs::copy(&file, target)?;
        }
        Ok(copy)
    }

    /// The name and the bytes of every file.
    pub(crate) fn contents(&self) -> io::Result<Vec<(String, Vec<u8>)>> {
        match self {
            Self::Simulated(disk) => {
                let files = disk.image().files;
                Ok(files.into_iter().map(|(name, content)| (name, content.to_bytes())).collect())
            }
            Self::Directory { path, .. } => {
                let named = |file: PathBuf| {
                    let name = file.strip_prefix(path).expect("below the directory").display().to_string();
                    Ok((name, std::fs::read(&file)?))
                };
                files(path)?.into_iter().map(named).collect()
            }
        }
    }

    /// A copy in which one file's content is replaced.
    pub(crate) fn with(&self, name: &str, bytes: Vec<u8>) -> io::Result<Self> {
        match self {
            Self::Simulated(disk) => {
                let mut image = disk.image();
                image.files.insert(name.to_owned(), Content::from_bytes(&bytes));
                Ok(Self::on(MemVfs::from_image(image)))
            }
            Self::Directory { path, .. } => {
                let copy = Self::copy(path)?;
                std::fs::write(copy.path()?.join(name), bytes)?;
                Ok(copy)
            }
        }
    }

    /// The states that a crash could leave now, each with a description and in a location of its own.
    ///
    /// # Errors
    /// If a directory cannot be copied.
    pub fn remains(&self) -> io::Result<Vec<(&'static str, Self)>> {
        match self {
            Self::Simulated(disk) => Ok(vec![
                (
                    "a power loss that keeps what is synced",
                    Self::on(MemVfs::from_image(disk.durable_image())),
                ),
                ("the death of the process", Self::on(MemVfs::from_image(disk.image()))),
            ]),
            Self::Directory { path, .. } => Ok(vec![("the death of the process", Self::copy(path)?)]),
        }
    }
}

/// The plain files of a tree, sorted.
fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.extend(files(&entry.path())?);
        } else {
            found.push(entry.path());
        }
    }
    found.sort();
    Ok(found)
}
