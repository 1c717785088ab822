//! Running out of file descriptors fails only the current call, and a reused handle never returns another segment's data.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicUsize, Ordering};

use seawall::vfs::mem::CallKind;
use seawall::{CreateOptions, Error, Index, LogId};
use seawall_testkit::faults::{EMFILE, Inject};
use seawall_testkit::fixtures::{G, Log, compact_to, open_intact, with_group, without_threads};

fn small() -> CreateOptions {
    CreateOptions { segment_bytes: 16 << 10, unit: 512, seed: Some([3; 16]), ..CreateOptions::new(1, 1) }
}

/// An entry near the maximum size, so that a few fill a segment.
const LOG: Log = Log::text(3500);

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
