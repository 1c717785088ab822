//! Plays a Raft node and its leaders: turns a step into batches that are valid in the model's current state.
//!
//! The batches keep Raft's Log Matching property. Every election has a new term or rank, even if the store has lost the
//! previous one, and a leader that sends an entry again sends the same bytes.

use std::collections::{BTreeMap, BTreeSet};

use seawall::{Digest, Entry, EntryKind, GroupId, Index, LeaderTag, LogId, Term, Vote};

use super::config::{Config, Setting};
use super::step::{Fit, Size, Step};
use crate::oracle::{Act, Group, Snapshot, State, What};
use crate::random::{content, payload};

/// With more bytes in a batch, the smallest segments would refuse most steps.
const MAX_BATCH_BYTES: usize = 2_400;
const MAX_BATCH_ENTRIES: u8 = 12;
/// Such a frame takes other paths through group commit, and is longer than the reach of repeated record headers.
const LARGE_FRAME: usize = 70_000;
const MAX_RECORD_BYTES: u8 = 40;
const WORDS: [&str; 8] = ["order ", "shipped ", "pending ", "customer ", "parcel ", "invoice ", "to ", "of "];

/// The state of the application and its cluster that survives any fault of the store.
#[derive(Clone, Default)]
pub struct Application {
    config: Config,
    /// Numbers the payloads and elections, so that each is unique.
    serial: u64,
    highest_term: u64,
    highest_group: u64,
    sent: BTreeMap<(GroupId, LogId, LeaderTag), Entry>,
}

