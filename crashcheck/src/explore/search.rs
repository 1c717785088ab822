//! Decides which crash states are tried, and in which order.
//!
//! The stages, listed from most to least likely to fail, are interleaved with fixed weights. Each takes a few states at
//! every crash point before it takes more, so a point with a million states cannot starve the rest. States are
//! deduplicated by their contents and the acknowledgements before them.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crate::trace::recording::is_sync;
use crashcheck_core::image::mix;
use crashcheck_core::state::FastMap;
use crashcheck_core::trace::Op;

mod order;
pub(crate) mod picks;

use picks::{PendingAtCrash, Picks};

/// The random stage ends after this many duplicates in a row.
const EXHAUSTED: usize = 5000;

/// A strategy for choosing what a crash loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// Nothing is lost: the program was killed.
    Boundary,
    /// Everything unsynced is lost.
    Unsynced,
    /// One operation is lost.
    Operation,
    /// One file loses all changes or only its data; or all data, or all directory changes, are lost.
    File,
    /// The last write is partial: a prefix, a suffix, or all but one of its units (sectors or blocks) is kept.
    Part,
    /// One micro-operation is lost.
    Unit,
    /// One operation is kept, and all others are lost.
    Kept,
    /// Two operations are lost, then three and so on, up to the bound.
    Several,
    /// All operations from one or two call sites are lost, or only those from one call site are kept.
    Site,
    /// One sector or block of the last write is torn: part new and part old.
    Torn,
    /// Random subsets are lost.
    Random,
}

/// The systematic stages: all but `Random`.
pub const STAGES: [Stage; 10] = {
    use Stage::*;
    [Boundary, Unsynced, Operation, File, Part, Unit, Kept, Several, Site, Torn]
};

/// How many stages must finish for a test to pass: `Boundary` and `Unsynced`, at every crash point.
pub const STAGES_OF_A_PASS: usize = 2;

impl Stage {
    /// Its name, as in JSON.
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// The inverse of its weight. The first two stages must finish for a test to pass, so they get half of all turns.
    fn pause(self) -> usize {
        match self {
            Self::Boundary => 2,
            Self::Unsynced => 3,
            Self::Operation | Self::File => 6,
            _ => 12,
        }
    }
}

/// How to treat states with a torn unit, which is part new and part old.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tears {
    /// They are not tried.
    None,
    /// They are tried, but their failures are reported separately, because common disks write a sector atomically.
    Apart,
    /// They count like any other state.
    Count,
}

/// How far the search goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reach {
    /// How many operations are lost at once, at most.
    pub omissions: usize,
    /// How to treat torn sectors or blocks.
    pub tears: Tears,
    /// The seed of the random stage.
    pub seed: u64,
}

/// A state produced by the search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Met {
    /// The state.
    pub loss: Loss,
    /// The stage.
    pub stage: Stage,
    /// Its position among the distinct states, in order of discovery.
    pub number: u64,
    /// Whether the search has not produced this state before.
    pub is_new: bool,
    /// A hash of its contents and the number of application events before the crash.
    pub state: u128,
}

/// The number of notes (application events such as acknowledgements, [`Op::Mark`]) before each crash point.
pub(crate) fn notes_before(micro: &MicroTrace) -> Vec<u64> {
    let mut notes = vec![0];
    for step in &micro.steps {
        notes.push(notes[notes.len() - 1] + u64::from(matches!(step.op, Op::Mark(_))));
    }
    notes
}

/// A hash of all that a checker sees of a state: its contents and the notes before it.
pub(crate) fn state_hash(point: &mut CrashPoint<'_>, loss: &Loss, notes: &[u64]) -> u128 {
    mix(point.visible_hash(loss), notes[loss.cut])
}

/// The search space of a recording.
#[derive(Debug)]
pub struct Space<'s> {
    micro: &'s MicroTrace,
    /// The kind of each step. Similar steps have the same number.
    kinds: &'s [u32],
    reach: Reach,
    /// The crash points to try.
    cuts: RangeInclusive<usize>,
    groups: Vec<Vec<usize>>,
    /// The same crash points, in the order of [`Stage::Part`].
    part_groups: Vec<Vec<usize>>,
    /// The number of notes before each crash point.
    notes: Vec<u64>,
}

impl<'s> Space<'s> {
    /// The states of all crash points starting at `from`.
    #[must_use]
    pub fn new(micro: &'s MicroTrace, kinds: &'s [u32], from: usize, reach: Reach) -> Self {
        let cuts = from..=micro.steps.len();
        Self::within(micro, kinds, cuts.clone(), &cuts, reach)
    }

