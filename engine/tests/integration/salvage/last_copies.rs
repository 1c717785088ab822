//! Whole segments that an automatic step would remove are quarantined on a full disk too.

use seawall::vfs::{File, Vfs};
use seawall_testkit::fixtures::corrupt;

use super::*;

fn is_quarantined(image: &Image, bytes: &[u8]) -> bool {
    names_ending(image, ".bytes").iter().any(|name| image.read(name).unwrap() == bytes)
}

#[test]
fn an_unused_segment_with_the_only_intact_copy_is_moved() {
    let (vfs, engine) = with_group(&small(), small_chunks());
    engine.close().unwrap();
    // Two pasts have the same entry, in segments with different numbers.
    let [mut current, abandoned] = [1, 0].map(|seals| {
        let vfs = MemVfs::from_image(vfs.image());
        // The simulated entropy is a counter.
        (0..=seals).for_each(|_| drop(vfs.entropy()));
        let engine = open_intact(&vfs, small_chunks());
        engine.save_vote(G, Vote::new(1, 0, [])).unwrap();
        (0..seals).for_each(|_| _ = engine.seal_now().unwrap());
        append(&engine, G, 1..=1, 1);
        engine.seal_now().and_then(|_| engine.maintain()).and_then(|()| engine.close()).unwrap();
        vfs.image()
    });
    corrupt_image(&mut current, &LOG.entry(1).data);
    let name = locate(&abandoned, &LOG.entry(1).data).0;
    current.files.insert(name.clone(), abandoned.files[&name].clone());
    let vfs = MemVfs::from_image(current);
    vfs.set_capacity(Some(0));
    let (engine, report) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
    engine.close().unwrap();
    assert!(is_quarantined(&vfs.image(), &abandoned.read(&name).unwrap()), "{report}");
    assert_eq!(Engine::open_in(vfs, small_chunks()).unwrap().1.lost, report.lost);
}

#[test]
fn a_file_in_the_place_of_the_active_segment_is_moved_if_no_copy_fits() {
    let (vfs, engine) = with_group(&small(), small_chunks());
    append(&engine, G, 1..=3, 1);
    let name = newest_segment(&vfs.image());
    let other = noise(1, 1 << 20);
    Vfs::create(&vfs, "other").unwrap().write_at(&other, 0).unwrap();
    Vfs::rename(&vfs, "other", &name).unwrap();
    vfs.leave_free(100);
    drop(engine);
    assert!(is_quarantined(&vfs.image(), &other));
    assert!(entries(&store(&vfs), G) == LOG.entries(1..=3));
}

#[test]
fn an_open_does_not_copy_a_long_segment_whose_repair_is_durable() {
    let (vfs, engine) = with_group(&aligned_segments_of(4 << 20), small_chunks());
    let entries = Log::random(100 << 10).entries(1..=3);
    engine.append(G, &entries).and_then(|()| engine.seal_now()).unwrap();
    corrupt(&vfs, &entries[1].data);
    assert!(engine.repair(G, &entries[1]).unwrap());
    let killed = MemVfs::from_image(vfs.image());
    let copies = killed.calls(|call| call.kind == CallKind::Create && call.path == "repair.new");
    drop(open_intact(&killed, small_chunks()));
    assert_eq!(copies.try_iter().count(), 0);
}

#[test]
fn a_destroyed_segment_makes_way_for_its_placeholders_although_no_copy_fits() {
    let (vfs, engine) = with_group(&small(), small_chunks());
    append(&engine, G, 1..=3, 1);
    engine.seal_now().unwrap();
    engine.save_vote(G, Vote::new(2, 0, *b"a lost vote")).and_then(|()| engine.maintain()).unwrap();
    let mut image = vfs.image();
    (0..2).for_each(|_| corrupt_image(&mut image, b"a lost vote"));
    // The group is about to retain its uncommitted entries, so the file may not be dropped.
    let garbage = noise(1, 128 << 10);
    image.put(&locate(&image, &LOG.entry(1).data).0, &garbage);
    let vfs = MemVfs::from_image(image);
    vfs.leave_free(8);
    let builder = Engine::builder().options(small_chunks()).catch_up_after_loss(true);
    let (engine, report) = builder.open_in(vfs.clone()).unwrap();
    assert!(engine.group(G).unwrap().recovering && is_quarantined(&vfs.image(), &garbage), "{report}");
}