impl Application {
    /// An application for a store with this configuration.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        Self { config: config.clone(), ..Self::default() }
    }

    /// Lets leaders write other entries under ids that they have used, as they do after the whole cluster is rolled back
    /// to `state`.
    pub(super) fn abandon_past(&mut self, state: &State) {
        self.sent.clear();
        for (id, group) in &state.groups {
            self.sent
                .extend(group.entries.values().map(|entry| ((*id, entry.id, entry.leader), entry.clone())));
        }
    }

    /// Returns the batches of a step, or none if the step writes nothing. An owned snapshot is alone in its batch.
    pub fn plan(&mut self, state: &State, step: Step) -> Vec<Vec<Act>> {
        let rank = match step {
            Step::CreateGroup => return self.create_group(state),
            Step::Batch => return self.batch(state),
            Step::Append { group, .. }
            | Step::Elect { group, .. }
            | Step::Commit { group, .. }
            | Step::Snapshot { group, .. }
            | Step::Compact { group, .. }
            | Step::Install { group, .. }
            | Step::Record { group, .. }
            | Step::RemoveGroup { group } => group,
            _ => return Vec::new(),
        };
        let Some((&id, group)) = state.groups.iter().cycle().nth(rank.into()) else {
            return self.create_group(state);
        };
        let batches = self.plan_for(id, group, step).into_iter().filter(|batch| !batch.is_empty());
        batches.map(|batch| acts(id, batch)).collect()
    }

    fn plan_for(&mut self, id: GroupId, group: &Group, step: Step) -> Vec<Vec<What>> {
        let batch = match step {
            Step::Append { entries, size, .. } => {
                self.entries(id, leader_of(group), group.last.index.next(), entries, size)
            }
            Step::Elect { same_term, replaced, entries, .. } => {
                return self.elect(id, group, same_term, replaced, entries);
            }
            Step::Commit { lag, .. } => Vec::from_iter(commit(group, lag)),
            Step::Snapshot { external, size, .. } if group.commit > group.floor() => {
                vec![What::Snapshot(self.snapshot(group.entries[&group.commit].id, external, size))]
            }
            Step::Compact { kept, .. } => {
                let upto = Index(group.floor().0.saturating_sub(kept.into()));
                Vec::from_iter(group.entries.contains_key(&upto).then_some(What::Compact(upto)))
            }
            Step::Install { fit, .. } => return self.install(group, fit),
            Step::Record { key, bytes, .. } => {
                let value =
                    bytes.checked_sub(1).map(|len| payload(self.serial(), len.min(MAX_RECORD_BYTES).into()));
                let entries = u8::from(bytes % 4 == 3);
                let mut batch =
                    self.entries(id, leader_of(group), group.last.index.next(), entries, Size::Small);
                batch.push(What::Record(["a", "ab"][usize::from(key % 2)].into(), value));
                batch
            }
            Step::RemoveGroup { .. } => vec![What::Remove],
            _ => Vec::new(),
        };
        vec![batch]
    }

    pub(super) fn serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn create_group(&mut self, state: &State) -> Vec<Vec<Act>> {
        if state.groups.len() >= self.config.max_groups() {
            return Vec::new();
        }
        let lowest = if self.config.has(Setting::CatchUp) { self.highest_group.max(100) + 1 } else { 1 };
        let id = (lowest..).map(GroupId).find(|id| !state.groups.contains_key(id)).expect("an id is free");
        self.highest_group = id.0;
        let vote = self.new_vote(&Group::default(), false);
        vec![acts(id, [What::Create(None)]), acts(id, [What::Vote(vote)])]
    }

    fn batch(&mut self, state: &State) -> Vec<Vec<Act>> {
        if state.groups.is_empty() {
            return self.create_group(state);
        }
        let of_group = |(&id, group): (&GroupId, &Group)| {
            let entry = self.entries(id, leader_of(group), group.last.index.next(), 1, Size::Small);
            acts(id, entry.into_iter().chain(commit(group, 1)))
        };
        vec![state.groups.iter().flat_map(of_group).collect()]
    }

    /// The vote for a leader that has never been elected.
    pub(super) fn new_vote(&mut self, group: &Group, same_term: bool) -> Vote {
        let serial = self.serial();
        let (Term(term), _) = leader_of(group);
        let rank = if self.config.has(Setting::OneLeaderPerTerm) { 0 } else { serial.into() };
        if same_term && group.vote.as_ref().is_some_and(|vote| vote.key.rank < rank) {
            return Vote::new(term, rank, payload(serial, 12));
        }
        self.highest_term = self.highest_term.max(term) + 1;
        Vote::new(self.highest_term, rank, payload(serial, 12))
    }

    fn elect(
        &mut self,
        id: GroupId,
        group: &Group,
        same_term: bool,
        replaced: u8,
        entries: u8,
    ) -> Vec<Vec<What>> {
        let vote = self.new_vote(group, same_term);
        let next = group.last.index.next();
        let uncommitted = group.commit.max(group.floor()).next();
        let from = Index(next.0.saturating_sub(replaced.into())).max(uncommitted).min(next);
        let entries = self.entries(id, elected_by(&vote), from, entries, Size::Small);
        let batches = vec![
            vec![What::Vote(vote)],
            Vec::from_iter((from < next).then_some(What::Truncate(from))),
            entries,
        ];
        // raft-rs hands all three over in one `Ready`, and openraft makes a call for each.
        if self.config.has(Setting::OneLeaderPerTerm) { vec![batches.concat()] } else { batches }
    }

    fn install(&mut self, group: &Group, fit: Fit) -> Vec<Vec<What>> {
        let is_committed = group.last.index <= group.commit.max(group.floor());
        let matching = group.entries.get(&group.floor().next()).filter(|_| fit == Fit::Matching);
        let vote = matching.is_none().then(|| self.new_vote(group, false));
        let term = vote.as_ref().map_or(0, |vote| vote.key.term.0);
        let id = match matching {
            Some(entry) => entry.id,
            None if fit == Fit::Conflicting && !is_committed => LogId::new(group.last.index.0, term),
            None => LogId::new(group.last.index.max(group.floor()).0 + 3, term),
        };
        vec![Vec::from_iter(vote.map(What::Vote)), vec![What::Install(self.snapshot(id, false, Size::Large))]]
    }

    /// A snapshot whose full chunks are those of every other.
    pub(super) fn snapshot(&mut self, id: LogId, is_external: bool, size: Size) -> Snapshot {
        let serial = self.serial();
        if is_external {
            return Snapshot::external(id, Digest::of(&serial.to_le_bytes()));
        }
        Snapshot::owned(id, payload(serial, 11), content(serial, bytes_of(size)))
    }

    fn entries(&mut self, id: GroupId, leader: Leader, from: Index, count: u8, size: Size) -> Vec<What> {
        let indexes = (from.0..).take(count.min(MAX_BATCH_ENTRIES).into());
        let mut bytes = 0;
        let fits = |entry: &Entry| {
            let is_first = bytes == 0;
            bytes += entry.data.len();
            is_first || bytes <= MAX_BATCH_BYTES
        };
        indexes
            .map(|index| self.entry(id, leader, Index(index), size))
            .take_while(fits)
            .map(What::Append)
            .collect()
    }

    /// The entry that a leader has at an index.
    pub(super) fn entry(
        &mut self,
        group: GroupId,
        (term, leader): Leader,
        index: Index,
        size: Size,
    ) -> Entry {
        let serial = self.serial();
        let id = LogId { index, term };
        let new = || {
            let kind = if serial.is_multiple_of(7) { EntryKind::Membership } else { EntryKind::Command };
            let has_room =
                !self.config.has(Setting::FixedSegments) && !self.config.has(Setting::GrowingSegments);
            let len = if size == Size::Huge && has_room && serial.is_multiple_of(4) {
                LARGE_FRAME
            } else {
                bytes_of(size)
            };
            let random = payload(serial, len);
            Entry { id, leader, kind, data: if size == Size::Text { text(&random) } else { random }.into() }
        };
        self.sent.entry((group, id, leader)).or_insert_with(new).clone()
    }
}

