//! Tells root how to give a new store to the user who runs the node.
//!
//! The commands do not change the owner themselves: the user is only a guess, and may control the path to the store.

use std::io::Write;
use std::path::Path;

use crashcheck_console::escape::{path, shell};

/// Warns if a new store belongs to root, although its source or the directory that contains it does not.
pub(super) fn warn_if_locked_out(source: &Path, store: &Path) {
    let is_roots = owner(&store.join("IDENTITY")).is_some_and(|(user, _)| user == 0);
    let hints = [source.join("IDENTITY"), source.to_owned(), store.join("..")];
    if is_roots
        && let Some((user, group)) = hints.iter().filter_map(|it| owner(it)).find(|(user, _)| *user != 0)
    {
        let command = format!("chown -R {user}:{group} {}", shell([store]));
        drop(writeln!(
            std::io::stderr(),
            "warning: only root can open {}; to give it to the node's user: {command}",
            path(store)
        ));
    }
}

#[cfg(unix)]
fn owner(path: &Path) -> Option<(u32, u32)> {
    use std::os::unix::fs::MetadataExt;
    path.metadata().ok().map(|found| (found.uid(), found.gid()))
}

#[cfg(not(unix))]
fn owner(_path: &Path) -> Option<(u32, u32)> {
    None
}
