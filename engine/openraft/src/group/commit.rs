//! The commit index of a group.
//!
//! Writing each commit index at once would cost every entry a second fsync. It is therefore kept in memory and written
//! with the next batch, or by a timer if no batch follows. A crash can lose it. That is safe because a restarted leader
//! must win a new election before it serves reads (see `vote`).

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use seawall::vfs::Vfs;
use seawall::{Engine, GroupId, GroupStatus, Incarnation, Index, Result, Ticket, WriteBatch};

use super::{Group, Id, purged};

/// How long a commit index stays in memory if no batch follows.
const FLUSH_DELAY: Duration = Duration::from_millis(50);

/// The newest commit index, shared with the timer that writes it.
pub(super) struct CommitIndex<V: Vfs> {
    group: GroupId,
    incarnation: Incarnation,
    /// Held while the group submits a batch, so that the timer never submits an index that has become too low.
    state: Mutex<State<V>>,
}

struct State<V: Vfs> {
    /// `None` once the group is dropped. A pending timer must not keep the store open.
    engine: Option<Arc<Engine<V>>>,
    index: Index,
    timer_pending: bool,
}

impl<V: Vfs> CommitIndex<V> {
    /// The last index that openraft has reported since the group was opened.
    pub(super) fn in_memory(&self) -> Index {
        self.lock().index
    }

    pub(super) fn new(engine: &Arc<Engine<V>>, group: GroupId, incarnation: Incarnation) -> Arc<Self> {
        let state = State { engine: Some(engine.clone()), index: Index(0), timer_pending: false };
        Arc::new(Self { group, incarnation, state: Mutex::new(state) })
    }

    fn lock(&self) -> MutexGuard<'_, State<V>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The commit index, including one that is not written yet.
    pub(super) fn get(&self, status: &GroupStatus) -> Index {
        self.lock().effective(status)
    }

    /// A batch for this incarnation of the group. It starts with the commit index, if the engine does not have it yet.
    pub(super) fn batch(&self, status: &GroupStatus) -> WriteBatch {
        self.batch_with(self.get(status), status)
    }

    fn batch_with(&self, index: Index, status: &GroupStatus) -> WriteBatch {
        let mut batch = WriteBatch::new();
        batch.expect_incarnation(self.group, self.incarnation);
        if index > status.commit {
            batch.commit(self.group, index);
        }
        batch
    }

    /// If the engine refuses the batch, the index goes with the next one.
    fn flush(&self, state: &mut State<V>) -> Option<Ticket<V>> {
        state.timer_pending = false;
        let engine = state.engine.as_ref()?;
        let status = engine.group(self.group).ok()?;
        let index = state.effective(&status);
        if index > status.commit { engine.write(self.batch_with(index, &status)).ok() } else { None }
    }

    /// Submits one of the group's batches.
    pub(super) fn write(&self, engine: &Engine<V>, batch: WriteBatch) -> Result<Ticket<V>> {
        let _excludes_timer = self.lock();
        engine.write(batch)
    }

    fn raise(self: &Arc<Self>, index: Index) {
        let mut state = self.lock();
        state.index = state.index.max(index);
        if std::mem::replace(&mut state.timer_pending, true) {
            return;
        }
        drop(state);
        let this = self.clone();
        let flush = move || this.flush(&mut this.lock()).map_or((), Ticket::defer);
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn(async move {
                tokio::time::sleep(FLUSH_DELAY).await;
                flush();
            })),
            Err(_) => flush(),
        }
    }

    /// Writes the commit index for the last time.
    pub(super) fn close(&self) {
        let mut state = self.lock();
        drop(self.flush(&mut state));
        state.engine = None;
    }
}

impl<V: Vfs> State<V> {
    fn effective(&self, status: &GroupStatus) -> Index {
        if self.index <= status.last.index { self.index.max(status.commit) } else { status.commit }
    }
}

impl<V: Vfs> Group<V> {
    /// Raises the commit index. openraft applies the entries and answers their clients after this returns.
    pub(crate) async fn save_committed(&self, id: Id) -> io::Result<()> {
        let previous = self.commit.lock().index;
        self.commit.raise(id.stored().index);
        if self.leadership.would_resume(previous) { self.sync().await } else { Ok(()) }
    }

    pub(crate) fn committed(&self) -> io::Result<Option<Id>> {
        let status = self.status()?;
        match self.commit.get(&status) {
            Index(0) => Ok(None),
            commit if commit < status.first => Ok(purged(&status)),
            commit => self.id_at(commit).map(Some),
        }
    }

    /// The id of the entry at this index, if that is known to be committed and the log still has the id.
    pub(crate) fn committed_id_at(&self, index: Index) -> io::Result<Option<Id>> {
        let status = self.status()?;
        if index == status.purged.index {
            Ok(purged(&status))
        } else if (status.first..=self.commit.get(&status)).contains(&index) {
            self.id_at(index).map(Some)
        } else {
            Ok(None)
        }
    }
}
