//! Splits a trace into micro-operations, the atomic changes that a crash keeps or loses, and orders them by
//! [`Profile`].
//!
//! - A write becomes one micro-operation per changed unit, holding the unit's full new contents. An append adds a size
//!   change, or two if it crosses a unit boundary, since a long write can be interrupted in the middle.
//! - `set_len` is one micro-operation.
//! - Overwriting more than 8 pages with zeros becomes two halves, so a crash keeps none, half or all of it.
//! - A zeroed range is like a write of zeros, but never extends the file and is never torn.
//! - If a truncation or zeroed range [has partial blocks](Step::with_partial_blocks), each is zeroed by a write of its
//!   own. The size change then leaves the rest of the last block alone, and a later extension can expose it. Such a
//!   range that ends within appended data also extends the file that far, as ext4 does before it punches a hole.
//! - A directory change is one micro-operation. Under some profiles a cross-directory file rename is two: adding the
//!   new name, then removing the old one.
//! - An entry is ordered after the creation of its directory, and a directory's removal after that of its entries.
//!   Cross-directory moves of directories stay in order, so that no crash creates a cycle.
//! - A write that changes nothing is omitted, unless a failed sync covered the unit: rewriting it is then the only way
//!   to make it durable.
//!
//! [`MicroOp::after`] refers only to earlier micro-operations. The effect of syncs is handled in `doubt`.

use std::collections::{BTreeMap, BTreeSet};

use crate::body::{Body, Dir, Entry, Name, Tree, first_in};
use crate::image::{PAGE, Page, bytes_of, page_hash, page_of, page_term};
use crate::profile::{Profile, Unit};
use crate::trace::{BLOCK, Ino, Op, Step};

/// A run of zeros longer than this many pages is kept or lost in two halves.
const LONG_RUN: usize = 8;

/// An atomic change that a crash either keeps or loses.
#[derive(Clone, Debug)]
pub struct MicroOp {
    /// The index of the trace step that it belongs to.
    pub step: usize,
    /// The change itself.
    pub effect: Effect,
    /// Its direct predecessors in ascending order: micro-operations that must persist if this one does.
    pub after: Vec<usize>,
}

/// The change made by a micro-operation.
#[derive(Clone, Debug)]
pub enum Effect {
    /// New contents for some pages.
    Data {
        /// The file.
        ino: Ino,
        /// The pages.
        pages: Vec<PageChange>,
        /// Whether a crash can tear it. This requires a single unit that is not part of a long run of zeros.
        tearable: bool,
    },
    /// A new length.
    Size {
        /// The file.
        ino: Ino,
        /// The length before.
        from: u64,
        /// The length after.
        to: u64,
    },
    /// New values for directory entries, where `None` removes the entry. A rename or exchange changes two.
    Names(Vec<(Name, Option<Entry>)>),
}

/// A page before and after.
#[derive(Clone, Debug)]
pub struct PageChange {
    /// The page's index in its file.
    pub index: usize,
    /// The previous contents, with all earlier writes applied.
    pub before: Option<Page>,
    /// The new contents.
    pub after: Option<Page>,
    /// The hash term of `before`; see [`page_term`].
    pub before_term: u128,
    /// The hash term of `after`.
    pub after_term: u128,
}

impl Effect {
    /// Returns the file whose data or size it changes, if any.
    #[must_use]
    pub fn file(&self) -> Option<Ino> {
        match self {
            Self::Data { ino, .. } | Self::Size { ino, .. } => Some(*ino),
            Self::Names(_) => None,
        }
    }

    /// Returns whether it truncates a file.
    #[must_use]
    pub fn shrinks(&self) -> bool {
        matches!(self, Self::Size { from, to, .. } if to < from)
    }

    /// Applies a data or size change to a file. Directory changes are ignored.
    pub fn apply_to(&self, body: &mut Body) {
        match self {
            Self::Data { pages, .. } => {
                for change in pages {
                    body.set(change.index, change.after.clone(), change.after_term);
                }
            }
            // Appends can persist out of order, so applying one must never shorten the file.
            Self::Size { from, to, .. } if from < to => body.set_len((*to).max(body.len)),
            Self::Size { to, .. } => {
                body.len = *to;
                body.clip();
            }
            Self::Names(_) => {}
        }
    }

    /// Applies a directory change to a tree. Data and size changes are ignored.
    pub fn apply_to_names(&self, tree: &mut Tree) {
        let Self::Names(names) = self else { return };
        for (name, entry) in names {
            match entry {
                Some(entry) => tree.names.insert(name.clone(), entry.clone()),
                None => tree.names.remove(name),
            };
        }
    }

