//! Tests which snapshot files are removed and which are kept.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::snapshot::collect::{discard, retire};
use crate::vfs::code::EIO;
use crate::vfs::mem::{CallKind, Fault};

fn parts(seeds: &[u64]) -> Vec<u8> {
    seeds.iter().flat_map(|&seed| noise(64, seed)).collect()
}

#[test]
fn retiring_a_snapshot_keeps_shared_chunks() {
    let (vfs, known, first) = published(&parts(&[1, 2, 2]));
    let second = publish(&vfs, &known, 2, &parts(&[2, 3]));
    assert_eq!(known.lock().unwrap().chunk_count(Digest::of(&noise(64, 2))), 2);
    retire(&vfs.erased(), &known, first).unwrap();
    assert_eq!(vfs.image().files.len(), 3, "a manifest and its two chunks");
    assert_eq!(read(&power_loss(&vfs), second).unwrap(), parts(&[2, 3]));
    retire(&vfs.erased(), &known, second).unwrap();
    assert_eq!(files(&vfs.image()), [""; 0]);
    let after = power_loss(&vfs);
    swept(&after, &[]);
    assert_eq!(files(&after.image()), [""; 0], "what a crash brings back is swept");
}

#[test]
fn a_manifest_with_many_pointers_is_read_once() {
    let (vfs, _, digest) = published(&parts(&[1]));
    let opened = Arc::new(AtomicUsize::new(0));
    let count = opened.clone();
    vfs.set_faults(Some(Arc::new(move |call| {
        count.fetch_add(usize::from(call.kind == CallKind::Open), Ordering::Relaxed);
        None
    })));
    let table = load(&vfs.erased(), &WHO, &[digest; 200]);
    assert_eq!((table.pointers(digest), opened.load(Ordering::Relaxed)), (200, 1));
}

#[test]
fn files_are_kept_until_the_last_pointer_is_retired() {
    let (vfs, known, digest) = published(&parts(&[1]));
    assert_eq!(publish(&vfs, &known, 1, &parts(&[1])), digest);
    retire(&vfs.erased(), &known, digest).unwrap();
    assert_eq!(read(&vfs, digest).unwrap(), parts(&[1]));
    retire(&vfs.erased(), &known, digest).unwrap();
    assert_eq!(files(&vfs.image()), [""; 0]);
}

#[test]
fn a_snapshot_may_be_retired_before_its_pointer_is_registered() {
    let (vfs, known, shared) = published(&parts(&[1, 2]));
    let sealed = seal(&vfs, &known, 2, &parts(&[2, 3])).unwrap().digest;
    retire(&vfs.erased(), &known, sealed).unwrap();
    known.lock().unwrap().point(sealed);
    assert_eq!((known.lock().unwrap().pointers(sealed), vfs.image().files.len()), (0, 5));
    // A later pointer to the same snapshot is not mistaken for the retired one.
    assert_eq!(publish(&vfs, &known, 2, &parts(&[2, 3])), sealed);
    assert_eq!(known.lock().unwrap().pointers(sealed), 1);
    assert_eq!(swept(&vfs, &[shared]).removed, 2);
    assert_eq!(read(&vfs, shared).unwrap(), parts(&[1, 2]));
}

#[test]
fn chunks_of_unpublished_snapshots_are_not_collected() {
    let (vfs, known, older) = published(&parts(&[1, 2]));
    let sealed = seal(&vfs, &known, 2, &parts(&[2, 3])).unwrap().digest;
    let mut building = builder(&vfs, &known, 3, None);
    building.write_all(&parts(&[1, 4])).unwrap();
    retire(&vfs.erased(), &known, older).unwrap();
    assert_eq!(verify(&vfs.erased(), &WHO, sealed), []);
    let third = building.finish().unwrap().digest;
    known.lock().unwrap().point(third);
    known.lock().unwrap().point(sealed);
    let after = power_loss(&vfs);
    assert_eq!(read(&after, sealed).unwrap(), parts(&[2, 3]));
    assert_eq!(read(&after, third).unwrap(), parts(&[1, 4]));
}

