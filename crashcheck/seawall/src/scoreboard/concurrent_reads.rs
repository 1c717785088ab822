//! The scoreboard row that runs every kind of read-only inspection concurrently with a busy writer, on a real disk.
//!
//! Nothing is corrupted, so any alarm is false, even if data was compacted, truncated or replaced after the reader
//! opened the store. A case is one inspection, and the row's progress is counted in seconds.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use seawall::{
    CreateOptions, Engine, Entry, Error, GroupId, Index, LogId, MergePolicy, Options, Outcome, Proof, Store,
    Vote, WriteBatch,
};

use super::{COUNTED, Row, Size, case};
use crate::tally::{Piece, Tally};
use crate::temp_dir::Swept;

const GROUPS: [GroupId; 3] = [GroupId(1), GroupId(2), GroupId(3)];
/// A group whose entries live long enough to be rewritten.
const SLOW: GroupId = GroupId(4);
/// The entry size, chosen so that three groups fill a segment in a few rounds.
const BYTES: usize = 900;

pub(super) fn beside(row: &mut Row, size: Size, piece: &Piece) {
    let whole = size.pick(5, 600);
    let seconds = piece.limit.map_or(whole, |limit| limit.as_secs().max(1)).min(whole - row.next);
    if let Err(e) = watch(Duration::from_secs(seconds), piece.jobs, &mut row.tally) {
        row.harness_is_broken(e);
    }
    row.next += seconds;
    row.finished = row.next == whole;
    row.what = format!("status, verify, dump, read, snapshot and history, each for {} s", row.next);
}

fn watch(length: Duration, jobs: usize, all: &mut Tally) -> Result<()> {
    let swept = Swept::new()?;
    let dir = swept.path().join("store");
    let create = CreateOptions { segment_bytes: 64 << 10, unit: 512, ..CreateOptions::new(1, 1) };
    Engine::create(&dir, &create)?;
    let (engine, _) = Engine::open(
        &dir,
        Options { chunk_bytes: 2_048, merge: Some(MergePolicy::EAGER), ..Options::default() },
    )?;
    GROUPS.into_iter().try_for_each(|group| engine.create_group(group))?;
    engine.create_group(SLOW)?;
    let (begun, stop) = (Instant::now(), AtomicBool::new(false));
    let look_on = || {
        let mut looks = Tally::of(COUNTED);
        while begun.elapsed() < length {
            for (kind, look) in INSPECTIONS {
                looks.add(case(look(&dir).map_err(|e| ("false_alarms", format!("{kind}: {e}")))));
            }
        }
        looks
    };
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| write(&engine, &stop));
        let readers: Vec<_> = (0..jobs.max(2)).map(|_| scope.spawn(look_on)).collect();
        let read: Vec<_> = readers.into_iter().map(|reader| reader.join()).collect();
        stop.store(true, Ordering::Relaxed);
        for read in read {
            all.add(read.map_err(|_| anyhow!("a reader panicked"))?);
        }
        writer.join().map_err(|_| anyhow!("the writer panicked"))?
    })?;
    Ok(engine.close()?)
}

/// Writes to each group in turn until `stop` is set.
fn write(engine: &Engine, stop: &AtomicBool) -> Result<()> {
    let turns = (1..).flat_map(|round| GROUPS.map(|group| (round, group)));
    let mut turns = turns.take_while(|_| !stop.load(Ordering::Relaxed));
    turns.try_for_each(|(round, group)| turn(engine, group, round))
}

/// Returns the payload of every entry in a term.
fn bytes(term: u64) -> Vec<u8> {
    vec![term.to_le_bytes()[0]; BYTES]
}