    /// The states of some crash points. Those in `first` come before the others.
    pub(crate) fn within(
        micro: &'s MicroTrace,
        kinds: &'s [u32],
        cuts: RangeInclusive<usize>,
        first: &RangeInclusive<usize>,
        reach: Reach,
    ) -> Self {
        Self {
            micro,
            kinds,
            reach,
            groups: order::groups(order::cuts(micro, kinds, &cuts), first),
            // A database overwrites most pages in the checkpoint of its shutdown, so that must not wait.
            part_groups: order::groups(order::part_cuts(micro, kinds, &cuts), &cuts),
            cuts,
            notes: notes_before(micro),
        }
    }

    /// The recording's micro-operations.
    pub(crate) fn micro(&self) -> &'s MicroTrace {
        self.micro
    }

    /// The number of crash points.
    fn cuts(&self) -> usize {
        self.cuts.end() + 1 - self.cuts.start()
    }

    /// The crash points at which a stage has the same states as at `cut`. When everything unsynced is lost, only syncs
    /// and notes make a difference.
    fn alike(&self, stage: Stage, cut: usize) -> RangeInclusive<usize> {
        if stage != Stage::Unsynced {
            return cut..=cut;
        }
        let (before, after) = self.micro.steps.split_at(cut);
        let changes = |op: &Op| matches!(op, Op::Mark(_)) || is_sync(op);
        let first = before.iter().rposition(|step| changes(&step.op)).map_or(0, |last| last + 1);
        let more = after.iter().take_while(|step| !changes(&step.op)).count();
        first.max(*self.cuts.start())..=(cut + more).min(*self.cuts.end())
    }
}

/// An iterator over crash states. It yields `Some(None)` for a turn without a state, so that the caller can check its
/// deadline.
pub struct Search<'s> {
    space: &'s Space<'s>,
    streams: Vec<Stream<'s>>,
    /// Maps the hash of each distinct state to its number in order of discovery.
    met: FastMap<u128, u64>,
    /// The hash of the lossless state at each crash point.
    pub boundaries: BTreeMap<usize, u128>,
    /// The number of states generated, including duplicates.
    pub made: u64,
}

impl<'s> Search<'s> {
    /// A search without a stage yet.
    #[must_use]
    pub fn new(space: &'s Space<'s>) -> Self {
        Self { space, streams: Vec::new(), met: FastMap::default(), boundaries: BTreeMap::new(), made: 0 }
    }

    /// Adds stages to the search.
    pub fn add(&mut self, stages: &[Stage]) {
        self.streams.extend(stages.iter().map(|stage| Stream::new(*stage, self.space)));
    }

    /// The number of distinct states so far.
    #[must_use]
    pub fn met(&self) -> u64 {
        self.met.len() as u64
    }

    /// For each stage, the percentage of crash points that it has finished. Only a finished stage has 100.
    #[must_use]
    pub fn shares(&self) -> Vec<(Stage, usize)> {
        let share = |stream: &Stream<'_>| match stream.is_whole(self.space) {
            true => 100,
            false => (stream.whole.len() * 100 / self.space.cuts()).min(99),
        };
        self.streams.iter().map(|stream| (stream.stage, share(stream))).collect()
    }

    /// Whether the stages that a pass needs have generated all their states.
    pub(crate) fn has_required_states(&self) -> bool {
        self.streams.iter().take(STAGES_OF_A_PASS).all(|stream| stream.is_whole(self.space))
    }

    /// The fraction of crash points at which the state with nothing lost was generated.
    #[must_use]
    pub fn boundary_share(&self) -> f64 {
        self.boundaries.len() as f64 / self.space.cuts() as f64
    }

    /// A hash of the kinds of steps that a state loses. States with equal hashes are expected to fail for the same
    /// reason.
    #[must_use]
    pub fn kind(&self, loss: &Loss) -> u128 {
        let Space { micro, kinds, .. } = self.space;
        let mut lost: Vec<u32> = loss.lost.iter().map(|op| kinds[micro.op(*op).step]).collect();
        lost.sort_unstable();
        lost.dedup();
        // With nothing lost, or a torn unit, the last step is what matters.
        let last = loss.cut.checked_sub(1).filter(|_| lost.is_empty() || loss.torn.is_some());
        let last = last.map_or(0, |last| u64::from(kinds[last]) + 1);
        lost.into_iter().fold(mix(0, last), |kind, lost| mix(kind, u64::from(lost)))
    }
}

