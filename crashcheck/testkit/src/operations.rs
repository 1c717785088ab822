//! Runs the model's operations on an engine, and compares the two.

use std::io::Write;

use seawall::vfs::Vfs;
use seawall::vfs::mem::MemVfs;
use seawall::{CreateOptions, Engine, Entry, Error, GroupId, Options, Outcome, SnapshotPointer, WriteBatch};

use crate::fixtures::{new_store, open_intact};
use crate::model::{Act, Group, Refusal, State, What};
use crate::observe::observe;

/// Builds a `WriteBatch` from model operations.
pub fn write_batch(acts: &[Act]) -> WriteBatch {
    add_to_batch(WriteBatch::new(), acts)
}

/// Adds operations of the model to a batch.
pub fn add_to_batch(mut batch: WriteBatch, acts: &[Act]) -> WriteBatch {
    for act in acts {
        let group = act.group;
        match &act.what {
            What::Create(_) => batch.create_group(group),
            What::Remove => batch.remove_group(group),
            What::Append(entry) => batch.append(group, entry.clone()),
            What::Vote(vote) => batch.vote(group, vote.clone()),
            What::Record(key, Some(value)) => batch.put_record(group, key, value),
            What::Record(key, None) => batch.delete_record(group, key),
            What::Commit(index) => batch.commit(group, *index),
            What::Truncate(from) => batch.truncate_suffix(group, *from),
            What::Compact(upto) => batch.compact_prefix(group, *upto),
            What::Snapshot(s) => {
                batch.external_snapshot(group, s.id, s.digest.expect("an external snapshot has a digest"))
            }
            What::Install(_) => unreachable!("an install is not part of a batch"),
        };
    }
    batch
}

/// Maps an engine error to the model's corresponding refusal, if there is one.
#[must_use]
pub fn refusal(error: &Error) -> Option<Refusal> {
    Some(match error {
        Error::UnknownGroup { .. } => Refusal::NoGroup,
        Error::GroupExists { .. } => Refusal::GroupExists,
        Error::Compacted { .. } => Refusal::Compacted,
        Error::Gap { .. } => Refusal::Gap,
        Error::Conflict { .. } => Refusal::Conflict,
        Error::WouldOverwrite { .. } => Refusal::WouldOverwrite,
        Error::TermRegression { .. } => Refusal::TermRegression,
        Error::StaleVote { .. } => Refusal::StaleVote,
        Error::CommitOutOfRange { .. } => Refusal::CommitOutOfRange,
        Error::PastEnd { .. } => Refusal::PastEnd,
        Error::Committed { .. } => Refusal::Committed,
        Error::NotCovered { .. } => Refusal::NotCovered,
        Error::StaleSnapshot { .. } => Refusal::Stale,
        Error::OutOfRange { .. } => Refusal::OutOfRange,
        _ => return None,
    })
}

/// Publishes or installs the operation's snapshot through a writer. Calls `issue` after all bytes are written and
/// before the snapshot pointer is submitted.
pub fn write_snapshot<V: Vfs>(
    engine: &Engine<V>,
    act: &Act,
    issue: impl FnOnce(),
) -> Result<SnapshotPointer, Error> {
    let (What::Snapshot(snapshot) | What::Install(snapshot)) = &act.what else {
        unreachable!("the action is a snapshot or an install");
    };
    let mut writer = engine.snapshot_writer(act.group, snapshot.id, &snapshot.membership)?;
    // `read_from` syncs several chunks at a time, so both ways of writing are exercised.
    let (is_install, content) = (matches!(act.what, What::Install(_)), &snapshot.content[..]);
    let written = if is_install { writer.write_all(content) } else { writer.read_from(content).map(drop) };
    written.map_err(|source| Error::Io { doing: "write", path: String::new(), source })?;
    issue();
    if is_install { writer.install() } else { writer.publish() }
}

