//! Keeps several batches in flight, as a framework does that appends without waiting.
//!
//! A seed interleaves the submissions with the writes, fsyncs and acknowledgements of their frames. The ledger acknowledges a
//! batch as soon as its ticket does, and a power loss at that moment must not lose it.

use std::collections::VecDeque;

use seawall::{Flush, Outcome, Synced, Ticket};
use seawall_testkit::operations::write_batch;

use super::background::run_job;
use super::work::describe;
use super::{Flow, Stop, World, completed};
use crate::oracle::{Act, Check};
use crate::random::Random;
use crate::simulator::machine::Volume;
use crate::simulator::step::{Job, Size, Step};

const MAX_STEPS: u8 = 32;

/// What the application holds while it does not wait. Frames are numbered for the story.
struct Pipeline {
    random: Random,
    steps: VecDeque<Step>,
    /// What is left of the current step.
    planned: VecDeque<Vec<Act>>,
    /// One for each of the ledger's pending versions.
    tickets: VecDeque<Ticket<Volume>>,
    frames: u32,
    written: Vec<(u32, Flush<Volume>)>,
    synced: Vec<(u32, Synced<Volume>)>,
}

impl Pipeline {
    fn has_work(&self) -> bool {
        !self.steps.is_empty() || !self.planned.is_empty()
    }

    fn has_frames(&self) -> bool {
        !self.written.is_empty() || !self.synced.is_empty()
    }
}

fn draw_work(random: &mut Random) -> Vec<Step> {
    let group = random.byte() % 2;
    match random.below(6) {
        0 | 1 => vec![Step::Append { group, entries: 1, size: Size::Large }],
        2 => vec![Step::Append { group, entries: 1, size: Size::Small }],
        3 => vec![Step::Batch],
        4 => vec![Step::Elect { group, same_term: false, replaced: random.byte() % 8, entries: 1 }],
        _ => vec![
            Step::Commit { group, lag: 0 },
            Step::Snapshot { group, external: true, size: Size::Small },
            Step::Compact { group, kept: 0 },
        ],
    }
}

impl World {
    pub(super) fn pipeline(&mut self, steps: u8, seed: u8, close: bool) -> Flow {
        if self.ledger.live().groups.is_empty() {
            self.work(Step::CreateGroup)?;
        }
        let mut random = Random::new(seed.into());
        let pipeline = &mut Pipeline {
            steps: (0..steps.min(MAX_STEPS)).flat_map(|_| draw_work(&mut random)).collect(),
            random,
            planned: VecDeque::new(),
            tickets: VecDeque::new(),
            frames: 0,
            written: Vec::new(),
            synced: Vec::new(),
        };
        while pipeline.has_work() || pipeline.has_frames() || !(close || pipeline.tickets.is_empty()) {
            self.advance(pipeline)?;
            if self.collect_outcomes(pipeline)? && pipeline.has_frames() {
                self.suppose_power_loss(0)?;
            }
        }
        if close {
            // A ticket holds the store's lock.
            let last = pipeline.tickets.drain(..).next_back().map(|ticket| ticket.position());
            self.close()?;
            last.inspect(|position| self.ledger.acknowledge(*position));
        }
        Ok(())
    }

    /// Draws one event. An error in a flush poisons the engine, which the tickets and the end of the step report.
    fn advance(&mut self, pipeline: &mut Pipeline) -> Flow {
        let engine = self.engine();
        match pipeline.random.below(13) {
            0..4 if pipeline.has_work() => self.submit_next(pipeline)?,
            4..8 => {
                if let Ok(Some(flush)) = self.call(|| engine.begin_flush())? {
                    pipeline.frames += 1;
                    note!(self, "frame {} is written", pipeline.frames);
                    pipeline.written.push((pipeline.frames, flush));
                } else if !pipeline.has_frames() {
                    Check::Panic
                        .ensure(pipeline.tickets.iter().all(|ticket| ticket.outcome().is_some()), || {
                            "nothing is left to flush, but a ticket has no outcome".into()
                        })?;
                }
            }
            8..10 if !pipeline.written.is_empty() => {
                let (frame, flush) = pipeline.written.remove(pipeline.random.index(pipeline.written.len()));
                note!(self, "the fsync of frame {frame} runs");
                pipeline.synced.push((frame, self.call(|| flush.sync())?));
            }
            10..12 if !pipeline.synced.is_empty() => {
                let (frame, synced) = pipeline.synced.remove(pipeline.random.index(pipeline.synced.len()));
                note!(self, "the engine gets the result of the fsync of frame {frame}");
                drop(self.call(|| synced.acknowledge())?);
            }
            12 if pipeline.has_frames() => {
                note!(self, "maintenance runs");
                for job in [Job::Rewrite, Job::Guard, Job::Timer] {
                    if pipeline.random.below(2) == 0 {
                        drop(self.call(|| run_job(&engine, job))?);
                    }
                }
                drop(self.call(|| engine.maintain())?);
                self.suppose_power_loss(pipeline.random.byte())?;
            }
            _ => {}
        }
        Ok(())
    }

    fn submit_next(&mut self, pipeline: &mut Pipeline) -> Flow {
        let engine = self.engine();
        if pipeline.planned.is_empty()
            && let Some(step) = pipeline.steps.pop_front()
        {
            pipeline.planned = self.application.plan(self.ledger.live(), step).into();
        }
        let Some(batch) = pipeline.planned.pop_front() else { return Ok(()) };
        let is_unready = |act: &Act| self.ledger.is_recovering(act.group);
        if batch.iter().any(is_unready)
            || !engine.fits(&write_batch(&batch))
            || engine.status().poison.is_some()
        {
            pipeline.planned.clear();
            return Ok(());
        }
        note!(self, "{}", describe(&batch));
        self.ledger.submit(&batch).expect("the application writes only valid batches");
        match self.call(|| engine.write(write_batch(&batch)))? {
            Ok(ticket) => pipeline.tickets.push_back(ticket),
            Err(error) => {
                self.ledger.store.pending.pop();
                pipeline.planned.clear();
                completed::<()>(Err(self.excuse_error("the write", &error)))?;
            }
        }
        self.engine.as_ref().map(drop).ok_or(Stop::Interrupted)
    }

    /// Enters the outcomes that the tickets report into the ledger. Returns whether a batch became durable.
    fn collect_outcomes(&mut self, pipeline: &mut Pipeline) -> Flow<bool> {
        let tickets = &mut pipeline.tickets;
        let before = self.ledger.store.acked;
        while let Some(ticket) = tickets.front().filter(|it| it.outcome() == Some(Outcome::Durable)) {
            note!(self, "position {} is acknowledged", ticket.position());
            self.ledger.acknowledge_oldest(ticket.position());
            tickets.pop_front();
        }
        Check::WrongState.ensure(tickets.iter().all(|it| it.outcome() != Some(Outcome::Durable)), || {
            "a batch is acknowledged before an earlier one".into()
        })?;
        // The engine promises that these never appear.
        while tickets.back().is_some_and(|it| it.outcome() == Some(Outcome::NotDurable)) {
            tickets.pop_back();
            self.ledger.store.pending.pop();
        }
        if !pipeline.has_frames() && self.engine().status().poison.is_some() {
            self.check_engine()?;
        }
        Ok(self.ledger.store.acked != before)
    }
}
