//! The steps of a test sequence, their text form, and their translation into operations.
//!
//! A step is a kind and a salt, which selects the group and the variant. Its operations are derived deterministically
//! from the model's current state. Any list of steps is therefore valid, and minimisation can remove steps freely.

use std::fmt;
use std::str::FromStr;

use seawall::{Digest, Entry, EntryKind, GroupId, Index, LeaderTag, LogId, Term, Vote};

use crate::list;
use crate::oracle::{Act, Group, Snapshot, State, What};
#[doc(hidden)]
pub use crate::random::{content, payload};

mod compression;
mod records;

pub(crate) use compression::TEXT_BATCH_BYTES;

table! {
    /// What a step does.
    pub enum Kind: (&'static str, u64) {
        /// One to three small entries in one batch.
        Append = ("append", 8),
        /// An entry of several alignment units.
        AppendLarge = ("large", 6),
        /// One batch over two groups: append, vote, commit.
        Batch = ("batch", 7),
        /// A higher vote.
        Vote = ("vote", 5),
        /// Many higher votes, each above the last, in one batch.
        Storm = ("storm", 2),
        /// A higher commit index.
        Commit = ("commit", 4),
        /// A suffix truncation.
        Truncate = ("truncate", 7),
        /// A truncation and, at the same indexes, entries of a higher term.
        Overwrite = ("overwrite", 8),
        /// An external snapshot pointer and the compaction that it allows.
        CompactExternal = ("compact", 9),
        /// An owned snapshot and the compaction that it allows.
        CompactOwned = ("compact-owned", 7),
        /// An owned snapshot.
        Publish = ("publish", 6),
        /// A leader's snapshot that is ahead of the log, matches it, or conflicts with it.
        Install = ("install", 9),
        /// Appends until a new segment starts.
        Rotate = ("rotate", 6),
        /// Drops the handle, perhaps with a batch queued, and opens again.
        Reopen = ("reopen", 6),
        /// Closes with a batch queued, and opens again.
        Close = ("close", 4),
        /// Closes and reopens eight times, appending each time.
        Restarts = ("restarts", 1),
        /// Two flushes in flight, the second synced first.
        Overlap = ("overlap", 7),
        /// An fsync stalls, and the batches queued behind it form one frame.
        Stall = ("stall", 3),
        /// In a separate store, 2,000 groups vote in one frame behind a stalled fsync.
        Crowd = ("crowd", 1),
        /// Creates a group, or removes it, or recreates it.
        Group = ("group", 6),
        /// Moves the guest group's log to the maximum index, after which nothing can be appended.
        End = ("end", 1),
        /// Recycles and preallocates segments, and deletes obsolete files.
        Maintain = ("maintain", 5),
        /// Leaves a few live entries in each of several segments.
        Scatter = ("scatter", 2),
        /// Rewrites every eligible segment.
        Merge = ("merge", 5),
        /// Invalid operations, which must change nothing. With a salt of 128 or more they overwrite queued entries.
        Refused = ("refused", 3),
        /// Corrupts a segment header in a copy of the store on a full disk. With a salt of 128 or more, corrupts the
        /// open store itself, which the next recovery must repair.
        Rot = ("rot", 4),
        /// Makes segments or the reserve grow. A sequence with this step uses a store that starts with short segments.
        Grow = ("grow", 0),
        /// Like `Install`, but the snapshot arrives from a peer in chunks.
        Transfer = ("transfer", 0),
        /// Holds a backup during two steps, then restores it and a later backup to each step's position.
        Backup = ("backup", 0),
        /// Sets or deletes application records. With a salt of 112 or more, on a full disk or while a call fails.
        Record = ("record", 0),
        /// Turns on mapped reads for the open handle, and reads while segments are rewritten and entries are corrupt.
        Map = ("map", 0),
        /// Returns to the shortest segments. With a salt of 64 or more, on a nearly full disk or while a call fails.
        Shrink = ("shrink", 0),
        /// Turns compression on and appends compressible entries. With a salt of 112 or more, on a full disk or while a call fails.
        Compress = ("compress", 0),
        /// An fsync fails in one of four ways. The application keeps writing and then reopens the store.
        FailSync = ("fail-sync", 4),
        /// A write is interrupted.
        Interrupt = ("interrupt", 2),
        /// A write is short.
        ShortWrite = ("short-write", 2),
        /// The disk fills up.
        NoSpace = ("no-space", 2),
        /// A read fails while opening.
        ReadError = ("read-error", 2),
        /// Configures the next `Fail`: one of eight errors, whether it persists, and its delay.
        Errno = ("errno", 2),
        /// Configures a second error for the next `Fail`, and its delay.
        SecondErrno = ("second-errno", 1),
        /// Any one call fails during a flush, restart, rotation, snapshot, maintenance or close.
        Fail = ("fail", 3),
        /// Any one call fails during a segment rewrite. With a salt of 192 or more, the call is an fsync.
        FailMerge = ("fail-merge", 1),
    }
}

