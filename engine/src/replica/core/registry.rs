//! What a store remembers of its peers' stores, and what they have shown it about itself. `SeawallStores.tla` models the rules.
//!
//! - Each probe and reply has the last mark that the sender has recorded of the receiver. A store that does not continue that mark
//!   is *stale*: it takes a higher generation, in which each of its groups must catch up.
//! - Only the copy of a peer that answers this node's calls is believed. Any other caller can merely hold the store back for a while.
//! - A node records only a copy that has answered its own call, and only once that copy may vote. So neither a clone nor the store
//!   on an unmounted volume can retire the real one.
//! - A node uses a peer only after that peer has reported reaching this very copy.

use std::borrow::Cow;
use std::collections::BTreeMap;

use seawall_format::timeline::{Comparison, Lineage};
use seawall_format::types::Epoch;

use super::known::{KnownGroups, KnownStores, UNKNOWN_END};
use crate::replica::Objection;
use crate::replica::greeting::{Greeting, Mark, Reached, Recollection};

/// An objection lasts for this many rounds after the last sign of its cause.
const OBJECTION_ROUNDS: u32 = 5;
const MAX_PEERS: usize = 4096;

/// How soon the files must be written.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    #[default]
    Saved,
    NextRound,
    Now,
}

/// The dealings with one peer in this open.
#[derive(Default)]
struct Session {
    reached: Option<Reached>,
    /// This store's sequence number when the peer's mark last changed.
    recorded_at: u64,
    /// The peer's copy that has last made this node call back.
    called_back: u64,
    is_introduced: bool,
    /// The peer has recorded this open and generation.
    has_recorded: bool,
    /// The peer's open, and a sequence number that it has used since this copy began to run.
    baseline: Option<(u64, u64)>,
}

#[derive(Default)]
pub(crate) struct Registry {
    pub(crate) own: Mark,
    pub(crate) lineage: Lineage,
    pub(crate) is_replacement: bool,
    /// The operator has not said whether the node is new.
    pub(crate) is_automatic: bool,
    pub(crate) stores: KnownStores,
    pub(crate) groups: KnownGroups,
    pub(crate) urgency: Urgency,
    /// Some group has been able to vote in this open and generation.
    is_active: bool,
    sequence: u64,
    sessions: BTreeMap<u64, Session>,
    /// What holds all groups back without making them stale, and for how many more rounds.
    objection: Option<(Objection, u32)>,
}

impl Registry {
    pub(super) fn begin_round(&mut self) {
        self.objection = self.objection.take().and_then(|(it, rounds)| Some((it, rounds.checked_sub(1)?)));
    }

    pub(crate) fn generation(&self) -> u64 {
        self.own.generation
    }

    pub(crate) fn set_generation(&mut self, generation: u64) {
        self.own.generation = generation;
        if self.groups.generation != generation {
            self.groups = KnownGroups { generation, lists: BTreeMap::new() };
        }
        self.is_active = false;
        self.sessions.values_mut().for_each(|session| session.has_recorded = false);
    }

    pub(crate) fn has_past(&self) -> bool {
        self.generation() > 0 || (self.is_replacement && !self.is_automatic)
    }

    pub(crate) fn is_active(&self) -> bool {
        self.is_active
    }

    pub(crate) fn remembers(&self, node: u64) -> bool {
        self.stores.marks.contains_key(&node)
    }

    pub(super) fn knows_other_store(&self, node: u64, mark: &Mark) -> bool {
        self.stores
            .marks
            .get(&node)
            .is_some_and(|known| known.store != mark.store || known.generation != mark.generation)
    }

    /// Whether this node has lost a store, and no peer has said which groups that had.
    pub(crate) fn has_unknown_groups(&self) -> bool {
        self.has_past() && self.groups.lists.is_empty()
    }

    /// A peer that sends no greetings needs no introduction.
    pub(crate) fn is_introduced(&self, node: u64) -> bool {
        self.objection.is_none() && self.sessions.get(&node).is_none_or(|session| session.is_introduced)
    }

    /// Like [`Self::is_introduced`], for a peer that sends greetings.
    pub(crate) fn was_introduced(&self, node: u64) -> bool {
        self.sessions.contains_key(&node) && self.is_introduced(node)
    }

    /// Under an earlier release, a node may be replaced without a new generation.
    pub(crate) fn forget(&mut self, node: u64) {
        if self.stores.marks.remove(&node).is_some() {
            self.urgency = Urgency::Now;
        }
    }

    /// This store has been part of a fork, and has seen later states of the other old copies. Their right volumes may return.
    pub(crate) fn forget_marks(&mut self) {
        self.stores.marks.clear();
        self.urgency = Urgency::Now;
    }

    pub(super) fn is_recorded_by(&self, node: u64) -> bool {
        self.sessions.get(&node).is_none_or(|session| session.has_recorded)
    }

