//! A store in a real directory: hard links, foreign, emptied and replaced files, and concurrent creations.

use std::fs;
use std::path::Path;

use seawall::{CreateOptions, Engine, Error, Index, Mirror, MirrorMode, Options, Store, Vote};
use seawall_testkit::fixtures::{
    G, Log, compact_to, dir_with_group, open_intact_dir, read_tree, stored, without_threads,
};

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

/// Gives each file a new inode with these contents, as unpacking an archive does.
#[cfg(unix)]
fn unpack(dir: &Path, files: impl IntoIterator<Item = (String, Vec<u8>)>) {
    fs::create_dir_all(dir.join("snapshots")).unwrap();
    for (name, bytes) in files {
        fs::write(dir.join("new"), bytes).unwrap();
        fs::rename(dir.join("new"), dir.join(name)).unwrap();
    }
}

#[cfg(unix)]
fn replace(dir: &Path, ending: &str) {
    unpack(dir, read_tree(dir).into_iter().filter(|(name, _)| name.ends_with(ending)));
}

#[cfg(unix)]
#[test]
fn a_handle_that_has_lost_a_name_acknowledges_nothing_more() {
    let changes: [fn(&Path); 6] = [
        |dir| replace(dir, "IDENTITY"),
        |dir| replace(dir, "HIGHWATER"),
        |dir| replace(dir, ".seg"),
        |dir| replace(dir, ""),
        |dir| fs::remove_file(dir.join("HIGHWATER")).unwrap(),
        |dir| {
            let files = read_tree(dir);
            fs::rename(dir, dir.with_extension("old")).unwrap();
            unpack(dir, files);
        },
    ];
    for (nth, change) in changes.into_iter().enumerate() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("store");
        let engine = dir_with_group(&dir, &small(), without_threads());
        LOG.append(&engine, 1..=3);
        change(&dir);
        assert!(engine.save_vote(G, Vote::new(2, 0, [])).is_err(), "change {nth}");
        drop(engine);
        assert!(stored(&Engine::open(&dir, without_threads()).unwrap().0, G) == LOG.entries(1..=3));
    }
}

#[cfg(unix)]
#[test]
fn an_older_copy_that_is_unpacked_over_an_open_store_loses_nothing() {
    let home = tempfile::tempdir().unwrap();
    let engine = dir_with_group(&home, &small(), without_threads());
    let older = read_tree(home.path());
    LOG.append(&engine, 1..=3);
    unpack(home.path(), older);
    engine.maintain().unwrap_err();
    drop(engine);
    assert!(stored(&Engine::open(&home, without_threads()).unwrap().0, G) == LOG.entries(1..=3));
}

#[cfg(unix)]
#[test]
fn an_active_segment_that_is_replaced_by_a_symbolic_link_is_written_back() {
    let home = tempfile::tempdir().unwrap();
    let engine = dir_with_group(&home, &small(), without_threads());
    LOG.append(&engine, 1..=3);
    let names = read_tree(home.path()).into_keys();
    let active = home.path().join(names.filter(|name| name.ends_with(".seg")).max().unwrap());
    fs::remove_file(&active).unwrap();
    std::os::unix::fs::symlink("nowhere", &active).unwrap();
    engine.maintain().unwrap_err();
    drop(engine);
    assert!(stored(&Engine::open(&home, without_threads()).unwrap().0, G) == LOG.entries(1..=3));
}

#[cfg(target_os = "linux")]
#[test]
#[cfg_attr(seawall_portable, ignore = "the portable backend opens files by path")]
fn only_a_copy_of_the_store_at_its_old_path_stops_a_renamed_store() {
    let home = tempfile::tempdir().unwrap();
    let [dir, moved, other] = ["store", "moved", "other"].map(|name| home.path().join(name));
    Engine::create(&other, &CreateOptions { segment_bytes: 64 << 10, ..CreateOptions::new(1, 2) }).unwrap();
    let engine = dir_with_group(&dir, &small(), without_threads());
    fs::rename(&dir, &moved).unwrap();

    // Neither a link to itself nor a directory in place of the identity file can be read.
    std::os::unix::fs::symlink(&dir, &dir).unwrap();
    LOG.append(&engine, 1..=2);
    fs::remove_file(&dir).unwrap();
    fs::create_dir_all(dir.join("IDENTITY")).unwrap();
    LOG.append(&engine, 3..=4);
    fs::remove_dir_all(&dir).unwrap();

    fs::rename(&other, &dir).unwrap();
    LOG.append(&engine, 5..=6);
    // As with `cp`, the directory and the file keep their inodes.
    fs::copy(moved.join("IDENTITY"), dir.join("IDENTITY")).unwrap();
    engine.save_vote(G, Vote::new(2, 0, [])).unwrap_err();
}

#[cfg(unix)]
#[test]
fn replacing_the_lock_file_admits_no_second_writer() {
    for is_mirrored in [false, true] {
        let home = tempfile::tempdir().unwrap();
        let dirs = ["first", "second"].map(|name| home.path().join(name));
        create_with_entries(&dirs[0]);
        fs::create_dir(&dirs[1]).unwrap();
        let options = Options {
            mirror: is_mirrored.then(|| Mirror::new(&dirs[1], MirrorMode::Both)),
            ..without_threads()
        };
        let (engine, _) = Engine::open(&dirs[0], options.clone()).unwrap();
        dirs.iter().for_each(|dir| replace(dir, if is_mirrored { "MIRROR" } else { "IDENTITY" }));
        assert!(matches!(Engine::open(&dirs[0], options.clone()), Err(Error::Locked)));
        assert!(matches!(seawall::Salvage::of(&dirs[0]), Err(Error::Locked)));
        assert_eq!(Store::open_read_only(&dirs[0]).unwrap().0.group(G).unwrap().last.index, Index(3));
        drop(engine);
        assert!(stored(&Engine::open(&dirs[0], options).unwrap().0, G) == LOG.entries(1..=3));
    }
}
