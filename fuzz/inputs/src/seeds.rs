//! The stores that mutations start from, each as a list of files.

use seawall::vfs::mem::MemVfs;
use seawall::{
    CreateOptions, Digest, Driver, Engine, Entry, GroupId, Index, LogId, Options, Vote, WriteBatch,
};
pub use seawall_testkit::fixtures::read_tree;

type Files = Vec<(String, Vec<u8>)>;

/// The golden stores, and one in the current format with the identity that `segment_scan` expects.
#[must_use]
pub fn stores() -> Vec<Files> {
    let tests = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../engine/tests");
    let golden = ["golden", "golden-records", "golden-compressed"].map(|name| read_tree(&tests.join(name)));
    golden.into_iter().map(Vec::from_iter).chain(made()).collect()
}

/// A store of two groups with every kind of record, left open, and the same store closed.
fn made() -> [Files; 2] {
    let disk = MemVfs::new();
    let create =
        CreateOptions { segment_bytes: 16 << 10, unit: 512, seed: Some([7; 16]), ..CreateOptions::new(1, 1) };
    Engine::create_in(&disk, &create).expect("an empty disk");
    let options = Options { driver: Driver::Caller, zstd_level: None, ..Options::default() };
    let (engine, _) = Engine::open_in(disk.clone(), options.clone()).expect("a new store");
    for group in [GroupId(1), GroupId(9)] {
        engine.create_group(group).expect("a new group");
        engine.save_vote(group, Vote::new(1, 3, *b"vote")).expect("a first vote");
        for index in 1..=9 {
            let size = if index % 4 == 0 { 1500 } else { 30 };
            engine.append(group, &[Entry::command(index, 1, vec![b'a'; size])]).expect("the next entry");
        }
        engine.commit(group, Index(5)).expect("within the log");
        engine.truncate_suffix(group, Index(8)).expect("above the commit index");
        let mut batch = WriteBatch::new();
        batch.external_snapshot(group, LogId::new(4, 1), Digest([5; 32])).compact_prefix(group, Index(4));
        assert_eq!(engine.write(batch).expect("covered").wait(), seawall::Outcome::Durable);
    }
    drop(engine);
    let open = files(&disk);
    let (engine, _) = Engine::open_in(disk.clone(), options).expect("nothing was damaged");
    engine.close().expect("nothing fails");
    [open, files(&disk)]
}

fn files(disk: &MemVfs) -> Files {
    let image = disk.image();
    let kept = image.files.keys().filter(|name| !name.starts_with("spare-"));
    kept.map(|name| (name.clone(), image.read(name).expect("it is there"))).collect()
}
