//! Identifies and builds the crash states of a recording.
//!
//! A profile splits each step into micro-operations, which a crash keeps or loses individually. A [`Loss`] identifies a
//! state by its crash point (the "cut"), its lost micro-operations and at most one torn one. Whatever depends on a lost
//! micro-operation is lost too, and synced ones cannot be lost. A crash point may have thousands of unsynced ones.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::trace::checkpoints::Checkpoints;
use crate::trace::ignored::Ignored;
use crate::trace::recording::{Recording, is_sync, parent};
use crashcheck_core::body::{Body, Entry, Listed, Tree};
use crashcheck_core::doubt::{Advance, Doubt, Pending};
use crashcheck_core::image::{PAGE, mix, page_hash, page_of, page_term};
use crashcheck_core::micro::{Micro, MicroOp, split, tear_places};
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::trace::{Ino, Op, Step, Trace};

/// How many directory entries a crash point keeps in its cache of listings.
const MOST_LISTED: usize = 1 << 16;

/// Identifies a crash state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Loss {
    /// The crash point: how many steps ran before the crash.
    pub cut: usize,
    /// The micro-operations that are lost, ascending.
    pub lost: Vec<u32>,
    /// The lost micro-operation that is partly kept, if any.
    pub torn: Option<Torn>,
}

/// A unit that is part new and part old.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Torn {
    /// The micro-operation; it is among the lost.
    pub op: u32,
    /// Where, in bytes from the start of the 4096-byte block that it is in.
    pub at: usize,
    /// Whether the bytes before `at` are the new ones, or those from it on.
    pub new_first: bool,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.cut)?;
        let mut rest = &self.lost[..];
        while let Some(first) = rest.first() {
            let run = rest.iter().zip(*first..).take_while(|(lost, number)| *lost == number).count();
            write!(f, "-{first}")?;
            if run > 1 {
                write!(f, "x{run}")?;
            }
            rest = &rest[run..];
        }
        match self.torn {
            Some(Torn { op, at, new_first }) => write!(f, "-t{op}{}{at}", if new_first { 'n' } else { 'o' }),
            None => Ok(()),
        }
    }
}

impl Loss {
    /// Parses the `Display` form.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let mut loss = Self { cut: parts.next()?.parse().ok()?, ..Self::default() };
        for part in parts {
            if let Some(torn) = part.strip_prefix('t') {
                let (op, at) = torn.split_once(['n', 'o'])?;
                let new_first = torn.contains('n');
                loss.torn = Some(Torn { op: op.parse().ok()?, at: at.parse().ok()?, new_first });
            } else {
                let (first, run) = part.split_once('x').unwrap_or((part, "1"));
                let (first, run): (u32, u32) = (first.parse().ok()?, run.parse().ok()?);
                loss.lost.extend((0..run.min(1 << 24)).map_while(|i| first.checked_add(i)));
            }
        }
        Some(loss)
    }
}

/// A trace and the micro-operations that a profile splits it into.
#[derive(Clone, Debug)]
pub struct MicroTrace {
    /// The initial tree.
    pub tree: Tree,
    /// Its steps. Where the profile gives fdatasync the effect of fsync, they have that instead.
    pub steps: Vec<Step>,
    /// Its micro-operations, whose number depends on the profile.
    pub split: Micro,
    /// The call site of each step. 0, or an empty list, means unknown.
    pub sites: Vec<u32>,
    /// The files that some micro-operation changes.
    changing: BTreeSet<Ino>,
    /// The micro-operations that change directories, ascending.
    naming: Vec<usize>,
    /// The files that the search leaves out.
    ignored: Ignored,
    /// The micro-operations that change only those, ascending.
    ignored_ops: Vec<u32>,
    /// Whether states with equal contents differ if a name refers to another file.
    tracks_files: bool,
}

