//! An in-memory reference model of a store, and the states that a history of calls allows.
//!
//! After a crash, the allowed states are the acknowledged state plus any prefix of the batches whose outcome is
//! unknown, in submission order. Batches are atomic. The model imports only plain data types from the engine, so that
//! it cannot share a bug with it.

use std::collections::BTreeMap;
use std::sync::Arc;

use seawall_format::types::{
    Digest, Entry, Epoch, GroupId, Incarnation, Index, LogId, SnapshotOwner, Term, Vote,
};

/// A snapshot as a reader sees it: the pointer and, if the store keeps them, all bytes behind it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Snapshot {
    /// The last entry that it covers.
    pub id: LogId,
    /// Who keeps the bytes.
    pub owner: SnapshotOwner,
    /// Its digest, or `None` if the engine has not returned it yet.
    pub digest: Option<Digest>,
    /// The membership bytes; empty for an external one.
    pub membership: Arc<[u8]>,
    /// The content; empty for an external one.
    pub content: Arc<[u8]>,
}

impl Snapshot {
    /// A snapshot that the application stores.
    #[must_use]
    pub fn external(id: LogId, digest: Digest) -> Self {
        Self {
            id,
            owner: SnapshotOwner::External,
            digest: Some(digest),
            membership: [].into(),
            content: [].into(),
        }
    }

    /// A snapshot that the store keeps, before its digest is known.
    #[must_use]
    pub fn owned(id: LogId, membership: impl Into<Arc<[u8]>>, content: impl Into<Arc<[u8]>>) -> Self {
        let (membership, content) = (membership.into(), content.into());
        Self { id, owner: SnapshotOwner::Owned, digest: None, membership, content }
    }

    /// Returns whether `seen` matches this snapshot. An unknown digest matches any.
    #[must_use]
    pub fn admits(&self, seen: &Self) -> bool {
        self.id == seen.id
            && self.owner == seen.owner
            && self.digest.is_none_or(|d| Some(d) == seen.digest)
            && self.membership == seen.membership
            && self.content == seen.content
    }
}

