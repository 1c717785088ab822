//! Cold reads of scattered entries on the real file system, judged by the kernel's counters for this thread.
#![cfg(all(target_os = "linux", not(seawall_portable)))]

use std::ops::ControlFlow;
use std::path::Path;

use seawall::vfs::os::OsVfs;
use seawall::vfs::{Access, File, Vfs};
use seawall::{CreateOptions, Engine, Entry, GroupId, Index};
use seawall_testkit::fixtures::{G, Log, dir_with_group, durably, noise, without_threads};

const COUNT: u64 = 200;
const PAGE: u64 = 4096;
const OTHER: GroupId = GroupId(77);
const LOG: Log = Log::text(100);

/// Each entry of `G` has a page of its own. The last quarter are in the active segment.
fn filled(dir: &Path) -> Engine {
    let create = CreateOptions { first_segment_bytes: 8 << 20, ..CreateOptions::new(1, 1) };
    let engine = dir_with_group(dir, &create, without_threads());
    engine.create_group(OTHER).unwrap();
    let padding = noise(1, 20_000);
    for first in (1..=COUNT).step_by(50) {
        let mut batch = seawall::WriteBatch::new();
        for index in first..first + 50 {
            batch.append(G, LOG.entry(index)).append(OTHER, Entry::command(index, 1, padding.clone()));
        }
        engine.seal_now().unwrap();
        durably(&engine, &batch);
    }
    engine
}

/// Evicts the segments. Returns whether the file system can tell a cached page from one that is not.
fn evict(dir: &Path) -> bool {
    let vfs = OsVfs::at(dir);
    let names = vfs.list("").unwrap().into_iter().filter(|name| name.rsplit('.').next() == Some("seg"));
    let files: Vec<_> = names.map(|name| vfs.open(&name, Access::Read).unwrap()).collect();
    files[0].read_at(&mut [0], 0).unwrap();
    let tells_hits = files[0].read_cached(&mut [0], 0);
    files.iter().for_each(File::drop_cache);
    tells_hits
}

/// How much a counter of proc_pid_io(5) grows during a call.
fn counted(name: &str, call: impl FnOnce()) -> u64 {
    let read = || {
        let counters = std::fs::read_to_string("/proc/thread-self/io").ok()?;
        counters.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")?.parse::<u64>().ok())
    };
    let before = read().unwrap_or(0);
    call();
    read().unwrap_or(0) - before
}

#[test]
fn a_cold_read_asks_the_disk_for_the_rest_of_its_range_and_for_no_more() {
    let dir = tempfile::tempdir().unwrap();
    let engine = filled(dir.path());
    let range = Index(1)..Index(COUNT + 1);
    let read_all = || assert!(engine.read(G, range.clone(), u64::MAX).unwrap() == LOG.entries(1..=COUNT));
    if !evict(dir.path()) || counted("read_bytes", read_all) == 0 {
        return println!("SKIPPED 1 test: the temporary directory does not show what is read from a disk");
    }
    let warm_calls = counted("syscr", read_all);
    assert!(warm_calls < COUNT + 30, "{warm_calls} calls");

    evict(dir.path());
    // A read that does not wait may still find its page, if the disk is very fast.
    let stop = |entry: seawall::EntryView<'_>| match entry.id.index.0 {
        10 => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    };
    let fetched = counted("read_bytes", || engine.scan(G, range.clone(), stop).unwrap());
    assert!((COUNT * 3 / 4 * PAGE..3 * COUNT * PAGE).contains(&fetched), "{fetched} bytes");

    evict(dir.path());
    let fetched = counted("read_bytes", || assert!(engine.read(G, range.clone(), 1000).unwrap().len() < 10));
    assert!(fetched < COUNT / 3 * PAGE, "{fetched} bytes for a read with a limit");
}
