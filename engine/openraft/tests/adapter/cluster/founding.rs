//! Founding a new cluster from the stores of an old one.

use std::collections::BTreeSet;

use anyhow::Result;
use seawall::backup::{Backup, Purpose};
use seawall::replica::Fault;
use seawall::vfs::Vfs;
use seawall::vfs::mem::MemVfs;
use seawall::{Engine, Error, Founding, GroupId, Index, Options, Salvage, SalvageReport, Store};

use crate::cluster::disk::{Damage, Disk, crash_image};
use crate::cluster::group::{GROUP, Source};
use crate::cluster::scenario;
use crate::cluster::scenarios::{each_with, scenarios};
use crate::cluster::settings::{Encoding, Ids, Settings, Storage};
use crate::cluster::world::World;

const NEW_CLUSTER: u64 = 2;

#[derive(Clone, Copy, Debug)]
enum Remains {
    Store,
    Checkpoint,
    Backup,
    Salvaged,
}

impl World {
    /// Leaves each node with a snapshot, a purged log, and a committed entry after that.
    async fn fill(&self) -> Result<()> {
        self.compact(&self.ids()).await;
        self.settle().await?;
        self.settle().await?;
        let is_stored =
            |world: &Self| world.processes().iter().all(|it| it.stored().commit == it.stored().last.index);
        self.until("the commit index", is_stored).await
    }

    fn founding(&self, id: u64) -> seawall::Result<Founding<MemVfs>> {
        Founding::of_vfs(self.disks[&id].vfs.copy(), NEW_CLUSTER)
    }

    fn found_from_store(&self, id: u64) -> seawall::Result<(Disk, SalvageReport)> {
        self.found(Source::Disk(&self.founding(id)?), id, MemVfs::new())
    }

    /// Requires that the new cluster has all acknowledged commands, also without its founder, and that the founder can return.
    async fn check_founded(&mut self, id: u64, founder: Disk) -> Result<()> {
        self.start_founded(id, founder)?;
        self.settle().await?;
        self.kill(&[id]);
        self.settle().await?;
        self.start(id)?;
        self.settle().await.map(drop)
    }
}

#[test]
fn a_cluster_is_founded_from_a_store_a_checkpoint_a_backup_or_a_salvaged_store() {
    for settings in each_with(&[Storage::Stored]) {
        let settings = Settings { ids: Ids::Uuids, encoding: Encoding::Cipher, ..settings };
        for remains in [Remains::Store, Remains::Checkpoint, Remains::Backup, Remains::Salvaged] {
            scenario(settings, 3, async |world| {
                world.history.step(format!("{remains:?}"));
                world.fill().await?;
                world.kill(&world.ids());
                let (store, mut source) = (world.disks[&2].vfs.copy(), MemVfs::new());
                let backup = Backup::of_vfs(store.copy())?;
                match remains {
                    Remains::Store | Remains::Backup => source = store,
                    Remains::Checkpoint => _ = backup.write_in(&source, Purpose::Checkpoint, &|_, _| ())?,
                    Remains::Salvaged => _ = Salvage::of_vfs(store)?.write_in(&source, &|_, _| ())?,
                }
                let founding = Founding::of_vfs(source, NEW_CLUSTER)?;
                let source = match remains {
                    Remains::Backup => Source::Backup(&backup, NEW_CLUSTER),
                    _ => Source::Disk(&founding),
                };
                let (founder, report) = world.found(source, 2, MemVfs::new())?;
                assert!(!report.has_loss(), "{report:?}");
                world.check_founded(2, founder).await
            });
        }
    }
}

#[test]
fn a_corrupt_entry_that_the_snapshot_covers_costs_a_founding_nothing() {
    scenarios(&[Storage::Stored], 3, async |world| {
        let index = world.commit_findable().await?;
        world.settle().await?;
        world.process(1).snapshot().await.unwrap();
        world.settle().await?;
        world.kill_and_corrupt(1, index)?;
        world.kill(&[2, 3]);
        let (founder, report) = world.found_from_store(1)?;
        assert!(!report.has_loss(), "{report:?}");
        world.check_founded(1, founder).await
    });
}

