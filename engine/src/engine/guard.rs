//! Checks a store against its guard file when it is opened, and keeps that file up to date.

use std::sync::Arc;
use std::time::Duration;

use seawall_format::types::GroupId;

use super::Engine;
use crate::inspect::Store;
use crate::metadata::guard::{Guard, Progress};
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};
use crate::types::report::{Lost, RecoveryReport};
use crate::types::status::GroupStatus;
use crate::vfs::Vfs;

const INTERVAL: Duration = Duration::from_secs(1);

/// Checks what an open has found in a store.
fn check(
    guard: &Guard<impl Vfs>,
    found: Progress,
    is_replacement: bool,
    groups: &[(GroupId, GroupStatus)],
) -> Result<()> {
    let statuses = || groups.iter().map(|(_, status)| status);
    let has_voted = statuses().any(|group| group.vote.as_ref().is_some_and(|vote| vote.key.term.0 > 0));
    if is_replacement && !has_voted && (groups.is_empty() || statuses().any(|group| group.recovering)) {
        return guard.check_recovering(found);
    }
    let first = groups.iter().find(|(id, _)| *id == GroupId(1));
    guard.check(Progress { commit: first.map_or(0, |(_, status)| status.last.index.0), ..found })
}

/// Refuses an old copy before a writable open changes it. One current member of a mirror is enough. A directory that
/// cannot be read, or has lost more than a repair can replace, is left for that open to judge.
pub(super) fn check_before_open<V: Vfs>(
    guard: &Guard<impl Vfs>,
    members: impl IntoIterator<Item = V>,
) -> Result<()> {
    let is_repairable = |lost: &Lost| matches!(lost, Lost::Entries { .. } | Lost::SnapshotPointer { .. });
    let mut verdict = Ok(());
    for member in members {
        let Ok((store, report)) = Store::open_read_only_in(member) else { return Ok(()) };
        if !report.lost.iter().all(is_repairable) {
            return Ok(());
        }
        let groups = store.groups().into_iter().map(|id| Ok((id, store.group(id)?)));
        let found = Progress::new(store.identity(), report.epoch.0, report.position.0);
        verdict = check(guard, found, store.is_replacement(), &groups.collect::<Result<Vec<_>>>()?);
        if verdict.is_ok() {
            break;
        }
    }
    verdict
}

impl<V: Vfs> Engine<V> {
    /// Checks the store that has just been opened, and starts to record its progress.
    pub(super) fn start_guard(&mut self, guard: Guard<impl Vfs>, report: &RecoveryReport) -> Result<()> {
        let (identity, epoch) = (self.identity(), self.epoch.0);
        let groups: Vec<_> = self.status().groups.into_iter().collect();
        check(
            &guard,
            Progress::new(identity, epoch - 1, report.position.0),
            self.replacement.is_some(),
            &groups,
        )?;
        if guard.is_empty() && groups.iter().any(|(_, group)| group.vote.is_some()) {
            tracing::warn!("there is no guard file, so nothing shows whether this store is an old copy");
        }
        let (guard, queue) = (Mutex::new(guard), self.shared.queue.clone());
        let record: Arc<dyn Fn() -> Result<()> + Send + Sync> = Arc::new(move || {
            let mut guard = lock(&guard);
            guard.record(Progress::new(identity, epoch, queue.read(|state| state.frames.durable.0)))
        });
        match record() {
            Err(e @ Error::NoSpace { .. }) => tracing::warn!(%e, "the guard file will be written later"),
            recorded => recorded?,
        }
        self.record_progress = Some(record.clone());
        self.shared.background.repeat("seawall-guard", INTERVAL, move || record())
    }

    /// An outdated guard file only detects less, so an error is not fatal.
    pub(super) fn update_guard(&self) {
        if let Some(Err(e)) = self.record_progress.as_ref().map(|record| record()) {
            tracing::warn!(%e, "the guard file was not updated");
        }
    }
}
