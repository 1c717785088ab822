//! Writes base stores with enough frames in a segment for damage to outreach the repeated record headers.

use std::io::Write as _;

use seawall::vfs::mem::{Image, MemVfs};
use seawall::{CreateOptions, Digest, Engine, Entry, GroupId, Index, LeaderTag, LogId, Vote, WriteBatch};

use crate::inject::{Bug, Fault, FaultyVfs, with};
use crate::options::open_options;
use crate::random::Random;

/// The number of long stores that each writer contributes.
const STORES: u64 = 8;

/// Returns stores with many frames in a segment. With `is_old` they repeat only as much as release ea81978 did.
pub(super) fn long_stores(r: &mut Random, is_old: bool) -> Result<Vec<Image>, String> {
    let bug = is_old.then_some(Fault::Bug(Bug::HistoryNotRepeated));
    let stores = (0..STORES).map(|number| with(bug, || long_store(r, number)));
    stores.collect::<anyhow::Result<_>>().map_err(|e| format!("writing a long store: {e}"))
}

fn long_store(r: &mut Random, number: u64) -> anyhow::Result<Image> {
    let (unit, segment_bytes, writes) = if number < 6 { (512, 128 << 10, 60) } else { (4096, 256 << 10, 30) };
    let disk = MemVfs::new();
    let builder = Engine::builder().options(open_options());
    let seed = Some(*b"stores with gaps");
    let first_segment_bytes = segment_bytes;
    let options =
        CreateOptions { unit, segment_bytes, first_segment_bytes, seed, ..CreateOptions::new(5, 6) };
    builder.create_in(&disk, &options)?;
    let (engine, _) = builder.open_in(FaultyVfs(disk.clone()))?;
    for done in 0..writes {
        write(&engine, r)?;
        // In these stores most groups come from the state header.
        if number % 2 == 1 && done == writes / 4 {
            engine.seal_now()?;
        }
        // In these the high-water file is behind the log.
        if number % 3 == 1 && done == writes - 10 {
            engine.maintain()?;
        }
    }
    match number % 3 {
        // An idle store records its watermark.
        0 => engine.maintain()?,
        1 => drop(engine),
        _ if number == 2 => engine.close()?,
        _ => engine.maintain()?,
    }
    Ok(disk.image())
}

/// Makes one valid change to one of three groups.
fn write(engine: &Engine<FaultyVfs>, r: &mut Random) -> anyhow::Result<()> {
    let id = GroupId(1 + r.below(3));
    let Ok(group) = engine.group(id) else { return Ok(engine.create_group(id)?) };
    let last = group.last;
    let commit = group.commit;
    let term = group.vote.as_ref().map_or(1, |vote| vote.key.term.0).max(last.term.0);
    let vote = Vote::new(term + 1, 0, *b"node 6");
    let mut batch = WriteBatch::new();
    match r.below(32) {
        0..=2 => return Ok(engine.save_vote(id, vote)?),
        3..=7 if commit < last.index => return Ok(engine.commit(id, last.index)?),
        // As in Raft, the entries that replace truncated ones have a higher term.
        8 | 9 if commit < last.index => drop(batch.vote(id, vote).truncate_suffix(id, last.index)),
        10 | 11 if commit == last.index && group.first <= commit => {
            engine.record_external_snapshot(id, last, Digest([9; 32]))?;
            return Ok(engine.compact_prefix(id, Index(last.index.0))?);
        }
        12 => drop(batch.put_record(id, "key", r.bytes(4))),
        13 if id.0 == 3 => return Ok(engine.remove_group(id)?),
        14 => {
            let mut snapshot = engine.snapshot_writer(id, LogId::new(last.index.0 + 2, term), b"members")?;
            snapshot.write_all(&r.bytes(20))?;
            snapshot.install()?;
            return Ok(());
        }
        _ => {
            let leader = LeaderTag::new(&b"node 6"[..if id.0 == 1 { 0 } else { 6 }]).expect("short");
            for n in 1..=1 + r.below(2) {
                let len = *r.pick(&[0, 20, 20, 150, 330]);
                batch.append(id, Entry { leader, ..Entry::command(last.index.0 + n, term, r.bytes(len)) });
            }
        }
    }
    let outcome = engine.write(batch)?.wait();
    anyhow::ensure!(outcome == seawall::Outcome::Durable, "a batch ended as {outcome:?}");
    Ok(())
}
