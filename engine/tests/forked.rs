//! After a fork, the child has the handles but none of the threads, and must not affect the store.
#![cfg(target_os = "linux")]
#![expect(unsafe_code, reason = "fork(2) has no safe wrapper")]

use std::io::{Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use seawall::{Driver, Engine, Entry, Error, Index, LogId, Options};
use seawall_testkit::fixtures::{G, Log, aligned_segments_of, dir_with_group, staged};

const LOG: Log = Log::text(2000);

fn opened(dir: &Path, driver: Driver) -> Engine {
    Engine::open(dir, Options { driver, ..Options::default() }).unwrap().0
}

fn created(dir: &Path, driver: Driver) -> Engine {
    let engine =
        dir_with_group(dir, &aligned_segments_of(64 << 10), Options { driver, ..Options::default() });
    engine.append(G, &[LOG.entry(1)]).unwrap();
    engine
}

/// Data that spans many chunks and differs for each seed.
fn noise(seed: u32) -> Vec<u8> {
    (0..10_000_000_u32).map(|n| (n ^ seed).wrapping_mul(2_654_435_761).to_le_bytes()[3]).collect()
}

/// Runs this in a forked child.
fn start(child: impl FnOnce()) -> libc::pid_t {
    // SAFETY: the child runs only the closure and exits without unwinding into the parent's frames. No lock that it
    // takes is held at the fork: the engine's threads are idle, and malloc has fork handlers.
    match unsafe { libc::fork() } {
        0 => {
            // SAFETY: both calls take only integers. A child that waits for a missing thread is killed, failing the test.
            unsafe {
                libc::alarm(60);
                libc::_exit(i32::from(catch_unwind(AssertUnwindSafe(child)).is_err()));
            }
        }
        pid => pid,
    }
}

/// Waits for a child and returns its wait status, which is 0 on success.
fn end_of(pid: libc::pid_t) -> i32 {
    let mut status = -1;
    // SAFETY: the status is a local that outlives the call.
    assert_eq!(unsafe { libc::waitpid(pid, &raw mut status, 0) }, pid);
    status
}

#[test]
fn a_child_may_drop_its_handles_and_changes_nothing() {
    for driver in [Driver::Threads, Driver::Caller] {
        let home = tempfile::tempdir().unwrap();
        let engine = created(&home.path().join("store"), driver);
        let child = start(|| {
            // SAFETY: the child has its own copy of the engine, and never uses it again.
            drop(unsafe { std::ptr::read(&raw const engine) });
        });
        assert_eq!(end_of(child), 0, "{driver:?}");
        engine.append(G, &[LOG.entry(2)]).unwrap();
        engine.close().unwrap();
        let engine = opened(&home.path().join("store"), driver);
        assert_eq!(engine.group(G).unwrap().last.index, Index(2));
    }
}

#[test]
fn a_child_cannot_write_and_the_parent_is_unaffected() {
    let home = tempfile::tempdir().unwrap();
    let engine = created(home.path(), Driver::Caller);
    let child = start(|| {
        assert!(matches!(engine.append(G, &[LOG.entry(2)]), Err(Error::NotAcknowledged { .. })));
        assert_eq!(engine.read(G, Index(1)..Index(2), u64::MAX).unwrap(), [LOG.entry(1)]);
    });
    assert_eq!(end_of(child), 0);
    engine.append(G, &[Entry::command(2, 1, b"the parent's".to_vec())]).unwrap();
    engine.close().unwrap();
    let engine = opened(home.path(), Driver::Caller);
    assert_eq!(engine.read(G, Index(2)..Index(3), u64::MAX).unwrap()[0].data[..], *b"the parent's");
}

#[test]
fn a_child_does_not_wait_for_snapshot_threads() {
    let home = tempfile::tempdir().unwrap();
    let engine = created(home.path(), Driver::Threads);
    let some = noise(1);
    staged(&engine, G, LogId::new(1, 1), b"", &some).publish().unwrap();
    // The writer's and reader's threads start on first use. Generating `more` gives them time to become idle.
    let mut writer = engine.snapshot_writer(G, LogId::new(1, 1), b"").unwrap();
    writer.write_all(&noise(2)).unwrap();
    let mut reader = engine.snapshot_reader(G).unwrap();
    reader.read_exact(&mut [0]).unwrap();
    let more = noise(3);
    let child = start(|| {
        assert!(writer.write_all(&more).is_err());
        assert_eq!(reader.read_to_end(&mut Vec::new()).unwrap(), some.len() - 1);
        // SAFETY: the child has its own copies of both, and never uses them again.
        unsafe {
            drop(std::ptr::read(&raw const writer));
            drop(std::ptr::read(&raw const reader));
        }
    });
    assert_eq!(end_of(child), 0);
    assert_eq!(reader.read_to_end(&mut Vec::new()).unwrap(), some.len() - 1);
    writer.write_all(&more).unwrap();
    writer.publish().unwrap();
}

#[test]
fn a_running_child_does_not_keep_the_store_locked() {
    let home = tempfile::tempdir().unwrap();
    let engine = created(home.path(), Driver::Caller);
    let (waits, ends) = std::io::pipe().unwrap();
    let child = start(|| {
        // SAFETY: the child has its own copy of the pipe's write end, and never uses it again.
        drop(unsafe { std::ptr::read(&raw const ends) });
        assert_eq!((&waits).read(&mut [0]).unwrap(), 1);
    });
    engine.close().unwrap();
    opened(home.path(), Driver::Caller).close().unwrap();
    (&ends).write_all(&[1]).unwrap();
    assert_eq!(end_of(child), 0);
}
