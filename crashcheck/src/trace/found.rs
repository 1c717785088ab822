//! The `crashcheck-found-N` directories, which receive the files that crashcheck would otherwise destroy.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Creates the next such directory in `base`.
pub(crate) fn create_in(base: &Path) -> io::Result<PathBuf> {
    for number in 1..=u32::MAX {
        let dir = base.join(format!("crashcheck-found-{number}"));
        match DirBuilder::new().mode(0o700).create(&dir) {
            Err(e) if e.kind() == ErrorKind::AlreadyExists => {}
            created => return created.map(|()| dir),
        }
    }
    Err(ErrorKind::AlreadyExists.into())
}

/// An unused path in `found` for a file with this relative path, whose directory exists. Further versions of the file
/// go into numbered subdirectories.
pub(crate) fn place_for(found: &Path, path: &Path) -> io::Result<PathBuf> {
    let later = (2..=u32::MAX).map(|version| found.join(format!("version-{version}")));
    for base in [found.to_owned()].into_iter().chain(later) {
        let place = base.join(path);
        match fs::create_dir_all(place.parent().unwrap_or(&base)) {
            Ok(()) if fs::symlink_metadata(&place).is_ok() => {}
            Err(e) if matches!(e.kind(), ErrorKind::AlreadyExists | ErrorKind::NotADirectory) => {}
            created => return created.map(|()| place),
        }
    }
    Err(ErrorKind::AlreadyExists.into())
}