impl Kind {
    /// Its name in a sequence's text form.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.known().0
    }

    /// Its relative weight in random sequences. Kinds with weight 0 are inserted separately.
    #[must_use]
    pub fn weight(self) -> u64 {
        self.known().1
    }

    /// Whether it injects an error.
    #[must_use]
    pub fn is_fault(self) -> bool {
        self >= Kind::FailSync
    }

    /// Whether it is a truncation, a compaction, a snapshot or an install.
    #[must_use]
    pub fn is_structural(self) -> bool {
        use Kind::{CompactExternal, CompactOwned, Install, Overwrite, Publish, Scatter, Transfer, Truncate};
        matches!(
            self,
            Truncate | Overwrite | CompactExternal | CompactOwned | Publish | Install | Transfer | Scatter
        )
    }
}

/// One step of a sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Step {
    /// What is done.
    pub kind: Kind,
    /// Selects the group and the variant.
    pub salt: u8,
}

impl Step {
    /// A step.
    #[must_use]
    pub const fn new(kind: Kind, salt: u8) -> Self {
        Self { kind, salt }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.kind.name(), self.salt)
    }
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, salt) = text.split_once('.').unwrap_or((text, "0"));
        let kind = Kind::ALL.iter().copied().find(|k| k.name() == name);
        let kind = kind.ok_or_else(|| format!("unknown step {name:?}"))?;
        let salt = salt.parse().map_err(|e| format!("{text:?}: {e}"))?;
        Ok(Self { kind, salt })
    }
}

/// The text form of a sequence.
#[must_use]
pub fn text(steps: &[Step]) -> String {
    list(steps, ",", Step::to_string)
}

/// Reads the text form of a sequence.
pub fn parse(text: &str) -> Result<Vec<Step>, String> {
    text.split(',').filter(|s| !s.is_empty()).map(str::parse).collect()
}

/// The group IDs that a sequence can use. Every sequence has the first two.
pub const GROUPS: [GroupId; 4] = [GroupId(7), GroupId(u64::MAX - 1), GroupId(0), GroupId(1 << 40)];
/// The group that steps create and remove.
pub const GUEST: GroupId = GroupId(40);

/// Derives operations from the model's current state.
pub struct Planner<'a> {
    state: &'a State,
    /// Numbers the payloads of a run, so that each is unique.
    serial: &'a mut u64,
    salt: u8,
    /// The group that the salt picks.
    id: GroupId,
    group: &'a Group,
}

impl<'a> Planner<'a> {
    /// A planner for one step.
    ///
    /// # Panics
    /// If the state lacks one of its groups: only the guest is ever absent.
    pub fn new(state: &'a State, serial: &'a mut u64, salt: u8) -> Self {
        let id = pick(state, salt, 0);
        Self { state, serial, salt, id, group: &state.groups[&id] }
    }

    /// Returns the batches for a step, in order. An owned snapshot is always alone in its batch.
    ///
    /// # Panics
    /// For kinds that control the engine directly or inject an error.
    pub fn plan(&mut self, kind: Kind) -> Vec<Vec<Act>> {
        match kind {
            Kind::Append => vec![self.append()],
            Kind::AppendLarge => vec![self.appends(&[1100 + 400 * usize::from(self.variant(3))])],
            Kind::Batch => vec![self.batch()],
            Kind::Vote => vec![vec![self.higher_vote(self.id, self.variant(2) == 1)]],
            Kind::Storm => vec![self.storm()],
            Kind::Commit => self.commit(),
            Kind::Truncate => self.truncate(),
            Kind::Overwrite => self.overwrite(),
            Kind::CompactExternal => self.compact_external(),
            Kind::CompactOwned => self.publish(true),
            Kind::Publish => self.publish(false),
            Kind::Install | Kind::Transfer => vec![vec![self.install()]],
            Kind::Group => self.guest(),
            Kind::End => self.end(),
            Kind::Record => self.records(),
            Kind::Refused => vec![self.refused()],
            other => unreachable!("{other:?} is not planned"),
        }
    }

