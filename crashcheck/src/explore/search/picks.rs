//! The candidate states of each stage at one crash point, generated lazily because there may be too many to list.
//!
//! The newest step of each kind comes first, then the second newest of each. [`CrashPoint`] adds dependent losses.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::rc::Rc;

use crate::explore::search::order::by_turns;
use crate::explore::search::{Space, Stage, Tears};
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace, Torn};
use crashcheck_core::choices::few_places;
use crashcheck_core::image::mix;
use crashcheck_core::micro::{Effect, tear_places};

/// A write with at most this many tear positions counts as small.
const SMALL: usize = 512;

/// A request for a state.
pub(super) enum Pick {
    /// Lose at least these micro-operations.
    Lose(Vec<u32>),
    /// Keep these and their dependencies, and lose the rest.
    Keep(Vec<u32>),
    /// Tear this unit.
    Tear(Torn),
}

pub(super) type Picks<'s> = Box<dyn Iterator<Item = Pick> + 's>;

/// A crash point, with its unsynced micro-operations.
pub(super) struct PendingAtCrash<'s> {
    space: &'s Space<'s>,
    micro: &'s MicroTrace,
    cut: usize,
    free: Vec<u32>,
}

impl<'s> PendingAtCrash<'s> {
    pub(super) fn new(space: &'s Space<'s>, cut: usize, point: &CrashPoint<'_>) -> Self {
        Self { space, micro: space.micro, cut, free: point.free() }
    }

    /// The picks of a stage.
    pub(super) fn picks(self, stage: Stage) -> Picks<'s> {
        let lose = |sets: Vec<Vec<u32>>| -> Picks<'s> { Box::new(sets.into_iter().map(Pick::Lose)) };
        let reach = &self.space.reach;
        match stage {
            Stage::Boundary => lose(vec![Vec::new()]),
            Stage::Unsynced => lose(vec![self.free]),
            Stage::Operation => lose(self.by_step()),
            Stage::File => lose(self.files()),
            Stage::Part => lose(self.parts()),
            Stage::Unit => Box::new(self.free.into_iter().rev().map(|op| Pick::Lose(vec![op]))),
            Stage::Kept => Box::new(self.by_step().into_iter().map(Pick::Keep)),
            Stage::Several => {
                let steps: Rc<[_]> = self.by_step().into();
                let sets = (2..=reach.omissions).flat_map(move |count| sets(&steps, count, steps.len()));
                Box::new(sets.map(Pick::Lose))
            }
            Stage::Site => self.sites(),
            Stage::Torn if reach.tears == Tears::None => lose(Vec::new()),
            Stage::Torn => Box::new(self.torn().map(Pick::Tear)),
            Stage::Random => self.random(),
        }
    }

    /// The unsynced micro-operations grouped by step, with one step of each kind first.
    fn by_step(&self) -> Vec<Vec<u32>> {
        let mut steps: BTreeMap<usize, Vec<u32>> = BTreeMap::new();
        for op in &self.free {
            steps.entry(self.micro.op(*op).step).or_default().push(*op);
        }
        let steps = by_turns(steps.into_iter().rev().collect(), |(step, _)| self.space.kinds[*step]);
        steps.into_iter().map(|(_, ops)| ops).collect()
    }

    /// The sets for [`Stage::File`]: all data, all directory changes, then each file's changes and each file's data.
    fn files(&self) -> Vec<Vec<u32>> {
        let (mut whole, mut data): (BTreeMap<_, Vec<u32>>, BTreeMap<_, Vec<u32>>) = Default::default();
        let (mut all, mut names) = (Vec::new(), Vec::new());
        for op in &self.free {
            let effect = &self.micro.op(*op).effect;
            match effect.file() {
                None => names.push(*op),
                Some(ino) => {
                    whole.entry(ino).or_default().push(*op);
                    if matches!(effect, Effect::Data { .. }) {
                        data.entry(ino).or_default().push(*op);
                        all.push(*op);
                    }
                }
            }
        }
        let mut files: Vec<Vec<u32>> = whole.into_values().chain(data.into_values()).collect();
        files.sort_by(|one, other| other.cmp(one));
        let files = by_turns(files, |set| (self.space.kinds[self.micro.op(set[0]).step], set.len()));
        [all, names].into_iter().filter(|set| !set.is_empty()).chain(files).collect()
    }

    /// The unsynced micro-operations of the last step before the crash.
    fn last(&self) -> Vec<u32> {
        let is_last = |op: &u32| self.micro.op(*op).step + 1 == self.cut;
        self.free.iter().copied().filter(is_last).collect()
    }

    /// The last write kept in part.
    fn parts(&self) -> Vec<Vec<u32>> {
        let parts = self.last();
        let some = |n: usize| (1..n).filter(move |i| n <= 16 || i % n.div_ceil(16) == 0 || *i == n - 1);
        let halves = some(parts.len()).flat_map(|kept| [parts[kept..].to_vec(), parts[..kept].to_vec()]);
        halves.chain(some(parts.len() + 1).map(|part| parts[part - 1..part].to_vec())).collect()
    }

    /// A few tear positions in the first and last units of the last write. If tears count, more follow in every unit:
    /// all positions of a small write, and in a large one both ends of each run of changed bytes, which is likely a
    /// field.
    fn torn(&self) -> impl Iterator<Item = Torn> + use<'s> {
        let micro = self.micro;
        let places = move |op: u32| tear_places(&micro.op(op).effect);
        let both = |op, places: Vec<usize>| {
            places.into_iter().flat_map(move |at| [true, false].map(|new_first| Torn { op, at, new_first }))
        };
        let mut data = self.last();
        data.retain(|op| !places(*op).is_empty());
        let ends = data.iter().take(2).chain(data.iter().skip(2).rev().take(2));
        let few: Vec<Torn> = ends.flat_map(|op| both(*op, few_places(&places(*op)))).collect();
        if self.space.reach.tears != Tears::Count {
            data.clear();
        }
        let is_small = data.iter().flat_map(|op| places(*op)).nth(SMALL).is_none();
        few.into_iter().chain(data.into_iter().flat_map(move |op| {
            let all = places(op);
            let edges = all.chunk_by(|at, next| at + 1 == *next).flat_map(|run| [run[0], run[run.len() - 1]]);
            both(op, edges.chain(all.iter().copied().filter(|_| is_small)).collect())
        }))
    }

    /// What each call site did is lost, or kept alone, and what any two did is lost.
    fn sites(&self) -> Picks<'s> {
        let mut sites: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
        for op in &self.free {
            let site = self.micro.sites.get(self.micro.op(*op).step).copied().unwrap_or(0);
            sites.entry(site).or_default().push(*op);
        }
        sites.remove(&0);
        let sites: Rc<[_]> = sites.into_values().collect();
        let both = sets(&sites, 2, sites.len()).map(Pick::Lose);
        let alone = sites.iter().flat_map(|site| [Pick::Lose(site.clone()), Pick::Keep(site.clone())]);
        Box::new(alone.collect::<Vec<_>>().into_iter().chain(both))
    }

    /// An endless stream of random sets, each losing few, half or nearly all.
    fn random(self) -> Picks<'s> {
        if self.free.len() < 2 {
            return Box::new(std::iter::empty());
        }
        Box::new((0u64..).map(move |round| {
            let mut draw =
                Rng(mix(u128::from(self.space.reach.seed) << 64 | u128::from(round), self.cut as u64));
            let share = [8, 128, 240][draw.below(3)];
            Pick::Lose(self.free.iter().copied().filter(|_| draw.below(256) < share).collect())
        }))
    }
}