#[test]
fn one_survivor_supplies_the_snapshot_and_another_the_end_of_the_log() {
    for settings in each_with(&[Storage::Stored]) {
        scenario(Settings { ids: Ids::Uuids, encoding: Encoding::Cipher, ..settings }, 3, async |world| {
            world.fill().await?;
            world.kill(&[1]);
            world.settle().await?;
            world.kill(&[2, 3]);
            let places = world.disks[&2].middles(".chunk");
            world.disk(2).damage(&places, Damage::Bit);
            let founding = world.founding(1)?.and(world.founding(2)?);
            let (founder, _) = world.found(Source::Disk(&founding), 1, MemVfs::new())?;
            world.check_founded(1, founder).await
        });
    }
}

#[test]
fn a_purged_log_whose_snapshot_is_lost_founds_nothing() {
    for extension in [".chunk", ".manifest"] {
        scenarios(&[Storage::Stored], 1, async |world| {
            world.fill().await?;
            world.kill(&[1]);
            let places = world.disks[&1].middles(extension);
            world.disk(1).damage(&places, Damage::Bit);
            assert!(world.founding(1)?.dry_run()?.has_loss());
            let refused = world.found_from_store(1).err();
            assert!(matches!(refused, Some(Error::LossNotAccepted { .. })), "{refused:?}");
            let (founding, target) = (world.founding(1)?.accept_loss(), MemVfs::new());
            let refused = world.found(Source::Disk(&founding), 1, target.clone()).map(|(_, report)| report);
            assert!(matches!(refused, Err(Error::InvalidOption { option: "source", .. })), "{refused:?}");
            assert!(Engine::open_in(target, Options::default()).is_err());
            Ok(())
        });
    }
}

#[test]
fn a_purged_log_whose_own_snapshot_is_lost_founds_nothing() {
    scenarios(&[Storage::Own], 1, async |world| {
        world.fill().await?;
        world.kill(&[1]);
        *world.disk(1) = Disk::holding(world.disks[&1].vfs.copy());
        let refused = world.found_from_store(1).map(|(_, report)| report);
        assert!(matches!(refused, Err(Error::InvalidOption { option: "source", .. })), "{refused:?}");
        Ok(())
    });
}

#[test]
fn an_own_snapshot_that_was_staged_for_a_peer_does_not_limit_a_founding() {
    scenarios(&[Storage::Own], 3, async |world| {
        world.fill().await?;
        let leader = world.commit(0).await?.0.id;
        let replacement = world.lose_store(world.others(leader)[0])?;
        world.supervise(&replacement);
        world.settle().await?;
        assert!(world.routes().chunk_requests > 0);
        world.fill().await?;
        world.kill(&world.ids());
        let (founder, _) = world.found_from_store(leader)?;
        world.check_founded(leader, founder).await
    });
}

#[test]
fn a_log_that_is_whole_makes_up_for_a_lost_snapshot() {
    scenarios(&[Storage::Stored], 3, async |world| {
        world.process(1).snapshot().await.unwrap();
        world.settle().await?;
        world.kill(&world.ids());
        let places = world.disks[&1].middles(".chunk");
        world.disk(1).damage(&places, Damage::Bit);
        let (founder, _) = world.found(Source::Disk(&world.founding(1)?.accept_loss()), 1, MemVfs::new())?;
        world.check_founded(1, founder).await
    });
}

#[test]
fn a_node_of_a_second_founding_or_of_the_old_cluster_is_refused() {
    for settings in each_with(&[Storage::Stored]) {
        scenario(Settings { checks_peers: true, ..settings }, 3, async |world| {
            world.fill().await?;
            world.kill(&world.ids());
            let (first, second) = (world.found_from_store(1)?.0, world.found_from_store(2)?.0);
            let old = world.disks[&2].copy();
            world.start_founded(1, first)?;
            let later = world.settle().await?;
            world.kill(&[2]);
            let member = world.disks.insert(2, second).unwrap();
            let (process, fault) = world.start_until_fault(2).await?;
            assert_eq!((fault, process.starts()), (Fault::OtherHistory, 0));
            world.kill(&[2]);

            world.disks.insert(2, old);
            let refused = world.start(2).err().map(anyhow::Error::downcast);
            assert!(matches!(refused, Some(Ok(Error::WrongIdentity { .. }))), "{refused:?}");
            // With the old cluster id, its store opens.
            world.cluster = 1;
            let (process, term) = (world.start(2)?, world.process(1).stored().vote.unwrap().key.term);
            world.cluster = NEW_CLUSTER;
            let campaigns = |_: &World| process.group.view().is_some_and(|view| view.term > term.0 + 2);
            world.until("the old node to campaign", campaigns).await?;
            world.settle().await?;
            assert!(!process.has_applied(later));
            assert_eq!(world.process(1).stored().vote.unwrap().key.term, term);

            world.kill(&[2]);
            world.disks.insert(2, member);
            world.may_end.clear();
            world.start(2)?;
            world.settle().await.map(drop)
        });
    }
}