    pub(crate) fn objection(&self) -> Option<&Objection> {
        self.objection.as_ref().map(|(objection, _)| objection)
    }

    /// A caller has accused this store, but may be a copy of that node. The store waits unless the node itself has answered.
    pub(super) fn await_verification(&mut self, peer: u64) {
        let has_answered = self.session(peer).is_some_and(|session| session.reached.is_some());
        if !has_answered && !matches!(self.objection(), Some(Objection::Duplicate { .. })) {
            self.objection = Some((Objection::Unverified { peer }, OBJECTION_ROUNDS));
        }
    }

    /// The peer has answered at its address.
    pub(super) fn end_verification(&mut self, peer: u64) {
        self.objection.take_if(|(objection, _)| *objection == Objection::Unverified { peer });
    }

    /// `None` if there are too many peers.
    fn session(&mut self, node: u64) -> Option<&mut Session> {
        let has_room = self.sessions.len() < MAX_PEERS || self.sessions.contains_key(&node);
        has_room.then(|| self.sessions.entry(node).or_default())
    }

    /// Whether a caller is the copy that this node knows, or it knows none.
    pub(crate) fn recognizes(&self, node: u64, caller: &Mark) -> bool {
        let reached = self.sessions.get(&node).and_then(|session| session.reached);
        self.stores.marks.get(&node).is_none_or(|mark| mark.open() == caller.open())
            || reached.is_some_and(|reached| reached.open == caller.open())
    }

    /// Returns `true` once for each copy that calls before it has been reached.
    pub(crate) fn should_call_back(&mut self, node: u64, caller: &Mark) -> bool {
        self.sessions.get_mut(&node).is_some_and(|session| {
            session.reached.is_none_or(|reached| reached.open != caller.open())
                && std::mem::replace(&mut session.called_back, caller.open()) != caller.open()
        })
    }

    /// Whether a peer had the group when it first met this generation. `None` if it has not said.
    pub(super) fn had_group(&self, node: u64, group: u64) -> Option<bool> {
        self.groups.lists.get(&node).map(|list| list.contains(group))
    }

    pub(crate) fn is_listed(&self, group: u64) -> bool {
        self.groups.lists.values().any(|list| list.contains(group))
    }

    /// Whether a store that this node has lost may have had the group. The peers report that again after a restart.
    pub(crate) fn was_in_lost_store(&self, group: u64) -> bool {
        self.has_past() && self.is_listed(group)
    }

    /// The group has caught up in this generation.
    pub(crate) fn unlist(&mut self, group: u64, generation: u64) {
        if generation == self.generation() {
            self.groups.lists.values_mut().for_each(|list| list.remove(group));
            self.urgency = self.urgency.max(Urgency::NextRound);
        }
    }

    pub(crate) fn greeting(&mut self, is_active: bool, to: Option<u64>) -> Greeting {
        if is_active && !std::mem::replace(&mut self.is_active, true) && !self.groups.lists.is_empty() {
            self.urgency = Urgency::Now;
        }
        self.sequence += 1;
        let recollect = |node| Recollection {
            node,
            mark: self.stores.marks.get(&node).copied(),
            reached: self.sessions.get(&node).and_then(|session| session.reached),
            wants_groups: (self.is_replacement || self.has_past()) && !self.groups.lists.contains_key(&node),
            ..Recollection::default()
        };
        Greeting {
            mark: self.own,
            sequence: self.sequence,
            is_active,
            has_past: self.has_past(),
            recollection: to.map(recollect),
        }
    }

    /// The peer runs an earlier release, or no supervisor.
    pub(crate) fn end_session(&mut self, node: u64) {
        self.sessions.remove(&node);
    }

    /// Takes the greeting of a peer with the same history. Its recollection must be of this node, and must have been judged.
    pub(crate) fn on_greeting(&mut self, node: u64, greeting: &Greeting) {
        if self.session(node).is_none() {
            return;
        }
        if let Some(recollection) = &greeting.recollection {
            self.note_meeting(node);
            self.update_session(node, greeting, recollection);
            if let Some(list) = recollection.groups.as_ref().filter(|_| self.is_introduced(node)) {
                self.groups.lists.entry(node).or_insert_with(|| list.clone());
                self.urgency = self.urgency.max(Urgency::NextRound);
            }
        }
        // A new store may still be talking to a seed of another cluster.
        if greeting.is_active && (self.is_active || !self.stores.marks.is_empty()) {
            self.record(node, greeting.mark);
        }
    }

