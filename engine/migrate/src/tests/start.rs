//! The start that the README shows, on each kind of node, and the sources that it must not retire.

use std::path::Path;
use std::{fs, io};

use openraft_0_10::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft_0_10::type_config::alias::{EntryOf, LeaderIdOf, LogIdOf, SnapshotMetaOf};
use openraft_0_10::{EntryPayload, RaftLogReader, Vote};
use seawall::{GroupId, Mirror, MirrorMode, Side, WriteBatch};
use seawall_openraft::v0_10::{Log, Snapshots};
use seawall_openraft::{Codec, Intent, Node};

use super::{assert_fails, temporary};
use crate::openraft_0_10::migrate;
use crate::{Error, Migration, Outcome, Result, Source, Summary};

#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Command {
    key: u8,
    /// Only [`Complete`] stores this.
    #[serde(skip)]
    lease: u8,
}

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self:?}")
    }
}

openraft_0_10::declare_raft_types!(Types: D = Command, R = ());

const MIGRATED: Outcome = Outcome::Migrated(Summary { entries: 1, has_snapshot: false });

fn entry(key: u8, lease: u8) -> EntryOf<Types> {
    let log_id = LogIdOf::<Types>::new(LeaderIdOf::<Types> { term: 2, node_id: 3 }, 0);
    EntryOf::<Types> { log_id, payload: EntryPayload::Normal(Command { key, lease }) }
}

fn node(path: &Path, intent: Intent, id: u64) -> Node {
    Node::start_with(path, intent, 1, &id, |create, _| create.segment_bytes = 256 << 10).unwrap().0
}

fn open(path: &Path, is_new: bool) -> Node {
    node(path, if is_new { Intent::NewCluster } else { Intent::Restart }, 1)
}

async fn fill(mut log: Log<Types>, entry: EntryOf<Types>) {
    log.save_vote(&Vote::new_committed(2, 3)).await.unwrap();
    log.blocking_append([entry]).await.unwrap();
}

async fn filled(path: &Path, groups: &[u8]) -> Node {
    let store = open(path, true);
    for &group in groups {
        fill(Log::open(&store, group.into()).unwrap(), entry(group, 0)).await;
    }
    store
}

async fn assert_holds(path: &Path, groups: &[u8]) {
    for &group in groups {
        let mut log = Log::<Types>::open(&open(path, false), group.into()).unwrap();
        assert_eq!(log.try_get_log_entries(..).await.unwrap(), [entry(group, 0)]);
        assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new_committed(2, 3)));
    }
}

async fn run(old: &Path, new: &Path, group: u64, intent: Intent) -> Result<Outcome> {
    migrate(
        Migration::new(old, new, 1).allow_no_store(intent != Intent::Restart),
        async |path| Ok(Source::of_node(Log::<Types>::open(&open(path, false), group)?, 1)),
        async |path, is_new| Ok(Log::open(&open(path, is_new), group)?),
    )
    .await
}

#[tokio::test]
async fn a_node_without_an_old_store_starts_and_restarts() {
    for intent in [Intent::NewCluster, Intent::Replacement] {
        let (_dir, [old, new]) = temporary(["absent/old", "new"]);
        assert_fails(run(&old, &new, 1, Intent::Restart).await, "cannot find the directory");
        for intent in [intent, Intent::Restart] {
            assert_eq!(run(&old, &new, 1, intent).await.unwrap(), Outcome::NoSource);
            node(&new, intent, 1);
        }
        assert!(Migration::new(old, new, 1).begin().unwrap().is_none());
    }
}

#[tokio::test]
async fn a_migrated_node_is_replaced_only_on_request() {
    let (_dir, [old, new, other]) = temporary(["old", "new", "other"]);
    filled(&old, &[1]).await;
    assert_eq!(run(&old, &new, 1, Intent::NewCluster).await.unwrap(), MIGRATED, "an intent hid the source");
    assert_fails(run(&old, &other, 1, Intent::Replacement).await, "has moved to new");
    fs::remove_dir_all(&new).unwrap();
    assert_fails(run(&old, &new, 1, Intent::Restart).await, "the store is missing");
    assert_eq!(run(&old, &new, 1, Intent::Replacement).await.unwrap(), Outcome::NoSource);
    node(&new, Intent::Replacement, 1);
    assert_eq!(run(&old, &new, 1, Intent::Restart).await.unwrap(), Outcome::AlreadyMigrated);
}

