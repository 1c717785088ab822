//! Writes that only make the state large or the log long. Their keys are outside the history.

use std::time::Duration;

use anyhow::{Result, bail};
use etcd_client::{DeleteOptions, GetOptions};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::command::SNAPSHOT_ENTRIES;
use crate::counters::Counter;
use crate::judge::{Kind, Problem};
use crate::machines::name;
use crate::waiting::RECOVERY_TIMEOUT;
use crate::workload::connect;

/// It sorts before the keys of the workload.
const PREFIX: &str = "ballast/";
pub const VALUE_BYTES: u64 = 128 << 10;
const VALUES_PER_MIB: u64 = (1 << 20) / VALUE_BYTES;
const TIMEOUT: Duration = Duration::from_secs(2);

/// Copies of one incompressible value. A chunk of a snapshot holds at most 1 MiB, but such repetition ends it after about a
/// quarter of that, so that a small state has many chunks.
#[derive(Clone, Copy)]
pub struct Ballast {
    pub mebibytes: u64,
    pub seed: u64,
}

impl Ballast {
    fn pairs(self) -> impl Iterator<Item = (String, Vec<u8>)> {
        let mut value = vec![0; VALUE_BYTES as usize];
        fastrand::Rng::with_seed(self.seed).fill(&mut value);
        let pair = move |number| (format!("{PREFIX}{:x}/{number:03}", self.seed), value.clone());
        (0..self.mebibytes * VALUES_PER_MIB).map(pair)
    }

    pub fn write(self, cluster: &mut Cluster<'_>, through: usize) -> Result<()> {
        self.pairs().try_for_each(|(key, value)| {
            cluster.require("a large value to be written", |cluster| {
                cluster.call(through, async |client| client.put(&*key, &*value, None).await).is_some()
            })
        })
    }

    pub fn verify(self, cluster: &mut Cluster<'_>, node: usize) -> Result<()> {
        for expected in self.pairs().collect::<Vec<_>>().chunks(VALUES_PER_MIB as usize) {
            let (first, mut answer) = (expected[0].0.as_str(), None);
            cluster.require(&format!("{} to return large values", name(node)), |cluster| {
                let page = GetOptions::new().with_from_key().with_limit(expected.len() as i64);
                answer = cluster.call(node, async |client| client.get(first, Some(page)).await);
                answer.is_some()
            })?;
            let found = answer.iter().flat_map(|answer| answer.kvs()).map(|pair| (pair.key(), pair.value()));
            if !found.eq(expected.iter().map(|(key, value)| (key.as_bytes(), value.as_slice()))) {
                let message = format!("{} lacks a large value from {first} on", name(node));
                bail!(Problem::new(Kind::LostWrite, message));
            }
        }
        Ok(())
    }

    pub fn delete(cluster: &mut Cluster<'_>, through: usize) -> Result<()> {
        cluster.require("the large values to be deleted", |cluster| {
            let all = Some(DeleteOptions::new().with_prefix());
            cluster.call(through, async |client| client.delete(PREFIX, all).await).is_some()
        })
    }
}

impl Cluster<'_> {
    /// Keeps writing values of this length through some nodes, until the result is dropped.
    pub fn lengthen_log(&self, through: &[usize], value_bytes: usize) -> JoinSet<()> {
        let mut writers = JoinSet::new();
        // A node has two entries in progress at a time.
        for node in through.repeat(2) {
            writers.spawn_on(keep_writing(node, value_bytes), self.runtime.handle());
        }
        writers
    }

    /// Lengthens the log until each of the nodes has a snapshot beyond an index.
    pub fn require_snapshots(&mut self, nodes: &[usize], beyond: u64) -> Result<()> {
        let leader = self.require_leader(nodes)?;
        let mut writers = self.lengthen_log(nodes, 0);
        let recorder = self.recorder.clone();
        let lagging = || nodes.iter().find(|node| recorder.latest(**node, Counter::SnapshotIndex) <= beyond);
        let length = || recorder.latest(leader, Counter::AppliedIndex);
        // On a busy machine the log grows slowly, so the time limit starts only when a snapshot is overdue.
        while lagging().is_some() && length() <= beyond + SNAPSHOT_ENTRIES {
            let before = length();
            self.require("the log to grow", |_| length() > before || lagging().is_none())?;
        }
        self.wait_at_most(RECOVERY_TIMEOUT, |_| {
            if length() > beyond + 2 * SNAPSHOT_ENTRIES {
                writers.abort_all();
            }
            lagging().is_none()
        })?;
        let Some(&node) = lagging() else { return Ok(()) };
        let applied = recorder.latest(node, Counter::AppliedIndex);
        let message = format!(
            "after {RECOVERY_TIMEOUT:?}, {} has applied entry {applied}, but has no snapshot beyond {beyond}",
            name(node)
        );
        bail!(Problem::new(Kind::MissingEvidence, message))
    }
}

async fn keep_writing(node: usize, value_bytes: usize) {
    let (key, value) = (format!("{PREFIX}entry"), vec![b'x'; value_bytes]);
    while let Ok(mut client) = connect(node).await {
        while let Ok(Ok(_)) = timeout(TIMEOUT, client.put(&*key, &*value, None)).await {}
        sleep(Duration::from_millis(50)).await;
    }
}
