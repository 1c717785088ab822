//! Keeps a new cluster from using a revision again that a client may hold from the old one.
//!
//! Nothing shows how far the old cluster went after a backup, or whether an earlier founding has used the same backup. So the
//! revision skips to the time in microseconds, which grows faster than a cluster writes.
//!
//! The skip is a token before the founding entry. Only the founder applies it: the other members start from its snapshot, which
//! holds the revision. They therefore agree even if their release does not know the token.

use std::time::{SystemTime, UNIX_EPOCH};

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LeaderIdOf, LogIdOf};
use openraft::vote::RaftLeaderId;
use seawall_openraft::Node;
use seawall_openraft::seawall::{Error, GroupId, Result};

use crate::machine::REVISION_FLOOR;
use crate::{Command, Log, Types};

/// Opens the log of a store that is being founded, and appends the token under a new term. It is durable with the founding entry.
pub(super) async fn open_and_skip(store: &Node, group: u64, founder: u64) -> Result<Log> {
    let mut log = Log::open(store, group)?;
    let status = store.engine().group(GroupId(group))?;
    let term = status.vote.map_or(0, |vote| vote.key.term.0).max(status.last.term.0) + 1;
    // The store counts from 1, and openraft from 0.
    let id =
        LogIdOf::<Types>::new(LeaderIdOf::<Types>::new(term, founder).to_committed(), status.last.index.0);
    #[expect(clippy::disallowed_methods, reason = "only the time orders two foundings from one backup")]
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let entry =
        EntryOf::<Types>::new_normal(id, Command::Token(format!("{REVISION_FLOOR}{}", now.as_micros())));
    log.append([entry], IOFlushed::noop()).await.map_err(|e| {
        e.downcast().unwrap_or_else(|source| Error::Io {
            doing: "append to",
            path: format!("group {group}"),
            source,
        })
    })?;
    Ok(log)
}
