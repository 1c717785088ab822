//! Random writes with every kind of record, and a text that describes all that a store holds.

use std::fmt::Write as _;
use std::io::{Read, Write as _};

use anyhow::{Result, ensure};
use fastrand::Rng;
use seawall::vfs::Vfs;
use seawall::{
    CreateOptions, Digest, Driver, Engine, Entry, EntryKind, GroupId, GroupStatus, Index, LeaderTag, LogId,
    Options, Outcome, SnapshotOwner, SnapshotReader, Store, Vote, WriteBatch,
};

const GROUPS: [GroupId; 3] = [GroupId(1), GroupId(2), GroupId(1 << 40)];

/// Small segments, so that a short workload fills several.
#[must_use]
pub fn create_options(rng: &mut Rng) -> CreateOptions {
    let seed = Some(rng.u128(..).to_le_bytes());
    CreateOptions { segment_bytes: 24 << 10, unit: 512, seed, ..CreateOptions::new(3, 4) }
}

/// No background threads, and small chunks.
#[must_use]
pub fn options() -> Options {
    Options { driver: Driver::Caller, chunk_bytes: 1024, ..Options::default() }
}

/// Random bytes, followed by as many that compress well.
pub(crate) fn bytes(rng: &mut Rng, half: std::ops::Range<usize>) -> Vec<u8> {
    let half = rng.usize(half);
    (0..2 * half).map(|at| if at < half { rng.u8(..) } else { 7 }).collect()
}

/// The length and the hash of some bytes.
pub(crate) fn summary(bytes: &[u8]) -> String {
    format!("{} bytes {}", bytes.len(), &blake3::hash(bytes).to_hex()[..16])
}

/// Makes one atomic, durable change.
pub fn step<V: Vfs>(engine: &Engine<V>, rng: &mut Rng) -> Result<()> {
    let id = GROUPS[rng.usize(..GROUPS.len())];
    let Ok(group) = engine.group(id) else { return Ok(engine.create_group(id)?) };
    let (last, voted) = (group.last.index.0, group.vote.as_ref().map_or(0, |vote| vote.key.term.0));
    let term = voted.max(group.last.term.0).max(1);
    let covered = group.snapshot.map_or(0, |pointer| pointer.id.index.0);
    let mut batch = WriteBatch::new();
    match rng.u32(..32) {
        0..3 => drop(batch.vote(id, Vote::new(term + 1, rng.u128(..), bytes(rng, 0..8)))),
        3..7 if group.commit.0 < last => drop(batch.commit(id, Index(rng.u64(group.commit.0 + 1..=last)))),
        7..9 if group.commit.0 < last => {
            batch.truncate_suffix(id, Index(last)).append(id, entry(LogId::new(last, term + 1), rng));
        }
        9..14 if covered < group.commit.0 => {
            let upto = LogId { index: group.commit, term: engine.term(id, group.commit)? };
            if id == GROUPS[2] {
                return Ok(engine.record_external_snapshot(id, upto, Digest([rng.u8(..); 32]))?);
            }
            let mut writer = engine.snapshot_writer(id, upto, b"members")?;
            writer.write_all(&bytes(rng, 1..1500))?;
            return Ok(writer.publish().map(drop)?);
        }
        14..18 if group.purged.index.0 < covered => drop(batch.compact_prefix(id, Index(covered))),
        18 => return install(engine, id, LogId::new(last + 5, term), rng),
        19 if id == GROUPS[1] => drop(batch.remove_group(id)),
        _ => {
            for index in last + 1..=last + rng.u64(1..4) {
                batch.append(id, entry(LogId::new(index, term), rng));
            }
        }
    }
    ensure!(engine.write(batch)?.wait() == Outcome::Durable, "a batch did not become durable");
    Ok(())
}

/// Replaces the log of a group with a random snapshot.
pub(crate) fn install<V: Vfs>(engine: &Engine<V>, group: GroupId, id: LogId, rng: &mut Rng) -> Result<()> {
    let mut writer = engine.snapshot_writer(group, id, b"other members")?;
    writer.write_all(&bytes(rng, 1100..1500))?;
    Ok(writer.install().map(drop)?)
}

fn entry(id: LogId, rng: &mut Rng) -> Entry {
    let kind = if rng.u8(..8) == 0 { EntryKind::Membership } else { EntryKind::Command };
    let leader = LeaderTag::new(&id.term.0.to_le_bytes()).expect("eight bytes fit");
    Entry { id, leader, kind, data: bytes(rng, 0..300).into() }
}

/// Makes `steps` changes, and describes the result.
pub fn run<V: Vfs>(engine: &Engine<V>, steps: usize, rng: &mut Rng) -> Result<String> {
    (0..steps).try_for_each(|_| step(engine, rng))?;
    engine.describe()
}

/// A handle that can read a whole store.
pub trait Describe {
    /// All groups with their state, entries and snapshots, as text.
    fn describe(&self) -> Result<String>;
}

macro_rules! describe {
    ($($handle:ident)*) => {$(
        impl<V: Vfs> Describe for $handle<V> {
            fn describe(&self) -> Result<String> {
                let mut text = String::new();
                for id in self.groups() {
                    let group = self.group(id)?;
                    let entries = self.read(id, group.first..group.last.index.next(), u64::MAX)?;
                    text += &describe_group(id, &group, &entries)?;
                    if group.snapshot.is_some_and(|pointer| pointer.owner == SnapshotOwner::Owned) {
                        text += &describe_snapshot(self.snapshot_reader(id)?)?;
                    }
                }
                Ok(text)
            }
        }
    )*};
}
describe!(Engine Store);

fn position(id: LogId) -> String {
    format!("{} in term {}", id.index.0, id.term.0)
}

fn describe_group(id: GroupId, group: &GroupStatus, entries: &[Entry]) -> Result<String> {
    let mut text = format!("group {}, incarnation {}\n", id.0, group.incarnation.0);
    let (purged, last) = (position(group.purged), position(group.last));
    writeln!(text, "  purged {purged}, last {last}, commit {}", group.commit.0)?;
    if let Some(Vote { key, data }) = &group.vote {
        writeln!(text, "  vote in term {}, rank {}, {}", key.term.0, key.rank, summary(data))?;
    }
    for Entry { id, leader, kind, data } in entries {
        writeln!(text, "  {kind:?} {}, leader {:?}, {}", position(*id), leader.as_bytes(), summary(data))?;
    }
    if let Some(pointer) = group.snapshot {
        writeln!(text, "  pointer to {}, digest {}", position(pointer.id), pointer.digest)?;
    }
    Ok(text)
}

pub(crate) fn describe_snapshot<V: Vfs>(mut reader: SnapshotReader<V>) -> Result<String> {
    let mut content = Vec::new();
    reader.read_to_end(&mut content)?;
    let membership = summary(reader.membership());
    Ok(format!("  snapshot {}, membership {membership}, {}\n", position(reader.id()), summary(&content)))
}
