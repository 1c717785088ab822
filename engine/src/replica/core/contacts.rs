//! What a group knows about each of its peers: when to probe it, and whether to use its Raft messages.
//!
//! A healthy group probes a peer only if the peer's notice or its own state has changed, or if no other group has fetched the
//! peer's bulletin in this round. A group in trouble probes all peers in each step.

use super::link::Link;
use super::review::Answer;
use super::{Admission, Facts, GroupCore, StoreCore};
use crate::failpoints::capacity;
use crate::replica::history::FIRST_ENTRY;
use crate::replica::summary::{Role, Summary};

/// A peer's messages are used for this many seconds after its history was last confirmed.
const ADMISSION_SECONDS: u32 = 10;
/// A peer has no supervisor if it sends a Raft message and then answers no probe for this many seconds.
const UNSUPERVISED_SECONDS: u32 = 3;
/// The same for a peer that is known to have had one. Its answer might show that this store is stale.
const DOWNGRADED_SECONDS: u32 = 20;
/// A peer without a supervisor counts as running for this many seconds after its last Raft message.
const RUNNING_SECONDS: u32 = 3;
/// A node that is not a member is forgotten after this many seconds without a sign of it.
const STRANGER_SECONDS: u32 = 30;
/// While a group commits, it compares its history with each peer's at this interval.
const RECHECK_SECONDS: usize = 60;
/// A group in trouble calls a node that does not seem to have it at this interval.
const RETRY_SECONDS: u32 = 5;
const MAX_CONTACTS: usize = 1024;

/// A peer's state as of its last summary.
#[derive(Clone, Copy)]
struct Standing {
    role: Role,
    is_recovering: bool,
    commit: u64,
    digest: u64,
}

impl Standing {
    /// A peer without a supervisor. It does not hold up compaction.
    const ASSUMED: Self = Self { role: Role::Follower, is_recovering: false, commit: u64::MAX, digest: 0 };

    fn of(peer: &Summary) -> Self {
        let digest = peer.extension.as_ref().map_or(0, |extension| extension.digest);
        Self { role: peer.role, is_recovering: peer.is_recovering, commit: peer.commit, digest }
    }
}

/// The counters are seconds.
pub(super) struct Contact {
    node: u64,
    /// `None` unless the last probe has found a peer with the same history.
    standing: Option<Standing>,
    /// The commit index that it has reported last.
    commit: u64,
    /// It has another history.
    is_refused: bool,
    /// Its Raft messages must wait, although it is not refused.
    is_barred: bool,
    is_seed: bool,
    /// Its last answer came from an earlier release, or from a log without a supervisor.
    is_unprotected: bool,
    /// The last call has failed because it lacks the supervisors' RPC.
    lacks_rpc: bool,
    /// It has had no history id since this node began to lead in its term.
    lacks_history: bool,
    is_expired: bool,
    is_probed_in_step: bool,
    since_probe: u32,
    since_confirmed: u32,
    since_mentioned: u32,
    since_raft_message: u32,
    /// For how long it has sent Raft messages without answering probes.
    unanswered: u32,
}

impl Contact {
    fn new(node: u64) -> Self {
        Self {
            node,
            standing: None,
            commit: 0,
            is_refused: false,
            is_barred: false,
            is_seed: false,
            is_unprotected: false,
            lacks_rpc: false,
            lacks_history: false,
            is_expired: true,
            is_probed_in_step: false,
            since_probe: u32::MAX,
            since_confirmed: u32::MAX,
            since_mentioned: 0,
            since_raft_message: u32::MAX,
            unanswered: 0,
        }
    }

    pub(super) fn node(&self) -> u64 {
        self.node
    }

    pub(super) fn begin_step(&mut self) {
        self.is_probed_in_step = false;
    }

    /// Makes a probe due.
    pub(super) fn expire(&mut self) {
        self.is_expired = true;
        self.lacks_history = false;
    }

    fn age(&mut self, is_answering: bool) {
        // Only a message that arrives after the probes have begun to fail starts the count.
        let is_sending = self.since_raft_message <= if self.unanswered == 0 { 0 } else { STRANGER_SECONDS };
        self.unanswered = if is_answering || !is_sending { 0 } else { self.unanswered.saturating_add(1) };
        self.since_confirmed = if is_answering { 1 } else { self.since_confirmed.saturating_add(1) };
        for seconds in [&mut self.since_probe, &mut self.since_mentioned, &mut self.since_raft_message] {
            *seconds = seconds.saturating_add(1);
        }
    }

