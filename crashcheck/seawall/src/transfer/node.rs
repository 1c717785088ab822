//! One store in a transfer test, and the checks on its crash states.
//!
//! After a crash, the store must hold the state before or after the current step (P39). It must not request a chunk
//! again that had arrived, the transfer must be able to finish, and no unreferenced file may remain (P40).

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crashcheck_core::choices::Bounds;
use crashcheck_core::explore::{Sink, explore};
use crashcheck_core::subject::{Checked, Subject};
use crashcheck_core::trace::{Cut, Trace};
use seawall::vfs::mem::{Image, MemVfs};
use seawall::{CreateOptions, Digest, Engine, Entry, Error, GroupId, LogId, Options};
use seawall_format::snapshot::{DIR, FileName};

use crate::inject::FaultyVfs;
use crate::observe::observe;
use crate::options::{create_options, open_options};
use crate::oracle::State;
use crate::violation::{Judged, ensure, holds, must, silent};

pub(super) const GROUP: GroupId = GroupId(1);
pub(super) const CHUNK: usize = 512;

/// A snapshot, with the manifest and chunks that its sender produces.
pub(super) struct Version {
    pub(super) id: LogId,
    pub(super) content: Vec<u8>,
    pub(super) manifest: Vec<u8>,
    pub(super) chunks: BTreeMap<Digest, Vec<u8>>,
}

fn membership(id: LogId) -> Vec<u8> {
    format!("members at {id}").into_bytes()
}

impl Version {
    /// Runs a whole transfer over a reliable network, and returns the chunks that were requested.
    pub(super) fn send_to(&self, engine: &Engine<FaultyVfs>) -> seawall::Result<BTreeSet<Digest>> {
        let receiver = engine.snapshot_receiver(GROUP);
        let missing: BTreeSet<_> = receiver.offer(&self.manifest)?.iter().map(|part| part.hash).collect();
        missing.iter().try_for_each(|hash| receiver.put(&self.chunks[hash]).map(drop))?;
        receiver.install(receiver.finish(&self.manifest)?).map(|_| missing)
    }

    /// Checks that the engine's snapshot content, membership and log boundary are those of this snapshot.
    pub(super) fn is_in(&self, engine: &Engine<FaultyVfs>) -> Judged {
        let (mut reader, mut content) = (must("read", engine.snapshot_reader(GROUP))?, Vec::new());
        let read = reader.read_to_end(&mut content);
        let found = (content, reader.membership().to_vec(), must("look", engine.group(GROUP))?.purged);
        let is_it = found == (self.content.clone(), membership(self.id), self.id);
        ensure(is_it, "P39", || format!("what is installed is not snapshot {}: {read:?}", self.id))
    }
}

/// What must survive a power loss.
#[derive(Clone, Default)]
pub(super) struct MustSurvive {
    pub(super) state: State,
    pub(super) offer: Option<Arc<Version>>,
    pub(super) arrived: BTreeSet<Digest>,
}

pub(super) struct TransferNode {
    pub(super) disk: MemVfs,
    engine: Option<Engine<FaultyVfs>>,
    pub(super) promise: MustSurvive,
    /// The promise at the start of the recording and at each marker.
    promises: Vec<MustSurvive>,
    /// Crash states of earlier recordings.
    states: u64,
}

impl TransferNode {
    /// Creates a store with this many entries in each group, and starts recording.
    pub(super) fn create(cluster: u64, node: u8, groups: &[GroupId], entries: u64) -> Judged<Self> {
        let (disk, seed) = (MemVfs::new(), Some([node; 16]));
        let options = CreateOptions { cluster, node: node.into(), seed, ..create_options(512) };
        must("create", Engine::create_in(&FaultyVfs(disk.clone()), &options))?;
        let mut node = Self::on(disk)?;
        for group in groups.iter().rev() {
            must("create", node.engine().create_group(*group))?;
            (0..entries).try_for_each(|_| node.append(*group).map(drop))?;
        }
        node.observe()?;
        node.record();
        Ok(node)
    }

