//! Runs the conformance cases on the built-in stores: seawall passes, and each injected flaw is detected.

use std::io;

use seawall_conformance::cases::{self, Subject};
use seawall_conformance::outcome::{Miss, Tally};
use seawall_conformance::place::Place;
use seawall_conformance::store::{Done, Ends, Entry, Id, Store, Vote};
use seawall_conformance::subjects::memory::Memory;
use seawall_conformance::subjects::of_openraft::{Nine, Ten};
use seawall_conformance::subjects::of_raft::OfRaft;
use seawall_conformance::subjects::raft_log::OfRaftLog;
use seawall_conformance::subjects::redb::Redb;

#[track_caller]
fn passes(subject: &dyn Subject) {
    let tally = cases::run(subject);
    assert_eq!((tally.cases, tally.passed), (13, 13), "{tally:#?}");
}

#[test]
fn seawall_passes_as_openraft_0_9() {
    passes(&Nine);
}

#[test]
fn seawall_passes_as_openraft_0_10() {
    passes(&Ten);
}

#[test]
fn seawall_passes_as_raft_rs() {
    passes(&OfRaft);
}

#[track_caller]
fn fails(subject: &dyn Subject, expected: &[&str]) {
    let failed: Vec<String> = cases::run(subject).failed.into_iter().map(|missed| missed.case).collect();
    for case in expected {
        assert!(failed.iter().any(|name| name == case), "{case} is not among {failed:?}");
    }
}

#[test]
fn an_in_memory_store_fails_the_durability_cases() {
    fails(&Memory, &["acknowledged_from_cache", "vote_lost", "truncation_resurrected", "purge_forgotten"]);
}

#[test]
fn redb_fails_the_crash_cases_only_without_fsync() {
    let crashes = ["acknowledged_from_cache", "vote_lost", "truncation_resurrected", "history_reordered"];
    fails(&Redb { syncs: false }, &crashes);
    let failed = cases::run(&Redb { syncs: true }).failed;
    assert!(!failed.iter().any(|missed| crashes.contains(&&*missed.case)), "{failed:#?}");
}

#[test]
fn a_vote_in_a_real_file_survives_a_reopen() {
    let dir = Place::directory().unwrap();
    let open = || Redb { syncs: true }.open(&dir).unwrap();
    let vote = Vote { term: 2, node: 1 };
    open().save_vote(vote).unwrap();
    assert_eq!(open().vote().unwrap(), Some(vote));
}