/// One group of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Group {
    /// Its incarnation, or `None` if the engine has not returned it yet.
    pub incarnation: Option<Incarnation>,
    /// The first index that is present, or would be.
    pub first: Index,
    /// The last entry that was compacted away.
    pub purged: LogId,
    /// The last entry, or `purged` if there is none.
    pub last: LogId,
    /// The entries, by index.
    pub entries: BTreeMap<Index, Entry>,
    /// The vote.
    pub vote: Option<Vote>,
    /// The commit index.
    pub commit: Index,
    /// The snapshot.
    pub snapshot: Option<Snapshot>,
    /// The application records.
    pub records: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Group {
    /// The term of an index that is present, or of the purged boundary.
    #[must_use]
    pub fn term(&self, index: Index) -> Option<Term> {
        match self.entries.get(&index) {
            Some(entry) => Some(entry.id.term),
            None => (index == self.purged.index).then_some(self.purged.term),
        }
    }

    /// Returns whether `seen` matches this group. Values that the model does not know yet match anything.
    #[must_use]
    pub fn admits(&self, seen: &Self) -> bool {
        self.incarnation.is_none_or(|i| Some(i) == seen.incarnation)
            && (self.first, self.purged, self.last, self.commit)
                == (seen.first, seen.purged, seen.last, seen.commit)
            && self.vote == seen.vote
            && self.entries == seen.entries
            && self.records == seen.records
            && match (&self.snapshot, &seen.snapshot) {
                (None, None) => true,
                (Some(mine), Some(theirs)) => mine.admits(theirs),
                _ => false,
            }
    }

    fn append(&mut self, entry: &Entry) -> Result<(), Refusal> {
        let id = entry.id;
        if id.index < self.first {
            return Err(Refusal::Compacted);
        }
        if id.index > self.last.index.next() {
            return Err(Refusal::Gap);
        }
        if id.index > Index::LAST {
            return Err(Refusal::OutOfRange);
        }
        if let Some(present) = self.entries.get(&id.index) {
            return match present {
                same if same == entry => Ok(()),
                other if other.id.term == id.term => Err(Refusal::Conflict),
                _ => Err(Refusal::WouldOverwrite),
            };
        }
        if id.term < self.last.term {
            return Err(Refusal::TermRegression);
        }
        self.entries.insert(id.index, entry.clone());
        self.last = id;
        Ok(())
    }

    fn vote(&mut self, vote: &Vote) -> Result<(), Refusal> {
        if self.vote.as_ref().is_some_and(|old| vote.key < old.key || vote.key == old.key && vote != old) {
            return Err(Refusal::StaleVote);
        }
        self.vote = Some(vote.clone());
        Ok(())
    }

    fn change_record(&mut self, key: &[u8], value: Option<&Vec<u8>>) {
        match value {
            Some(value) => self.records.insert(key.to_vec(), value.clone()),
            None => self.records.remove(key),
        };
    }

    fn commit(&mut self, index: Index) -> Result<(), Refusal> {
        if index < self.commit || index > self.last.index {
            return Err(Refusal::CommitOutOfRange);
        }
        self.commit = index;
        Ok(())
    }

    fn truncate(&mut self, from: Index) -> Result<(), Refusal> {
        if from < self.first {
            return Err(Refusal::Compacted);
        }
        if from <= self.commit {
            return Err(Refusal::Committed);
        }
        self.entries.split_off(&from);
        self.last = self.entries.values().next_back().map_or(self.purged, |e| e.id);
        Ok(())
    }

    fn compact(&mut self, upto: Index) -> Result<(), Refusal> {
        if upto <= self.purged.index {
            return Ok(());
        }
        let Some(pointer) = self.snapshot.as_ref().filter(|s| s.id.index >= upto) else {
            return Err(Refusal::NotCovered);
        };
        let term = match self.entries.get(&upto) {
            Some(entry) => entry.id.term,
            None if pointer.id.index == upto => pointer.id.term,
            None => return Err(Refusal::PastEnd),
        };
        self.cut_front(LogId { index: upto, term });
        Ok(())
    }

    /// Drops everything up to `boundary`; what follows it stays.
    fn cut_front(&mut self, boundary: LogId) {
        self.entries = self.entries.split_off(&boundary.index.next());
        self.purged = boundary;
        self.first = boundary.index.next();
        if self.last.index <= boundary.index {
            self.last = boundary;
        }
    }

    /// The newest index that a snapshot or a compaction has covered.
    #[must_use]
    pub fn floor(&self) -> Index {
        self.snapshot.as_ref().map_or(self.purged.index, |s| s.id.index.max(self.purged.index))
    }

    /// Returns the snapshot's log ID, unless it is stale or out of range.
    fn newer(&self, snapshot: &Snapshot) -> Result<LogId, Refusal> {
        match snapshot.id {
            id if id.index > Index::LAST => Err(Refusal::OutOfRange),
            id if id.index < self.floor() => Err(Refusal::Stale),
            id => Ok(id),
        }
    }

    fn publish(&mut self, snapshot: &Snapshot) -> Result<(), Refusal> {
        let id = self.newer(snapshot)?;
        if id.index > self.last.index && snapshot.owner == SnapshotOwner::Owned {
            return Err(Refusal::PastEnd);
        }
        if id.index <= self.last.index && self.term(id.index) != Some(id.term) {
            return Err(Refusal::Conflict);
        }
        self.snapshot = Some(snapshot.clone());
        Ok(())
    }

    fn install(&mut self, snapshot: &Snapshot) -> Result<(), Refusal> {
        let id = self.newer(snapshot)?;
        if self.term(id.index) != Some(id.term) {
            if id.index <= self.commit {
                return Err(Refusal::Committed);
            }
            self.entries.clear();
            self.last = id;
        }
        self.cut_front(id);
        self.commit = self.commit.max(id.index);
        self.snapshot = Some(snapshot.clone());
        Ok(())
    }
}

/// Everything that a reader of a store can see.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// The groups, by id.
    pub groups: BTreeMap<GroupId, Group>,
}

impl State {
    /// Returns whether `seen` matches this state. Values that the model does not know yet match anything.
    #[must_use]
    pub fn admits(&self, seen: &Self) -> bool {
        self.groups.len() == seen.groups.len()
            && self
                .groups
                .iter()
                .zip(&seen.groups)
                .all(|((id, mine), (other, theirs))| id == other && mine.admits(theirs))
    }

    /// Applies a batch atomically, or returns why it must be refused.
    pub fn apply(&mut self, batch: &[Act]) -> Result<(), Refusal> {
        let mut next = self.clone();
        for act in batch {
            next.act(act)?;
        }
        *self = next;
        Ok(())
    }

    fn act(&mut self, act: &Act) -> Result<(), Refusal> {
        if let What::Create(incarnation) = &act.what {
            // Overwriting an existing group is harmless, because a refused batch is discarded.
            let group = Group { incarnation: *incarnation, first: Index(1), ..Group::default() };
            let there = self.groups.insert(act.group, group);
            return if there.is_none() { Ok(()) } else { Err(Refusal::GroupExists) };
        }
        let group = self.groups.get_mut(&act.group).ok_or(Refusal::NoGroup)?;
        match &act.what {
            What::Append(entry) => group.append(entry),
            What::Vote(vote) => group.vote(vote),
            What::Commit(index) => group.commit(*index),
            What::Truncate(from) => group.truncate(*from),
            What::Compact(upto) => group.compact(*upto),
            What::Snapshot(snapshot) => group.publish(snapshot),
            What::Install(snapshot) => group.install(snapshot),
            What::Record(key, value) => {
                group.change_record(key, value.as_ref());
                Ok(())
            }
            What::Remove => {
                self.groups.remove(&act.group);
                Ok(())
            }
            What::Create(_) => unreachable!("handled above"),
        }
    }
}

