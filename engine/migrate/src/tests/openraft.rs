//! Whole migrations between seawall stores, through the traits of both openraft versions.

use std::path::Path;

use seawall::CreateOptions;
use seawall_openraft::Node;

use super::assert_fails;
use crate::{BoxError, Migration, Outcome, Source, Summary};

const MIGRATED: Outcome = Outcome::Migrated(Summary { entries: 10, has_snapshot: true });

fn node(path: &Path, is_new: bool) -> Result<Node, BoxError> {
    if is_new {
        Node::create(path, &CreateOptions { segment_bytes: 256 << 10, ..CreateOptions::new(1, 1) })?;
    }
    Ok(Node::open(path, 1, 1, seawall::Options::default())?.0)
}

mod v0_10 {
    use std::io;

    use openraft_0_10::storage::{EntryResponder, RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
    use openraft_0_10::type_config::alias::{
        EntryOf, LeaderIdOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf,
    };
    use openraft_0_10::{EntryPayload, RaftLogReader, RaftSnapshotBuilder, Vote};
    use seawall_openraft::Parcel;
    use seawall_openraft::v0_10::{Log, Snapshots};

    use super::*;
    use crate::openraft_0_10::{migrate, migrate_with_snapshot};

    openraft_0_10::declare_raft_types!(Types: D = String, R = ());

    /// A state machine that only has a snapshot.
    #[derive(Clone)]
    struct Machine(Snapshots<Types>);

    type Snapshot = SnapshotOf<Types, Vec<u8>>;

    impl RaftSnapshotBuilder<Types> for Machine {
        type SnapshotData = Vec<u8>;

        async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
            unreachable!("a migration builds no snapshot")
        }
    }

    impl RaftStateMachine<Types> for Machine {
        type SnapshotData = Vec<u8>;
        type SnapshotBuilder = Self;

        async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
            Ok(self.0.load()?.map(|(meta, _)| (meta.last_log_id, meta.last_membership)).unwrap_or_default())
        }

        async fn apply<S>(&mut self, _: S) -> io::Result<()>
        where
            S: futures_util::Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
        {
            unreachable!("a migration applies no entry")
        }

        async fn get_snapshot_builder(&mut self) -> Self {
            self.clone()
        }

