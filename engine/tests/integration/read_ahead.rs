//! How much is read for a few adjacent entries, in a store with many groups.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use seawall::vfs::mem::{CallKind, MemVfs};
use seawall::{Engine, GroupId, Index, LogId, MergePolicy, WriteBatch};
use seawall_testkit::faults::Inject;
use seawall_testkit::fixtures::{G, Log, compact_to, durably, segments_of, with_group, without_threads};

const GROUPS: u64 = 200;
const ENTRY_BYTES: usize = 100;
const LOG: Log = Log::random(ENTRY_BYTES);
/// An entry, its row of the entry table, and as much again.
const BUDGET_PER_ENTRY: u64 = 2 * (ENTRY_BYTES as u64 + 12);
const PAGE: u64 = 4096;

fn groups() -> impl Iterator<Item = GroupId> {
    (100..100 + GROUPS).map(GroupId)
}

/// A sealed segment with two frames, each of which has two entries of every group. A long, compacted entry of `G` follows each.
fn filled() -> (MemVfs, Engine<MemVfs>) {
    let (vfs, engine) = with_group(&segments_of(4 << 20), without_threads());
    groups().for_each(|group| engine.create_group(group).unwrap());
    for round in 1..=2 {
        let mut batch = WriteBatch::new();
        for group in groups() {
            for entry in LOG.of(group).entries([2 * round - 1, 2 * round]) {
                batch.append(group, entry);
            }
        }
        durably(&engine, &batch);
        Log::random(200_000).append(&engine, [round]);
    }
    engine.seal_now().unwrap();
    compact_to(&engine, G, LogId::new(2, 1));
    (vfs, engine)
}

fn bytes_read(vfs: &MemVfs, operation: impl FnOnce()) -> u64 {
    let total = Arc::new(AtomicU64::new(0));
    let seen = total.clone();
    vfs.watch(move |call| {
        if call.kind == CallKind::Read {
            seen.fetch_add(call.bytes as u64, Ordering::Relaxed);
        }
    });
    operation();
    total.load(Ordering::Relaxed)
}

#[test]
fn a_short_read_takes_little_more_than_its_entries() {
    let (vfs, engine) = filled();
    for group in groups() {
        let read = || {
            let entries = engine.read(group, Index(1)..Index(5), u64::MAX).unwrap();
            assert_eq!(entries, LOG.of(group).entries(1..=4));
        };
        let bytes = bytes_read(&vfs, read);
        assert!(bytes <= 4 * BUDGET_PER_ENTRY, "{bytes} bytes for {group:?}");
    }
}

#[test]
fn a_rewrite_reads_at_most_two_pages_for_each_pair_of_entries() {
    let (vfs, engine) = filled();
    let bytes = bytes_read(&vfs, || assert!(engine.merge(&MergePolicy::EAGER).unwrap().moved_bytes > 0));
    assert!(bytes <= 2 * GROUPS * 2 * PAGE, "{bytes} bytes");
}
