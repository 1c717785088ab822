//! What a host holds of a batch that it submitted.
//!
//! I own the ways to hear of an outcome: to ask, to wait, to be called back. I do not know what settles it (see commit).

use std::sync::Arc;
use std::time::Duration;

use super::leading::Gate;
use super::{Callback, Front, Shared};
use crate::types::{Outcome, Position};
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;

/// A submitted batch. Dropping it cancels nothing.
#[must_use = "the batch may be lost in a crash until the ticket says Durable"]
pub struct Ticket<V: Vfs = OsVfs> {
    pub(super) shared: Arc<Shared<V>>,
    position: Position,
    /// `None` if it was settled from the start, or is attended.
    gate: Option<Arc<Gate>>,
}

impl<V: Vfs> Ticket<V> {
    /// For what was submitted last.
    pub(crate) fn new(shared: Arc<Shared<V>>, front: &mut Front) -> Self {
        Self { shared, position: front.submitted, gate: front.gate(front.submitted) }
    }

    /// The last position that must be durable for this batch to be.
    #[must_use]
    pub fn position(&self) -> Position {
        self.position
    }

    /// The outcome, or `None` while the batch is in flight. Never blocks on the disk. Polling makes a background thread
    /// write and sync the batch; with [`Driver::Caller`](crate::Driver::Caller) the application must flush it.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        let front = self.shared.front();
        let outcome = front.outcome(self.position);
        if self.position > front.written {
            self.shared.attend_to(front);
        }
        outcome
    }

    /// Waits for the outcome. A lone caller writes and syncs on its own thread.
    #[must_use]
    pub fn wait(&self) -> Outcome {
        match &self.gate {
            Some(gate) => self.shared.follow(gate, self.position),
            None => self.shared.wait(self.position),
        }
    }

    /// As [`Ticket::wait`], but for so long at most, and never on this thread: `None` if the batch is not settled by
    /// then. With [`Driver::Caller`](crate::Driver::Caller) somebody else has to write it.
    #[must_use]
    pub fn wait_for(&self, most: Duration) -> Option<Outcome> {
        self.shared.wait_for(self.position, most)
    }

    /// Calls back once with the outcome: on the delivery thread, in position order, under no lock.
    /// A panic in the callback is caught and counted.
    pub fn on_durable(self, callback: impl FnOnce(Outcome) + Send + 'static) {
        self.call_back(callback, false);
    }

    /// As [`Ticket::on_durable`], for a callback that never blocks, such as one that wakes a task or sends into a
    /// channel. It is called at once, on the thread that made the batch durable, which saves waking another. While it
    /// runs the store makes nothing else durable.
    pub fn signal(self, callback: impl FnOnce(Outcome) + Send + 'static) {
        self.call_back(callback, true);
    }

    /// Lets the batch wait for the sync of a later one, where dropping the ticket begins a sync at once. For what is worth no
    /// sync of its own, such as a commit index. If no later one is asked for, the store begins it within 20 ms; with
    /// [`Driver::Caller`](crate::Driver::Caller) it never does.
    pub fn defer(mut self) {
        if self.gate.take().is_some() {
            self.shared.defer();
        }
    }

    fn call_back(mut self, callback: impl Callback, at_once: bool) {
        self.gate = None;
        self.shared.on_durable(self.shared.front(), self.position, callback, at_once);
    }
}

impl<V: Vfs> Drop for Ticket<V> {
    fn drop(&mut self) {
        if self.gate.take().is_some_and(|gate| !gate.is_led()) {
            self.shared.attend();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::mem::MemVfs;
    use crate::{CreateOptions, Driver, Engine, GroupId, Options, WriteBatch};

    #[test]
    fn what_is_deferred_becomes_durable_though_nobody_asks() {
        let vfs = MemVfs::default();
        Engine::create_in(&vfs, &CreateOptions::new(1, 1)).unwrap();
        let (engine, _) = Engine::open_in(vfs, Options::default()).unwrap();
        for group in 0..3 {
            let mut batch = WriteBatch::new();
            batch.create_group(GroupId(group));
            let ticket = engine.write(batch).unwrap();
            let (shared, position) = (ticket.shared.clone(), ticket.position);
            ticket.defer();
            let mut front = shared.front();
            while front.durable < position {
                front = shared.pause(front, None);
            }
        }
    }

    #[test]
    fn who_waits_no_longer_leaves_nothing_in_the_queue() {
        let vfs = MemVfs::default();
        Engine::create_in(&vfs, &CreateOptions { segment_bytes: 64 << 10, ..CreateOptions::new(1, 1) })
            .unwrap();
        let (engine, _) =
            Engine::open_in(vfs, Options { driver: Driver::Caller, ..Options::default() }).unwrap();
        let mut batch = WriteBatch::new();
        batch.create_group(GroupId(1));
        let ticket = engine.write(batch).unwrap();
        assert_eq!(ticket.wait_for(Duration::from_millis(1)), None);
        let frame = &ticket.shared.front().frames.queue[0].frame;
        assert!(frame.signals.is_empty() && frame.callbacks.is_empty());
    }
}
