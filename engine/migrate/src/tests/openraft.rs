//! Whole migrations between seawall stores, through the traits of both openraft versions.

use std::io;
use std::path::Path;

use seawall::CreateOptions;
use seawall_openraft::Node;
use seawall_testkit::state_machine::{Application, StateMachine};

use super::{assert_fails, temporary};
use crate::{BoxError, Migration, Outcome, Source, Summary};

const MIGRATED: Outcome = Outcome::Migrated(Summary { entries: 10, has_snapshot: true });

fn node(path: &Path, is_new: bool) -> Result<Node, BoxError> {
    if is_new {
        Node::create(path, &CreateOptions { segment_bytes: 256 << 10, ..CreateOptions::new(1, 1) })?;
    }
    Ok(Node::open(path, 1, 1, seawall::Options::default())?.0)
}

/// Defines an application that only has a snapshot, which `$load` and `$save` move out of and into its `Snapshots`.
macro_rules! snapshot_only {
    ($name:ident, $data:ty, |$snapshots:ident| $load:expr, |$meta:pat_param, $content:ident| $save:expr) => {
        #[derive(Clone)]
        struct $name(Snapshots<Types>);

        impl Application for $name {
            type Entry = Entry;
            type Meta = Meta;
            type Data = $data;

            fn applied(&self) -> io::Result<Meta> {
                Ok(self.current()?.map(|(meta, _)| meta).unwrap_or_default())
            }

            fn apply(&self, _: Entry) {
                unreachable!("a migration applies no entry")
            }

            async fn build(&self) -> io::Result<(Meta, $data)> {
                unreachable!("a migration builds no snapshot")
            }

            async fn install(&self, $meta: &Meta, $content: $data) -> io::Result<()> {
                let $snapshots = &self.0;
                $save
            }

            fn current(&self) -> io::Result<Option<(Meta, $data)>> {
                let $snapshots = &self.0;
                $load
            }
        }
    };
}

mod v0_10 {
    use openraft_0_10::storage::{RaftLogStorage, RaftLogStorageExt};
    use openraft_0_10::type_config::alias::{EntryOf, LeaderIdOf, LogIdOf, SnapshotMetaOf};
    use openraft_0_10::{EntryPayload, RaftLogReader, Vote};
    use seawall_openraft::Parcel;
    use seawall_openraft::v0_10::{Log, Snapshots};

    use super::*;
    use crate::openraft_0_10::{migrate, migrate_with_snapshot};

    openraft_0_10::declare_raft_types!(Types: D = String, R = ());

    type Entry = EntryOf<Types>;
    type Meta = SnapshotMetaOf<Types>;

    snapshot_only!(InMemory, Vec<u8>, |store| store.load(), |meta, data| store.save(meta, &data).map(drop));
    snapshot_only!(OnDisk, Parcel, |store| store.transfer().current(), |_, data| store
        .transfer()
        .install(data)
        .await);

    fn open(path: &Path, is_new: bool) -> Result<(Log<Types>, StateMachine<InMemory>), BoxError> {
        let node = node(path, is_new)?;
        Ok((Log::open(&node, 1)?, StateMachine(InMemory(Snapshots::open(&node, 1)?))))
    }

    fn id(index: u64) -> LogIdOf<Types> {
        LogIdOf::<Types>::new(LeaderIdOf::<Types> { term: 2, node_id: 1 }, index)
    }

    fn entries() -> Vec<Entry> {
        let entry = |index| Entry { log_id: id(index), payload: EntryPayload::Normal(format!("{index}")) };
        (5..15).map(entry).collect()
    }

    async fn fill(path: &Path) {
        let (mut log, machine) = open(path, true).unwrap();
        let meta = Meta { last_log_id: Some(id(6)), ..Default::default() };
        machine.0.0.save(&meta, b"state").unwrap();
        log.purge(id(4)).await.unwrap();
        log.blocking_append(entries()).await.unwrap();
        log.save_committed(Some(id(12))).await.unwrap();
        log.save_vote(&Vote::new_committed(2, 1)).await.unwrap();
    }

    async fn run(old: &Path, new: &Path, node: u64, is_same: bool) -> crate::Result<Outcome> {
        migrate_with_snapshot(
            Migration::new(old, new, node),
            async |path| Ok(Source::of_node(open(path, false)?, 1)),
            async |path, is_new| open(path, is_new),
            async |source, target| Ok(is_same && source == target),
        )
        .await
    }

    #[tokio::test]
    async fn a_leader_moves_with_its_snapshot_after_failed_attempts() {
        let (dir, [old, new]) = temporary(["old", "new"]);
        fill(&old).await;
        let running = open(&old, false).unwrap();
        assert_fails(run(&old, &new, 1, true).await, "the store is still open");
        drop(running);
        assert_fails(run(&old, &new, 2, true).await, "belongs to node 1, not to node 2");
        assert_fails(run(&old, &new, 1, false).await, "the snapshot's data has changed");
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);

