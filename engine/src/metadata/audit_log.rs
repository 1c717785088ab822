//! Reads and appends to the audit log, `EVIDENCE`, which records what is done to stored bytes other than
//! appending.
//!
//! An event is durable before the action that it describes. The file is a zero-filled ring, so an event needs
//! no new block and overwrites the oldest one. A handle rewrites the existing events before it adds its
//! first, because they may exist only in the page cache. Truncations, compactions and installs are not
//! recorded: the log has them.
//!
//! A file that was lost, or that has holes, needs new blocks. On a full disk an event that cannot be written
//! is logged and dropped, so that the store still opens and still blocks a corrupt group. Only a repair that
//! the application asked for is refused then. Each later event tries to write the file again.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub(crate) use seawall_format::evidence::{Act, Event, Evidence, FILE_LEN, NAME, Noted, SLOTS};
use seawall_format::evidence::{NOTHING, SECOND_RING, Slot, encode, examine, place};

use seawall_format::types::Epoch;

use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};
use crate::vfs::bad_sectors::remap;
use crate::vfs::write::write_all_at;
use crate::vfs::{Access, DynFile, DynVfs, File, is_full, read_checked, read_or_fill};

mod findings;

pub(crate) use findings::Findings;

const DOING: &str = "writing the audit log";
/// The text of the event after which no supervisor waits for its peers on account of an earlier cut.
pub(crate) const CUT_CONFIRMED: &str = "the end of the log: the wait for the peers is over";
/// The text of the event with which a supervisor treats a crash like a cut.
pub(crate) const CUT_POSSIBLE: &str = "the end of the log: waiting for the peers after a crash";
/// The text of the event with which a close keeps a crash from being forgotten.
pub(crate) const CRASH_UNCONFIRMED: &str = "the end of the log: not compared with the peers since a crash";

/// Why the ends of the logs must be compared with the peers'.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TailDoubt {
    None,
    /// A last write that was destroyed completely would have left no trace.
    Crash,
    /// A write was cut, or may have been.
    Cut,
}

/// The doubt that an event leaves, unless it has no effect on that.
fn doubt_after(event: &Event) -> Option<TailDoubt> {
    match event.act {
        Act::Cut if event.text.ends_with(".seg") && !event.bytes.is_empty() => Some(TailDoubt::Cut),
        Act::Cut if event.text == CUT_POSSIBLE => Some(TailDoubt::Cut),
        Act::Cut if event.text == CRASH_UNCONFIRMED => Some(TailDoubt::Crash),
        Act::Mended if event.text == CUT_CONFIRMED => Some(TailDoubt::None),
        _ => None,
    }
}

/// The events after the last one that is lost or overwritten, newest first.
fn newest_events(log: &Evidence) -> impl Iterator<Item = &Noted> {
    let numbered = log.events.iter().rev().zip((1..=log.newest()).rev());
    let is_next = |(noted, number): &(&Noted, u64)| noted.sequence == *number && !log.gone.contains(number);
    numbered.take_while(is_next).map(|(noted, _)| noted)
}

/// Whether it has every event from the creation of the store to `reached`, the newest that the high-water file records.
/// Otherwise the absence of an event proves nothing.
pub(crate) fn has_all_events(log: &Evidence, reached: u64) -> bool {
    // If the high-water file is lost together with this one, the numbers start at 1 again, with the event of that repair.
    let is_creation = |noted: &Noted| noted.sequence == 1 && noted.event.act == Act::Created;
    log.newest() >= reached && newest_events(log).any(is_creation)
}

/// The doubt that the events leave.
pub(crate) fn tail_doubt(log: &Evidence, reached: u64) -> TailDoubt {
    // An older copy of the file was put back. The events that it lacks may include a cut.
    if log.newest() < reached {
        return TailDoubt::Cut;
    }
    // A node cuts a write, and restarts after 64 repairs while a peer is still absent. It must go on waiting for that peer.
    let newest = newest_events(log).find_map(|noted| doubt_after(&noted.event));
    newest.unwrap_or(if has_all_events(log, reached) { TailDoubt::None } else { TailDoubt::Cut })
}

/// Reads the audit log. Corruption is described in the result, and is not an error.
pub(crate) fn read(vfs: &DynVfs, store: &[u8; 16]) -> Result<Evidence> {
    look(vfs, store, &mut Vec::new())
}

