//! Fault tests that the frameworks' own suites lack.
//!
//! A typical case creates a store, performs acknowledged operations, simulates a power loss, reopens what survives and
//! checks that nothing acknowledged is missing.

use std::io;
use std::sync::Arc;

use seawall::vfs::mem::{CallKind, Fault, MemVfs, SyncFailure};

use crate::history::{History, PATIENCE, Step, append, entries, entry, text, watched};
use crate::outcome::{Miss, Tally, Verdict, caught};
use crate::place::Place;
use crate::store::{Entry, Id, Store, Vote};

/// A factory for the store under test.
pub trait Subject: Sync {
    /// An empty location for the store. Prefer a simulated disk, which supports more cases.
    ///
    /// # Errors
    /// If the location cannot be created.
    fn place(&self) -> io::Result<Place> {
        Ok(Place::simulated())
    }

    /// Opens the store in a location, creating it if the location is empty.
    ///
    /// # Errors
    /// Any error of the store.
    fn open(&self, place: &Place) -> io::Result<Box<dyn Store>>;

    /// Creates a replacement store for a node that has lost its own. Returns `false` if the store has no such concept.
    ///
    /// # Errors
    /// Any error of the store.
    fn replace(&self, _place: &Place) -> io::Result<bool> {
        Ok(false)
    }
}

/// A crash case: a sequence of steps, with a simulated crash after each.
pub(crate) struct Crash {
    /// Its name.
    pub(crate) name: &'static str,
    /// Its steps.
    pub(crate) history: fn() -> History,
    /// Whether it applies only to stores that keep snapshots.
    pub(crate) snapshots: bool,
}

/// The crash cases.
pub(crate) const CRASHES: &[Crash] = &[
    Crash { name: "acknowledged_from_cache", history: acknowledged_from_cache, snapshots: false },
    Crash { name: "vote_lost", history: vote_lost, snapshots: false },
    Crash { name: "truncation_resurrected", history: truncation_resurrected, snapshots: false },
    Crash { name: "history_reordered", history: history_reordered, snapshots: false },
    Crash { name: "purge_forgotten", history: purge_forgotten, snapshots: false },
    Crash { name: "purge_before_snapshot", history: purge_before_snapshot, snapshots: true },
];

