//! Opens and maintains a mirrored store: chooses the members to open with, repairs corrupt files from the
//! other member, and resyncs a member that is out of service.
//!
//! Maintenance runs on a thread, or one step for each `maintain` call. Its writes go through the mirror's
//! stream (see `vfs`), so they stop when the stream does.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use seawall_format::timeline::{Comparison, Point};
use seawall_format::types::{SegmentId, Shape};

use crate::engine::MirrorControl;
use crate::metadata::audit_log::Event;
use crate::mirror::vfs::queues::Phase;
use crate::mirror::vfs::stream::Stream;
use crate::sync::{Mutex, Worker, lock};
use crate::types::error::{Error, Result};
use crate::types::mirror::{MirrorStatus, Side, SideFault};
use crate::vfs::DynVfs;

mod attach;
mod choose;
mod claim;
mod member;
mod open;
mod open_store;
mod patches;
mod preview;
mod repair;
mod resync;
mod rollback;
mod supply;
mod tail;
pub(crate) mod vfs;

use open::{OpenMirror, open};
use patches::Take;
pub(crate) use repair::read_repaired;

/// Resolves a member's directory again by its path, because another volume may have been mounted there.
pub(crate) type Places = Box<dyn Fn(Side) -> DynVfs + Send + Sync>;

/// Durably records an event in the audit log.
pub(crate) type Note = Box<dyn Fn(Event) -> Result<()> + Send + Sync>;

/// What a resync asks of the open store before it overwrites a member.
pub(crate) trait OpenStore: Send + Sync {
    /// What that member's copy of a file can supply. `None` if the store no longer needs the file.
    fn usable_part(&self, path: &str, bytes: &[u8]) -> Option<Take>;

    /// Repairs the store's corrupt entries that are intact in this segment of that member, in whichever segment the store
    /// has them. Returns `false` if the bytes may still be the last copy of one.
    fn take_entries(&self, id: SegmentId, bytes: &[u8]) -> Result<bool>;

    /// Reads all of the store's snapshots, and returns whether one is corrupt.
    fn has_corrupt_snapshot(&self) -> Result<bool>;

    /// Whether the store is known to need no entry from that member's copy of a segment.
    fn has_all_entries_of(&self, id: SegmentId) -> Result<bool>;

    /// Compares a point of that member's log with the store's past.
    fn compare(&self, point: Point) -> Result<Comparison>;
}

/// The initial and maximum delays between failed resyncs.
const PAUSES: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(60)];

/// Repairs and resyncs the members.
pub(crate) struct MirrorWorker {
    stream: Arc<Stream>,
    places: Places,
    shape: Shape,
    note: Note,
    store: Box<dyn OpenStore>,
    /// Held for each step.
    turn: Mutex<()>,
    healed: AtomicU64,
    is_closed: AtomicBool,
    /// Whether a resync has started writing since both members were last in service.
    was_tried: AtomicBool,
}

impl MirrorWorker {
    pub(crate) fn new(opened: OpenMirror, note: Note, store: Box<dyn OpenStore>) -> Arc<Self> {
        let OpenMirror { stream, places, shape, healed, .. } = opened;
        let (turn, is_closed, was_tried) = Default::default();
        let healed = AtomicU64::new(healed.len() as u64);
        Arc::new(Self { stream, places, shape, note, store, turn, healed, is_closed, was_tried })
    }

    /// Starts the maintenance thread. It is never joined, because it reads disks that may hang.
    pub(crate) fn start(self: Arc<Self>) -> io::Result<()> {
        let tend = move || {
            let (mut pause, mut next) = (Duration::ZERO, PAUSES[0]);
            while self.stream.await_trouble(pause) {
                let _turn = lock(&self.turn);
                (pause, next) = match self.step(false) {
                    Err(_) => (next, PAUSES[1].min(next * 2)),
                    Ok(()) if self.stream.absent().is_some() => (Duration::ZERO, next),
                    Ok(()) => (PAUSES[0], PAUSES[0]),
                };
            }
        };
        Worker::start("seawall-mirror", tend).map(drop)
    }

    /// Does one step of a resync. If both members are in service, compares the suspect files instead.
    fn step(&self, is_new: bool) -> io::Result<()> {
        let Some((member, phase)) = self.stream.absent() else {
            return std::iter::from_fn(|| self.stream.next_suspect())
                .try_for_each(|path| self.compare(&path));
        };
        let stepped = if phase == Phase::Out { self.begin(member, is_new) } else { self.go_on(member) };
        stepped.inspect_err(|e| self.stream.put_out(member, e.into()))
    }

    fn is_full(&self) -> bool {
        self.status().out.is_some_and(|out| out.fault == SideFault::Full)
    }

    /// Resyncs the member that is out of service, and then the other if it turns out to lack a file.
    fn bring_back(&self, is_new: bool) -> io::Result<()> {
        self.finish_resync(is_new)?;
        self.step(false)?;
        // A member that calls do not wait for may yet fail that comparison.
        self.stream.barrier()?;
        self.finish_resync(false)
    }

    fn finish_resync(&self, is_new: bool) -> io::Result<()> {
        while self.stream.absent().is_some() {
            self.step(is_new)?;
            if let Some((_, Phase::Out)) = self.stream.absent() {
                return Err(io::Error::other("the member failed again during the resync"));
            }
        }
        Ok(())
    }
}

impl MirrorControl for MirrorWorker {
    fn status(&self) -> MirrorStatus {
        self.stream.status(self.healed.load(Ordering::Relaxed))
    }

    fn maintain(&self) {
        let _turn = lock(&self.turn);
        // Errors are reported through the status.
        drop(self.stream.barrier().and_then(|()| self.step(false)));
    }

    fn resync(&self, is_new: bool) -> Result<()> {
        let _turn = lock(&self.turn);
        let compared =
            self.stream.barrier().and_then(|()| self.compare_all()).and_then(|()| self.stream.barrier());
        let done = match self.stream.absent().map_or(compared, |_| self.bring_back(is_new)) {
            // The second attempt may make room by giving up the member's previous state.
            Err(_) if self.is_full() => self.bring_back(is_new),
            done => done,
        };
        done.and_then(|()| self.stream.restore_roles()).map_err(|e| match self.status().out {
            Some(out) => refused(out.side, out.fault),
            None => Error::io("compare", "the sides")(e),
        })
    }

    fn closed(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    fn abandon(&self) {
        self.stream.stop();
    }

    fn end(&self) {
        self.stream.end(self.is_closed.load(Ordering::Relaxed));
    }
}

fn refused(member: Side, fault: SideFault) -> Error {
    if fault == SideFault::Locked { Error::Locked } else { Error::Mirror { side: member, fault } }
}