    /// Returns how much a data change adds to the sum of the file's page terms.
    pub(crate) fn delta(&self) -> u128 {
        let Self::Data { pages, .. } = self else { return 0 };
        let deltas = pages.iter().map(|page| page.after_term.wrapping_sub(page.before_term));
        deltas.fold(0, u128::wrapping_add)
    }

    /// Returns this write torn at offset `at`: new bytes before it and old bytes after it, or the reverse.
    ///
    /// # Panics
    /// If this is not a data change.
    #[must_use]
    pub fn torn(&self, at: usize, new_first: bool) -> Self {
        let Self::Data { ino, pages, .. } = self else { panic!("only data is torn") };
        let mixed = pages.iter().map(|change| {
            let within = at.saturating_sub(change.index % BLOCK_PAGES * PAGE).min(PAGE);
            let (old, new) = (bytes_of(change.before.as_ref()), bytes_of(change.after.as_ref()));
            let (first, second) = if new_first { (new, old) } else { (old, new) };
            let mut bytes = *first;
            bytes[within..].copy_from_slice(&second[within..]);
            PageChange::new(change.index, change.before.as_ref(), change.before_term, &bytes)
        });
        Self::Data { ino: *ino, pages: mixed.collect(), tearable: false }
    }
}

impl PageChange {
    fn new(index: usize, before: Option<&Page>, before_term: u128, bytes: &[u8; PAGE]) -> Self {
        let after = page_of(bytes);
        let after_term = page_term(index, page_hash(after.as_ref()));
        Self { index, before: before.cloned(), after, before_term, after_term }
    }
}

/// Tear offsets are relative to a block of this many pages.
const BLOCK_PAGES: usize = 8;

/// Returns the block-relative offsets at which a write can be torn: after each changed byte except the last. Returns
/// nothing if the effect is not tearable.
#[must_use]
pub fn tear_places(effect: &Effect) -> Vec<usize> {
    let Effect::Data { pages, tearable: true, .. } = effect else { return Vec::new() };
    let mut places = Vec::new();
    for change in pages {
        let (old, new) = (bytes_of(change.before.as_ref()), bytes_of(change.after.as_ref()));
        let start = change.index % BLOCK_PAGES * PAGE;
        places.extend((0..PAGE).filter(|i| old[*i] != new[*i]).map(|i| start + i + 1));
    }
    places.pop();
    places
}

/// A trace split into micro-operations.
#[derive(Clone, Debug)]
pub struct Micro {
    /// The micro-operations, in order.
    pub ops: Vec<MicroOp>,
    /// The index of each step's first micro-operation, followed by the total count.
    pub starts: Vec<usize>,
    /// The directory synced by each directory-sync step.
    pub synced: BTreeMap<usize, Dir>,
    /// The tree after the last step, with nothing lost.
    pub last: Tree,
    pub(crate) profile: Profile,
    /// The truncations that leave the rest of the last block to a separate write.
    within_block: BTreeSet<usize>,
}

impl Micro {
    /// Applies a micro-operation to its file. Unlike [`Effect::apply_to`], it can leave old data beyond the length of
    /// a truncated file, so finish with [`Body::clip`].
    pub fn apply(&self, id: usize, body: &mut Body) {
        match &self.ops[id].effect {
            Effect::Size { to, .. } if self.within_block.contains(&id) => {
                body.len = to.next_multiple_of(BLOCK);
                body.clip();
                body.len = *to;
            }
            effect => effect.apply_to(body),
        }
    }
}

/// Splits the steps of a trace whose initial state is `tree`.
///
/// # Panics
/// If the trace refers to an inode or directory that does not exist.
#[must_use]
pub fn split(tree: &Tree, steps: &[Step], profile: Profile, unit: Unit) -> Micro {
    let mut splitter = Splitter { profile, unit: unit.pages(), tree: tree.clone(), ..Splitter::default() };
    for step in steps {
        splitter.starts.push(splitter.ops.len());
        splitter.take(step);
    }
    splitter.starts.push(splitter.ops.len());
    Micro {
        ops: splitter.ops,
        starts: splitter.starts,
        synced: splitter.synced,
        last: splitter.tree,
        profile,
        within_block: splitter.within_block,
    }
}

