//! Finds states that the checker cannot tell from one that it has passed, so that it need not run on them.
//!
//! A [`Footprint`] is what one run of the checker could have learned about the files: some lengths and some ranges of
//! bytes. All names and permissions count as seen. If another state has the same acknowledgements and names, and agrees on the
//! footprint, then every system call of that run would have had the same result on it. So the checker passes it too.
//! A footprint may be larger than what the checker saw, but never smaller.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::trace::crash_states::State;
use crate::trace::metadata::{Metadata, Node};
use crashcheck_core::body::{Body, Entry};
use crashcheck_core::image::{PAGE, mix};
use crashcheck_core::trace::Ino;

mod emptied;
mod moves;
mod notify;
mod observer;
mod writes;

pub(super) use emptied::with_empty;
pub(crate) use moves::RefusedMove;
pub(super) use moves::refused_move;
pub(super) use observer::observe;
pub(super) use writes::{changes_in, refused_actions};

/// How many distinct footprints are kept. Each new state is compared with all of them.
const MOST_KEPT: usize = 32;

/// What a run saw of the files whose contents differ between states.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Footprint(Vec<(Ino, Seen)>);

/// What a run saw of one file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Seen {
    /// Its length, and with that its modification time.
    length: bool,
    /// Ranges of pages. In a footprint they are sorted and disjoint.
    pages: Vec<Range<usize>>,
}

impl Seen {
    /// Adds a range of bytes, which may extend beyond the end of the file.
    fn read(&mut self, offset: u64, len: u64) {
        let page = |at: u64| usize::try_from(at).unwrap_or(usize::MAX);
        let range = page(offset / PAGE as u64)..page(offset.saturating_add(len).div_ceil(PAGE as u64));
        match self.pages.last_mut() {
            Some(last) if (last.start..=last.end).contains(&range.start) => {
                last.end = last.end.max(range.end)
            }
            _ => self.pages.push(range),
        }
    }

    fn read_all(&mut self) {
        self.read(0, u64::MAX);
    }

    fn hash(&self, body: &Body) -> u128 {
        // A read that reaches the end of the file shows where that is.
        let reach = self.pages.last().map_or(0, |last| (last.end as u64).saturating_mul(PAGE as u64));
        let length = if self.length { body.len } else { body.len.min(reach) };
        let terms = |range: &Range<usize>| {
            let end = range.end;
            body.terms.from(range.start).take_while(move |(index, _)| *index < end).map(|(_, term)| *term)
        };
        mix(self.pages.iter().flat_map(terms).fold(0, u128::wrapping_add), length)
    }
}

impl Footprint {
    fn new(mut files: BTreeMap<Ino, Seen>) -> Self {
        for seen in files.values_mut() {
            seen.pages.sort_unstable_by_key(|range| range.start);
            seen.pages.dedup_by(|next, last| {
                let is_joined = next.start <= last.end;
                last.end = if is_joined { last.end.max(next.end) } else { last.end };
                is_joined
            });
        }
        Self(files.into_iter().collect())
    }

    /// A hash of the part of a state's files that is in the footprint.
    fn hash(&self, state: &State<'_>, metadata: &Metadata, start: u128) -> u128 {
        let empty = Body::default();
        self.0.iter().fold(start, |hash, (ino, seen)| {
            let stat = metadata.stat(Node::File(*ino), state.cut).filter(|_| seen.length);
            let (seconds, nanos) = stat.map_or((0, 0), |stat| stat.modified);
            let hash = mix(mix(hash, seconds.cast_unsigned()), nanos.cast_unsigned());
            mix(hash.wrapping_add(seen.hash(state.body(*ino).unwrap_or(&empty))), ino.0.into())
        })
    }
}

/// The runs that passed, as far as their footprints are known.
#[derive(Debug)]
pub(crate) struct Passed {
    metadata: Metadata,
    /// The crash points at which metadata changes that always counts as seen.
    changes: Vec<usize>,
    /// Each footprint with the hashes of the states that had it, the most recently useful first.
    runs: VecDeque<(Footprint, HashSet<u128>)>,
}

impl Passed {
    pub(crate) fn new(metadata: &Metadata) -> Self {
        Self {
            metadata: metadata.clone(),
            changes: metadata.changes_besides_file_times(),
            runs: VecDeque::new(),
        }
    }

    fn start_of_hash(&self, state: &State<'_>, promises: u64) -> u128 {
        mix(always_seen(state, promises), self.changes.partition_point(|cut| *cut <= state.cut) as u64)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Adds a run. `promises` identifies what the checker was given besides the state.
    pub(crate) fn add(&mut self, footprint: Footprint, state: &State<'_>, promises: u64) {
        let known = self.runs.iter().position(|(known, _)| *known == footprint);
        let mut run = known.and_then(|at| self.runs.remove(at)).unwrap_or((footprint, HashSet::new()));
        run.1.insert(run.0.hash(state, &self.metadata, self.start_of_hash(state, promises)));
        self.runs.push_front(run);
        self.runs.truncate(MOST_KEPT);
    }

    /// Whether one of the runs would have been the same on this state.
    pub(crate) fn covers(&mut self, state: &State<'_>, promises: u64) -> bool {
        let start = self.start_of_hash(state, promises);
        let covers = |(footprint, states): &(Footprint, HashSet<u128>)| {
            states.contains(&footprint.hash(state, &self.metadata, start))
        };
        let found = self.runs.iter().position(covers).and_then(|at| self.runs.remove(at));
        found.map(|run| self.runs.push_front(run)).is_some()
    }
}

/// A hash of the promises, the names, and the file that each name refers to.
fn always_seen(state: &State<'_>, promises: u64) -> u128 {
    let names = state.list.iter().map(|listed| match listed.entry {
        Entry::File(ino) => mix(listed.hash, ino.0.into()),
        _ => listed.term(|_| (0, 0)),
    });
    mix(names.fold(0, u128::wrapping_add), promises)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crashcheck_core::image::Content;

    proptest! {
        /// The hashes are equal exactly if all reads, rounded to pages, return the same bytes.
        #[test]
        fn a_hash_covers_what_the_reads_return(
            lengths in (0..2000_usize, 0..2000_usize),
            changed in 0..4000_usize,
            reads in prop::collection::vec((0..6_usize, 1..3_usize), 0..4),
        ) {
            let one = vec![1; lengths.0];
            let mut other = vec![1; if changed % 2 == 0 { lengths.0 } else { lengths.1 }];
            other.get_mut(changed).into_iter().for_each(|byte| *byte = 2);
            let mut seen = Seen::default();
            reads.iter().for_each(|(at, len)| seen.read((at * PAGE) as u64, (len * PAGE) as u64));
            let seen = Footprint::new(BTreeMap::from([(Ino(0), seen)])).0.remove(0).1;
            let hash = |bytes: &[u8]| seen.hash(&Body::new(&Content::from_bytes(bytes)));
            let returned = |bytes: &[u8]| -> Vec<Vec<u8>> {
                reads.iter().map(|(at, len)| bytes.iter().skip(at * PAGE).take(len * PAGE).copied().collect()).collect()
            };
            prop_assert!(hash(&one) != hash(&other) || returned(&one) == returned(&other));
            if one.len() == other.len() {
                prop_assert_eq!(hash(&one) == hash(&other), returned(&one) == returned(&other));
            }
        }
    }
}
