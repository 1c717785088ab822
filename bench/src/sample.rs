//! The result of one measurement: acknowledgements, elapsed time and a latency histogram.

use std::time::{Duration, Instant};

use hdrhistogram::{Histogram, RecordError};
use serde::{Deserialize, Serialize};

use crate::results::{Figures, P50, P99, THROUGHPUT, figures};

/// Latencies in nanoseconds, up to a minute, to two digits.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(into = "Counts", try_from = "Counts")]
pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Self {
        Self(Histogram::new_with_bounds(1, 60_000_000_000, 2).expect("constant bounds"))
    }
}

impl Latencies {
    /// Records one latency.
    pub fn record(&mut self, latency: Duration) {
        self.0.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX).max(1));
    }

    /// Merges another histogram into this one.
    pub fn add(&mut self, other: &Self) {
        self.0.add(&other.0).expect("the same bounds");
    }

    /// The latency at a quantile, in microseconds.
    #[must_use]
    pub fn quantile_us(&self, share: f64) -> f64 {
        Duration::from_nanos(self.0.value_at_quantile(share)).as_secs_f64() * 1e6
    }

    /// The largest, in microseconds.
    #[must_use]
    pub fn max_us(&self) -> f64 {
        Duration::from_nanos(self.0.max()).as_secs_f64() * 1e6
    }

    /// The number of recorded latencies.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.len()
    }
}

/// Values and how often each was seen.
type Counts = Vec<(u64, u64)>;

impl From<Latencies> for Counts {
    fn from(all: Latencies) -> Self {
        all.0.iter_recorded().map(|v| (v.value_iterated_to(), v.count_at_value())).collect()
    }
}

impl TryFrom<Counts> for Latencies {
    type Error = RecordError;

    fn try_from(counts: Counts) -> Result<Self, RecordError> {
        let mut all = Self::default();
        counts.into_iter().try_for_each(|(value, count)| all.0.record_n(value, count))?;
        Ok(all)
    }
}

/// One measurement.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Sample {
    /// Acknowledgements: batches that were waited for, or callbacks.
    pub acks: u64,
    /// From the first start to the last end.
    pub seconds: f64,
    /// The latency of each acknowledgement.
    pub latencies: Latencies,
}

impl Sample {
    /// Creates a sample from the latencies of all writers.
    #[must_use]
    pub fn new(latencies: Latencies, elapsed: Duration) -> Self {
        Self { acks: latencies.count(), seconds: elapsed.as_secs_f64(), latencies }
    }

    /// The duration, the throughput and the latencies, if each acknowledgement covers `entries` entries.
    #[must_use]
    pub fn figures(&self, entries: u64) -> Figures {
        let [p50, p99] = [0.5, 0.99].map(|share| self.latencies.quantile_us(share));
        let rate = (self.acks * entries) as f64 / self.seconds;
        figures([("seconds", self.seconds), (THROUGHPUT, rate), (P50, p50), (P99, p99)])
    }
}

/// Times `run` and returns `count` per second.
pub fn per_second(count: u64, run: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let begun = Instant::now();
    run()?;
    Ok(count as f64 / begun.elapsed().max(Duration::from_nanos(1)).as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_round_trips_through_json() {
        let mut latencies = Latencies::default();
        (1..=100).for_each(|n| latencies.record(Duration::from_micros(n)));
        let sample = Sample::new(latencies, Duration::from_millis(10));
        let text = serde_json::to_string(&sample).expect("a sample can be written");
        let back: Sample = serde_json::from_str(&text).expect("a sample can be parsed");
        assert_eq!(back.acks, 100);
        assert!((back.seconds - 0.01).abs() < 1e-6);
        let again = back.latencies;
        assert!((again.quantile_us(0.5) - 50.0).abs() < 0.5, "{}", again.quantile_us(0.5));
        assert!((again.max_us() - 100.0).abs() < 1.0, "{}", again.max_us());
    }
}