/// Like [`read`], and adds the offsets of transient misreads to `misread`.
pub(crate) fn look(vfs: &DynVfs, store: &[u8; 16], misread: &mut Vec<u64>) -> Result<Evidence> {
    let file = match vfs.open(NAME, Access::Read) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(missing()),
        other => other.map_err(Error::io("open", NAME))?,
    };
    let is_whole = |found: &Evidence| found.fault(0).is_none();
    read_checked(&file, 0..FILE_LEN, misread, is_whole, || {
        let mut raw = vec![0; usize::try_from(FILE_LEN).expect("small")];
        // Read the rings separately, so that one stale read cannot hide an event in both.
        let (first, second) = raw.split_at_mut(usize::try_from(SECOND_RING).expect("small"));
        match read_or_fill(&file, first, 0).and_then(|()| read_or_fill(&file, second, SECOND_RING)) {
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(missing()),
            Err(e) => Err(Error::io("read", NAME)(e)),
            Ok(()) => Ok(examine(&raw, store)),
        }
    })
}

fn missing() -> Evidence {
    Evidence { missing: true, ..Evidence::default() }
}

/// The audit log, open for appending from any thread.
pub(crate) struct AuditLog {
    vfs: DynVfs,
    store: [u8; 16],
    epoch: Epoch,
    newest: AtomicU64,
    is_incomplete: AtomicBool,
    tail_doubt: Mutex<TailDoubt>,
    /// Held while an event is written and synced. The file is `None` while there is no space to create it.
    end: Mutex<(Option<DynFile>, AppendState)>,
}

/// The state that the next event continues from.
#[derive(Default)]
struct AppendState {
    head: [u8; 32],
    /// The events found at open, which must be rewritten before the next one.
    unsettled: Vec<(u64, Slot)>,
    /// Events of an interrupted open in this epoch. This open repeats those actions without recording them
    /// twice.
    tried: Vec<Event>,
    findings: Findings,
    /// The event of a cut or a crash that is not in the file, although nothing there shows a gap.
    dropped_cut: Option<Event>,
}

impl AuditLog {
    /// Creates the file. Its first event syncs it, and the caller syncs the directory.
    pub(crate) fn create(vfs: &DynVfs, store: &[u8; 16], epoch: Epoch) -> io::Result<Self> {
        Ok(Self::after(vfs, Some(Self::zero_fill(vfs)?), store, epoch, 0, AppendState::default()))
    }

    fn zero_fill(vfs: &DynVfs) -> io::Result<DynFile> {
        let file = vfs.create(NAME)?;
        write_all_at(&file, &vec![0; usize::try_from(FILE_LEN).expect("small")], 0)?;
        Ok(file)
    }

    /// Replaces what is left of the file by an empty one with a durable name. `None` if there is no space for it.
    fn recreate(vfs: &DynVfs) -> io::Result<Option<DynFile>> {
        let remove = || match vfs.remove(NAME) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
        remove()?;
        match Self::zero_fill(vfs) {
            Err(e) if is_full(&e) => remove().map(|()| None),
            file => file.and_then(|file| vfs.sync_dir("").map(|()| Some(file))),
        }
    }

    /// Opens the file to append after `found`, or recreates it durably if it is missing. `reached` is the
    /// highest sequence number ever used.
    pub(crate) fn open(
        vfs: &DynVfs,
        store: &[u8; 16],
        epoch: Epoch,
        found: &Evidence,
        reached: u64,
    ) -> io::Result<Self> {
        let (newest, findings) = (found.newest().max(reached), Findings::of(found, reached));
        let with = |file, end| Self {
            tail_doubt: Mutex::new(tail_doubt(found, reached)),
            ..Self::after(vfs, file, store, epoch, newest, end)
        };
        if found.missing {
            return Ok(with(Self::recreate(vfs)?, AppendState { findings, ..AppendState::default() }));
        }
        let file = vfs.open(NAME, Access::ReadWrite)?;
        remap(&file, 0..FILE_LEN)?;
        assert_eq!(found.events.len(), found.slots.len(), "each event has one raw slot");
        let numbers = found.events.iter().map(|noted| noted.sequence);
        let unsettled: Vec<_> = numbers.zip(found.slots.iter().copied()).collect();
        // The high-water file is about to count these events as durable, even if no other follows.
        // The sync also covers a repair that an interrupted open has left in the page cache.
        Self::write(&file, &unsettled[unsettled.partition_point(|(sequence, _)| *sequence <= reached)..])?;
        let whole = found.gone.is_empty() && found.newest() == newest;
        let last = unsettled.last().filter(|_| whole);
        let head = last.map_or(NOTHING, |(_, slot)| *blake3::hash(slot).as_bytes());
        let of_this =
            found.events.iter().filter(|noted| noted.epoch == epoch && noted.event.act != Act::Found);
        let tried = of_this.map(|noted| noted.event.clone()).collect();
        Ok(with(Some(file), AppendState { head, unsettled, tried, findings, dropped_cut: None }))
    }

