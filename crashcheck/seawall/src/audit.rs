//! Tracks the records that a store keeps of corruption: quarantined bytes and audit log events.
//!
//! Once an open or a repair has returned, a quarantined copy must survive permanently, and an event until newer ones
//! replace it (P23).

use std::collections::BTreeMap;

use seawall::Store;
use seawall::vfs::mem::{Image, MemVfs};
use seawall_format::evidence::SLOTS;

use crate::inject::FaultyVfs;
use crate::number_of;

/// Hashes of a store's quarantined files and audit events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Kept {
    /// Keyed by file name.
    pub(crate) copies: BTreeMap<String, u64>,
    /// Keyed by sequence number.
    events: BTreeMap<u64, u64>,
    /// The error, if the audit log could not be read.
    read_error: Option<String>,
}

impl Kept {
    /// Reads the current records from a disk.
    #[must_use]
    pub fn of(mem: &MemVfs) -> Self {
        let files = mem.image().files.into_iter().filter(|(name, _)| name.starts_with("quarantine/"));
        let copies = files.map(|(name, content)| (name, number_of(&content.to_bytes()))).collect();
        let evidence = Store::evidence_in(&FaultyVfs(mem.clone()));
        let read_error = evidence.as_ref().err().map(ToString::to_string);
        let event = |noted: &seawall::Noted| (noted.sequence, number_of(&format!("{noted:?}")));
        Self { copies, events: evidence.unwrap_or_default().events.iter().map(event).collect(), read_error }
    }

    /// Checks P23: describes a record that is in `self` but missing from `now`.
    #[must_use]
    pub fn lost_in(&self, now: &Self) -> Option<String> {
        if let Some(e) = &now.read_error {
            return Some(format!("the audit log cannot be read: {e}"));
        }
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

/// Describes a quarantined copy that does not match the bytes on the disk before recovery, if there is one.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_audit_log_is_not_an_empty_one() {
        assert!(Kept::default().lost_in(&Kept::of(&MemVfs::new())).is_some());
    }
}