#[test]
fn an_unfinished_builder_leaves_nothing() {
    let (vfs, known, older) = published(&parts(&[1, 2]));
    let before = vfs.image();
    let mut dropped = builder(&vfs, &known, 2, None);
    dropped.write_all(&parts(&[2, 3, 4])).unwrap();
    assert_eq!(vfs.image().files.len(), before.files.len() + 2);
    drop(dropped);
    assert_eq!(vfs.image(), before);
    let sealed = seal(&vfs, &known, 2, &parts(&[2, 3])).unwrap();
    discard(&vfs.erased(), &known, sealed.digest).unwrap();
    assert_eq!(vfs.image(), before);
    assert_eq!(verify(&vfs.erased(), &WHO, older), []);
}

#[test]
fn a_pinned_reader_outlives_a_retirement() {
    let (vfs, known, digest) = published(&parts(&[1, 2, 3]));
    let mut reader = RawSnapshotReader::open_pinned(&vfs.erased(), &WHO, digest, &known).unwrap();
    let mut first = [0; 64];
    reader.read_exact(&mut first).unwrap();
    retire(&vfs.erased(), &known, digest).unwrap();
    let mut rest = Vec::new();
    reader.read_to_end(&mut rest).unwrap();
    assert_eq!([&first[..], &rest].concat(), parts(&[1, 2, 3]));
    drop(reader);
    assert_eq!(files(&vfs.image()), [""; 0]);
    let gone = RawSnapshotReader::open_pinned(&vfs.erased(), &WHO, digest, &known).unwrap_err();
    assert!(matches!(gone, SnapshotFault::Missing { .. }));
}

#[test]
fn a_sweep_removes_our_left_overs_and_nothing_else() {
    let (vfs, known, live) = published(&parts(&[1, 2]));
    let before = vfs.image();
    let _unpointed = seal(&vfs, &known, 2, &parts(&[2, 3])).unwrap();
    let mut image = vfs.image();
    let hex = "0123456789abcdef".repeat(4);
    for ours in [
        format!("{hex}.chunk"),
        format!("{hex}.manifest"),
        format!("{hex}.chunk.part"),
        format!("{live}.manifest.part"),
    ] {
        image.put(&format!("{DIR}/{ours}"), b"half");
    }
    let mut others = vec![
        format!("{}.chunk", hex.to_uppercase()),
        "x.chunk".into(),
        "README".into(),
        format!("{hex}0.chunk"),
        format!("{hex}.chunk.old"),
    ];
    others.sort();
    for other in &others {
        image.put(&format!("{DIR}/{other}"), b"theirs");
    }
    let vfs = disk_of(image);
    let table = load(&vfs.erased(), &WHO, &[live]);
    let swept = sweep(&vfs.erased(), &table).unwrap();
    assert_eq!(swept, SweepResult { removed: 4 + 2, unknown: others.clone(), missing: vec![] });
    let mut after = vfs.image();
    for other in &others {
        assert!(after.files.remove(&format!("{DIR}/{other}")).is_some());
    }
    assert_eq!(after, before);
    assert_eq!(sweep(&vfs.erased(), &table).unwrap().removed, 0);
    // The loaded table has the same reference counts as the one that built the snapshot.
    retire(&vfs.erased(), &Mutex::new(table), live).unwrap();
    assert_eq!(vfs.image().files.len(), others.len());
}

#[test]
fn a_sweep_reports_missing_chunks() {
    let (vfs, _, live) = published(&parts(&[1, 2]));
    let gone = format!("{DIR}/{}.chunk", Digest::of(&noise(64, 2)));
    vfs.remove(&gone).unwrap();
    assert_eq!(swept(&vfs, &[live]).missing, [SnapshotFault::Missing { file: gone }]);
}

