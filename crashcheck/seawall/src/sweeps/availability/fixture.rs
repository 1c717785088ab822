//! The stores that the availability check damages.

use std::io::Write;

use seawall::vfs::mem::{Image, MemVfs};
use seawall::{
    Compression, CreateOptions, Engine, Entry, GroupId, LeaderTag, Outcome, Position, Vote, WriteBatch,
};

use super::layout::Layout;
use crate::inject::{self, Bug, FaultyVfs, with};
use crate::observe::observe;
use crate::options::open_options;
use crate::oracle::State;
use crate::sweeps::watermarks::Marks;

/// What wrote a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// This engine, with compression and application records.
    Full,
    /// This engine, without either.
    Plain,
    /// Like `Plain`, but frames repeat only their predecessor and the high-water file nothing, as in release ea81978.
    Ea81978,
    /// Like `Full`, with fewer records and an alignment unit of 512 bytes.
    Small,
}

/// How a store was left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The process ended right after its last write.
    Crashed,
    /// The process ended after it had stored its watermark.
    Idle,
    /// The store was closed.
    Closed,
}

/// A store with several groups, votes, truncations, snapshots, a rotation and a recovery.
pub struct Fixture {
    pub(super) name: String,
    pub(super) image: Image,
    /// The state after each batch, with the batch's last position.
    pub(super) states: Vec<(Position, State)>,
    pub(super) marks: Marks,
    pub(super) layout: Layout,
    pub(super) has_small_units: bool,
}

/// Two groups that are busy, one that is idle, and one that is removed.
const GROUPS: [GroupId; 4] = [GroupId(1), GroupId(2), GroupId(3), GroupId(4)];

impl Fixture {
    /// Writes the store.
    ///
    /// # Panics
    /// If a write fails.
    #[must_use]
    pub fn new(writer: Writer, ending: Ending) -> Self {
        let write = || Workload::run(writer, ending).expect("nothing fails");
        let old = Some(inject::Fault::Bug(Bug::HistoryNotRepeated));
        let (image, states) = if writer == Writer::Ea81978 { with(old, write) } else { write() };
        let closed = states.last().filter(|_| ending == Ending::Closed).map(|(position, _)| *position);
        let marks = Marks::of(&image, closed);
        let layout = Layout::of(&image, writer, ending);
        Self {
            name: format!("{writer:?} store, {ending:?}"),
            image,
            states,
            marks,
            layout,
            has_small_units: writer == Writer::Small,
        }
    }
}

struct Workload {
    engine: Engine<FaultyVfs>,
    states: Vec<(Position, State)>,
    term: u64,
}

impl Workload {
    fn run(writer: Writer, ending: Ending) -> anyhow::Result<(Image, Vec<(Position, State)>)> {
        let disk = MemVfs::new();
        let is_small = writer == Writer::Small;
        let is_full = is_small || writer == Writer::Full;
        let (unit, segment_bytes) = if is_small { (512, 64 << 10) } else { (4096, 256 << 10) };
        let builder = Engine::builder().options(open_options());
        let builder = builder.compression(if is_full { Compression::Zstd } else { Compression::None });
        let seed = Some(*b"availability  44");
        builder.create_in(
            &disk,
            &CreateOptions {
                unit,
                segment_bytes,
                first_segment_bytes: segment_bytes,
                seed,
                ..CreateOptions::new(11, 3)
            },
        )?;
        let open = || builder.open_in(FaultyVfs(disk.clone())).map(|(engine, _)| engine);
        let mut this = Self { engine: open()?, states: Vec::new(), term: 0 };
        for group in GROUPS {
            this.write(|batch| _ = batch.create_group(group).vote(group, Vote::new(1, 0, [])))?;
        }
        this.append(&[(GROUPS[2], 100), (GROUPS[3], 100)])?;
        this.commit(GROUPS[2])?;
        for round in if is_small { 1..3 } else { 0..3 } {
            this.round(is_full, round == 1)?;
            if round == 0 {
                this.engine.seal_now()?;
            } else if round == 1 {
                // The last frame is above the watermark, so the open copies it.
                let Self { engine, states, term } = this;
                drop(engine);
                this = Self { engine: open()?, states, term };
                this.write(|batch| _ = batch.remove_group(GROUPS[3]))?;
            }
        }
        let Self { engine, states, .. } = this;
        match ending {
            Ending::Crashed => {}
            Ending::Idle => engine.maintain()?,
            Ending::Closed => engine.close()?,
        }
        Ok((disk.image(), states))
    }

