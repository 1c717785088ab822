//! A process is killed in a rotation, before the high-water file names the new segment.

use seawall::Engine;
use seawall::vfs::mem::MemVfs;
use seawall_testkit::fixtures::{
    G, Log, OTHER, edit, locate, repair_lost, segments_of, stored, with_group, without_threads,
};

const LOG: Log = Log::text(100);

#[test]
fn a_kill_in_a_rotation_and_a_cut_older_segment_block_only_its_group() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    engine.create_group(OTHER).unwrap();
    LOG.append(&engine, 1..=40);
    let before = vfs.image();
    engine.seal_now().unwrap();
    let mut image = vfs.image();
    image.files.insert("HIGHWATER".into(), before.files["HIGHWATER"].clone());
    let (name, offset) = locate(&image, &LOG.entry(30).data);
    edit(&mut image, &name, |bytes| bytes.truncate(offset));

    let (engine, _) = Engine::open_in(MemVfs::from_image(image), without_threads()).unwrap();
    engine.append(OTHER, &LOG.of(OTHER).entries(1..=1)).unwrap();
    assert_ne!(engine.lost(), []);
    repair_lost(&engine, &LOG.entries(1..=40));
    assert!(stored(&engine, G) == LOG.entries(1..=40));
}
