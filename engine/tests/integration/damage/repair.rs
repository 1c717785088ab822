//! What a repair verifies, and what it leaves unchanged.

use seawall_testkit::fixtures::{G, corrupt, locate};

use super::*;

/// An open reads the entries of a sealed segment for as long as its trailer counts damaged ones.
#[test]
fn a_trailer_counts_the_entries_that_are_left_to_repair() {
    let (vfs, engine, _) = open(&corrupted());
    let shape = Shape { identity: engine.identity(), unit: 512, size: 32 << 10, halvings: 0 };
    let sealed = vfs.list("").unwrap().into_iter().find(|name| name.ends_with(".seg")).unwrap();
    let left = || {
        let (file, id) = (vfs.open(&sealed, Access::Read).unwrap(), segment::parse_name(&sealed).unwrap());
        let fact = look(&file, id, &shape, Position(0), false).unwrap();
        (fact.trailer().unwrap().lost, fact.len)
    };
    let (counted, len) = left();
    let after = [2, 3].map(|index| {
        engine.repair(G, &LOG.entry(index)).unwrap();
        left()
    });
    assert_eq!((counted, after), (2, [(1, len), (0, len)]));
}

/// Repairing an entry in the active segment seals that segment first. The next one must not come from the reserve.
#[test]
fn a_repair_leaves_the_reserve_alone() {
    let (vfs, engine) = store();
    engine.maintain().unwrap();
    corrupt(&vfs, &LOG.entry(2).data);
    let reserve = engine.status().reserve;
    vfs.set_capacity(Some(0));
    assert!(matches!(engine.repair(G, &LOG.entry(2)), Err(Error::NoSpace { .. })));
    assert_eq!(engine.status().reserve, reserve);
    vfs.set_capacity(None);
    assert!(engine.repair(G, &LOG.entry(2)).unwrap());
    assert_eq!(engine.status().reserve, reserve);
}

/// A corrupt row of the entry table points at the next entry's bytes, which a repair must not overwrite.
#[test]
fn a_repair_does_not_trust_a_corrupt_table() {
    let (vfs, engine) = store();
    engine.close().unwrap();
    let mut image = vfs.image();
    let place = |index| u32::try_from(locate(&image, &LOG.entry(index).data).1).unwrap().to_le_bytes();
    let (second, third) = (place(2), place(3));
    let len = u32::try_from(LOG.entry(2).data.len()).unwrap().to_le_bytes();
    let (name, row) = locate(&image, &[second, len].concat());
    edit(&mut image, &name, |bytes| bytes[row..row + 4].copy_from_slice(&third));
    let (vfs, engine, named) = open(&image);
    assert_eq!(named, [], "the tables of sealed segments are not read at open");
    assert!(matches!(engine.read(G, Index(2)..Index(3), 1), Err(Error::Damaged { .. })));
    assert!(engine.repair(G, &LOG.entry(2)).unwrap());
    assert_eq!(engine.read(G, Index(1)..Index(6), u64::MAX).unwrap(), LOG.entries(1..=5));
    assert_eq!(engine.lost(), []);
    let (_, engine, named) = reopen(&vfs, engine);
    assert_eq!(named, []);
    assert_eq!(engine.read(G, Index(1)..Index(6), u64::MAX).unwrap(), LOG.entries(1..=5));
}
