//! Reads in the middle of another operation.
//!
//! Just before selected calls of the file system, the thread that runs the step wakes a second thread and waits while
//! that one reads, scans or scrubs. Only one runs at a time, so a scenario is deterministic. The exception is a reader
//! that waits for the paused thread: the step then goes on after [`MAX_PAUSE`] and is not paused again. That is a
//! valid interleaving too, so time never decides whether a check fails.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use seawall::vfs::mem::{Call, CallKind, Fault};
use seawall::{Engine, Entry, Error, GroupId};

use super::Running;
use crate::oracle::Group;
use crate::simulator::machine::Volume;
use crate::simulator::step::probe::{Method, Pauses};
use crate::violation::{Judged, ensure, silent};

const CHECK: &str = "overlapping read";
const EIO: i32 = 5;
const MAX_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSES_IN_A_STEP: u32 = 16;

/// The calls of each variant of [`Pauses`].
const PAUSED_CALLS: [&[CallKind]; 3] = [
    &[CallKind::SyncDir],
    &[CallKind::SyncDir, CallKind::Rename, CallKind::Remove],
    &[CallKind::SyncDir, CallKind::SetLen, CallKind::SyncAll, CallKind::SyncData],
];

thread_local! {
    static READER: Cell<Option<Reader>> = const { Cell::new(None) };
}

/// How the second thread reads.
#[derive(Clone, Copy)]
pub(super) struct Reader {
    pub method: Method,
    pub at: Pauses,
    /// The mirror member that fails this reader's reads, so that they go to the other one.
    pub failing: Option<usize>,
}

/// The reader that runs on this thread, if any.
pub(super) fn current_reader() -> Option<Reader> {
    READER.get()
}

/// The paused thread's end of the hand-off.
pub(super) struct Pause {
    calls: &'static [CallKind],
    left: u32,
    wake: Sender<()>,
    done: Receiver<()>,
}

impl Pause {
    /// Lets the reader run if the call is a selected one. Returns whether later calls may be paused.
    pub(super) fn before(&mut self, call: CallKind) -> bool {
        if !self.calls.contains(&call) {
            return true;
        }
        self.left -= 1;
        self.wake.send(()).is_ok() && self.done.recv_timeout(MAX_PAUSE).is_ok() && self.left > 0
    }
}

impl Reader {
    pub(super) fn fault(self, member: usize, call: &Call) -> Option<Fault> {
        (self.failing == Some(member) && call.kind == CallKind::Read).then_some(Fault::Errno(EIO))
    }

    /// Checks that reads of the groups match the model.
    fn check(self, engine: &Engine<Volume>, groups: &[(GroupId, Group)]) -> Judged {
        let Self { method, failing, .. } = self;
        match self.first_difference(engine, groups) {
            // The failing member may be the only one that has the file open.
            Err(Error::Io { .. }) if failing.is_some() => Ok(()),
            Err(e) => Err(silent(CHECK, format!("{method:?} of sound entries failed: {e}"))),
            Ok(wrong) => {
                ensure(wrong.is_none(), CHECK, || format!("{method:?}: {}", wrong.unwrap_or_default()))
            }
        }
    }

    fn first_difference(
        self,
        engine: &Engine<Volume>,
        groups: &[(GroupId, Group)],
    ) -> seawall::Result<Option<String>> {
        if let Method::Scrub = self.method {
            let mut lost = engine.scrub(u64::MAX)?.lost;
            lost.retain(|lost| groups.iter().any(|(id, _)| lost.group() == Some(*id)));
            return Ok((!lost.is_empty()).then(|| format!("sound entries were reported as lost: {lost:?}")));
        }
        for (id, group) in groups {
            let range = group.first..group.last.index.next();
            let mut found = Vec::new();
            if let Method::Read = self.method {
                found = engine.read(*id, range, u64::MAX)?;
            } else {
                engine.scan(*id, range, |view| {
                    let id = view.id;
                    let leader = view.leader;
                    let kind = view.kind;
                    found.push(Entry { id, leader, kind, data: view.data.into() });
                    ControlFlow::Continue(())
                })?;
            }
            if !found.iter().eq(group.entries.values()) {
                return Ok(Some(format!("group {id} has other entries than the model")));
            }
        }
        Ok(None)
    }
}

impl Running<'_> {
    /// Runs `step` while a second thread reads the intact groups other than `changed`.
    pub(super) fn overlapped(
        &mut self,
        reader: Reader,
        changed: Option<GroupId>,
        step: impl FnOnce(&mut Self) -> Judged,
    ) -> Judged {
        let engine = self.engine;
        let is_redundant = engine.status().mirror.is_some_and(|mirror| mirror.out.is_none());
        let reader = Reader { failing: reader.failing.filter(|_| is_redundant), ..reader };
        let mut groups: Vec<_> = self.state().groups.clone().into_iter().collect();
        groups.retain(|(id, _)| Some(*id) != changed && !self.scenario.damage.blocks(*id));
        let ((wake, woken), (finished, done)) = (channel(), channel());
        let pause = Pause { calls: PAUSED_CALLS[reader.at as usize], left: MAX_PAUSES_IN_A_STEP, wake, done };
        self.scenario.disks.set_pause(Some(pause));
        std::thread::scope(|scope| {
            let reading = scope.spawn(move || {
                READER.set(Some(reader));
                woken.iter().try_for_each(|()| {
                    // The step may have stopped waiting.
                    reader.check(engine, &groups).inspect(|()| finished.send(()).unwrap_or_default())
                })
            });
            let stepped = crate::panics::quiet_result(|| step(self));
            // Closes the channel, which ends the reader.
            self.scenario.disks.set_pause(None);
            let read = reading.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            read.and(stepped.unwrap_or_else(|panic| panic!("{panic}")))
        })
    }
}