/// One operation on one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Act {
    /// The group.
    pub group: GroupId,
    /// What is done.
    pub what: What,
}

impl Act {
    /// An operation on a group.
    #[must_use]
    pub fn new(group: GroupId, what: What) -> Self {
        Self { group, what }
    }
}

/// What an operation does to its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// Creates the group. The incarnation is filled in once the engine has assigned it.
    Create(Option<Incarnation>),
    /// Removes the group.
    Remove,
    /// Appends an entry.
    Append(Entry),
    /// Saves a vote.
    Vote(Vote),
    /// Sets the application record with this key, or deletes it.
    Record(Vec<u8>, Option<Vec<u8>>),
    /// Raises the commit index.
    Commit(Index),
    /// Removes the entries from this index on.
    Truncate(Index),
    /// Removes the entries up to and including this index.
    Compact(Index),
    /// Records a snapshot of the group's own state machine, stored by the engine or by the application.
    Snapshot(Snapshot),
    /// Installs a leader's snapshot, discarding any log entries that it covers or conflicts with.
    Install(Snapshot),
}

impl What {
    /// Returns whether this needs a snapshot writer rather than a batch.
    #[must_use]
    pub fn is_written(&self) -> bool {
        match self {
            Self::Snapshot(snapshot) => snapshot.owner == SnapshotOwner::Owned,
            what => matches!(what, Self::Install(_)),
        }
    }
}

/// Why an operation must be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Refusal {
    /// There is no such group.
    NoGroup,
    /// The group already exists.
    GroupExists,
    /// The index is below the first.
    Compacted,
    /// The index is above last + 1.
    Gap,
    /// An entry with this index and term exists with different bytes.
    Conflict,
    /// An entry with this index exists with a different term.
    WouldOverwrite,
    /// A term below that of the last entry.
    TermRegression,
    /// The vote is lower than the current one, or has the same key and different bytes.
    StaleVote,
    /// The commit index would decrease or pass the last entry.
    CommitOutOfRange,
    /// The index is above the last.
    PastEnd,
    /// Committed entries would be removed.
    Committed,
    /// No snapshot pointer covers what would be compacted.
    NotCovered,
    /// The snapshot is older than the current snapshot or the compacted prefix.
    Stale,
    /// The index exceeds the maximum.
    OutOfRange,
}

/// An event in a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// `create` returned.
    Created,
    /// A batch was submitted. Batches are numbered from 0 in this order.
    Issue(Vec<Act>),
    /// The batch, and each one before it, is durable.
    Ack(usize),
    /// No byte of the batch was written: it can never appear.
    Never(usize),
    /// An open returned and decided every unknown outcome: the kept batches are durable, and the rest never will be.
    Opened {
        /// The unknown batches that were recovered.
        kept: Vec<usize>,
        /// The epoch of the open.
        epoch: Epoch,
    },
    /// An fsync is about to report success without persisting anything, and only a later one may report the error. From
    /// here on no batch counts as acknowledged, and any loss must be a suffix or be reported.
    Lied,
    /// Repairable corruption was injected. Alarms are expected until an open or a peer has repaired it.
    Damaged,
    /// The open that returns next leaves damage in place, because the disk is full.
    RepairPostponed,
    /// Peers repaired all corruption.
    Healed,
    /// A clean close began.
    Closing,
    /// A clean close returned success.
    Closed,
}

/// What a history allows at one point in time.
#[derive(Clone, Debug, Default)]
pub struct Moment {
    /// The acknowledged state, followed by the state after each unknown batch. Never empty.
    pub allowed: Vec<Arc<State>>,
    /// How many batches are acknowledged; [`History::acked`] says which.
    pub acked: usize,
    /// The batches whose outcome is unknown, in submission order.
    pub unknown: Vec<usize>,
    /// The number of batches submitted.
    pub issued: usize,
    /// Whether `create` has returned.
    pub exists: bool,
    /// Whether a clean close has returned and nothing came after it.
    pub closed: bool,
    /// The highest epoch that an open has shown.
    pub epoch: Epoch,
    /// Whether an fsync has falsely reported success.
    pub lied: bool,
    /// Whether there is corruption that has not been repaired yet.
    pub damaged: bool,
    /// Whether the damage outlasts the open that is under way.
    pub postponed: bool,
}