#[tokio::test]
async fn sources_with_different_groups_share_one_target() {
    let (dir, [new, again, foreign]) = temporary(["new", "again", "foreign"]);
    let old = |group: u8| dir.path().join(format!("old-{group}"));
    for group in 1..=3 {
        filled(&old(group), &[group]).await;
    }
    for expected in [MIGRATED, Outcome::AlreadyMigrated] {
        for group in 1..=3 {
            assert_eq!(run(&old(group), &new, group.into(), Intent::Restart).await.unwrap(), expected);
        }
    }
    filled(&again, &[2]).await;
    assert_fails(run(&again, &new, 2, Intent::Restart).await, "the target is not empty");
    let running = node(&foreign, Intent::NewCluster, 9);
    assert_fails(run(&again, &foreign, 2, Intent::Restart).await, "still open");
    drop(running);
    assert_fails(run(&again, &foreign, 2, Intent::Restart).await, "cluster 1, node 9");
    assert_holds(&new, &[1, 2, 3]).await;
    assert_holds(&again, &[2]).await;
}

#[tokio::test]
async fn a_source_that_holds_more_than_one_log_is_not_retired() {
    fn snapshot(store: &Node, group: u64) {
        let meta = SnapshotMetaOf::<Types> { last_log_id: Some(entry(1, 0).log_id), ..Default::default() };
        Snapshots::<Types>::open(store, group).unwrap().save(&meta, b"state").unwrap();
    }
    fn record(store: &Node) {
        let mut batch = WriteBatch::new();
        batch.put_record(GroupId(1), "key", "value");
        assert_eq!(store.engine().write(batch).unwrap().wait(), seawall::Outcome::Durable);
    }
    type Add = fn(&Node);
    let cases: [(&[u8], Add, &str); 4] = [
        (&[1, 2, 3], |_| {}, "has 3 groups"),
        (&[1], |store| snapshot(store, 2), "has 2 groups"),
        (&[1], |store| snapshot(store, 1), "has a snapshot"),
        (&[1], record, "has application records"),
    ];
    for (groups, add, cause) in cases {
        let (dir, [old, new]) = temporary(["old", "new"]);
        add(&filled(&old, groups).await);
        assert_fails(run(&old, &new, 1, Intent::Restart).await, cause);
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);
        assert_holds(&old, groups).await;
    }
}

#[tokio::test]
async fn an_empty_group_does_not_prevent_a_migration() {
    let (_dir, [old, new]) = temporary(["old", "new"]);
    filled(&old, &[1]).await;
    assert_fails(run(&old, &new, 2, Intent::Restart).await, "no vote and no log");
    assert_eq!(run(&old, &new, 1, Intent::Restart).await.unwrap(), MIGRATED);
}

/// A codec for [`entry`] that keeps every field.
struct Complete;

impl Codec<EntryOf<Types>> for Complete {
    fn id(&self) -> &str {
        "complete"
    }

    fn encode(&self, entry: &EntryOf<Types>) -> io::Result<Vec<u8>> {
        let EntryPayload::Normal(command) = &entry.payload else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        Ok(vec![command.key, command.lease])
    }

    fn decode(&self, bytes: &[u8]) -> io::Result<EntryOf<Types>> {
        Ok(entry(bytes[0], bytes[1]))
    }
}

#[tokio::test]
async fn a_field_that_only_the_codec_stores_arrives_or_the_migration_is_refused() {
    let (_dir, [old, new]) = temporary(["old", "new"]);
    let complete = |path: &Path, is_new| Log::<Types>::open_with(&open(path, is_new), 1, Complete);
    fill(complete(&old, true).unwrap(), entry(1, 99)).await;
    let run = async |has_codec: bool| {
        migrate(
            Migration::new(&old, &new, 1),
            async |path| Ok(Source::of_node(complete(path, false)?, 1)),
            async |path, is_new| {
                Ok(if has_codec { complete(path, is_new)? } else { Log::open(&open(path, is_new), 1)? })
            },
        )
        .await
    };
    let refused = run(false).await;
    assert!(matches!(refused, Err(Error::Mismatch { .. })), "{refused:?}");
    assert_eq!(run(true).await.unwrap(), MIGRATED);
    assert_eq!(complete(&new, false).unwrap().try_get_log_entries(..).await.unwrap(), [entry(1, 99)]);
}

#[tokio::test]
async fn a_remaining_source_does_not_recreate_a_lost_target() {
    let (_dir, [first, second, new]) = temporary(["first", "second", "new"]);
    filled(&first, &[1]).await;
    filled(&second, &[2]).await;
    assert_eq!(run(&first, &new, 1, Intent::Restart).await.unwrap(), MIGRATED);
    fs::remove_dir_all(&new).unwrap();
    assert_fails(run(&second, &new, 2, Intent::Replacement).await, "the store is missing");
    assert_holds(&second, &[2]).await;
}