    /// The part of this store's past that decides about a mark. The running open ends at its watermark.
    fn lineage_for(&self, mark: &Mark) -> Cow<'_, Lineage> {
        let own = self.own.point();
        if mark.epoch < self.own.epoch {
            return Cow::Borrowed(&self.lineage);
        }
        let mut lineage = Lineage::since(own.epoch);
        lineage.set_timeline(own.epoch, own.timeline, own.position);
        Cow::Owned(lineage)
    }

    /// Whether the mark that a peer remembers is one that this store, or one that it was migrated from, has passed.
    fn is_past(&self, peer: u64, mark: &Mark) -> bool {
        let predecessors = &self.stores.predecessors;
        let (lineage, is_accounted_for) = match predecessors.iter().find(|it| it.store == mark.store) {
            Some(it) => (Cow::Owned(it.lineage()), mark.generation == it.generation),
            None => {
                let is_own = mark.store == self.own.store && mark.generation == self.own.generation;
                (self.lineage_for(mark), is_own)
            }
        };
        match lineage.compare(mark.point()) {
            // A store that was found stale has already caught up with its earlier generations.
            _ if predecessors.iter().any(|it| mark.generation < it.generation) => true,
            _ if !is_accounted_for => false,
            Comparison::Same | Comparison::Behind => true,
            Comparison::Forked | Comparison::Ahead => false,
            // The peer may have met another copy. That is ruled out only by a crash loop, or by this store's own last meeting.
            Comparison::Unknown => {
                !lineage.has_written_since(Epoch(mark.epoch)) || self.stores.may_have_sent(peer, mark)
            }
        }
    }

    fn note_meeting(&mut self, peer: u64) {
        let now = Mark { position: UNKNOWN_END, ..self.own };
        if self.is_active && self.stores.meetings.insert(peer, now) != Some(now) {
            self.urgency = Urgency::Now;
        }
    }

    /// Whether a mark shows that the node has had another store, or a later state of this one, and has not caught up since.
    pub(super) fn is_accused_by(&self, peer: u64, mark: &Mark) -> bool {
        mark.generation >= self.generation() && !self.is_past(peer, mark)
    }

    /// Makes the store stale because of such a mark.
    pub(super) fn convict(&mut self, peer: u64, mark: &Mark, shows_fork: bool) {
        if shows_fork && mark.store != self.own.store {
            self.stores.lost_store = Some(mark.store);
            self.urgency = Urgency::Now;
        }
        let seen = if mark.store == self.own.store {
            "a later state of this store"
        } else {
            "this node with another store"
        };
        tracing::warn!(peer, "a peer has seen {seen}, so each group must catch up before it votes");
        self.set_generation(mark.generation.saturating_add(1));
    }

    fn update_session(&mut self, node: u64, greeting: &Greeting, recollection: &Recollection) {
        let session = self.sessions.entry(node).or_default();
        let own = self.own.open();
        let is_recorded = recollection.mark.filter(|mark| mark.open() == own);
        session.has_recorded = is_recorded.is_some_and(|mark| mark.generation == self.own.generation);
        session.is_introduced |= match recollection.reached {
            Some(reached) if reached.open == own => true,
            Some(_) => recollection.mark.is_none(),
            None => recollection.mark.is_none() || is_recorded.is_some(),
        };
        // Unlike a request, a reply cannot be older than this open.
        if recollection.echo <= session.reached.map_or(0, |reached| reached.sequence) {
            return;
        }
        let open = greeting.mark.open();
        let generation = greeting.mark.generation;
        session.reached = Some(Reached { open, generation, sequence: recollection.echo });
        session.baseline.take_if(|(of, _)| *of != open);
        let (_, baseline) = session.baseline.get_or_insert((open, greeting.sequence));
        if let Some(other) = recollection.reached.filter(|it| it.open != own && it.sequence > *baseline) {
            *baseline = other.sequence;
            self.objection = Some((Objection::Duplicate { peer: node }, OBJECTION_ROUNDS));
            self.sessions.values_mut().for_each(|session| session.is_introduced = false);
            self.groups.lists.clear();
        }
    }

    fn record(&mut self, node: u64, mark: Mark) {
        let session = self.sessions.entry(node).or_default();
        let is_that_copy = |it: &Reached| it.open == mark.open() && it.generation <= mark.generation;
        let Some(reached) = session.reached.filter(is_that_copy) else { return };
        let urgency = match self.stores.marks.get(&node) {
            None => Urgency::Now,
            // The copy must have checked the mark that it replaces.
            Some(old) if old.open() != mark.open() && reached.sequence <= session.recorded_at => return,
            Some(old) if old.open() != mark.open() || old.generation < mark.generation => Urgency::Now,
            Some(old) if old.generation == mark.generation && old.position < mark.position => {
                Urgency::NextRound
            }
            Some(_) => return,
        };
        session.recorded_at = self.sequence;
        self.stores.marks.insert(node, mark);
        self.urgency = self.urgency.max(urgency);
    }
}
