//! Builds the summaries that a group sends, and passes those that it receives to the core.

use std::fmt::{Debug, Display};
use std::io;
use std::time::Duration;

use super::{Envelope, Supervised};
use crate::replica::core::{Admission, Answer, Facts, Origin, Registry, Testimony};
use crate::replica::extension::{Extension, Possession, Question};
use crate::replica::greeting::{Greeting, GroupList};
use crate::replica::{Role, Summary};
use crate::sync::lock;

impl Supervised {
    pub(super) fn current_facts(&self) -> io::Result<Facts> {
        let facts = self.facts(&mut lock(&self.state)).map_err(io::Error::other)?;
        facts.ok_or_else(|| io::Error::other("the group has been removed from the store"))
    }

    /// Describes this replica.
    pub fn summary(&self) -> io::Result<Summary> {
        self.summary_with(None, |_, _| ())
    }

    /// If `to` is given, the summary includes what this node remembers of that node's store.
    fn summary_with(
        &self,
        to: Option<u64>,
        extend: impl FnOnce(&Facts, &mut Extension),
    ) -> io::Result<Summary> {
        let mut facts = self.current_facts()?;
        self.record_history(&mut facts);
        let position = self.replica.engine.watermark().0;
        let mut extension = Extension {
            leaderships: self.updated_leaderships(&facts),
            forgotten_to: Some(self.replica.recorded_terms().forgotten_to),
            replica: Some(self.replica_id()),
            sightings: self.sightings().iter().map(|it| (it.node, it.replica)).collect(),
            last: self.with_leader(facts.last),
            retained: facts.is_recovering().then(|| self.retained_id()).flatten(),
            purged: self.purged_id(),
            is_corrupt: facts.damage.is_some(),
            first_corrupt: facts
                .damage
                .iter()
                .filter(|it| !it.has_snapshot())
                .find_map(|it| it.first_entry()),
            ..Extension::default()
        };
        let outline = self.with(|core, store| {
            extension.corrupt_snapshot = core.corrupt_snapshot(&facts);
            extension.digest = core.publish(store, &facts).digest;
            let was_listed = store.registry.was_in_lost_store(self.replica.log.0);
            extension.had_earlier_replica = (core.had_earlier_replica || was_listed) && facts.must_catch_up();
            let registry = &mut store.registry;
            registry.own.position = registry.own.position.max(position);
            extension.is_barred = facts.is_stale() || facts.store_generation != registry.generation();
            extension.greeting = Some(registry.greeting(!facts.is_recovering() && !extension.is_barred, to));
            if facts.is_recovering() && facts.is_empty() {
                extension.first_members = core.first_members();
            }
            Summary { role: core.role(&facts), commit: facts.commit, ..core.outline(store) }
        });
        let is_recovering = facts.is_recovering() || extension.is_barred;
        extend(&facts, &mut extension);
        let summary = self.replica.complete(outline).map_err(io::Error::other)?;
        if summary.founded_at == Some(summary.last) && !is_recovering {
            let registry = &lock(&self.store.core).registry;
            extension.unmet =
                summary.members.voters.iter().copied().filter(|it| !registry.remembers(*it)).collect();
        }
        let summary = Summary { is_recovering, extension: Some(Box::new(extension)), ..summary };
        Ok(if facts.is_retracted() {
            summary.without_log(self.replica.recorded_terms().runs)
        } else {
            summary
        })
    }

    /// The summary for a probe of this node.
    pub fn probe(&self, node: u64) -> io::Result<Summary> {
        self.summary_with(Some(node), |facts, extension| {
            self.with(|core, store| {
                extension.since = store.link(node).since(self.replica.log);
                extension.question = core.question(facts);
                // One call in each round is enough for a list that takes a pass over all groups.
                if let Some(recollection) =
                    extension.greeting.as_mut().and_then(|it| it.recollection.as_mut())
                {
                    recollection.wants_groups &= extension.since.is_some();
                }
            });
        })
    }

