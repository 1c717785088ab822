//! Brings a damaged store back as a node would, and compares each step with what the damage may cost.

use std::io::Write;

use seawall::vfs::mem::MemVfs;
use seawall::{Engine, Entry, Error, GroupId, Index, Lost, Position, RecoveryReport, Store, Vote};

use super::layout::Cost;
use super::{Damage, Fixture};
use crate::difference::difference;
use crate::inject::FaultyVfs;
use crate::observe::observe;
use crate::options::{open, open_options};
use crate::oracle::{Group, State};
use crate::violation::silent;

/// What it took to bring a store back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing was lost, or the store repaired itself.
    Local,
    /// A peer supplied entries or a snapshot.
    Peer,
    /// Frames above the watermark were discarded, and reported in `maybe_acked`.
    Tail,
    /// Groups had to catch up.
    CatchUp,
    /// The store cannot be opened for writing.
    Salvage,
}

impl Outcome {
    /// The names of the outcomes, in declaration order.
    pub const NAMES: [&str; 5] = ["local", "peer", "tail", "catch-up", "salvage"];
}

/// A violation, and the scoreboard's column for it.
#[derive(Clone, Debug)]
pub struct Failure {
    /// `silent`, `needless` or `panics`.
    pub counter: &'static str,
    /// What happened.
    pub text: String,
}

type Judged<T = ()> = Result<T, Failure>;

fn needless(text: impl std::fmt::Display) -> Failure {
    Failure { counter: "needless", text: text.to_string() }
}

fn wrong(text: String) -> Failure {
    Failure { counter: "silent", text }
}

fn ensure(holds: bool, failure: impl FnOnce() -> Failure) -> Judged {
    if holds { Ok(()) } else { Err(failure()) }
}

pub(super) struct Case<'a> {
    fixture: &'a Fixture,
    cost: Cost,
    /// The state up to here must survive.
    proven: Position,
    /// An earlier open may have reported a loss already.
    is_retry: bool,
}

impl<'a> Case<'a> {
    pub(super) fn new(fixture: &'a Fixture, damage: &Damage) -> Self {
        let (last, _) = fixture.states.last().expect("it has batches");
        let is_in_tail = damage.file == fixture.layout.newest;
        let proven = if is_in_tail { fixture.marks.proven(&damage.on(&fixture.image)) } else { *last };
        let cost = fixture.layout.cost(damage, proven, fixture.image.files[&damage.file].len);
        Self { fixture, cost, proven, is_retry: false }
    }

    pub(super) fn recover(&self, disk: &MemVfs) -> Judged<Outcome> {
        let Some((engine, report)) = self.open(disk)? else { return Ok(Outcome::Salvage) };
        let outcome = self.repair(&engine)?;
        let outcome = self.compare(&engine, &report)?.unwrap_or(outcome);
        engine.close().map_err(needless)?;
        let (store, report) = Store::open_read_only_in(FaultyVfs(disk.clone())).map_err(needless)?;
        let damage = store.verify().map_err(needless)?.damage;
        ensure(damage.is_empty() && !report.is_alarm(), || {
            needless(format!("after the repair: {damage:?}; {report}"))
        })?;
        Ok(outcome)
    }

    pub(super) fn recover_with_crashes(mut self, disk: &MemVfs) -> Judged<u64> {
        disk.record();
        let Some((engine, _)) = self.open(disk)? else { return Ok(0) };
        self.repair(&engine)?;
        self.is_retry = true;
        let crashed =
            crate::crash_states::crashes(disk, &|image, _| match self.recover(&MemVfs::from_image(image)) {
                Ok(Outcome::Salvage) => Err(silent("needless", "the store no longer opens".into())),
                judged => judged.map(drop).map_err(|failure| silent(failure.counter, failure.text)),
            });
        crashed.map_err(|violation| Failure { counter: violation.property, text: violation.text })
    }

    /// Opens the store, with a catch-up if it must. `None` if it cannot be opened, and the damage explains that.
    fn open(&self, disk: &MemVfs) -> Judged<Option<(Engine<FaultyVfs>, RecoveryReport)>> {
        let Cost { votes, unidentified, needs_salvage, .. } = &self.cost;
        let refusal = match open(disk) {
            Ok(opened) => return Ok(Some(opened)),
            Err(e) => e,
        };
        ensure(*needs_salvage || *unidentified || !votes.is_empty(), || {
            needless(format!("refused: {refusal}"))
        })?;
        let has_records = self.last().groups.values().any(|group| !group.records.is_empty());
        match Engine::builder()
            .options(open_options())
            .catch_up_after_loss(true)
            .open_in(FaultyVfs(disk.clone()))
        {
            Ok(opened) => Ok(Some(opened)),
            Err(_) if *needs_salvage || (*unidentified && has_records) => Ok(None),
            // The removal of a group is among the unidentified records, and its entries are gone.
            Err(Error::Corrupt { report })
                if *unidentified && report.lost.iter().any(|lost| self.is_of_removed(lost)) =>
            {
                Ok(None)
            }
            Err(e) => Err(needless(format!("refused a catch-up: {e}"))),
        }
    }

    fn is_of_removed(&self, lost: &Lost) -> bool {
        lost.group().is_some_and(|group| !self.last().groups.contains_key(&group))
    }

    fn last(&self) -> &State {
        &self.fixture.states.last().expect("it has batches").1
    }