    fn has_no_supervisor(&self) -> bool {
        !self.is_refused && self.unanswered >= UNSUPERVISED_SECONDS
    }

    fn set_verdict(&mut self, is_admitted: bool) {
        self.is_refused = !is_admitted;
        self.unanswered = 0;
        self.since_confirmed = if is_admitted { 0 } else { u32::MAX };
    }

    /// Whether a healthy group needs the peer's summary.
    fn is_due(&self, link: &Link, group: super::GroupId) -> bool {
        if self.since_probe == 0 {
            return false;
        }
        if link.needs_carrier(group) || !link.has_bulletins() {
            return true;
        }
        match (self.standing, link.notice(group)) {
            (Some(known), Some(notice)) => {
                self.is_expired
                    || self.is_barred
                    || known.digest != notice.digest
                    || (known.commit != notice.commit
                        && self.since_probe >= capacity("pause of comparisons", 2..=RECHECK_SECONDS) as u32)
            }
            (None, None) => (1..UNSUPERVISED_SECONDS).contains(&self.unanswered),
            _ => true,
        }
    }
}

impl GroupCore {
    fn contact(&mut self, node: u64) -> Option<&mut Contact> {
        let known = self.contacts.iter().position(|contact| contact.node == node);
        if known.is_none() && node != self.node && self.contacts.len() < MAX_CONTACTS {
            self.contacts.reserve_exact(1);
            self.contacts.push(Contact::new(node));
            return self.contacts.last_mut();
        }
        self.contacts.get_mut(known?)
    }

    /// Adds a node that may be a member.
    pub(crate) fn add_contact(&mut self, node: u64) {
        self.is_listed |= node == self.node;
        if let Some(contact) = self.contact(node) {
            contact.since_mentioned = 0;
        }
    }

    pub(crate) fn add_seed(&mut self, node: u64) {
        self.add_contact(node);
        self.contact(node).into_iter().for_each(|contact| contact.is_seed = true);
    }

    pub(super) fn seeds(&self) -> impl Iterator<Item = u64> {
        let peers = self.contacts.iter().filter(|contact| contact.is_seed).map(Contact::node);
        peers.chain(self.is_listed.then_some(self.node))
    }

    /// Whether no member can have a history id that an earlier leader chose.
    pub(crate) fn do_all_lack_history(&self, facts: &Facts) -> bool {
        let lacks_it =
            |node| node == self.node || self.contacts.iter().any(|it| it.node == node && it.lacks_history);
        facts.commit_term == facts.term
            && facts.commit >= self.configuration.index.max(FIRST_ENTRY.0)
            && self.configuration.nodes().all(lacks_it)
    }

    /// The index up to which each other member is known to have committed.
    pub(crate) fn lowest_commit(&self) -> u64 {
        if self.configuration.voters.is_empty() {
            return 0;
        }
        let commit_of = |node| self.contacts.iter().find(|it| it.node == node).map_or(0, |it| it.commit);
        self.configuration.nodes().filter(|node| *node != self.node).map(commit_of).min().unwrap_or(u64::MAX)
    }

    pub(super) fn has_met(&self, node: u64) -> bool {
        self.contacts.iter().any(|contact| contact.node == node && contact.since_confirmed < u32::MAX)
    }

    pub(crate) fn probe_again(&mut self, node: u64) {
        self.contact(node).into_iter().for_each(Contact::expire);
    }

    /// Keeps a peer's Raft messages out until its next answer.
    pub(crate) fn bar(&mut self, node: u64) {
        self.contact(node).into_iter().for_each(|contact| contact.is_barred = true);
    }

    pub(super) fn age_contacts(&mut self, store: &StoreCore) {
        let may_forget = self.trouble.is_none() && !self.configuration.voters.is_empty();
        self.contacts.retain_mut(|contact| {
            contact.age(contact.standing.is_some() && store.live_link(contact.node).is_some());
            !may_forget
                || contact.since_mentioned.min(contact.since_raft_message) <= STRANGER_SECONDS
                || self.configuration.nodes().any(|node| node == contact.node)
        });
    }

