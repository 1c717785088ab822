//! The fixed workload of the backup tests and its expected states.

use std::io::Write;
use std::sync::LazyLock;

use seawall::vfs::mem::MemVfs;
use seawall::{Engine, Entry, GroupId, Index, LogId, MergePolicy, Options, Position, Vote};

use crate::inject::{FaultyVfs, with};
use crate::observe::observe;
use crate::options::{create_options, open_options};
use crate::oracle::State;
use crate::violation::{Judged, must};

pub(super) const GROUP: GroupId = GroupId(1);
/// A group that never compacts.
const SLOW: GroupId = GroupId(2);

/// One letter for each operation: see [`Workload::operate`].
const SCRIPT: &[u8] = b"gGvbaastvasasacpaxaabdaacpxmatvadaacpxabmkaa";
pub(super) const OPERATIONS: usize = SCRIPT.len();

/// The position and the state before each operation, and after the last.
pub(super) static PAST: LazyLock<(Vec<Position>, Vec<State>)> = LazyLock::new(|| {
    with(None, || {
        let mut life = Workload::new(0).expect("an empty disk");
        let after = |n| {
            life.run_to(n).expect("nothing fails");
            (life.engine().status().durable, observe(life.engine()).expect("nothing is damaged"))
        };
        (0..=OPERATIONS).map(after).unzip()
    })
});

/// A store that is partway through the workload.
pub(super) struct Workload {
    pub disk: MemVfs,
    engine: Option<Engine<FaultyVfs>>,
    pinned: u32,
    /// The letters of operations to skip. They must not change the state.
    pub skips: &'static [u8],
    done: usize,
}

/// Opens a store that must recover without an alarm.
pub(super) fn open(disk: &MemVfs, unarchived_segments: u32) -> Judged<Engine<FaultyVfs>> {
    let options = Options { unarchived_segments, ..open_options() };
    let (engine, report) = must("open", Engine::open_in(FaultyVfs(disk.clone()), options))?;
    must("open", if report.is_alarm() { Err(report) } else { Ok(engine) })
}

impl Workload {
    pub(super) fn new(pinned: u32) -> Judged<Self> {
        let disk = MemVfs::new();
        must("create", Engine::create_in(&FaultyVfs(disk.clone()), &create_options(512)))?;
        Ok(Self { engine: Some(open(&disk, pinned)?), disk, pinned, skips: &[], done: 0 })
    }

    pub(super) fn after(operations: usize) -> Judged<Self> {
        let mut life = Self::new(0)?;
        life.run_to(operations).map(|()| life)
    }

    pub(super) fn engine(&self) -> &Engine<FaultyVfs> {
        self.engine.as_ref().expect("it is open between operations")
    }

    pub(super) fn run_to(&mut self, end: usize) -> Judged {
        for (n, letter) in SCRIPT[..end].iter().enumerate().skip(std::mem::replace(&mut self.done, end)) {
            match *letter {
                _ if self.skips.contains(letter) => {}
                letter @ (b'd' | b'k') => self.restart(letter == b'k')?,
                _ => must(&format!("operation {n}"), self.operate(n))?,
            }
        }
        Ok(())
    }

    pub(super) fn restart(&mut self, closed: bool) -> Judged {
        must("close", self.engine.take().filter(|_| closed).map_or(Ok(()), Engine::close))?;
        self.engine = Some(open(&self.disk, self.pinned)?);
        Ok(())
    }

    fn operate(&self, n: usize) -> seawall::Result<()> {
        let (engine, salt) = (self.engine(), u8::try_from(n).expect("a small number"));
        let id = if b"Gb".contains(&SCRIPT[n]) { SLOW } else { GROUP };
        let Ok(group) = engine.group(id) else { return engine.create_group(id) };
        let (last, term) = (group.last, group.vote.map_or(1, |vote| vote.key.term.0));
        let append = |len| engine.append(id, &[Entry::command(last.index.0 + 1, term, vec![salt; len])]);
        match SCRIPT[n] {
            b'v' => engine.save_vote(id, Vote::new(term + 1, 0, [salt])),
            b't' => engine.truncate_suffix(id, last.index),
            b'c' => engine.commit(id, last.index),
            b'm' => engine.merge(&MergePolicy::EAGER).map(drop),
            b's' => engine.seal_now().map(drop),
            b'x' => engine.compact_prefix(id, group.snapshot.expect("one was published").id.index),
            b'p' => {
                let index = Index(last.index.0 - 1);
                let mut writer =
                    engine.snapshot_writer(id, LogId { index, term: engine.term(id, index)? }, b"members")?;
                writer.write_all(&[salt; 300]).expect("the disk is not full");
                writer.publish().map(drop)
            }
            b'b' => append(40),
            _ => append(if n < 12 { 200 } else { 1_900 }),
        }
    }
}
