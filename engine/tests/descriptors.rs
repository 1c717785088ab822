//! File descriptor exhaustion: a store needs few regardless of its size, and running out fails only the current call.

use std::ops::ControlFlow;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use seawall::vfs::mem::CallKind;
use seawall::vfs::os::OsVfs;
use seawall::{CreateOptions, Engine, Error, Index, LogId, Options};
use seawall_testkit::faults::{EMFILE, Inject};
use seawall_testkit::fixtures::{
    G, Log, compact_to, dir_with_group, durably, open_intact, open_intact_dir, verified, with_group,
    without_threads,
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

/// Whichever call fails with EMFILE, the batch has no effect and the handle stays usable.
#[test]
fn emfile_rejects_the_batch_without_poisoning_the_handle() {
    let (vfs, engine) = with_group(&small(), without_threads());
    let (mut refused, mut last) = (0, 0);
    for turn in 0..200 {
        // Of every four turns, two fail all opens, one fails every second open, and one fails none.
        let opens = AtomicUsize::new(0);
        vfs.fail(EMFILE, move |call| {
            let needs = matches!(call.kind, CallKind::Create | CallKind::Open | CallKind::List);
            let none = turn % 4 < 2 || (turn % 4 == 2 && opens.fetch_add(1, Ordering::Relaxed) % 2 == 1);
            needs && none
        });
        for _ in 0..3 {
            match engine.append(G, &[LOG.entry(last + 1)]) {
                Ok(()) => last += 1,
                Err(Error::OutOfDescriptors { .. }) => refused += 1,
                Err(e) => panic!("turn {turn}: {e}"),
            }
        }
        if turn % 20 == 3 && last > 20 {
            compact_to(&engine, G, LogId::new(last - 4, 1));
        }
    }
    assert!(refused > 50 && last > 200, "{refused} rejected, {last} accepted");
    vfs.set_faults(None);
    engine.append(G, &[LOG.entry(last + 1)]).unwrap();
    drop(engine);
    let engine = open_intact(&vfs, without_threads());
    assert_eq!(engine.group(G).unwrap().last.index.0, last + 1);
}

/// Segments are recycled and overwritten after a scan has located its entries, but before it has read them.
#[test]
fn a_scan_never_returns_data_from_a_recycled_segment() {
    let (_, engine) = with_group(&small(), without_threads());
    LOG.append(&engine, 1..=60);
    let mut next = 1;
    let read = engine.scan(G, Index(1)..Index(61), |read| {
        assert_eq!((read.id.index.0, read.data), (next, &LOG.entry(next).data[..]));
        if next == 20 {
            compact_to(&engine, G, LogId::new(40, 1));
            LOG.append(&engine, 61..=120);
        }
        next += 1;
        ControlFlow::Continue(())
    });
    // The scan returns the entries that it had read ahead, then reports the rest as compacted rather than corrupt.
    assert!(matches!(read, Err(Error::Compacted { first: Index(41), .. })), "{read:?}");
    assert!((21..=40).contains(&next), "{next}");
    for index in 41..=120 {
        assert_eq!(engine.read(G, Index(index)..Index(index + 1), 0).unwrap(), [LOG.entry(index)]);
    }
}