    fn variant(&self, of: u8) -> u8 {
        (self.salt >> 1) % of
    }

    fn serial(&mut self) -> u64 {
        *self.serial += 1;
        *self.serial
    }

    fn payload(&mut self, bytes: usize) -> Vec<u8> {
        payload(self.serial(), bytes)
    }

    /// Creates a unique entry.
    fn entry(&mut self, index: u64, term: u64, bytes: usize) -> What {
        let serial = self.serial();
        let mut entry = Entry::command(index, term, payload(serial, bytes));
        entry.leader = LeaderTag::new(&serial.to_le_bytes()).expect("eight bytes");
        if serial % 5 == 4 {
            entry.kind = EntryKind::Membership;
        }
        What::Append(entry)
    }

    fn act(&self, what: What) -> Act {
        Act::new(self.id, what)
    }

    /// Appends entries of the given sizes.
    fn appends(&mut self, sizes: &[usize]) -> Vec<Act> {
        let term = term_of(self.group);
        let entries = (self.group.last.index.0 + 1..).zip(sizes);
        entries.map(|(index, bytes)| Act::new(self.id, self.entry(index, term, *bytes))).collect()
    }

    /// One to three small entries.
    pub fn append(&mut self) -> Vec<Act> {
        let count = 1 + usize::from(self.variant(3));
        self.appends(&[24, 90, 300][..count])
    }

    /// A batch that nearly fills a quarter of a segment.
    pub fn filler(&mut self) -> Vec<Act> {
        self.appends(&[1900])
    }

    /// Appends to one group and advances its commit index, and votes in another.
    fn batch(&mut self) -> Vec<Act> {
        let vote = self.higher_vote(pick(self.state, self.salt, 1), false);
        let mut acts = self.appends(&[40, 64]);
        acts.extend([vote, self.act(What::Commit(self.group.last.index.next()))]);
        acts
    }

    /// A higher vote, by term or by rank.
    fn higher_vote(&mut self, id: GroupId, by_rank: bool) -> Act {
        let group = &self.state.groups[&id];
        let term = term_of(group);
        let vote = match &group.vote {
            Some(old) if by_rank => Vote::new(term.max(old.key.term.0), old.key.rank + 1, self.payload(20)),
            _ => Vote::new(term + 1, 0, self.payload(12)),
        };
        Act::new(id, What::Vote(vote))
    }

    /// At least twelve votes, for one group or alternating between two.
    fn storm(&mut self) -> Vec<Act> {
        let other = pick(self.state, self.salt, 1 + usize::from(self.variant(2)));
        let term = term_of(self.group).max(term_of(&self.state.groups[&other]));
        let count = 12 + u64::from(self.variant(4));
        let vote = |n: u64| {
            let vote = Vote::new(term + n, 0, self.payload(12));
            Act::new(if n.is_multiple_of(2) { self.id } else { other }, What::Vote(vote))
        };
        (1..=count).map(vote).collect()
    }

    /// Advances the commit index by one, or to the last entry.
    fn commit(&mut self) -> Vec<Vec<Act>> {
        let (mut plans, mut last) = (Vec::new(), self.group.last.index);
        if last == self.group.commit {
            plans.push(self.appends(&[33]));
            last = last.next();
        }
        let to = if self.variant(2) == 0 { self.group.commit.next() } else { last };
        plans.push(vec![self.act(What::Commit(to))]);
        plans
    }

    /// Picks a truncation point: the last entry or the first uncommitted one. Appends two if all are committed.
    fn suffix(&mut self) -> (Vec<Vec<Act>>, Index) {
        let lowest = self.group.commit.max(self.group.purged.index).next();
        let (mut plans, mut last) = (Vec::new(), self.group.last.index);
        if last < lowest {
            plans.push(self.appends(&[30, 60]));
            last = Index(last.0 + 2);
        }
        (plans, if self.variant(2) == 0 { last } else { lowest })
    }

