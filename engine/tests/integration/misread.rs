//! A transient read error must have no lasting effect, least of all on disk.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use seawall::vfs::mem::{Call, CallKind, Fault, MemVfs, SyncFailure};
use seawall::vfs::{Access, File, Vfs, write_all_at};
use seawall::{Act, CreateOptions, Engine, Entry, Index, RecoveryReport, Store, Vote, WriteBatch};
use seawall_testkit::faults::{Inject, nth};
use seawall_testkit::fixtures::{
    G, Log, corrupt_each_file, durably, segments_of, verified, with_group, without_threads,
};

const LAST: u64 = 40;

const LOG: Log = Log::text(1000);

fn open(vfs: &MemVfs) -> (Engine<MemVfs>, RecoveryReport) {
    Engine::open_in(vfs.clone(), without_threads()).unwrap()
}

/// A store with a group.
fn begun(segment_bytes: u64) -> (MemVfs, Engine<MemVfs>) {
    let create = CreateOptions { seed: Some([3; 16]), ..segments_of(segment_bytes) };
    with_group(&create, without_threads())
}

/// A store of several segments that was left open.
fn store() -> MemVfs {
    let (vfs, engine) = begun(16 << 10);
    LOG.append(&engine, 1..=LAST);
    vfs
}

/// The same store, with an entry of its first segment corrupt in both its frame and the duplicate frame.
fn corrupted(vfs: &MemVfs, entry: &Entry) -> MemVfs {
    let mut image = vfs.image();
    while corrupt_each_file(&mut image, &entry.data) > 0 {}
    MemVfs::from_image(image)
}

/// A way to corrupt the result of one read.
type Harm = fn(&mut [u8]);

const HARMS: [Harm; 3] =
    [|bytes| bytes.fill(0), |bytes| bytes[0] ^= 1, |bytes| bytes[bytes.len() / 2] ^= 0x10];

/// The names of the files that were read.
type Reads = Arc<Mutex<Vec<String>>>;

/// Makes read number `wrong`, counted from now, return corrupt bytes. The file is restored before the next call.
fn misread(vfs: &MemVfs, wrong: Option<usize>, harm: Harm) -> Reads {
    let (disk, reads, is_ours) = (vfs.clone(), Reads::default(), AtomicBool::new(false));
    let (seen, right) = (reads.clone(), Mutex::new(None::<(_, u64, Vec<u8>)>));
    let faults = move |call: &Call| {
        if is_ours.swap(true, Ordering::Relaxed) {
            return None;
        }
        let mut right = right.lock().unwrap();
        if let Some((file, offset, bytes)) = right.take() {
            write_all_at::<MemVfs>(&file, &bytes, offset).unwrap();
        }
        let mut seen = seen.lock().unwrap();
        if call.kind == CallKind::Read {
            if wrong == Some(seen.len()) {
                let file = disk.open(&call.path, Access::ReadWrite).unwrap();
                let mut bytes = vec![0; call.bytes];
                let len = file.read_at(&mut bytes, call.offset).unwrap();
                bytes.truncate(len);
                let mut harmed = bytes.clone();
                if len > 0 {
                    harm(&mut harmed);
                }
                write_all_at::<MemVfs>(&file, &harmed, call.offset).unwrap();
                *right = Some((file, call.offset, bytes));
            }
            seen.push(call.path.clone());
        }
        is_ours.store(false, Ordering::Relaxed);
        None
    };
    vfs.set_faults(Some(Arc::new(faults)));
    reads
}

/// Stops the fault injection, after one more call that lets the hook restore the file.
fn calm(vfs: &MemVfs) {
    vfs.list("").unwrap();
    vfs.set_faults(None);
}

fn assert_whole(vfs: &MemVfs, engine: &Engine<MemVfs>) {
    let all = LOG.entries(1..=LAST);
    assert_eq!(engine.read(G, Index(1)..Index(LAST + 1), u64::MAX).unwrap(), all);
    verified(vfs.copy());
}