/// A term, and the tag of one of its leaders.
pub(super) type Leader = (Term, LeaderTag);

pub(super) fn elected_by(vote: &Vote) -> Leader {
    let rank = (vote.key.rank as u32).to_le_bytes();
    (vote.key.term, LeaderTag::new(if vote.key.rank == 0 { &[] } else { &rank }).expect("four bytes fit"))
}

pub(super) fn leader_of(group: &Group) -> Leader {
    let (term, tag) = group.vote.as_ref().map(elected_by).unwrap_or_default();
    (term.max(group.last.term).max(Term(1)), tag)
}

pub(super) fn acts(group: GroupId, whats: impl IntoIterator<Item = What>) -> Vec<Act> {
    whats.into_iter().map(|what| Act::new(group, what)).collect()
}

/// Each operation at each edge of a group's log, if the model refuses it.
pub(super) fn invalid_batches(state: &State, rank: u8) -> Vec<Vec<Act>> {
    let Some((&id, group)) = state.groups.iter().cycle().nth(rank.into()) else { return Vec::new() };
    let (term, _) = leader_of(group);
    let edges = [group.purged.index, group.floor(), group.commit, group.last.index, group.last.index.next()];
    let indexes: BTreeSet<_> =
        edges.into_iter().flat_map(|edge| [edge, edge.next()]).chain([Index(u64::MAX)]).collect();
    let operations = indexes.into_iter().flat_map(|index| {
        [
            What::Append(Entry::command(index.0, term.0, *b"invalid")),
            What::Commit(index),
            What::Truncate(index),
            What::Compact(index),
            What::Snapshot(Snapshot::external(LogId { index, term }, Digest::of(b"invalid"))),
        ]
    });
    let others = [What::Vote(Vote::new(0, 0, *b"invalid")), What::Create(None)];
    let batches = operations.chain(others).map(|what| acts(id, [what]));
    batches.filter(|batch| state.clone().apply(batch).is_err()).collect()
}

fn commit(group: &Group, lag: u8) -> Option<What> {
    let index = Index(group.last.index.0.saturating_sub(lag.into()));
    (index > group.commit).then_some(What::Commit(index))
}

fn bytes_of(size: Size) -> usize {
    match size {
        Size::Small => 40,
        Size::Medium => 300,
        Size::Text => 1_100,
        Size::Large => 1_900,
        Size::Huge => 9_000,
    }
}

/// Turns a payload into words, except for the serial number at its start.
fn text(random: &[u8]) -> Vec<u8> {
    let (serial, rest) = random.split_at(8);
    let words = rest.iter().flat_map(|byte| WORDS[usize::from(*byte) % WORDS.len()].bytes());
    serial.iter().copied().chain(words).take(random.len()).collect()
}
