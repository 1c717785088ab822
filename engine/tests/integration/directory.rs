//! A store in a real directory: hard links, foreign and emptied files, and concurrent creations.

use std::fs;
use std::path::Path;

use seawall::{CreateOptions, Engine, Error, Index, Store};
use seawall_testkit::fixtures::{G, Log, compact_to, dir_with_group, open_intact_dir, without_threads};

const LOG: Log = Log::text(2000);

fn small() -> CreateOptions {
    CreateOptions { segment_bytes: 64 << 10, ..CreateOptions::new(1, 1) }
}

fn create_with_entries(dir: &Path) {
    let engine = dir_with_group(dir, &small(), without_threads());
    LOG.append(&engine, 1..=3);
    engine.close().unwrap();
}

#[test]
fn a_hard_linked_segment_is_not_recycled() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("store");
    let engine = dir_with_group(&dir, &small(), without_threads());
    LOG.append(&engine, 1..=60);
    let first = fs::read_dir(&dir).unwrap().map(|e| e.unwrap().path());
    let first = first.filter(|p| p.extension().is_some_and(|e| e == "seg")).min().unwrap();
    let copy = home.path().join("backup");
    fs::hard_link(&first, &copy).unwrap();
    let before = fs::read(&copy).unwrap();
    compact_to(&engine, G, LOG.entry(50).id);
    LOG.append(&engine, 61..=300);
    engine.close().unwrap();
    assert_eq!(fs::read(&copy).unwrap(), before);
    assert_eq!(Store::open_read_only(&dir).unwrap().0.group(G).unwrap().last.index, Index(300));
}

#[test]
fn a_store_can_be_created_next_to_lost_and_found() {
    let home = tempfile::tempdir().unwrap();
    fs::create_dir(home.path().join("lost+found")).unwrap();
    create_with_entries(home.path());
    let (_, report) = Store::open_read_only(home.path()).unwrap();
    assert_eq!(report.unknown, [""; 0]);
}

#[test]
fn an_empty_identity_file_in_a_store_with_segments_is_corruption() {
    let home = tempfile::tempdir().unwrap();
    create_with_entries(home.path());
    fs::write(home.path().join("IDENTITY"), "").unwrap();
    for found in
        [Engine::open(home.path(), without_threads()).err(), Store::open_read_only(home.path()).err()]
    {
        assert!(matches!(found, Some(Error::Damaged { ref file, .. }) if file == "IDENTITY"), "{found:?}");
    }
}

#[test]
fn exactly_one_concurrent_creation_succeeds() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("store");
    let results = std::thread::scope(|scope| {
        let threads = [(); 20].map(|()| scope.spawn(|| Engine::create(&dir, &small()).map(drop)));
        threads.map(|thread| thread.join().unwrap())
    });
    let refusals: Vec<_> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    assert!(refusals.iter().all(|e| matches!(e, Error::Locked | Error::NotEmpty { .. })), "{refusals:?}");
    assert_eq!(results.len() - refusals.len(), 1);
    drop(open_intact_dir(&dir, without_threads()));
}