/// Tracks the tree with nothing lost, and the last micro-operation that touched each unit, size and name.
#[derive(Default)]
struct Splitter {
    profile: Profile,
    /// Pages in a tear unit.
    unit: usize,
    tree: Tree,
    ops: Vec<MicroOp>,
    starts: Vec<usize>,
    synced: BTreeMap<usize, Dir>,
    units: BTreeMap<(Ino, usize), usize>,
    /// For each file, the last size change that later ones must follow.
    sizes: BTreeMap<Ino, usize>,
    /// The appends since then, which later size changes need not follow.
    growths: BTreeMap<Ino, Vec<usize>>,
    /// For each file with appends since its last explicit size change, its length and its last size change before them.
    appended: BTreeMap<Ino, (u64, Option<usize>)>,
    names: BTreeMap<Name, usize>,
    metadata: Option<usize>,
    /// The micro-operation that created each directory.
    made: BTreeMap<Dir, usize>,
    /// The last cross-directory move of a directory.
    moved: Option<usize>,
    /// For each file, micro-operations below this index may have been covered by a failed sync.
    suspect: BTreeMap<Ino, usize>,
    within_block: BTreeSet<usize>,
}

/// A changed unit's index and its changed pages.
type Changed = (usize, Vec<PageChange>);

impl Splitter {
    fn take(&mut self, step: &Step) {
        match &step.op {
            Op::CreateDir { path } => {
                let dir = self.tree.new_dir();
                let id = self.add_name(path, Entry::Dir(dir));
                self.made.insert(dir, id);
            }
            Op::Create { path, ino } => {
                self.new_body(*ino);
                self.add_name(path, Entry::File(*ino));
            }
            Op::CreateUnnamed { ino } => self.new_body(*ino),
            Op::Link { path, ino } => {
                self.add_name(path, Entry::File(*ino));
            }
            Op::Symlink { path, target } => {
                self.add_name(path, Entry::Link(target.as_str().into()));
            }
            Op::Rename { from, to } => self.rename(from, to),
            Op::Exchange { one, other } => {
                let (one, other) = (self.tree.name(one), self.tree.name(other));
                let [first, second] = [&one, &other].map(|name| self.tree.names.get(name).cloned());
                self.change_names(vec![(one, second), (other, first)], Vec::new());
            }
            Op::Remove { path } | Op::RemoveDir { path } => {
                let name = self.tree.name(path);
                let after = self.emptied(&name);
                self.change_names(vec![(name, None)], after);
            }
            Op::Write { ino, offset, data } => self.write(*ino, *offset, data),
            Op::Zero { ino, offset, len } if step.has_partial_blocks() => {
                let end = offset.saturating_add(*len);
                let first = offset.next_multiple_of(BLOCK).min(end);
                let last = (end - end % BLOCK).max(first);
                for (from, to) in [(*offset, first), (first, last), (last, end)] {
                    self.zero(*ino, from, to - from);
                }
                self.extend_early(*ino, end);
            }
            Op::Zero { ino, offset, len } => self.zero(*ino, *offset, *len),
            Op::SetLen { ino, len } if self.body(*ino).len == *len => {}
            Op::SetLen { ino, len } if step.has_partial_blocks() && *len < self.body(*ino).len => {
                self.zero(*ino, *len, len.next_multiple_of(BLOCK) - len);
                self.within_block.insert(self.ops.len());
                self.resize(*ino, *len, true);
            }
            Op::SetLen { ino, len } => self.resize(*ino, *len, true),
            Op::SyncData { ino } | Op::SyncAll { ino } | Op::SyncRange { ino, .. } if step.failed => {
                let covered = step.since.map_or(self.ops.len(), |since| self.starts[since]);
                self.suspect.insert(*ino, covered);
            }
            Op::SyncDir { path } => {
                let dir = self.tree.dir(path).unwrap_or_else(|| panic!("fsync of missing directory {path}"));
                self.synced.insert(self.step(), dir);
            }
            Op::SyncData { .. } | Op::SyncAll { .. } | Op::SyncRange { .. } | Op::Mark(_) => {}
        }
    }

    /// Returns the index of the current step.
    fn step(&self) -> usize {
        self.starts.len() - 1
    }

    fn new_body(&mut self, ino: Ino) {
        let before = self.tree.bodies.insert(ino, Body::default());
        assert!(before.is_none(), "{ino:?} is created twice");
    }

    fn rename(&mut self, from: &str, to: &str) {
        let (from, to) = (self.tree.name(from), self.tree.name(to));
        let entry = self.tree.names.get(&from).unwrap_or_else(|| panic!("{from:?} is not there")).clone();
        let mut after = self.emptied(&to);
        let replaces = self.profile.orders_renames() && self.tree.names.contains_key(&to);
        if let (Entry::File(ino), true) = (&entry, replaces) {
            after.extend(self.growths.get(ino).into_iter().flatten().chain(self.sizes.get(ino)));
        }
        let is_dir = matches!(entry, Entry::Dir(_));
        if !is_dir && from.dir != to.dir && !self.profile.journals_metadata() {
            // A crash can leave the file in both directories.
            let both = [&from, &to].map(|name| (name.clone(), Some(entry.clone())));
            self.change_names(both.into(), std::mem::take(&mut after));
        }
        self.change_names(vec![(from, None), (to, Some(entry))], after);
    }

