//! Checks what the guides copy from the examples, and that a package's README is of use without the repository.

use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

#[test]
fn the_raft_rs_guide_shows_the_node_that_the_quickstart_runs() {
    let node = read("engine/raft-rs/examples/raft_quickstart/node.rs");
    let (_header, code) = node.split_once("\n\n").unwrap();
    assert!(read("docs/guide/raft-rs.md").contains(code), "copy node.rs into the guide");
}

/// A registry cannot resolve a relative link.
#[test]
fn no_published_readme_has_a_relative_link() {
    let workspace = read("Cargo.toml");
    let (members, _) = workspace.split_once("members = [").unwrap().1.split_once(']').unwrap();
    let mut published: Vec<_> = members.split('"').skip(1).step_by(2).map(Path::new).collect();
    published.retain(|dir| !read(dir.join("Cargo.toml")).contains("publish = false"));
    assert!(published.len() > 10, "{published:?}");
    for dir in published {
        let readme = read(dir.join("README.md"));
        let relative: Vec<_> =
            readme.split("](").skip(1).filter(|link| !link.starts_with("https://")).collect();
        assert!(relative.is_empty(), "{}: {relative:?}", dir.display());
    }
}