type Case = (&'static str, fn(&dyn Subject, &Place, Box<dyn Store>) -> Verdict);

/// The other cases. The last three need fault injection.
const CASES: &[Case] = &[
    ("readable_before_durable", readable_before_durable),
    ("callback_dropped_with_the_store", callback_dropped_with_the_store),
    ("hole_or_short_read_after_damage", damage),
    ("votes_with_amnesia", votes_with_amnesia),
    ("error_swallowed", error_swallowed),
    ("callback_dropped_after_an_error", callback_dropped_after_an_error),
    ("restart_on_a_full_disk", restart_on_a_full_disk),
];

/// Runs all cases on a store.
///
/// In a real directory, only a process crash can be simulated. A case about power loss can fail there, but otherwise it is
/// reported as not measured. `recorded::run` tests power loss on real files.
pub fn run(subject: &dyn Subject) -> Tally {
    let mut tally = Tally::default();
    let fresh = || -> Result<_, String> {
        let place = text("place", subject.place())?;
        let store = text("open", subject.open(&place))?;
        Ok((place, store))
    };
    for case in CRASHES {
        tally.run(case.name, || {
            let (place, store) = fresh()?;
            crash(subject, &place, store, case)
        });
    }
    for (name, case) in CASES {
        tally.run(*name, || {
            let (place, store) = fresh()?;
            case(subject, &place, store)
        });
    }
    tally
}

/// Runs each step, and then checks a copy of every crash state.
fn crash(subject: &dyn Subject, place: &Place, mut store: Box<dyn Store>, case: &Crash) -> Verdict {
    if case.snapshots && !store.keeps_snapshots() {
        return Err(Miss::NotMeasured("the store keeps no snapshots".into()));
    }
    let history = (case.history)();
    let mut acknowledged = 0;
    for (at, step) in history.0.iter().enumerate() {
        if step.run(&mut *store)? {
            acknowledged = at + 1;
        }
        after_loss(subject, place, |left| history.judge(acknowledged, left))?;
    }
    survived_power_loss(place)
}

/// The verdict of a case that found nothing wrong in any crash state of this location.
fn survived_power_loss(place: &Place) -> Verdict {
    let why = "it survives a process crash, but power loss needs a simulated disk or `recorded::run`";
    place.disk().map(drop).map_err(|_| Miss::NotMeasured(why.into()))
}

/// Opens the store in each crash state of a location, and runs a check on it.
fn after_loss(
    subject: &dyn Subject,
    place: &Place,
    mut ask: impl FnMut(&mut dyn Store) -> Result<(), String>,
) -> Result<(), String> {
    for (what, left) in text("what is left", place.remains())? {
        let mut store = subject.open(&left).map_err(|e| format!("after {what}: open: {e}"))?;
        ask(&mut *store).map_err(|e| format!("after {what}: {e}"))?;
    }
    Ok(())
}

/// Entries that were acknowledged as durable survive a power loss.
fn acknowledged_from_cache() -> History {
    History((0..4).map(|round| Step::Append(entries(1, round * 3..round * 3 + 3))).collect())
}

/// A saved vote survives. A node that forgets its vote may vote twice in one term.
fn vote_lost() -> History {
    let votes = [Vote { term: 1, node: 2 }, Vote { term: 3, node: 1 }, Vote { term: 4, node: 3 }];
    History(votes.map(Step::Vote).into())
}

/// Truncated entries do not reappear.
fn truncation_resurrected() -> History {
    History(vec![Step::Append(entries(1, 0..8)), Step::Truncate(4), Step::Append(vec![entry(2, 4)])])
}

/// Writes are not reordered: if a vote survives, so does the truncation before it.
fn history_reordered() -> History {
    let vote = Vote { term: 2, node: 1 };
    History(vec![Step::Append(entries(1, 0..6)), Step::Truncate(3), Step::Vote(vote)])
}

/// After a purge, the log starts where it reports, and the later entries survive.
fn purge_forgotten() -> History {
    let upto = Id { term: 1, index: 3 };
    History(vec![
        Step::Append(entries(1, 0..6)),
        // A framework takes a snapshot before it purges the log.
        Step::Snapshot(upto, "up to three"),
        Step::Purge(upto),
        Step::Append(entries(1, 6..8)),
    ])
}

/// Purged entries are always covered by a surviving snapshot.
fn purge_before_snapshot() -> History {
    let upto = Id { term: 1, index: 4 };
    History(vec![Step::Append(entries(1, 0..6)), Step::Snapshot(upto, "up to four"), Step::Purge(upto)])
}

fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise()) }
}

fn all(store: &mut dyn Store) -> Result<Vec<Entry>, String> {
    text("read", store.read(0, u64::MAX))
}

fn ids(entries: &[Entry]) -> Vec<(u64, u64)> {
    entries.iter().map(|e| (e.id.term, e.id.index)).collect()
}

fn expect_entries(store: &mut dyn Store, expected: &[Entry]) -> Result<(), String> {
    let found = all(store)?;
    ensure(found == expected, || format!("acknowledged {:?}, found {:?}", ids(expected), ids(&found)))
}

/// Entries are readable as soon as `append` returns.
fn readable_before_durable(_: &dyn Subject, _: &Place, mut store: Box<dyn Store>) -> Verdict {
    let (done, answer) = watched();
    text("append", store.append(entries(1, 0..3), done))?;
    expect_entries(&mut *store, &entries(1, 0..3))?;
    Ok(answer.recv_timeout(PATIENCE).map_err(|_| "the callback never came")?.map_err(|e| e.to_string())?)
}