    /// Takes the reply to a probe, and returns whether the peer has the same history. A peer without a supervisor has no
    /// summary. `steps` is its step count, if the summary describes its Raft as of its last step.
    pub fn on_reply(
        &self,
        node: u64,
        name: &dyn Debug,
        summary: Option<Summary>,
        steps: Option<u64>,
    ) -> bool {
        let Ok(mut own) = self.summary() else { return false };
        if let Some(peer) = summary.as_ref().filter(|peer| own.is_of_sibling(peer)) {
            self.on_failure(
                node,
                name,
                &format!("its group {} has replied: check the routing", peer.scope.1),
            );
            return false;
        }
        if let Some(peer) = &summary
            && self.hear(&mut own, peer, Origin::Reply) == Testimony::Forked
        {
            self.log_refusal(name, &own, peer);
            self.yield_to(peer);
            return false;
        }
        let admission =
            summary.as_ref().map_or(Admission::Admitted, |peer| self.admit(&own, peer, Origin::Reply));
        let is_admitted = admission != Admission::Refused;
        if admission == Admission::Admitted {
            self.on_greeting(node, summary.as_ref().and_then(Summary::greeting));
            // That may have introduced an empty store, which takes the history id before it takes any entry.
            if let Some(peer) = summary.as_ref().filter(|_| own.is_recovering && own.history.is_none()) {
                self.admit(&own, peer, Origin::Reply);
            }
            if summary.as_ref().is_some_and(|peer| peer.greeting().is_none() && peer.role != Role::Stopped) {
                lock(&self.store.core).registry.forget(node);
            }
            summary.iter().filter(|_| own.role == Role::Stopped).for_each(|peer| self.learn_commit(peer));
        }
        let refused = summary.as_ref().filter(|_| !is_admitted).cloned();
        let is_new = self.with(|core, store| {
            let is_new = core.on_answer(store, &own, Answer { node, summary, is_admitted, steps });
            if admission == Admission::Undecided {
                core.bar(node);
            }
            is_new
        });
        refused.iter().filter(|_| is_new).for_each(|peer| self.log_refusal(name, &own, peer));
        is_admitted
    }

    /// Checks what a peer remembers of this store, and updates `own` if that has made it stale or has retracted its log.
    fn hear(&self, own: &mut Summary, peer: &Summary, origin: Origin) -> Testimony {
        let mut testimony = lock(&self.store.core).hear(own, peer, origin);
        // A sole voter needs no message to commit, and Raft is stopped only by the next step.
        let may_commit = testimony == Testimony::Stale && !own.is_recovering && own.is_quorum([self.node]);
        if testimony == Testimony::Stale {
            self.refresh(own);
            // Two old copies may have held so many elections that they have forgotten the term in which their witness is.
            let is_forgotten = || !self.has_same_history(own, peer);
            // One has followed the other for less than a second, and has taken writes in a term that the witness has too.
            let has_followed = own.role != Role::Stopped && own.last > self.initial_last;
            let is_unknown = || is_forgotten() || (has_followed && own.lacks_last_leadership_of(peer));
            if own.is_barred() && !own.conflicts_with(peer) && is_unknown() {
                testimony = Testimony::Forked;
            }
        }
        if may_commit || testimony == Testimony::Forked {
            self.replica.engine.gate.close(self.replica.log, self.incarnation);
        }
        // Another peer, or another group, may have heard the witness.
        let is_member = origin == Origin::Reply && peer.members.contains(self.node) && !peer.yields();
        let has_forked = testimony == Testimony::Forked
            || (is_member && own.role == Role::Stopped && own.conflicts_with(peer));
        if has_forked && self.retract(own, peer) {
            self.refresh(own);
            return Testimony::Stale;
        }
        testimony
    }

    fn refresh(&self, own: &mut Summary) {
        if let Ok(summary) = self.summary() {
            *own = summary;
        }
    }

