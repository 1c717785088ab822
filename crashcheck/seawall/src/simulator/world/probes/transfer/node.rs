//! One store in a transfer, and the checks on its crash states.
//!
//! After a crash, the store must hold the state before or after the current event (P39). It must not request a chunk
//! again that had arrived, the transfer must be able to finish, and no unreferenced file may remain (P40).

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Arc;

use crashcheck_core::disk::Disk;
use seawall::vfs::Vfs;
use seawall::{Digest, Engine, GroupId, LogId, Side, SnapshotOwner};
use seawall_format::snapshot::{DIR, FileName};

use crate::crash_states::crashes;
use crate::options::CHUNK;
use crate::oracle::{Act, Snapshot, State, VersionId, What};
use crate::simulator::hook::lose_power;
use crate::simulator::machine::Volume;
use crate::simulator::step::{Size, Step};
use crate::simulator::world::probes::fork::Fork;
use crate::violation::{Judged, ensure, holds, must};

/// A snapshot, with the manifest and chunks that its sender produces.
pub(super) struct Version {
    pub group: GroupId,
    pub snapshot: Snapshot,
    pub manifest: Vec<u8>,
    pub chunks: BTreeMap<Digest, Vec<u8>>,
}

impl Version {
    pub(super) fn act(&self) -> Act {
        Act::new(self.group, What::Install(self.snapshot.clone()))
    }

    /// Runs a whole transfer over a reliable network, and returns the chunks that were requested.
    pub(super) fn send_to(&self, engine: &Engine<Volume>) -> seawall::Result<BTreeSet<Digest>> {
        let receiver = engine.snapshot_receiver(self.group);
        let missing: BTreeSet<_> = receiver.offer(&self.manifest)?.iter().map(|part| part.hash).collect();
        let chunks: Vec<_> = missing.iter().map(|hash| &self.chunks[hash]).collect();
        if let Some((first, others)) = chunks.split_first() {
            receiver.put(first)?;
            receiver.put_all(others)?;
        }
        receiver.install(receiver.finish(&self.manifest)?).map(|_| missing)
    }

    /// Checks that the engine's snapshot content, membership and log boundary are those of this snapshot.
    pub(super) fn is_in(&self, engine: &Engine<Volume>) -> Judged {
        let mut reader = must("read", engine.snapshot_reader(self.group))?;
        let mut content = Vec::new();
        let read = reader.read_to_end(&mut content);
        let found =
            Snapshot::owned(must("status", engine.group(self.group))?.purged, reader.membership(), content);
        ensure(found == self.snapshot, "P39", || format!("{} is not installed: {read:?}", self.snapshot.id))
    }

    /// Completes the transfer. Entries after the snapshot stay.
    fn complete(&self, engine: &Engine<Volume>, volume: &Volume, arrived: &BTreeSet<Digest>) -> Judged {
        let last = || must("status", engine.group(self.group)).map(|group| group.last);
        let before = last()?;
        let requested = must("transfer", self.send_to(engine))?;
        ensure(requested.is_disjoint(arrived), "P40", || "a chunk is requested again".into())?;
        ensure(last()? == before.max(self.snapshot.id), "P8", || "the log ends elsewhere".into())?;
        self.is_in(engine)?;
        keeps_no_more(engine, volume, &[])
    }
}

/// What a receiver has acknowledged of a transfer.
#[derive(Clone, Default)]
pub(super) struct Progress {
    pub offer: Option<Arc<Version>>,
    pub arrived: BTreeSet<Digest>,
}

pub(super) struct Node {
    pub fork: Fork,
    pub groups: Vec<GroupId>,
    pub progress: Progress,
    /// What was acknowledged at the start of the recording and at each marker.
    marks: Vec<(VersionId, Progress)>,
    /// The crash states of earlier recordings.
    states: u64,
}

impl Node {
    /// A node with at least two groups.
    pub(super) fn new(mut fork: Fork) -> Judged<Self> {
        // An interrupted step of the life may have left an offer or retired files.
        fork.state().groups.keys().for_each(|id| fork.engine().snapshot_receiver(*id).cancel());
        must("maintain", fork.engine().maintain())?;
        while fork.state().groups.len() < 2 {
            fork.strictly(|world| world.step(Step::CreateGroup))?;
        }
        Ok(Self::recording(fork))
    }

    /// Gives an empty store one group.
    pub(super) fn with_group(mut fork: Fork, group: GroupId) -> Judged<Self> {
        fork.write(&[Act::new(group, What::Create(None))]).map(|()| Self::recording(fork))
    }

    fn recording(fork: Fork) -> Self {
        fork.disk().record();
        let groups = fork.state().groups.keys().copied().collect();
        let marks = vec![(fork.world.ledger.store.acked, Progress::default())];
        Self { fork, groups, progress: Progress::default(), marks, states: 0 }
    }

    pub(super) fn engine(&self) -> &Engine<Volume> {
        self.fork.engine()
    }

    pub(super) fn installed(&self) -> Option<LogId> {
        self.fork.state().groups[&self.groups[0]].snapshot.as_ref().map(|snapshot| snapshot.id)
    }

