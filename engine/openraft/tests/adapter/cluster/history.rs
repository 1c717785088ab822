//! The commands, what the clients were promised, and the checks of both.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use serde::{Deserialize, Serialize};

/// Adds its id to the replicated set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Command {
    pub(crate) id: u64,
    marker: String,
    payload: Payload,
}

impl Command {
    /// The command that carries a replacement's rejoin token. It changes nothing.
    pub(crate) fn token(marker: String) -> Self {
        Self { id: u64::MAX, marker, payload: Payload::Patch(None) }
    }

    pub(crate) fn is_token(&self) -> bool {
        self.id == u64::MAX
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.marker)
    }
}

/// Values that serde formats commonly change, inflate or fail to read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Payload {
    Text(String),
    Patch(Option<Option<()>>),
    Bytes(Vec<u8>),
    Wide(i128),
    Tagged(Tagged),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
pub(crate) enum Tagged {
    Route {
        via: IpAddr,
        #[serde(flatten)]
        labels: BTreeMap<String, u8>,
    },
}

/// What a run counts. Each must happen at least once in the default seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    Write,
    Read,
    OversizedRefused,
    LargestCommand,
    Kill,
    PowerLoss,
    UnsyncedDataLost,
    ClusterCrash,
    MembershipChange,
    Purge,
    SnapshotInstalled,
    EntryRepaired,
    ZeroedSectorRepaired,
    UnreadableSectorRepaired,
    SnapshotRepaired,
    ChunkRepairedWithNodeDown,
    NoDescriptor,
    LowSpace,
    StoppedOnFullDisk,
    PurgedByAdapter,
    Handover,
    StoreReplaced,
    Founding,
    RecordWritten,
    WithUuids,
    WithCustomCodec,
    WithOwnSnapshots,
    WithMigratedStores,
    WithReplacedStore,
    WithCompression,
}

impl Event {
    pub(crate) const ALL: [Self; 30] = [
        Self::Write,
        Self::Read,
        Self::OversizedRefused,
        Self::LargestCommand,
        Self::Kill,
        Self::PowerLoss,
        Self::UnsyncedDataLost,
        Self::ClusterCrash,
        Self::MembershipChange,
        Self::Purge,
        Self::SnapshotInstalled,
        Self::EntryRepaired,
        Self::ZeroedSectorRepaired,
        Self::UnreadableSectorRepaired,
        Self::SnapshotRepaired,
        Self::ChunkRepairedWithNodeDown,
        Self::NoDescriptor,
        Self::LowSpace,
        Self::StoppedOnFullDisk,
        Self::PurgedByAdapter,
        Self::Handover,
        Self::StoreReplaced,
        Self::Founding,
        Self::RecordWritten,
        Self::WithUuids,
        Self::WithCustomCodec,
        Self::WithOwnSnapshots,
        Self::WithMigratedStores,
        Self::WithReplacedStore,
        Self::WithCompression,
    ];
}

#[derive(Clone, Default)]
struct Inner {
    rng: fastrand::Rng,
    proposed: Vec<Command>,
    /// Ids that were acknowledged or returned by a read. Every later read must return them.
    promised: BTreeSet<u64>,
    /// The term and the command that the first node applied at each index.
    applied: BTreeMap<u64, (u64, Option<u64>)>,
    /// Nodes may apply different entries at one index.
    may_diverge: bool,
    events: Vec<Event>,
    steps: Vec<String>,
    violations: Vec<String>,
}

/// The record of one seed, and its random numbers. A clone is the same record.
#[derive(Clone)]
pub(crate) struct History(Arc<Mutex<Inner>>);

