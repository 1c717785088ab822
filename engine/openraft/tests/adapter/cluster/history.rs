//! The commands, what the clients were promised, and the checks of both.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use serde::{Deserialize, Serialize};

/// Adds its id to the replicated set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Command {
    pub(crate) id: u64,
    marker: String,
    payload: String,
}

impl Command {
    /// The command that carries a replacement's rejoin token. It changes nothing.
    pub(crate) fn token(marker: String) -> Self {
        Self { id: u64::MAX, marker, payload: String::new() }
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
    /// How many snapshots Raft has installed.
    installs: usize,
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

    pub(crate) fn count_install(&self) {
        self.lock().installs += 1;
    }

    pub(crate) fn installs(&self) -> usize {
        self.lock().installs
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

    pub(crate) fn command(&self, payload: String) -> Command {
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
        self.command(String::from_utf8(text).unwrap())
    }

    pub(crate) fn acknowledged(&self, id: u64) {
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

    /// Returns the report of a run that has failed.
    pub(crate) fn finish(&self) -> Result<(), String> {
        let inner = self.lock();
        inner
            .violations
            .first()
            .map_or(Ok(()), |first| Err(format!("{first}\n  {}", inner.steps.join("\n  "))))
    }
}