    /// The nodes to probe now. None is returned twice in a step.
    pub(super) fn due_probes(&mut self, store: &mut StoreCore, needs_all: bool) -> Vec<u64> {
        let mut nodes = Vec::new();
        for contact in self.contacts.iter_mut().filter(|contact| !contact.is_probed_in_step) {
            let link = store.link(contact.node);
            let is_due = (needs_all || contact.is_due(link, self.group))
                && (!link.lacks(self.group) || contact.since_probe >= RETRY_SECONDS);
            if is_due && link.request_call(self.group) {
                contact.is_probed_in_step = true;
                contact.is_expired = false;
                contact.since_probe = 0;
                nodes.push(contact.node);
            }
        }
        nodes
    }

    /// Takes the reply to a probe. Returns whether it is the first to show that the peer has another history.
    pub(crate) fn on_answer(&mut self, store: &mut StoreCore, own: &Summary, mut answer: Answer) -> bool {
        let link = store.link(answer.node);
        link.on_answer(self.group);
        link.is_low_on_space = answer.summary.as_ref().is_some_and(|peer| peer.is_low_on_space);
        match answer.summary.as_mut().and_then(|peer| peer.extension.as_mut()) {
            Some(extension) => extension.bulletin.take().iter().for_each(|it| link.on_bulletin(it)),
            None => link.forget_bulletins(),
        }
        let Some(contact) = self.contact(answer.node) else { return false };
        let is_newly_refused = !answer.is_admitted && !contact.is_refused;
        contact.set_verdict(answer.is_admitted);
        contact.lacks_rpc = false;
        contact.is_unprotected = answer.summary.as_ref().and_then(Summary::forgotten_to).is_none();
        contact.is_barred = answer.admitted().is_some_and(Summary::is_barred);
        contact.lacks_history = own.role == Role::Leader
            && answer.admitted().is_some_and(|peer| {
                peer.history.is_none() && peer.term == own.term && peer.role != Role::Leader
            });
        contact.standing =
            answer.is_admitted.then(|| answer.summary.as_ref().map_or(Standing::ASSUMED, Standing::of));
        // A peer without a supervisor may lag by any number of terms, and needs them as its proof once it has one.
        contact.commit = answer.admitted().map_or(contact.commit, |peer| peer.commit);
        if let Some(peer) = answer.admitted().filter(|peer| peer.members.index > own.members.index) {
            peer.members.voters.iter().chain(&peer.members.learners).for_each(|node| self.add_contact(*node));
        }
        self.must_inquire |= answer.is_suspicious(own);
        if self.must_inquire || self.trouble.is_some() {
            self.trouble.get_or_insert_default().add_answer(own, answer);
        }
        is_newly_refused
    }

    pub(crate) fn on_failure(&mut self, store: &mut StoreCore, node: u64) {
        store.link(node).on_failure(self.group);
        if let Some(contact) = self.contact(node) {
            contact.lacks_rpc = false;
            contact.standing = None;
        }
    }

    pub(crate) fn on_missing_rpc(&mut self, node: u64) {
        self.contact(node).into_iter().for_each(|contact| contact.lacks_rpc = true);
    }

    /// Whether something that the supervisor has learnt means that Raft must not call this peer without a new check.
    pub(crate) fn doubts(&self, store: &StoreCore, node: u64) -> bool {
        let is_doubtful = |contact: &Contact| {
            let has_answered = contact.standing.is_some() && store.live_link(node).is_some();
            contact.is_refused || !(contact.lacks_rpc || (has_answered && !contact.is_barred))
        };
        !self.is_current(store) || self.contacts.iter().filter(|it| it.node == node).any(is_doubtful)
    }

    /// The peers that are admitted without a proof of their history, in ascending order.
    pub(crate) fn unprotected_peers(&self) -> Vec<u64> {
        let is_unprotected =
            |it: &&Contact| !it.is_refused && (it.is_unprotected || it.lacks_rpc || it.has_no_supervisor());
        let mut nodes: Vec<u64> = self.contacts.iter().filter(is_unprotected).map(Contact::node).collect();
        nodes.sort_unstable();
        nodes
    }

