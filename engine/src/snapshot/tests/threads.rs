//! Worker threads give the same files, crash behaviour and errors as a single thread.

use super::*;
use std::sync::{Barrier, Condvar};
use std::time::Duration;

use seawall_format::snapshot::{ChunkRef, FileName};

use crate::snapshot::read_ahead::Prefetcher;
use crate::snapshot::writer::{SyncBatch, Writer};
use crate::vfs::code::{EIO, ENOSPC};
use crate::vfs::mem::Op;

fn seal_on<V: Vfs>(vfs: &V, known: &Known, threads: usize, bytes: &[u8]) -> io::Result<SealedSnapshot> {
    let mut builder = builder(vfs, known, 2, Some(1)).on_threads(threads);
    bytes.chunks(100).try_for_each(|piece| builder.write_all(piece))?;
    builder.finish()
}

/// Like `seal_on`, but passes the middle of `bytes` through `read_from`.
fn pull_on<V: Vfs>(vfs: &V, known: &Known, threads: usize, bytes: &[u8]) -> io::Result<SealedSnapshot> {
    let mut builder = builder(vfs, known, 2, Some(1)).on_threads(threads);
    let (start, end) = (bytes.len() / 9, bytes.len() - bytes.len() / 9);
    builder.write_all(&bytes[..start])?;
    assert_eq!(builder.read_from(&bytes[start..end])?, (end - start) as u64);
    builder.write_all(&bytes[end..])?;
    builder.finish()
}

/// Thirty chunks, some of them equal, and a short one.
fn sample() -> Vec<u8> {
    [noise(64 * 10, 1), text(64 * 10), noise(64 * 10, 1), noise(5, 9)].concat()
}

#[test]
fn the_files_do_not_depend_on_the_thread_count() {
    for len in [0, 1, 64, 65, 640, sample().len()] {
        let bytes = &sample()[..len];
        let (alone, known) = (disk(), Known::default());
        let expected = seal_on(&alone, &known, 0, bytes).unwrap();
        for threads in [1, 2, 5] {
            let (vfs, known) = (disk(), Known::default());
            assert_eq!(seal_on(&vfs, &known, threads, bytes).unwrap(), expected);
            assert_eq!(vfs.durable_image().files, alone.durable_image().files);
            let pulled = disk();
            assert_eq!(pull_on(&pulled, &Known::default(), threads, bytes).unwrap(), expected);
            assert_eq!(pulled.durable_image().files, alone.durable_image().files);
            for threads in [1, 2, 5] {
                let reader = RawSnapshotReader::open(&vfs.erased(), &WHO, expected.digest).unwrap();
                let mut back = Vec::new();
                reader.on_threads(threads).read_to_end(&mut back).unwrap();
                assert_eq!(back, bytes, "{threads} threads, {len} bytes");
            }
        }
    }
}

#[test]
fn read_from_resumes_after_an_error_with_the_same_chunks_as_write() {
    struct Broken;
    impl Read for Broken {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::ErrorKind::TimedOut.into())
        }
    }
    let bytes = noise(300_000, 3);
    let [mut written, mut pulled] = [0, 3].map(|threads| {
        SnapshotBuilder::new(disk().erased(), spec(2), None, 32 << 10, Known::default())
            .unwrap()
            .on_threads(threads)
    });
    written.write_all(&bytes).unwrap();
    let (first, rest) = bytes.split_at(200_001);
    assert_eq!(pulled.read_from(first.chain(Broken)).unwrap_err().kind(), io::ErrorKind::TimedOut);
    pulled.read_from(rest).unwrap();
    assert_eq!(pulled.finish().unwrap(), written.finish().unwrap());
}

#[test]
fn the_manifest_comes_after_every_sync() {
    for seal in [seal_on, pull_on] {
        let (vfs, known) = (disk(), Known::default());
        vfs.record();
        assert_eq!(seal(&vfs, &known, 4, &sample()).unwrap().chunks, 31);
        let ops: Vec<_> = vfs.take_trace().steps.into_iter().map(|step| step.op).collect();
        let syncs = |ops: &[Op]| ops.iter().filter(|op| matches!(op, Op::SyncData { .. })).count();
        let manifest = |op: &Op| matches!(op, Op::Create { path, .. } if path.ends_with(".manifest"));
        let (before, after) = ops.split_at(ops.iter().position(manifest).expect("there is a manifest"));
        assert_eq!(syncs(before), 21, "each chunk once");
        assert_eq!(syncs(after), 1, "the manifest");
    }
}