    fn after(
        vfs: &DynVfs,
        file: Option<DynFile>,
        store: &[u8; 16],
        epoch: Epoch,
        newest: u64,
        end: AppendState,
    ) -> Self {
        let (is_incomplete, end) = (file.is_none().into(), Mutex::new((file, end)));
        Self {
            vfs: vfs.clone(),
            store: *store,
            epoch,
            newest: newest.into(),
            is_incomplete,
            tail_doubt: Mutex::new(TailDoubt::None),
            end,
        }
    }

    pub(crate) fn tail_doubt(&self) -> TailDoubt {
        *lock(&self.tail_doubt)
    }

    /// Whether the file or an event could not be written because the disk was full.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.is_incomplete.load(Ordering::Relaxed)
    }

    /// The number of the newest event, which is durable.
    #[must_use]
    pub(crate) fn newest(&self) -> u64 {
        self.newest.load(Ordering::Acquire)
    }

    /// Durably records an event, unless an interrupted open already did. Call this before the action. On a
    /// full disk the event is dropped, unless its action can be refused.
    pub(crate) fn note(&self, event: Event) -> Result<()> {
        let (file, end) = &mut *lock(&self.end);
        self.note_locked(file, end, &event)?;
        if let Some(doubt) = doubt_after(&event) {
            *lock(&self.tail_doubt) = doubt;
        }
        Ok(())
    }

    /// Writes the event of a cut that was dropped on a full disk. Returns `false` if there is still no space for it.
    pub(crate) fn record_dropped_cut(&self) -> Result<bool> {
        let (file, end) = &mut *lock(&self.end);
        if let Some(event) = end.dropped_cut.clone() {
            self.note_locked(file, end, &event)?;
        }
        Ok(end.dropped_cut.is_none())
    }

    /// Whether the next open will verify this file.
    pub(crate) fn suspects(&self, path: &str) -> bool {
        lock(&self.end).1.findings.suspects(path)
    }

    /// Lets the findings expire if `is_healthy` returns `true`. No finding is recorded while it runs.
    pub(crate) fn clear_findings_if(&self, is_healthy: impl FnOnce() -> bool) -> Result<()> {
        let (file, end) = &mut *lock(&self.end);
        let withdrawal = is_healthy().then(|| end.findings.clear()).flatten();
        withdrawal.map_or(Ok(()), |event| self.note_locked(file, end, &event))
    }

    fn note_locked(&self, file: &mut Option<DynFile>, end: &mut AppendState, event: &Event) -> Result<()> {
        let is_written = self.append(file, end, event).map_err(Error::space(DOING, NAME))?;
        if let Some(doubt) = doubt_after(event) {
            let is_dropped = doubt != TailDoubt::None && !is_written && file.is_some();
            end.dropped_cut = is_dropped.then(|| event.clone());
        }
        if is_written {
            return Ok(());
        }
        if matches!(event.act, Act::Created | Act::Restored | Act::RestoredChunk) {
            return Err(Error::NoSpace { doing: DOING });
        }
        tracing::warn!(target: "seawall::evidence", act = ?event.act, what = event.text, "the disk is full; an event is not in the audit log");
        end.findings.record(event, 0);
        self.is_incomplete.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns `false` if there is no space.
    fn append(&self, file: &mut Option<DynFile>, end: &mut AppendState, event: &Event) -> io::Result<bool> {
        if file.is_none() {
            *file = Self::recreate(&self.vfs)?;
        }
        let Some(file) = file else { return Ok(false) };
        // Make the existing events durable in both rings before appending.
        if !end.unsettled.is_empty() && !Self::write(file, &end.unsettled)? {
            return Ok(false);
        }
        end.unsettled = Vec::new();
        if end.tried.contains(event) {
            return Ok(true);
        }
        while let Some(finding) = end.findings.due(self.newest()) {
            if !self.write_event(file, end, &finding)? {
                return Ok(false);
            }
        }
        if event.act == Act::Created {
            tracing::info!(target: "seawall::evidence", act = ?event.act, what = event.text, "evidence");
        } else {
            tracing::warn!(target: "seawall::evidence", act = ?event.act, what = event.text, "evidence");
        }
        metrics::counter!("seawall_evidence_events").increment(1);
        self.write_event(file, end, event)
    }

    fn write_event(&self, file: &DynFile, end: &mut AppendState, event: &Event) -> io::Result<bool> {
        let noted = Noted { sequence: self.newest() + 1, epoch: self.epoch, event: event.clone() };
        let raw = encode(&noted, &self.store, &end.head);
        if !Self::write(file, &[(noted.sequence, raw)])? {
            return Ok(false);
        }
        let before = self.newest.swap(noted.sequence, Ordering::AcqRel);
        assert_eq!(before + 1, noted.sequence, "event numbers are consecutive");
        end.head = *blake3::hash(&raw).as_bytes();
        end.findings.record(event, noted.sequence);
        Ok(true)
    }

    /// Writes slots into both rings and syncs them. Returns `false` if a write finds no space.
    fn write(file: &DynFile, slots: &[(u64, Slot)]) -> io::Result<bool> {
        let written = slots.iter().try_for_each(|(sequence, slot)| {
            write_all_at(file, slot, place(*sequence))?;
            write_all_at(file, slot, SECOND_RING + place(*sequence))
        });
        match written {
            Err(e) if is_full(&e) => return Ok(false),
            written => written?,
        }
        // A repaired copy that is only in the page cache would hide the damage from the next open.
        file.sync_data().inspect_err(|_| file.forget(0, FILE_LEN)).map(|()| true)
    }
}