    fn truncate(&mut self) -> Vec<Vec<Act>> {
        let (mut plans, from) = self.suffix();
        plans.push(vec![self.act(What::Truncate(from))]);
        plans
    }

    /// Truncation and new entries of a higher term, in one batch or two.
    fn overwrite(&mut self) -> Vec<Vec<Act>> {
        let (mut plans, from) = self.suffix();
        let term = term_of(self.group) + 1;
        let vote = What::Vote(Vote::new(term, 0, self.payload(9)));
        let entries = [self.entry(from.0, term, 50), self.entry(from.0 + 1, term, 20)];
        let mut acts = vec![self.act(vote), self.act(What::Truncate(from))];
        let appends = entries.map(|entry| self.act(entry));
        if self.salt & 4 == 0 {
            acts.extend(appends);
            plans.push(acts);
        } else {
            plans.extend([acts, appends.to_vec()]);
        }
        plans
    }

    /// Returns a committed log ID beyond the current snapshot, and the batches needed to create one.
    fn committed(&mut self) -> (Vec<Vec<Act>>, LogId) {
        let group = self.group;
        if group.commit > group.floor() {
            let term = group.term(group.commit).expect("committed entries above the snapshot are present");
            return (Vec::new(), LogId { index: group.commit, term });
        }
        let index = group.floor().next();
        let (mut acts, term) = match group.entries.get(&index) {
            Some(entry) => (Vec::new(), entry.id.term),
            None => (self.appends(&[45]), Term(term_of(group))),
        };
        acts.push(self.act(What::Commit(index)));
        (vec![acts], LogId { index, term })
    }

    /// An external pointer and the compaction that it allows.
    fn compaction(&self, to: LogId, digest: Digest) -> [Act; 2] {
        [What::Snapshot(Snapshot::external(to, digest)), What::Compact(to.index)].map(|what| self.act(what))
    }

    /// An external snapshot and a compaction, in one batch or two. One variant points past the end of the log.
    fn compact_external(&mut self) -> Vec<Vec<Act>> {
        let digest = digest(self.serial());
        let (mut plans, mut to) = self.committed();
        if self.variant(4) == 3 {
            plans.clear();
            to = LogId::new(self.group.last.index.0 + 3, term_of(self.group));
        }
        let acts = self.compaction(to, digest);
        if self.variant(2) == 0 {
            plans.extend(acts.map(|act| vec![act]));
        } else {
            plans.push(acts.to_vec());
        }
        plans
    }

    /// An external pointer at the commit index and the compaction to it, one after the other.
    pub fn compact_to_commit(&mut self) -> Vec<Vec<Act>> {
        let digest = digest(self.serial());
        let (mut plans, to) = self.committed();
        plans.extend(self.compaction(to, digest).map(|act| vec![act]));
        plans
    }

    /// An owned snapshot at the commit index, and perhaps the compaction up to it.
    fn publish(&mut self, compacts: bool) -> Vec<Vec<Act>> {
        let (mut plans, to) = self.committed();
        let snapshot = What::Snapshot(self.snapshot(to));
        plans.push(vec![self.act(snapshot)]);
        plans.extend(compacts.then(|| vec![self.act(What::Compact(to.index))]));
        plans
    }

    fn snapshot(&mut self, id: LogId) -> Snapshot {
        let serial = self.serial();
        let bytes = [0, 200, 700, 1500][usize::from(self.variant(4))];
        Snapshot::owned(id, payload(serial, 11), content(serial, bytes))
    }

    /// A leader's snapshot that is ahead of the log, matches it, or conflicts with it.
    fn install(&mut self) -> Act {
        let (group, covered) = (self.group, self.group.floor());
        let at = match self.variant(3) {
            0 => None,
            1 => group.entries.range(covered.next()..).next().map(|(_, entry)| entry.id),
            _ => (group.last.index > group.commit.max(covered))
                .then(|| LogId { index: group.last.index, term: Term(group.last.term.0 + 1) }),
        };
        let beyond = LogId::new(group.last.index.0 + 3, term_of(group) + 1);
        let snapshot = self.snapshot(at.unwrap_or(beyond));
        self.act(What::Install(snapshot))
    }