/// fdatasync(2) guarantees that a truncation is durable, although the simulated disk's stricter model does not. Without a journal,
/// that is all that fsync adds to it.
fn with_documented_syncs(steps: &[Step], profile: Profile) -> Vec<Step> {
    let mut steps = steps.to_vec();
    if matches!(profile, Profile::PosixStrict | Profile::Btrfs) {
        for step in &mut steps {
            if let Op::SyncData { ino } = step.op {
                step.op = Op::SyncAll { ino };
            }
        }
    }
    steps
}

impl MicroTrace {
    /// Splits a trace.
    #[must_use]
    pub fn new(trace: &Trace, profile: Profile, unit: Unit) -> Self {
        let tree = Tree::initial(trace);
        let split = split(&tree, &trace.steps, profile, unit);
        let changing = split.ops.iter().filter_map(|op| op.effect.file()).collect();
        let naming = (0..split.ops.len()).filter(|op| split.ops[*op].effect.file().is_none()).collect();
        let (sites, ignored, ignored_ops) = Default::default();
        let steps = with_documented_syncs(&trace.steps, profile);
        Self { tree, steps, split, sites, changing, naming, ignored, ignored_ops, tracks_files: false }
    }

    /// For a check that depends on which file has a name, as the built-in rules do: a new file may be empty, but not the one that
    /// is renamed over it.
    pub(crate) fn tracking_files(self, tracks_files: bool) -> Self {
        Self { tracks_files, ..self }
    }

    /// Leaves files of `trace`, the one that was split, out of the search: see [`Ignored`].
    pub(crate) fn ignoring(self, ignored: &Ignored, trace: &Trace) -> Self {
        let ignored_ops = ignored.steps(trace).into_iter().flat_map(|step| self.ops(step)).collect();
        Self { ignored: ignored.clone(), ignored_ops, ..self }
    }

    /// The same micro-operations, of which no sync covers any.
    pub(crate) fn without_syncs(&self) -> Self {
        let mut copy = self.clone();
        copy.steps.iter_mut().filter(|step| is_sync(&step.op)).for_each(|step| step.since = Some(0));
        copy
    }

    /// The position before the first step. It leaves out the files that never change, so that it is cheap to copy.
    fn start(&self) -> Doubt<'_> {
        let bodies = self.changing.iter().filter_map(|ino| Some((*ino, self.tree.bodies.get(ino)?.clone())));
        let tree =
            Tree { names: self.tree.names.clone(), bodies: bodies.collect(), newest: self.tree.newest };
        Doubt::new(tree, &self.steps, &self.split)
    }

    /// Splits a recording, and keeps its call sites.
    #[must_use]
    pub fn of(recording: &Recording, profile: Profile, unit: Unit) -> Self {
        let sites = recording.metas.iter().map(|meta| meta.site).collect();
        Self { sites, ..Self::new(&recording.trace, profile, unit) }
    }

    /// The micro-operations of a step.
    #[must_use]
    pub fn ops(&self, step: usize) -> std::ops::Range<u32> {
        let number = |at: usize| u32::try_from(self.split.starts[at]).expect("fewer than 2^32");
        number(step)..number(step + 1)
    }

    /// Renumbers a loss for the same steps under another profile. Returns `None` if it loses part of a step that the
    /// other profile splits differently.
    #[must_use]
    pub fn translate(&self, loss: &Loss, other: &Self) -> Option<Loss> {
        let mut translated = Loss { cut: loss.cut, ..Loss::default() };
        let number = |op: u32| {
            let step = self.op(op).step;
            let (ours, theirs) = (self.ops(step), other.ops(step));
            (ours.len() == theirs.len()).then(|| theirs.start + (op - ours.start))
        };
        let mut rest = &loss.lost[..];
        while let Some(first) = rest.first() {
            let step = self.op(*first).step;
            let (ours, theirs) = (self.ops(step), other.ops(step));
            let here = rest.iter().take_while(|op| ours.contains(op)).count();
            if ours.len() == theirs.len() {
                translated.lost.extend(rest[..here].iter().filter_map(|op| number(*op)));
            } else if here == ours.len() {
                translated.lost.extend(theirs);
            } else {
                return None;
            }
            rest = &rest[here..];
        }
        translated.torn = loss.torn.and_then(|torn| Some(Torn { op: number(torn.op)?, ..torn }));
        (translated.torn.is_some() == loss.torn.is_some()).then_some(translated)
    }

    /// Whether a crash may leave a state.
    #[must_use]
    pub fn allows(&self, loss: &Loss) -> bool {
        loss.cut <= self.steps.len() && CrashPoint::at(self, loss.cut).allows(loss)
    }

    /// A micro-operation.
    #[must_use]
    pub fn op(&self, number: u32) -> &MicroOp {
        &self.split.ops[number as usize]
    }
}