#[cfg(test)]
mod tests {
    use seawall_format::layout::Field;

    use super::*;
    use crate::vfs::Vfs;
    use crate::vfs::mem::MemVfs;

    const STORE: [u8; 16] = *b"evidence's store";

    fn audit_log(events: u64) -> (MemVfs, AuditLog) {
        let vfs = MemVfs::new();
        let audit_log = AuditLog::create(&vfs.erased(), &STORE, Epoch(3)).unwrap();
        (1..=events)
            .for_each(|n| audit_log.note(Event::new(Act::Cut, format!("number {n}"), n..n + 9)).unwrap());
        (vfs, audit_log)
    }

    /// Flips a bit of the byte at `at`, and reads the audit log.
    fn damaged(vfs: &MemVfs, at: u64, bit: u64) -> Evidence {
        let file = vfs.open(NAME, Access::ReadWrite).unwrap();
        let mut byte = [0];
        read_or_fill(&file, &mut byte, at).unwrap();
        write_all_at(&file, &[byte[0] ^ 1 << bit], at).unwrap();
        read(&vfs.erased(), &STORE).unwrap()
    }

    #[test]
    fn events_are_read_back_and_the_oldest_is_overwritten() {
        for events in [0, 1, 5, SLOTS - 1, SLOTS, SLOTS + 1, 3 * SLOTS + 7] {
            let (vfs, _) = audit_log(events);
            let found = read(&vfs.erased(), &STORE).unwrap();
            assert_eq!(found.fault(events), None, "{events}");
            assert_eq!(found.newest(), events);
            assert_eq!(found.events.len() as u64, events.min(SLOTS));
            assert!(found.events.iter().all(|n| n.event.text == format!("number {}", n.sequence)));
        }
    }

    #[test]
    fn any_bit_flip_is_detected_and_loses_no_event() {
        let (vfs, _) = audit_log(5);
        for bit in 0..4 * Slot::LEN as u64 * 8 {
            let found = damaged(&MemVfs::from_image(vfs.image()), bit / 8, bit % 8);
            assert_eq!(found.events.len(), 5, "bit {bit}");
            assert_eq!(found.half, [bit / 8 / Slot::LEN as u64 + 1], "bit {bit}");
        }
    }

    #[test]
    fn missing_events_are_reported() {
        let (vfs, _) = audit_log(5);
        let two = 2 * Slot::LEN as u64 + 50;
        damaged(&vfs, two, 0);
        let found = damaged(&vfs, SECOND_RING + two, 0);
        assert_eq!((found.gone.clone(), found.newest()), (vec![3], 5));
        assert!(found.fault(5).is_some_and(|what| what.contains("gone")));
        // The high-water file's event number reveals an older copy of the whole file.
        let (older, _) = audit_log(4);
        let found = read(&older.erased(), &STORE).unwrap();
        assert!(found.fault(4).is_none() && found.fault(5).is_some());
        assert!(read(&MemVfs::new().erased(), &STORE).unwrap().missing);
        assert_eq!(read(&older.erased(), b"some other store").unwrap().events, []);
    }