    pub(crate) fn on_unknown_address(&mut self, store: &mut StoreCore, node: u64) {
        store.link(node).release(self.group);
        if let Some(contact) = self.contact(node) {
            contact.standing = None;
        }
    }

    /// Takes the summary in a peer's request. Returns whether it is the first to show that the peer has another history.
    ///
    /// A request may be old, so whatever it changes is checked with a probe.
    pub(crate) fn on_request(&mut self, store: &StoreCore, peer: &Summary, admission: Admission) -> bool {
        let is_admitted = admission != Admission::Refused;
        if is_admitted {
            self.note_lag(peer);
        }
        let Some(contact) = self.contact(peer.node) else { return false };
        let is_newly_refused = !is_admitted && !contact.is_refused;
        contact.since_mentioned = 0;
        contact.is_expired |= is_admitted == contact.is_refused || contact.standing.is_none();
        if peer.greeting().is_none_or(|greeting| store.registry.recognizes(peer.node, &greeting.mark)) {
            // Only a reply shows that a peer without a history id accepts this node's.
            let may_be_undecided = contact.is_barred && peer.history.is_none();
            contact.is_barred = peer.is_barred() || admission == Admission::Undecided || may_be_undecided;
        } else {
            // The caller may be a clone, which must not interrupt the original.
            contact.is_barred |= contact.since_confirmed > ADMISSION_SECONDS;
            contact.expire();
        }
        contact.set_verdict(is_admitted);
        // A peer that is about to fetch a snapshot must hold up compaction at once.
        if peer.role == Role::Stopped || !is_admitted {
            contact.standing = is_admitted.then(|| Standing::of(peer));
            contact.expire();
        }
        is_newly_refused
    }

    /// Notes a Raft message, and returns whether it may be used.
    pub(crate) fn admits(&mut self, store: &StoreCore, from: u64, allows_unsupervised: bool) -> bool {
        let is_accepted = self.is_accepted_by(store, from);
        let is_current = self.is_current(store);
        let Some(contact) = self.contact(from) else { return false };
        contact.since_raft_message = 0;
        let has_no_supervisor = contact.has_no_supervisor()
            && (!store.registry.remembers(from) || contact.unanswered >= DOWNGRADED_SECONDS);
        (is_accepted && contact.since_confirmed <= ADMISSION_SECONDS)
            || (allows_unsupervised && has_no_supervisor && is_current)
    }

    pub(crate) fn is_current(&self, store: &StoreCore) -> bool {
        self.current_in == Some(store.registry.generation()) && store.registry.objection().is_none()
    }

    /// Whether neither store keeps Raft from talking to this peer.
    pub(crate) fn is_accepted_by(&self, store: &StoreCore, node: u64) -> bool {
        self.is_current(store)
            && store.registry.is_introduced(node)
            && !self.contacts.iter().any(|contact| contact.node == node && contact.is_barred)
    }

    /// The peers that are known to be up, with only the fields that quorums and compaction depend on.
    pub(crate) fn peer_outlines(&self, store: &StoreCore) -> Vec<Summary> {
        let outline = |contact: &Contact| {
            let link = store.live_link(contact.node);
            let is_assumed = contact.has_no_supervisor() && contact.since_raft_message <= RUNNING_SECONDS;
            // A peer that has just called is up, even if the last call to it has failed.
            let known = contact.standing.filter(|_| link.is_some() || contact.since_confirmed == 0);
            let Standing { role, is_recovering, commit, digest } =
                known.or(is_assumed.then_some(Standing::ASSUMED))?;
            let notice =
                link.and_then(|link| link.notice(self.group)).filter(|notice| notice.digest == digest);
            Some(Summary {
                node: contact.node,
                role,
                is_recovering,
                commit: notice.map_or(commit, |notice| notice.commit.max(commit)),
                is_low_on_space: link.is_some_and(|link| link.is_low_on_space),
                ..Summary::default()
            })
        };
        self.contacts.iter().filter_map(outline).collect()
    }

    /// Whether this node is the only member, and knows of no other node to ask.
    pub(super) fn is_alone(&self) -> bool {
        self.contacts.is_empty() && self.configuration.nodes().eq([self.node])
    }
}
