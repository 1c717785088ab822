//! Media faults. They know the alignment unit, but nothing else about the format.

use std::ops::Range;

use crashcheck_core::image::{Content, PAGE};
use seawall::Side;

use super::World;
use crate::oracle::{BAD_SECTOR, Damage, DamagedFile, OutdatedFile, StoreRecord};
use crate::random::Random;
use crate::simulator::step::{FileKind, Harm, Place, Spot};

/// The file that a fault hits.
struct Victim {
    dir: String,
    name: String,
    content: Content,
    /// Its contents before its last change, if that was recent.
    earlier: Option<Content>,
    unit: u64,
}

impl Victim {
    fn path(&self) -> String {
        format!("{}/{}", self.dir, self.name)
    }

    /// The pages that the last change wrote.
    fn changed(&self) -> Vec<usize> {
        let pages = self.earlier.iter().flat_map(|earlier| earlier.pages.differing(&self.content.pages));
        pages.filter(|page| ((page * PAGE) as u64) < self.content.len).collect()
    }

    fn offset_of(&self, spot: Spot) -> u64 {
        let units = self.content.len.div_ceil(self.unit);
        let unit = match spot {
            Spot::Start(nth) => u64::from(nth) % units,
            Spot::End(nth) => units - 1 - u64::from(nth) % units,
            Spot::Written(nth) => {
                // A recycled segment has obsolete bytes after the last write.
                let last = self.changed().last().copied().unwrap_or(usize::MAX);
                let pages = self.content.pages.from(0).map(|(page, _)| page).filter(|page| *page <= last);
                let mut written: Vec<_> = pages.map(|page| (page * PAGE) as u64 / self.unit).collect();
                written.dedup();
                written.into_iter().rev().cycle().nth(nth.into()).unwrap_or(0)
            }
        };
        unit * self.unit
    }
}

fn read(content: &Content, bytes: Range<u64>) -> Vec<u8> {
    let mut buffer = vec![0; (bytes.end - bytes.start) as usize];
    content.read(bytes.start, &mut buffer);
    buffer
}

impl World {
    pub(super) fn dir_at(&self, place: Place) -> Option<String> {
        match place {
            Place::First => Some(self.dir(Side::First).to_owned()),
            Place::Second => Some(self.dir(Side::Second).to_owned()),
            Place::Checkpoint => self.checkpoint.as_ref().map(|checkpoint| checkpoint.dir.clone()),
            Place::Guard => self.guard_dir.clone(),
        }
    }

    fn victim(&self, place: Place, kind: FileKind, nth: u8) -> Option<Victim> {
        let dir = self.dir_at(place)?;
        let files = self.machine.read(&dir).files;
        let is_candidate = |(name, content): &(&String, &Content)| {
            content.len > 0 && (place == Place::Guard || FileKind::of(name) == kind)
        };
        let (name, content) = files.iter().rev().filter(is_candidate).cycle().nth(nth.into())?;
        let path = format!("{dir}/{name}");
        let earlier =
            self.recent.iter().filter_map(|image| image.files.get(&path)).find(|it| *it != content).cloned();
        // A segment with another header was another file.
        let earlier =
            earlier.filter(|it| kind != FileKind::Segment || it.pages.get(0) == content.pages.get(0));
        Some(Victim {
            dir,
            name: name.clone(),
            content: content.clone(),
            earlier,
            unit: self.ledger.store.unit.into(),
        })
    }

    pub(super) fn corrupt(&mut self, place: Place, kind: FileKind, nth: u8, spot: Spot, harm: Harm) {
        let Some(victim) = self.victim(place, kind, nth) else { return };
        let path = victim.path();
        let is_linked = self.machine.by_hand(|disk| disk.open(&path)).links() > 1;
        let Some(damage) = self.harm(&victim, victim.offset_of(spot), harm) else { return };
        self.coverage.fault(harm.into());
        let is_outdated = matches!(harm, Harm::LostWrite | Harm::MisdirectedWrite)
            && matches!(kind, FileKind::Identity | FileKind::Role);
        let after = self.machine.read(&victim.dir).files.remove(&victim.name);
        let add_to = |store: &mut StoreRecord| {
            store.add_fault(damage);
            let name = victim.name.clone();
            let was_outdated =
                store.outdated.iter().any(|it| it.name == name && it.content == victim.content);
            if let Some(content) = after.clone().filter(|_| is_outdated || was_outdated) {
                store.outdated.push(OutdatedFile { name: name.clone(), content, is_accepted: false });
                store.has_old_role |= kind == FileKind::Role;
            }
            store.add_damaged(DamagedFile {
                name,
                before: Some(victim.content.clone()),
                after: after.clone(),
            });
        };
        self.ledger.is_guard_damaged |= place == Place::Guard;
        self.ledger.may_refuse_guard |= place == Place::Guard;
        self.has_lost_reserve |= kind == FileKind::Other;
        if is_linked || matches!(place, Place::First | Place::Second) {
            add_to(&mut self.ledger.store);
        }
        if let Some(checkpoint) = self.checkpoint.as_mut().filter(|_| is_linked || place == Place::Checkpoint)
        {
            add_to(&mut checkpoint.store);
        }
    }