    pub(super) fn restart(&mut self, loses_power: bool) -> Judged {
        if loses_power {
            self.states = self.explore()?;
            self.fork.world.reboot(lose_power(&self.fork.disk(), 0));
            self.fork.disk().record();
            self.marks.drain(..self.marks.len() - 1);
        }
        self.fork.reopen()?;
        self.mark()
    }

    fn snapshot(&mut self, id: LogId, content: &[u8]) -> Snapshot {
        Snapshot { content: content.into(), ..self.fork.world.application.snapshot(id, false, Size::Small) }
    }

    /// Appends an entry to the second group, and takes a snapshot at it.
    pub(super) fn publish_other(&mut self, content: &[u8]) -> Judged {
        self.fork.strictly(|world| world.step(Step::Append { group: 1, entries: 1, size: Size::Small }))?;
        self.mark()?;
        let snapshot = self.snapshot(self.fork.state().groups[&self.groups[1]].last, content);
        self.fork.write(&[Act::new(self.groups[1], What::Snapshot(snapshot))])?;
        self.mark()
    }

    /// Replaces the first group's snapshot.
    pub(super) fn install(&mut self, id: LogId, content: &[u8]) -> Judged<Version> {
        let group = self.groups[0];
        let snapshot = self.snapshot(id, content);
        self.fork.write(&[Act::new(group, What::Install(snapshot.clone()))])?;
        self.mark()?;
        let sender = must("send", self.engine().snapshot_sender(group))?;
        let chunks =
            content.chunks(CHUNK).map(Digest::of).map(|hash| Ok((hash, must("send", sender.chunk(hash))?)));
        Ok(Version { group, snapshot, manifest: sender.manifest(), chunks: chunks.collect::<Judged<_>>()? })
    }

    pub(super) fn complete(&mut self, version: &Version) -> Judged {
        let volume = self.fork.paths().volume(&self.fork.disk(), Side::First);
        version.complete(self.engine(), &volume, &self.progress.arrived)?;
        self.fork.acknowledge(&[version.act()])?;
        self.end_transfer()
    }

    /// The chunks that had arrived must still survive if their snapshot is now installed.
    pub(super) fn end_transfer(&mut self) -> Judged {
        if self.progress.offer.as_ref().is_some_and(|offer| Some(offer.snapshot.id) != self.installed()) {
            self.progress = Progress::default();
        }
        self.mark()
    }

    /// Ends an event: the store has the ledger's state, and must not lose it or its progress from here on.
    pub(super) fn mark(&mut self) -> Judged {
        holds(self.engine(), std::slice::from_ref(self.fork.state()), "P39", "the running store")?;
        self.fork.disk().mark(0);
        self.marks.push((self.fork.world.ledger.store.acked, self.progress.clone()));
        Ok(())
    }

    /// Ends the recording and checks its crash states. Returns the total number of states so far.
    pub(super) fn explore(&self) -> Judged<u64> {
        let (paths, ledger, marks, group) =
            (self.fork.paths(), &self.fork.world.ledger, &self.marks, self.groups[0]);
        let states = crashes(&self.fork.disk(), &|image, done| {
            let (old, before) = &marks[done];
            let (new, after) = marks.get(done + 1).unwrap_or(&marks[done]);
            let disk = Disk::from_image(image);
            let engine = paths.recover(&disk)?;
            let volume = paths.volume(&disk, Side::First);
            holds(&engine, &[old, new].map(|id| State::clone(ledger.state(*id))), "P39", "after the open")?;
            let Some(version) = &after.offer else {
                engine.snapshot_receiver(group).cancel();
                return keeps_no_more(&engine, &volume, &[]);
            };
            version.complete(&engine, &volume, &(&before.arrived & &after.arrived))
        });
        Ok(self.states + states?)
    }
}

/// The chunks of the groups' snapshots.
pub(super) fn live_chunks(engine: &Engine<Volume>) -> Judged<BTreeSet<Digest>> {
    let mut all = BTreeSet::new();
    for (id, group) in engine.status().groups {
        if group.snapshot.is_some_and(|pointer| pointer.owner == SnapshotOwner::Owned) {
            all.extend(must("read", engine.snapshot_reader(id))?.chunks().iter().map(|part| part.hash));
        }
    }
    Ok(all)
}

/// Checks that every snapshot file belongs to a group's snapshot, or to the incoming one among `versions`.
pub(super) fn keeps_no_more(engine: &Engine<Volume>, volume: &Volume, versions: &[Arc<Version>]) -> Judged {
    let incoming = engine.incoming_snapshots();
    let live = live_chunks(engine)?;
    let offer = versions.iter().find(|version| incoming.iter().any(|it| it.id == version.snapshot.id));
    let groups = engine.status().groups;
    let mut unseen = offer;
    let needless = must("list", volume.0.list(DIR))?.into_iter().find(|name| match FileName::parse(name) {
        Some(FileName::Chunk(hash)) => {
            !live.contains(&hash) && offer.is_none_or(|it| !it.chunks.contains_key(&hash))
        }
        Some(FileName::Manifest(digest)) => {
            groups.values().filter_map(|it| it.snapshot).all(|it| it.digest != digest)
        }
        Some(FileName::Offer(_)) => unseen.take().is_none(),
        None => true,
    });
    ensure(needless.is_none(), "P40", || format!("{needless:?} is unreferenced"))
}