        async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, data: Vec<u8>) -> io::Result<()> {
            self.0.save(meta, &data).map(drop)
        }

        async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
            Ok(self.0.load()?.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
        }
    }

    fn open(path: &Path, is_new: bool) -> Result<(Log<Types>, Machine), BoxError> {
        let node = node(path, is_new)?;
        Ok((Log::open(&node, 1)?, Machine(Snapshots::open(&node, 1)?)))
    }

    fn id(index: u64) -> LogIdOf<Types> {
        LogIdOf::<Types>::new(LeaderIdOf::<Types> { term: 2, node_id: 1 }, index)
    }

    fn entries() -> Vec<EntryOf<Types>> {
        let entry =
            |index| EntryOf::<Types> { log_id: id(index), payload: EntryPayload::Normal(format!("{index}")) };
        (5..15).map(entry).collect()
    }

    async fn fill(path: &Path) {
        let (mut log, machine) = open(path, true).unwrap();
        let meta = SnapshotMetaOf::<Types> { last_log_id: Some(id(6)), ..Default::default() };
        machine.0.save(&meta, b"state").unwrap();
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
        let dir = tempfile::tempdir().unwrap();
        let (old, new) = (dir.path().join("old"), dir.path().join("new"));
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
        assert_eq!(machine.0.load().unwrap().unwrap().1, b"state");
    }

    /// A state machine whose snapshot stays on disk.
    #[derive(Clone)]
    struct OnDisk(Snapshots<Types>);

    type Stored = SnapshotOf<Types, Parcel>;

    impl RaftSnapshotBuilder<Types> for OnDisk {
        type SnapshotData = Parcel;

        async fn build_snapshot(&mut self) -> io::Result<Stored> {
            unreachable!("a migration builds no snapshot")
        }
    }

    impl RaftStateMachine<Types> for OnDisk {
        type SnapshotData = Parcel;
        type SnapshotBuilder = Self;

        async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
            Ok(self
                .0
                .transfer()
                .current()?
                .map(|(meta, _)| (meta.last_log_id, meta.last_membership))
                .unwrap_or_default())
        }

        async fn apply<S>(&mut self, _: S) -> io::Result<()>
        where
            S: futures_util::Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
        {
            unreachable!("a migration applies no entry")
        }

        async fn get_snapshot_builder(&mut self) -> Self {
            self.clone()
        }

        async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, data: Parcel) -> io::Result<()> {
            self.0.transfer().install(data).await
        }

        async fn get_current_snapshot(&mut self) -> io::Result<Option<Stored>> {
            Ok(self.0.transfer().current()?.map(|(meta, snapshot)| Stored { meta, snapshot }))
        }
    }

    #[tokio::test]
    async fn a_snapshot_moves_as_a_parcel() {
        let dir = tempfile::tempdir().unwrap();
        let (old, new) = (dir.path().join("old"), dir.path().join("new"));
        fill(&old).await;
        let on_disk = |path: &Path, is_new| open(path, is_new).map(|(log, machine)| (log, OnDisk(machine.0)));
        let migrated = migrate_with_snapshot(
            Migration::new(&old, &new, 1),
            async |path| Ok(Source::of_node(on_disk(path, false)?, 1)),
            async |path, is_new| on_disk(path, is_new),
            async |source, target| Ok(source == target),
        );
        assert_eq!(migrated.await.unwrap(), MIGRATED);
        let Machine(snapshots) = open(&new, false).unwrap().1;
        let (meta, data) = snapshots.load().unwrap().unwrap();
        assert_eq!(data, b"state");

        let parcel = || snapshots.transfer().current().unwrap().unwrap().1;
        let before = parcel();
        snapshots.save(&SnapshotMetaOf::<Types> { last_log_id: Some(id(7)), ..meta }, b"other").unwrap();
        assert!(before != parcel());
    }

    #[tokio::test]
    async fn a_wrong_group_id_does_not_retire_the_store() {
        let dir = tempfile::tempdir().unwrap();
        let (old, new) = (dir.path().join("old"), dir.path().join("new"));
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

    use openraft_0_9::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
    use openraft_0_9::{
        BasicNode, CommittedLeaderId, Entry, EntryPayload, LogId, RaftLogReader, RaftSnapshotBuilder,
        Snapshot, SnapshotMeta, StorageError, StoredMembership, Vote,
    };
    use seawall_openraft::v0_9::{Log, Snapshots};

    use super::*;
    use crate::openraft_0_9::migrate_with_snapshot;

    openraft_0_9::declare_raft_types!(Types: D = String, R = (), SnapshotData = Cursor<Vec<u8>>);

    /// A state machine that only has a snapshot.
    #[derive(Clone)]
    struct Machine(Snapshots<Types>);

    type Stored<T> = Result<T, StorageError<u64>>;
    type Data = Box<Cursor<Vec<u8>>>;

    impl RaftSnapshotBuilder<Types> for Machine {
        async fn build_snapshot(&mut self) -> Stored<Snapshot<Types>> {
            unreachable!("a migration builds no snapshot")
        }
    }

    impl RaftStateMachine<Types> for Machine {
        type SnapshotBuilder = Self;

        async fn applied_state(&mut self) -> Stored<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>)> {
            Ok(self.0.load()?.map(|(meta, _)| (meta.last_log_id, meta.last_membership)).unwrap_or_default())
        }

        async fn apply<I: IntoIterator<Item = Entry<Types>> + Send>(&mut self, _: I) -> Stored<Vec<()>> {
            unreachable!("a migration applies no entry")
        }

        async fn get_snapshot_builder(&mut self) -> Self {
            self.clone()
        }

        async fn begin_receiving_snapshot(&mut self) -> Stored<Data> {
            Ok(Data::default())
        }

        async fn install_snapshot(&mut self, meta: &SnapshotMeta<u64, BasicNode>, data: Data) -> Stored<()> {
            self.0.save(meta, data.get_ref()).map(drop)
        }

        async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<Types>>> {
            Ok(self.0.load()?.map(|(meta, data)| Snapshot { meta, snapshot: Cursor::new(data).into() }))
        }
    }

    fn open(path: &Path, is_new: bool) -> Result<(Log<Types>, Machine), BoxError> {
        let node = node(path, is_new)?;
        Ok((Log::open(&node, 1)?, Machine(Snapshots::open(&node, 1)?)))
    }

    #[tokio::test]
    async fn a_follower_moves_with_its_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let (old, new) = (dir.path().join("old"), dir.path().join("new"));
        let id = |index| LogId::new(CommittedLeaderId::new(2, 3), index);
        let entry =
            |index| Entry::<Types> { log_id: id(index), payload: EntryPayload::Normal(format!("{index}")) };
        let entries: Vec<_> = (5..15).map(entry).collect();
        let (mut log, machine) = open(&old, true).unwrap();
        machine.0.save(&SnapshotMeta { last_log_id: Some(id(6)), ..Default::default() }, b"state").unwrap();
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
        assert_eq!(machine.0.load().unwrap().unwrap().1, b"state");
    }
}
