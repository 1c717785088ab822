//! Mapped reads on the real file system.
#![cfg(all(target_os = "linux", not(seawall_portable)))]

use std::ops::ControlFlow;
use std::path::Path;

use seawall::{CreateOptions, Digest, Engine, Entry, Error, Index, LogId, WriteBatch};
use seawall_testkit::fixtures::{G, Log, corrupt_dir, durably};

const COUNT: u64 = 400;

const LOG: Log = Log::text(130_000);

/// A store with several sealed segments that are long enough to be freed in pieces.
fn filled(dir: &Path, is_mapped: bool) -> Engine {
    let builder = Engine::builder().mapped_reads(is_mapped);
    let create =
        CreateOptions { segment_bytes: 16 << 20, first_segment_bytes: 8 << 20, ..CreateOptions::new(1, 1) };
    builder.create(dir, &create).unwrap();
    let (engine, _) = builder.open(dir).unwrap();
    engine.create_group(G).unwrap();
    LOG.append(&engine, 1..=COUNT);
    engine
}

fn mapped_segments(dir: &Path) -> usize {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
    maps.lines().filter(|line| line.contains(dir.to_str().unwrap())).count()
}

fn read(engine: &Engine, index: u64) -> seawall::Result<Entry> {
    Ok(engine.read(G, Index(index)..Index(index + 1), u64::MAX)?.remove(0))
}

#[test]
fn segments_are_mapped_only_on_request_and_until_the_close() {
    for is_mapped in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let engine = filled(dir.path(), is_mapped);
        (1..=COUNT).rev().for_each(|index| assert!(read(&engine, index).unwrap() == LOG.entry(index)));
        assert_eq!(mapped_segments(dir.path()) > 0, is_mapped);
        engine.close().unwrap();
        assert_eq!(mapped_segments(dir.path()), 0);
    }
}

#[test]
fn corruption_under_a_mapping_is_reported_and_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let engine = filled(dir.path(), true);
    assert!(read(&engine, 2).unwrap() == LOG.entry(2));
    corrupt_dir(dir.path(), &LOG.entry(2).data[..13]);
    assert!(matches!(read(&engine, 2), Err(Error::Damaged { .. })));
    engine.repair(G, &LOG.entry(2)).unwrap();
    assert!(read(&engine, 2).unwrap() == LOG.entry(2));
}

/// Truncating the deleted segments would kill this process with `SIGBUS`.
#[test]
fn a_scan_survives_the_deletion_of_its_segments() {
    let dir = tempfile::tempdir().unwrap();
    let engine = filled(dir.path(), true);
    engine.read(G, Index(1)..Index(COUNT), u64::MAX).unwrap();
    let mut seen = 0;
    let scanned = engine.scan(G, Index(1)..Index(COUNT), |view| {
        seen += 1;
        assert!(*view.data == *LOG.entry(seen).data);
        if seen == 1 {
            let mut batch = WriteBatch::new();
            batch.external_snapshot(G, LogId::new(COUNT, 1), Digest([1; 32])).compact_prefix(G, Index(COUNT));
            durably(&engine, &batch);
            engine.maintain().unwrap();
        }
        ControlFlow::Continue(())
    });
    assert!(matches!(scanned, Ok(()) | Err(Error::Compacted { .. })), "{scanned:?}");
    assert!(seen > 100, "{seen} entries were read from deleted segments");
}
