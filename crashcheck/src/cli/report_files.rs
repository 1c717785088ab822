//! Ensures that the files of `--html` and `--junit` never describe an earlier run.
//!
//! They are replaced before any work is done, by reports that say that the run did not finish. That also covers a
//! signal or a panic. A run that reaches a verdict overwrites them, and one that ends with an error adds its message.
//! A report that cannot be written completely is removed.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::ensure;

use crate::console::{Exit, Usage};
use crate::explain::unfinished;

/// The paths that lead to a file that is already open.
const DESCRIPTORS: [&str; 4] = ["/dev/fd", "/dev/stdout", "/dev/stderr", "/proc"];

/// The reports of a run.
#[derive(Debug, Default)]
pub(super) struct ReportFiles {
    pub(super) html: Option<PathBuf>,
    pub(super) junit: Option<PathBuf>,
    /// The baseline and the recording, which a report must not replace.
    pub(super) kept: Vec<PathBuf>,
}

impl ReportFiles {
    /// Runs a command that writes these reports if it reaches a verdict.
    pub(super) fn around(&self, command: impl FnOnce() -> anyhow::Result<Exit>) -> anyhow::Result<Exit> {
        self.replace("the run ended before it reached a verdict: see its output");
        let done = self.validate().and_then(|()| command());
        if let Err(e) = &done {
            self.replace(&format!("{e:#}"));
        }
        done
    }

    /// Replaces the earlier reports that a rejected command line names. Other files are left alone, because the words
    /// may not mean what they seem to.
    pub(super) fn after_usage_error(words: &[OsString]) {
        let options: Vec<&[u8]> =
            words.iter().map(|word| word.as_bytes()).take_while(|word| word != b"--").collect();
        let report = |name: &[u8]| {
            let value = options.iter().enumerate().find_map(|(at, word)| match word.strip_prefix(name)? {
                [] => options.get(at + 1).copied(),
                rest => rest.strip_prefix(b"="),
            });
            let path = PathBuf::from(std::ffi::OsStr::from_bytes(value?));
            (path.is_file() && unfinished::is_report(&fs::read_to_string(&path).ok()?)).then_some(path)
        };
        Self { html: report(b"--html"), junit: report(b"--junit"), kept: Vec::new() }
            .replace("the arguments are invalid");
    }

    fn validate(&self) -> anyhow::Result<()> {
        for path in self.html.iter().chain(&self.junit) {
            let next = "is also the baseline or the recording: give the report another name";
            ensure!(!self.is_kept(path), Usage(format!("{} {next}", path.display())));
        }
        Ok(())
    }

    fn is_kept(&self, path: &Path) -> bool {
        let identity = |path: &Path| fs::metadata(path).ok().map(|meta| (meta.dev(), meta.ino()));
        self.kept
            .iter()
            .any(|kept| kept == path || identity(kept).is_some_and(|kept| Some(kept) == identity(path)))
    }

    fn replace(&self, reason: &str) {
        for (path, text) in [(&self.html, unfinished::html(reason)), (&self.junit, unfinished::junit(reason))]
        {
            // A pipe or a terminal keeps nothing, and must get only one report.
            let is_stored = |path: &&PathBuf| {
                let is_descriptor = DESCRIPTORS.iter().any(|start| path.starts_with(start));
                !is_descriptor && (path.is_file() || !path.exists())
            };
            let Some(path) = path.as_ref().filter(is_stored).filter(|path| !self.is_kept(path)) else {
                continue;
            };
            // The error is reported when the real report cannot be written either.
            let is_wrong = match File::create(path) {
                Ok(mut file) => file.write_all(text.as_bytes()).is_err(),
                Err(_) => fs::read_to_string(path).is_ok_and(|old| unfinished::is_report(&old)),
            };
            if is_wrong {
                let _ = fs::remove_file(path);
            }
        }
    }
}