    /// Returns whether the greeting has a recollection of this node, which has now been checked.
    fn on_greeting(&self, node: u64, greeting: Option<&Greeting>) -> bool {
        let registry = &mut lock(&self.store.core).registry;
        let addressee = greeting.and_then(|it| it.recollection.as_ref()).map(|it| it.node);
        match greeting {
            None => registry.end_session(node),
            Some(_) if addressee.is_some_and(|addressee| addressee != self.node) => {}
            Some(greeting) => registry.on_greeting(node, greeting),
        }
        addressee == Some(self.node)
    }

    /// Whether to probe a caller at once, because it may be waiting for that.
    pub fn should_call_back(&self, caller: &Summary) -> bool {
        caller
            .greeting()
            .is_some_and(|it| lock(&self.store.core).registry.should_call_back(caller.node, &it.mark))
    }

    /// Whether the peer's store has been compared with what this node remembers of it.
    pub fn recognizes(&self, peer: &Summary) -> bool {
        peer.greeting().is_none_or(|it| lock(&self.store.core).registry.recognizes(peer.node, &it.mark))
    }

    /// What a peer has compacted is committed, so this log is too if it has the last of those entries.
    fn learn_commit(&self, peer: &Summary) {
        let Some(purged) = peer.extension.as_ref().map(|extension| extension.purged) else { return };
        let core = &mut lock(&self.state).core;
        if !core.is_running() && self.entry_id(purged.index).is_ok_and(|own| own == Some(purged)) {
            core.raise_commit(purged.index);
        }
    }

    /// Reports that a probe has failed.
    pub fn on_failure(&self, node: u64, name: &dyn Debug, cause: &dyn Display) {
        self.with(|core, store| core.on_failure(store, node));
        self.log_failure(node, name, cause);
    }

    /// Reports that a peer has answered that it lacks the supervisors' RPC.
    pub fn on_missing_rpc(&self, node: u64) {
        self.with(|core, _| core.on_missing_rpc(node));
    }

    /// Whether Raft must not call this peer without a new check: it is refused or barred, its last probe has failed, or this
    /// store is not current.
    pub fn doubts(&self, node: u64) -> bool {
        self.with(|core, store| core.doubts(store, node))
    }

    /// The peers of an earlier release, and those without a supervisor.
    pub fn unprotected_peers(&self) -> Vec<u64> {
        lock(&self.state).core.unprotected_peers()
    }

    /// Reports that a probe was not sent, because the group has no address for the node.
    pub fn on_unknown_address(&self, node: u64) {
        self.with(|core, store| core.on_unknown_address(store, node));
    }

    /// Logs why a call has failed, unless the last one to that node failed for the same reason.
    pub fn log_failure(&self, node: u64, name: &dyn Debug, cause: &dyn Display) {
        let cause = cause.to_string();
        if lock(&self.store.core).link(node).is_new_cause(&cause) {
            tracing::warn!(peer = ?name, group = self.replica.log.0, "a call to a peer's supervisor failed: {cause}");
        }
    }

    pub fn record_latency(&self, node: u64, latency: Duration) {
        lock(&self.store.core).link(node).record_latency(latency);
    }

    /// Whether the last call to this node has failed.
    pub fn is_unreachable(&self, node: u64) -> bool {
        !lock(&self.store.core).link(node).is_up()
    }

    /// How long a step should wait for this node's reply.
    pub fn timeout(&self, node: u64) -> Duration {
        lock(&self.store.core).timeout(node)
    }

    /// The summary that an admitted peer has sent in this step.
    pub fn summary_of(&self, node: u64) -> Option<Summary> {
        lock(&self.state).core.summary_of(node).cloned()
    }

    /// The last index that a peer has purged, or 0 if it has not answered in this step.
    pub fn purged_by(&self, node: u64) -> u64 {
        lock(&self.state).core.summary_of(node).map_or(0, |peer| peer.purged)
    }

    /// Whether a peer that has answered in this step can reply in pages.
    pub fn sends_pages(&self, node: u64) -> bool {
        lock(&self.state).core.summary_of(node).is_some_and(|peer| peer.extension.is_some())
    }

    /// Whether [`Self::on_request`] touches the disk for this summary.
    #[must_use]
    pub fn has_question(peer: &Summary) -> bool {
        peer.extension.as_ref().is_some_and(|extension| extension.question.is_some())
    }

