//! What each intent does with an empty directory, with a store, and with other files.

use std::path::Path;
use std::time::Duration;

use seawall::{Entry, Error, GroupId, Mirror, MirrorMode, Side, Vote};
use seawall_openraft::{Intent, Node, node_number};
use seawall_testkit::fixtures::read_tree;

fn start(dir: &Path, intent: &str, id: &str) -> seawall::Result<Node> {
    let started = Node::start_with(dir, intent.parse()?, 1, id, |create, _| create.segment_bytes = 256 << 10);
    started.map(|(node, _)| node)
}

async fn close(node: Node) {
    assert!(node.close(Duration::ZERO).await.unwrap());
}

#[tokio::test]
async fn only_a_restart_opens_an_existing_store_and_it_creates_none() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert!(matches!(start(dir, "restart", "a"), Err(Error::NotAStore { .. })));
    assert!(read_tree(dir).is_empty());
    let node = start(dir, "new-cluster", "a").unwrap();
    assert!(matches!(start(dir, "new-cluster", "a"), Err(Error::StoreExists)), "while it is open");
    close(node).await;
    let before = read_tree(dir);
    for intent in ["new-cluster", "replacement"] {
        assert!(matches!(start(dir, intent, "a"), Err(Error::StoreExists)), "{intent}");
    }
    assert!(matches!(start(dir, "restart", "b"), Err(Error::WrongIdentity { .. })));
    assert!(matches!(start(dir, "create", "a"), Err(Error::InvalidOption { .. })));
    assert!(read_tree(dir) == before, "a refused start changed the store");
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

#[tokio::test]
async fn a_replacement_does_not_resume_once_any_group_can_vote() {
    for is_new_group in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let node = start(dir.path(), "replacement", "a").unwrap();
        seawall_openraft::v0_10::Snapshots::<crate::types::Named>::open(&node, 1).unwrap();
        node.engine().create_group(GroupId(1)).unwrap();
        close(node).await;
        let node = start(dir.path(), "replacement", "a").unwrap();
        let (engine, group) = (node.engine(), GroupId(2));
        if is_new_group { engine.create_new_group(group) } else { engine.create_group(group) }.unwrap();
        for (index, token) in (1..).zip(std::iter::from_fn(|| engine.rejoin_token(group).unwrap())) {
            engine
                .catch_up(group, &[Entry::command(index, 1, token.into_bytes())], |_| Vote::new(1, 0, []))
                .unwrap();
        }
        close(node).await;
        assert!(matches!(start(dir.path(), "replacement", "a"), Err(Error::StoreExists)));
        assert!(start(dir.path(), "restart", "a").unwrap().engine().group(GroupId(1)).unwrap().recovering);
    }
}

#[tokio::test]
async fn a_store_on_either_member_of_a_mirror_is_an_existing_store() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| dir.path().join(name));
    std::fs::create_dir(&second).unwrap();
    let start = |intent, go_on_with| {
        let started = Node::start_with(&first, intent, 1, "a", |create, options| {
            create.segment_bytes = 256 << 10;
            options.mirror = Some(Mirror { go_on_with, ..Mirror::new(&second, MirrorMode::Both) });
        });
        started.map(|(node, _)| node)
    };
    for _ in 0..2 {
        let node = start(Intent::Replacement, None).unwrap();
        node.engine().resync().unwrap();
        close(node).await;
    }
    std::fs::remove_dir_all(&first).unwrap();
    let node = start(Intent::Restart, Some(Side::Second)).unwrap();
    node.engine().create_new_group(GroupId(1)).unwrap();
    close(node).await;
    for intent in [Intent::NewCluster, Intent::Replacement] {
        assert!(matches!(start(intent, None), Err(Error::StoreExists)), "{intent:?}");
        assert!(!first.exists());
    }
    assert_eq!(start(Intent::Restart, None).unwrap().engine().groups(), [GroupId(1)]);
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

#[tokio::test]
async fn a_supervised_start_refuses_an_old_copy_and_a_second_first_start() {
    let root = tempfile::tempdir().unwrap();
    let [dir, old] = ["data", "old"].map(|name| root.path().join(name));
    let start = |intent| Node::start_supervised(&dir, intent, 7, "amber").map(|(node, _)| node);
    close(start(Intent::NewCluster).unwrap()).await;
    seawall_testkit::files::copy_tree(&dir, &old);
    let node = start(Intent::Restart).unwrap();
    node.engine().create_group(GroupId(1)).unwrap();
    close(node).await;

    std::fs::remove_dir_all(&dir).unwrap();
    assert!(matches!(start(Intent::NewCluster), Err(Error::Guard { .. })));
    std::fs::rename(old, &dir).unwrap();
    assert!(matches!(start(Intent::Restart), Err(Error::RolledBack { .. })));
    assert!(root.path().join("data.guard").is_file());
}

#[tokio::test]
async fn closing_the_store_ends_a_supervisor_that_has_no_raft() {
    use crate::released::{NoMachine, Types};
    use std::future::pending;

    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Node::start(&dir, Intent::Replacement, 1, "amber").unwrap();
    let log = seawall_openraft::v0_10::Log::<Types>::open(&store, 1).unwrap();
    let supervisor = log.supervisor::<NoMachine>("amber".into(), |token| token);
    drop(log);
    let running =
        supervisor.run(Default::default(), |_| pending::<std::io::Result<_>>(), |_, _, _| pending());
    let running = tokio::spawn(running);
    assert!(store.close(std::time::Duration::from_secs(60)).await.unwrap());
    running.await.unwrap().unwrap();
}