#[test]
fn a_thread_syncs_chunks_in_batches_of_eight() {
    let vfs = disk();
    vfs.record();
    assert_eq!(pull_on(&vfs, &Known::default(), 0, &noise(64 * 200, 1)).unwrap().chunks, 200);
    let unsynced = vfs.take_trace().steps.into_iter().scan(0, |files, step| {
        *files += i32::from(matches!(step.op, Op::Create { .. }));
        *files -= i32::from(matches!(step.op, Op::SyncData { .. }));
        Some(*files)
    });
    assert_eq!(unsynced.max(), Some(8));
}

/// Each thread has written the file that the other needs next.
#[test]
fn a_thread_syncs_its_files_before_it_waits_for_those_of_another() {
    let (vfs, known, both) = (disk(), Known::default(), Arc::new(Barrier::new(2)));
    let (done, ends) = std::sync::mpsc::channel();
    for order in [[1, 2], [2, 1]] {
        let (writer, both, done) =
            (Writer::new(vfs.erased(), WHO.store, known.clone()), both.clone(), done.clone());
        let [own, other] = order.map(|n| FileName::Chunk(Digest([n; 32])));
        std::thread::spawn(move || {
            done.send(writer.in_batch(|batch| {
                batch.place(own, || Ok(b"bytes"), |_| Ok(()))?;
                both.wait();
                batch.place(other, || Ok(b"bytes"), |_| Ok(()))
            }))
        });
    }
    for _ in 0..2 {
        ends.recv_timeout(Duration::from_secs(60)).expect("the threads deadlocked").unwrap();
    }
}

/// The application may start another snapshot with the same chunks.
#[test]
fn threads_without_work_keep_no_file_unsynced() {
    let (vfs, known, bytes) = (disk(), Known::default(), noise(64 * 5, 1));
    let mut idle = builder(&vfs, &known, 1, None).on_threads(3);
    idle.write_all(&bytes).unwrap();
    let (done, end) = std::sync::mpsc::channel();
    std::thread::spawn(move || done.send(seal_on(&vfs, &known, 0, &bytes)));
    assert_eq!(end.recv_timeout(Duration::from_secs(60)).expect("the builder is blocked").unwrap().chunks, 5);
}

/// The panic is injected at every call.
#[test]
fn a_thread_that_panics_releases_its_files() {
    let names = [1, 2].map(|n| FileName::Chunk(Digest([n; 32])));
    for at in 0.. {
        let (vfs, known) = (disk(), Known::default());
        let writer = Writer::new(vfs.erased(), WHO.store, known.clone());
        vfs.set_faults(Some(Arc::new(move |call| (call.number == at).then(|| panic!("in a call")))));
        let place = |batch: &mut SyncBatch<'_>| {
            names.iter().try_for_each(|name| batch.place(*name, || Ok(b"bytes"), |_| Ok(())))
        };
        if crate::sync::unwound(|| writer.in_batch(place)).is_ok() {
            return assert!(at >= 6, "each is created, written and synced");
        }
        assert!(names.iter().all(|name| known.lock().unwrap().claim(*name).is_some()), "call {at}");
    }
}

