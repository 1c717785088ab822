//! The bodies of the commit queue's injected bugs. Only failpoints call them, so no shipped program contains them.

use std::sync::Arc;

use super::{CommitQueue, Flush, Guard};
use crate::error::{Error, Result};
use crate::log::{Log, LogTail, SegmentReader};
use crate::record::Kind;
use crate::sync::MutexGuard;
use crate::types::{Position, SegmentId};
use crate::vfs::{File, Vfs};

pub(super) fn holds_only<V: Vfs>(queue: &CommitQueue<V>, last: Position, kind: Kind) -> bool {
    let state = queue.lock();
    state.frames.iter().any(|frame| frame.last == last && frame.records.iter().all(|r| r.name.kind == kind))
}

pub(super) fn ack<V: Vfs>(queue: &CommitQueue<V>, last: Position) -> Result<Option<Flush<V>>> {
    queue.complete(last, Ok(())).map(|()| None)
}

pub(super) fn forget<V: Vfs>(queue: &CommitQueue<V>, mut state: Guard<'_>, last: Position) -> Result<()> {
    state.frames.in_flight.retain(|sent| sent.frame.last != last);
    let result = state.check_poison();
    queue.publish(state);
    result
}

pub(super) fn reopen<V: Vfs>(queue: &CommitQueue<V>, file: &mut Arc<V::File>) {
    *file = queue.log().open_sync_handle().unwrap_or_else(|_| file.clone());
}

/// If the write has rotated, syncs the segment that was active `before` and declares the frame durable.
pub(super) fn sync_previous_segment<V: Vfs>(
    queue: &CommitQueue<V>,
    log: MutexGuard<'_, Log<V>>,
    before: Option<Arc<SegmentReader<V>>>,
    file: Arc<V::File>,
    span: u64,
) -> Result<(Arc<V::File>, u64, LogTail)> {
    let (last, tail) = (log.position, log.tail());
    let Some(before) = before.filter(|it| it.path != log.active.reader.path) else {
        return Ok((file, span, tail));
    };
    before.file()?.sync_data().map_err(Error::io("sync", &before.path))?;
    drop(log);
    queue.lock().frames.durable = last;
    Ok((file, span, LogTail { segment: SegmentId(0), ..tail }))
}