        assert_eq!(run(&old, &new, 1, true).await.unwrap(), MIGRATED);
        assert_eq!(run(&old, &new, 1, true).await.unwrap(), Outcome::AlreadyMigrated);
        assert!(node(&old, false).is_err() && node(&old, true).is_err());
        let (mut log, machine) = open(&new, false).unwrap();
        assert_eq!(log.try_get_log_entries(..).await.unwrap(), entries());
        assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new_committed(2, 1)));
        assert_eq!(log.read_committed().await.unwrap(), Some(id(12)));
        assert_eq!(machine.0.0.load().unwrap().unwrap().1, b"state");
    }

    #[tokio::test]
    async fn a_snapshot_moves_as_a_parcel() {
        let (_dir, [old, new]) = temporary(["old", "new"]);
        fill(&old).await;
        let on_disk = |path: &Path, is_new| {
            open(path, is_new).map(|(log, machine)| (log, StateMachine(OnDisk(machine.0.0))))
        };
        let migrated = migrate_with_snapshot(
            Migration::new(&old, &new, 1),
            async |path| Ok(Source::of_node(on_disk(path, false)?, 1)),
            async |path, is_new| on_disk(path, is_new),
            async |source, target| Ok(source == target),
        );
        assert_eq!(migrated.await.unwrap(), MIGRATED);
        let StateMachine(InMemory(snapshots)) = open(&new, false).unwrap().1;
        let (meta, data) = snapshots.load().unwrap().unwrap();
        assert_eq!(data, b"state");

        let parcel = || snapshots.transfer().current().unwrap().unwrap().1;
        let before = parcel();
        snapshots.save(&Meta { last_log_id: Some(id(7)), ..meta }, b"other").unwrap();
        assert!(before != parcel());
    }

    #[tokio::test]
    async fn a_wrong_group_id_does_not_retire_the_store() {
        let (_dir, [old, new]) = temporary(["old", "new"]);
        fill(&old).await;
        let migrated = migrate(
            Migration::new(&old, &new, 1),
            async |path| Ok(Source::of_unknown_node(Log::<Types>::open(&node(path, false)?, 2)?)),
            async |path, is_new| Ok(open(path, is_new)?.0),
        );
        assert_fails(migrated.await, "no vote and no log");
        assert_eq!(open(&old, false).unwrap().0.try_get_log_entries(..).await.unwrap(), entries());
    }
}

mod v0_9 {
    use std::io::Cursor;

    use openraft_0_9::storage::{RaftLogStorage, RaftLogStorageExt};
    use openraft_0_9::{
        BasicNode, CommittedLeaderId, EntryPayload, LogId, RaftLogReader, SnapshotMeta, Vote,
    };
    use seawall_openraft::v0_9::{Log, Snapshots};

    use super::*;
    use crate::openraft_0_9::migrate_with_snapshot;

    openraft_0_9::declare_raft_types!(Types: D = String, R = (), SnapshotData = Cursor<Vec<u8>>);

    type Entry = openraft_0_9::Entry<Types>;
    type Meta = SnapshotMeta<u64, BasicNode>;

    snapshot_only!(
        InMemory,
        Cursor<Vec<u8>>,
        |store| Ok(store.load().map_err(io::Error::other)?.map(|(meta, data)| (meta, Cursor::new(data)))),
        |meta, data| store.save(meta, data.get_ref()).map(drop).map_err(io::Error::other)
    );

    fn open(path: &Path, is_new: bool) -> Result<(Log<Types>, StateMachine<InMemory>), BoxError> {
        let node = node(path, is_new)?;
        Ok((Log::open(&node, 1)?, StateMachine(InMemory(Snapshots::open(&node, 1)?))))
    }

    #[tokio::test]
    async fn a_follower_moves_with_its_snapshot() {
        let (_dir, [old, new]) = temporary(["old", "new"]);
        let id = |index| LogId::new(CommittedLeaderId::new(2, 3), index);
        let entry = |index| Entry { log_id: id(index), payload: EntryPayload::Normal(format!("{index}")) };
        let entries: Vec<_> = (5..15).map(entry).collect();
        let (mut log, machine) = open(&old, true).unwrap();
        machine.0.0.save(&SnapshotMeta { last_log_id: Some(id(6)), ..Default::default() }, b"state").unwrap();
        log.purge(id(4)).await.unwrap();
        log.blocking_append(entries.clone()).await.unwrap();
        log.save_committed(Some(id(12))).await.unwrap();
        log.save_vote(&Vote::new_committed(2, 3)).await.unwrap();
        drop((log, machine));

        let migrated = migrate_with_snapshot(
            Migration::new(&old, &new, 1),
            async |path| Ok(Source::of_node(open(path, false)?, 1)),
            async |path, is_new| open(path, is_new),
            async |source, target| Ok(source == target),
        );
        assert_eq!(migrated.await.unwrap(), MIGRATED);
        let (mut log, machine) = open(&new, false).unwrap();
        assert_eq!(log.try_get_log_entries(..).await.unwrap(), entries);
        assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new_committed(2, 3)));
        assert_eq!(log.read_committed().await.unwrap(), Some(id(12)));
        assert_eq!(machine.0.0.load().unwrap().unwrap().1, b"state");
    }
}
