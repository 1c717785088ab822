//! The admission rule for groups that have lost acknowledged data: they accept no vote and no entry.
//!
//! A loss is forgotten when the data verifies again, or when an accepted operation removes or replaces that data.

use crate::error::{Error, Result};
use crate::failpoints::{Bug, failpoint};
use crate::record::{Kind, Record};
use crate::report::Lost;
use crate::types::{GroupId, Index};
use crate::vfs::Vfs;

/// The acknowledged data that is corrupt or missing.
pub(crate) struct Losses(Vec<Lost>);

impl Losses {
    pub(crate) fn new(found: Vec<Lost>) -> Self {
        Self(found)
    }

    pub(crate) fn all(&self) -> &[Lost] {
        &self.0
    }

    pub(crate) fn holds_entry(&self, group: GroupId, index: Index) -> bool {
        self.0.iter().any(|lost| lost.holds_entry(group, index))
    }

    /// Adds a loss. A single entry that follows the last range extends that range.
    pub(crate) fn add(&mut self, lost: Lost) {
        if let (
            Some(Lost::Entries { group, to, term, .. }),
            Lost::Entries { group: of, from, term: in_term, .. },
        ) = (self.0.last_mut(), &lost)
            && (*group, to.next(), *term) == (*of, *from, *in_term)
        {
            *to = *from;
        } else {
            self.0.push(lost);
        }
    }

    pub(crate) fn retain(&mut self, keep: impl FnMut(&Lost) -> bool) {
        self.0.retain(keep);
    }

    /// Removes one entry, splitting its range if necessary.
    pub(crate) fn remove_entry(&mut self, group: GroupId, index: Index) {
        let without = |lost: &Lost| match lost {
            Lost::Entries { from, to, term, .. } if lost.holds_entry(group, index) => {
                let parts = [(*from, Index(index.0 - 1)), (index.next(), *to)];
                let left = parts.into_iter().filter(|(from, to)| from <= to);
                left.map(|(from, to)| Lost::Entries { group, from, to, term: *term }).collect()
            }
            other => vec![other.clone()],
        };
        self.0 = self.0.iter().flat_map(without).collect();
    }

    /// The losses that remain after a batch. Fails if it has a vote or an entry for a group that still has one.
    pub(crate) fn after<V: Vfs>(&self, batch: &[Record]) -> Result<Self> {
        let left: Vec<Lost> = self.0.iter().filter_map(|lost| remainder::<V>(lost, batch)).collect();
        if left.is_empty() || V::planted(Bug::BlockedVotes) {
            return Ok(Self(left));
        }
        for record in batch.iter().filter(|r| r.name.kind.is_entry() || r.name.is_vote()) {
            let group = record.name.group;
            if let Some(lost) = left.iter().find(|lost| lost.group() == Some(group)) {
                return Err(Error::Blocked { group, lost: lost.clone() });
            }
        }
        Ok(Self(left))
    }
}

/// The part of a loss that a batch neither removes nor replaces.
fn remainder<V: Vfs>(lost: &Lost, batch: &[Record]) -> Option<Lost> {
    let mut left = lost.clone();
    for record in batch.iter().filter(|record| Some(record.name.group) == lost.group()) {
        let (kind, index) = (record.name.kind, record.name.id.index);
        match &mut left {
            _ if kind == Kind::RemoveGroup => return None,
            Lost::SnapshotPointer { .. } if matches!(kind, Kind::Snapshot | Kind::Install) => return None,
            Lost::Entries { from, to, .. } => {
                let keeps_suffix = record.pointer().is_some_and(|(_, keeps)| keeps);
                match kind {
                    Kind::Truncate => *to = Index(index.0 - 1).min(*to),
                    Kind::Install if !keeps_suffix => return None,
                    Kind::Install | Kind::Compact => *from = index.next().max(*from),
                    _ => {}
                }
                if from > to {
                    return None;
                }
            }
            _ => {}
        }
    }
    failpoint!(LossKeptWhole, return Some(lost.clone()));
    Some(left)
}