#[test]
fn chunks_stay_while_a_live_manifest_is_damaged() {
    let (vfs, known, bad) = published(&parts(&[1, 2]));
    let good = publish(&vfs, &known, 2, &parts(&[2, 3]));
    let mut image = vfs.image();
    image.put(&format!("{DIR}/{bad}.manifest"), b"bad");
    let [left_over, chunk] = [Digest([1; 32]), Digest::of(&noise(64, 2))];
    image.put(&format!("{DIR}/{left_over}.manifest"), b"of no pointer");
    image.put(&format!("{DIR}/{chunk}.chunk.part"), b"half");
    let vfs = disk_of(image);
    let table = load(&vfs.erased(), &WHO, &[bad, good]);
    assert_eq!((table.faults().len(), table.pointers(bad)), (1, 1));
    assert_eq!(sweep(&vfs.erased(), &table).unwrap(), SweepResult { removed: 2, ..SweepResult::default() });
    let known = Arc::new(Mutex::new(table));
    retire(&vfs.erased(), &known, good).unwrap();
    assert_eq!(vfs.image().files.keys().filter(|name| name.ends_with("chunk")).count(), 3);

    // The leader sends the snapshot again, which repairs the manifest and therefore the snapshot.
    let sealed = seal(&vfs, &known, 1, &parts(&[1, 2])).unwrap();
    assert_eq!((sealed.digest, sealed.repaired), (bad, vec![format!("{DIR}/{bad}.manifest")]));
    known.lock().unwrap().point(bad);
    retire(&vfs.erased(), &known, bad).unwrap();
    let after = power_loss(&vfs);
    assert_eq!(read(&after, bad).unwrap(), parts(&[1, 2]));
    assert_eq!(swept(&after, &[bad]).removed, 1, "the third chunk is now unreferenced");
}

#[test]
fn a_rebuilt_snapshot_survives_when_its_old_pointer_is_retired_first() {
    let (vfs, _, digest) = published(&parts(&[1, 2]));
    let mut image = vfs.image();
    image.put(&format!("{DIR}/{digest}.manifest"), b"bad");
    let vfs = MemVfs::from_image(image);
    let known = Arc::new(Mutex::new(load(&vfs.erased(), &WHO, &[digest])));
    assert_eq!(seal(&vfs, &known, 1, &parts(&[1, 2])).unwrap().digest, digest);
    retire(&vfs.erased(), &known, digest).unwrap();
    known.lock().unwrap().point(digest);
    assert_eq!(read(&vfs, digest).unwrap(), parts(&[1, 2]));
}

#[test]
fn a_damaged_live_chunk_is_not_shared_but_repaired() {
    let (vfs, _, older) = published(&parts(&[1, 2]));
    let path = format!("{DIR}/{}.chunk", Digest::of(&noise(64, 2)));
    let mut image = vfs.image();
    let mut bytes = image.read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    image.put(&path, &bytes);
    let vfs = disk_of(image);
    let known = Arc::new(Mutex::new(load(&vfs.erased(), &WHO, &[older])));

    // A failed repair leaves the corrupt file in place, because it belongs to the older snapshot.
    fail_all(&vfs, CallKind::Rename, Fault::Errno(EIO));
    seal(&vfs, &known, 2, &parts(&[2, 3])).unwrap_err();
    vfs.set_faults(None);
    assert_eq!(vfs.image().read(&path), Some(bytes));
    assert_eq!(vfs.image().files.len(), 3);

    let sealed = seal(&vfs, &known, 2, &parts(&[2, 3])).unwrap();
    assert_eq!(sealed.repaired, [path]);
    let after = power_loss(&vfs);
    assert_eq!(verify(&after.erased(), &WHO, older), []);
    assert_eq!(read(&after, sealed.digest).unwrap(), parts(&[2, 3]));
}

#[test]
fn a_failed_removal_is_swept_at_the_next_open() {
    let (vfs, known, digest) = published(&parts(&[1, 2]));
    fail_all(&vfs, CallKind::Remove, Fault::Errno(EIO));
    let error = retire(&vfs.erased(), &known, digest).unwrap_err();
    assert!(error.to_string().starts_with(&format!("{DIR}/{digest}.manifest")), "{error}");
    vfs.set_faults(None);
    assert_eq!(swept(&disk_of(vfs.image()), &[]).removed, 3);
}

#[test]
#[should_panic(expected = "needed file")]
fn retiring_an_unknown_snapshot_panics() {
    let _ = retire(&disk().erased(), &Known::default(), Digest([1; 32]));
}
