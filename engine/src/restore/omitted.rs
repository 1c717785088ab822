//! The committed entries that a replacement was made without.
//!
//! Its log simply ends before them, so only its audit log shows the loss. That matters until the catch-up has fetched them:
//! if the peers are gone too, a salvage or a second restore would otherwise pass the short log off as complete.

use std::collections::BTreeMap;

use seawall_format::control::Groups;
use seawall_format::types::{GroupId, Identity, Index};

use super::loader::Loader;
use crate::failpoints::capacity;
use crate::metadata::audit_log::{self, Act, Event};
use crate::types::error::Result;
use crate::types::report::Lost;
use crate::vfs::DynVfs;

/// The most losses that get an audit event of their own. The audit log holds 64 events.
const AUDITED_LOSSES: usize = 16;

/// The start of each event for a loss of a salvage.
pub(super) const SALVAGE_LOST: &str = "salvage lost ";
/// The end of such an event for entries that no replacement would keep.
pub(super) const UNCOMMITTED: &str = "not known to be committed";
/// The event that stands for any number of losses.
const UNLISTED: &str = "further data, which the audit log does not list";

/// What the recovering groups of a replacement are known to lack.
#[derive(Default)]
pub(super) struct Omitted {
    /// The first and the last missing entry of each group.
    pub entries: BTreeMap<GroupId, (Index, Index)>,
    /// The groups that may lack more than that.
    pub in_doubt: Vec<GroupId>,
}

impl Omitted {
    /// Reads the audit log of a replacement with these groups. One that cannot be read leaves them in doubt.
    /// `reached` is the newest event that the high-water file records.
    pub(super) fn read(vfs: &DynVfs, identity: &Identity, reached: u64, groups: &Groups) -> Self {
        let log = audit_log::read(vfs, &identity.store).unwrap_or_default();
        let events = log.events.iter().map(|noted| &noted.event).filter(|event| event.act == Act::Cut);
        let is_loss = |text: &str| [SALVAGE_LOST, "entries ", UNLISTED].iter().any(|it| text.starts_with(it));
        let losses: Vec<_> = events.filter(|event| is_loss(&event.text)).collect();
        // Release 61b2db10 did not record that it had left losses out.
        let mut is_complete = audit_log::has_all_events(&log, reached) && losses.len() < AUDITED_LOSSES;
        let recovering = || groups.iter().filter(|(_, group)| group.vote.is_none());
        let log_ends: BTreeMap<_, _> = recovering().map(|(id, group)| (*id, group.last.index)).collect();
        let mut entries = BTreeMap::new();
        for event in losses.into_iter().filter(|event| !event.text.ends_with(UNCOMMITTED)) {
            match (last_entry_in(&event.text), log_ends.get(&event.group)) {
                (Some(to), Some(end)) if *end < to => {
                    let (_, last) = entries.entry(event.group).or_insert((end.next(), to));
                    *last = to.max(*last);
                }
                (Some(_), _) => {}
                (None, _) => is_complete = false,
            }
        }
        Self { entries, in_doubt: log_ends.into_keys().filter(|_| !is_complete).collect() }
    }

    /// For a group in doubt, all that is certain is that it has lost its vote, and with it what it had acknowledged.
    pub(super) fn into_losses(self) -> impl Iterator<Item = Lost> {
        let entries = self.entries.into_iter();
        let entries = entries.map(|(group, (from, to))| Lost::Entries { group, from, to, term: None });
        entries.chain(self.in_doubt.into_iter().map(|group| Lost::Vote { group }))
    }
}

/// The last index in a text such as "entries 3 to 5 of group 1" or "entry 3 of group 1".
fn last_entry_in(text: &str) -> Option<Index> {
    let words: Vec<_> = text.trim_start_matches(SALVAGE_LOST).split(' ').collect();
    let (["entries", _, "to", last, ..] | ["entry", last, ..]) = words[..] else { return None };
    last.parse().ok().map(Index)
}

/// Records the losses of a new store. `has_more` says that it may have others, which are unknown.
pub(super) fn audit(
    loader: &Loader<'_>,
    mut losses: impl Iterator<Item = Event>,
    has_more: bool,
) -> Result<()> {
    let most = capacity("audited losses", 1..=AUDITED_LOSSES);
    losses.by_ref().take(most).try_for_each(|event| loader.audit(event))?;
    if has_more || losses.next().is_some() {
        loader.audit(Event::new(Act::Cut, UNLISTED, 0..0))?;
    }
    Ok(())
}
