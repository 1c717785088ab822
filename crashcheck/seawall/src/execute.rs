//! Runs a sequence of steps on the real engine and records what it does to a simulated disk.
//!
//! Each event in the history has a marker in the disk trace, which tells the explorer what had been promised at any
//! crash point. A batch is marked as issued before it is submitted, and as acknowledged only after the engine reports
//! it durable. After every step, the whole readable state is compared with the model.

mod backup;
mod compression;
mod corruption;
mod faults;
mod growth;
mod mapped;
mod merge;
mod overlap;
mod records;
mod restart;
mod snapshots;
mod stalled;

use std::cell::RefCell;
use std::mem::ManuallyDrop;
use std::sync::{Arc, Mutex};

use seawall::vfs::mem::{Faults, Image};
use seawall::{CreateOptions, Engine, Error, Ticket, WriteBatch};
use seawall::{Entry, GroupId, Index, Outcome, Position, SnapshotFault};

use crate::audit::Kept;
use crate::difference::difference;
use crate::inject::{FaultyVfs, forget_sites};
use crate::number_of;
use crate::observe::observe;
#[doc(hidden)]
pub use crate::options::{create_options, open, open_options};
use crate::oracle::{Act, Event, History, Moment, Refusal, State, What};
use crate::panics::quiet_result;
use crate::random::payload;
use crate::sequence::Sequence;
use crate::step::{GROUPS, Kind, Planner, Step};
use crate::violation::{false_alarm, p22, silent};
pub(crate) use corruption::IN_PLACE;
pub use corruption::{CORRUPTIONS, Corruption, CorruptionTarget, LastingCorruption, damages, heal};
use crashcheck_core::subject::Violation;
use crashcheck_core::trace::Trace;
pub use faults::{EIO, EMFILE};
pub(crate) use faults::{ERRORS, FAILURES};
pub use seawall_testkit::operations::{add_to_batch, refusal, write_batch, write_snapshot};
use snapshots::receive_snapshot;
pub use stalled::{stall, stalls};

/// The value of every trace marker. Only their count matters.
const MARK: u32 = 0;

/// One executed sequence.
#[derive(Debug)]
pub struct Run {
    /// What was run.
    pub sequence: Sequence,
    /// The operations on the disk.
    pub trace: Trace,
    /// The calls to the engine and their results.
    pub history: History,
    /// The number of events before the recording began.
    pub before: usize,
    /// A hash of each moment in the history, used to deduplicate crash states.
    pub keys: Vec<u64>,
    /// The quarantined data and audit events that must survive, from each event count onwards.
    pub kept: Vec<(usize, Arc<Kept>)>,
    /// The corruption that recovery need not repair. All of it precedes the recording.
    pub lasting: Vec<LastingCorruption>,
    /// The log position of each batch, if the engine returned one.
    pub positions: Vec<Option<Position>>,
    /// The number of events before the last step began.
    pub last_step_at: usize,
    /// Violations that occurred without a crash.
    pub wrong: Vec<Violation>,
    /// The disk at the end.
    pub image: Image,
}

impl Run {
    /// Returns the records of corruption that must survive after `events` events, if there was any corruption.
    #[must_use]
    pub fn kept_after(&self, events: usize) -> Option<&Arc<Kept>> {
        kept_after(&self.kept, events)
    }
}

/// Runs a sequence.
pub fn execute(sequence: &Sequence) -> Run {
    let mut app = App::create(sequence, &options_of(sequence));
    let mut last_step_at = 0;
    for step in &sequence.steps {
        if app.engine.is_none() {
            break;
        }
        last_step_at = app.history.events.len();
        if let Err(panic) = quiet_result(|| app.step(*step)) {
            app.panicked(&panic);
        }
    }
    app.finish(sequence, last_step_at)
}

