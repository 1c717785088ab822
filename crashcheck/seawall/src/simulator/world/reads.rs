//! Reads a group's log while new leaders replace its end.
//!
//! The writes run inside the reader's system calls, where another thread could run too. So a seed repeats the interleaving.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};
use std::rc::Rc;
use std::sync::Arc;

use seawall::{Engine, Entry, Error, GroupId, Index, Store};

use super::background::run_job;
use super::work::write_durably;
use super::{Flow, World};
use crate::oracle::{Act, Check, State, properties};
use crate::random::Random;
use crate::simulator::dir::{between_reads, interleave};
use crate::simulator::machine::Volume;
use crate::simulator::step::{Job, Reader, Size, Step};

/// No read reaches this limit, but any limit takes another path than none.
const BYTE_LIMIT: u64 = 1 << 20;

/// The thread that writes.
struct Writer {
    engine: Arc<Engine<Volume>>,
    random: Random,
    batches: VecDeque<Vec<Act>>,
    result: seawall::Result<()>,
}

impl Writer {
    /// Writes any number of batches, and sometimes lets the engine reuse the segments that the reader is in.
    fn take_turn(&mut self) {
        let count = self.random.index(2 * self.batches.len() + 1).saturating_sub(self.batches.len());
        self.write(count);
        if count > 0 && self.result.is_ok() && self.random.below(2) == 0 {
            self.result = self.reclaim();
        }
    }

    fn write(&mut self, count: usize) {
        for batch in self.batches.drain(..count) {
            if self.result.is_ok() {
                self.result = write_durably(&self.engine, &batch, None);
            }
        }
    }

    fn reclaim(&self) -> seawall::Result<()> {
        self.engine.seal_now()?;
        run_job(&self.engine, Job::Rewrite)?;
        self.engine.maintain()
    }
}

/// Returns the entries that a reader delivers, and how it ends.
pub(super) fn read<V: seawall::vfs::Vfs>(
    engine: &Engine<V>,
    reader: Reader,
    group: GroupId,
    range: Range<Index>,
) -> (Vec<Entry>, seawall::Result<()>) {
    let mut entries = Vec::new();
    let result = match reader {
        Reader::Scan => engine.scan(group, range, |view| {
            entries.push(Entry { id: view.id, leader: view.leader, kind: view.kind, data: view.data.into() });
            between_reads();
            ControlFlow::Continue(())
        }),
        Reader::Whole => engine.read(group, range, u64::MAX).map(|all| entries = all),
        Reader::ByteLimit | Reader::ReadOnlyStore => {
            engine.read(group, range, BYTE_LIMIT).map(|all| entries = all)
        }
    };
    (entries, result)
}

/// Whether an error says that the log has changed under the reader.
pub(super) fn is_overtaken(error: &Error) -> bool {
    matches!(
        error,
        Error::LogChanged { .. }
            | Error::Compacted { .. }
            | Error::PastEnd { .. }
            | Error::UnknownGroup { .. }
    )
}

impl World {
    pub(super) fn read_during_writes(&mut self, rank: u8, reader: Reader, seed: u8) -> Flow {
        // A mirror's reads wait for its queues, which one thread cannot serve meanwhile.
        if self.dirs.len() == 2 || self.is_damaged() || self.calls_fail() || !self.recovering().is_empty() {
            return Ok(());
        }
        // After a crash among these batches, two of their states can have the same outline.
        if self.machine.hook().trap.is_some() {
            return Ok(());
        }
        let mut random = Random::new(seed.into());
        self.work(Step::Append { group: rank, entries: 2 + random.byte() % 10, size: Size::Small })?;
        if random.below(2) == 0 {
            self.attempt("the seal", Engine::seal_now)?;
        }
        let before = self.ledger.store.acked;
        let (&id, group) =
            self.ledger.acked().groups.iter().cycle().nth(rank.into()).expect("work creates a group");
        let range = group.first..group.last.index.next();
        let batches = self.plan_elections(rank, &mut random);
        let is_read_only = reader == Reader::ReadOnlyStore;
        let store = is_read_only.then(|| Store::open_read_only_in(self.machine.volume(&self.dirs[0])));
        let store =
            store.transpose().map_err(|e| Check::FalseAlarm.found(format!("a read-only open fails: {e}")))?;
        let writer =
            Writer { engine: self.engine(), random, batches: batches.clone().into(), result: Ok(()) };
        let mut outcome = (Vec::new(), Ok(()));
        note!(self, "group {id} is read, and meanwhile:");
        self.submit(&batches, |engine| {
            let writer = Rc::new(RefCell::new(writer));
            let other = writer.clone();
            outcome = interleave(
                move || other.borrow_mut().take_turn(),
                || match &store {
                    Some((store, _)) => match store.read(id, range, BYTE_LIMIT) {
                        Ok(entries) => (entries, Ok(())),
                        Err(e) => (Vec::new(), Err(e)),
                    },
                    None => read(engine, reader, id, range),
                },
            );
            let mut writer = Rc::into_inner(writer).expect("the read has ended").into_inner();
            writer.write(writer.batches.len());
            writer.result
        })?;
        let (entries, result) = outcome;
        properties::one_log(&self.ledger, self.ledger.past().take_while(|it| *it >= before), id, &entries)?;
        match result {
            Err(e) if !is_overtaken(&e) => Err(self.excuse_error("the read", &e)),
            _ => Ok(()),
        }
    }

    /// The batches of one or two new leaders, which mostly write as many entries as they replace.
    fn plan_elections(&mut self, group: u8, random: &mut Random) -> Vec<Vec<Act>> {
        let mut state = State::clone(self.ledger.live());
        let mut batches = Vec::new();
        for _ in 0..1 + random.below(2) {
            let replaced = 1 + random.byte() % 12;
            let entries = if random.below(4) == 0 { random.byte() % 12 } else { replaced };
            let step = Step::Elect { group, same_term: random.below(2) == 0, replaced, entries };
            for batch in self.application.plan(&state, step) {
                state.apply(&batch).expect("the application writes only valid batches");
                batches.push(batch);
            }
        }
        batches
    }
}