#[tokio::test]
async fn one_member_of_a_mirror_is_not_retired_without_the_other() {
    let (_dir, [old, new, lost]) = temporary(["old", "new", "lost"]);
    let [first, second] = ["first", "second"].map(|name| old.join(name));
    let mirrored = |path: &Path, go_on_with| {
        let mirror = Mirror { go_on_with, ..Mirror::new(path.with_file_name("second"), MirrorMode::Both) };
        Node::start_with(path, Intent::Restart, 1, &1, |_, options| options.mirror = Some(mirror)).unwrap().0
    };
    filled(&first, &[1]).await;
    fs::create_dir(&second).unwrap();
    mirrored(&first, None).engine().resync().unwrap();
    // The second member goes on alone, and from now on opens without the first.
    fs::rename(&first, &lost).unwrap();
    drop(mirrored(&first, Some(Side::Second)));
    fs::rename(&lost, &first).unwrap();
    let run = async |source: &Path| {
        migrate(
            Migration::new(source, &new, 1),
            async |_| Ok(Source::of_node(Log::<Types>::open(&mirrored(&first, None), 1)?, 1)),
            async |path, is_new| Ok(Log::open(&open(path, is_new), 1)?),
        )
        .await
    };
    assert_fails(run(&first).await, "one member of a mirror");
    assert_eq!(run(&old).await.unwrap(), MIGRATED);
}

/// Starts a node whose guard file is next to its store.
fn guarded(path: &Path, is_new: bool) -> seawall::Result<Node> {
    let builder = seawall::Engine::builder().guard_file(path.with_file_name("guard"));
    let intent = if is_new { Intent::NewCluster } else { Intent::Restart };
    Node::start_from(&builder, path, intent, 1, &1_u64, |_, _| ()).map(|(node, _)| node)
}

async fn migrate_guarded(old: &Path, new: &Path, group: u8) -> Result<Outcome> {
    migrate(
        Migration::new(old, new, 1),
        async |path| Ok(Source::of_node(Log::<Types>::open(&open(path, false), group.into())?, 1)),
        async |path, is_new| Ok(Log::open(&guarded(path, is_new)?, group.into())?),
    )
    .await
}

#[tokio::test]
async fn a_guard_file_lets_groups_move_only_into_the_current_store() {
    let (_dir, [first, second, new, stale, current]) =
        temporary(["first", "second", "new", "stale", "current"]);
    filled(&first, &[1]).await;
    filled(&second, &[2]).await;
    assert_eq!(migrate_guarded(&first, &new, 1).await.unwrap(), MIGRATED);
    seawall_testkit::files::copy_tree(&new, &stale);
    guarded(&new, false).unwrap();

    fs::rename(&new, &current).and_then(|()| fs::rename(&stale, &new)).unwrap();
    assert_fails(migrate_guarded(&second, &new, 2).await, "rolled back");
    fs::remove_dir_all(&new).and_then(|()| fs::rename(&current, &new)).unwrap();
    assert_eq!(migrate_guarded(&second, &new, 2).await.unwrap(), MIGRATED);
    guarded(&new, false).unwrap();
    assert_holds(&new, &[1, 2]).await;
}

#[tokio::test]
async fn a_guard_file_refuses_a_source_that_was_restored_after_the_node_had_run() {
    let (_dir, [old, new]) = temporary(["old", "new"]);
    guarded(&new, true).unwrap();
    fs::remove_dir_all(&new).unwrap();
    filled(&old, &[1]).await;
    assert_fails(migrate_guarded(&old, &new, 1).await, "has run before");
}

#[test]
fn a_guard_file_does_not_record_a_copy_that_may_be_discarded() {
    let (dir, [old, new]) = temporary(["old", "new"]);
    open(&old, true);
    let builder = seawall::Engine::builder().guard_file(dir.path().join("guard"));
    for _attempt in 0..2 {
        let handover = Migration::new(&old, &new, 1).begin().unwrap().unwrap();
        // The application may keep its store below the path, and open it on any thread.
        let (builder, copy) = (builder.clone(), handover.staging().join("raft"));
        let opened = std::thread::spawn(move || {
            builder.create(&copy, &seawall::CreateOptions::new(1, 1))?;
            builder.open(&copy)?.0.close()
        });
        opened.join().unwrap().unwrap();
    }
    assert_eq!(dir.path().read_dir().unwrap().count(), 1, "only the source remains");
}
