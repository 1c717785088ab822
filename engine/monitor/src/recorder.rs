//! A recorder for the `metrics` facade that keeps the engine's metrics for readings.
//!
//! It uses a fixed amount of memory, and updates are lock-free. Metrics that are not in the table are ignored.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use metrics::{Counter, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, SharedString, Unit};

use crate::names::{Kind, METRICS};
use crate::reading::{Distribution, Reading};

/// Collects seawall's metrics for every [`Monitor`](crate::Monitor) of the process.
#[derive(Clone, Copy, Debug)]
pub struct Recorder;

impl Recorder {
    /// Installs this as the global recorder. Returns `false`, and changes nothing, if one is already installed.
    pub fn install() -> bool {
        metrics::set_global_recorder(Self).is_ok()
    }
}

/// Unset until the recorder is used, so that readings do not report misleading zeros.
static CELLS: OnceLock<BTreeMap<&str, Cell>> = OnceLock::new();

enum Cell {
    Counter(Arc<AtomicU64>),
    /// The bits of an `f64`, which is NaN until the gauge is set.
    Gauge(Arc<AtomicU64>),
    Histogram(Arc<Buckets>),
    ByReason(BTreeMap<&'static str, Arc<AtomicU64>>),
}

impl Cell {
    fn new(kind: Kind) -> Self {
        match kind {
            Kind::Counter => Self::Counter(Arc::default()),
            Kind::ByReason(all) => {
                Self::ByReason(all.iter().map(|reason| (*reason, Arc::default())).collect())
            }
            Kind::Gauge | Kind::ByGroup => Self::Gauge(Arc::new(f64::NAN.to_bits().into())),
            Kind::Histogram(bounds) => {
                let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
                Self::Histogram(Arc::new(Buckets { bounds, counts, sum: AtomicU64::new(0) }))
            }
        }
    }

    fn of(key: &Key) -> Option<&'static Self> {
        let ours = METRICS.iter().filter(|metric| metric.of_process);
        CELLS
            .get_or_init(|| ours.map(|metric| (metric.name, Self::new(metric.kind))).collect())
            .get(key.name())
    }
}

struct Buckets {
    bounds: &'static [f64],
    counts: Vec<AtomicU64>,
    /// The bits of an `f64`.
    sum: AtomicU64,
}

impl HistogramFn for Buckets {
    fn record(&self, value: f64) {
        self.counts[self.bounds.partition_point(|bound| *bound < value)].fetch_add(1, Relaxed);
        GaugeFn::increment(&self.sum, value);
    }
}

impl metrics::Recorder for Recorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let cell = match Cell::of(key) {
            Some(Cell::Counter(cell)) => Some(cell),
            Some(Cell::ByReason(cells)) => key.labels().find_map(|label| cells.get(label.value())),
            _ => None,
        };
        cell.cloned().map_or_else(Counter::noop, Counter::from_arc)
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        let Some(Cell::Gauge(cell)) = Cell::of(key) else { return Gauge::noop() };
        Gauge::from_arc(cell.clone())
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        let Some(Cell::Histogram(cell)) = Cell::of(key) else { return Histogram::noop() };
        Histogram::from_arc(cell.clone())
    }
}

/// Adds the recorded metrics to a reading.
pub(crate) fn add_to(reading: &mut Reading) {
    let float = |bits: &AtomicU64| f64::from_bits(bits.load(Relaxed));
    for (name, cell) in CELLS.get().into_iter().flatten() {
        let name = (*name).to_owned();
        match cell {
            Cell::Counter(count) => _ = reading.values.insert(name, count.load(Relaxed) as f64),
            Cell::ByReason(cells) => {
                for (reason, count) in cells {
                    reading.values.insert(format!("{name}.{reason}"), count.load(Relaxed) as f64);
                }
            }
            Cell::Gauge(bits) if float(bits).is_nan() => {}
            Cell::Gauge(bits) => _ = reading.values.insert(name, float(bits)),
            Cell::Histogram(buckets) => {
                let counts = buckets.counts.iter().map(|count| count.load(Relaxed)).collect();
                let (bounds, sum) = (buckets.bounds.to_vec(), float(&buckets.sum));
                reading.distributions.insert(name, Distribution { bounds, counts, sum });
            }
        }
    }
}