#[test]
fn two_foundings_that_start_together_never_mix() {
    for settings in each_with(&[Storage::Stored]) {
        scenario(Settings { checks_peers: true, ..settings }, 3, async |world| {
            world.fill().await?;
            // Only the second founder has this command.
            world.kill(&[1]);
            let extra = world.settle().await?;
            world.kill(&[2, 3]);
            let founders = [(1, world.found_from_store(1)?.0), (2, world.found_from_store(2)?.0)];
            world.history.allow_divergence();
            (world.cluster, world.may_end) = (NEW_CLUSTER, BTreeSet::from([1, 2]));
            world.disks.extend(founders);
            let founders = [world.start(1)?, world.start(2)?];
            world.add(3)?;
            let has_stopped = |nth: usize| founders[nth].fault() == Some(&Fault::OtherHistory);
            world.until("one founder to stop", |_| has_stopped(0) || has_stopped(1)).await?;
            let (loser, winner) = if has_stopped(0) { (0, 1) } else { (1, 0) };
            world.may_end.remove(&founders[winner].id);
            let last = world.settle().await?;
            assert_eq!(world.process(3).applied(), founders[winner].applied());
            assert_eq!(
                (world.process(3).has_applied(extra), founders[loser].has_applied(last)),
                (winner == 1, false)
            );
            Ok(())
        });
    }
}

/// Everything about a founded store that a crash must not change, or `None` if it is refused as incomplete.
fn contents(vfs: &MemVfs) -> Result<Option<String>> {
    let options = Options { driver: seawall::Driver::Caller, ..Options::default() };
    let (engine, group) = match Engine::open_in(vfs.clone(), options) {
        Err(Error::NotAStore { .. } | Error::CreationIncomplete) => return Ok(None),
        opened => (opened?.0, GroupId(GROUP)),
    };
    let events = Store::evidence_in(vfs)?.events;
    assert!(events.iter().any(|it| it.event.text.starts_with("founded cluster 2")), "{events:?}");
    let status = engine.group(group)?;
    let entries = engine.read_present(group, Index(0)..Index(u64::MAX), u64::MAX)?;
    let snapshot = std::io::read_to_string(engine.snapshot_reader(GroupId(GROUP | 1 << 63))?)?;
    let records = engine.records(group, "")?;
    Ok(Some(format!("{:?}", (status.vote, status.commit, entries, snapshot, records, engine.lost()))))
}

#[test]
fn a_power_loss_leaves_a_founding_refused_or_complete() {
    scenarios(&[Storage::Stored], 1, async |world| {
        world.fill().await?;
        world.kill(&[1]);
        let target = MemVfs::new();
        target.record();
        let context = world.context(1);
        (world.settings.build().found)(Source::Disk(&world.founding(1)?), &target, &context, &[1, 2, 3])?;
        let (trace, complete) = (target.take_trace(), contents(&target.copy())?);
        assert!(complete.is_some());
        for count in 0..=trace.steps.len() {
            let choices: [&mut dyn FnMut() -> bool; 3] =
                [&mut || false, &mut || true, &mut || world.history.one_in(2)];
            for loses in choices {
                let found = contents(&MemVfs::from_image(crash_image(&trace, count, loses)))?;
                let may_be_refused = count < trace.steps.len();
                assert!(found == complete || (found.is_none() && may_be_refused), "step {count}: {found:?}");
            }
        }
        Ok(())
    });
}

#[test]
fn a_founder_must_be_one_of_the_members() {
    scenarios(&[Storage::Stored], 1, async |world| {
        world.kill(&[1]);
        let (founding, target) = (world.founding(1)?, MemVfs::new());
        let refused =
            (world.settings.build().found)(Source::Disk(&founding), &target, &world.context(1), &[2, 3]);
        assert!(matches!(refused, Err(Error::InvalidOption { option: "id", .. })), "{refused:?}");
        assert!(Vfs::list(&target, "")?.is_empty());
        Ok(())
    });
}