    /// If `name` is a directory, returns the last change to each of its entries.
    fn emptied(&self, name: &Name) -> Vec<usize> {
        let Some(Entry::Dir(dir)) = self.tree.names.get(name) else { return Vec::new() };
        let within = first_in(*dir)..first_in(Dir(dir.0 + 1));
        self.names.range(within).map(|(_, op)| *op).collect()
    }

    fn add_name(&mut self, path: &str, entry: Entry) -> usize {
        self.change_names(vec![(self.tree.name(path), Some(entry))], Vec::new())
    }

    /// Adds a directory change, ordered after the last change to each name and after the creation of its parent. Moving
    /// a directory is also ordered after the last cross-directory move.
    fn change_names(&mut self, names: Vec<(Name, Option<Entry>)>, mut after: Vec<usize>) -> usize {
        let id = self.ops.len();
        if let [(one, first), (other, second)] = &names[..]
            && [first, second].iter().any(|entry| matches!(entry, Some(Entry::Dir(_))))
        {
            after.extend(self.moved);
            self.moved = if one.dir == other.dir { self.moved } else { Some(id) };
        }
        for (name, _) in &names {
            after.extend(self.names.get(name).into_iter().chain(self.made.get(&name.dir)));
        }
        self.names.extend(names.iter().map(|(name, _)| (name.clone(), id)));
        if self.profile.journals_metadata() {
            after.extend(self.metadata);
        }
        self.metadata = Some(id);
        let effect = Effect::Names(names);
        effect.apply_to_names(&mut self.tree);
        self.add(effect, after)
    }

    fn add(&mut self, effect: Effect, mut after: Vec<usize>) -> usize {
        after.sort_unstable();
        after.dedup();
        let id = self.ops.len();
        assert!(after.last().is_none_or(|last| *last < id), "an operation depends on a later one");
        self.ops.push(MicroOp { step: self.step(), effect, after });
        id
    }

    /// Adds a data or size change and applies it to the tracked tree.
    fn add_to_file(&mut self, ino: Ino, effect: Effect, after: Vec<usize>) -> usize {
        effect.apply_to(self.tree.bodies.get_mut(&ino).expect("the changed file exists"));
        self.add(effect, after)
    }

    fn body(&self, ino: Ino) -> &Body {
        self.tree.bodies.get(&ino).unwrap_or_else(|| panic!("{ino:?} was never created"))
    }

    fn write(&mut self, ino: Ino, offset: u64, data: &[u8]) {
        if data.is_empty() {
            return;
        }
        let start = in_memory(offset);
        let changed = self.changed_units(ino, start, data);
        let zeros = data.iter().all(|b| *b == 0);
        self.add_units(ino, changed, zeros, true);
        // An append that spans units can stop at a unit boundary in the middle.
        let (len, end, unit_bytes) =
            (self.body(ino).len, offset + data.len() as u64, (self.unit * PAGE) as u64);
        if end > len {
            let (first, last) = (len / unit_bytes, (end - 1) / unit_bytes);
            if last > first {
                self.resize(ino, (first + (last - first).div_ceil(2)) * unit_bytes, false);
            }
            self.resize(ino, end, false);
        }
    }

    /// Zeroes a range, without extending the file.
    fn zero(&mut self, ino: Ino, offset: u64, len: u64) {
        let end = offset.saturating_add(len).min(self.body(ino).len);
        let (start, end) = (in_memory(offset), in_memory(end));
        if start >= end {
            return;
        }
        let unit_bytes = self.unit * PAGE;
        let units = start / unit_bytes..end.div_ceil(unit_bytes);
        // Skip holes, unless an earlier micro-operation touched them.
        let held = self.body(ino).pages.from(units.start * self.unit).map(|(page, _)| page / self.unit);
        let touched = self.units.range((ino, units.start)..(ino, units.end)).map(|((_, unit), _)| *unit);
        let units: BTreeSet<usize> = held.take_while(|unit| *unit < units.end).chain(touched).collect();
        let zeros = vec![0; unit_bytes];
        let changed = units.into_iter().flat_map(|unit| {
            let (from, to) = (start.max(unit * unit_bytes), end.min((unit + 1) * unit_bytes));
            self.changed_units(ino, from, &zeros[..to - from])
        });
        let changed = changed.collect();
        self.add_units(ino, changed, true, false);
    }