/// One round for a group: appends, truncates, writes a snapshot and compacts, and occasionally recreates the group.
fn turn(engine: &Engine, group: GroupId, round: u64) -> Result<()> {
    let now = engine.group(group)?;
    let (next, term) = (now.last.index.0 + 1, round);
    let mut batch = WriteBatch::new();
    batch.vote(group, Vote::new(term, 0, *b"me"));
    for index in next..next + 12 {
        batch.append(group, Entry::command(index, term, bytes(term)));
    }
    let slow = engine.group(SLOW)?.last.index.0;
    if slow == 40 {
        batch.truncate_suffix(SLOW, Index(1));
    }
    batch.append(SLOW, Entry::command(slow % 40 + 1, term, bytes(term)));
    batch.commit(group, Index(next + 3));
    let outcome = engine.write(batch)?.wait();
    ensure!(outcome == Outcome::Durable, "a batch is {outcome:?}");
    engine.truncate_suffix(group, Index(next + 8))?;
    let id = LogId::new(next + 3, term);
    if round.is_multiple_of(7) {
        let mut beyond = engine.snapshot_writer(group, LogId::new(next + 40, term), b"")?;
        beyond.write_all(b"from a leader")?;
        beyond.install()?;
    } else {
        // The content alternates, so that the same chunks are deleted and written again.
        let mut writer = engine.snapshot_writer(group, id, b"membership")?;
        writer.write_all(&vec![(round % 2).to_le_bytes()[0]; 9_000])?;
        writer.publish()?;
        engine.compact_prefix(group, id.index)?;
    }
    if round.is_multiple_of(23) {
        engine.remove_group(group)?;
        engine.create_group(group)?;
    }
    Ok(())
}

type Inspection = fn(&Path) -> Result<()>;

const INSPECTIONS: [(&str, Inspection); 6] = [
    ("status", |dir| {
        let (_, report) = Store::open_read_only(dir)?;
        ensure!(!report.is_alarm(), "{report}");
        Ok(())
    }),
    ("verify", |dir| {
        let damage = open(dir)?.verify()?.damage;
        ensure!(damage.is_empty(), "{:?}", damage[0]);
        Ok(())
    }),
    ("dump", |dir| {
        let mut records = open(dir)?.records()?;
        let damaged = records.find(|record| !matches!(record, Ok(r) if r.state != Proof::Damaged));
        damaged.map_or(Ok(()), |damaged| bail!("{damaged:?}"))
    }),
    ("read", |dir| {
        let store = open(dir)?;
        store.groups().into_iter().try_for_each(|group| read(&store, group))
    }),
    ("snapshot", |dir| {
        let store = open(dir)?;
        store.groups().into_iter().try_for_each(|group| snapshot(&store, group))
    }),
    ("history", |dir| {
        Store::evidence(dir)?;
        Store::memberships(dir)?;
        Ok(())
    }),
];

fn open(dir: &Path) -> seawall::Result<Store> {
    Store::open_read_only(dir).map(|(store, _)| store)
}

fn read(store: &Store, group: GroupId) -> Result<()> {
    let status = store.group(group)?;
    match store.read(group, status.first..status.last.index.next(), u64::MAX) {
        Ok(entries) => {
            let odd = entries.iter().find(|entry| entry.data[..] != bytes(entry.id.term.0));
            odd.map_or(Ok(()), |odd| bail!("{} has other bytes", odd.id))
        }
        Err(Error::Compacted { .. } | Error::PastEnd { .. } | Error::UnknownGroup { .. }) => Ok(()),
        Err(e) => Err(e.into()),
    }
}

/// Reads a snapshot. It may be replaced meanwhile, so an error counts only if it occurs twice in a row.
fn snapshot(store: &Store, group: GroupId) -> Result<()> {
    let mut before = String::new();
    loop {
        let mut reader = match store.snapshot_reader(group) {
            Err(Error::NoSnapshot { .. } | Error::UnknownGroup { .. }) => return Ok(()),
            reader => reader?,
        };
        match reader.read_to_end(&mut Vec::new()) {
            Err(e) if e.to_string() != before => before = e.to_string(),
            read => return Ok(read.map(drop)?),
        }
    }
}
