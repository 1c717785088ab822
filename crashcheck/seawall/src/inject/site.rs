//! The places in the engine's source that call the file system.

use std::panic::Location;

/// The files in which a bug needs to tell one function from another.
const SOURCES: [(&str, &str); 5] = [
    ("log.rs", include_str!("../../../../engine/src/log.rs")),
    ("metadata/audit_log.rs", include_str!("../../../../engine/src/metadata/audit_log.rs")),
    ("mirror/resync.rs", include_str!("../../../../engine/src/mirror/resync.rs")),
    ("recovery/apply.rs", include_str!("../../../../engine/src/recovery/apply.rs")),
    ("recovery/apply/old_segments.rs", include_str!("../../../../engine/src/recovery/apply/old_segments.rs")),
];

/// Writes go through these functions, which continue after a short write.
const WRITE_HELPERS: [&str; 3] = ["write_all_at(", "write_slices_at(", "write_parts_at("];

/// A place in the engine's source that calls the file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Site {
    /// The source file, relative to the workspace root.
    pub file: &'static str,
    /// The line number, starting at 1.
    pub line: u32,
    /// The name of the called method.
    pub call: &'static str,
}

impl Site {
    #[track_caller]
    pub(super) fn of_caller(call: &'static str) -> Self {
        let place = Location::caller();
        Self { file: place.file(), line: place.line(), call }
    }

    /// Whether its path within the engine's source starts with `prefix`.
    pub(super) fn is_in(self, prefix: &str) -> bool {
        self.file.strip_prefix("engine/src/").is_some_and(|file| file.starts_with(prefix))
    }

    /// Whether it is this call, in this function of this file.
    pub(super) fn is(self, file: &str, function: &str, call: &str) -> bool {
        self.ordinal(file, function, call).is_some()
    }

    /// Which of the function's calls of that name it is, from 1.
    pub(super) fn ordinal(self, file: &str, function: &str, call: &str) -> Option<usize> {
        if self.call != call || !self.is_in(file) {
            return None;
        }
        let (_, text) = SOURCES.iter().find(|(name, _)| *name == file).expect("a listed source");
        Some(locate(text, self.line, call)).filter(|(name, _)| *name == function).map(|(_, ordinal)| ordinal)
    }

    /// Whether this is the fsync that makes a frame durable.
    pub(super) fn is_commit_sync(self) -> bool {
        self.call == "sync_data" && self.is_in("commit/flush.rs")
    }
}

/// The function that contains a line, and how often it has made `call` by the end of that line.
pub(crate) fn locate<'t>(text: &'t str, line: u32, call: &str) -> (&'t str, usize) {
    let above: Vec<&str> = text.lines().take(line as usize).collect();
    let begins = |line: &'t str| {
        line.split("fn ").nth(1).filter(|_| !line.trim_start().starts_with("//"))?.split(['(', '<']).next()
    };
    let start = above.iter().rposition(|line| begins(line).is_some()).unwrap_or_default();
    let written = |line: &str| call == "write_at" && WRITE_HELPERS.iter().any(|it| line.contains(it));
    let calls =
        above.iter().skip(start + 1).filter(|line| line.contains(&format!("{call}(")) || written(line));
    (above.get(start).and_then(|line| begins(line)).unwrap_or_default(), calls.count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_within_the_body_of_their_function() {
        let text = "fn remove(vfs: &DynVfs) {\nvfs.remove(a);\n}\nfn put() {\nwrite_parts_at(a);\nwrite_all_at(b);\n}";
        assert_eq!(locate(text, 2, "remove"), ("remove", 1));
        assert_eq!(locate(text, 6, "write_at"), ("put", 2));
    }
}
