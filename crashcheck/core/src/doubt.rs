//! Walks a trace and says, after each step, what is durable and what is in doubt.
//!
//! I own the effect of syncs. What is durable for certain is done to `base` and forgotten; the rest is
//! `pending`, in order. A micro-operation is *forced* when a sync made it durable, or one that must not
//! be kept without it; it is done to `base` as soon as nothing pending before it could do with the same
//! bytes (a shorter length and writes of the same file do not commute), so that replaying any pending
//! ones over `base`, in order, is the same as replaying the trace. I do not know which subsets of the
//! pending ones are tried (see `choices`).

use std::collections::BTreeSet;
use std::ops::Range;

use crate::body::{Dir, Entry, Tree};
use crate::image::PAGE;
use crate::micro::{Effect, Micro, MicroOp};
use crate::trace::{Ino, Op, Step};

/// A micro-operation that is not in `base`.
#[derive(Clone, Debug)]
pub struct Pending {
    /// Its number.
    pub id: usize,
    /// Whether every crash keeps it.
    pub forced: bool,
    /// Whether a failed sync covered it: no later sync of the same file or directory settles it.
    stuck: bool,
    /// The directories that must still be synced, for a change of names.
    dirs: Vec<Dir>,
}

/// A place in a trace.
#[derive(Clone, Debug)]
pub struct Doubt<'a> {
    /// The trace, split.
    pub micro: &'a Micro,
    /// What is durable, on every crash.
    pub base: Tree,
    /// What is not in `base`, ascending.
    pub pending: Vec<Pending>,
    steps: &'a [Step],
    at: usize,
}

/// What a step changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Advance {
    /// Whether something became durable.
    pub settled: bool,
    /// How many micro-operations were added.
    pub added: usize,
}

impl<'a> Doubt<'a> {
    /// The place before the first step: nothing in doubt.
    #[must_use]
    pub fn new(tree: Tree, steps: &'a [Step], micro: &'a Micro) -> Self {
        assert_eq!(micro.starts.len(), steps.len() + 1, "these are other steps");
        Self { micro, base: tree, pending: Vec::new(), steps, at: 0 }
    }

    /// A pending micro-operation.
    #[must_use]
    pub fn op(&self, pending: &Pending) -> &'a MicroOp {
        &self.micro.ops[pending.id]
    }

    /// Goes past the next step.
    pub fn advance(&mut self) -> Advance {
        let step = &self.steps[self.at];
        let ids = self.micro.starts[self.at]..self.micro.starts[self.at + 1];
        let added = ids.len();
        self.at += 1;
        for id in ids {
            let dirs = self.micro.ops[id].effect.dirs();
            self.pending.push(Pending { id, forced: false, stuck: false, dirs });
        }
        // A sync that fails leaves the same in doubt under every profile.
        let commits = self.micro.profile.journals_metadata() && !step.failed;
        let settled = match &step.op {
            // Without a journal fdatasync writes a length back only if the data could not be read without it.
            Op::SyncData { ino } => {
                self.sync(step, |_, e| e.file() == Some(*ino) && (commits || !e.shrinks()))
            }
            Op::SyncAll { ino } => {
                self.sync(step, |_, e| e.file() == Some(*ino) || (commits && e.names(*ino)))
            }
            Op::SyncRange { ino, offset, len } => {
                let range = *offset..offset.saturating_add(*len);
                self.sync(step, |_, e| e.file() == Some(*ino) && e.is_needed_for(&range))
            }
            Op::SyncDir { .. } => {
                let synced = self.micro.synced[&(self.at - 1)];
                self.sync(step, |pending, _| pending.dirs.contains(&synced))
            }
            _ => false,
        };
        if settled {
            self.force_what_comes_before();
            self.absorb();
        }
        Advance { settled, added }
    }

    /// A sync of what `covers` says, as far as it was done when the sync began.
    fn sync(&mut self, step: &Step, covers: impl Fn(&Pending, &Effect) -> bool) -> bool {
        let until = self.micro.starts[step.since.unwrap_or(self.at).min(self.at)];
        let synced = self.micro.synced.get(&(self.at - 1));
        // In a journal a change of names is one record, which any sync that covers it commits.
        let is_one = self.micro.profile.journals_metadata();
        let mut settled = false;
        for pending in self.pending.iter_mut().take_while(|pending| pending.id < until) {
            let settles = !pending.stuck && !pending.forced;
            if !settles || !covers(pending, &self.micro.ops[pending.id].effect) {
                continue;
            }
            pending.stuck = step.failed;
            if !step.failed {
                pending.dirs.retain(|dir| !is_one && Some(dir) != synced);
                pending.forced = pending.dirs.is_empty();
                settled |= pending.forced;
            }
        }
        settled
    }

    /// Forces all that must be kept whenever a forced one is.
    fn force_what_comes_before(&mut self) {
        for i in (0..self.pending.len()).rev() {
            if !self.pending[i].forced {
                continue;
            }
            for before in &self.micro.ops[self.pending[i].id].after {
                if let Ok(at) = self.pending.binary_search_by_key(before, |p| p.id) {
                    self.pending[at].forced = true;
                }
            }
        }
    }

    /// Does to `base` what is forced and commutes with everything pending before it.
    fn absorb(&mut self) {
        let mut left: Vec<Pending> = Vec::new();
        // Files with a pending change that is before the one looked at: a shorter length, or anything else.
        let (mut shortened, mut changed): (BTreeSet<Ino>, BTreeSet<Ino>) = Default::default();
        for pending in std::mem::take(&mut self.pending) {
            let op = &self.micro.ops[pending.id];
            let waits = op.after.iter().any(|id| left.binary_search_by_key(id, |p| p.id).is_ok());
            let clashes = op.effect.file().is_some_and(|ino| match op.effect {
                Effect::Data { .. } => shortened.contains(&ino),
                _ => op.effect.shrinks() && changed.contains(&ino),
            });
            if pending.forced && !waits && !clashes {
                match op.effect.file() {
                    Some(ino) => op.effect.apply_to(self.base.bodies.entry(ino).or_default()),
                    None => op.effect.apply_to_names(&mut self.base),
                }
                continue;
            }
            let waiting = if op.effect.shrinks() { &mut shortened } else { &mut changed };
            waiting.extend(op.effect.file());
            left.push(pending);
        }
        self.pending = left;
    }
}

impl Effect {
    /// Whether it gives a file a name, other than by an exchange.
    fn names(&self, ino: Ino) -> bool {
        let Self::Names(names) = self else { return false };
        matches!(&names[..], [(_, new)] | [(_, None), (_, new)] if *new == Some(Entry::File(ino)))
    }

    /// Whether a range of its file cannot be read without it.
    fn is_needed_for(&self, range: &Range<u64>) -> bool {
        let within = range.start / PAGE as u64..range.end.div_ceil(PAGE as u64);
        match self {
            // The same bytes once more, after a failed sync, have no place.
            Self::Data { pages, .. } => {
                pages.is_empty() || pages.iter().any(|page| within.contains(&(page.index as u64)))
            }
            Self::Size { from, to, .. } => from < to && *from < range.end,
            Self::Names(_) => false,
        }
    }

    /// The directories that must be synced before a change of names is durable.
    fn dirs(&self) -> Vec<Dir> {
        let Self::Names(names) = self else { return Vec::new() };
        let mut dirs: Vec<Dir> = names.iter().map(|(name, _)| name.dir).collect();
        dirs.dedup();
        dirs
    }
}
