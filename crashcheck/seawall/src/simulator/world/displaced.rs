//! Another program deletes or replaces a sealed segment that the running store has open.

use std::ops::Range;

use crashcheck_core::image::Content;
use seawall::{Entry, GroupId};
use seawall_format::segment::file_name;

use super::{Flow, World};
use crate::oracle::properties;
use crate::simulator::hook::lose_power;
use crate::simulator::step::Remedy;

/// An entry, and the name of the sealed segment in which it lives.
struct SealedEntry {
    group: GroupId,
    entry: Entry,
    file: String,
}

impl World {
    pub(super) fn displace(&mut self, nth: u8, open: u8, by: Option<u8>, then: Option<Remedy>) -> Flow {
        if self.dirs.len() == 2 || self.is_damaged() || self.calls_fail() {
            return Ok(());
        }
        self.coverage.fault("DisplacedSegment");
        let what = || "suppose that the power fails, and then:".into();
        Ok(self.suppose(lose_power(&self.machine.disk, 0), what, |world| {
            world.open()?;
            let Some(sealed) = world.sealed_entry(nth) else { return Ok(()) };
            // This puts a handle to the segment into the cache.
            let index = sealed.entry.id.index;
            world.attempt("the read", |engine| engine.read(sealed.group, index..index.next(), u64::MAX))?;
            let intact = world.census();
            world.replace_open_file(&sealed.file, open, by);
            // A remedy opens other files too, which may evict the handle.
            let before = if open == 0 && then.is_none() { intact } else { world.census() };
            world.stop_after(then, &sealed)?;
            let after = world.census_of(world.machine.disk.durable_image());
            Ok(properties::last_copies(&world.ledger, &before, &after)?)
        })?)
    }

    fn sealed_entry(&mut self, nth: u8) -> Option<SealedEntry> {
        let census = self.census();
        let groups = self.ledger.live().groups.iter();
        let entries = groups.flat_map(|(id, group)| group.entries.values().map(|entry| (*id, entry)));
        let sealed = entries.filter_map(|(group, entry)| {
            let file = file_name(census.sealed_home_of(group, entry)?);
            Some(SealedEntry { group, entry: entry.clone(), file })
        });
        sealed.cycle().nth(nth.into())
    }

    fn replace_open_file(&mut self, name: &str, open: u8, by: Option<u8>) {
        let dir = self.dirs[0].clone();
        let mut content = self.machine.read(&dir).files[name].clone();
        let units = written_units(&content, self.ledger.store.unit.into());
        self.machine.by_hand(|disk| {
            let file = disk.open(&format!("{dir}/{name}"))?;
            chosen(&units, open).try_for_each(|unit| file.write_at(&zeros(unit), unit.start).map(drop))?;
            file.sync_all()
        });
        chosen(&units, by.unwrap_or(0)).for_each(|unit| content.write(unit.start, &zeros(unit)));
        self.machine.put_file(&dir, name, by.map(|_| &content));
        note!(self, "{dir}/{name} is {}", if by.is_some() { "replaced" } else { "deleted" });
    }

    /// The remedy may fail or leave entries lost. Only what it destroys is judged.
    fn stop_after(&mut self, remedy: Option<Remedy>, sealed: &SealedEntry) -> Flow {
        let engine = self.engine.take().expect("the store was opened");
        if let Some(remedy) = remedy {
            let result = self.call(|| match remedy {
                Remedy::Scrub => engine.scrub(u64::MAX).map(drop),
                Remedy::Repair => engine.repair(sealed.group, &sealed.entry).map(drop),
            })?;
            note!(self, "{remedy:?} gives {result:?}");
        }
        self.call(|| drop(engine))
    }
}

/// The alignment units of a file that are not all zeros, from the last to the first.
fn written_units(content: &Content, unit: u64) -> Vec<Range<u64>> {
    let bytes = content.to_bytes();
    let units = bytes.chunks(unit as usize).zip((0..).step_by(unit as usize));
    let written = units.filter(|(bytes, _)| bytes.iter().any(|byte| *byte != 0));
    let mut ranges: Vec<_> = written.map(|(bytes, start)| start..start + bytes.len() as u64).collect();
    ranges.reverse();
    ranges
}

fn chosen(units: &[Range<u64>], mask: u8) -> impl Iterator<Item = &Range<u64>> {
    units.iter().zip(0..u8::BITS).filter(move |(_, bit)| mask >> bit & 1 == 1).map(|(unit, _)| unit)
}

fn zeros(unit: &Range<u64>) -> Vec<u8> {
    vec![0; (unit.end - unit.start) as usize]
}
