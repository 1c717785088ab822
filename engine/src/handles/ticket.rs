//! [`Ticket`], [`Flush`] and [`Synced`]: the handles of writes that are not acknowledged yet.

use std::marker::PhantomData;
use std::time::Duration;

use seawall_format::types::{Outcome, Position};

use super::Erased;
use crate::commit::{RawFlush, RawSynced, RawTicket, TicketFuture};
use crate::types::error::Result;
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;

/// A receipt for a submitted batch, which yields its [`Outcome`].
///
/// The batch can be read at once, but a crash may lose it until the outcome is [`Outcome::Durable`]. To get the outcome,
/// block with [`wait`](Ticket::wait), poll with [`outcome`](Ticket::outcome), register a callback with
/// [`on_durable`](Ticket::on_durable), or `.await` the ticket.
///
/// Dropping a ticket does not cancel the batch: a background thread commits it. That thread does not exist with
/// [`Driver::Caller`](crate::Driver::Caller), where the application has to wait for a ticket.
#[must_use = "a crash may lose the batch until the ticket's outcome is `Durable`"]
pub struct Ticket<V: Vfs = OsVfs> {
    raw: RawTicket,
    vfs: Erased<V>,
}

impl<V: Vfs> Ticket<V> {
    pub(super) fn new(raw: RawTicket) -> Self {
        Self { raw, vfs: PhantomData }
    }

    /// The log position of the batch's last record. The batch is durable once the log is durable up to here.
    #[must_use]
    #[doc(hidden)]
    pub fn position(&self) -> Position {
        self.raw.position()
    }

    /// Returns the outcome, or `None` while the batch is in flight. Never blocks on the disk. Polling makes a background
    /// thread commit the batch; with [`Driver::Caller`](crate::Driver::Caller) the application must flush it.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        self.raw.outcome()
    }

    /// Blocks until the outcome is known. The calling thread may itself write and fsync the batch, together with those of
    /// other threads (group commit).
    #[must_use]
    pub fn wait(&self) -> Outcome {
        self.raw.wait()
    }

    /// Blocks until the outcome is known, or returns `None` after the timeout `most`. The batch may still become durable
    /// after that. The calling thread does no I/O, so with [`Driver::Caller`](crate::Driver::Caller) another thread must
    /// flush the batch.
    #[must_use]
    pub fn wait_for(&self, most: Duration) -> Option<Outcome> {
        self.raw.wait_for(most)
    }

    /// Calls `callback` once with the outcome, whether or not that is `Durable`.
    ///
    /// Callbacks run on the store's delivery thread, in position order and with no lock held, so they may block or use the
    /// engine. A panic is caught and counted. With [`Driver::Caller`](crate::Driver::Caller) this is [`Ticket::signal`].
    pub fn on_durable(self, callback: impl FnOnce(Outcome) + Send + 'static) {
        self.raw.on_durable(callback);
    }

    /// Like [`Ticket::on_durable`], but runs `callback` on the thread that completes the batch, which saves a thread switch.
    /// It must not block, because that delays later batches. Use it to wake a task or to send on a channel.
    pub fn signal(self, callback: impl FnOnce(Outcome) + Send + 'static) {
        self.raw.signal(callback);
    }

    /// Drops the ticket without starting an fsync, so that the batch can share the fsync of a later one. Use it for writes
    /// that are not urgent, such as a commit index. If no other fsync is requested, the store starts one within 20 ms,
    /// except with [`Driver::Caller`](crate::Driver::Caller).
    pub fn defer(self) {
        self.raw.defer();
    }
}

impl<V: Vfs> IntoFuture for Ticket<V> {
    type Output = Outcome;
    type IntoFuture = TicketFuture;

    fn into_future(self) -> TicketFuture {
        self.raw.into_future()
    }
}

/// A frame that has been written but not synced, as returned by [`Engine::begin_flush`](crate::Engine::begin_flush).
///
/// Call [`Flush::sync`] and then [`Synced::acknowledge`]. Dropping a `Flush` poisons the store.
#[must_use = "the frame is not durable until it is synced and acknowledged"]
pub struct Flush<V: Vfs = OsVfs> {
    raw: RawFlush,
    vfs: Erased<V>,
}

impl<V: Vfs> Flush<V> {
    pub(super) fn new(raw: RawFlush) -> Self {
        Self { raw, vfs: PhantomData }
    }

    /// Blocks until the frame's fsync returns. Several flushes may be synced concurrently and in any order. An error is
    /// reported by [`Synced::acknowledge`].
    pub fn sync(self) -> Synced<V> {
        Synced::new(self.raw.sync())
    }
}

/// A frame whose fsync has returned, successfully or not. Dropping it acknowledges the frame and discards any error.
#[must_use = "the frame's tickets do not complete until it is acknowledged"]
pub struct Synced<V: Vfs = OsVfs> {
    raw: RawSynced,
    vfs: Erased<V>,
}

impl<V: Vfs> Synced<V> {
    pub(super) fn new(raw: RawSynced) -> Self {
        Self { raw, vfs: PhantomData }
    }

    /// Reports the result of the fsync to the store. The frame's tickets become `Durable` as soon as all earlier frames
    /// are acknowledged too.
    ///
    /// # Errors
    /// [`Error::Poisoned`](crate::Error::Poisoned) if the fsync failed or the store was already poisoned.
    pub fn acknowledge(self) -> Result<()> {
        self.raw.acknowledge()
    }
}