/// The simulated application, which calls the engine and keeps the model in step with it.
#[derive(Default)]
pub(super) struct App {
    pub(super) disk: FaultyVfs,
    segment_bytes: u64,
    /// The ratio of the longest segment to the shortest in this sequence.
    stretch: u64,
    unit: u64,
    pub(super) engine: Option<Engine<FaultyVfs>>,
    history: History,
    before: usize,
    kept: Vec<(usize, Arc<Kept>)>,
    lasting: Vec<LastingCorruption>,
    /// The files that a failed open left only in the page cache. Such a quarantine copy counts once an open reports it.
    unfinished: Vec<String>,
    /// Whether peers can repair all current corruption.
    is_with_peers: bool,
    /// The corrupt entries whose frame has a duplicate. Once removed they get no repair, and the next open reports the frame.
    duplicated: Vec<seawall::Entry>,
    /// The page cache and the disk before recovering a corrupt store. After a failed fsync, recovery may read either.
    before_open: Option<[Image; 2]>,
    recording: bool,
    positions: Vec<Option<Position>>,
    /// Batches whose outcome is not known yet, with their tickets.
    tickets: Vec<(usize, Ticket<FaultyVfs>)>,
    /// Outcomes from callbacks, in order, that are marked in the trace but not yet added to the history.
    called: Arc<Mutex<Vec<(usize, Outcome)>>>,
    /// The number of outstanding callbacks.
    uncalled: usize,
    /// The engine reported that it is poisoned, or a batch's outcome was unknown.
    pub(super) poisoned: bool,
    pub(super) faulty: bool,
    /// The fault that is armed on the disk.
    armed: RefCell<Option<Faults>>,
    /// Selects the error for the next `fail` step.
    pub(super) errno: u8,
    /// Selects a second error to follow it, and its delay.
    pub(super) second: Option<u8>,
    serial: u64,
    wrong: Vec<Violation>,
}

impl App {
    fn create(sequence: &Sequence, options: &CreateOptions) -> Self {
        let from_nothing = sequence.from_nothing;
        let mut app = Self {
            segment_bytes: options.segment_bytes,
            stretch: if options.first_segment_bytes < options.segment_bytes { 4 } else { 1 },
            unit: options.unit.into(),
            recording: from_nothing,
            ..Self::default()
        };
        if from_nothing {
            app.create_with_failures(options);
            app.disk.0.record();
        }
        match Engine::create_in(&app.disk, options) {
            Ok(_) => app.event(Event::Created),
            Err(e) => app.fault("P1", format!("create failed unexpectedly: {e}")),
        }
        app.open();
        if app.engine.is_some() {
            app.prelude(sequence.groups);
        }
        if !from_nothing {
            app.record();
        }
        app
    }

    /// Restarts the recording, treating the current disk contents as durable.
    fn record(&mut self) {
        self.disk.0.record();
        self.recording = true;
        self.before = self.history.events.len();
        forget_sites();
    }

    fn prelude(&mut self, groups: usize) {
        for (n, id) in GROUPS.into_iter().take(groups).enumerate() {
            let vote = What::Vote(seawall::Vote::new(2, 0, payload(900 + n as u64, 8)));
            let entries =
                (1..=3).map(|index| What::Append(Entry::command(index, 2, payload(index + 10, 30))));
            let whats = [What::Create(None), vote].into_iter().chain(entries).chain([What::Commit(Index(1))]);
            self.batch(whats.map(|what| Act::new(id, what)).collect());
        }
    }

    /// Records a panic and leaks the engine and its tickets, because it may still hold its locks.
    fn panicked(&mut self, text: &str) {
        self.wrong.push(p22(text));
        std::mem::forget(self.engine.take());
        std::mem::forget(std::mem::take(&mut self.tickets));
    }

    fn finish(mut self, sequence: &Sequence, last_step_at: usize) -> Run {
        self.engine = None;
        self.poll();
        let trace = self.disk.0.take_trace();
        let key = |(events, m): (usize, &Moment)| {
            let flags = (m.exists, m.closed, m.epoch, m.issued, m.lied, m.damaged);
            number_of(&(&m.allowed, flags, kept_after(&self.kept, events)))
        };
        Run {
            sequence: sequence.clone(),
            trace,
            keys: self.history.moments.iter().enumerate().map(key).collect(),
            history: self.history,
            before: self.before,
            kept: self.kept,
            lasting: self.lasting,
            positions: self.positions,
            last_step_at,
            wrong: self.wrong,
            image: self.disk.0.image(),
        }
    }