/// One thread's sync fails while another finds the disk full. The sync error must win, because it poisons the engine.
#[test]
fn a_failed_sync_is_reported_before_a_full_disk() {
    let pull_all = |vfs: &MemVfs, known: &Known, threads, bytes: &[u8]| {
        let mut builder = builder(vfs, known, 2, None).on_threads(threads);
        builder.read_from(bytes).and_then(|_| builder.finish())
    };
    for seal in [seal_on, pull_on, pull_all] {
        let (vfs, me) = (disk(), std::thread::current().id());
        // Whether another thread is in a sync, and whether a file has been removed since.
        let (state, changed) = (Mutex::new((false, false)), Condvar::new());
        vfs.set_faults(Some(Arc::new(move |call| {
            let (mut held, is_me) = (state.lock().unwrap(), std::thread::current().id() == me);
            match call.kind {
                CallKind::SyncData if !held.0 && !is_me => {
                    held.0 = true;
                    changed.notify_all();
                    // The others may have nothing left to create.
                    drop(changed.wait_timeout_while(held, Duration::from_secs(1), |held| !held.1));
                    Some(Fault::Errno(EIO))
                }
                CallKind::Create if held.0 || is_me => {
                    drop(changed.wait_while(held, |held| !held.0));
                    Some(Fault::Errno(ENOSPC))
                }
                kind => {
                    held.1 |= kind == CallKind::Remove;
                    changed.notify_all();
                    None
                }
            }
        })));
        let error = seal(&vfs, &Known::default(), 2, &noise(64 * 400, 1)).unwrap_err();
        assert!(!crate::vfs::is_full(&error), "{error}");
    }
}

#[test]
fn any_call_that_fails_once_changes_nothing() {
    fail_each_call(|vfs, known| seal_on(vfs, known, 3, &sample()));
    fail_each_call(|vfs, known| pull_on(vfs, known, 3, &sample()));
    fail_each_call(|vfs, known| pull_on(vfs, known, 0, &sample()));
}

fn fail_each_call(seal: fn(&MemVfs, &Known) -> io::Result<SealedSnapshot>) {
    let mut failed = 0;
    for at in 0.. {
        let (vfs, known, older) = published(&noise(64 * 3, 1));
        let before = vfs.image();
        let hit = fail_once(&vfs, at, EIO);
        let result = seal(&vfs, &known);
        vfs.set_faults(None);
        let Some(kind) = *hit.lock().unwrap() else { break };
        if let Err(error) = result {
            assert!(error.to_string().starts_with(DIR), "{error}");
            assert_eq!(files(&vfs.image()), files(&before), "a failed {kind:?} left a file");
            assert_eq!(verify(&power_loss(&vfs).erased(), &WHO, older), []);
            failed += 1;
        }
        if kind != CallKind::SyncDir {
            let digest = seal(&vfs, &known).unwrap().digest;
            assert_eq!(read(&power_loss(&vfs), digest).unwrap(), sample());
        }
    }
    // Create, write and sync of nineteen new files, and the directory; what else is called, and when, is up to
    // the threads.
    assert!(failed > 40, "{failed}");
}

#[test]
fn a_missing_chunk_is_reported_after_all_earlier_chunks_are_read() {
    let (vfs, _, digest) = published(&noise(64 * 9, 1));
    for damaged in 0..9 {
        let mut image = vfs.image();
        let reader = RawSnapshotReader::open(&vfs.erased(), &WHO, digest).unwrap();
        let path = format!("{DIR}/{}.chunk", reader.chunks()[damaged].hash);
        image.files.remove(&path).unwrap();
        let broken = MemVfs::from_image(image);
        let mut reader = RawSnapshotReader::open(&broken.erased(), &WHO, digest).unwrap().on_threads(2);
        let mut given = Vec::new();
        for _ in 0..2 {
            let error = reader.read_to_end(&mut given).unwrap_err();
            assert_eq!(fault(&error), SnapshotFault::Missing { file: path.clone() });
            assert_eq!(given, noise(64 * 9, 1)[..64 * damaged]);
        }
    }
}

/// Each builder waits for the other's chunks, so it must release a failed file before it waits.
#[test]
fn builders_that_fail_together_do_not_wait_for_each_other() {
    // Fewer calls than a snapshot takes.
    for from in (0..24).cycle().take(100) {
        let (vfs, known) = (disk(), Known::default());
        vfs.set_faults(Some(Arc::new(move |call| {
            (call.kind == CallKind::SyncData && call.number >= from).then_some(Fault::Errno(EIO))
        })));
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| assert!(seal_on(&vfs, &known, 3, &noise(64 * 8, 1)).is_err()));
            }
        });
        vfs.set_faults(None);
        assert_eq!(files(&vfs.image()), [""; 0]);
        let digest = seal_on(&vfs, &known, 3, &noise(64 * 8, 1)).unwrap().digest;
        assert_eq!(read(&power_loss(&vfs), digest).unwrap(), noise(64 * 8, 1));
    }
}

