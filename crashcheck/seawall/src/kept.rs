//! What a store keeps of damage: copies of the damaged bytes, and events that say what was done.
//!
//! I own what an open or a repair has promised once it returned (P23): a copy is there for good, and an event until
//! newer ones have taken its place. I do not know what was damaged (see the run's media faults).

use std::collections::BTreeMap;

use seawall::Store;
use seawall::vfs::mem::{Image, MemVfs};
use seawall_format::evidence::SLOTS;

use super::number_of;
use super::planted::PlantedVfs;

/// The copies and the events of a store, as numbers for their content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Kept {
    /// By name.
    copies: BTreeMap<String, u64>,
    /// By number.
    events: BTreeMap<u64, u64>,
}

impl Kept {
    /// What is there now.
    #[must_use]
    pub fn of(mem: &MemVfs) -> Self {
        let files = mem.image().files.into_iter().filter(|(name, _)| name.starts_with("quarantine/"));
        let copies = files.map(|(name, content)| (name, number_of(&content.to_bytes()))).collect();
        let evidence = Store::evidence_in(&PlantedVfs(mem.clone())).unwrap_or_default();
        let event = |noted: &seawall::Noted| (noted.sequence, number_of(&format!("{noted:?}")));
        Self { copies, events: evidence.events.iter().map(event).collect() }
    }

    /// P23 Evidence, of damage that was made good before: what was there and is not in `now`.
    #[must_use]
    pub fn lost_in(&self, now: &Self) -> Option<String> {
        let copy = self.copies.iter().find(|(name, content)| now.copies.get(*name) != Some(content));
        if let Some((name, _)) = copy {
            return Some(format!("{name} was kept, and is gone or has other bytes"));
        }
        let newest = now.events.keys().next_back().copied().unwrap_or_default();
        let gone = |(number, event): &(&u64, &u64)| {
            newest < **number + SLOTS && now.events.get(*number) != Some(*event)
        };
        self.events.iter().find(gone).map(|(number, _)| format!("event {number} was noted, and is gone"))
    }
}

/// What is wrong with a copy that an open set aside, by the disk before it.
#[must_use]
pub fn false_copy(before: &Image, now: &Image, copies: &[String]) -> Option<String> {
    let is_true = |copy: &String| {
        let (stem, offset) = copy.strip_prefix("quarantine/")?.rsplit_once('-')?.0.rsplit_once('-')?;
        let (_, content) = before.files.iter().find(|(name, _)| name.replace('/', "-") == stem)?;
        let (kept, from) = (now.read(copy)?, usize::from_str_radix(offset, 16).ok()?);
        Some(!kept.is_empty() && content.to_bytes().get(from..from + kept.len())? == kept)
    };
    let wrong = copies.iter().find(|copy| is_true(copy) != Some(true));
    wrong.map(|copy| format!("{copy} does not hold the bytes that were damaged"))
}