    /// One term of the busy groups. It ends with a truncation that no later entry of that group reveals.
    fn round(&mut self, has_records: bool, compacts: bool) -> anyhow::Result<()> {
        let [a, b, ..] = GROUPS;
        self.term += 2;
        let vote = Vote::new(self.term, 0, *b"node 3");
        for group in [a, b] {
            self.write(|batch| _ = batch.vote(group, vote.clone()))?;
            self.append(&[(group, 300), (group, 0)])?;
        }
        self.append(&[(a, 200)])?;
        self.append(&[(a, 400), (b, 150), (b, 150)])?;
        self.commit(a)?;
        if compacts {
            let covered = self.engine.group(a)?.last;
            let bytes = text(0, 1200);
            let mut snapshot = self.engine.snapshot_writer(a, covered, b"members")?;
            snapshot.write_all(&bytes)?;
            snapshot.publish()?;
            self.write(|batch| _ = batch.compact_prefix(a, seawall::Index(covered.index.0 - 2)))?;
        }
        if has_records {
            self.write(|batch| _ = batch.put_record(b, "term", vote.key.term.0.to_le_bytes()))?;
        }
        self.append(&[(b, 4500), (b, 4500)])?;
        self.append(&[(a, 250)])?;
        self.commit(b)?;
        self.append(&[(a, 120), (a, 120)])?;
        self.append(&[(b, 130)])?;
        let last = self.engine.group(a)?.last.index;
        self.write(|batch| _ = batch.truncate_suffix(a, last))?;
        self.append(&[(b, 140)])?;
        self.append(&[(b, 160)])
    }

    fn write(&mut self, fill: impl FnOnce(&mut WriteBatch)) -> anyhow::Result<()> {
        let mut batch = WriteBatch::new();
        fill(&mut batch);
        // A snapshot is published without this function.
        self.note()?;
        anyhow::ensure!(self.engine.write(batch)?.wait() == Outcome::Durable, "a batch is not durable");
        self.note()
    }

    fn note(&mut self) -> anyhow::Result<()> {
        let position = self.engine.status().durable;
        if self.states.last().is_none_or(|(last, _)| *last < position) {
            self.states.push((position, observe(&self.engine).map_err(|e| anyhow::anyhow!("{e}"))?));
        }
        Ok(())
    }

    /// Appends one batch with an entry of each of these groups and lengths.
    fn append(&mut self, entries: &[(GroupId, usize)]) -> anyhow::Result<()> {
        let mut made: Vec<(GroupId, Entry)> = Vec::new();
        for (group, len) in entries {
            let index = self.engine.group(*group)?.last.index.0
                + 1
                + made.iter().filter(|(of, _)| of == group).count() as u64;
            let entry =
                Entry::command(index, self.term.max(1), text(100 * self.states.len() + made.len(), *len));
            made.push((*group, Entry { leader: LeaderTag::new(b"node 3").expect("short"), ..entry }));
        }
        self.write(|batch| made.into_iter().for_each(|(group, entry)| _ = batch.append(group, entry)))
    }

    fn commit(&mut self, group: GroupId) -> anyhow::Result<()> {
        let last = self.engine.group(group)?.last.index;
        self.write(|batch| _ = batch.commit(group, last))
    }
}

/// Compressible bytes that differ for each serial number.
fn text(serial: usize, len: usize) -> Vec<u8> {
    (0..)
        .flat_map(|n: usize| format!("{{\"order\":{serial},\"line\":{}}},", n * n).into_bytes())
        .take(len)
        .collect()
}
