//! Times a cluster run. The counters cover the whole process and device, so nothing else may use the device meanwhile.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::sys::resource::{UsageWho, getrusage};
use seawall_bench::device::Device;
use seawall_bench::json::Commands;
use seawall_bench::results::{DEVICE_BYTES, Figures, figures};
use seawall_bench::sample::{Latencies, Sample};

use crate::timeline::Timeline;

/// The timeout for steps outside the measurement, such as the first election.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// Each node takes a snapshot after this many entries. This is openraft's default.
pub(crate) const SNAPSHOT_INTERVAL: u64 = 5000;
/// Entries that stay in the log although the snapshot covers them. This is openraft's default.
pub(crate) const RETAINED_ENTRIES: u64 = 1000;

/// The number of distinct commands.
const COMMANDS: usize = 4096;

/// The workload of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// The number of concurrent clients. Each has one write in flight at a time.
    pub(crate) clients: usize,
    /// The size of an entry.
    pub(crate) bytes: usize,
    /// The duration of the measurement.
    pub(crate) seconds: f64,
    /// Where to record the timestamps of each write. Only openraft uses it.
    pub(crate) timeline: Option<&'static Timeline>,
}

impl Load {
    /// Distinct JSON commands for the clients to cycle through.
    pub(crate) fn commands(self) -> Arc<[String]> {
        let mut commands = Commands::new(1);
        (0..COMMANDS).map(|_| String::from_utf8_lossy(&commands.command(self.bytes)).into_owned()).collect()
    }

    /// The deadline of a measurement that starts now.
    pub(crate) fn until(self) -> Instant {
        Instant::now() + Duration::from_secs_f64(self.seconds)
    }
}

/// A run that is under way.
pub(crate) struct Measurement {
    dir: PathBuf,
    device: Device,
    switches: f64,
    began: Instant,
}

fn switches() -> Result<f64> {
    Ok(getrusage(UsageWho::RUSAGE_SELF)?.voluntary_context_switches() as f64)
}

impl Measurement {
    pub(crate) fn begin(dir: &Path) -> Result<Self> {
        Ok(Self {
            dir: dir.into(),
            device: Device::under(dir)?,
            switches: switches()?,
            began: Instant::now(),
        })
    }

    pub(crate) fn end(self, load: Load, latencies: Latencies) -> Result<Figures> {
        ensure!(latencies.count() > 0, "nothing was written");
        let sample = Sample::new(latencies, self.began.elapsed());
        let (device, writes, mut all) = (Device::under(&self.dir)?, sample.acks as f64, sample.figures(1));
        all.extend(figures([
            ("switches", (switches()? - self.switches) / writes),
            ("flushes", (device.flushes - self.device.flushes) / writes),
            (DEVICE_BYTES, (device.bytes - self.device.bytes) / writes / load.bytes as f64),
        ]));
        Ok(all)
    }
}