impl Iterator for Search<'_> {
    type Item = Option<Met>;

    fn next(&mut self) -> Option<Self::Item> {
        let left = self.streams.iter_mut().filter(|stream| !stream.is_whole(self.space));
        let stream = left.min_by_key(|stream| stream.due)?;
        // A turn without a state counts too.
        stream.due += stream.stage.pause();
        let Some(loss) = stream.next(self.space) else { return Some(None) };
        self.made += 1;
        let state = state_hash(&mut stream.point, &loss, &self.space.notes);
        if stream.stage == Stage::Boundary {
            self.boundaries.insert(loss.cut, state);
        }
        let next = self.met.len() as u64;
        let number = *self.met.entry(state).or_insert(next);
        let is_new = number == next;
        stream.old = if is_new { 0 } else { stream.old + 1 };
        Some(Some(Met { loss, stage: stream.stage, number, is_new, state }))
    }
}

/// The progress of one stage through the crash points.
struct Stream<'s> {
    stage: Stage,
    /// When its next turn is.
    due: usize,
    point: CrashPoint<'s>,
    visits: Box<dyn Iterator<Item = (usize, usize)> + 's>,
    /// The current crash point. `picks` are its remaining states, and `left` of them belong to this visit.
    cut: usize,
    picks: Peekable<Picks<'s>>,
    left: usize,
    /// The crash points at which this stage has generated all its states.
    whole: BTreeSet<usize>,
    /// The number of duplicates in a row.
    old: usize,
}

impl<'s> Stream<'s> {
    fn new(stage: Stage, space: &'s Space<'s>) -> Self {
        let none: Picks<'s> = Box::new(std::iter::empty());
        Self {
            stage,
            due: 0,
            point: CrashPoint::new(space.micro),
            visits: Box::new(order::visits(if stage == Stage::Part {
                &space.part_groups
            } else {
                &space.groups
            })),
            cut: 0,
            picks: none.peekable(),
            left: 0,
            whole: BTreeSet::new(),
            old: 0,
        }
    }

    fn is_whole(&self, space: &Space<'_>) -> bool {
        let is_exhausted = self.stage == Stage::Random && self.old >= EXHAUSTED;
        is_exhausted || self.whole.len() == space.cuts()
    }

