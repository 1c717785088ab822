//! What the clients and the observer saw. All times are measured from the start of the run.

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::counters::ProcessCounters;

/// A value. No two writes of a run have the same one.
pub type Value = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// Read and written by all clients.
    Shared(u64),
    /// Written once, and read at the end.
    Once(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Get,
    Put(Value),
    /// Writes `new` if the key holds `expected`.
    Swap {
        expected: Option<Value>,
        new: Value,
    },
    Delete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Every action returns what the key held before it.
    Saw(Option<Value>),
    /// The server guarantees that the request had no effect.
    Refused,
    /// The request may take effect at any later time, or never.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    pub node: usize,
    pub key: Key,
    pub action: Action,
    pub outcome: Outcome,
    /// A value that the request wrote or read, and the revision that wrote it according to the response.
    pub revision: Option<(Value, i64)>,
    pub called: Duration,
    pub returned: Duration,
}

/// One answer to a Status request.
#[derive(Clone, Copy, Debug)]
pub struct Status {
    pub called: Duration,
    pub id: u64,
    pub term: u64,
    pub leader: u64,
    pub is_voter: bool,
    /// How often the node's disk had been erased.
    pub erasures: u32,
}

#[derive(Default)]
pub struct NodeHistory {
    pub statuses: Vec<Status>,
    /// In the order in which they were started.
    pub processes: Vec<ProcessCounters>,
    pub erasures: u32,
}

#[derive(Default)]
pub struct History {
    /// In the order in which they returned.
    pub requests: Vec<Request>,
    pub nodes: Vec<NodeHistory>,
}

/// The history of the run in progress, and its clock.
pub struct Recorder {
    started: Instant,
    history: Mutex<History>,
    /// While this is set, the clients only read, so that no new snapshot makes damaged data obsolete.
    pub is_read_only: AtomicBool,
}

impl Recorder {
    pub fn new(nodes: usize) -> Self {
        let nodes = (0..nodes).map(|_| NodeHistory::default()).collect();
        let history = Mutex::new(History { requests: Vec::new(), nodes });
        Self { started: Instant::now(), history, is_read_only: AtomicBool::new(false) }
    }

    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl History {
    /// The acknowledged requests that were called after a time, newest first.
    pub fn acknowledged_since(&self, since: Duration) -> impl Iterator<Item = &Request> {
        let recent = self.requests.iter().rev().take_while(move |request| request.returned >= since);
        recent.filter(move |request| request.called >= since && matches!(request.outcome, Outcome::Saw(_)))
    }

    /// A node's last status, if it was requested after a time.
    pub fn status_since(&self, node: usize, since: Duration) -> Option<Status> {
        self.nodes[node].statuses.last().copied().filter(|status| status.called >= since)
    }
}

impl Action {
    /// The value that this may write.
    pub fn value(self) -> Option<Value> {
        match self {
            Self::Put(new) | Self::Swap { new, .. } => Some(new),
            Self::Get | Self::Delete => None,
        }
    }

    /// What a key holds afterwards.
    pub fn apply(self, before: Option<Value>) -> Option<Value> {
        match self {
            Self::Put(new) => Some(new),
            Self::Swap { expected, new } if expected == before => Some(new),
            Self::Get | Self::Swap { .. } => before,
            Self::Delete => None,
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shared(number) => write!(f, "shared/{number}"),
            Self::Once(number) => write!(f, "once/{number}"),
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |value: Option<Value>| value.map_or("nothing".into(), |value| value.to_string());
        let key = self.key;
        match self.action {
            Action::Get => write!(f, "get {key}"),
            Action::Put(new) => write!(f, "put {key} = {new}"),
            Action::Swap { expected, new } => write!(f, "put {key} = {new} if it holds {}", show(expected)),
            Action::Delete => write!(f, "delete {key}"),
        }?;
        match self.outcome {
            Outcome::Saw(value) => write!(f, ": found {}", show(value)),
            Outcome::Refused => write!(f, ": refused"),
            Outcome::Unknown => write!(f, ": unknown outcome"),
        }
    }
}
