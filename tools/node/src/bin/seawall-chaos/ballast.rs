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
const VALUES_PER_MIB: u64 = 8;
const TIMEOUT: Duration = Duration::from_secs(2);

/// Incompressible values. A chunk of a snapshot holds at most 1 MiB, and on average about 0.6.
#[derive(Clone, Copy)]
pub struct Ballast {
    pub mebibytes: u64,
    pub seed: u64,
}

impl Ballast {
    fn pairs(self) -> impl Iterator<Item = (String, Vec<u8>)> {
        let mut rng = fastrand::Rng::with_seed(self.seed);
        (0..self.mebibytes * VALUES_PER_MIB).map(move |number| {
            let mut value = vec![0; (1 << 20) / VALUES_PER_MIB as usize];
            rng.fill(&mut value);
            (format!("{PREFIX}{:x}/{number:03}", self.seed), value)
        })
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
    /// Lengthens the log until each of the nodes has a snapshot beyond an index.
    pub fn require_snapshots(&mut self, nodes: &[usize], beyond: u64) -> Result<()> {
        let (leader, mut writers) = (self.require_leader(nodes)?, JoinSet::new());
        // The node has two entries in progress at a time.
        for _ in 0..2 {
            writers.spawn_on(lengthen_log(leader), self.runtime.handle());
        }
        let recorder = self.recorder.clone();
        let lagging = || nodes.iter().find(|node| recorder.latest(**node, Counter::SnapshotIndex) <= beyond);
        self.wait_at_most(RECOVERY_TIMEOUT, |_| {
            if recorder.latest(leader, Counter::AppliedIndex) > beyond + 2 * SNAPSHOT_ENTRIES {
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

async fn lengthen_log(node: usize) {
    while let Ok(mut client) = connect(node).await {
        while let Ok(Ok(_)) = timeout(TIMEOUT, client.put(format!("{PREFIX}entry"), "", None)).await {}
        sleep(Duration::from_millis(50)).await;
    }
}