    /// The next loss, or `None` if this crash point has nothing to try.
    fn next(&mut self, space: &'s Space<'s>) -> Option<Loss> {
        if self.left == 0 {
            let (cut, visit) = self.visits.find(|(cut, _)| !self.whole.contains(cut))?;
            self.point.go(cut);
            // The first visit takes one state, and each later visit twice as many as the last.
            (self.cut, self.left) = (cut, 1 << visit);
            let picks = PendingAtCrash::new(space, cut, &self.point).picks(self.stage).skip(self.left - 1);
            self.picks = (Box::new(picks) as Picks<'s>).peekable();
        }
        self.left -= 1;
        let pick = self.picks.next();
        if self.picks.peek().is_none() {
            self.left = 0;
            self.whole.extend(space.alike(self.stage, self.cut));
        }
        pick?.loss(&self.point, space.micro)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crashcheck_core::micro::Effect;
    use crashcheck_core::profile::{Profile, Unit};
    use crashcheck_core::trace::{Ino, Step, Trace};
    use std::sync::Arc;

    const REACH: Reach = Reach { omissions: 2, tears: Tears::None, seed: 1 };

    fn micro(ops: impl IntoIterator<Item = Op>) -> MicroTrace {
        let trace = Trace { steps: ops.into_iter().map(Step::from).collect(), ..Trace::default() };
        MicroTrace::new(&trace, Profile::PosixStrict, Unit::Sector)
    }

    fn create(ino: u32) -> Op {
        Op::Create { path: format!("f{ino}"), ino: Ino(ino) }
    }

    fn write(ino: u32, sector: u32) -> Op {
        Op::Write { ino: Ino(ino), offset: u64::from(sector) * 512, data: Arc::from([1; 512]) }
    }

    /// The states of a search, without duplicates.
    fn new_ones<'n>(search: &'n mut Search<'_>) -> impl Iterator<Item = Met> + 'n {
        search.flatten().filter(|met| met.is_new)
    }

    /// Which of four writes to a synced file a stage loses at the end.
    fn lost(stage: Stage, sites: &[u32]) -> BTreeSet<Vec<usize>> {
        let synced = [create(0), Op::SyncAll { ino: Ino(0) }, Op::SyncDir { path: String::new() }];
        let mut micro = micro(synced.into_iter().chain((0..4).map(|at| write(0, at))));
        micro.sites = [&[9, 9, 9], sites].concat();
        let kinds = micro.sites.clone();
        let space = Space::new(&micro, &kinds, micro.steps.len(), REACH);
        let mut search = Search::new(&space);
        search.add(&[stage]);
        let losses = new_ones(&mut search).map(|met| {
            let is_data = |op: &&u32| matches!(micro.op(**op).effect, Effect::Data { .. });
            met.loss.lost.iter().filter(is_data).map(|op| micro.op(*op).step - 3).collect()
        });
        losses.collect()
    }

    #[test]
    fn operations_of_a_call_site_are_lost_or_kept_together() {
        let sites = lost(Stage::Site, &[1, 2, 1, 3]);
        // Each of the three sites is lost alone, then kept alone. Losing two sites is the same as keeping the third.
        let wanted = [vec![0, 2], vec![1], vec![3], vec![1, 3], vec![0, 2, 3], vec![0, 1, 2]];
        assert_eq!(sites, BTreeSet::from(wanted));
        assert!(lost(Stage::Operation, &[1, 2, 1, 3]).iter().all(|lost| lost.len() <= 1));
        assert!(lost(Stage::Site, &[0; 4]).is_empty(), "an unknown caller is not a call site");
    }

    #[test]
    fn small_writes_are_torn_at_every_byte_and_large_ones_at_field_boundaries() {
        let places = |data: &[u8], tears| {
            let write = Op::Write { ino: Ino(0), offset: 0, data: data.into() };
            let micro = micro([create(0), Op::SetLen { ino: Ino(0), len: 4096 }, write]);
            let space = Space::new(&micro, &[0; 3], 3, Reach { tears, ..REACH });
            let mut search = Search::new(&space);
            search.add(&[Stage::Torn]);
            new_ones(&mut search).map(|met| met.loss.torn.expect("it is torn").at).collect::<BTreeSet<_>>()
        };
        assert_eq!(places(&[1; 437], Tears::Count), (1..=436).collect());
        assert_eq!(places(&[1; 437], Tears::Apart).len(), 5);
        let mut page = [1; 4096];
        page[2101..2110].fill(0);
        let large = places(&page, Tears::Count);
        assert!(large.contains(&2101) && large.contains(&2111) && large.len() < 40, "{large:?}");
    }

    /// A long recording, with a bug that only shows when one file's data is lost after an acknowledgement.
    #[test]
    fn a_long_recording_starves_no_stage() {
        let value = |n: u32| [create(n), write(n, 0), write(0, n), Op::Mark(0)];
        let micro = micro([create(0)].into_iter().chain((1..=100).flat_map(value)));
        let kinds: Vec<u32> = [0].into_iter().chain((0..400).map(|step| step % 4 + 1)).collect();
        let shows_it = |met: &Met| {
            let lost: BTreeSet<usize> = met.loss.lost.iter().map(|op| micro.op(*op).step).collect();
            met.loss.cut % 4 == 1 && lost.len() == 1 && lost.iter().all(|step| step % 4 == 2)
        };
        let space = Space::new(&micro, &kinds, 0, REACH);
        let mut search = Search::new(&space);
        search.add(&STAGES);
        assert!(new_ones(&mut search).take(64).any(|met| shows_it(&met)), "it is among the first");
        // The first two stages alone produce hundreds of states and miss it.
        let mut search = Search::new(&space);
        search.add(&STAGES[..2]);
        let first: Vec<Met> = new_ones(&mut search).collect();
        assert!(first.len() > 500 && !first.iter().any(shows_it), "{}", first.len());
    }

    #[test]
    fn each_state_is_generated_once_and_progress_is_reported() {
        // Write the last sector first, so that no later write extends the file and each can be lost independently.
        let micro = micro([create(0)].into_iter().chain((0..12).rev().map(|at| write(0, at))));
        let kinds = vec![0; micro.steps.len()];
        let space = Space::new(&micro, &kinds, 0, REACH);
        let mut search = Search::new(&space);
        search.add(&STAGES);
        let first: Vec<Met> = new_ones(&mut search).take(32).collect();
        let several = |search: &Search<'_>| {
            search.shares().iter().find(|(stage, _)| *stage == Stage::Several).expect("it was added").1
        };
        assert!(several(&search) < 100, "{:?}", search.shares());
        let rest: Vec<Met> = new_ones(&mut search).collect();
        assert!(search.shares().iter().all(|(_, share)| *share == 100), "{:?}", search.shares());
        let losses: BTreeSet<&Loss> = first.iter().chain(&rest).map(|met| &met.loss).collect();
        assert_eq!(losses.len(), first.len() + rest.len());
        // All sets of at most two writes lost, or all, or all but one, at each crash point.
        assert!(losses.len() > 200, "{}", losses.len());
        assert_eq!(search.next(), None);
    }
}
