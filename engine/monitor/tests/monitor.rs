//! Tests a monitor on a real store, and the metric names that the README, alerts and dashboard rely on.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;

use seawall::{
    CreateOptions, Digest, Driver, Engine, Entry, GroupId, Index, LogId, Options, Outcome, Vote, WriteBatch,
};
use seawall_monitor::{Kind, METRICS, Monitor, Recorder, SOCKET, ask};

fn create(dir: &Path) -> Arc<Engine> {
    Engine::create(dir, &CreateOptions { segment_bytes: 1 << 18, ..CreateOptions::new(7, 3) }).unwrap();
    open(dir)
}

fn open(dir: &Path) -> Arc<Engine> {
    let (engine, report) =
        Engine::open(dir, Options { driver: Driver::Caller, ..Options::default() }).unwrap();
    assert!(!report.is_alarm(), "{report}");
    Arc::new(engine)
}

/// The counts are exact because only this test installs a recorder, and the recorder is thread-local.
#[test]
fn every_metric_is_exported_with_its_value() {
    let _recorder = metrics::set_default_local_recorder(&Recorder);
    let dir = tempfile::tempdir().unwrap();
    let engine = create(dir.path());
    let _monitor = Monitor::start(engine.clone(), &dir).unwrap();
    let mut batch = WriteBatch::new();
    batch.create_group(GroupId(1)).vote(GroupId(1), Vote::new(1, 0, *b"a"));
    assert_eq!(engine.write(batch).unwrap().wait(), Outcome::Durable);
    engine.save_vote(GroupId(1), Vote::new(2, 0, *b"b")).unwrap();
    engine.append(GroupId(1), &[Entry::command(1, 2, vec![0; 20_000])]).unwrap();
    engine.snapshot_receiver(GroupId(1)).offer(b"no manifest").unwrap_err();
    engine.snapshot_receiver(GroupId(1)).put(b"no chunk").unwrap_err();
    engine.maintain().unwrap();
    engine.abandon();

    let mut text = Vec::new();
    ask(&dir).unwrap().write_prometheus(&mut text).unwrap();
    let text = String::from_utf8(text).unwrap().replace(r#"cluster="7",node="3""#, "..");
    let untold =
        METRICS.iter().map(|metric| metric.name).filter(|name| !text.contains(&format!("# TYPE {name} ")));
    assert_eq!(untold.collect::<Vec<_>>(), ["seawall_mirror_sides_in"], "only an unset gauge is omitted");
    for line in [
        "seawall_vote_writes{..} 2",
        "seawall_sync_seconds_count{..} 3",
        r#"seawall_frame_bytes_bucket{..,le="16384"} 2"#,
        r#"seawall_frame_bytes_bucket{..,le="65536"} 3"#,
        r#"seawall_frame_bytes_bucket{..,le="+Inf"} 3"#,
        r#"snapshot_install_failures{..,reason="malformed"} 1"#,
        r#"snapshot_install_failures{..,reason="stale"} 0"#,
        r#"seawall_transfer_refused_chunks{..,reason="not_offered"} 1"#,
        "seawall_is_poisoned{..} 1",
        "commit_index_monotonic{..} 1",
    ] {
        assert!(text.lines().any(|printed| printed == line), "{line} is not in\n{text}");
    }
}

#[test]
fn groups_are_sorted_by_pinned_segments() {
    let dir = tempfile::tempdir().unwrap();
    let engine = create(dir.path());
    let _monitor = Monitor::start(engine.clone(), &dir).unwrap();
    (1..=70).for_each(|group| engine.create_group(GroupId(group)).unwrap());
    let (busy, idle) = (GroupId(70), GroupId(69));
    engine.append(idle, &[Entry::command(1, 1, *b"old")]).unwrap();
    // Give each entry its own term, to check that a segment counts once however many terms it holds.
    (1..=40).for_each(|n| engine.append(busy, &[Entry::command(n, n, vec![0; 20_000])]).unwrap());
    let listed =
        || ask(&dir).unwrap().groups.iter().map(|g| (g.group, g.pinned_segments)).collect::<Vec<_>>();
    let sealed = engine.status().segments - 1;
    assert!(sealed > 2);
    assert_eq!(listed()[..3], [(70, sealed), (69, 1), (1, 0)]);
    assert_eq!(listed().len(), 64);
    engine.record_external_snapshot(busy, LogId::new(40, 40), Digest::of(b"state")).unwrap();
    engine.compact_prefix(busy, Index(40)).unwrap();
    assert_eq!(listed()[..2], [(69, 1), (1, 0)]);
}

#[test]
fn only_a_stale_socket_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join(SOCKET);
    drop(create(dir.path()));
    drop(UnixListener::bind(&socket).unwrap());
    assert_eq!(ask(&dir).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    let engine = open(dir.path());
    let monitor = Monitor::start(engine.clone(), &dir).unwrap();
    assert_eq!(Monitor::start(engine.clone(), &dir).unwrap_err().kind(), ErrorKind::AddrInUse);
    let _never_reads = UnixStream::connect(&socket).unwrap();
    assert_eq!(ask(&dir).unwrap().node, 3);
    drop(monitor);
    assert_eq!(ask(&dir).unwrap_err().kind(), ErrorKind::NotFound);
    fs::write(&socket, "somebody's").unwrap();
    assert_eq!(Monitor::start(engine.clone(), &dir).unwrap_err().kind(), ErrorKind::AddrInUse);
    assert_eq!(fs::read(&socket).unwrap(), b"somebody's");
    Arc::into_inner(engine).expect("no monitor holds it").close().unwrap();
}

#[test]
fn a_store_path_may_exceed_the_socket_path_limit() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().join("d".repeat(200));
    let _monitor = Monitor::start(create(&dir), &dir).unwrap();
    assert_eq!(ask(&dir).unwrap().cluster, 7);
}