#[test]
fn any_single_bad_read_during_an_open_or_a_scrub_is_tolerated() {
    let left = store();
    let mut noted = 0;
    for harm in HARMS {
        for wrong in 0.. {
            let vfs = left.copy();
            let reads = misread(&vfs, Some(wrong), harm);
            let (engine, report) = open(&vfs);
            assert!(!report.is_alarm(), "read {wrong}: {report}");
            if let Some(misread) = report.misread.first() {
                assert_eq!(misread.file, reads.lock().unwrap()[wrong]);
                let evidence = Store::evidence_in(&vfs.copy()).unwrap();
                assert_eq!(evidence.events.last().unwrap().event.act, Act::Misread);
                noted += 1;
            }
            let scrubbed = engine.scrub(u64::MAX).unwrap();
            assert_eq!((scrubbed.lost, scrubbed.entries), (vec![], LAST), "read {wrong}");
            calm(&vfs);
            assert_whole(&vfs, &engine);
            if reads.lock().unwrap().len() <= wrong {
                break;
            }
        }
    }
    assert!(noted > 20, "{noted}");
}

#[test]
fn a_bad_read_during_a_repair_is_not_copied_into_the_new_segment() {
    let damaged = corrupted(&store(), &LOG.entry(3));
    for harm in HARMS {
        for wrong in 0.. {
            let vfs = damaged.copy();
            let (engine, _) = open(&vfs);
            let reads = misread(&vfs, Some(wrong), harm);
            let repaired = engine.repair(G, &LOG.entry(3));
            calm(&vfs);
            if reads.lock().unwrap().len() <= wrong {
                break;
            }
            assert!(repaired.unwrap(), "read {wrong}");
            assert_whole(&vfs, &engine);
        }
    }
}

/// The frame is larger than the read buffer, so the vote is read again after the entry is found to be corrupt.
#[test]
fn a_bad_read_does_not_change_a_vote_in_a_frame_with_a_corrupt_entry() {
    let (vfs, engine) = begun(16 << 20);
    let vote = Vote::new(7, 0, *b"me");
    let mut batch = WriteBatch::new();
    batch.vote(G, vote.clone()).append(G, LOG.entry(1)).append(G, Entry::command(2, 1, vec![2; 3 << 19]));
    durably(&engine, &batch);
    // Two later frames store a watermark that covers it, so one of them may be misread.
    LOG.append(&engine, 3..=4);
    let damaged = corrupted(&vfs, &LOG.entry(1));
    for wrong in 0.. {
        let vfs = damaged.copy();
        let reads = misread(&vfs, Some(wrong), |bytes| bytes[0] ^= 1);
        let (engine, report) = open(&vfs);
        calm(&vfs);
        assert_eq!(report.lost.len(), 1, "read {wrong}: {report}");
        assert_eq!(engine.group(G).unwrap().vote.as_ref(), Some(&vote), "read {wrong}");
        if reads.lock().unwrap().len() <= wrong {
            break;
        }
    }
}

/// After a failed fsync, a frame may exist only in the page cache. Rereading wrong bytes evicts it, and so does memory
/// pressure.
#[test]
fn recovery_tolerates_page_cache_eviction_at_any_read() {
    for (failing, evicting) in (0..30).flat_map(|sync| (0..30).map(move |read| (sync, read))) {
        let (vfs, engine) = begun(16 << 10);
        vfs.fail(
            Fault::FailSync(SyncFailure::KeptClean),
            nth(failing, |call| call.kind == CallKind::SyncData),
        );
        let acked = LOG.entries((1..).take_while(|index| engine.append(G, &[LOG.entry(*index)]).is_ok()));
        drop(engine);
        let (disk, evicts) = (vfs.clone(), nth(evicting, |call| call.kind == CallKind::Read));
        vfs.watch(move |call| {
            if evicts(call) {
                disk.open(&call.path, Access::Read).unwrap().forget(0, 16 << 10);
            }
        });
        println!("sync {failing} fails, the cache forgets before read {evicting}");
        let (engine, report) = open(&vfs);
        assert!(!report.is_alarm(), "{report}");
        assert!(engine.read_present(G, Index(1)..Index::LAST, u64::MAX).unwrap().starts_with(&acked));
        calm(&vfs);
    }
}