/// A cursor over the crash points of a trace, which builds their states.
#[derive(Debug)]
pub struct CrashPoint<'a> {
    micro: &'a MicroTrace,
    doubt: Doubt<'a>,
    at: usize,
    /// Kept once the cursor has moved backwards.
    checkpoints: Option<Checkpoints<'a>>,
    /// Listings, by the number of directory changes before the crash and the lost ones among them.
    listings: HashMap<(usize, Vec<u32>), Arc<Listing>>,
}

/// The directory entries that several states have in common.
#[derive(Debug)]
struct Listing {
    list: Arc<Vec<Listed>>,
    /// The positions in `list` of the files whose contents differ between states.
    changing: Vec<usize>,
    /// What all other entries add to a state's hash.
    fixed: u128,
}

/// One crash state.
#[derive(Debug)]
pub struct State<'s> {
    /// The directory entries, parents first.
    pub list: Arc<Vec<Listed>>,
    /// The crash point.
    pub(crate) cut: usize,
    /// The files whose contents can differ in another state of the trace.
    pub(crate) changing: &'s BTreeSet<Ino>,
    touched: BTreeMap<Ino, Body>,
    base: &'s BTreeMap<Ino, Body>,
    initial: &'s BTreeMap<Ino, Body>,
    listing: Arc<Listing>,
}

impl State<'_> {
    /// A file's bytes; `None` if it is empty.
    #[must_use]
    pub fn body(&self, ino: Ino) -> Option<&Body> {
        self.touched.get(&ino).or_else(|| self.base.get(&ino)).or_else(|| self.initial.get(&ino))
    }

    /// The hash of the state's bytes and names.
    #[must_use]
    pub fn hash(&self) -> u128 {
        let file = |ino| self.body(ino).map_or((0, 0), |body| (body.sum, body.len));
        let Listing { list, changing, fixed } = &*self.listing;
        changing.iter().map(|at| list[*at].term(file)).fold(*fixed, u128::wrapping_add)
    }

    /// Replaces the data of every file that the trace changes, for a negative control. Lengths and holes stay.
    pub(crate) fn garble(&mut self) {
        let garbage = page_of(&[b'Z'; PAGE]);
        let hash = page_hash(garbage.as_ref());
        for ino in self.changing {
            let Some(mut body) = self.body(*ino).cloned() else { continue };
            for index in body.pages.from(0).map(|(index, _)| index).collect::<Vec<_>>() {
                body.set(index, garbage.clone(), page_term(index, hash));
            }
            body.clip();
            self.touched.insert(*ino, body);
        }
    }

    /// Empties every file that the trace changes, for a negative control.
    pub(crate) fn truncate(&mut self) {
        self.touched.extend(self.changing.iter().map(|ino| (*ino, Body::default())));
    }

    /// Takes the ignored files from another state, for a negative control.
    pub(crate) fn take_ignored(&mut self, other: &State<'_>, ignored: &Ignored) {
        let mut list: Vec<Listed> =
            self.list.iter().filter(|own| !ignored.matches(&own.path)).cloned().collect();
        for listed in other.list.iter().filter(|listed| ignored.matches(&listed.path)) {
            let above = parent(&listed.path);
            if above.is_empty()
                || list.iter().any(|dir| *dir.path == *above && matches!(dir.entry, Entry::Dir(_)))
            {
                list.push(listed.clone());
                if let Entry::File(ino) = listed.entry {
                    self.touched.insert(ino, other.body(ino).cloned().unwrap_or_default());
                }
            }
        }
        self.list = Arc::new(list);
    }
}