/// Flips a bit in every 101st byte of every file, one at a time. The store must return an error or the original data.
fn damage(subject: &dyn Subject, place: &Place, mut store: Box<dyn Store>) -> Verdict {
    append(&mut *store, entries(1, 0..12))?;
    let vote = Vote { term: 3, node: 2 };
    text("save_vote", store.save_vote(vote))?;
    text("close", store.close())?;
    let judge = |flipped: &Place| {
        let Ok(mut store) = subject.open(flipped) else { return Ok(()) };
        if let (Ok(found), Ok((_, last))) = (store.read(0, u64::MAX), store.ends()) {
            let whole = found == entries(1, 0..12) && last == Some(Id { term: 1, index: 11 });
            ensure(whole, || format!("read {:?}", ids(&found)))?;
        }
        match store.vote() {
            Ok(found) => ensure(found == Some(vote), || format!("the vote is {found:?}")),
            Err(_) => Ok(()),
        }
    };
    let (_, closed) = text("what is left", place.remains())?.pop().expect("one at least");
    let (mut flips, mut silent, mut panicked) = (0, Vec::new(), Vec::new());
    for (name, bytes) in text("what is left", closed.contents())? {
        // Skip preallocated space.
        for at in (0..bytes.len()).step_by(FLIP_STEP).filter(|at| near_data(&bytes, *at)) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 0x10;
            let flipped = text("flip", closed.with(&name, flipped))?;
            flips += 1;
            match caught(|| judge(&flipped)) {
                Ok(Ok(())) => {}
                Ok(Err(found)) => silent.push(format!("{name} byte {at}: {found}")),
                Err(panic) => panicked.push(format!("{name} byte {at}: {panic}")),
            }
        }
    }
    if flips == 0 {
        return Err(Miss::NotMeasured("the store wrote no data to its location".into()));
    }
    let told = |what: &str, list: &[String]| {
        list.first().map_or(String::new(), |first| format!("; {} {what}, such as {first}", list.len()))
    };
    Ok(ensure(silent.is_empty() && panicked.is_empty(), || {
        let silent = told("silently changed the data", &silent);
        format!("{flips} flips{silent}{}", told("made the store panic", &panicked))
    })?)
}

const FLIP_STEP: usize = 101;

/// Whether there is a non-zero byte within one step.
fn near_data(bytes: &[u8], at: usize) -> bool {
    let around = at.saturating_sub(FLIP_STEP)..bytes.len().min(at + FLIP_STEP);
    bytes[around].iter().any(|byte| *byte != 0)
}

/// A replacement rejects votes and entries until it has caught up, even after a crash, and accepts both afterwards.
fn votes_with_amnesia(subject: &dyn Subject, _: &Place, _lost: Box<dyn Store>) -> Verdict {
    let place = text("place", subject.place())?;
    if !text("replace", subject.replace(&place))? {
        return Err(Miss::NotMeasured("the store cannot be made as a replacement".into()));
    }
    let takes = |next: u64, expected: bool| {
        after_loss(subject, &place, |left| {
            let (appends, votes) =
                (append(left, vec![entry(2, next)]), left.save_vote(Vote { term: 3, node: 2 }));
            ensure(appends.is_ok() == expected && votes.is_ok() == expected, || {
                format!(
                    "after {next} entries from its peers, an append returns {appends:?} and a vote {votes:?}"
                )
            })
        })
    };
    let mut store = text("open", subject.open(&place))?;
    takes(0, false)?;
    text("catch_up", store.catch_up(entries(1, 0..3)))?;
    // A store may ask for a few tokens.
    for index in 3..10 {
        takes(index, false)?;
        let payload = text("rejoin_token", store.rejoin_token())?.ok_or("it asks for no token")?;
        text("catch_up", store.catch_up(vec![Entry { id: Id { term: 2, index }, payload }]))?;
        if text("rejoin_token", store.rejoin_token())?.is_none() {
            takes(index + 1, true)?;
            return survived_power_loss(&place);
        }
    }
    Err("it never catches up".into())
}

fn is_sync(kind: CallKind) -> bool {
    matches!(kind, CallKind::SyncData | CallKind::SyncAll | CallKind::SyncDir)
}

/// The store's simulated disk, for fault injection.
fn disk(place: &Place) -> Result<&MemVfs, Miss> {
    place.disk().map_err(|_| Miss::NotMeasured("a real disk does not fail on request".into()))
}

fn fail_syncs(place: &Place) -> Result<(), Miss> {
    disk(place)?.set_faults(Some(Arc::new(|call| {
        is_sync(call.kind).then_some(Fault::FailSync(SyncFailure::KeptClean))
    })));
    Ok(())
}

