//! The metrics that the engine reports to the `metrics` facade on the calling thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};

/// A recorder that keeps only the metric with this name.
struct One(&'static str, Arc<AtomicU64>);

impl One {
    fn cell(&self, key: &Key) -> Arc<AtomicU64> {
        if key.name() == self.0 { self.1.clone() } else { Arc::default() }
    }
}

impl Recorder for One {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.cell(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.cell(key))
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

/// Returns how much a counter increases while `during` runs or, for a gauge, the bits of its last value.
pub(crate) fn told(name: &'static str, during: impl FnOnce()) -> u64 {
    let one = One(name, Arc::default());
    metrics::with_local_recorder(&one, during);
    one.1.load(Relaxed)
}
