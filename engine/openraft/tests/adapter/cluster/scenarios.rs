//! Scripted faults, each for one thing that the supervisor or the calls beneath it must do.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use seawall::Lost;
use seawall::backup::Purpose;
use seawall::replica::Fault;
use seawall::vfs::mem::MemVfs;
use seawall_openraft::Intent;
use tokio::time::sleep;

use crate::cluster::disk::{Damage, Disk};
use crate::cluster::group::{RaftCall, StoreCall};
use crate::cluster::node::Process;
use crate::cluster::settings::{Settings, Storage, VERSIONS, Version};
use crate::cluster::world::World;
use crate::cluster::{PANICKED, scenario};

/// Both versions with each of these kinds of snapshots.
pub(crate) fn each_with(storages: &[Storage]) -> Vec<Settings> {
    let with =
        |version| storages.iter().map(move |&storage| Settings { storage, ..Settings::plain(version) });
    VERSIONS.into_iter().flat_map(with).collect()
}

/// Runs a script on a new cluster for both versions with each of these kinds of snapshots.
pub(crate) fn scenarios(storages: &[Storage], size: u64, script: impl AsyncFn(&mut World) -> Result<()>) {
    each_with(storages).into_iter().for_each(|settings| scenario(settings, size, &script));
}

impl World {
    /// Kills a node, and flips a bit in its entry with this index of the engine.
    pub(crate) fn kill_and_corrupt(&mut self, id: u64, index: u64) -> Result<()> {
        let places = self.places_of(id, index)?;
        ensure!(!places.is_empty(), "entry {index} is not on the disk");
        self.kill(&[id]);
        self.disk(id).damage(&places, Damage::Bit);
        self.may_restart.insert(id);
        Ok(())
    }

    /// Starts a node whose supervisor must end with a fault.
    pub(crate) async fn start_until_fault(&mut self, id: u64) -> Result<(Arc<Process>, Fault)> {
        self.may_end.insert(id);
        let process = self.start(id)?;
        self.until("a fault", |_| process.end.get().is_some()).await?;
        let fault = process.fault().unwrap_or_else(|| panic!("not a fault: {:?}", process.end)).clone();
        Ok((process, fault))
    }

    /// The leader and the two followers.
    async fn roles(&self) -> Result<[u64; 3]> {
        let leader = self.commit(0).await?.0.id;
        Ok([leader, self.others(leader)[0], self.others(leader)[1]])
    }

    fn backup(&self, id: u64) -> Result<Disk> {
        let copy = MemVfs::new();
        self.process(id).store.engine().backup()?.write_in(&copy, Purpose::Original, &|_, _| ())?;
        Ok(Disk::holding(copy))
    }
}

#[test]
fn a_single_node_drops_corrupt_entries_that_its_snapshot_covers() {
    scenarios(&[Storage::Stored, Storage::Own], 1, async |world| {
        let index = world.commit_findable().await?;
        world.process(1).snapshot().await.unwrap();
        world.settle().await?;
        world.kill_and_corrupt(1, index)?;
        let process = world.start(1)?;
        world.settle().await?;
        assert_eq!((process.group.status().repairs, process.stored().purged.index.0), (1, index));
        Ok(())
    });
}

#[test]
fn a_single_node_stops_at_a_corrupt_entry_that_no_snapshot_covers() {
    scenarios(&[Storage::Stored], 1, async |world| {
        world.process(1).snapshot().await.unwrap();
        let index = world.commit_findable().await?;
        world.settle().await?;
        world.kill_and_corrupt(1, index)?;
        let (process, fault) = world.start_until_fault(1).await?;
        let Fault::Unrepairable { lost } = fault else { panic!("{fault}") };
        assert!(
            matches!(lost[..], [Lost::Entries { from, to, .. }] if [from.0, to.0] == [index; 2]),
            "{lost:?}"
        );
        assert_eq!(process.starts(), 0);
        Ok(())
    });
}

