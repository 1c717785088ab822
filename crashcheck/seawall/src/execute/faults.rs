//! Steps that inject I/O errors and check how the running engine responds.
//!
//! Their crash states are explored like those of any other step.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use seawall::Error;
use seawall::Vote;
use seawall::vfs::mem::{Call, CallKind, Fault, Faults, SyncFailure};
use seawall::vfs::{Access, File, Vfs};
use seawall_testkit::faults::Inject;

use super::App;
use crate::oracle::{Act, Event, What};
use crate::random::payload;
use crate::step::{GROUPS, Kind, Step};

const EINTR: i32 = 4;
/// EIO, ENOSPC, EDQUOT, EINTR, EROFS, EMFILE and ENOMEM. `None` means short reads and writes.
pub(crate) const ERRORS: [Option<i32>; 8] =
    [Some(EIO), Some(28), Some(122), Some(EINTR), Some(30), Some(EMFILE), Some(12), None];
/// Calls that need a file descriptor.
const OPENING: [CallKind; 3] = [CallKind::Create, CallKind::Open, CallKind::List];
/// Errors that affect only writes: the disk is full or read-only.
const OF_WRITING: [Option<i32>; 3] = [Some(28), Some(122), Some(30)];
/// Calls that modify nothing.
const READING: [CallKind; 7] = [
    CallKind::Open,
    CallKind::List,
    CallKind::Len,
    CallKind::Read,
    CallKind::TryLock,
    CallKind::IsNamed,
    CallKind::AvailableSpace,
];

/// The error number of an I/O error.
pub const EIO: i32 = 5;

/// The error number for too many open files.
pub const EMFILE: i32 = 24;

/// The number of restarts on a full disk. It exceeds the number of segments in the reserve.
pub(super) const FULL_DISK_RESTARTS: u8 = 5;

/// The fsync failure modes, indexed by the low bits of the salt.
pub(crate) const FAILURES: [SyncFailure; 4] =
    [SyncFailure::KeptClean, SyncFailure::Reverted, SyncFailure::Late, SyncFailure::Partial];

impl App {
    /// Runs a step that injects an error.
    pub(super) fn inject(&mut self, step: Step) {
        self.faulty = true;
        match step.kind {
            Kind::FailSync => self.fail_sync(step.salt, |app| app.inner(step.salt >> 5)),
            Kind::FailMerge if step.salt >= 192 => self.fail_sync(step.salt, |app| app.merge(0)),
            Kind::FailMerge => self.fail(step.salt.into(), |app| app.merge(0)),
            Kind::Interrupt => self.disturb_write(step.salt, Fault::Errno(EINTR)),
            // A write is cut within its first unit, or few would lose anything but padding.
            Kind::ShortWrite => {
                self.disturb_write(step.salt, Fault::ShortWrite(if self.unit == 512 { 100 } else { 700 }))
            }
            Kind::NoSpace => self.no_space(step.salt),
            Kind::ReadError => self.read_error(step.salt),
            Kind::Errno => self.errno = step.salt,
            Kind::SecondErrno => self.second = Some(step.salt),
            Kind::Fail => {
                let nth = u64::from(self.errno >> 4) * 32 + u64::from(step.salt >> 3);
                self.fail(nth, |app| app.failing(step.salt));
            }
            other => unreachable!("{other:?} injects nothing"),
        }
    }

    /// Makes the `n`-th subsequent call of the given kinds fail, once.
    pub(super) fn arm(&self, n: u64, kinds: &'static [CallKind], fault: Fault) {
        let seen = AtomicU64::new(0);
        let faults = move |call: &Call| {
            (kinds.contains(&call.kind) && seen.fetch_add(1, Ordering::Relaxed) == n).then_some(fault)
        };
        self.set_faults(Some(Arc::new(faults)));
    }

    pub(super) fn disarm(&self) {
        self.set_faults(None);
    }

    pub(super) fn set_faults(&self, faults: Option<Faults>) {
        self.armed.replace(faults.clone());
        self.disk.0.set_faults(faults);
    }

    /// Runs a check with the armed fault suspended, so that its calls neither trigger it nor count towards it.
    pub(super) fn disarmed(&mut self, check: impl FnOnce(&mut Self)) {
        let armed = self.armed.take();
        self.disarm();
        check(self);
        self.set_faults(armed);
    }