/// Blocks each call of this kind until a second one arrives. The flag is `false` after a timeout.
fn meet(vfs: &MemVfs, kind: CallKind) -> Arc<(Mutex<(u32, bool)>, Condvar)> {
    let met = Arc::new((Mutex::new((0, true)), Condvar::new()));
    let shared = Arc::clone(&met);
    vfs.set_faults(Some(Arc::new(move |call| {
        if call.kind == kind {
            let (calls, came) = &*shared;
            let mut calls = calls.lock().unwrap();
            calls.0 += 1;
            came.notify_all();
            let long = Duration::from_secs(60);
            let (mut calls, waited) = came.wait_timeout_while(calls, long, |calls| calls.0 < 2).unwrap();
            calls.1 &= !waited.timed_out();
        }
        None
    })));
    met
}

#[test]
fn chunks_are_synced_and_read_concurrently() {
    let (vfs, known) = (disk(), Known::default());
    let written = meet(&vfs, CallKind::SyncData);
    let digest = seal_on(&vfs, &known, 2, &sample()).unwrap().digest;
    assert!(written.0.lock().unwrap().1, "the second chunk waited for the first one's sync");
    vfs.set_faults(None);
    let reader = RawSnapshotReader::open(&vfs.erased(), &WHO, digest).unwrap();
    let read = meet(&vfs, CallKind::Read);
    let mut back = Vec::new();
    reader.on_threads(2).read_to_end(&mut back).unwrap();
    assert_eq!(back, sample());
    assert!(read.0.lock().unwrap().1, "the second chunk waited for the first one");
}

#[test]
fn with_worker_threads_the_caller_does_no_io_on_full_chunks() {
    let (vfs, known) = (disk(), Known::default());
    let (me, touched) = (std::thread::current().id(), Arc::new(Mutex::new(Vec::new())));
    let seen = touched.clone();
    vfs.set_faults(Some(Arc::new(move |call| {
        if call.path.ends_with(".chunk") && std::thread::current().id() == me {
            seen.lock().unwrap().push(call.kind);
        }
        None
    })));
    let bytes = noise(64 * 9, 1);
    let digest = seal_on(&vfs, &known, 2, &bytes).unwrap().digest;
    let mut back = Vec::new();
    RawSnapshotReader::open(&vfs.erased(), &WHO, digest)
        .unwrap()
        .on_threads(2)
        .read_to_end(&mut back)
        .unwrap();
    assert_eq!(back, bytes);
    assert_eq!(*touched.lock().unwrap(), [CallKind::Open; 9], "it only checks that they still exist");
}

#[test]
fn a_thread_that_fails_reads_nothing_more() {
    let loads = Arc::new(Mutex::new(0));
    let chunks = [ChunkRef { hash: Digest([1; 32]), raw_len: 1 }; 9];
    let fails = || {
        let loads = loads.clone();
        move |_: &ChunkRef, _| {
            *loads.lock().unwrap() += 1;
            Err(SnapshotFault::NotOurs { file: String::new() })
        }
    };
    let mut ahead = Prefetcher::start(1, &chunks, fails).unwrap();
    assert!(ahead.next(&mut Vec::new()).unwrap().is_err());
    drop(ahead);
    assert_eq!(*loads.lock().unwrap(), 1);
}

#[test]
fn dropping_the_prefetcher_joins_its_threads() {
    let alive = Arc::new(());
    let chunks = [ChunkRef { hash: Digest([1; 32]), raw_len: 1 }; 9];
    let load = || {
        let alive = alive.clone();
        move |_: &ChunkRef, raw| {
            let _alive = &alive;
            std::thread::sleep(Duration::from_millis(10));
            Ok(raw)
        }
    };
    let mut ahead = Prefetcher::start(3, &chunks, load).unwrap();
    ahead.next(&mut Vec::new()).unwrap().unwrap();
    drop(ahead);
    assert_eq!(Arc::strong_count(&alive), 1);
}
