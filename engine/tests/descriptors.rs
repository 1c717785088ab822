//! A store needs few file descriptors, regardless of its size.
#![cfg(target_os = "linux")]

use std::ops::ControlFlow;
use std::path::Path;
use std::process::Command;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use seawall::vfs::os::OsVfs;
use seawall::{CreateOptions, Engine, Index, LogId, Options};
use seawall_testkit::fixtures::{
    G, Log, compact_to, dir_with_group, durably, open_intact_dir, verified, without_threads,
};

/// The environment variable that gives a child process its task and directory.
const TASK: &str = "SEAWALL_TEST_TASK";
const HOME: &str = "SEAWALL_TEST_HOME";
const SEGMENTS: usize = 1_500;

fn small() -> CreateOptions {
    CreateOptions { segment_bytes: 16 << 10, unit: 512, seed: Some([3; 16]), ..CreateOptions::new(1, 1) }
}

/// An entry near the maximum size, so that a few fill a segment.
const LOG: Log = Log::text(3500);

/// Segment files in a directory.
fn segments(home: &Path) -> usize {
    let files = std::fs::read_dir(home).unwrap();
    files.filter(|file| file.as_ref().unwrap().file_name().to_string_lossy().ends_with(".seg")).count()
}

/// Counts this process's open descriptors for segment files.
fn open_segments() -> usize {
    let open = std::fs::read_dir("/proc/self/fd").unwrap();
    let targets = open.filter_map(|fd| std::fs::read_link(fd.unwrap().path()).ok());
    targets.filter(|target| target.to_string_lossy().ends_with(".seg")).count()
}

fn read_all(engine: &Engine) -> u64 {
    let group = engine.group(G).unwrap();
    let mut next = group.first;
    let seen = engine.scan(G, group.first..group.last.index.next(), |read| {
        assert_eq!((read.id.index, read.data), (next, &LOG.entry(next.0).data[..]));
        next = next.next();
        ControlFlow::Continue(())
    });
    seen.unwrap();
    // Also read single entries, in reverse order.
    for n in (group.first.0..=group.last.index.0).rev().step_by(7) {
        assert_eq!(engine.read(G, Index(n)..Index(n + 1), 0).unwrap(), [LOG.entry(n)]);
    }
    next.0 - group.first.0
}

fn append(engine: &Engine, more: impl Fn() -> bool) {
    while more() {
        let next = engine.group(G).unwrap().last.index.0 + 1;
        (next..next + 20).for_each(|index| durably(engine, &LOG.batch([index])));
    }
}

/// Creates a store with the given number of segments, without reopening it.
fn build(home: &Path) {
    let engine = dir_with_group(home, &small(), without_threads());
    append(&engine, || segments(home) < SEGMENTS);
    assert_eq!(read_all(&engine), engine.group(G).unwrap().last.index.0);
    assert!(open_segments() < 150, "{} of {} segments are open", open_segments(), segments(home));
    engine.close().unwrap();
}

/// Opens such a store, uses it, and opens it again.
fn live(home: &Path) {
    let engine = open_intact_dir(home, Options::default());
    let last = engine.group(G).unwrap().last;
    assert_eq!(read_all(&engine), last.index.0);
    append(&engine, || engine.group(G).unwrap().last.index.0 < last.index.0 + 60);
    compact_to(&engine, G, LogId { index: Index(last.index.0 / 2), ..last });
    engine.maintain().unwrap();
    assert!(segments(home) < SEGMENTS / 2 + 60);
    append(&engine, || engine.group(G).unwrap().last.index.0 < last.index.0 + 120);
    read_all(&engine);
    drop(engine);
    let store = verified(OsVfs::at(home));
    let one = store.read(G, Index(last.index.0)..last.index.next(), 0).unwrap();
    assert_eq!(one, [LOG.entry(last.index.0)]);
    drop(store);
    let engine = open_intact_dir(home, without_threads());
    read_all(&engine);
    assert!(open_segments() < 150, "{} of {} segments are open", open_segments(), segments(home));
    engine.close().unwrap();
}

/// The child process: runs the parent's task under the given descriptor limit.
#[test]
fn child() {
    let Ok(task) = std::env::var(TASK) else { return };
    let home = std::env::var_os(HOME).unwrap();
    let (task, most) = task.split_once(' ').unwrap();
    let most = most.parse().unwrap();
    let hard = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: Some(most), maximum: hard }).unwrap();
    match task {
        "build" => build(home.as_ref()),
        "live" => live(home.as_ref()),
        other => panic!("{other}"),
    }
}

fn run(task: &str, home: &Path) {
    let child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "child", "--nocapture"])
        .env(TASK, task)
        .env(HOME, home)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&child.stderr);
    assert!(child.status.success(), "{task}: {}{said}", String::from_utf8_lossy(&child.stdout));
}

#[test]
fn a_store_of_many_segments_needs_few_descriptors() {
    // Use an in-memory file system if there is one: the thousands of fsyncs are not under test.
    let shm = Path::new("/dev/shm");
    for most in [1024, 256] {
        let home = if shm.is_dir() { tempfile::tempdir_in(shm) } else { tempfile::tempdir() };
        let home = home.unwrap();
        run(&format!("build {most}"), home.path());
        assert!(segments(home.path()) >= SEGMENTS);
        run(&format!("live {most}"), home.path());
    }
}