impl Moment {
    /// Creates a moment at which `state` is durable and no batch is in flight.
    #[must_use]
    pub fn starting(state: State) -> Self {
        Self { allowed: vec![Arc::new(state)], exists: true, ..Self::default() }
    }

    /// Returns the state with every submitted batch applied, which is what a reader of the open store sees.
    ///
    /// # Panics
    /// Never: some state is always allowed.
    #[must_use]
    pub fn live(&self) -> &Arc<State> {
        self.allowed.last().expect("never empty")
    }

    /// Adds a batch with an unknown outcome.
    ///
    /// # Panics
    /// If the model refuses the batch.
    pub fn issue(&mut self, number: usize, batch: &[Act]) {
        let mut next = State::clone(self.live());
        if let Err(refusal) = next.apply(batch) {
            panic!("batch {number} was issued and the model refuses it: {refusal:?}");
        }
        self.unknown.push(number);
        self.allowed.push(Arc::new(next));
    }

    /// Marks the first `count` unknown batches as acknowledged, and returns their numbers.
    pub fn take(&mut self, count: usize) -> Vec<usize> {
        self.acked += count;
        self.allowed.drain(..count);
        self.unknown.drain(..count).collect()
    }
}

/// A history of calls and returns, with the states that were allowed after each.
#[derive(Clone, Debug)]
pub struct History {
    /// The events.
    pub events: Vec<Event>,
    /// What each prefix of them allows: element `k` is the moment after `k` events.
    pub moments: Vec<Moment>,
    /// The acknowledged batches, in order of acknowledgement.
    acked: Vec<usize>,
}

impl Default for History {
    fn default() -> Self {
        let nothing = Moment { allowed: vec![Arc::default()], ..Moment::default() };
        Self { events: Vec::new(), moments: vec![nothing], acked: Vec::new() }
    }
}

impl History {
    /// Returns the latest moment.
    ///
    /// # Panics
    /// Never: there is a moment before the first event.
    #[must_use]
    pub fn now(&self) -> &Moment {
        self.moments.last().expect("never empty")
    }

    /// The batches that are acknowledged at a moment.
    #[must_use]
    pub fn acked(&self, moment: &Moment) -> &[usize] {
        &self.acked[..moment.acked]
    }

    /// Appends an event.
    ///
    /// # Panics
    /// If it submits a batch that the model refuses.
    pub fn add(&mut self, event: Event) {
        let mut now = self.now().clone();
        match &event {
            Event::Created => now.exists = true,
            Event::Issue(batch) => {
                now.issue(now.issued, batch);
                now.issued += 1;
            }
            Event::Ack(_) if now.lied => {}
            Event::Ack(upto) => {
                let count = now.unknown.iter().filter(|n| *n <= upto).count();
                self.acked.extend(now.take(count));
            }
            Event::Never(batch) => {
                let kept: Vec<usize> = now.unknown.iter().copied().filter(|n| n != batch).collect();
                self.keep(&mut now, &kept);
            }
            Event::Opened { kept, epoch } => {
                self.keep(&mut now, kept);
                if !now.lied {
                    self.acked.extend(now.take(kept.len()));
                }
                now.epoch = now.epoch.max(*epoch);
                now.damaged = std::mem::take(&mut now.postponed);
            }
            Event::RepairPostponed => now.postponed = true,
            Event::Lied => now.lied = true,
            Event::Damaged => now.damaged = true,
            Event::Healed => now.damaged = false,
            Event::Closing | Event::Closed => {}
        }
        if event != Event::Created {
            now.closed = event == Event::Closed;
        }
        self.moments.push(now);
        self.events.push(event);
    }

    /// Discards every unknown batch except these.
    fn keep(&self, now: &mut Moment, kept: &[usize]) {
        now.unknown.clear();
        now.allowed.truncate(1);
        for (number, batch) in self.batches().enumerate().filter(|(number, _)| kept.contains(number)) {
            now.issue(number, batch);
        }
    }

    /// The batches, in issue order.
    pub fn batches(&self) -> impl Iterator<Item = &[Act]> {
        self.events.iter().filter_map(|event| match event {
            Event::Issue(batch) => Some(batch.as_slice()),
            _ => None,
        })
    }

    /// Updates a batch with a value that the engine chose, such as an incarnation or a digest, and replays the history.
    ///
    /// # Panics
    /// If there is no such batch.
    pub fn learn(&mut self, batch: usize, tell: impl FnOnce(&mut Vec<Act>)) {
        let mut events = std::mem::take(&mut self.events);
        let mut issues = events.iter_mut().filter_map(|event| match event {
            Event::Issue(acts) => Some(acts),
            _ => None,
        });
        tell(issues.nth(batch).expect("the batch was issued"));
        self.moments.truncate(1);
        self.acked.clear();
        events.into_iter().for_each(|event| self.add(event));
    }
}