#[test]
fn a_node_whose_snapshot_does_not_fit_keeps_serving_and_takes_it_later() {
    for settings in each_with(&[Storage::Stored]) {
        let settings = Settings { padding_bytes: 2 << 20, snapshot_entries: Some(10), ..settings };
        scenario(settings, 1, async |world| {
            world.disk(1).limit(Some(1 << 20));
            world.may_restart.insert(1);
            for _ in 0..30 {
                world.settle().await?;
                sleep(Duration::from_millis(200)).await;
            }
            let process = world.process(1);
            assert_eq!((process.starts(), process.store.is_low_on_space()), (2, false));
            world.disk(1).limit(None);
            world.until("a snapshot", |_| process.group.view().is_some_and(|view| view.snapshot > 0)).await
        });
    }
}

/// Without the hook, the error must name it. With it, the node must have the snapshot and then follow the cluster.
async fn check_fetch(world: &World, process: &Arc<Process>, call: StoreCall) -> Result<()> {
    let fetched = process.group.store(call).await;
    if world.settings.storage == Storage::OwnWithoutHook {
        let error = fetched.unwrap_err().to_string();
        assert!(error.contains("with_own_snapshots"), "{error}");
        return Ok(());
    }
    fetched?;
    assert!(process.context.own.load().is_some() && process.group.lost().is_empty());
    world.supervise(process);
    world.settle().await?;
    assert_eq!((process.group.status().repairs, process.group.status().catch_ups), (0, 0));
    Ok(())
}

#[test]
fn a_plain_rejoin_fetches_the_applications_own_snapshot() {
    scenarios(&[Storage::Own, Storage::OwnWithoutHook], 3, async |world| {
        let [leader, victim, _] = world.roles().await?;
        world.compact(&[leader]).await;
        world.routes().plain.insert(leader);
        let process = world.lose_store(victim)?;
        check_fetch(world, &process, StoreCall::Rejoin(world.link(victim, leader))).await
    });
}

#[test]
fn a_plain_repair_fetches_the_applications_own_snapshot() {
    scenarios(&[Storage::Own, Storage::OwnWithoutHook], 3, async |world| {
        let [leader, victim, _] = world.roles().await?;
        let index = world.commit_findable().await?;
        world.settle().await?;
        world.compact(&[leader]).await;
        world.routes().plain.insert(leader);
        world.kill_and_corrupt(victim, index)?;
        let process = world.open(victim, Intent::Restart)?;
        assert!(process.group.store(StoreCall::ReadLog).await.is_err());
        check_fetch(world, &process, StoreCall::RepairFrom(world.link(victim, leader))).await
    });
}

#[test]
fn a_peer_without_a_supervisor_supplies_entries_or_its_snapshot() {
    for is_purged in [false, true] {
        scenario(Settings::plain(Version::V0_10), 3, async |world| {
            let index = world.commit_findable().await?;
            world.settle().await?;
            world.compact(if is_purged { &[2] } else { &[] }).await;
            world.kill_and_corrupt(1, index)?;
            world.kill(&[2, 3]);
            world.routes().plain.insert(2);
            let (peer, process) = (world.open(2, Intent::Restart)?, world.start(1)?);
            world.until("the repair", |_| process.group.status().repairs == 1).await?;
            assert_eq!(process.stored().purged.index.0 >= index, is_purged);
            world.supervise(&peer);
            world.settle().await.map(drop)
        });
    }
}

#[test]
fn a_transfer_that_outlasts_several_snapshots_is_not_repeated() {
    const STATE_BYTES: usize = 100 << 10;
    for settings in each_with(&[Storage::Stored, Storage::Own]) {
        scenario(Settings { padding_bytes: STATE_BYTES, kept_entries: 0, ..settings }, 3, async |world| {
            let [leader, victim, _] = world.roles().await?;
            world.compact(&world.ids()).await;
            let installs = world.history.installs();
            let (leader, process) = (world.process(leader), world.lose_store(victim)?);
            world.routes().holds_chunks = true;
            world.supervise(&process);
            world.until("the transfer", |world| world.routes().chunk_requests > 0).await?;
            for _ in 0..3 {
                world.commit(100).await?;
                leader.snapshot().await.unwrap();
                // A new snapshot starts a round, after which the supervisor would purge.
                sleep(Duration::from_millis(400)).await;
            }
            world.routes().holds_chunks = false;
            world.settle().await?;
            let received = world.routes().chunk_bytes;
            assert!((STATE_BYTES..STATE_BYTES * 3 / 2).contains(&received), "{received} bytes");
            assert_eq!(world.history.installs(), installs, "Raft sent another one");
            let is_purged = |_: &World| leader.group.view().is_some_and(|view| view.purged == view.snapshot);
            world.until("the purge that was held back", is_purged).await
        });
    }
}