    /// Every version of a group, newest first.
    fn versions(&self, id: GroupId) -> impl Iterator<Item = &Group> {
        self.fixture.states.iter().rev().filter_map(move |(_, state)| state.groups.get(&id))
    }

    /// Scrubs the store, and repairs what is lost with a peer's data.
    fn repair(&self, engine: &Engine<FaultyVfs>) -> Judged<Outcome> {
        engine.scrub(u64::MAX).map_err(|e| needless(format!("the scrub fails: {e}")))?;
        let lost = engine.lost();
        for lost in &lost {
            let unexplained = || needless(format!("the damage does not explain the loss of {lost}"));
            let unrepaired = |e: &dyn std::fmt::Display| needless(format!("{lost} cannot be repaired: {e}"));
            match *lost {
                Lost::Entries { group, from, to, term } => {
                    for index in (from.0..=to.0).map(Index) {
                        ensure(self.cost.entries.contains(&(group, index)), unexplained)?;
                        let mut copies =
                            self.versions(group).filter_map(|version| version.entries.get(&index));
                        let copy = copies.find(|entry| Some(entry.id.term) == term);
                        let copy =
                            copy.ok_or_else(|| wrong(format!("{lost} never existed with term {term:?}")))?;
                        engine.repair(group, copy).map_err(|e| unrepaired(&e))?;
                    }
                }
                Lost::SnapshotPointer { group, .. } => {
                    ensure(self.cost.snapshots, unexplained)?;
                    let copy = self.last().groups[&group].snapshot.as_ref().ok_or_else(unexplained)?;
                    let mut writer = engine
                        .snapshot_writer(group, copy.id, &copy.membership)
                        .map_err(|e| unrepaired(&e))?;
                    writer.write_all(&copy.content).map_err(|e| unrepaired(&e))?;
                    writer.publish().map_err(|e| unrepaired(&e))?;
                }
                _ => return Err(unexplained()),
            }
        }
        ensure(engine.lost().is_empty(), || {
            needless(format!("{:?} is left after the repair", engine.lost()))
        })?;
        Ok(if lost.is_empty() { Outcome::Local } else { Outcome::Peer })
    }

    /// Compares the repaired store with the states that it may have. Returns the outcome if it is worse than a repair.
    fn compare(&self, engine: &Engine<FaultyVfs>, report: &RecoveryReport) -> Judged<Option<Outcome>> {
        let mut seen = observe(engine).map_err(|e| if e.told { needless(e) } else { wrong(e.text) })?;
        let is_recovering = |id: &GroupId| engine.group(*id).is_ok_and(|status| status.recovering);
        let recovering: Vec<_> = engine.groups().into_iter().filter(is_recovering).collect();
        for id in &recovering {
            let is_affected = self.cost.unidentified || self.cost.votes.contains(id);
            ensure(is_affected, || needless(format!("group {id} must catch up, but has lost nothing")))?;
            self.catch_up(engine, *id, &seen.groups.remove(id).expect("it is listed"))?;
        }
        let without_recovering = |state: &State| {
            let mut state = state.clone();
            state.groups.retain(|id, _| !recovering.contains(id));
            state
        };
        if without_recovering(self.last()).admits(&seen) {
            return Ok((!recovering.is_empty()).then_some(Outcome::CatchUp));
        }
        let is_reported =
            |at: Position| self.is_retry || report.maybe_acked.is_some_and(|maybe| maybe.above <= at);
        let mut earlier = self.fixture.states.iter().filter(|(at, _)| *at >= self.proven && is_reported(*at));
        if earlier.any(|(_, state)| without_recovering(state).admits(&seen)) {
            return Ok(Some(if recovering.is_empty() { Outcome::Tail } else { Outcome::CatchUp }));
        }
        Err(wrong(format!("{}; {report}", difference(&[without_recovering(self.last())], &seen))))
    }

    /// Checks that a recovering group cannot vote and holds only committed entries, and then lets it rejoin.
    fn catch_up(&self, engine: &Engine<FaultyVfs>, id: GroupId, seen: &Group) -> Judged {
        let is_refused = matches!(engine.save_vote(id, Vote::new(99, 0, [])), Err(Error::Recovering { .. }));
        ensure(is_refused, || wrong(format!("group {id} votes before it has caught up")))?;
        let peer = self.versions(id).next().ok_or_else(|| wrong(format!("group {id} never existed")))?;
        let is_committed = |entry: &Entry| {
            self.versions(id)
                .any(|it| it.commit >= entry.id.index && it.entries.get(&entry.id.index) == Some(entry))
        };
        if let Some(entry) = seen.entries.values().find(|entry| !is_committed(entry)) {
            return Err(wrong(format!(
                "group {id} would catch up after entry {}, which is not committed",
                entry.id
            )));
        }
        let vote = |entry: &Entry| Vote::new(entry.id.term.0, 0, []);
        let missing: Vec<_> =
            peer.entries.range(seen.last.index.next()..).map(|(_, entry)| entry.clone()).collect();
        engine.catch_up(id, &missing, vote).map_err(needless)?;
        while let Some(token) = engine.rejoin_token(id).map_err(needless)? {
            let next = engine.group(id).map_err(needless)?.last.index.next();
            engine.catch_up(id, &[Entry::command(next.0, 99, token.into_bytes())], vote).map_err(needless)?;
        }
        engine.save_vote(id, Vote::new(100, 0, [])).map_err(needless)
    }
}
