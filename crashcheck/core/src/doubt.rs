//! Applies a trace's syncs, to determine which micro-operations are durable after each step.
//!
//! Durable micro-operations are applied to `base`, and the rest stay in `pending`, in order. A micro-operation is
//! *forced* once a sync covers it or one of its successors. It moves to `base` only when it commutes with all earlier
//! pending ones (a truncation and a write to the same file do not). Applying any pending subset to `base` in order
//! therefore gives the same result as replaying that subset of the trace.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::body::{Dir, Entry, Tree};
use crate::image::PAGE;
use crate::micro::{Effect, Micro, MicroOp};
use crate::trace::{Ino, Op, Step};

/// A micro-operation that has not been applied to `base`.
#[derive(Clone, Debug)]
pub struct Pending {
    /// Its index in [`Micro::ops`].
    pub id: usize,
    /// Whether it survives every crash.
    pub forced: bool,
    /// Whether a failed sync covered it, so that repeating the sync cannot make it durable.
    stuck: bool,
    /// For a directory change, the directories that still need a sync.
    dirs: Vec<Dir>,
}

/// The durability state at one position in a trace.
#[derive(Clone, Debug)]
pub struct Doubt<'a> {
    /// The trace's micro-operations.
    pub micro: &'a Micro,
    /// The durable tree on which every crash state is built.
    pub base: Tree,
    /// The micro-operations not yet in `base`, in ascending order.
    pub pending: Vec<Pending>,
    steps: &'a [Step],
    at: usize,
}

/// The effect of one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Advance {
    /// Whether something became durable.
    pub settled: bool,
    /// How many micro-operations were added.
    pub added: usize,
}

impl<'a> Doubt<'a> {
    /// Returns the state before the first step, with nothing pending.
    #[must_use]
    pub fn new(tree: Tree, steps: &'a [Step], micro: &'a Micro) -> Self {
        assert_eq!(micro.starts.len(), steps.len() + 1, "the micro-operations belong to other steps");
        Self { micro, base: tree, pending: Vec::new(), steps, at: 0 }
    }

    /// Looks up a pending micro-operation.
    #[must_use]
    pub fn op(&self, pending: &Pending) -> &'a MicroOp {
        &self.micro.ops[pending.id]
    }

    /// Advances by one step.
    pub fn advance(&mut self) -> Advance {
        let step = &self.steps[self.at];
        let ids = self.micro.starts[self.at]..self.micro.starts[self.at + 1];
        let added = ids.len();
        self.at += 1;
        for id in ids {
            let dirs = self.micro.ops[id].effect.dirs();
            self.pending.push(Pending { id, forced: false, stuck: false, dirs });
        }
        // A failed sync covers the same operations under every profile.
        let commits = self.micro.profile.journals_metadata() && !step.failed;
        let (steps, micro) = (self.steps, self.micro);
        let sets_len = |pending: &Pending, file: Ino| {
            let MicroOp { step, effect, .. } = &micro.ops[pending.id];
            matches!((&steps[*step].op, effect), (Op::SetLen { .. }, Effect::Size { ino, .. }) if *ino == file)
        };
        let settled = match &step.op {
            // Without a journal, fdatasync persists a size only if the data needs it.
            Op::SyncData { ino } => {
                self.sync(step, |_, e| e.file() == Some(*ino) && (commits || !e.shrinks()))
            }
            Op::SyncAll { ino } => {
                self.sync(step, |_, e| e.file() == Some(*ino) || (commits && e.names(*ino)))
            }
            Op::SyncRange { ino, len: 0, .. } => {
                self.sync(step, |pending, e| sets_len(pending, *ino) || (commits && e.names(*ino)))
            }
            Op::SyncRange { ino, offset, len } => {
                let (range, began) = (*offset..offset.saturating_add(*len), step.since.unwrap_or(self.at));
                self.sync(step, |pending, e| {
                    let since = &steps[micro.ops[pending.id].step..began.min(steps.len())];
                    e.file() == Some(*ino)
                        && (e.is_needed_for(&range, since) || (commits && sets_len(pending, *ino)))
                })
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

    /// Applies a sync to the micro-operations that match `covers` and completed before the sync started.
    fn sync(&mut self, step: &Step, covers: impl Fn(&Pending, &Effect) -> bool) -> bool {
        let until = self.micro.starts[step.since.unwrap_or(self.at).min(self.at)];
        let synced = self.micro.synced.get(&(self.at - 1));
        // A journal stores a rename as one record, so syncing either directory commits it.
        let is_one = self.micro.profile.journals_metadata();
        let (steps, micro) = (self.steps, self.micro);
        // A directory's sync makes its new entries durable, wherever they come from.
        let adds_entry = |id: usize| {
            let MicroOp { step, effect, .. } = &micro.ops[id];
            match (&steps[*step].op, effect) {
                (Op::Exchange { .. }, _) => true,
                (Op::Rename { .. }, Effect::Names(names)) => {
                    id == micro.starts[*step] && names.last().map(|(to, _)| &to.dir) == synced
                }
                _ => false,
            }
        };
        let mut settled = false;
        for pending in self.pending.iter_mut().take_while(|pending| pending.id < until) {
            let settles = !pending.stuck && !pending.forced;
            if !settles || !covers(pending, &self.micro.ops[pending.id].effect) {
                continue;
            }
            pending.stuck = step.failed;
            if !step.failed {
                let is_whole = is_one || adds_entry(pending.id);
                pending.dirs.retain(|dir| !is_whole && Some(dir) != synced);
                pending.forced = pending.dirs.is_empty();
                settled |= pending.forced;
            }
        }
        settled
    }

    /// Forces all predecessors of the forced micro-operations.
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

    /// Moves to `base` each forced micro-operation that commutes with all earlier pending ones.
    fn absorb(&mut self) {
        let mut left: Vec<Pending> = Vec::new();
        // Files with an earlier pending truncation, and files with any other earlier pending change.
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
    /// Returns whether it creates, links or renames the file. An exchange does not count.
    fn names(&self, ino: Ino) -> bool {
        let Self::Names(names) = self else { return false };
        matches!(&names[..], [(_, new)] | [(_, None), (_, new)] if *new == Some(Entry::File(ino)))
    }

    /// Returns whether it is needed to read the given range of its file. `since` holds the steps from its own to the
    /// start of the sync.
    fn is_needed_for(&self, range: &Range<u64>, since: &[Step]) -> bool {
        let within = range.start / PAGE as u64..range.end.div_ceil(PAGE as u64);
        match self {
            // Rewriting identical bytes after a failed sync lists no pages, so any range covers it.
            Self::Data { pages, .. } => {
                pages.is_empty() || pages.iter().any(|page| within.contains(&(page.index as u64)))
            }
            // An append's size reaches the disk with the pages behind the old size. A hole has none to write back.
            Self::Size { ino, from, to } => {
                let grown = range.start.max(*from)..range.end.min(*to);
                let fills = |step: &Step| match &step.op {
                    Op::Write { ino: file, offset, data } => {
                        file == ino && *offset < grown.end && grown.start < offset + data.len() as u64
                    }
                    _ => false,
                };
                !grown.is_empty() && (matches!(since[0].op, Op::SetLen { .. }) || since.iter().any(fills))
            }
            Self::Names(_) => false,
        }
    }

    /// Returns the directories that must be synced to make a directory change durable.
    fn dirs(&self) -> Vec<Dir> {
        let Self::Names(names) = self else { return Vec::new() };
        let mut dirs: Vec<Dir> = names.iter().map(|(name, _)| name.dir).collect();
        dirs.dedup();
        dirs
    }
}
