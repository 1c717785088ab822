//! What an operator does to real files, without programs that only some systems have.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::path::Path;

/// Copies a directory with everything in it.
pub fn copy_tree(from: &Path, to: &Path) {
    copy_with(from, to, |from, to| fs::copy(from, to).map(drop));
}

/// Copies a directory, with a hard link for each file.
pub fn link_tree(from: &Path, to: &Path) {
    copy_with(from, to, |from, to| fs::hard_link(from, to));
}

fn copy_with(from: &Path, to: &Path, copy_file: fn(&Path, &Path) -> std::io::Result<()>) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let copy = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_with(&entry.path(), &copy, copy_file);
        } else {
            copy_file(&entry.path(), &copy).unwrap();
        }
    }
}

/// Overwrites a part of a file.
pub fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    let mut file = File::options().write(true).open(path).unwrap();
    file.seek(SeekFrom::Start(offset)).unwrap();
    file.write_all(bytes).unwrap();
}

/// Unpacks a `.tar.gz` file into a directory.
pub fn unpack(archive: impl AsRef<Path>, to: &Path) {
    let decoded = flate2::read::GzDecoder::new(File::open(archive).unwrap());
    tar::Archive::new(decoded).unpack(to).unwrap();
}

/// Creates a symbolic link to a directory. If the system cannot, this reports the test as skipped, and returns false.
#[must_use]
pub fn symlink_or_skip(target: impl AsRef<Path>, link: &Path) -> bool {
    #[cfg(unix)]
    std::os::unix::fs::symlink(target, link).unwrap();
    // Windows needs a privilege for this, and Wine reports success without creating anything.
    #[cfg(windows)]
    drop(std::os::windows::fs::symlink_dir(
        target.as_ref().components().collect::<std::path::PathBuf>(),
        link,
    ));
    if !link.is_symlink() {
        println!("SKIPPED 1 test: symbolic links cannot be created here");
    }
    link.is_symlink()
}