    /// Runs the selected operation while an error is armed.
    fn inner(&mut self, choice: u8) {
        let step = |kind| Step::new(kind, choice);
        match choice % 8 {
            0 => self.overlap(16),
            1 => self.overlap(choice),
            2 => self.rotate(0),
            3 => self.planned(Step::new(Kind::Publish, 7)),
            4 => self.planned(step(Kind::Overwrite)),
            5 => self.planned(step(Kind::AppendLarge)),
            6 => self.planned(step(Kind::Batch)),
            _ => self.close(0),
        }
    }

    /// Fails one fsync. The engine must acknowledge nothing afterwards, and the next open decides the outcomes.
    fn fail_sync(&mut self, salt: u8, during: impl FnOnce(&mut Self)) {
        let behaviour = FAILURES[usize::from(salt & 3)];
        if behaviour == SyncFailure::Late {
            self.event(Event::Lied);
        }
        let kinds = &[CallKind::SyncData, CallKind::SyncAll, CallKind::SyncDir];
        self.arm(u64::from(salt >> 2 & 7), kinds, Fault::FailSync(behaviour));
        during(self);
        self.go_on();
        if behaviour == SyncFailure::Late {
            // End the run here, because later steps would depend on what was lost.
            self.engine = None;
        }
    }

    /// Checks that a poisoned engine refuses writes while the error is still armed, then reopens the store.
    pub(super) fn go_on(&mut self) {
        if self.engine.is_some() && self.poisoned {
            self.vote();
            self.vote();
        }
        self.disarm();
        if !self.works() {
            self.reopen(false);
        }
    }

    /// Saves a higher vote and returns whether it is durable.
    fn vote(&mut self) -> bool {
        let term = 1 + self.live_term();
        let vote = Vote::new(term, 0, payload(term, 6));
        self.batch(vec![Act::new(GROUPS[1], What::Vote(vote))])
    }

    /// Injects one interrupted or short write, which the engine must retry transparently.
    fn disturb_write(&mut self, salt: u8, fault: Fault) {
        // An earlier error may have poisoned the engine after its batch was acknowledged.
        if self.engine().status().poison.is_some() {
            return self.reopen(false);
        }
        self.arm(u64::from(salt & 3), &[CallKind::Write], fault);
        self.inner(2 + (salt >> 2) % 6);
        self.disarm();
        if !self.works() {
            self.fault("P12", format!("{fault:?} on a write must be retried, but the engine failed"));
            self.reopen(false);
        }
    }

    /// Fills the disk. Refused entries must change nothing, and votes and restarts must still work.
    fn no_space(&mut self, salt: u8) {
        // Only an open notices that a preallocated segment was truncated and no longer reserves space.
        let mut spares = self.disk.0.image().files.into_iter().filter(|(name, _)| name.starts_with("spare-"));
        if self.is_damaged()
            && spares.any(|(_, content)| content.len < seawall_format::space::MIN_SEGMENT_BYTES)
        {
            self.reopen(false);
            if !self.works() {
                return;
            }
        }
        if salt & 0x80 != 0 {
            self.copy_sparsely();
        }
        // Fill the reserve first. The test is whether it lasts.
        self.maintain(0);
        let mem = self.disk.0.clone();
        mem.leave_free(u64::from(salt));
        for n in 0..6 {
            let kind = if n % 3 == 2 { Kind::Publish } else { Kind::AppendLarge };
            self.planned(Step::new(kind, salt.wrapping_add(n * 2)));
            if self.poisoned {
                break;
            }
        }
        if salt & 4 != 0 && !self.poisoned {
            self.rotate_or_refuse();
        }
        // Votes must keep working between refused entries and after any number of restarts.
        for n in 0..FULL_DISK_RESTARTS {
            // If an entry is accepted, it must not use the space that votes need. The small one fits a new segment.
            for kind in [Kind::Append, Kind::AppendLarge] {
                if self.works() {
                    self.planned(Step::new(kind, n));
                }
                self.votes_on_full_disk();
            }
            if salt & 2 != 0 && self.works() {
                self.close(1);
            } else {
                self.reopen(false);
            }
        }
        mem.set_capacity(None);
        if self.engine.is_none() {
            self.reopen(false);
        }
    }

    /// Saves more votes than fit in the active segment, which forces use of the reserve.
    pub(super) fn votes_on_full_disk(&mut self) {
        for _ in 0..4 * self.stretch {
            if self.works() && !self.vote() {
                return self.fault("P17", "a vote was refused on a full disk".into());
            }
        }
    }