/// The union of every combination of `count` among the `first` groups, earliest groups first.
fn sets(groups: &Rc<[Vec<u32>]>, count: usize, first: usize) -> Box<dyn Iterator<Item = Vec<u32>>> {
    if count == 0 {
        return Box::new(once(Vec::new()));
    }
    let groups = Rc::clone(groups);
    Box::new((0..first).flat_map(move |last| {
        let groups = Rc::clone(&groups);
        sets(&groups, count - 1, last).map(move |set| [&set[..], &groups[last]].concat())
    }))
}

/// A seeded pseudo-random generator.
#[derive(Debug)]
pub(crate) struct Rng(pub(crate) u128);

impl Rng {
    pub(crate) fn below(&mut self, n: usize) -> usize {
        self.0 = mix(self.0, 1);
        usize::try_from((self.0 >> 64) % n as u128).expect("it is below a usize")
    }
}

impl Pick {
    /// The loss, if a crash may leave it.
    pub(super) fn loss(self, point: &CrashPoint<'_>, micro: &MicroTrace) -> Option<Loss> {
        match self {
            Self::Lose(lost) => point.losing(lost),
            Self::Tear(torn) => Some(Loss { torn: Some(torn), ..point.losing([torn.op])? }),
            Self::Keep(kept) => {
                let (free, mut keep) = (point.free(), BTreeSet::from_iter(kept));
                for op in free.iter().rev() {
                    if keep.contains(op) {
                        let after = micro.op(*op).after.iter().filter_map(|op| u32::try_from(*op).ok());
                        keep.extend(after);
                    }
                }
                point.losing(free.into_iter().filter(|op| !keep.contains(op)))
            }
        }
    }
}