impl<'a> CrashPoint<'a> {
    /// The hash of all that the check can see of a state at this crash point.
    pub(crate) fn visible_hash(&mut self, loss: &Loss) -> u128 {
        let tracks_files = self.micro.tracks_files;
        let state = self.state(loss);
        let identity = |listed: &Listed| match listed.entry {
            Entry::File(ino) => mix(listed.term(|_| (0, 0)), ino.0.into()),
            _ => 0,
        };
        let tracked = if tracks_files { &state.list[..] } else { &[] };
        tracked.iter().map(identity).fold(state.hash(), u128::wrapping_add)
    }

    /// The crash point before the first step.
    #[must_use]
    pub fn new(micro: &'a MicroTrace) -> Self {
        Self { micro, doubt: micro.start(), at: 0, checkpoints: None, listings: HashMap::new() }
    }

    /// The crash point after `cut` steps.
    #[must_use]
    pub fn at(micro: &'a MicroTrace, cut: usize) -> Self {
        let mut point = Self::new(micro);
        point.go(cut);
        point
    }

    /// Moves to a crash point. Moving backwards replays the trace from the nearest checkpoint.
    ///
    /// # Panics
    /// If the trace is shorter.
    pub fn go(&mut self, cut: usize) {
        if cut < self.at {
            self.checkpoints.get_or_insert_with(Checkpoints::new);
        }
        match self.checkpoints.as_ref().and_then(|saved| saved.before(cut)) {
            Some((at, doubt)) if cut < self.at || at > self.at => (self.at, self.doubt) = (at, doubt.clone()),
            None if cut < self.at => (self.at, self.doubt) = (0, self.micro.start()),
            _ => {}
        }
        while self.at < cut {
            let Advance { settled, added } = self.doubt.advance();
            self.at += 1;
            if let Some(saved) = &mut self.checkpoints {
                let scanned = if settled || added == 0 { self.doubt.pending.len() } else { 0 };
                saved.passed(self.at, &self.doubt, 1 + added + scanned);
            }
        }
    }

    /// The micro-operations that a crash here may lose, ascending.
    #[must_use]
    pub fn free(&self) -> Vec<u32> {
        let unsynced = self.doubt.pending.iter().filter(|p| !p.forced).map(number);
        unsynced.filter(|op| self.micro.ignored_ops.binary_search(op).is_err()).collect()
    }

    /// Extends the sorted `lost` by everything that depends on it. Returns `None` if any of that is durable.
    fn close(&self, lost: &[u32]) -> Option<Vec<u32>> {
        let mut closed: Vec<u32> = Vec::new();
        let mut given = lost.iter().peekable();
        for pending in &self.doubt.pending {
            let id = number(pending);
            let needs = |after: &usize| {
                let after = u32::try_from(*after).expect("fewer than 2^32");
                closed.binary_search(&after).is_ok()
            };
            if given.next_if_eq(&&id).is_some() || self.doubt.op(pending).after.iter().any(needs) {
                if pending.forced {
                    return None;
                }
                closed.push(id);
            }
        }
        given.next().is_none().then_some(closed)
    }

    /// The smallest valid loss here that includes `lost`, if there is one.
    #[must_use]
    pub fn losing(&self, lost: impl IntoIterator<Item = u32>) -> Option<Loss> {
        let mut lost: Vec<u32> = lost.into_iter().collect();
        lost.sort_unstable();
        lost.dedup();
        let lost = self.close(&lost)?;
        Some(Loss { cut: self.at, lost, torn: None })
    }

