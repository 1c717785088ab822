//! The limits that keep memory bounded under overload, and what a refused client is told.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tonic::{Code, Status};

use crate::Refusal;
use crate::consensus::Failure;

/// etcd's default.
pub(crate) const MAX_REQUEST_BYTES: usize = 3 << 19;
pub(crate) const MAX_REQUESTS: usize = 1024;
pub(crate) const MAX_BYTES_IN_PROGRESS: usize = 32 << 20;
pub(crate) const MAX_UNREAD_BYTES: usize = 128 << 20;
pub(crate) const MAX_UNREAD_BYTES_PER_CONNECTION: usize = 16 << 20;

/// Counts requests or bytes against a limit.
#[derive(Clone)]
pub(crate) struct Budget {
    used: Arc<AtomicUsize>,
    limit: usize,
}

/// A part of a budget, which is returned when this is dropped.
pub(crate) struct Charge(Arc<AtomicUsize>, usize);

impl Budget {
    pub(crate) fn new(limit: usize) -> Self {
        Self { used: Arc::default(), limit }
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.used() >= self.limit
    }

    /// Charges an amount, even if that exceeds the limit.
    pub(crate) fn charge(&self, amount: usize) -> Charge {
        self.used.fetch_add(amount, Relaxed);
        Charge(self.used.clone(), amount)
    }

    pub(crate) fn try_charge(&self, amount: usize) -> Result<Charge, Refusal> {
        if self.is_exhausted() { Err(Refusal::Overload) } else { Ok(self.charge(amount)) }
    }
}

impl Charge {
    pub(crate) fn add(&mut self, amount: usize) {
        self.0.fetch_add(amount, Relaxed);
        self.1 += amount;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

impl Refusal {
    /// Counts the refusal, and returns its code and message. Where etcd has the same error, clients rely on its text.
    pub(crate) fn count(self) -> (Code, &'static str) {
        use Code::{InvalidArgument, ResourceExhausted, Unavailable};
        let (reason, code, message) = match self {
            Self::Overload => ("overload", ResourceExhausted, "etcdserver: too many requests"),
            Self::DiskFull => {
                ("disk_full", ResourceExhausted, "the leader's disk is nearly full: free some space")
            }
            Self::Quota => ("quota", ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
            Self::RequestTooLarge => {
                ("request_too_large", InvalidArgument, "etcdserver: request is too large")
            }
            Self::ResponseTooLarge => {
                ("response_too_large", ResourceExhausted, "the response is too large: set a limit")
            }
            Self::UnreadResponses => {
                ("unread_responses", ResourceExhausted, "too many responses are unread: read them first")
            }
            Self::Malformed => {
                ("malformed", InvalidArgument, "the request is not a valid message of etcd's v3 API")
            }
            Self::NoLeader => ("no_leader", Unavailable, "etcdserver: no leader"),
        };
        metrics::counter!("rejected_requests_due_to_admission_control", "reason" => reason).increment(1);
        (code, message)
    }
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        let (code, message) = refusal.count();
        Self::new(code, message)
    }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(refusal) => refusal.into(),
            Failure::Invalid(message) => Self::failed_precondition(message),
            Failure::Unknown => {
                metrics::counter!("unknown_outcomes").increment(1);
                Self::deadline_exceeded(
                    "the outcome is unknown: the request may still take effect, so read before you repeat it",
                )
            }
        }
    }
}