/// A store that is tested in a real directory.
struct InDirectory(&'static dyn Subject);

impl Subject for InDirectory {
    fn place(&self) -> io::Result<Place> {
        Place::directory()
    }

    fn open(&self, place: &Place) -> io::Result<Box<dyn Store>> {
        self.0.open(place)
    }
}

#[test]
fn no_power_loss_case_passes_in_a_real_directory() {
    let tally = cases::run(&InDirectory(&OfRaftLog));
    let durability = [
        "acknowledged_from_cache",
        "vote_lost",
        "truncation_resurrected",
        "history_reordered",
        "purge_forgotten",
        "callback_dropped_with_the_store",
    ];
    for case in durability {
        assert!(tally.not_measured.iter().any(|missed| missed.case == case), "{case}: {tally:#?}");
    }
    fails(&InDirectory(&Memory), &durability);
}

#[test]
fn corruption_is_not_measured_without_a_byte_to_flip() {
    let skipped = cases::run(&Memory).not_measured;
    assert!(skipped.iter().any(|missed| missed.case == "hole_or_short_read_after_damage"), "{skipped:#?}");
}

/// A bug to inject into a wrapper around seawall.
#[derive(Clone, Copy)]
enum Flaw {
    /// A truncation waits for the next append.
    LateTruncation,
    /// The first read after an append omits the last entry.
    LateReads,
    /// Snapshots are kept only in memory.
    SnapshotsInMemory,
    /// A purge removes nothing.
    NoPurge,
    /// A failed append is reported as durable.
    Deaf,
    /// The callback of a failed append is never called.
    Mute,
    /// One append's callback is held back, and dropped with the store without being called.
    Forgetful,
    /// A failed read returns no entries instead of an error.
    ShortReads,
    /// Opening the store needs free space, because it appends entries.
    WritesAtOpen,
    /// A store that replaces a lost one behaves like a new store, so the node can vote twice.
    Amnesia,
}

struct Flawed(Flaw);

struct Open {
    flaw: Flaw,
    store: Box<dyn Store>,
    truncation: Option<u64>,
    late: u64,
    snapshot: Option<(Id, String)>,
    outstanding: Vec<Done>,
}

impl Subject for Flawed {
    fn replace(&self, _: &Place) -> io::Result<bool> {
        Ok(matches!(self.0, Flaw::Amnesia))
    }

    fn open(&self, place: &Place) -> io::Result<Box<dyn Store>> {
        let mut store = Ten.open(place)?;
        if matches!(self.0, Flaw::WritesAtOpen) && store.vote()?.is_some() {
            let (purged, last) = store.ends()?;
            let next = last.or(purged).map_or(0, |id| id.index + 1);
            let (done, answer) = std::sync::mpsc::channel();
            let entries = (next..next + 64)
                .map(|index| Entry { id: Id { term: 9, index }, payload: "x".repeat(8 << 10) });
            store.append(entries.collect(), Box::new(move |result| done.send(result).unwrap()))?;
            answer.recv().map_err(io::Error::other)??;
            store.truncate(next)?;
        }
        let (flaw, truncation, snapshot) = (self.0, None, None);
        Ok(Box::new(Open { flaw, store, truncation, late: 0, snapshot, outstanding: Vec::new() }))
    }
}

impl Store for Open {
    fn append(&mut self, entries: Vec<Entry>, done: Done) -> io::Result<()> {
        if let Some(from) = self.truncation.take() {
            self.store.truncate(from)?;
        }
        self.late = u64::from(matches!(self.flaw, Flaw::LateReads));
        let done: Done = match self.flaw {
            Flaw::Deaf => Box::new(|_| done(Ok(()))),
            Flaw::Mute => Box::new(|result: io::Result<()>| {
                if result.is_ok() {
                    done(result);
                }
            }),
            // Hold back one of many pipelined appends, so that cases that wait for each callback are unaffected.
            Flaw::Forgetful if entries.len() == 1 && entries[0].id == (Id { term: 1, index: 9 }) => {
                self.outstanding.push(done);
                Box::new(|_| ())
            }
            _ => done,
        };
        match self.store.append(entries, done) {
            Err(_) if matches!(self.flaw, Flaw::Deaf | Flaw::Mute) => Ok(()),
            other => other,
        }
    }

    fn save_vote(&mut self, vote: Vote) -> io::Result<()> {
        self.store.save_vote(vote)
    }

    fn vote(&mut self) -> io::Result<Option<Vote>> {
        self.store.vote()
    }

    fn truncate(&mut self, from: u64) -> io::Result<()> {
        if matches!(self.flaw, Flaw::LateTruncation) {
            self.truncation = Some(from);
            return Ok(());
        }
        self.store.truncate(from)
    }

    fn purge(&mut self, upto: Id) -> io::Result<()> {
        if matches!(self.flaw, Flaw::NoPurge) { Ok(()) } else { self.store.purge(upto) }
    }

    fn read(&mut self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let late = std::mem::take(&mut self.late);
        match self.store.read(from, to) {
            Err(_) if matches!(self.flaw, Flaw::ShortReads) => Ok(Vec::new()),
            found if late == 0 => found,
            found => found.map(|mut entries| {
                entries.pop();
                entries
            }),
        }
    }

    fn ends(&mut self) -> io::Result<Ends> {
        self.store.ends()
    }

    fn keeps_snapshots(&self) -> bool {
        true
    }

    fn save_snapshot(&mut self, upto: Id, content: &str) -> io::Result<()> {
        if matches!(self.flaw, Flaw::SnapshotsInMemory) {
            self.snapshot = Some((upto, content.to_owned()));
            return Ok(());
        }
        self.store.save_snapshot(upto, content)
    }

    fn snapshot(&mut self) -> io::Result<Option<(Id, String)>> {
        if self.snapshot.is_some() { Ok(self.snapshot.clone()) } else { self.store.snapshot() }
    }

    fn close(self: Box<Self>) -> io::Result<()> {
        self.store.close()
    }
}

#[test]
fn each_flaw_fails_its_conformance_case() {
    for (flaw, case) in [
        (Flaw::LateTruncation, "history_reordered"),
        (Flaw::LateReads, "readable_before_durable"),
        (Flaw::SnapshotsInMemory, "purge_before_snapshot"),
        (Flaw::NoPurge, "purge_forgotten"),
        (Flaw::Amnesia, "votes_with_amnesia"),
        (Flaw::Deaf, "error_swallowed"),
        (Flaw::Mute, "callback_dropped_after_an_error"),
        (Flaw::Forgetful, "callback_dropped_with_the_store"),
        (Flaw::ShortReads, "hole_or_short_read_after_damage"),
        (Flaw::WritesAtOpen, "restart_on_a_full_disk"),
    ] {
        fails(&Flawed(flaw), &[case]);
    }
}

#[test]
fn a_panic_counts_as_a_failure_and_an_unmeasured_case_is_not_counted() {
    let mut tally = Tally::default();
    tally.run("good", || Ok(()));
    tally.run("bad", || Err("no".into()));
    tally.run("worse", || panic!("gone {}", 1));
    tally.run("absent", || Err(Miss::NotMeasured("no disk".into())));
    assert_eq!((tally.cases, tally.passed), (3, 1));
    assert_eq!(tally.failed[0].reason, "no");
    assert_eq!(tally.failed[1].reason, "panicked: gone 1");
    assert_eq!(tally.not_measured[0].case, "absent");
}