    pub(super) fn on(disk: MemVfs) -> Judged<Self> {
        let mut node =
            Self { disk, engine: None, promise: MustSurvive::default(), promises: Vec::new(), states: 0 };
        node.reopen().map(|()| node)
    }

    pub(super) fn engine(&self) -> &Engine<FaultyVfs> {
        self.engine.as_ref().expect("it is open")
    }

    pub(super) fn reopen(&mut self) -> Judged {
        self.engine = None;
        let options = Options { zstd_level: Some(1), ..open_options() };
        let (engine, report) = must("open", Engine::open_in(FaultyVfs(self.disk.clone()), options))?;
        self.engine = Some(engine);
        must("open", if report.is_alarm() { Err(report) } else { Ok(()) })
    }

    pub(super) fn restart(&mut self, loses_power: bool) -> Judged {
        if loses_power {
            let durable = self.disk.durable_image();
            self.states = self.explore()?;
            self.disk = MemVfs::from_image(durable);
            self.record();
        }
        self.reopen()?;
        self.unchanged()
    }

    fn record(&mut self) {
        self.disk.record();
        self.promises = vec![self.promise.clone()];
    }

    fn append(&self, group: GroupId) -> Judged<LogId> {
        let entry = Entry::command(must("look", self.engine().group(group))?.last.index.0 + 1, 1, *b"entry");
        must("append", self.engine().append(group, std::slice::from_ref(&entry))).map(|()| entry.id)
    }

    /// Two steps: an entry, and a snapshot at it.
    pub(super) fn publish(&mut self, group: GroupId, content: Vec<u8>) -> Judged<Arc<Version>> {
        let id = self.append(group)?;
        self.observe().map(|()| self.mark())?;
        let mut writer = must("write", self.engine().snapshot_writer(group, id, &membership(id)))?;
        must("write", writer.write_all(&content))?;
        must("publish", writer.publish())?;
        self.observe().map(|()| self.mark())?;
        let sender = must("send", self.engine().snapshot_sender(group))?;
        let chunks =
            content.chunks(CHUNK).map(Digest::of).map(|hash| Ok((hash, must("send", sender.chunk(hash))?)));
        Ok(Arc::new(Version {
            id,
            manifest: sender.manifest(),
            chunks: chunks.collect::<Judged<_>>()?,
            content,
        }))
    }

    /// Completes the transfer of a snapshot. Entries after it stay.
    pub(super) fn complete(&self, version: &Version) -> Judged {
        let last = || must("look", self.engine().group(GROUP)).map(|group| group.last);
        let (before, asked) = (last()?, must("transfer", version.send_to(self.engine()))?);
        ensure(asked.is_disjoint(&self.promise.arrived), "P40", || "a chunk is asked for again".into())?;
        ensure(last()? == before.max(version.id), "P8", || "the log ends elsewhere".into())?;
        version.is_in(self.engine())?;
        self.keeps_no_more(&[])
    }

    /// Runs a step that ends the transfer and does its own checking.
    pub(super) fn change(&mut self, step: impl FnOnce(&mut Self) -> Judged) -> Judged {
        step(self)?;
        self.observe()?;
        // The chunks that had arrived must still survive if their snapshot is now installed.
        let installed = must("look", self.engine().snapshot(GROUP))?.map(|pointer| pointer.id);
        if self.promise.offer.take_if(|offer| Some(offer.id) != installed).is_some() {
            self.promise.arrived.clear();
        }
        self.mark();
        Ok(())
    }

    /// Ends a step that changes no group.
    pub(super) fn unchanged(&mut self) -> Judged {
        self.holds(&self.promise.state).map(|()| self.mark())
    }

    pub(super) fn holds(&self, state: &State) -> Judged {
        holds(self.engine(), std::slice::from_ref(state), "P39", "without an install").map(drop)
    }

