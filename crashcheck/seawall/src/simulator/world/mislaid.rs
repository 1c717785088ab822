//! Segments of an intact store are mislaid for one start. Once they are back, nothing may be lost.

use seawall::{Lost, Salvage};
use seawall_format::segment::{file_name, parse_name};
use seawall_format::types::SegmentId;

use super::{Flow, World, completed};
use crate::oracle::{Check, Damage, DamagedFile, Finding, properties};
use crate::simulator::hook::lose_power;
use crate::simulator::step::Comeback;

impl World {
    pub(super) fn mislay(&mut self, mask: u8, comeback: Comeback, is_disk_full: bool) -> Flow {
        // Only a running store is known to have no unfinished segment after its newest.
        if self.dirs.len() == 2 || self.is_damaged() || self.calls_fail() || self.engine.is_none() {
            return Ok(());
        }
        self.coverage.fault("MislaidSegments");
        let what = || "suppose that the power fails, and then:".into();
        Ok(self.suppose(lose_power(&self.machine.disk, 0), what, |world| {
            world.start_without(mask, comeback, is_disk_full)?;
            // A store that has forgotten the open of a segment cannot tell it from one of another past, and only keeps it.
            if world.has_small_capacities { Ok(()) } else { world.check_nothing_is_lost() }
        })?)
    }

    fn start_without(&mut self, mask: u8, comeback: Comeback, is_disk_full: bool) -> Flow {
        let dir = self.dirs[0].clone();
        let files = self.machine.read(&dir).files;
        let ids: Vec<_> = files.keys().rev().filter_map(|name| parse_name(name)).collect();
        let chosen = ids[1..].iter().zip(0..u8::BITS).filter(|(_, bit)| mask >> bit & 1 == 1);
        let names: Vec<_> = chosen.map(|(id, _)| file_name(*id)).collect();
        for (name, number) in names.iter().zip(ids[0].0 + 50..) {
            note!(self, "{dir}/{name} is mislaid");
            self.machine.put_file(&dir, name, None);
            self.ledger.store.add_damaged(DamagedFile {
                name: name.clone(),
                before: files.get(name).cloned(),
                after: None,
            });
            if comeback == Comeback::Misnamed {
                self.machine.put_file(&dir, &file_name(SegmentId(number)), files.get(name));
            }
        }
        self.ledger.store.damage = Damage::More;
        if comeback == Comeback::Misnamed {
            self.check_salvage_finds_all(&dir)?;
        }
        self.machine.set_free_space(is_disk_full.then_some(0));
        completed(self.open())?;
        self.fix_disks();
        match comeback {
            Comeback::Misnamed if self.engine.is_some() => return Ok(()),
            Comeback::Misnamed => return self.open(),
            Comeback::Stopped => self.kill(),
            Comeback::Running => {}
        }
        note!(self, "the segments are moved back");
        names.iter().for_each(|name| self.machine.put_file(&dir, name, files.get(name)));
        if self.engine.is_some() {
            self.scrub()?;
            self.kill();
        }
        self.open()
    }

    fn check_salvage_finds_all(&self, dir: &str) -> Result<(), Finding> {
        let report = Salvage::of_vfs(self.machine.volume(dir))
            .and_then(|it| it.new_cluster(self.cluster + 1).dry_run(&|_, _| ()));
        let is_whole = report.as_ref().is_ok_and(|it| it.groups.iter().all(|group| group.lost.is_none()));
        Check::NeedlessLoss
            .ensure(is_whole, || format!("every segment is there, but a salvage gives {report:?}"))
    }

    fn check_nothing_is_lost(&mut self) -> Flow {
        let engine = self.engine();
        let unread = properties::contents(&self.ledger, &*engine)?.into_iter().map(|(lost, _)| lost);
        let lost: Vec<Lost> = engine.lost().into_iter().chain(unread).collect();
        Ok(Check::NeedlessLoss
            .ensure(lost.is_empty(), || format!("every segment is there, but the store lacks {}", lost[0]))?)
    }
}