    /// Returns `None` if the fault does not apply to the file.
    fn harm(&mut self, victim: &Victim, offset: u64, harm: Harm) -> Option<Damage> {
        let path = victim.path();
        match harm {
            Harm::FlipBit(number) => {
                let unit = read(&victim.content, offset..offset + victim.unit);
                let used: Vec<_> = (offset..).zip(unit).filter(|(_, byte)| *byte != 0).collect();
                let (at, byte) =
                    used.get(usize::from(number / 8) % used.len().max(1)).copied().unwrap_or((offset, 0));
                self.overwrite(&path, at, &[byte ^ 1 << (number % 8)], "a flipped bit");
                return Some(Damage::OneSector);
            }
            Harm::Zeros { units } | Harm::Garbage { units } => {
                let len = (u64::from(units.max(1)) * victim.unit).min(victim.content.len - offset) as usize;
                match harm {
                    Harm::Zeros { .. } => self.overwrite(&path, offset, &vec![0; len], "zeros"),
                    _ => self.overwrite(&path, offset, &Random::new(offset).bytes(len), "garbage"),
                }
                return Some(if units > 1 { Damage::More } else { Damage::OneSector });
            }
            Harm::LostWrite | Harm::MisdirectedWrite => {
                let changed = victim.changed();
                let run = changed.chunk_by(|page, next| page + 1 == *next).next_back()?;
                let bytes = (run[0] * PAGE) as u64..((run[0] + run.len()) * PAGE) as u64;
                self.overwrite(
                    &path,
                    bytes.start,
                    &read(victim.earlier.as_ref()?, bytes.clone()),
                    "its previous contents",
                );
                if harm == Harm::MisdirectedWrite {
                    self.overwrite(&path, offset, &read(&victim.content, bytes), "that write");
                }
            }
            Harm::Unreadable => {
                note!(self, "{path} becomes unreadable at byte {offset}");
                // A write makes the sector readable before its sync, and a crash must not bring the old bytes back.
                let start = offset / BAD_SECTOR as u64 * BAD_SECTOR as u64;
                let len = victim.content.len.saturating_sub(start).min(BAD_SECTOR as u64);
                self.machine.by_hand(|disk| disk.corrupt(&path, start, &vec![0; len as usize]));
                self.machine.by_hand(|disk| disk.add_bad_sector(&path, offset));
            }
            Harm::Truncate => {
                note!(self, "{path} is cut from {} to {offset} bytes", victim.content.len);
                let file = self.machine.by_hand(|disk| disk.open(&path));
                // The sync may report an earlier failure, but persists the length all the same.
                drop(file.set_len(offset).and_then(|()| file.sync_all()));
            }
            Harm::Delete => {
                note!(self, "{path} goes missing");
                self.delete_file(&victim.dir, &victim.name);
            }
        }
        Some(Damage::More)
    }

    /// Deletes a file. A lost write to the next file of that name cannot bring its contents back.
    pub(super) fn delete_file(&mut self, dir: &str, name: &str) {
        self.machine.put_file(dir, name, None);
        self.recent.iter_mut().for_each(|image| drop(image.files.remove(&format!("{dir}/{name}"))));
    }

    fn overwrite(&mut self, path: &str, offset: u64, bytes: &[u8], what: &str) {
        note!(self, "{path} has {what} in bytes {offset}..{}", offset + bytes.len() as u64);
        self.machine.by_hand(|disk| disk.corrupt(path, offset, bytes));
    }
}
