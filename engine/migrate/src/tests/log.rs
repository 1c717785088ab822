//! The checks that both openraft versions share, on a log in memory that can be broken in any way.

use std::ops::Range;

use super::assert_fails;
use crate::entries::Entries;
use crate::openraft::{Log, State, check_covered, copy, verify};
use crate::{BoxError, Options, Phase};

/// A term, an index and a payload.
type Entry = (u64, u64, u8);

#[derive(Clone, Debug, Default, PartialEq)]
struct Memory {
    vote: Option<u64>,
    committed: Option<(u64, u64)>,
    purged: Option<(u64, u64)>,
    last: Option<(u64, u64)>,
    entries: Vec<Entry>,
    /// The most entries that a read returns, if not 0.
    read_limit: usize,
    /// Whether the node is running, and votes during each read.
    is_running: bool,
}

fn source() -> Memory {
    let entries = (5..15).map(|index| (2 + index / 10, index, 0)).collect();
    let (committed, purged, last) = (Some((3, 12)), Some((2, 4)), Some((3, 14)));
    Memory { vote: Some(3), committed, purged, last, entries, ..Memory::default() }
}

impl Entries for Memory {
    type Entry = Entry;
    type Term = u64;

    fn id(entry: &Entry) -> (u64, u64) {
        (entry.0, entry.1)
    }

    async fn read(&mut self, range: Range<u64>) -> Result<Vec<Entry>, BoxError> {
        self.vote = self.vote.map(|vote| vote + u64::from(self.is_running));
        let found = self.entries.iter().filter(|entry| range.contains(&entry.1));
        Ok(found.take(if self.read_limit == 0 { usize::MAX } else { self.read_limit }).copied().collect())
    }
}

impl Log for Memory {
    type Vote = u64;

    fn covers(vote: &u64, leader: &u64) -> bool {
        vote >= leader
    }

    fn is_kept(vote: &u64, copy: &u64) -> bool {
        vote == copy
    }

    async fn state(&mut self) -> Result<State<u64, (u64, u64)>, BoxError> {
        Ok(State { vote: self.vote, committed: self.committed, purged: self.purged, last: self.last })
    }

    async fn purge(&mut self, upto: (u64, u64)) -> Result<(), BoxError> {
        (self.purged, self.last) = (Some(upto), Some(upto));
        Ok(())
    }

    async fn append(&mut self, entries: Vec<Entry>) -> Result<(), BoxError> {
        self.last = entries.last().map(Self::id);
        self.entries.extend(entries);
        Ok(())
    }

    async fn save_committed(&mut self, id: (u64, u64)) -> Result<(), BoxError> {
        self.committed = Some(id);
        Ok(())
    }

    async fn save_vote(&mut self, vote: &u64) -> Result<(), BoxError> {
        self.vote = Some(*vote);
        Ok(())
    }
}

type Change = fn(&mut Memory);

fn changed(change: Change) -> Memory {
    let mut log = source();
    change(&mut log);
    log
}

#[tokio::test]
async fn the_log_moves_in_batches_with_progress() {
    let (mut target, mut reports) = (Memory::default(), Vec::new());
    let report = |progress: crate::Progress| reports.push((progress.phase, progress.done, progress.total));
    let mut options = Options::default().batch_entries(4).on_progress(report);
    assert!(copy(&mut source(), &mut target, &mut options).await.unwrap());
    assert_eq!(target, source());
    target.read_limit = 3;
    assert_eq!(verify(&mut source(), &mut target, &mut options).await.unwrap().entries, 10);
    drop(options);
    let pass = |phase| [0, 4, 8, 10].map(|done| (phase, done, 10));
    assert_eq!(reports, [pass(Phase::Copy), pass(Phase::Verify)].concat());
}

#[tokio::test]
async fn a_bad_source_is_refused_with_its_cause() {
    let cases: [(Change, &str); 11] = [
        (|log| _ = log.entries.remove(0), "entry 5 is missing"),
        (|log| _ = log.entries.remove(6), "entry 11 is missing"),
        (|log| _ = log.entries.pop(), "entry 14 is missing"),
        (|log| log.purged = None, "entry 0 is missing"),
        (|log| log.entries[3].0 = 1, "entry 8 has a lower term"),
        (|log| log.entries[9].0 = 4, "the last log id is"),
        (|log| log.purged = Some((3, 15)), "is purged up to"),
        (|log| log.committed = Some((3, 15)), "is committed up to"),
        (|log| log.vote = Some(2), "is older than the last log id"),
        (|log| log.vote = None, "is older than the last log id"),
        (|log| log.is_running = true, "the source changed"),
    ];
    for (change, cause) in cases {
        assert_fails(
            copy(&mut changed(change), &mut Memory::default(), &mut Options::default()).await,
            cause,
        );
    }
    let mut voted = Memory { vote: Some(1), ..Memory::default() };
    assert_fails(copy(&mut source(), &mut voted, &mut Options::default()).await, "the target is not empty");
    assert_fails(check_covered(&mut source(), Some(3)).await, "no snapshot covers");
    assert_fails(check_covered(&mut source(), None).await, "no snapshot covers");
    check_covered(&mut source(), Some(4)).await.unwrap();
}

#[tokio::test]
async fn every_difference_fails_the_verification() {
    let cases: [(Change, &str); 9] = [
        (|log| log.vote = Some(4), "the vote is"),
        (|log| log.vote = None, "the vote is"),
        (|log| log.purged = Some((1, 4)), "the purge point is"),
        (|log| log.last = Some((3, 15)), "the last log id is"),
        (|log| log.committed = Some((3, 13)), "the committed log id is"),
        (|log| log.committed = None, "the committed log id is"),
        (|log| log.entries[4].2 = 1, "entry 9 is missing or changed"),
        (|log| _ = log.entries.remove(4), "entry 9 is missing or changed"),
        (|log| _ = log.entries.pop(), "entry 14 is missing or changed"),
    ];
    for (change, cause) in cases {
        assert_fails(verify(&mut source(), &mut changed(change), &mut Options::default()).await, cause);
    }
    let mut running = changed(|log| log.is_running = true);
    assert_fails(verify(&mut running, &mut source(), &mut Options::default()).await, "the source changed");

    let mut lenient = Options::default().allow_unsaved_commit();
    verify(&mut source(), &mut changed(|log| log.committed = None), &mut lenient).await.unwrap();
    let mut wrong = changed(|log| log.committed = Some((3, 11)));
    assert_fails(verify(&mut source(), &mut wrong, &mut lenient).await, "the committed log id is");
}
