//! A store needs few file descriptors, regardless of its size, and never takes that of a standard stream.
#![cfg(target_os = "linux")]

use std::ops::ControlFlow;
use std::os::fd::{FromRawFd, OwnedFd};
use std::path::Path;
use std::process::Command;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use seawall::backup::{Backup, Purpose};
use seawall::vfs::os::OsVfs;
use seawall::{CreateOptions, Engine, Error, Index, LogId, Options, Salvage, Store};
use seawall_testkit::fixtures::{
    G, Log, compact_to, dir_with_group, durably, open_intact_dir, staged, verified, without_threads,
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

/// Whatever works under one descriptor limit works under each higher one, and nothing is called damage.
fn try_limits(home: &Path, most: u64) {
    let dir = home.join("store");
    let engine = dir_with_group(&dir, &small(), without_threads());
    for index in 1..=30 {
        engine.append(G, &[Log::text(100).entry(index)]).and_then(|()| engine.seal_now()).unwrap();
    }
    staged(&engine, G, LogId::new(1, 1), b"", b"state").publish().unwrap();
    engine.close().unwrap();
    let new = home.join("new");
    let tasks: [(&str, &dyn Fn() -> seawall::Result<()>); 4] = [
        ("verify", &|| Store::open_read_only(&dir)?.0.verify().map(|found| assert_eq!(found.damage, []))),
        ("salvage", &|| Salvage::of(&dir)?.new_cluster(2).write_to(&new, &|_, _| ()).map(drop)),
        ("checkpoint", &|| Backup::of(&dir)?.write_to(&new, Purpose::Checkpoint, &|_, _| ()).map(drop)),
        ("scrub", &|| {
            Engine::open(&dir, without_threads())?.0.scrub(u64::MAX).map(|it| assert_eq!(it.lost, []))
        }),
    ];
    let limits = getrlimit(Resource::Nofile);
    for (name, task) in tasks {
        let mut has_worked = false;
        for limit in 3..most {
            setrlimit(Resource::Nofile, Rlimit { current: Some(limit), ..limits }).unwrap();
            let result = task();
            setrlimit(Resource::Nofile, limits).unwrap();
            match result {
                Ok(()) => has_worked = true,
                Err(e @ (Error::OutOfDescriptors { .. } | Error::Io { .. })) => {
                    assert!(!has_worked, "{name} fails under a limit of {limit}: {e}");
                }
                Err(e) => panic!("{name} under a limit of {limit}: {e}"),
            }
            if new.exists() {
                std::fs::remove_dir_all(&new).unwrap();
            }
        }
        assert!(has_worked, "{name}");
    }
}

/// Closes the standard streams before a store is created, and again while it is open.
fn without_standard_streams(home: &Path) {
    // SAFETY: nothing in this process owns these descriptors, and it exits without using them.
    #[expect(unsafe_code, reason = "there is no safe way to close a standard stream")]
    let close_streams = || (0..3).for_each(|fd| drop(unsafe { OwnedFd::from_raw_fd(fd) }));
    let is_of_store =
        |fd| std::fs::read_link(format!("/proc/self/fd/{fd}")).is_ok_and(|it| it.starts_with(home));
    close_streams();
    let engine = dir_with_group(home, &small(), without_threads());
    if (0..3).any(is_of_store) {
        std::process::exit(1);
    }
    close_streams();
    append(&engine, || segments(home) < 5);
    std::process::exit((0..3).any(is_of_store).into());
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
        "limits" => try_limits(home.as_ref(), most),
        "streams" => without_standard_streams(home.as_ref()),
        other => panic!("{other}"),
    }
}

/// Uses an in-memory file system if there is one: the thousands of fsyncs are not under test.
fn fast_directory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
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
    for most in [1024, 256] {
        let home = fast_directory();
        run(&format!("build {most}"), home.path());
        assert!(segments(home.path()) >= SEGMENTS);
        run(&format!("live {most}"), home.path());
    }
}

#[test]
fn a_higher_descriptor_limit_never_makes_a_task_fail() {
    run("limits 48", fast_directory().path());
}

#[test]
fn no_file_gets_the_descriptor_of_a_closed_standard_stream() {
    run("streams 1024", tempfile::tempdir().unwrap().path());
}
