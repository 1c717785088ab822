//! Forwards the engine's metrics to an application that uses `metrics` 0.25.
//!
//! Each version of the `metrics` crate has its own global recorder. The engine reports to that of 0.24, so an
//! exporter built on 0.25 sees nothing unless a recorder of 0.24 passes the metrics on.

use std::sync::Arc;

use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Level, Metadata, SharedString,
    Unit,
};
use metrics_0_25 as next;

use crate::Recorder;

impl Recorder {
    /// Like [`Recorder::install`], but also forwards every metric to the recorder of `metrics` 0.25. Install both before
    /// opening a store. Requires the feature `metrics-0_25`.
    pub fn install_with_metrics_0_25() -> bool {
        metrics::set_global_recorder(Forward).is_ok()
    }
}

struct Forward;

/// A metric's handle in the monitor's recorder, and its handle in the application's.
struct Both<A, B>(A, B);

fn register<T>(
    key: &Key,
    metadata: &Metadata<'_>,
    method: impl FnOnce(&dyn next::Recorder, &next::Key, &next::Metadata<'_>) -> T,
) -> T {
    let labels = key.labels().map(|label| next::Label::new(label.key().to_owned(), label.value().to_owned()));
    let key = next::Key::from_parts(key.name().to_owned(), labels.collect::<Vec<_>>());
    let level = match *metadata.level() {
        Level::TRACE => next::Level::TRACE,
        Level::DEBUG => next::Level::DEBUG,
        Level::WARN => next::Level::WARN,
        Level::ERROR => next::Level::ERROR,
        _ => next::Level::INFO,
    };
    let metadata = next::Metadata::new(metadata.target(), level, metadata.module_path());
    next::with_recorder(|recorder| method(recorder, &key, &metadata))
}

// The engine describes no metric, so there are no descriptions to forward.
impl metrics::Recorder for Forward {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        let theirs =
            register(key, metadata, |recorder, key, metadata| recorder.register_counter(key, metadata));
        Counter::from_arc(Arc::new(Both(Recorder.register_counter(key, metadata), theirs)))
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        let theirs =
            register(key, metadata, |recorder, key, metadata| recorder.register_gauge(key, metadata));
        Gauge::from_arc(Arc::new(Both(Recorder.register_gauge(key, metadata), theirs)))
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        let theirs =
            register(key, metadata, |recorder, key, metadata| recorder.register_histogram(key, metadata));
        Histogram::from_arc(Arc::new(Both(Recorder.register_histogram(key, metadata), theirs)))
    }
}

macro_rules! to_both {
    ($($method:ident($type:ty)),*) => {$(
        fn $method(&self, value: $type) {
            self.0.$method(value);
            self.1.$method(value);
        }
    )*};
}

impl CounterFn for Both<Counter, next::Counter> {
    to_both!(increment(u64), absolute(u64));
}

impl GaugeFn for Both<Gauge, next::Gauge> {
    to_both!(increment(f64), decrement(f64), set(f64));
}

impl HistogramFn for Both<Histogram, next::Histogram> {
    to_both!(record(f64));
}