/// After a failed fsync, nothing is falsely acknowledged as durable, even if later fsyncs succeed.
fn error_swallowed(subject: &dyn Subject, place: &Place, mut store: Box<dyn Store>) -> Verdict {
    append(&mut *store, entries(1, 0..3))?;
    fail_syncs(place)?;
    let mut acknowledged = entries(1, 0..3);
    if append(&mut *store, entries(1, 3..5)).is_ok() {
        acknowledged.extend(entries(1, 3..5));
    }
    disk(place)?.set_faults(None);
    if acknowledged.len() == 5 || all(&mut *store).is_ok_and(|found| found.len() == 5) {
        // If the store carries on, whatever it acknowledges now must survive, with the entries before it.
        if append(&mut *store, entries(1, 5..7)).is_ok() {
            acknowledged = entries(1, 0..7);
        }
    }
    let (what, left) = text("what is left", place.remains())?.swap_remove(0);
    let mut left = subject.open(&left).map_err(|e| format!("after {what}: open: {e}"))?;
    let found = all(&mut *left)?;
    Ok(ensure(found.starts_with(&acknowledged), || {
        format!("after {what}: acknowledged {:?}, found {:?}", ids(&acknowledged), ids(&found))
    })?)
}

/// A failed fsync is reported to the callback exactly once, and a later vote fails too.
fn callback_dropped_after_an_error(_: &dyn Subject, place: &Place, mut store: Box<dyn Store>) -> Verdict {
    append(&mut *store, entries(1, 0..3))?;
    fail_syncs(place)?;
    let (done, answer) = watched();
    let returned = store.append(entries(1, 3..5), done);
    match answer.recv_timeout(PATIENCE) {
        Ok(Ok(())) => Err("an append was acknowledged although its fsync failed".to_owned()),
        Ok(Err(_)) => ensure(answer.recv().is_err(), || "the callback came twice".into()),
        // Returning the error from `append` is acceptable too.
        Err(_) => ensure(returned.is_err(), || "the callback never came".into()),
    }?;
    Ok(ensure(store.save_vote(Vote { term: 9, node: 1 }).is_err(), || {
        "a vote succeeded without an fsync".into()
    })?)
}

/// Dropping a store completes all outstanding callbacks.
fn callback_dropped_with_the_store(
    subject: &dyn Subject,
    place: &Place,
    mut store: Box<dyn Store>,
) -> Verdict {
    let mut answers = Vec::new();
    for index in 0..10 {
        let (done, answer) = watched();
        text("append", store.append(vec![entry(1, index)], done))?;
        answers.push(answer);
    }
    drop(store);
    let mut durable = 0;
    for answer in answers {
        match answer.recv_timeout(PATIENCE) {
            Ok(result) => durable += usize::from(result.is_ok()),
            Err(_) => return Err("a callback never came".into()),
        }
    }
    after_loss(subject, place, |left| {
        let found = all(left)?.len();
        ensure(found >= durable, || format!("{durable} entries were acknowledged, but {found} survived"))
    })?;
    survived_power_loss(place)
}

/// A store opens on a full disk and returns its entries, and a vote is either durable or rejected.
fn restart_on_a_full_disk(subject: &dyn Subject, place: &Place, mut store: Box<dyn Store>) -> Verdict {
    append(&mut *store, entries(1, 0..12))?;
    text("save_vote", store.save_vote(Vote { term: 2, node: 1 }))?;
    drop(store);
    for (what, left) in text("what is left", place.remains())? {
        disk(&left)?.set_capacity(Some(0));
        let mut store =
            subject.open(&left).map_err(|e| format!("after {what}, on a full disk: open: {e}"))?;
        expect_entries(&mut *store, &entries(1, 0..12))?;
        let vote = Vote { term: 3, node: 2 };
        let saved = store.save_vote(vote).is_ok();
        drop(store);
        let expected = if saved { vote } else { Vote { term: 2, node: 1 } };
        after_loss(subject, &left, |again| {
            let found = text("vote", again.vote())?;
            ensure(found == Some(expected), || format!("voted {expected:?}, found {found:?}"))
        })?;
    }
    Ok(())
}
