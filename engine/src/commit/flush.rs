//! A frame between its write and its acknowledgement.
//!
//! I own the sync of a frame, and that a frame which is dropped on the way poisons. I do not know who is told (see commit).

use std::sync::Arc;
use std::time::Instant;

use super::Shared;
use crate::error::Result;
use crate::planted::Bug;
use crate::sync::unwound;
use crate::types::{Position, SegmentId};
use crate::vfs::os::OsVfs;
use crate::vfs::{File, Vfs};

/// A frame that was written.
pub(super) struct Written<V: Vfs> {
    pub shared: Arc<Shared<V>>,
    pub file: Arc<V::File>,
    pub segment: SegmentId,
    pub last: Position,
}

/// A frame that was written and must be synced.
#[must_use = "what it wrote is not durable until it is synced and acknowledged"]
pub struct Flush<V: Vfs = OsVfs>(pub(super) Option<Written<V>>);

impl<V: Vfs> Flush<V> {
    /// Makes the frame durable. Several flushes may be synced at once, in any order.
    pub fn sync(mut self) -> Synced<V> {
        let mut written = self.0.take().expect("taken once");
        if V::planted(Bug::AckBeforeSync) {
            drop(written.shared.complete(written.last, Ok(())));
        }
        let begun = Instant::now();
        if V::planted(Bug::DescriptionTooLate)
            && let Ok(late) = written.shared.log().fresh_description()
        {
            written.file = late;
        }
        let sync = || unwound(|| written.file.sync_data()).flatten();
        let mut result = if V::planted(Bug::AckWithoutSync) { Ok(()) } else { sync() };
        if result.is_err() && V::planted(Bug::SyncRetried) {
            result = sync();
        }
        metrics::histogram!("seawall_sync_seconds").record(begun.elapsed());
        Synced(Some((written, result)))
    }
}

impl<V: Vfs> Drop for Flush<V> {
    fn drop(&mut self) {
        if let Some(written) = self.0.take() {
            let abandoned = std::io::Error::other("a flush was dropped before its sync");
            drop(written.shared.complete(written.last, Err(abandoned)));
        }
    }
}

/// A frame whose sync has returned.
#[must_use = "nobody is told until it is acknowledged"]
pub struct Synced<V: Vfs = OsVfs>(Option<(Written<V>, std::io::Result<()>)>);

impl<V: Vfs> Synced<V> {
    /// Acknowledges it, and all that only waited for it; an error poisons the store.
    pub fn acknowledge(mut self) -> Result<()> {
        let (Written { shared, file, segment, last }, result) = self.0.take().expect("taken once");
        if result.is_ok() {
            shared.give_back(file, segment);
        }
        shared.complete(last, result)
    }
}

impl<V: Vfs> Drop for Synced<V> {
    fn drop(&mut self) {
        if let Some((written, result)) = self.0.take() {
            drop(written.shared.complete(written.last, result));
        }
    }
}