#[test]
fn the_log_is_not_purged_before_the_application_has_stored_the_leaders_snapshot() {
    scenarios(&[Storage::Own, Storage::OwnWithoutHook], 3, async |world| {
        let [leader, victim, _] = world.roles().await?;
        world.routes().partitioned = Some(victim);
        let (_, last) = world.commit(0).await?;
        world.compact(&world.others(victim)).await;
        world.until("the purge", |world| world.process(leader).stored().purged.index.0 > 0).await?;
        world.routes().partitioned = None;
        let process = world.process(victim);
        let mut was_early = false;
        let watch = async {
            while !process.has_applied(last) {
                was_early |= process.stored().purged.index.0 > process.context.own.covered();
                sleep(Duration::from_millis(1)).await;
            }
            Ok(())
        };
        tokio::try_join!(world.settle(), watch)?;
        assert!(world.history.installs() > 0);
        // openraft 0.9 purges first, and only the hook lets the adapter wait.
        assert_eq!(
            was_early,
            (world.settings.version, world.settings.storage) == (Version::V0_9, Storage::OwnWithoutHook)
        );
        Ok(())
    });
}

#[test]
fn a_removed_member_stops_whether_it_was_running_or_returns() {
    for was_down in [false, true] {
        scenarios(&[Storage::Stored], 3, async |world| {
            let [leader, removed, other] = world.roles().await?;
            let process = world.process(removed);
            world.may_end.insert(removed);
            world.kill(&[removed][..usize::from(was_down)]);
            world.process(leader).group.raft(RaftCall::ChangeVoters(vec![leader, other], false)).await?;
            if !was_down {
                world.until("the removed member to stop", |_| process.end.get().is_some()).await?;
                assert_eq!((process.fault(), process.is_running()), (Some(&Fault::Removed), false));
                world.kill(&[removed]);
            }
            assert_eq!(world.start_until_fault(removed).await?.1, Fault::Removed);
            world.settle().await.map(drop)
        });
    }
}

#[test]
fn a_removal_is_refused_if_it_leaves_no_running_majority() {
    scenarios(&[Storage::Stored], 3, async |world| {
        let [leader, healthy, dead] = world.roles().await?;
        let process = world.process(leader);
        let check = async |id| process.group.store(StoreCall::CheckRemoval(id)).await.map_err(|e| e.kind());
        assert_eq!(check(healthy).await, Ok(()));
        world.kill(&[dead]);
        let refused = Err(ErrorKind::InvalidInput);
        assert_eq!(
            [check(leader).await, check(healthy).await, check(dead).await],
            [refused, refused, Ok(())]
        );
        Ok(())
    });
}

/// Kills the cluster, and restores all nodes with their votes. The backup of `newest` has five more commands than the others.
async fn restore_from_backups(world: &mut World, newest: u64) -> Result<()> {
    let mut backups = BTreeMap::new();
    for id in world.others(newest) {
        backups.insert(id, world.backup(id)?);
    }
    for _ in 0..5 {
        world.settle().await?;
    }
    backups.insert(newest, world.backup(newest)?);
    world.kill(&world.ids());
    world.disks = backups;
    world.history.allow_divergence();
    Ok(())
}

#[test]
fn a_node_that_is_restored_ahead_of_a_running_majority_stops_for_good() {
    for newest in 1..=3 {
        scenarios(&[Storage::Stored], 3, async |world| {
            restore_from_backups(world, newest).await?;
            world.others(newest).into_iter().try_for_each(|id| world.start(id).map(drop))?;
            for _ in 0..8 {
                world.settle().await?;
            }
            let (process, fault) = world.start_until_fault(newest).await?;
            assert_eq!((fault, process.starts()), (Fault::OtherHistory, 0));
            // The entries that showed the difference are gone at the next start.
            world.kill(&[newest]);
            world.compact(&world.others(newest)).await;
            let (process, fault) = world.start_until_fault(newest).await?;
            assert_eq!((fault, process.starts()), (Fault::OtherHistory, 0));
            world.settle().await.map(drop)
        });
    }
}

