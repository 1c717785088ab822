//! Tests a disk call that hangs. The application waits, abandons the store or is killed, and then reopens it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;

use seawall::vfs::mem::{Call, CallKind, MemVfs};
use seawall::{Error, WriteBatch};

use super::App;
use crate::inject::{FaultyVfs, current, with};
use crate::options::{create_options, open};
use crate::sequence::Sequence;
use crate::step::{Kind, Step};
use crashcheck_core::subject::Violation;

/// The application's response to a hung call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It waits, and the call returns.
    Waits,
    /// It abandons the store, and the call returns later.
    Abandons,
    /// It is killed, and the call never takes effect.
    Dies,
}

/// The kinds of call that can hang.
const HANGING: [CallKind; 4] = [CallKind::Write, CallKind::SyncData, CallKind::SyncAll, CallKind::SyncDir];
/// More such calls than the workload makes.
const CALLS: u64 = 64;
/// The number of batches in the workload, enough for several frames and segments.
const BATCHES: u8 = 7;

/// Returns every combination of hung call and response.
pub fn stalls() -> impl Iterator<Item = (u64, Answer)> {
    (0..CALLS).flat_map(|nth| [Answer::Waits, Answer::Abandons, Answer::Dies].map(|answer| (nth, answer)))
}

/// Blocks the `nth` call (from 0) until the returned sender is dropped, and notifies `tell` when it blocks.
fn hang(disk: &MemVfs, nth: u64, tell: Sender<bool>) -> Sender<()> {
    let (let_go, returns) = channel();
    let (seen, returns): (_, Mutex<Receiver<()>>) = (AtomicU64::new(0), Mutex::new(returns));
    disk.set_faults(Some(Arc::new(move |call: &Call| {
        if HANGING.contains(&call.kind) && seen.fetch_add(1, Ordering::Relaxed) == nth {
            tell.send(true).expect("the receiver is alive");
            // Returns when the sender is dropped.
            let _ = returns.lock().expect("one call hangs").recv();
        }
        None
    })));
    let_go
}

/// Writes a few frames while the `nth` call hangs, and returns the violations during the hang and after reopening.
/// Returns `None` if the workload makes fewer calls.
#[must_use]
pub fn stall(nth: u64, answer: Answer) -> Option<Vec<Violation>> {
    let mut app = App::create(&Sequence::of(Vec::new()), &create_options(512));
    // A call that only returns late is not a fault.
    app.faulty = answer != Answer::Waits;
    for salt in 0..BATCHES {
        let acts = app.plan(salt, |planner| planner.filler());
        app.issue(acts);
    }
    let last = app.engine().write(WriteBatch::new()).expect("an empty batch is accepted");
    let (tell, heard) = channel();
    let let_go = hang(&app.disk.0, nth, tell.clone());
    let fault = current();
    let writer = thread::spawn(move || {
        let _ = with(fault, || last.wait());
        drop(last);
        tell.send(false).expect("the receiver is alive");
    });
    if !heard.recv().expect("the writer signals before it exits") {
        // Dropping `app` closes the store, and none of those calls may hang.
        app.disarm();
        return None;
    }
    assert!(nth + 1 < CALLS, "CALLS is large enough to cover every call");
    let left = app.answer(answer);
    drop(let_go);
    writer.join().expect("it does not panic");
    app.disarm();
    app.disk = left.map_or(app.disk.clone(), FaultyVfs);
    app.poll();
    app.reopen(false);
    if app.works() {
        app.planned(Step::new(Kind::Batch, 0));
        app.compare();
    }
    Some(app.wrong)
}

impl App {
    /// Responds to the hung call. If the process dies, returns the disk as it was at that moment.
    fn answer(&mut self, answer: Answer) -> Option<MemVfs> {
        if answer == Answer::Waits {
            return None;
        }
        // A process may have passed on any acknowledgement that it received before it died.
        self.poll();
        let left = MemVfs::from_image(self.disk.0.image());
        self.engine().abandon();
        if answer == Answer::Dies {
            self.tickets.clear();
            self.engine = None;
            return Some(left);
        }
        // Remove unwritten batches newest first, because each depends on those before it.
        self.tickets.reverse();
        self.poll();
        if !self.tickets.is_empty() {
            self.fault("P29", "the store was abandoned, but a batch has no outcome".into());
        }
        self.engine = None;
        if !matches!(open(&self.disk.0), Err(Error::Locked)) {
            self.fault("P19", "the store was opened again while a call of the last handle hangs".into());
        }
        None
    }
}
