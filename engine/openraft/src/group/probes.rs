//! The probes that a group's supervisor has yet to send.

use std::sync::{Mutex, PoisonError};

use tokio::sync::{Notify, oneshot};

pub(crate) struct Probe {
    pub(crate) node: u64,
    /// Dropped when the probe is answered, has failed or is overdue. Only a caller that waits has one.
    pub(crate) done: Option<oneshot::Sender<()>>,
}

#[derive(Default)]
pub(crate) struct ProbeQueue {
    queued: Mutex<Vec<Probe>>,
    pub(crate) has_more: Notify,
}

impl ProbeQueue {
    pub(crate) fn push(&self, probe: Probe) {
        self.queued.lock().unwrap_or_else(PoisonError::into_inner).push(probe);
        self.has_more.notify_one();
    }

    pub(crate) fn take(&self) -> Vec<Probe> {
        std::mem::take(&mut self.queued.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) async fn request(&self, nodes: Vec<u64>, must_wait: bool) {
        let mut replies = Vec::new();
        for node in nodes {
            let (done, reply) = must_wait.then(oneshot::channel).unzip();
            self.push(Probe { node, done });
            replies.extend(reply);
        }
        for reply in replies {
            _ = reply.await;
        }
    }
}
