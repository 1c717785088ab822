//! An open keeps the other snapshots of a group whose snapshot is lost, so that a salvage can start from them.

use seawall_testkit::faults::{ENOSPC, nth};

use super::*;

/// A store whose snapshot 5 lacks its chunks. It still has the files of snapshot `other`.
fn with_lost_snapshot(other: u64) -> Image {
    let (vfs, engine) = with_group(&small(), small_chunks());
    let snapshot_files = |image: Image| image.files.into_iter().filter(|(path, _)| path.contains('/'));
    append(&engine, G, 1..=8, 1);
    publish(&engine, G, LogId::new(2, 1));
    engine.compact_prefix(G, Index(2)).unwrap();
    let older = vfs.image();
    publish(&engine, G, LogId::new(5, 1));
    engine.close().unwrap();
    let mut image = vfs.image();
    image.files.retain(|path, _| !path.ends_with(".chunk"));
    publish(&open_intact(&vfs, small_chunks()), G, LogId::new(6, 1));
    image.files.extend(snapshot_files(if other < 5 { older } else { vfs.image() }));
    image
}

/// The snapshot that a salvage keeps once the quarantined files are back, as the manual describes.
fn salvaged_snapshot(mut image: Image) -> Option<Index> {
    for copy in names_ending(&image, "-00000000-0.bytes") {
        let name = copy.replace("quarantine/snapshots-", "snapshots/").replace("-00000000-0.bytes", "");
        image.files.insert(name, image.files[&copy].clone());
    }
    salvage(&image, Some(NEW_CLUSTER)).0.groups[0].snapshot
}

#[test]
fn the_open_needs_no_space_for_them() {
    for (other, has_room_for_names) in [(2, true), (2, false), (6, true)] {
        let vfs = MemVfs::from_image(with_lost_snapshot(other));
        vfs.set_capacity(Some(0));
        vfs.fail(ENOSPC, move |call| !has_room_for_names && call.kind == CallKind::CreateDir);
        let (engine, report) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
        assert_eq!(report.quarantined.is_empty(), !has_room_for_names, "{report}");
        engine.create_group(OTHER).and_then(|()| engine.close()).unwrap();
        assert_eq!(salvaged_snapshot(vfs.image()), Some(Index(other)));
    }
}

#[test]
fn no_failed_call_of_the_open_loses_them() {
    let image = with_lost_snapshot(2);
    for failing in 0.. {
        let vfs = MemVfs::from_image(image.clone());
        let calls = Arc::new(AtomicU64::new(0));
        let counted = calls.clone();
        let is_counted = move |call: &seawall::vfs::mem::Call| {
            let counts = call.path.starts_with("snapshots") || call.path.starts_with("quarantine");
            counted.fetch_add(counts.into(), Relaxed);
            counts
        };
        vfs.track();
        vfs.fail(EIO, nth(failing, is_counted));
        drop(Engine::open_in(vfs.clone(), small_chunks()));
        for left in [vfs.image(), vfs.durable_image()].map(MemVfs::from_image) {
            Engine::open_in(left.clone(), small_chunks()).unwrap().0.close().unwrap();
            assert_eq!(salvaged_snapshot(left.image()), Some(Index(2)), "call {failing}");
        }
        if calls.load(Relaxed) <= failing {
            break;
        }
    }
}