    /// If appends have extended a file past `to`, adds a size change to there that can persist without theirs.
    fn extend_early(&mut self, ino: Ino, to: u64) {
        let Some(&(from, earlier)) = self.appended.get(&ino) else { return };
        if from < to && to < self.body(ino).len {
            // XFS writes the appends back first.
            let growths = self.growths.get(&ino).into_iter().flatten().copied();
            let metadata = self.metadata.filter(|_| self.profile.journals_metadata());
            let after = growths.chain(earlier).chain(metadata).collect();
            self.add(Effect::Size { ino, from, to }, after);
        }
    }

    /// Returns the units that a write changes, and unchanged ones that a failed sync covered.
    fn changed_units(&self, ino: Ino, start: usize, data: &[u8]) -> Vec<Changed> {
        let unit_bytes = self.unit * PAGE;
        let units = start / unit_bytes..(start + data.len()).div_ceil(unit_bytes);
        let below = self.suspect.get(&ino).copied().unwrap_or(0);
        let is_suspect = |unit| self.units.get(&(ino, unit)).is_some_and(|op| *op < below);
        let body = self.body(ino);
        let changes = units.map(|unit| {
            let pages = unit * self.unit..(unit + 1) * self.unit;
            (unit, pages.filter_map(|page| change(body, page, start, data)).collect::<Vec<_>>())
        });
        changes.filter(|(unit, pages)| !pages.is_empty() || is_suspect(*unit)).collect()
    }

    /// Adds one micro-operation per unit, or two halves for a long run of zeros.
    fn add_units(&mut self, ino: Ino, mut changed: Vec<Changed>, zeros: bool, tearable: bool) {
        let pages: usize = changed.iter().map(|(_, pages)| pages.len()).sum();
        if zeros && pages > LONG_RUN && changed.len() > 1 {
            let second = changed.split_off(changed.len().div_ceil(2));
            let first = self.add_data(ino, changed, false, None);
            self.add_data(ino, second, false, Some(first));
        } else {
            for unit in changed {
                self.add_data(ino, vec![unit], tearable, None);
            }
        }
    }

    fn add_data(&mut self, ino: Ino, units: Vec<Changed>, tearable: bool, follows: Option<usize>) -> usize {
        let id = self.ops.len();
        let mut after: Vec<usize> = follows.into_iter().collect();
        after.extend(units.iter().filter_map(|(unit, _)| self.units.insert((ino, *unit), id)));
        let pages = units.into_iter().flat_map(|(_, pages)| pages).collect();
        self.add_to_file(ino, Effect::Data { ino, pages, tearable }, after)
    }

    /// Adds a size change. An explicit one (`asked`) is ordered as metadata. One caused by an append is written back
    /// with the data, so later metadata does not wait for it.
    fn resize(&mut self, ino: Ino, to: u64, asked: bool) {
        let from = self.body(ino).len;
        let mut after: Vec<usize> = self.sizes.get(&ino).copied().into_iter().collect();
        if self.profile.journals_metadata() {
            after.extend(self.metadata);
        }
        if asked {
            self.appended.remove(&ino);
        } else {
            self.appended.entry(ino).or_insert((from, self.sizes.get(&ino).copied()));
        }
        let with_data = !asked && self.profile.orders_growth();
        if with_data {
            let unit = |byte: u64| (ino, in_memory(byte) / (self.unit * PAGE));
            after.extend(self.units.range(unit(from)..=unit(to - 1)).map(|(_, op)| *op));
        }
        let id = self.add_to_file(ino, Effect::Size { ino, from, to }, after);
        if with_data {
            self.growths.entry(ino).or_default().push(id);
        } else {
            self.sizes.insert(ino, id);
        }
        if asked {
            self.metadata = Some(id);
            self.growths.remove(&ino);
        }
    }
}

/// Returns the change that writing `data` at `start` makes to a page, if any.
fn change(body: &Body, index: usize, start: usize, data: &[u8]) -> Option<PageChange> {
    let page = index * PAGE;
    let (from, to) = (start.max(page), (start + data.len()).min(page + PAGE));
    if from >= to || body.bytes(index)[from - page..to - page] == data[from - start..to - start] {
        return None;
    }
    let mut bytes = *body.bytes(index);
    bytes[from - page..to - page].copy_from_slice(&data[from - start..to - start]);
    Some(PageChange::new(index, body.page(index), body.term(index), &bytes))
}

fn in_memory(bytes: u64) -> usize {
    usize::try_from(bytes).expect("a file fits in memory")
}
