//! A store in two directories: the side that an open goes on with, and the care of both after it.
//!
//! I own when a side is healed or brought back: by a thread, or a step with each `maintain`. Whatever that changes goes
//! through the stream, so nothing changes once the stream has stopped. I do not know when a write is acknowledged (see
//! `vfs::mirrored`).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::error::{Error, Result};
use crate::evidence::Event;
use crate::sides::{MirrorStatus, Side, SideFault};
use crate::sync::{Mutex, Worker, lock};
use crate::types::Shape;
use crate::vfs::Vfs;
use crate::vfs::mirrored::lanes::Phase;
use crate::vfs::mirrored::stream::Stream;

mod choose;
mod claim;
mod heal;
mod open;
mod patches;
mod preview;
mod resync;
mod rollback;

pub(crate) use open::{Opened, open};

/// Looks up the directory of a side by its name: another volume may be mounted there by now.
pub(crate) type Places<V> = Box<dyn Fn(Side) -> V + Send + Sync>;

/// Writes an event down, durably.
pub(crate) type Note = Box<dyn Fn(Event) -> Result<()> + Send + Sync>;

/// The pause after a side did not come back: at first, and at most.
const PAUSES: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(60)];

/// What a handle asks of its mirror, on whatever file system the sides are.
pub(crate) trait Tended: Send + Sync {
    fn status(&self) -> MirrorStatus;
    /// One step of what a thread would do.
    fn maintain(&self);
    /// Brings a side back that is out, which may be empty if it `is_new`; or compares all files.
    fn resync(&self, is_new: bool) -> Result<()>;
    /// The store was sealed by a close.
    fn closed(&self);
    fn abandon(&self);
    fn end(&self);
}

/// Who heals the sides and brings them back.
pub(crate) struct Tender<V: Vfs> {
    stream: Arc<Stream<V>>,
    places: Places<V>,
    shape: Shape,
    note: Note,
    /// Held for each step.
    turn: Mutex<()>,
    healed: AtomicU64,
    is_closed: AtomicBool,
    /// Whether a resync has begun to write since both members were last in.
    was_tried: AtomicBool,
}

impl<V: Vfs> Tender<V> {
    pub(crate) fn new(opened: Opened<V>, note: Note) -> Arc<Self> {
        let Opened { stream, places, shape, healed, .. } = opened;
        let (turn, is_closed, was_tried) = Default::default();
        let healed = AtomicU64::new(healed.len() as u64);
        Arc::new(Self { stream, places, shape, note, turn, healed, is_closed, was_tried })
    }

    /// Goes on in a thread, which nobody joins: it reads disks that may hang.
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

    /// Brings a side that is out a step further; with both in, heals what is suspected.
    fn step(&self, is_new: bool) -> io::Result<()> {
        let Some((side, phase)) = self.stream.absent() else {
            return std::iter::from_fn(|| self.stream.next_suspect())
                .try_for_each(|path| self.compare(&path));
        };
        let stepped = if phase == Phase::Out { self.begin(side, is_new) } else { self.go_on(side) };
        stepped.inspect_err(|e| self.stream.put_out(side, e.into()))
    }

    fn is_full(&self) -> bool {
        self.status().out.is_some_and(|out| out.fault == SideFault::Full)
    }

    fn bring_back(&self, is_new: bool) -> io::Result<()> {
        while self.stream.absent().is_some() {
            self.step(is_new)?;
            if let Some((_, Phase::Out)) = self.stream.absent() {
                return Err(io::Error::other("it was put out again"));
            }
        }
        Ok(())
    }
}

impl<V: Vfs> Tended for Tender<V> {
    fn status(&self) -> MirrorStatus {
        self.stream.status(self.healed.load(Ordering::Relaxed))
    }

    fn maintain(&self) {
        let _turn = lock(&self.turn);
        // The status says what became of a side.
        drop(self.stream.barrier().and_then(|()| self.step(false)));
    }

    fn resync(&self, is_new: bool) -> Result<()> {
        let _turn = lock(&self.turn);
        let compared = self.stream.barrier().and_then(|()| self.compare_all());
        let done = match self.stream.absent().map_or(compared, |_| self.bring_back(is_new)) {
            // The second attempt may make room by giving up the member's previous state.
            Err(_) if self.is_full() => self.bring_back(is_new),
            done => done,
        };
        done.map_err(|e| match self.status().out {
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

fn refused(side: Side, fault: SideFault) -> Error {
    if fault == SideFault::Locked { Error::Locked } else { Error::Mirror { side, fault } }
}
