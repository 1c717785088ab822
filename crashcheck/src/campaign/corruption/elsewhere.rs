//! Recognizes data that a setting places outside the swept directory.
//!
//! Corrupting the setting makes the read command fail, so the other controls take it for data. The evidence against that
//! is a line of the output that is in a file outside, whose path a file inside mentions, and in no file inside.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

/// A larger file is not searched for paths.
const LARGEST_SETTINGS: u64 = 64 << 10;
/// How many files outside are searched, and how much of any file.
const MOST_FILES: usize = 64;
const MOST_BYTES: u64 = 256 << 10;
/// How many lines of the output are looked for. A shorter line than `SHORTEST_LINE` could be anywhere by chance.
const MOST_LINES: usize = 4;
const SHORTEST_LINE: usize = 4;

/// The files outside a directory that its own files refer to.
#[derive(Debug)]
pub(super) struct Elsewhere {
    inside: Vec<PathBuf>,
    outside: Vec<PathBuf>,
}

impl Elsewhere {
    /// `dir` is a canonical path, and `inside` are the paths of its files.
    pub(super) fn new(dir: &Path, inside: Vec<PathBuf>) -> Self {
        let small =
            inside.iter().filter(|path| path.metadata().is_ok_and(|meta| meta.len() <= LARGEST_SETTINGS));
        let mut named = BTreeSet::new();
        for text in small.filter_map(|path| fs::read_to_string(path).ok()) {
            let words = text.split(|c: char| c.is_whitespace() || "\"'=:,;<>".contains(c));
            let paths = words.filter(|word| word.starts_with('/') || word.starts_with("../"));
            named.extend(paths.filter_map(|path| fs::canonicalize(dir.join(path)).ok()));
        }
        named.retain(|path| {
            !path.starts_with(dir) && !["/proc", "/sys"].iter().any(|top| path.starts_with(top))
        });
        let below =
            |path: &Path| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
        let files = named.into_iter().flat_map(|path| below(&path).chain([path]));
        Self { inside, outside: files.filter(|path| path.is_file()).take(MOST_FILES).collect() }
    }

    /// The file outside from which some of the output comes, if any.
    pub(super) fn source(&self, output: &[u8]) -> Option<&Path> {
        let lines = output.split(|byte| *byte == b'\n').filter(|line| line.len() >= SHORTEST_LINE);
        let lines: Vec<&[u8]> = lines.take(MOST_LINES).collect();
        let is_source = |path: &&PathBuf| {
            let bytes = start_of(path);
            let is_inside = |line: &[u8]| self.inside.iter().any(|own| contains(&start_of(own), line));
            lines.iter().any(|line| contains(&bytes, line) && !is_inside(line))
        };
        self.outside.iter().find(is_source).map(PathBuf::as_path)
    }
}

/// The first bytes of a file, as far as it can be read.
fn start_of(path: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(MOST_BYTES).read_to_end(&mut bytes));
    bytes
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}