/// An engine on a simulated disk without faults, and the model that it must match.
///
/// Each method panics unless the engine accepts what the model accepts, refuses the rest for the same reason, and then
/// has the same contents.
pub struct Lockstep {
    vfs: MemVfs,
    options: Options,
    engine: Engine<MemVfs>,
    model: State,
}

impl Lockstep {
    /// Creates and opens an empty store.
    pub fn new(create: &CreateOptions, options: Options) -> Self {
        let vfs = new_store(create);
        Self { engine: open_intact(&vfs, options.clone()), vfs, options, model: State::default() }
    }

    /// Returns the model of a group, which is empty if the group does not exist.
    pub fn group(&self, id: GroupId) -> Group {
        self.model.groups.get(&id).cloned().unwrap_or_default()
    }

    /// Runs the operations as one batch, and returns whether it was accepted.
    pub fn write(&mut self, group: GroupId, whats: impl IntoIterator<Item = What>) -> bool {
        let acts: Vec<_> = whats.into_iter().map(|what| Act::new(group, what)).collect();
        let result = self.engine.write(write_batch(&acts));
        self.check(&acts, result.map(|ticket| assert_eq!(ticket.wait(), Outcome::Durable)))
    }

    /// Calls [`Engine::append`], and returns whether it was accepted.
    pub fn append(&mut self, group: GroupId, entries: &[Entry]) -> bool {
        let acts: Vec<_> = entries.iter().map(|entry| Act::new(group, What::Append(entry.clone()))).collect();
        self.check(&acts, self.engine.append(group, entries))
    }

    /// Runs one operation through the engine's own method for it, and returns whether it was accepted.
    pub fn call(&mut self, group: GroupId, what: What) -> bool {
        let (engine, act) = (&self.engine, Act::new(group, what.clone()));
        let result = match what {
            What::Create(_) => engine.create_group(group),
            What::Remove => engine.remove_group(group),
            What::Append(entry) => engine.append(group, &[entry]),
            What::Vote(vote) => engine.save_vote(group, vote),
            What::Record(..) => return self.write(group, [what]),
            What::Commit(index) => engine.commit(group, index),
            What::Truncate(from) => engine.truncate_suffix(group, from),
            What::Compact(upto) => engine.compact_prefix(group, upto),
            What::Snapshot(s) if !act.what.is_written() => engine.record_external_snapshot(
                group,
                s.id,
                s.digest.expect("an external snapshot has a digest"),
            ),
            What::Snapshot(_) | What::Install(_) => write_snapshot(engine, &act, || ()).map(drop),
        };
        self.check(&[act], result)
    }

    /// Runs maintenance.
    pub fn maintain(&self) {
        self.engine.maintain().unwrap();
        self.compare();
    }

    /// Closes the engine, or only drops it, and opens the store again.
    pub fn reopen(mut self, is_clean: bool) -> Self {
        if is_clean {
            self.engine.close().unwrap();
        } else {
            drop(self.engine);
        }
        self.engine = open_intact(&self.vfs, self.options.clone());
        self.compare();
        self
    }

    fn check(&mut self, acts: &[Act], result: seawall::Result<()>) -> bool {
        let expected = self.model.apply(acts).map_err(Some);
        assert_eq!(result.as_ref().map_err(refusal).copied(), expected, "{acts:?}: {result:?}");
        self.compare();
        result.is_ok()
    }

    fn compare(&self) {
        let seen = observe(&self.engine).unwrap();
        assert!(self.model.admits(&seen), "the model has {:?}, and the engine {seen:?}", self.model);
        for (id, group) in &self.model.groups {
            // Unlike `observe`, this requires a single read to return the whole log.
            let entries = self.engine.read(*id, group.first..group.last.index.next(), u64::MAX).unwrap();
            assert!(entries.iter().eq(group.entries.values()), "group {id}: {entries:?}");
            for entry in entries {
                assert_eq!(self.engine.term(*id, entry.id.index).unwrap(), entry.id.term);
            }
        }
    }
}
