//! [`SalvageReport`]: what a salvage keeps of a damaged store, and what it loses.

use std::fmt;
use std::ops::RangeInclusive;

use seawall_format::types::{GroupId, Identity, Index, LogId};
use serde::Serialize;

use crate::types::report::Lost;

/// What a [salvage](crate::Salvage) keeps and loses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SalvageReport {
    /// The damaged store.
    pub source: Identity,
    /// Its groups, in ascending order.
    pub groups: Vec<SalvagedGroup>,
    /// What is lost besides the groups' entries. An item without a [group](Lost::group) stands for records that cannot be
    /// identified. Any group may then have appended, truncated, committed or voted more than is reported.
    pub lost: Vec<Lost>,
    /// A warning for the operator. Several are joined.
    pub caveat: Option<&'static str>,
}

impl SalvageReport {
    /// Whether the new store lacks anything that must be [accepted](crate::Salvage::accept_loss).
    #[must_use]
    pub fn has_loss(&self) -> bool {
        !self.lost.is_empty()
            || self.groups.iter().any(|group| group.lost.is_some() || group.unconfirmed.is_some())
    }

    /// The end of an error message.
    pub(crate) fn first_loss(&self) -> String {
        let entries = self.groups.iter().find_map(|it| {
            let range = it.lost.as_ref().or(it.unconfirmed.as_ref())?;
            Some(format!("entries {} to {} of group {}", range.start(), range.end(), it.group))
        });
        let first = entries.or_else(|| self.lost.first().map(Lost::to_string));
        first.map(|first| format!(", which includes {first}")).unwrap_or_default()
    }
}

/// What a salvage keeps and loses of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SalvagedGroup {
    /// The group.
    pub group: GroupId,
    /// The last index that the kept snapshot covers.
    pub snapshot: Option<Index>,
    /// The entries that are kept. They follow the snapshot.
    pub kept: Option<RangeInclusive<Index>>,
    /// The kept entries that lost records may have truncated. They do not count as committed in the new store.
    pub unconfirmed: Option<RangeInclusive<Index>>,
    /// The entries after the kept ones, up to the end of the damaged store's log.
    pub lost: Option<RangeInclusive<Index>>,
    /// The lost entries that the damaged store knew to be committed. Its commit index may lag behind the cluster's.
    pub lost_committed: Option<RangeInclusive<Index>>,
    /// The last entry that the new store has, in its log or its snapshot.
    #[serde(skip)]
    pub last: LogId,
    /// The source's commit index.
    #[serde(skip)]
    pub commit: Index,
    /// The last entry of the source's log, whether or not it is kept.
    #[serde(skip)]
    pub(crate) source_last: LogId,
    #[serde(skip)]
    pub(crate) history: Option<[u8; 8]>,
    /// Why the first lost entry is not kept.
    pub cause: Option<LossCause>,
}

/// Why a salvaged log ends early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LossCause {
    /// The entry is corrupt.
    Corrupt,
    /// No segment holds the entry.
    Missing,
    /// Lost records replaced some of the entries from here on.
    Superseded,
    /// The entry is compressed, and the dictionary is lost.
    DictionaryLost,
    /// The entry was compacted, and the snapshot that covered it is lost.
    SnapshotLost,
    /// The entry is not known to be committed, so a replacement cannot keep it.
    Uncommitted,
}

impl fmt::Display for LossCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Corrupt => "corrupt entry",
            Self::Missing => "missing entry",
            Self::Superseded => "replaced by lost entries",
            Self::DictionaryLost => "dictionary lost",
            Self::SnapshotLost => "snapshot lost",
            Self::Uncommitted => "not proven committed",
        })
    }
}