#[test]
fn nodes_that_are_restored_together_end_equal_or_the_odd_one_stops() {
    for newest in 1..=3 {
        scenarios(&[Storage::Stored], 3, async |world| {
            restore_from_backups(world, newest).await?;
            world.may_end.insert(newest);
            world.ids().into_iter().try_for_each(|id| world.start(id).map(drop))?;
            for _ in 0..8 {
                world.commit(0).await?;
            }
            let odd = world.process(newest);
            let are_equal = |world: &World| world.processes().iter().all(|it| it.applied() == odd.applied());
            world
                .until("equal states or a stop", |world| are_equal(world) || odd.end.get().is_some())
                .await?;
            let Some(end) = odd.end.get() else { return Ok(()) };
            // In a debug build, openraft's own assertion about committed entries may come before the supervisor's round.
            assert!(PANICKED.take() || odd.fault() == Some(&Fault::OtherHistory), "{end:?}");
            world.kill(&[newest]);
            assert_eq!(world.start_until_fault(newest).await?.1, Fault::OtherHistory);
            world.settle().await.map(drop)
        });
    }
}

#[test]
fn raft_can_be_awaited_until_the_supervisor_ends() {
    scenarios(&[Storage::Stored], 3, async |world| {
        let process = world.lose_store(3)?;
        world.supervise(&process);
        process.group.store(StoreCall::WaitForRaft).await?;
        assert!(process.is_running());
        process.group.raft(RaftCall::Shutdown).await?;
        process.group.store(StoreCall::WaitForRaft).await.unwrap_err();
        assert!(matches!(process.end.get(), Some(Ok(()))));
        Ok(())
    });
}

#[test]
fn a_raft_that_was_not_prepared_is_refused() {
    scenarios(&[Storage::Stored], 3, async |world| {
        let process = world.lose_store(3)?;
        world.supervise(&process);
        process.group.store(StoreCall::WaitForRaft).await?;
        let error = process.group.store(StoreCall::Watch).await.unwrap_err();
        assert!(error.to_string().contains("Supervisor::prepare") && !process.is_running(), "{error}");
        Ok(())
    });
}

#[test]
fn a_shutdown_saves_a_state_machine_that_is_the_last_copy() {
    scenarios(&[Storage::Stored, Storage::Own], 1, async |world| {
        let index = world.commit_findable().await?;
        world.settle().await?;
        let places = world.places_of(1, index)?;
        world.disk(1).damage(&places, Damage::Bit);
        let process = world.process(1);
        process.group.store(StoreCall::Shutdown).await?;
        assert!(matches!(process.end.get(), Some(Ok(()))), "{:?}", process.end);
        world.kill(&[1]);
        assert!(!world.start(1)?.group.lost().is_empty() || process.stored().purged.index.0 >= index);
        world.settle().await.map(drop)
    });
}

#[test]
fn a_shutdown_ends_a_wait_for_peers() {
    scenarios(&[Storage::Stored], 2, async |world| {
        let process = world.lose_store(2)?;
        world.supervise(&process);
        world.until("a wait", |_| process.group.status().waiting.is_some()).await?;
        process.group.store(StoreCall::Shutdown).await?;
        assert!(matches!(process.end.get(), Some(Ok(()))), "{:?}", process.end);
        Ok(())
    });
}

#[test]
fn a_shutdown_interrupts_a_transfer_and_the_next_start_finishes_it() {
    scenarios(&[Storage::Stored], 3, async |world| {
        let [_, victim, _] = world.roles().await?;
        world.compact(&world.ids()).await;
        let process = world.lose_store(victim)?;
        world.routes().holds_chunks = true;
        world.supervise(&process);
        world.until("the transfer", |world| world.routes().chunk_requests > 0).await?;
        // This is simulated time.
        tokio::time::timeout(Duration::from_millis(100), process.group.store(StoreCall::Shutdown)).await??;
        world.routes().holds_chunks = false;
        world.kill(&[victim]);
        world.start(victim)?;
        world.settle().await.map(drop)
    });
}
