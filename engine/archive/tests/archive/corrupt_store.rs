//! Zeroes each sector of a log in turn between two pushes, and compares what the archive reports with what it restores.

use seawall::backup::{Backup, Purpose};
use seawall::vfs::mem::{Image, MemVfs};
use seawall::{Index, Store};
use seawall_archive::{Archive, Error, Result, Retention};
use seawall_testkit::fixtures::{
    G, Log, aligned_segments_of, edit, names_ending, newest_segment, open_intact, with_group, without_threads,
};

use crate::empty;

const LOG: Log = Log::text(100);
const SECTOR: usize = 4096;

/// What the node does after the first push.
#[derive(Clone, Copy, Debug)]
enum Step {
    Append,
    Seal,
    Restart,
    Close,
}

/// The store at the first push, and after the steps.
fn history(steps: &[Step]) -> [Image; 2] {
    let (mut vfs, mut engine) = with_group(&aligned_segments_of(128 << 10), without_threads());
    LOG.append(&engine, 1..=2);
    engine.maintain().unwrap();
    let first = vfs.image();
    for step in steps {
        match step {
            Step::Append => LOG.append(&engine, 3..=4),
            Step::Seal => _ = engine.seal_now().unwrap(),
            Step::Restart => {
                vfs = MemVfs::from_image(vfs.image());
                engine = open_intact(&vfs, without_threads());
            }
            Step::Close => {
                engine.close().unwrap();
                return [first, vfs.image()];
            }
        }
    }
    engine.maintain().unwrap();
    [first, vfs.image()]
}

fn push(archive: &Archive, store: &Image) -> Result<u64> {
    Ok(archive.push_backup(&Backup::of_vfs(MemVfs::from_image(store.clone()))?)?.point.number)
}

fn is_whole(vfs: MemVfs) -> bool {
    let (store, _) = Store::open_read_only_in(vfs).unwrap();
    let last = store.group(G).unwrap().last.index;
    store.read(G, Index(1)..last.next(), u64::MAX).is_ok_and(|entries| entries == LOG.entries(1..=last.0))
}

fn restores_everything(archive: &Archive) -> bool {
    let restored = MemVfs::new();
    archive.restore_in(None, &restored, Purpose::Checkpoint).unwrap();
    is_whole(restored)
}

fn with_each_sector_zeroed(store: &Image, mut check: impl FnMut(&Image)) {
    for name in names_ending(store, ".seg") {
        let bytes = store.read(&name).unwrap();
        for (nth, sector) in bytes.chunks(SECTOR).enumerate().filter(|(_, sector)| *sector != [0; SECTOR]) {
            println!("sector {nth} of {name}");
            let mut corrupt = store.clone();
            edit(&mut corrupt, &name, |bytes| bytes[nth * SECTOR..][..sector.len()].fill(0));
            check(&corrupt);
        }
    }
}

#[test]
fn a_bad_sector_stops_no_push_and_costs_no_intact_point() {
    use Step::{Append, Close, Restart, Seal};
    for steps in
        [&[][..], &[Close], &[Restart], &[Append], &[Append, Close], &[Append, Seal], &[Append, Restart]]
    {
        println!("{steps:?}");
        let [first, second] = history(steps);
        with_each_sector_zeroed(&second, |corrupt| {
            let (archive, _) = empty();
            push(&archive, &first).unwrap();
            let number = push(&archive, corrupt).unwrap();
            let has_loss = archive.verify().unwrap().corrupt.contains(&number);
            // An earlier push may have uploaded the file while it was intact.
            assert!(has_loss || restores_everything(&archive));
            assert!(!has_loss || !is_whole(MemVfs::from_image(corrupt.clone())));
            assert_eq!(archive.prune(&Retention::keep_last(1)).unwrap().kept, 1 + u64::from(has_loss));
            // A mirror repairs the sector in place.
            push(&archive, &second).unwrap();
            assert!(restores_everything(&archive));
        });
    }
}

#[test]
fn a_bad_sector_does_not_hide_a_rollback() {
    let [first, second] = history(&[Step::Append]);
    let (archive, _) = empty();
    push(&archive, &second).unwrap();
    let rolled_back = MemVfs::from_image(first);
    let engine = open_intact(&rolled_back, without_threads());
    LOG.term(2).append(&engine, 3..=6);
    engine.close().unwrap();
    with_each_sector_zeroed(&rolled_back.image(), |corrupt| {
        assert!(matches!(push(&archive, corrupt), Err(Error::Diverged { .. })));
    });
}

#[test]
fn a_closed_store_is_pushed_without_the_start_of_its_last_segment() {
    let [first, closed] = history(&[Step::Append, Step::Close]);
    let mut corrupt = closed.clone();
    edit(&mut corrupt, &newest_segment(&closed), |bytes| bytes[..3 * SECTOR].fill(0));
    let (archive, _) = empty();
    for store in [first, corrupt, closed] {
        push(&archive, &store).unwrap();
        assert!(restores_everything(&archive));
    }
}