/// Concatenates every file below a directory.
fn sources(path: &Path) -> String {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| sources(&entry.unwrap().path())).collect(),
        Err(_) => fs::read_to_string(path).unwrap(),
    }
}

#[test]
fn the_table_lists_every_engine_metric() {
    let source = sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../src"));
    let calls = source.split("metrics::").skip(1).filter_map(|call| call.split_once("!(\""));
    let counted: BTreeSet<_> = calls.map(|(kind, rest)| (kind, rest.split('"').next().unwrap())).collect();
    let table = METRICS.iter().filter(|metric| metric.of_process).map(|metric| match metric.kind {
        Kind::Counter | Kind::ByReason(_) => ("counter", metric.name),
        Kind::Gauge | Kind::ByGroup => ("gauge", metric.name),
        Kind::Histogram(_) => ("histogram", metric.name),
    });
    let table: BTreeSet<_> = table.collect();
    assert!(counted == table, "src/names.rs and the engine differ in {:?}", &counted ^ &table);
}

#[test]
fn the_readme_has_the_table() {
    let row = |m: &seawall_monitor::Metric| {
        format!("| `{}` | {} | {} |\n", m.name, if m.of_process { "process" } else { "store" }, m.help)
    };
    let table: String = METRICS.iter().map(row).collect();
    assert!(include_str!("../README.md").ends_with(&format!("--- |\n{table}")), "it should be:\n{table}");
}

#[test]
fn alerts_and_dashboard_use_only_existing_series() {
    let mut known: Vec<String> =
        ["histogram_quantile", "max_over_time", "__rate_interval"].map(String::from).into();
    for metric in METRICS {
        let ends =
            if let Kind::Histogram(_) = metric.kind { &["_bucket", "_sum", "_count"][..] } else { &[""] };
        known.extend(ends.iter().map(|end| format!("{}{end}", metric.name)));
    }
    let dashboard: serde_json::Value = serde_json::from_str(include_str!("../dashboard.json")).unwrap();
    let targets =
        dashboard["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let alerts = include_str!("../alerts.yml").lines().filter_map(|line| line.trim().strip_prefix("expr:"));
    let queries: Vec<&str> = targets.map(|target| target["expr"].as_str().unwrap()).chain(alerts).collect();
    assert!(queries.len() > 20, "too few queries were parsed from the dashboard and alerts");
    for query in queries {
        for name in query.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| word.contains('_'))
        {
            assert!(known.iter().any(|known| known == name), "{name} in {query}");
        }
    }
}