    /// Records a violation that occurred without a crash.
    pub(super) fn fault(&mut self, property: &'static str, text: String) {
        self.wrong.push(if property == "P12" { false_alarm(text) } else { silent(property, text) });
    }

    pub(super) fn event(&mut self, event: Event) {
        self.hear();
        self.history.add(event);
        if self.recording {
            self.disk.0.mark(MARK);
        }
    }

    /// Waits for the last batch by callback, which puts the marker in the trace at the exact moment of acknowledgement.
    fn call_back(&mut self) {
        let (number, ticket) = self.tickets.pop().expect("a batch was accepted");
        let (called, mem) = (self.called.clone(), self.disk.0.clone());
        let recording = self.recording;
        self.uncalled += 1;
        ticket.on_durable(move |outcome| {
            called.lock().expect("no panic under the lock").push((number, outcome));
            if recording && outcome != Outcome::Unknown {
                mem.mark(MARK);
            }
        });
    }

    /// Adds the outcomes that callbacks have reported to the history.
    fn hear(&mut self) {
        let called = std::mem::take(&mut *self.called.lock().expect("no panic under the lock"));
        for (number, outcome) in called {
            self.uncalled -= 1;
            if let Some(event) = self.settled(number, outcome) {
                self.history.add(event);
            }
        }
    }

    /// Checks a batch's outcome and converts it to an event. An unknown outcome has none.
    fn settled(&mut self, number: usize, outcome: Outcome) -> Option<Event> {
        match outcome {
            Outcome::Durable => {
                if self.poisoned {
                    self.fault("P16", format!("batch {number} was acknowledged by a poisoned handle"));
                }
                Some(Event::Ack(number))
            }
            Outcome::NotDurable => Some(Event::Never(number)),
            Outcome::Unknown => {
                if !self.faulty {
                    self.fault("P12", format!("batch {number} ended unknown without a fault"));
                }
                self.poisoned = true;
                None
            }
        }
    }

    /// Returns whether the engine is open and not poisoned.
    pub(super) fn works(&self) -> bool {
        self.engine.is_some() && !self.poisoned
    }

    pub(super) fn engine(&self) -> &Engine<FaultyVfs> {
        self.engine.as_ref().expect("steps run while a handle is open")
    }

    pub(super) fn step(&mut self, step: Step) {
        match step.kind {
            Kind::Rotate => self.rotate(step.salt),
            Kind::Reopen => self.restart(step.salt),
            Kind::Close => self.close(step.salt),
            Kind::Restarts => self.restarts(),
            Kind::Overlap => self.overlap(step.salt),
            Kind::Stall => self.stall(step.salt),
            Kind::Crowd => self.crowd(step.salt),
            Kind::Grow => self.grow(step.salt),
            Kind::Shrink => self.shrink(step.salt),
            Kind::Map => self.map(step.salt),
            Kind::Backup => self.back_up(step.salt),
            Kind::Record => self.change_records(step),
            Kind::Compress => self.compress(step.salt),
            Kind::Rot => self.corrupt(step.salt),
            Kind::Maintain => self.maintain(step.salt),
            Kind::Scatter => self.scatter(step.salt),
            Kind::Merge => self.merge(step.salt),
            Kind::Refused if step.salt >= 128 => self.refuse_behind_queue(step.salt),
            kind if kind.is_fault() => self.inject(step),
            _ => self.planned(step),
        }
        // A corrupt store is compared after its next recovery.
        if self.works() && !self.is_damaged() {
            self.compare();
            // An error may leave an obsolete file behind.
            if self.stretch > 1 && !self.faulty {
                self.measure_spares();
            }
        }
    }

