//! Measures the first writes to a new store, in a child process.
//!
//! Payloads are generated before the store is created, and the first write follows its creation at once. An engine
//! therefore gets no time for background work that an application would not give it.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::device::{Device, charged_bytes};
use crate::drive::{Limit, Run};
use crate::sample::Sample;
use crate::serve::{Open, answer};
use crate::workload::Workload;

/// Creates a store when the parent sends a [`Limit`], and writes to it without compaction.
#[derive(clap::Args)]
pub struct FirstWrites {
    #[arg(long)]
    engine: String,
    #[arg(long)]
    workload: String,
    #[arg(long)]
    dir: PathBuf,
}

/// The result. The byte counts include the creation of the store.
#[derive(Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// The time to create and open the store and its groups, which is not part of the sample.
    pub creation: Duration,
    /// The acknowledgements and their latencies.
    pub sample: Sample,
    /// Bytes that the block device received, if it has counters.
    pub device_bytes: Option<f64>,
    /// Bytes that the kernel charged to the process, if it accounts for I/O.
    pub charged_bytes: Option<f64>,
}

impl FirstWrites {
    pub(crate) fn run(&self, open: Open) -> anyhow::Result<()> {
        let workload = Workload::parse(&self.workload)?;
        let payloads = workload.payloads();
        answer(&(), |limit: Limit| {
            let (device, charged) = (Device::synced(&self.dir)?.bytes, charged_bytes());
            let begun = Instant::now();
            let subject = open(&self.engine, &self.dir, workload.all_groups())?;
            let creation = begun.elapsed();
            let run = Run::new(subject, *workload, payloads.clone(), 0);
            let sample = run.go(limit)?;
            // The store is still open, so closing it does not count.
            let written = [Device::synced(&self.dir)?.bytes - device, charged_bytes() - charged];
            let [device_bytes, charged_bytes] = written.map(|bytes| (bytes > 0.0).then_some(bytes));
            Ok(Outcome { creation, sample, device_bytes, charged_bytes })
        })
    }
}
