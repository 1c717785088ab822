//! What a run has checked and what it has skipped. A check that applies but finds no evidence fails the run, so that a node
//! cannot pass by never doing the work.

use clap::ValueEnum;

use crate::command::SNAPSHOT_ENTRIES;
use crate::counters::{Counter, ProcessCounters};
use crate::faults::Fault;
use crate::judge::{Kind, Problem};
use crate::options::{Options, name};
use crate::report::Report;

pub enum Finding {
    Checked(String),
    /// The check does not apply, for this reason.
    Skipped(String),
    /// What should have happened was not seen.
    Missing(String),
}

/// At the end, a node's snapshot may be this many entries behind its state.
const MAX_SNAPSHOT_LAG: u64 = 4 * SNAPSHOT_ENTRIES;
const NO_METRICS: &str = "etcd does not have seawall's metrics";

impl Report<'_> {
    /// Each check's name and result. It is meaningful only for a run that has finished.
    pub fn coverage(&self) -> Vec<(&'static str, Finding)> {
        let (options, events) = (self.options, &self.events);
        let checked = |text: &str| Finding::Checked(text.into());
        let terms = if options.etcd.is_some() {
            Finding::Skipped("etcd reports the term of its last applied entry".into())
        } else {
            checked("none went back on the same disk")
        };
        let transfers = self.needs(&[Fault::LargeSnapshot]).unwrap_or_else(|| {
            let what = "transfers of many chunks to a node that was behind the leader's purged log";
            evidence(events.transfers_after_purge, what)
        });
        let repairs = self.needs(&[Fault::BitFlip]).unwrap_or_else(|| {
            evidence(self.history.total(Counter::EntriesFromPeers), "entries repaired with a peer's copy")
        });
        let quorum = self.needs(&[Fault::HungMajority]);
        let quorum = quorum.unwrap_or_else(|| checked("no put succeeded while the disks of a majority hung"));
        let founding = self.needs(&[Fault::Disaster]).unwrap_or_else(|| {
            evidence(events.foundings.len() as u64, "foundings that lost no write and refused an old node")
        });
        let mut findings = vec![
            ("consistency", checked("every key is linearizable, no write is lost, and the revisions agree")),
            ("terms", terms),
            ("durable quorum", quorum),
            ("service by a healthy majority", self.service()),
            ("snapshots", self.snapshots()),
            ("purges and snapshot transfers", transfers),
            ("repairs from peers", repairs),
            ("bad sectors", self.sectors()),
            ("refusals of a store", self.refusals()),
            ("restarts of Raft", self.restarts()),
            ("disaster recovery", founding),
        ];
        findings.extend(skipped_faults(options).map(|faults| ("faults", Finding::Skipped(faults))));
        findings
    }

    pub fn missing_evidence(&self) -> Vec<Problem> {
        let missing = |(check, finding)| match finding {
            Finding::Missing(what) => Some(Problem::new(Kind::MissingEvidence, format!("{check}: {what}"))),
            Finding::Checked(_) | Finding::Skipped(_) => None,
        };
        self.coverage().into_iter().filter_map(missing).collect()
    }

    /// Skips a check unless the run has one of these faults.
    fn needs(&self, faults: &[Fault]) -> Option<Finding> {
        let names: Vec<_> = faults.iter().map(name).collect();
        let is_absent = !faults.iter().any(|fault| self.options.faults.contains(fault));
        is_absent.then(|| Finding::Skipped(format!("the run lacks {}", names.join(", "))))
    }

    fn service(&self) -> Finding {
        let waits = &self.events.majority_waits;
        match waits.iter().max() {
            Some(longest) => Finding::Checked(format!(
                "required {} times during a fault, and provided within {:.1} s",
                waits.len(),
                longest.as_secs_f64()
            )),
            None => Finding::Skipped("no fault of this run waits for it".into()),
        }
    }

    fn snapshots(&self) -> Finding {
        let last = self.history.nodes.iter().filter_map(|node| node.processes.last());
        let indexes = last.map(|it| (it.get(Counter::SnapshotIndex), it.get(Counter::AppliedIndex)));
        let (snapshot, applied) = indexes.min().unwrap_or_default();
        let progress = format!("the oldest at the end covers {snapshot} of {applied} entries");
        if self.options.etcd.is_some() {
            Finding::Skipped(NO_METRICS.into())
        } else if applied > snapshot + MAX_SNAPSHOT_LAG {
            Finding::Missing(progress)
        } else if snapshot == 0 {
            Finding::Skipped("the log stayed too short".into())
        } else {
            Finding::Checked(progress)
        }
    }

    fn sectors(&self) -> Finding {
        if self.events.sectors.is_empty() {
            return Finding::Skipped("no fault of this run has destroyed one".into());
        }
        let counts = self
            .events
            .sectors
            .iter()
            .map(|(place, (all, repaired))| format!("{repaired} of {all} in {place}"));
        Finding::Checked(format!("repaired {}", counts.collect::<Vec<_>>().join(", ")))
    }

    fn refusals(&self) -> Finding {
        let faults = [Fault::BitFlip, Fault::ZeroedSector, Fault::UnreadableSector, Fault::LargeSnapshot];
        let refused = self.events.refused_stores;
        self.needs(&faults).unwrap_or_else(|| {
            if self.options.has_supervisor {
                Finding::Checked(format!("{refused}, and none without damage that justifies it"))
            } else {
                Finding::Skipped(format!(
                    "a build without `found` may refuse any damaged store, and refused {refused}"
                ))
            }
        })
    }

    fn restarts(&self) -> Finding {
        let counted = self.history.processes().filter(|process| process.get(Counter::RaftStarts) > 0).count();
        let restarts: u64 = self.history.processes().map(ProcessCounters::restarts).sum();
        match counted {
            _ if self.options.etcd.is_some() => Finding::Skipped(NO_METRICS.into()),
            0 if self.options.has_supervisor => Finding::Missing("no node has reported raft_starts".into()),
            0 => Finding::Skipped("this build does not report raft_starts".into()),
            _ => Finding::Checked(format!(
                "{restarts}, all explained by a fault, in the {counted} of {} processes that reported raft_starts",
                self.events.starts
            )),
        }
    }
}

fn evidence(count: u64, what: &str) -> Finding {
    if count == 0 {
        Finding::Missing(format!("no {what}"))
    } else {
        Finding::Checked(format!("{what}: {count}"))
    }
}

/// The faults that are not part of the run, grouped by the reason.
fn skipped_faults(options: &Options) -> Option<String> {
    let absent = Fault::value_variants().iter().filter(|fault| !options.faults.contains(fault));
    let mut absent: Vec<_> =
        absent.map(|it| (options.obstacle(*it).unwrap_or("not selected"), *it)).collect();
    absent.sort_unstable();
    let describe = |group: &[(&str, Fault)]| {
        let names: Vec<_> = group.iter().map(|(_, fault)| name(fault)).collect();
        format!("{} ({})", names.join(", "), group[0].0)
    };
    let groups: Vec<_> = absent.chunk_by(|one, other| one.0 == other.0).map(describe).collect();
    (!groups.is_empty()).then(|| groups.join("; "))
}
