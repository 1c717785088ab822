//! Decides which entries of several copies of a log belong to the most advanced one, from their headers alone. Does no I/O.
//!
//! An entry is proven to belong to that log if:
//!
//! 1. A source knows it to be committed.
//! 2. It is in the log that would win an election, among those that agree with the committed entries.
//! 3. Its leader wrote a proven entry at or after its index, because a leader never replaces its own entries.
//! 4. It precedes a proven entry in its own log, by Raft's log matching property.
//!
//! Damage may leave indexes without a proven entry. An entry that contradicts none is accepted there, as unconfirmed.

use std::cmp::{Ordering, Reverse};

use seawall_format::types::{Index, LeaderTag, LogId, Term};

/// Consecutive entries of one leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub first: Index,
    pub last: Index,
    pub term: Term,
    /// Distinguishes the leaders of one term. Empty if there is only one, or if it is unknown.
    pub leader: LeaderTag,
}

impl Span {
    pub(super) fn at(id: LogId) -> Self {
        Self { first: id.index, last: id.index, term: id.term, leader: LeaderTag::NONE }
    }

    pub(super) fn last_id(&self) -> LogId {
        LogId { index: self.last, term: self.term }
    }

    pub(super) fn contains(&self, index: Index) -> bool {
        (self.first..=self.last).contains(&index)
    }

    pub(super) fn has_leader_of(&self, other: &Self) -> bool {
        self.term == other.term && self.leader == other.leader
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    /// Whether the two are known to have different leaders of one term.
    fn is_rival_of(&self, other: &Self) -> bool {
        let are_known = self.leader != LeaderTag::NONE && other.leader != LeaderTag::NONE;
        self.term == other.term && are_known && self.leader != other.leader
    }

    /// The first of these entries that cannot be in one log with `other`.
    fn conflict(&self, other: &Self) -> Option<Index> {
        let common = self.first.max(other.first);
        match self.term.cmp(&other.term) {
            Ordering::Greater => (self.first <= other.last).then_some(self.first),
            Ordering::Less => (other.first <= self.last).then_some(common),
            Ordering::Equal => (self.is_rival_of(other) && self.overlaps(other)).then_some(common),
        }
    }

    /// The last of these entries that every log with `other` has.
    fn implied_by(&self, other: &Self) -> Option<Index> {
        let shares_entry = self.term == other.term && self.overlaps(other) && !self.is_rival_of(other);
        let precedes = self.has_leader_of(other) && self.first <= other.last;
        (shares_entry || precedes).then(|| self.last.min(other.last))
    }

    /// The order of an election. The openraft adapter's tag is the leader's node number.
    fn rank(&self) -> impl Ord + use<> {
        let node = self.leader.as_bytes().first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
        (self.term, node, self.last)
    }
}

/// Whether a chain was still part of its source's log at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    Replaced,
    Doubtful,
    Current,
}

/// Entries that were in one log at the same time. An intact log is one chain, and lost records divide it into several.
#[derive(Clone, Debug)]
pub(super) struct Chain {
    /// Ascending. There may be holes between them.
    pub spans: Vec<Span>,
    pub commit: Index,
    pub standing: Standing,
}

impl Chain {
    pub(super) fn committed(span: Span) -> Self {
        Self { spans: vec![span], commit: span.last, standing: Standing::Current }
    }

    fn up_to(&self, end: Index) -> impl Iterator<Item = Span> {
        self.spans
            .iter()
            .filter(move |it| it.first <= end)
            .map(move |it| Span { last: it.last.min(end), ..*it })
    }
}

/// What is known of one log. The spans may overlap, but do not conflict.
#[derive(Clone, Default)]
pub(super) struct Outline(Vec<Span>);

impl Outline {
    pub(super) fn last(&self) -> LogId {
        self.0.iter().map(Span::last_id).max().unwrap_or_default()
    }

    /// The span that has an index, with its leader if any source knows that.
    pub(super) fn at(&self, index: Index) -> Option<&Span> {
        self.0.iter().filter(|it| it.contains(index)).max_by_key(|it| it.leader)
    }