    /// Creates the guest, removes it, or recreates it within one batch or two.
    fn guest(&mut self) -> Vec<Vec<Act>> {
        let is_there = self.state.groups.contains_key(&GUEST);
        let (create, remove) = (What::Create(None), What::Remove);
        let vote = What::Vote(Vote::new(3, 0, self.payload(5)));
        let append = self.entry(1, 3, 70);
        let plans = match (is_there, self.salt % 3) {
            (false, 0) => vec![vec![create]],
            (false, _) => vec![vec![create, vote, append]],
            (true, 0) => vec![vec![remove]],
            (true, 1) => vec![vec![remove], vec![create, vote]],
            (true, _) => vec![vec![remove, create, append]],
        };
        plans.into_iter().map(of_guest).collect()
    }

    /// Recreates the guest with a snapshot at the maximum index, then tries an append that must be refused.
    fn end(&mut self) -> Vec<Vec<Act>> {
        let id = LogId { index: Index::LAST, term: Term(3) };
        let pointer = Snapshot::external(id, digest(self.serial()));
        let next = self.entry(Index::LAST.0 + 1, 3, 10);
        let mut whats = vec![What::Create(None), What::Snapshot(pointer), What::Compact(Index::LAST)];
        if self.state.groups.contains_key(&GUEST) {
            whats.insert(0, What::Remove);
        }
        vec![of_guest(whats), of_guest(vec![next])]
    }

    /// A batch that truncates, votes in another group and appends again, but must be refused because of a gap.
    pub fn refused_overwrite(&mut self, from: Index) -> Vec<Act> {
        let vote = self.higher_vote(pick(self.state, self.salt, 1), false);
        let [good, bad] = [0, 2].map(|after| self.entry(from.0 + after, term_of(self.group), 10));
        vec![self.act(What::Truncate(from)), vote, self.act(good), self.act(bad)]
    }

    /// A batch that must be refused.
    fn refused(&mut self) -> Vec<Act> {
        let (group, term) = (self.group, term_of(self.group));
        let (last, next) = (group.last, group.last.index.0 + 1);
        let never = LogId { index: Index(u64::MAX), term: Term(term) };
        let good = self.entry(next, term, 10);
        let bad = match self.variant(15) {
            0 => self.entry(next + 2, term, 10),
            1 => What::Vote(Vote::new(0, 0, payload(1, 3))),
            2 => What::Truncate(group.commit),
            3 => What::Commit(Index(next + 1)),
            4 => self.entry(next + 1, last.term.0.saturating_sub(1), 10),
            5 if !group.entries.is_empty() => self.entry(last.index.0, last.term.0, 10),
            6 if !group.entries.is_empty() => self.entry(last.index.0, term + 1, 10),
            7 => What::Compact(Index(next)),
            8 => return vec![self.act(good), Act::new(GroupId(5), What::Commit(Index(0)))],
            9 => self.entry(u64::MAX, term, 10),
            10 => What::Commit(never.index),
            11 => What::Snapshot(Snapshot::external(never, digest(1))),
            12 => What::Compact(never.index),
            13 => {
                let snapshot = self.snapshot(never);
                return vec![self.act(What::Install(snapshot))];
            }
            // Too large for a segment.
            14 => return self.appends(&[1900; 4]),
            _ => What::Create(None),
        };
        vec![self.act(good), self.act(bad)]
    }
}

/// Returns the group that is `after` places past the one that the salt selects.
fn pick(state: &State, salt: u8, after: usize) -> GroupId {
    let groups = GROUPS.iter().filter(|id| state.groups.contains_key(id)).count();
    GROUPS[(usize::from(salt) + after) % groups]
}

fn of_guest(whats: Vec<What>) -> Vec<Act> {
    whats.into_iter().map(|what| Act::new(GUEST, what)).collect()
}

/// Returns a group's current term: that of its vote or its last entry, whichever is higher.
#[must_use]
pub fn term_of(group: &Group) -> u64 {
    group.vote.as_ref().map_or(1, |v| v.key.term.0).max(group.last.term.0).max(1)
}

fn digest(serial: u64) -> Digest {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(&payload(serial, 32));
    Digest(bytes)
}