    /// Runs maintenance. With an odd salt, it does so while a compaction is written but not yet durable.
    pub(super) fn maintain(&mut self, salt: u8) {
        if self.is_damaged() {
            // Some of the corrupt entries may be truncated before they are repaired.
            if salt & 2 != 0 && !self.scrub().is_empty() {
                self.planned(Step::new(Kind::Truncate, salt >> 2));
            }
            if !self.heal() {
                return;
            }
        }
        let mut flush = None;
        if salt & 1 == 1 {
            for acts in self.plan(salt & !1, |planner| planner.compact_to_commit()) {
                // With salt bit 16, the snapshot pointer is not durable either.
                if salt & 16 == 0 {
                    self.settle();
                }
                if !self.issue(acts) {
                    return;
                }
            }
            let Ok(begun) = self.begin_flush() else { return };
            flush = begun;
        }
        if let Err(e) = self.engine().maintain() {
            self.surprise("maintain", &e);
        }
        if flush.is_some() {
            self.end_flush(flush);
        }
    }

    /// Checks that a refused overwrite of queued entries does not cause them to be reported as durable.
    fn refuse_behind_queue(&mut self, salt: u8) {
        let acts = self.append_acts(salt);
        let id = acts[0].group;
        if !self.issue(acts) {
            return;
        }
        let Ok(flush) = self.begin_flush() else { return };
        let (durable, acts) = (self.history.now().live().groups[&id].last.index, self.append_acts(salt));
        let queued = self.issue(acts);
        self.acknowledge(flush.map(|flush| flush.sync()));
        if !queued || !self.works() {
            return self.settle();
        }
        let refused = self.plan(salt, |planner| planner.refused_overwrite(durable.next()));
        self.issue(refused);
        self.poll();
        let said = self.engine().group(id).map_or(durable, |group| group.durable_last);
        if !self.tickets.is_empty() && said != durable {
            self.fault("P1", format!("after a refusal the durable index is {said}, not {durable}"));
        }
        self.settle();
    }

    /// Runs a step that the planner turns into batches and snapshots.
    pub(super) fn planned(&mut self, step: Step) {
        for acts in self.plan(step.salt, |planner| planner.plan(step.kind)) {
            if acts[0].what.is_written() {
                self.snapshot(&acts[0], step.kind);
            } else {
                self.batch(acts);
            }
        }
    }