    #[test]
    fn numbering_continues_after_missing_events_or_a_missing_file() {
        let (vfs, audit_log) = audit_log(3);
        drop(audit_log);
        let found = read(&vfs.erased(), &STORE).unwrap();
        let next = AuditLog::open(&vfs.erased(), &STORE, Epoch(4), &found, 5).unwrap();
        next.note(Event::new(Act::Mended, "after", 0..1)).unwrap();
        next.note(Event::new(Act::Mended, "and on", 0..1)).unwrap();
        let found = read(&vfs.erased(), &STORE).unwrap();
        assert_eq!((found.fault(7), found.newest(), found.events.len()), (None, 8, 6));
        assert!(Findings::of(&found, 8).suspects("any file"), "the missing events may have been findings");
        vfs.remove(NAME).unwrap();
        let found = read(&vfs.erased(), &STORE).unwrap();
        AuditLog::open(&vfs.erased(), &STORE, Epoch(5), &found, 8)
            .unwrap()
            .note(Event::new(Act::Cut, "", 0..0))
            .unwrap();
        let found = read(&vfs.erased(), &STORE).unwrap();
        assert_eq!((found.fault(8), found.newest(), found.events.len()), (None, 10, 2));
    }

    #[test]
    fn a_cut_counts_as_unconfirmed_unless_the_events_show_otherwise() {
        let cut = Event::new(Act::Cut, CUT_POSSIBLE, 0..0);
        let confirmation = Event::new(Act::Mended, CUT_CONFIRMED, 0..0);
        let crash = Event::new(Act::Cut, CRASH_UNCONFIRMED, 0..0);
        // The last relevant event, the number of later ones, how many more are lost, and the result.
        let cases = [
            (None, 5, 0, TailDoubt::None),
            (Some(&cut), 5, 0, TailDoubt::Cut),
            (Some(&crash), 5, 0, TailDoubt::Crash),
            (Some(&confirmation), 5, 0, TailDoubt::None),
            (Some(&cut), SLOTS, 0, TailDoubt::Cut),
            (Some(&crash), SLOTS, 0, TailDoubt::Cut),
            (Some(&confirmation), 5, 1, TailDoubt::Cut),
        ];
        for (event, later, lost, expected) in cases {
            let (vfs, audit_log) = audit_log(0);
            audit_log.note(Event::new(Act::Created, "created", 0..0)).unwrap();
            let others = (0..later).map(|_| Event::new(Act::Misread, "", 0..0));
            event.cloned().into_iter().chain(others).for_each(|event| audit_log.note(event).unwrap());
            let reached = audit_log.newest() + lost;
            for epoch in [4, 5] {
                let found = read(&vfs.erased(), &STORE).unwrap();
                let next = AuditLog::open(&vfs.erased(), &STORE, Epoch(epoch), &found, reached).unwrap();
                assert_eq!(next.tail_doubt(), expected, "{event:?}, {later} later, {lost} lost");
                next.note(Event::new(Act::Mended, NAME, 0..0)).unwrap();
            }
        }
    }

    #[test]
    fn a_log_that_starts_again_does_not_rule_out_a_cut() {
        let vfs = MemVfs::new();
        for epoch in [4, 5] {
            let found = read(&vfs.erased(), &STORE).unwrap();
            let next = AuditLog::open(&vfs.erased(), &STORE, Epoch(epoch), &found, found.newest()).unwrap();
            assert_eq!(next.tail_doubt(), TailDoubt::Cut, "epoch {epoch}");
            next.note(Event::new(Act::Mended, NAME, 0..0)).unwrap();
        }
    }

    #[test]
    fn a_corrupt_copy_is_repaired_with_the_next_event() {
        let (vfs, audit_log) = audit_log(4);
        drop(audit_log);
        let found = damaged(&vfs, Slot::LEN as u64 + 9, 0);
        assert_eq!(found.fault(4), Some("a copy of an event, from the other"));
        let next = AuditLog::open(&vfs.erased(), &STORE, Epoch(4), &found, 4).unwrap();
        next.note(Event::new(Act::Mended, NAME, 0..FILE_LEN)).unwrap();
        assert_eq!(read(&vfs.erased(), &STORE).unwrap().fault(5), None);
    }
}