    /// Appends until the disk is full.
    fn rotate_or_refuse(&mut self) {
        for n in 0..16 {
            let before = self.history.events.len();
            self.planned(Step::new(Kind::AppendLarge, 4 + n % 2));
            let refused = self.history.events[before..].iter().any(|e| matches!(e, Event::Never(_)));
            if self.poisoned || refused {
                return;
            }
        }
    }

    /// Fails a read during recovery. The open may fail, but must not report a loss, and the next must be exact.
    fn read_error(&mut self, salt: u8) {
        self.close_quietly();
        self.arm(u64::from(salt & 63), &[CallKind::Read, CallKind::List], Fault::Errno(EIO));
        self.open_twice();
    }

    /// Opens with an error armed, and again without it if that fails. Neither open may report a loss.
    fn open_twice(&mut self) {
        let first = self.try_open();
        self.disarm();
        let alarm = match &first {
            Err(e @ Error::Corrupt { .. }) => Some(e.to_string()),
            Ok((_, report)) if report.is_alarm() => Some(report.to_string()),
            _ => None,
        };
        if let Some(alarm) = alarm.filter(|_| !self.is_damaged()) {
            self.fault("P12", format!("a call failed, and open said {alarm}"));
        }
        match first {
            Ok((engine, report)) => self.opened(engine, &report),
            Err(_) => self.open(),
        }
    }

    /// Fails one call of any kind, and optionally all later ones. The next open must be exact.
    fn fail(&mut self, nth: u64, during: impl FnOnce(&mut Self)) {
        let error = ERRORS[usize::from(self.errno & 7)];
        let sticky = self.errno & 8 != 0 && error != Some(EINTR) && error.is_some();
        let second = self.second.take().map(|s| (ERRORS[usize::from(s & 7)], nth + 1 + u64::from(s >> 3)));
        let seen = [AtomicU64::new(0), AtomicU64::new(0)];
        let no_descriptor = error == Some(EMFILE) && second.is_none_or(|(error, _)| error == Some(EMFILE));
        let strike = move |call: &Call, error: Option<i32>, seen: &AtomicU64, hit: &dyn Fn(u64) -> bool| {
            let fault = match (error, call.kind) {
                (Some(EMFILE), kind) if !OPENING.contains(&kind) => return None,
                (error, kind) if OF_WRITING.contains(&error) && READING.contains(&kind) => return None,
                (Some(errno), _) => Fault::Errno(errno),
                (None, CallKind::Write) => Fault::ShortWrite(100),
                (None, CallKind::Read) => Fault::ShortRead(100),
                _ => return None,
            };
            hit(seen.fetch_add(1, Ordering::Relaxed)).then_some(fault)
        };
        let faults = move |call: &Call| {
            let first = strike(call, error, &seen[0], &|n| n == nth || sticky && n > nth);
            let second = second.and_then(|(error, at)| strike(call, error, &seen[1], &|n| n == at));
            first.or(second)
        };
        self.set_faults(Some(Arc::new(faults)));
        during(self);
        if self.engine.is_some() && self.poisoned && no_descriptor {
            self.fault("P17", "running out of file descriptors poisoned the engine".into());
        }
        self.go_on();
    }

    /// Runs the selected operation for a `fail` step.
    fn failing(&mut self, salt: u8) {
        match salt & 7 {
            0 => {
                self.overlap(16);
                self.planned(Step::new(Kind::Vote, 0));
            }
            1 => {
                self.close_quietly();
                self.open_twice();
            }
            2 => self.rotate(0),
            3 => self.planned(Step::new(Kind::Publish, 7)),
            4 => self.planned(Step::new(Kind::CompactOwned, 3)),
            5 => self.maintain(1),
            6 => self.planned(Step::new(Kind::Install, 1)),
            _ => self.close(0),
        }
    }

    /// Simulates a sparse copy of the store, which turns preallocated segments into holes.
    fn copy_sparsely(&mut self) {
        self.close_quietly();
        let mem = self.disk.0.clone();
        for name in mem.list("").expect("no fault is armed").iter().filter(|name| name.starts_with("spare-"))
        {
            let file = mem.open(name, Access::ReadWrite).expect("it is there");
            let len = file.len().expect("it is open");
            let copied = file.set_len(0).and_then(|()| file.set_len(len)).and_then(|()| file.sync_all());
            copied.expect("no fault is armed");
        }
        self.open();
    }
}
