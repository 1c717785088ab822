//! Has the supervisor record a leadership before Raft stores its first entry, and its end before Raft purges the last.
//!
//! Two pasts with equal log ids differ in the ids of their leaderships. A leader draws its id, and a follower fetches it with a
//! probe. The record precedes the entry in the log, and shares its fsync.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use seawall::Entry;
use seawall::replica::supervised::Supervised;
use seawall::vfs::Vfs;
use tokio::time::{Instant, timeout};

use super::{Group, Id};

/// Shorter than a follower waits for its leader with openraft's default timeouts. A later reply is still recorded.
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);
/// Raft does nothing while it waits. It then runs for this many times as long, so that slow calls cannot cause one election after another.
const REST_FACTOR: u32 = 20;

struct State {
    core: Weak<Supervised>,
    /// The term and the leader of the last entry that Raft has appended.
    last: Option<(u64, u64)>,
    may_wait_from: Option<Instant>,
}

/// The log's link to its supervisor, if it has one.
pub(crate) struct LeaderRecorder(Mutex<State>);

impl LeaderRecorder {
    pub(super) fn new() -> Self {
        Self(Mutex::new(State { core: Weak::new(), last: None, may_wait_from: None }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn attach(&self, core: &Arc<Supervised>) {
        self.state().core = Arc::downgrade(core);
    }

    /// The supervisor, unless the previous append had the same leadership.
    fn core_if_new(&self, id: Id) -> Option<Arc<Supervised>> {
        let mut state = self.state();
        let leadership = (id.term, id.node);
        if state.last.replace(leadership) == Some(leadership) { None } else { state.core.upgrade() }
    }
}

impl<V: Vfs> Group<V> {
    /// Called before each of Raft's appends.
    pub(crate) async fn record_leadership(&self, entries: &[Entry]) -> io::Result<()> {
        // No leader has written the initial membership.
        let Some(id) = entries.last().map(Id::of).filter(|id| id.index > 0) else { return Ok(()) };
        let core =
            self.leader_recorder.core_if_new(id).filter(|core| core.lacks_leadership(id.term, id.node));
        let Some(core) = core else { return Ok(()) };
        let Some(vote) = self.ballot(&self.status()?)?.filter(|vote| vote.committed) else { return Ok(()) };
        if self.watch.raft_id.get() != Some(&vote.node) {
            Box::pin(self.ask_leader(vote.node)).await;
        } else if vote.term == id.term {
            core.begin_leadership(id.term, id.node);
        }
        Ok(())
    }

    /// Called before each purge. If the application keeps its Raft, openraft purges without asking the supervisor.
    pub(super) fn record_terms(&self, upto: Id) {
        let index = upto.stored().index;
        let core = self.leader_recorder.state().core.upgrade();
        // A leader's snapshot may replace entries that were never committed.
        if let Some(core) = core.filter(|_| self.id_at(index).is_ok_and(|own| own == upto)) {
            core.record_terms_before(index.0);
        }
    }

    async fn ask_leader(&self, leader: u64) {
        let began = Instant::now();
        let may_wait = self.watch.is_shielded() && self.leader_recorder.state().may_wait_from <= Some(began);
        _ = timeout(PROBE_TIMEOUT, self.watch.probes.request(vec![leader], may_wait)).await;
        if may_wait {
            self.leader_recorder.state().may_wait_from = Some(began + REST_FACTOR * began.elapsed());
        }
    }
}
