//! Code shared by the fuzz targets: input encodings for directories and operations, and checksum-aware mutators.

pub mod parsers;

pub use seawall_fuzz_inputs::{mutate, operations, pack};

use std::path::Path;
use std::{fs, io};

/// Reads the files under a directory recursively, with their relative paths.
///
/// # Errors
/// If a directory or file cannot be read.
pub fn files(dir: &Path) -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut entries: Vec<_> = fs::read_dir(dir)?.collect::<Result<_, _>>()?;
    entries.sort_by_key(fs::DirEntry::path);
    let mut found = Vec::new();
    for entry in entries {
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.path().is_dir() {
            let within = files(&entry.path())?.into_iter();
            found.extend(within.map(|(rest, bytes)| (format!("{name}/{rest}"), bytes)));
        } else {
            found.push((name, fs::read(entry.path())?));
        }
    }
    Ok(found)
}