    /// Takes the summary in a peer's request. Returns the one for the reply, and whether the peer has the same history.
    pub fn on_request(&self, peer: &Summary) -> io::Result<(Summary, bool)> {
        let mut own = self.summary()?;
        self.warn_if_unattended();
        if own.is_of_sibling(peer) {
            self.warn_of_routing(peer);
            return Ok((own, false));
        }
        let testimony = self.hear(&mut own, peer, Origin::Request);
        let admission = match testimony {
            _ if peer.node == self.node || testimony.yields() => Admission::Refused,
            // If the reply showed its mark as checked, the caller would replace it.
            Testimony::Unverified { .. } if !own.conflicts_with(peer) => Admission::Undecided,
            _ => self.admit(&own, peer, Origin::Request),
        };
        let is_admitted = admission != Admission::Refused;
        let is_checked = admission == Admission::Admitted && self.on_greeting(peer.node, peer.greeting());
        lock(&self.store.core).on_call(peer.node, self.replica.log);
        if self.with(|core, store| core.on_request(store, peer, admission)) {
            self.log_refusal(&peer.node, &own, peer);
        }
        let asked = peer.extension.as_deref();
        // An accused store may be an old copy, which lacks entries that this node has acknowledged.
        let question = asked.and_then(|asked| asked.question).filter(|_| admission == Admission::Admitted);
        let possession = question.map(|question| self.possession(question).unwrap_or(Possession::Unknown));
        let summary = self.summary_with(Some(peer.node), |facts, extension| {
            extension.bulletin =
                asked.and_then(|it| it.since).map(|since| lock(&self.store.core).bulletin(since));
            extension.question = question;
            extension.possession = possession;
            extension.is_barred |= admission == Admission::Undecided;
            extension.yields = testimony.yields();
            if peer.role == Role::Stopped {
                lock(&self.state).core.report_unstored_entries(facts, extension);
            }
            if let Some(request) = peer.greeting().filter(|_| is_checked) {
                self.answer_greeting(request, extension);
            }
        })?;
        if testimony == Testimony::Forked {
            self.yield_to(peer);
        }
        Ok((summary, is_admitted))
    }

    fn answer_greeting(&self, request: &Greeting, reply: &mut Extension) {
        let Some(recollection) = reply.greeting.as_mut().and_then(|it| it.recollection.as_mut()) else {
            return;
        };
        recollection.echo = request.sequence;
        let is_wanted = request.recollection.as_ref().is_some_and(|it| it.wants_groups);
        // The caller would ignore the list until it has been reached.
        let is_due = |registry: &Registry| {
            registry.is_active() && registry.recognizes(recollection.node, &request.mark)
        };
        if is_wanted && is_due(&lock(&self.store.core).registry) {
            let has_unknown_groups = lock(&self.store.core).registry.has_unknown_groups();
            let used = self.replica.engine.used_groups(has_unknown_groups);
            // This node's own earlier stores may have had further groups.
            recollection.groups =
                Some(GroupList::union(used, lock(&self.store.core).registry.groups.lists.values()));
            // Both together may exceed the size of a message.
            reply.bulletin = None;
        }
    }

    fn possession(&self, question: Question) -> Option<Possession> {
        let facts = self.current_facts().ok()?;
        let stored = self.entry_id(question.entry.index).ok()?;
        let possession = lock(&self.state).core.possession(&facts, question, stored);
        // The term is a promise, which must survive a crash.
        if possession == Possession::Lack {
            self.replica.engine.sync_submitted().ok()?;
        }
        Some(possession)
    }

    /// Removes a request's envelope, or answers a request for a page.
    pub fn open<'a>(&self, request: &'a [u8]) -> io::Result<Envelope<'a>> {
        lock(&self.store.pages).open(request)
    }

    /// The reply itself, or its first page.
    pub fn split(&self, reply: Vec<u8>) -> io::Result<Vec<u8>> {
        lock(&self.store.pages).split(reply)
    }
}