impl History {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Inner { rng: fastrand::Rng::with_seed(seed), ..Inner::default() })))
    }

    /// An independent record that continues this one, with other random numbers.
    pub(crate) fn fork(&self, seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Inner { rng: fastrand::Rng::with_seed(seed), ..self.lock().clone() })))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap()
    }

    pub(crate) fn random(&self, range: Range<u64>) -> u64 {
        self.lock().rng.u64(range)
    }

    pub(crate) fn one_in(&self, n: u64) -> bool {
        self.random(0..n) == 0
    }

    pub(crate) fn pick<T: Clone>(&self, items: &[T]) -> T {
        items[self.lock().rng.usize(..items.len())].clone()
    }

    pub(crate) fn count(&self, event: Event) {
        self.lock().events.push(event);
    }

    pub(crate) fn count_of(&self, event: Event) -> usize {
        self.lock().events.iter().filter(|other| **other == event).count()
    }

    /// Adds a line to the report of a failed seed.
    pub(crate) fn step(&self, text: String) {
        self.lock().steps.push(text);
    }

    pub(crate) fn violation(&self, text: String) {
        self.step(format!("VIOLATION: {text}"));
        self.lock().violations.push(text);
    }

    pub(crate) fn has_failed(&self) -> bool {
        !self.lock().violations.is_empty()
    }

    pub(crate) fn command(&self, payload: Payload) -> Command {
        let mut inner = self.lock();
        let id = inner.proposed.len() as u64;
        inner.proposed.push(Command { id, marker: format!("<command {id}>"), payload });
        inner.proposed[inner.proposed.len() - 1].clone()
    }

    /// A command that compression shrinks by about a quarter.
    pub(crate) fn text(&self, bytes: u64) -> Command {
        self.random_text(bytes, b'0'..b'p')
    }

    /// A command that usually looks too random to be compressed.
    pub(crate) fn noise(&self, bytes: u64) -> Command {
        self.random_text(bytes, 0..128)
    }

    fn random_text(&self, bytes: u64, alphabet: Range<u8>) -> Command {
        let mut text = vec![0; bytes as usize];
        self.lock().rng.fill(&mut text);
        text.iter_mut().for_each(|byte| *byte = alphabet.start + *byte % (alphabet.end - alphabet.start));
        self.command(Payload::Text(String::from_utf8(text).unwrap()))
    }

    /// Only a self-describing codec can store a tagged enum.
    pub(crate) fn any_command(&self, may_be_tagged: bool) -> Command {
        let labels = BTreeMap::from([("weight".to_owned(), 200)]);
        self.command(match self.random(0..8) {
            0 => Payload::Patch(self.pick(&[None, Some(None), Some(Some(()))])),
            1 => Payload::Bytes(vec![0xff; self.random(0..64) as usize]),
            2 => Payload::Wide(i128::MIN),
            3 if may_be_tagged => Payload::Tagged(Tagged::Route { via: [10, 0, 0, 1].into(), labels }),
            _ => Payload::Text("x".repeat(self.random(0..3000) as usize)),
        })
    }

    pub(crate) fn acknowledged(&self, id: u64) {
        self.count(Event::Write);
        self.lock().promised.insert(id);
    }

    pub(crate) fn promised(&self) -> BTreeSet<u64> {
        self.lock().promised.clone()
    }

    /// After a founding, the new cluster writes its own entries from this index on.
    pub(crate) fn forget_applied_from(&self, index: u64) {
        self.lock().applied.split_off(&index);
    }

    /// Withdraws all promises, because the nodes are restored from backups.
    pub(crate) fn allow_divergence(&self) {
        let mut inner = self.lock();
        inner.may_diverge = true;
        inner.promised.clear();
    }

    /// Checks a linearizable read against what was promised before it began.
    pub(crate) fn read(&self, node: u64, promised: &BTreeSet<u64>, found: &BTreeSet<u64>) {
        self.count(Event::Read);
        if let Some(id) = promised.difference(found).next() {
            self.violation(format!("stale read: node {node} does not return command {id}"));
        }
        self.lock().promised.extend(found);
    }

    /// Checks that all nodes apply the same entry at an index, and that the command is the one that was proposed.
    pub(crate) fn applied(&self, index: u64, term: u64, command: Option<&Command>) {
        let this = (term, command.map(|command| command.id));
        let first = *self.lock().applied.entry(index).or_insert(this);
        if first != this && !self.lock().may_diverge {
            self.violation(format!("index {index} was applied as {first:?} and as {this:?}"));
        }
        if let Some(command) =
            command.filter(|command| self.lock().proposed[command.id as usize] != **command)
        {
            self.violation(format!("{command} was changed to {:?}", command.payload));
        }
    }

    /// Adds this seed's events to `counts`, or returns its report if it failed.
    pub(crate) fn finish(&self, counts: &mut BTreeMap<Event, u64>) -> Result<(), String> {
        let inner = self.lock();
        for event in &inner.events {
            *counts.entry(*event).or_default() += 1;
        }
        inner
            .violations
            .first()
            .map_or(Ok(()), |first| Err(format!("{first}\n  {}", inner.steps.join("\n  "))))
    }
}
