//! An application with a `metrics` 0.25 recorder. This is a separate test binary because recorders are global.

use std::sync::{Arc, Mutex};

use metrics_0_25::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, SharedString, Unit,
};
use seawall::{CreateOptions, Engine, GroupId, Options, Vote};
use seawall_monitor::{Monitor, Recorder, ask};

/// Each update that reached the application, as `name{labels} operation value`.
static UPDATES: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct Application;

struct Handle(String);

impl Handle {
    fn of(key: &Key) -> Arc<Self> {
        let labels: Vec<_> = key.labels().map(|label| label.key()).collect();
        Arc::new(Self(format!("{}{{{}}}", key.name(), labels.join(","))))
    }
}

macro_rules! log_updates {
    ($trait:ident: $($method:ident($type:ty)),*) => {
        impl $trait for Handle {$(
            fn $method(&self, value: $type) {
                UPDATES.lock().unwrap().push(format!("{} {} {value}", self.0, stringify!($method)));
            }
        )*}
    };
}

log_updates!(CounterFn: increment(u64), absolute(u64));
log_updates!(GaugeFn: increment(f64), decrement(f64), set(f64));
log_updates!(HistogramFn: record(f64));

impl metrics_0_25::Recorder for Application {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(Handle::of(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(Handle::of(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(Handle::of(key))
    }
}

fn work() -> (tempfile::TempDir, Arc<Engine>) {
    let dir = tempfile::tempdir().unwrap();
    Engine::create(&dir, &CreateOptions { segment_bytes: 1 << 18, ..CreateOptions::new(7, 3) }).unwrap();
    let (engine, _) = Engine::open(&dir, Options::default()).unwrap();
    engine.create_group(GroupId(1)).unwrap();
    engine.save_vote(GroupId(1), Vote::new(2, 0, *b"b")).unwrap();
    engine.snapshot_receiver(GroupId(1)).put(b"no chunk").unwrap_err();
    (dir, Arc::new(engine))
}

#[test]
fn metrics_reach_both_the_application_and_the_monitor() {
    assert!(metrics_0_25::set_global_recorder(Application).is_ok());
    drop(work());
    assert_eq!(*UPDATES.lock().unwrap(), [""; 0], "without forwarding, as the README warns");

    assert!(Recorder::install_with_metrics_0_25());
    let (dir, engine) = work();
    let updates = UPDATES.lock().unwrap().join("\n");
    for expected in [
        "seawall_vote_writes{} increment 1",
        "seawall_invariant_violations{} absolute 0",
        "seawall_transfer_refused_chunks{reason} increment 1",
        "commit_index_monotonic{} set 1",
        "seawall_sync_seconds{} record ",
    ] {
        assert!(updates.contains(expected), "{expected} is missing in\n{updates}");
    }
    let _monitor = Monitor::start(engine, &dir).unwrap();
    assert_eq!(ask(&dir).unwrap().values.get("seawall_vote_writes"), Some(&1.0));
}