    fn observe(&mut self) -> Judged {
        self.promise.state = observe(self.engine()).map_err(|e| silent("P7", e.to_string()))?;
        Ok(())
    }

    fn mark(&mut self) {
        self.disk.mark(0);
        self.promises.push(self.promise.clone());
    }

    /// The chunks of the groups' snapshots.
    pub(super) fn live_chunks(&self) -> Judged<BTreeSet<Digest>> {
        let mut all = BTreeSet::new();
        for group in self.engine().groups() {
            match self.engine().snapshot_reader(group) {
                Err(Error::NoSnapshot { .. }) => {}
                reader => all.extend(must("read", reader)?.chunks().iter().map(|part| part.hash)),
            }
        }
        Ok(all)
    }

    /// Checks that every snapshot file belongs to a group's snapshot, or to the incoming one among `versions`.
    pub(super) fn keeps_no_more(&self, versions: &[Arc<Version>]) -> Judged {
        let (incoming, live) = (self.engine().incoming_snapshots(), self.live_chunks()?);
        let offer = versions.iter().find(|version| incoming.iter().any(|spec| spec.id == version.id));
        let (groups, mut unseen) = (self.engine().status().groups, offer);
        let needless =
            must("list", self.disk.list(DIR))?.into_iter().find(|name| match FileName::parse(name) {
                Some(FileName::Chunk(hash)) => {
                    !live.contains(&hash) && offer.is_none_or(|o| !o.chunks.contains_key(&hash))
                }
                Some(FileName::Manifest(digest)) => {
                    groups.values().filter_map(|g| g.snapshot).all(|p| p.digest != digest)
                }
                Some(FileName::Offer(_)) => unseen.take().is_none(),
                None => true,
            });
        ensure(needless.is_none(), "P40", || format!("{needless:?} is unreferenced"))
    }

    /// Ends the recording and checks its crash states. Returns the total number of states so far.
    pub(super) fn explore(&mut self) -> Judged<u64> {
        let life = RecordedRun {
            trace: self.disk.take_trace(),
            promises: self.promises.clone(),
            is_wrong: false.into(),
        };
        let mut sink = Sink { stop: Some(&life.is_wrong), ..Sink::new(0, 0) };
        explore(
            &life,
            &life.trace,
            &Bounds { max_subset_units: 4, omissions: 1, ..Bounds::default() },
            &mut sink,
        );
        let states = self.states + sink.counters.distinct;
        sink.findings.into_iter().next().map_or(Ok(states), |(_, wrong)| Err(wrong))
    }
}

struct RecordedRun {
    trace: Trace,
    promises: Vec<MustSurvive>,
    is_wrong: AtomicBool,
}

impl RecordedRun {
    fn recover(&self, marks: usize, image: Image) -> Judged {
        let before = &self.promises[marks];
        let after = self.promises.get(marks + 1).unwrap_or(before);
        let mut node = TransferNode::on(MemVfs::from_image(image))?;
        holds(node.engine(), &[before.state.clone(), after.state.clone()], "P39", "after the open")?;
        let Some(version) = &after.offer else {
            node.engine().snapshot_receiver(GROUP).cancel();
            return node.keeps_no_more(&[]);
        };
        node.promise.arrived = &before.arrived & &after.arrived;
        node.complete(version)
    }
}

impl Subject for RecordedRun {
    type Run = Trace;
    type Exposed = ();

    fn trace<'a>(&self, trace: &'a Trace) -> &'a Trace {
        trace
    }

    fn check(&self, _: &Trace, cut: Cut, image: Image, _: Option<&()>, _: bool) -> Checked<()> {
        let wrong = self.recover(cut.marks, image).err().map(|mut wrong| {
            self.is_wrong.store(true, Relaxed);
            wrong.text.insert_str(0, &format!("a crash after call {}, in step {}: ", cut.steps, cut.marks));
            wrong
        });
        Checked { violations: wrong.into_iter().collect(), trace: None, exposed: None }
    }
}