    /// Whether a crash here may leave a state.
    #[must_use]
    pub fn allows(&self, loss: &Loss) -> bool {
        let torn = loss.torn.is_none_or(|torn| {
            let places = self.micro.split.ops.get(torn.op as usize).map(|op| tear_places(&op.effect));
            loss.lost.contains(&torn.op) && places.is_some_and(|places| places.contains(&torn.at))
        });
        torn && loss.cut == self.at && self.close(&loss.lost).is_some_and(|closed| closed == loss.lost)
    }

    /// Builds the state of a loss, which must be valid at this crash point.
    pub fn state(&mut self, loss: &Loss) -> State<'_> {
        let listing = self.listing(loss);
        let mut touched: BTreeMap<Ino, Body> = BTreeMap::new();
        let mut lost = loss.lost.iter().copied().peekable();
        let file = |pending: &Pending| self.doubt.op(pending).effect.file();
        // Consecutive micro-operations mostly affect the same file.
        for run in self.doubt.pending.chunk_by(|one, next| file(one) == file(next)) {
            let mut body = file(&run[0]).map(|ino| {
                let base = || self.doubt.base.bodies.get(&ino).cloned().unwrap_or_default();
                touched.entry(ino).or_insert_with(base)
            });
            for pending in run {
                let is_lost = lost.next_if_eq(&number(pending)).is_some();
                let Some(body) = &mut body else { continue };
                let effect = &self.doubt.op(pending).effect;
                if !is_lost {
                    self.micro.split.apply(pending.id, body);
                } else if let Some(torn) = loss.torn.filter(|torn| torn.op == number(pending)) {
                    effect.torn(torn.at, torn.new_first).apply_to(body);
                }
            }
        }
        touched.values_mut().for_each(Body::clip);
        let (list, base) = (Arc::clone(&listing.list), &self.doubt.base.bodies);
        let MicroTrace { changing, tree, .. } = self.micro;
        State { list, cut: self.at, changing, touched, base, initial: &tree.bodies, listing }
    }

    /// The directory entries of a state.
    fn listing(&mut self, loss: &Loss) -> Arc<Listing> {
        let lost: Vec<u32> =
            loss.lost.iter().copied().filter(|op| self.micro.op(*op).effect.file().is_none()).collect();
        let key = (self.micro.naming.partition_point(|op| *op < self.micro.split.starts[self.at]), lost);
        if let Some(known) = self.listings.get(&key) {
            return Arc::clone(known);
        }
        let mut tree = Tree { names: self.doubt.base.names.clone(), ..Tree::default() };
        let mut missing = key.1.iter().peekable();
        for pending in &self.doubt.pending {
            if missing.next_if_eq(&&number(pending)).is_none() {
                self.doubt.op(pending).effect.apply_to_names(&mut tree);
            }
        }
        let (list, mut changing, mut fixed) = (Arc::new(tree.list()), Vec::new(), 0_u128);
        let initial = |ino| self.micro.tree.bodies.get(&ino).map_or((0, 0), |body| (body.sum, body.len));
        for (at, listed) in list.iter().enumerate() {
            match listed.entry {
                _ if self.micro.ignored.matches(&listed.path) => {}
                Entry::File(ino) if self.micro.changing.contains(&ino) => changing.push(at),
                _ => fixed = fixed.wrapping_add(listed.term(initial)),
            }
        }
        if self.listings.len() * (list.len() + key.1.len() / 16 + 16) > MOST_LISTED {
            self.listings.clear();
        }
        Arc::clone(self.listings.entry(key).or_insert(Arc::new(Listing { list, changing, fixed })))
    }
}

fn number(pending: &Pending) -> u32 {
    u32::try_from(pending.id).expect("fewer micro-operations than 2^32")
}
