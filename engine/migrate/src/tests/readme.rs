//! Runs the function that the README shows.

use std::path::Path;

use openraft::storage::RaftLogStorage;
use openraft_0_10 as openraft;
use seawall::GroupId;
use seawall_openraft::v0_10::Log;
use seawall_openraft::{Intent, Node};

use crate::openraft_0_10::migrate;
use crate::{BoxError, Migration, Options, Outcome, Source};

openraft::declare_raft_types!(Types: D = String, R = ());

/// Call this at every start. `open_old` opens your present log store, and reads the node id that it records.
async fn start<Old: RaftLogStorage<Types>>(
    (dir, cluster, node, intent): (&Path, u64, u64, Intent),
    old_stores: &[(u64, &Path)], // each group, and its old store
    open_old: fn(&Path) -> Result<(Old, u64), BoxError>,
) -> Result<Node, BoxError> {
    let mut missing = Vec::new();
    for &(group, old) in old_stores {
        let options = Options::default().on_progress(|progress| eprintln!("{progress}"));
        let outcome = migrate(
            Migration::new(old, dir, node).options(options).allow_no_store(intent != Intent::Restart),
            async |path| open_old(path).map(|(log, owner)| Source::of_node(log, owner)),
            async |path, is_new| {
                let intent = if is_new { Intent::NewCluster } else { Intent::Restart };
                Ok(Log::<Types>::open(&Node::start(path, intent, cluster, &node)?.0, group)?)
            },
        )
        .await?;
        missing.extend((outcome == Outcome::NoSource).then_some((group, old)));
    }
    let (store, _) = Node::start(dir, intent, cluster, &node)?;
    // If other groups have moved, this one has a wrong path, and must not start empty.
    if missing.len() < old_stores.len()
        && let Some((_, old)) = missing.iter().find(|(id, _)| store.engine().group(GroupId(*id)).is_err())
    {
        return Err(format!("there is no store at {}; check the path", old.display()).into());
    }
    Ok(store)
}

#[test]
fn the_readme_shows_this_function() {
    let (_, function) = include_str!("../../README.md").split_once("/// Call this").unwrap();
    assert!(include_str!("readme.rs").contains(function.split_once("```").unwrap().0));
}

#[tokio::test]
async fn a_wrong_path_of_a_later_source_does_not_start_its_group_empty() {
    let (_dir, [one, two, wrong, new]) = super::temporary(["one", "two", "wrong", "new"]);
    let vote = openraft::Vote::new_committed(2, 3);
    for old in [&one, &two] {
        let (store, _) = Node::start(old, Intent::NewCluster, 1, &1).unwrap();
        Log::<Types>::open(&store, 1).unwrap().save_vote(&vote).await.unwrap();
    }
    let restart = async |second: &Path| {
        let open_old = |path: &Path| Ok((Log::open(&Node::start(path, Intent::Restart, 1, &1)?.0, 1)?, 1));
        start::<Log<Types>>((&new, 1, 1, Intent::Restart), &[(1, &one), (2, second)], open_old).await
    };
    assert!(restart(&wrong).await.is_err_and(|e| e.to_string().contains("wrong")));
    for second in [&two, &two, &wrong] {
        let mut log = Log::<Types>::open(&restart(second).await.unwrap(), 2).unwrap();
        assert_eq!(openraft::RaftLogReader::read_vote(&mut log).await.unwrap(), Some(vote));
    }
}