    /// Plans operations from the model's current state.
    fn plan<T>(&mut self, salt: u8, plan: impl FnOnce(&mut Planner<'_>) -> T) -> T {
        plan(&mut Planner::new(self.history.now().live(), &mut self.serial, salt))
    }

    /// Submits a batch, waits for it, and returns whether it is durable.
    pub(super) fn batch(&mut self, acts: Vec<Act>) -> bool {
        if !self.issue(acts) {
            return false;
        }
        let number = self.history.now().issued - 1;
        self.settle();
        self.history.events.contains(&Event::Ack(number))
    }

    /// Flushes until every batch has an outcome or the engine fails. When errors are injected, it drives the flushes
    /// itself instead of waiting, so that an engine that loses track of a batch cannot hang the test.
    fn settle(&mut self) {
        // A batch with a callback has no ticket to wait for.
        if !self.faulty && (self.uncalled == 0 || !self.tickets.is_empty()) {
            if let Some((_, ticket)) = self.tickets.last() {
                // `poll` collects the outcome of every ticket.
                let _ = ticket.wait();
            }
            return self.poll();
        }
        loop {
            match self.engine().begin_flush() {
                Ok(Some(flush)) => self.acknowledge([flush.sync()]),
                Ok(None) => return self.poll(),
                Err(e) => {
                    self.poll();
                    return self.surprise("begin_flush", &e);
                }
            }
        }
    }

    /// Submits a batch and returns whether the engine accepted it.
    pub(super) fn issue(&mut self, acts: Vec<Act>) -> bool {
        let expected = self.refuses(&acts);
        let batch = write_batch(&acts);
        if !self.engine().fits(&batch) {
            self.expect_too_large(batch);
            return false;
        }
        if let Some(refusal) = expected {
            self.expect_refusal(refusal, batch);
            return false;
        }
        let number = self.history.now().issued;
        let created = acts.iter().rfind(|a| a.what == What::Create(None)).map(|act| act.group);
        self.event(Event::Issue(acts));
        let result = self.engine().write(batch);
        match result {
            Ok(ticket) => {
                self.positions.push(Some(ticket.position()));
                self.tickets.push((number, ticket));
                if let Some(group) = created {
                    self.learn_incarnation(number, group);
                }
                true
            }
            Err(e) => {
                self.positions.push(None);
                self.event(Event::Never(number));
                self.surprise("write", &e);
                false
            }
        }
    }

    /// Returns the model's reason to refuse a batch, if it has one.
    fn refuses(&self, acts: &[Act]) -> Option<Refusal> {
        State::clone(self.history.now().live()).apply(acts).err()
    }

    /// Checks that an oversized batch is refused and changes nothing on disk.
    fn expect_too_large(&mut self, batch: WriteBatch) {
        let before = self.disk.0.image();
        let refused = self.engine().write(batch).map(drop);
        if !matches!(refused, Err(Error::TooLarge { .. })) || self.disk.0.image() != before {
            self.fault("P4", format!("a batch that does not fit must be refused as such: {refused:?}"));
        }
    }

    fn expect_refusal(&mut self, expected: Refusal, batch: WriteBatch) {
        let result = self.engine().write(batch);
        match result {
            Ok(_) => self.fault("P4", format!("a batch was accepted that must be refused as {expected:?}")),
            Err(e) if refusal(&e) == Some(expected) || self.poisoned => {}
            Err(e) => {
                self.fault("P4", format!("a batch must be refused as {expected:?} but failed with: {e}"))
            }
        }
    }

    fn learn_incarnation(&mut self, number: usize, group: GroupId) {
        let Ok(status) = self.engine().group(group) else { return };
        self.history.learn(number, |acts| {
            for act in acts.iter_mut().filter(|a| a.group == group) {
                if let What::Create(incarnation) = &mut act.what {
                    *incarnation = Some(status.incarnation);
                }
            }
        });
    }

    /// Handles an error that the model did not predict. It is a finding unless an injected fault explains it.
    pub(super) fn surprise(&mut self, doing: &str, error: &Error) {
        match error {
            Error::NoSpace { .. } | Error::OutOfDescriptors { .. } if self.faulty => {}
            Error::Poisoned { .. } | Error::NotAcknowledged { .. } if self.faulty => self.poisoned = true,
            // A failed read or file creation may fail only that call, without poisoning the engine.
            Error::Io { .. } | Error::Snapshot { fault: SnapshotFault::Unreadable { .. } } if self.faulty => {
                self.poisoned |= self.engine.as_ref().is_none_or(|e| e.status().poison.is_some());
            }
            e => self.fault("P12", format!("{doing} failed unexpectedly: {e}")),
        }
    }

    /// Adds every available outcome to the history.
    pub(super) fn poll(&mut self) {
        self.hear();
        let tickets = std::mem::take(&mut self.tickets);
        for (number, ticket) in tickets {
            match ticket.outcome() {
                None => self.tickets.push((number, ticket)),
                Some(outcome) => {
                    if let Some(event) = self.settled(number, outcome) {
                        self.event(event);
                    }
                }
            }
        }
    }

    /// Publishes or installs a snapshot.
    fn snapshot(&mut self, act: &Act, kind: Kind) {
        // The writer borrows the engine. Leak it on panic, because dropping it could panic again.
        let engine = ManuallyDrop::new(self.engine.take().expect("a handle is open"));
        let expected = self.refuses(std::slice::from_ref(act));
        let number = self.history.now().issued;
        // The batch counts as issued once all snapshot bytes are written.
        let store = if kind == Kind::Transfer { receive_snapshot } else { write_snapshot };
        let result = store(&engine, act, || {
            if expected.is_none() {
                self.event(Event::Issue(vec![act.clone()]));
                self.positions.push(None);
            }
        });
        self.engine = Some(ManuallyDrop::into_inner(engine));
        self.poll();
        match (result, expected) {
            (Ok(pointer), None) => {
                self.history.learn(number, |acts| {
                    if let What::Snapshot(s) | What::Install(s) = &mut acts[0].what {
                        s.digest = Some(pointer.digest);
                    }
                });
                if self.poisoned {
                    self.fault("P16", "a snapshot was published by a poisoned handle".into());
                }
                self.event(Event::Ack(number));
            }
            (Ok(_), Some(expected)) => {
                self.fault("P7", format!("a snapshot was accepted that must be refused as {expected:?}"))
            }
            (Err(e), Some(expected)) if refusal(&e) == Some(expected) || self.faulty => {}
            (Err(e), Some(expected)) => {
                self.fault("P7", format!("a snapshot must be refused as {expected:?}: {e}"))
            }
            (Err(e), None) => {
                let refused = matches!(e, Error::NoSpace { .. } | Error::OutOfDescriptors { .. });
                let never = refused || refusal(&e).is_some();
                if never && self.history.now().issued > number {
                    self.event(Event::Never(number));
                }
                self.surprise("publish", &e);
            }
        }
    }

    /// Appends until the set of files changes, which indicates a segment rotation.
    pub(super) fn rotate(&mut self, salt: u8) {
        let names = |app: &Self| app.disk.0.image().files.into_keys().collect::<Vec<_>>();
        let before = names(self);
        // A large state header can make a segment longer than the configured size.
        let newest = self.disk.0.image().files.into_iter().rfind(|(name, _)| name.ends_with(".seg"));
        let len = newest.map_or(0, |(_, file)| file.len);
        let most = (8 * self.stretch).max(len / 1_900 + 1);
        for _ in 0..most {
            let acts = self.plan(salt, |planner| planner.filler());
            if !self.batch(acts) || names(self) != before {
                return;
            }
        }
        self.fault("P17", format!("{most} batches of 1,900 bytes fit into a segment of {len}"));
    }

    fn append_acts(&mut self, salt: u8) -> Vec<Act> {
        self.plan(salt, |planner| planner.append())
    }

    /// Returns the second group's current term.
    pub(super) fn live_term(&self) -> u64 {
        crate::step::term_of(&self.history.now().live().groups[&GROUPS[1]])
    }

    /// Returns whether the history allows this state.
    pub(super) fn allows(&self, seen: &State) -> bool {
        self.history.now().allowed.iter().any(|state| state.admits(seen))
    }

    /// Compares the whole readable state with the model.
    pub(super) fn compare(&mut self) {
        let wanted = self.history.now().live().clone();
        match observe(self.engine()) {
            Ok(seen) if wanted.admits(&seen) => {}
            Ok(seen) => {
                let text = difference(&[wanted], &seen);
                self.fault("P1", format!("the open store: {text}"));
            }
            Err(e) => self.fault("P12", format!("the open store: {e}")),
        }
    }
}

fn kept_after(kept: &[(usize, Arc<Kept>)], events: usize) -> Option<&Arc<Kept>> {
    kept.iter().rfind(|(from, _)| *from <= events).map(|(_, kept)| kept)
}

/// Returns the options for a sequence. If it has a `grow` step, segments start at half their full size.
fn options_of(sequence: &Sequence) -> CreateOptions {
    let fixed = create_options(sequence.unit);
    if sequence.steps.iter().all(|step| step.kind != Kind::Grow) {
        return fixed;
    }
    let first_segment_bytes = if sequence.unit == 512 { 16 << 10 } else { 36 << 10 };
    CreateOptions { first_segment_bytes, segment_bytes: 2 * first_segment_bytes, ..fixed }
}
