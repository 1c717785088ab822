//! What each intent does with an empty directory, with a store, and with other files.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use seawall::Error;
use seawall_openraft::{Intent, Node, node_number};

fn start(dir: &Path, intent: &str, id: &str) -> seawall::Result<Node> {
    let started = Node::start_with(dir, intent.parse()?, 1, id, |create, _| create.segment_bytes = 256 << 10);
    started.map(|(node, _)| node)
}

fn files(dir: &Path) -> BTreeMap<std::path::PathBuf, Vec<u8>> {
    let paths = dir.read_dir().unwrap().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| {
            if path.is_dir() { files(&path) } else { [(path.clone(), std::fs::read(path).unwrap())].into() }
        })
        .collect()
}

async fn close(node: Node) {
    assert!(node.close(Duration::ZERO).await.unwrap());
}

#[tokio::test]
async fn only_a_restart_opens_an_existing_store_and_it_creates_none() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert!(matches!(start(dir, "restart", "a"), Err(Error::NotAStore { .. })));
    assert!(files(dir).is_empty());
    let node = start(dir, "new-cluster", "a").unwrap();
    assert!(matches!(start(dir, "new-cluster", "a"), Err(Error::StoreExists)), "while it is open");
    close(node).await;
    let before = files(dir);
    for intent in ["new-cluster", "replacement"] {
        assert!(matches!(start(dir, intent, "a"), Err(Error::StoreExists)), "{intent}");
    }
    assert!(matches!(start(dir, "restart", "b"), Err(Error::WrongIdentity { .. })));
    assert!(matches!(start(dir, "create", "a"), Err(Error::InvalidOption { .. })));
    assert!(files(dir) == before, "a refused start changed the store");
    assert_eq!(start(dir, "restart", "a").unwrap().engine().identity().node, node_number("a"));
}

#[tokio::test]
async fn a_replacement_resumes_and_never_becomes_a_new_node() {
    let dir = tempfile::tempdir().unwrap();
    for intent in ["replacement", "replacement", "restart"] {
        let node = start(dir.path(), intent, "a").unwrap();
        let log = seawall_openraft::v0_10::Log::<crate::types::Named>::open(&node, 1).unwrap();
        assert!(log.rejoin_token().unwrap().is_some(), "{intent}");
        drop(log);
        close(node).await;
    }
    assert!(matches!(start(dir.path(), "new-cluster", "a"), Err(Error::StoreExists)));
}

#[test]
fn other_files_are_not_taken_for_a_store() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("notes"), "text").unwrap();
    for intent in [Intent::NewCluster, Intent::Replacement] {
        assert!(matches!(Node::start(dir.path(), intent, 1, &1), Err(Error::NotEmpty { .. })));
    }
}

/// The numbers are part of the stored format.
#[test]
fn an_integer_id_is_its_own_number_and_any_other_is_hashed() {
    assert_eq!([node_number(&7u64), node_number(&7i32), node_number(&u64::MAX)], [7, 7, u64::MAX]);
    let hash = u64::from_le_bytes(*blake3::hash(b"\xa5amber").as_bytes().first_chunk().unwrap());
    assert_eq!([node_number("amber"), node_number(&"amber".to_owned())], [hash; 2]);
}
