//! Stops a store whose files another program has deleted or replaced.
//!
//! An fsync still succeeds on such a file, but no later open finds its data. If the identity file is replaced, an earlier
//! release, which does not lock the directory, can also start a second writer. So each fsync of a frame is followed by a check
//! of the names, and a lost one poisons the queue.
//!
//! The open handle of a displaced active segment is the last copy of the entries that were acknowledged before. It is
//! copied back to its name at once, and again at shutdown if that failed.

use std::io;

use seawall_format::segment::parse_name;

use super::CommitQueue;
use crate::log::{Log, SegmentReader};
use crate::metadata::highwater;
use crate::metadata::identity;
use crate::sync::{lock, unwound};
use crate::types::error::{Error, Result};
use crate::vfs::{Access, DynFile, File};

/// [`File::is_named`] or [`File::may_be_named`].
type NameTest = fn(&DynFile, &str) -> io::Result<bool>;

impl CommitQueue {
    /// Fails, and poisons the queue, unless the active segment, the identity file and the high-water file have their names.
    /// The caller must not hold the log or the right to write.
    pub(crate) fn check_names(&self) -> Result<()> {
        self.check_names_with(File::is_named).inspect_err(|_| self.publish(self.lock()))
    }

    /// Like [`CommitQueue::check_names`], for a caller that has the right to write. It publishes the outcomes once it has given
    /// that up, because a callback that drops the engine on this thread would wait for the write to end.
    pub(super) fn check_names_while_writing(&self) -> Result<()> {
        self.check_names_with(File::is_named)
    }

    /// Turns the result of a frame's fsync into an error if the next open would not find the frame.
    pub(super) fn confirm_sync(&self, synced: io::Result<()>) -> io::Result<()> {
        match synced {
            // A mirror checks the segment's name in the sync, on each member's own thread, which saves the hand-off of a read.
            Ok(()) if self.segments.vfs.is_mirror() => Ok(()),
            // No frame depends on the two small files, so the cheaper test is enough until the watermark is saved.
            Ok(()) => self
                .check_names_with(File::may_be_named)
                .inspect_err(|_| self.publish(self.lock()))
                .map_err(io::Error::other),
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                self.check_names().map_err(io::Error::other).and(Err(e))
            }
            Err(e) => Err(e),
        }
    }

    /// Sets the poison on failure, but runs no callback.
    fn check_names_with(&self, is_named: NameTest) -> Result<()> {
        let cause = match unwound(|| self.lost_name(is_named)).flatten() {
            Ok(None) => return Ok(()),
            Ok(Some(name)) => {
                let cause = format!(
                    "{name} was deleted or replaced, or removed under the handle with its directory. If a copy has taken the \
                     directory's place, it lacks the later writes, so first move the original back"
                );
                // An application may exit on the first error of any call, which would interrupt the copy of a file that has no
                // name. So the poison is set after it. Until then no frame is written, and each fsync's check waits here too.
                let log = self.log();
                if let Ok(Err(e)) | Err(e) =
                    unwound(|| self.keep_acknowledged(&log)).map_err(Error::io("copy", &name))
                {
                    tracing::error!(%e, "the active segment is not written back yet; fix that, and then drop the handle");
                }
                self.lock().set_poison(&cause);
                cause
            }
            Err(e) => {
                let cause = format!("the names of the store's files cannot be checked: {e}");
                self.lock().set_poison(&cause);
                cause
            }
        };
        Err(Error::Poisoned { cause })
    }

    fn lost_name(&self, is_named: NameTest) -> io::Result<Option<String>> {
        let active = self.segments.catalog().reader.clone();
        // A segment that has been sealed meanwhile may be recycled. The seal has checked its name.
        if !active.cached.open()?.is_named(&active.path)?
            && self.segments.catalog().reader.path == active.path
        {
            return Ok(Some(active.path.clone()));
        }
        if !self.store_lock.has_name(is_named)? {
            return Ok(Some(identity::NAME.into()));
        }
        let high_water = self.segments.high_water.file();
        let has_name = high_water.map_or(Ok(true), |file| is_named(file, highwater::NAME))?;
        Ok((!has_name).then(|| highwater::NAME.into()))
    }

    /// Copies the active segment back to its name, if it has lost that. The caller poisons the queue before it releases the log.
    fn keep_acknowledged(&self, log: &Log) -> Result<()> {
        let active = self.segments.catalog().reader.clone();
        let mut copy = lock(&self.written_back);
        let is_back = copy.as_ref().is_some_and(|copy| matches!(copy.is_named(&active.path), Ok(true)));
        if is_back || active.file()?.is_named(&active.path).map_err(Error::io("stat", &active.path))? {
            return Ok(());
        }
        let has_lock = self.store_lock.has_name(File::is_named).map_err(Error::io("stat", identity::NAME))?;
        let _lock = if has_lock { None } else { Some(self.lock_again(log)?) };
        // If the process is killed during the copy, the next open then reports what an older file lacks.
        let durable = self.read(|state| state.frames.durable);
        let covered = self.segments.cover(durable, durable);
        self.write_back(log, &active)?;
        *copy = self.segments.vfs.open(&active.path, Access::Again).ok();
        covered
    }

    /// Locks the file that has replaced the identity file, as unpacking an archive over the store does. Fails if another writer
    /// has used the directory since: its log continues from the file that is there now.
    fn lock_again(&self, log: &Log) -> Result<DynFile> {
        let vfs = &self.segments.vfs;
        let (file, found) = identity::lock(vfs)?;
        let names = vfs.list("").map_err(Error::io("list", "."))?;
        let has_later_segment = names.iter().any(|name| parse_name(name) > Some(log.newest));
        if found.shape != log.shape || has_later_segment { Err(Error::Locked) } else { Ok(file) }
    }

    /// No rotation will need the spares any more, so they make room on a full disk.
    fn write_back(&self, log: &Log, active: &SegmentReader) -> Result<()> {
        // A repair may be using its own temporary file. Recovery reuses or deletes a spare, whatever it holds.
        let temporary = self.segments.catalog().reserve_name();
        let note = |event| {
            if let Err(e) = log.audit_log.note(event) {
                tracing::error!(%e, "the write-back of the active segment is not in the audit log");
            }
        };
        loop {
            match self.segments.write_back(active, &temporary, note) {
                Err(Error::NoSpace { .. }) if self.segments.give_up_spare()? => {}
                written => return written,
            }
        }
    }
}