    /// The last entry of `span` that is in this log.
    pub(super) fn last_of(&self, span: &Span) -> Option<Index> {
        // An entry whose leader one source does not know proves nothing if another source shows that it is a rival's.
        let conflict = self.conflict(span);
        let implied = self.0.iter().filter_map(|known| span.implied_by(known));
        implied.filter(|last| conflict.is_none_or(|conflict| *last < conflict)).max()
    }

    /// The first index after `start` at which no entry is known.
    pub(super) fn hole_after(&self, start: Index) -> Index {
        let mut next = start.next();
        while let Some(span) = self.at(next) {
            next = span.last.next();
        }
        next
    }

    fn conflict(&self, span: &Span) -> Option<Index> {
        self.0.iter().filter_map(|known| span.conflict(known)).min()
    }

    fn first_conflict(&self, chain: &Chain) -> Option<Index> {
        chain.spans.iter().find_map(|span| self.conflict(span))
    }

    /// Adds a chain up to `end` or its first conflict. Returns whether anything was new.
    fn add(&mut self, chain: &Chain, end: Index) -> bool {
        let end = self.first_conflict(chain).map_or(end, |conflict| end.min(Index(conflict.0 - 1)));
        let mut has_grown = false;
        for span in chain.up_to(end) {
            match self.0.iter_mut().find(|known| known.has_leader_of(&span) && known.overlaps(&span)) {
                Some(known) if known.contains(span.first) && known.contains(span.last) => continue,
                Some(known) => {
                    known.first = known.first.min(span.first);
                    known.last = known.last.max(span.last);
                }
                None => self.0.push(span),
            }
            has_grown = true;
        }
        has_grown
    }

    /// Applies rules 3 and 4 until they add nothing.
    fn add_implied(&mut self, chains: &[Chain]) {
        let mut has_grown = true;
        while std::mem::take(&mut has_grown) {
            for chain in chains {
                if let Some(end) = chain.spans.iter().rev().find_map(|span| self.last_of(span)) {
                    has_grown |= self.add(chain, end);
                }
            }
        }
    }
}

/// The most advanced log.
pub(super) struct Agreement {
    pub proven: Outline,
    /// The proven and the unconfirmed entries.
    pub accepted: Outline,
    /// The last entry that may have been acknowledged.
    pub last: LogId,
    /// Whether two chains have different committed entries.
    pub has_diverged: bool,
}

impl Agreement {
    /// `are_leaders_ordered` says whether the tags of one term's leaders are in the order of their elections.
    pub(super) fn of(mut chains: Vec<Chain>, are_leaders_ordered: bool) -> Self {
        chains.sort_by_key(|chain| Reverse((chain.spans.last().map(Span::rank), chain.standing)));
        let mut proven = Outline::default();
        let mut has_diverged = false;
        for chain in &chains {
            has_diverged |= proven.first_conflict(chain).is_some_and(|index| index <= chain.commit);
            proven.add(chain, chain.commit);
        }
        proven.add_implied(&chains);
        let usable = || chains.iter().filter(|chain| chain.standing != Standing::Replaced);
        for chain in usable() {
            let Some(tip) = tip_beyond(&proven, chain) else { continue };
            let mut rivals = usable().filter_map(|other| tip_beyond(&proven, other));
            let is_contested =
                !are_leaders_ordered && rivals.any(|rival| rival.is_rival_of(tip) && !follows(chain, rival));
            if chain.standing == Standing::Doubtful || is_contested {
                break;
            }
            proven.add(chain, tip.last);
            proven.add_implied(&chains);
        }
        let mut accepted = proven.clone();
        for chain in usable() {
            accepted.add(chain, Index::LAST);
        }
        let tips = chains.iter().filter_map(|chain| tip_beyond(&accepted, chain));
        let last = tips.map(Span::last_id).max().unwrap_or(accepted.last());
        Self { proven, accepted, last, has_diverged }
    }
}

/// The last span of a chain that continues a log.
fn tip_beyond<'a>(log: &Outline, chain: &'a Chain) -> Option<&'a Span> {
    chain.spans.last().filter(|tip| tip.last > log.last().index && log.first_conflict(chain).is_none())
}

/// Whether a chain has entries of the leader of `span`, which was therefore elected no later than the chain's last leader.
fn follows(chain: &Chain, span: &Span) -> bool {
    chain.spans.iter().any(|own| own.has_leader_of(span))
}
