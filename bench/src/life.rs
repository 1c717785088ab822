//! A node's life, in a child process: create a store, append to it, and compact it after each snapshot.
//!
//! Payloads are generated before the store is created, and the first write follows its creation at once. An engine
//! therefore gets no time for background work that an application would not give it.

use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::statvfs::statvfs;
use nix::sys::time::TimeValLike;

use crate::device::{charged_bytes, disk_kib};
use crate::drive::{Compaction, Limit, Run};
use crate::results::{CHARGED_BYTES, CPU, PEAK_MIB, figures};
use crate::serve::{Open, answer};
use crate::workload::Workload;

/// The figure for the bytes of all acknowledged entries.
pub const PAYLOAD_BYTES: &str = "payload_bytes";
/// The interval between two samples of disk use.
const POLL: Duration = Duration::from_millis(50);
/// A run ends early once its store takes this share of the space that was available.
const FULL: f64 = 0.7;

/// Creates a store when the parent sends a [`Limit`], and keeps it open until the parent has read the device's counters.
#[derive(clap::Args)]
pub struct Life {
    #[arg(long)]
    engine: String,
    #[arg(long)]
    workload: String,
    /// Compact each group to this many entries; 0 never compacts.
    #[arg(long)]
    retain: u64,
    #[arg(long)]
    dir: PathBuf,
}

fn cpu_micros(of: UsageWho) -> nix::Result<f64> {
    getrusage(of).map(|usage| (usage.user_time() + usage.system_time()).num_microseconds() as f64)
}

impl Life {
    pub(crate) fn run(&self, open: Open) -> anyhow::Result<()> {
        let workload = Workload::parse(&self.workload)?;
        let payloads = workload.payloads();
        let compaction = if self.retain == 0 { Compaction::Never } else { Compaction::Retain(self.retain) };
        let mut still_open = None;
        answer(&(), |limit: Limit| {
            let volume = statvfs(&self.dir)?;
            let most_kib = (volume.blocks_available() * volume.fragment_size() / 1024) as f64 * FULL;
            let (charged, begun) = (charged_bytes(), Instant::now());
            let subject = open(&self.engine, &self.dir, workload.all_groups())?;
            let creation = begun.elapsed();
            let run = &*still_open.insert(Run::new(subject, *workload, payloads.clone(), compaction));
            let cpu_before = cpu_micros(UsageWho::RUSAGE_SELF)?;
            let (sample, (peak_kib, watcher_cpu)) = std::thread::scope(|scope| {
                let (running, ended) = channel();
                let watch = move || (self.watch(run, most_kib, &ended), cpu_micros(UsageWho::RUSAGE_THREAD));
                let watcher = scope.spawn(watch);
                let sample = run.go(limit);
                drop(running);
                (sample, watcher.join().expect("the watcher does not panic"))
            });
            let cpu = cpu_micros(UsageWho::RUSAGE_SELF)? - cpu_before - watcher_cpu?;
            let sample = sample?;
            let payload = (sample.acks * workload.batch_bytes()) as f64;
            let mut all = sample.figures(workload.batch_entries());
            all.extend(figures([
                (PAYLOAD_BYTES, payload),
                (CHARGED_BYTES, (charged_bytes() - charged) / payload),
                (CPU, cpu / sample.acks as f64),
                (PEAK_MIB, peak_kib? / 1024.0),
                ("creation_ms", creation.as_secs_f64() * 1e3),
            ]));
            Ok(all)
        })
    }

    /// Returns the store's peak disk use in KiB, and stops the run before it fills the volume.
    fn watch(&self, run: &Run, most_kib: f64, ended: &Receiver<()>) -> std::io::Result<f64> {
        let mut peak = 0.0;
        loop {
            let has_ended = ended.recv_timeout(POLL) != Err(RecvTimeoutError::Timeout);
            peak = (disk_kib(&self.dir)? as f64).max(peak);
            if peak > most_kib {
                eprintln!("{} stops early, because it would fill the volume", self.engine);
                run.stop();
            }
            if has_ended || peak > most_kib {
                return Ok(peak);
            }
        }
    }
}
