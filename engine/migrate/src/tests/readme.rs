//! Runs the function that the README shows, in a task of its own.

use std::path::{Path, PathBuf};

use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;
use openraft_0_10 as openraft;
use seawall::Engine;
use seawall_openraft::v0_10::Log;
use seawall_openraft::{Intent, Node};

use crate::openraft_0_10::migrate;
use crate::{BoxError, Migration, Options, Source};

openraft::declare_raft_types!(Types: D = String, R = ());

/// Call this at every start. `open_old` opens your present log store, and reads the node id that it records.
async fn start<Old: RaftLogStorage<Types>>(
    (dir, cluster, node, intent): (&Path, u64, u64, Intent),
    old_stores: Vec<(u64, PathBuf)>, // each group, and its old store
    open_old: fn(&Path) -> Result<(Old, u64), BoxError>,
) -> Result<Node, BoxError> {
    for (group, migration) in Migration::for_groups(old_stores, dir, node)? {
        let options = Options::default().on_progress(|progress| eprintln!("{progress}"));
        // Without `move`, the closures would keep this function from running under `tokio::spawn`.
        migrate(
            migration.options(options).allow_no_store(intent != Intent::Restart),
            async move |path| open_old(path).map(|(log, owner)| Source::of_node(log, owner)),
            async move |path, is_new| {
                let intent = if is_new { Intent::NewCluster } else { Intent::Restart };
                let (store, _) =
                    Node::start_from(&Engine::builder(), path, intent, cluster, &node, |_, _| ())?;
                Ok(Log::<Types>::open(&store, group)?)
            },
        )
        .await?;
    }
    Ok(Node::start_from(&Engine::builder().supervised(), dir, intent, cluster, &node, |_, _| ())?.0)
}

#[test]
fn the_readme_shows_this_function() {
    let (_, function) = include_str!("../../README.md").split_once("/// Call this").unwrap();
    assert!(include_str!("readme.rs").contains(function.split_once("```").unwrap().0));
}

/// Starts a node whose groups 1 and 2 have these old stores.
async fn spawn_start(dir: &Path, intent: Intent, old: [&Path; 2]) -> Result<Node, BoxError> {
    let dir = dir.to_owned();
    let old_stores = (1..).zip(old.map(Path::to_owned)).collect();
    let open_old = |path: &Path| Ok((Log::open(&Node::start(path, Intent::Restart, 1, &1)?.0, 1)?, 1));
    tokio::spawn(async move { start::<Log<Types>>((&dir, 1, 1, intent), old_stores, open_old).await }).await?
}

#[tokio::test]
async fn a_wrong_path_of_any_source_does_not_start_its_group_empty() {
    let (_dir, [one, two, wrong, new]) = super::temporary(["one", "two", "wrong", "new"]);
    let vote = openraft::Vote::new_committed(2, 3);
    for old in [&one, &two] {
        let (store, _) = Node::start(old, Intent::NewCluster, 1, &1).unwrap();
        Log::<Types>::open(&store, 1).unwrap().save_vote(&vote).await.unwrap();
    }
    let is_refused = async |intent, old| {
        spawn_start(&new, intent, old).await.is_err_and(|e| e.to_string().contains("wrong"))
    };
    for intent in [Intent::Restart, Intent::NewCluster] {
        assert!(is_refused(intent, [&one, &wrong]).await);
        assert!(is_refused(intent, [&wrong, &two]).await);
        assert!(!new.exists());
    }
    // The first group moves alone, as it does before a crash.
    let open_old = |path: &Path| Ok((Log::open(&Node::start(path, Intent::Restart, 1, &1)?.0, 1)?, 1));
    start::<Log<Types>>((&new, 1, 1, Intent::Restart), vec![(1, one.clone())], open_old).await.unwrap();
    assert!(is_refused(Intent::Restart, [&one, &wrong]).await);
    for second in [&two, &two, &wrong] {
        let store = spawn_start(&new, Intent::Restart, [&one, second]).await.unwrap();
        assert_eq!(Log::<Types>::open(&store, 2).unwrap().read_vote().await.unwrap(), Some(vote));
    }
    std::fs::remove_dir_all(&new).unwrap();
    spawn_start(&new, Intent::Replacement, [&one, &wrong]).await.unwrap();
}

#[tokio::test]
async fn a_node_without_old_stores_starts_and_restarts() {
    let (_dir, [one, two, new]) = super::temporary(["absent/one", "absent/two", "new"]);
    for intent in [Intent::NewCluster, Intent::Restart] {
        spawn_start(&new, intent, [&one, &two]).await.unwrap();
    }
}
