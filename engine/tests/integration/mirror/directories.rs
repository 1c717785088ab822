//! Real directories that are not what a mirror expects: refusals, foreign files and hard links.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use seawall::{Epoch, RollbackGuard};
use seawall_testkit::fixtures::dir_with_group;

use super::*;

/// Every file beneath a directory, with its bytes.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()) {
        if path.is_dir() {
            found.extend(contents(&path));
        }
        found.insert(path.clone(), fs::read(path).unwrap_or_default());
    }
    found
}

fn mirrored_to(second: PathBuf) -> Options {
    with(Mirror { dir: second, ..patient(MirrorMode::Both) })
}

/// A running store without a mirror that has sealed segments.
fn plain(dir: &Path) -> Engine {
    let engine = dir_with_group(dir, &small(), Options::default());
    append(&engine, 50);
    engine
}

/// Adds a second member to the closed store in `first`.
fn bound(first: &Path, second: &Path) -> Engine {
    fs::create_dir(second).unwrap();
    let (engine, _) = Engine::open(first, mirrored_to(second.to_owned())).unwrap();
    engine.resync().unwrap();
    engine
}

fn last_file(dir: &Path, extension: &str) -> PathBuf {
    contents(dir).into_keys().rfind(|path| path.extension().is_some_and(|end| end == extension)).unwrap()
}

#[test]
fn a_refused_open_changes_nothing() {
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name);
    for name in ["plain", "truncated", "a", "corrupt-a"] {
        plain(&at(name)).close().unwrap();
    }
    fs::remove_file(last_file(&at("truncated"), "seg")).unwrap();
    let engine = bound(&at("a"), &at("b"));
    engine.checkpoint(at("checkpoint")).unwrap();
    engine.close().unwrap();
    let engine = bound(&at("corrupt-a"), &at("corrupt-b"));
    engine.snapshot_writer(GROUP, LogId::new(1, 1), b"").unwrap().publish().unwrap();
    engine.close().unwrap();
    fs::write(last_file(&at("corrupt-a"), "manifest"), "garbage").unwrap();
    fs::create_dir(at("empty")).unwrap();

    // The two directories, whether a rollback guard rejects the store, and a substring of the expected error.
    let cases = [
        ("checkpoint", "empty", false, "IsBackup"),
        ("truncated", "empty", false, "Corrupt"),
        ("plain", "empty", true, "RolledBack"),
        ("plain", "plain/snapshots", false, "InvalidOption"),
        ("plain", "plain", false, "Foreign"),
        ("plain", "checkpoint", false, "Foreign"),
        ("plain", "nowhere", false, "Missing"),
        ("plain", "b", false, "Foreign"),
        ("empty", "checkpoint", false, "Missing"),
        ("checkpoint", "b", false, "Foreign"),
        ("a", "checkpoint", false, "Foreign"),
        ("a", "empty", false, "Missing"),
        ("a", "corrupt-b", false, "Foreign"),
        ("b", "a", false, "Swapped"),
        ("a", "b", true, "RolledBack"),
        ("corrupt-a", "corrupt-b", true, "RolledBack"),
    ];
    let mut wrong = Vec::new();
    for (first, second, is_guarded, expected) in cases {
        let before = contents(home.path());
        let witness = is_guarded.then(|| RollbackGuard { epoch: Epoch(99), commits: Default::default() });
        let opened = Engine::open(at(first), Options { witness, ..mirrored_to(at(second)) }).map(drop);
        let after = contents(home.path());
        let changed: Vec<_> = after.keys().filter(|path| before.get(*path) != after.get(*path)).collect();
        if !format!("{opened:?}").contains(expected) || before != after {
            let opened = opened.map_err(|e| e.to_string());
            wrong.push(format!("{first} + {second}: {opened:?}, changed {changed:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    let (_, report) = Engine::open(at("corrupt-a"), mirrored_to(at("corrupt-b"))).unwrap();
    assert_eq!(report.repaired.len(), 1, "an open that is accepted repairs the member: {report}");
}

#[test]
fn foreign_files_do_not_block_a_new_disk_but_a_store_does() {
    for lost in Side::BOTH {
        let home = tempfile::tempdir().unwrap();
        let dirs = ["first", "second"].map(|name| home.path().join(name));
        plain(&dirs[0]).close().unwrap();
        bound(&dirs[0], &dirs[1]).close().unwrap();
        fs::remove_dir_all(&dirs[lost]).unwrap();
        let mirror =
            Mirror { dir: dirs[1].clone(), go_on_with: Some(lost.other()), ..patient(MirrorMode::Both) };
        let (engine, _) = Engine::open(&dirs[0], with(mirror)).unwrap();

        engine.checkpoint(&dirs[lost]).unwrap();
        let before = contents(&dirs[lost]);
        assert!(matches!(engine.resync_new_disk(), Err(Error::Mirror { fault: SideFault::Foreign, .. })));
        assert!(contents(&dirs[lost]) == before);

        fs::remove_dir_all(&dirs[lost]).unwrap();
        fs::create_dir_all(dirs[lost].join(".Trash-0")).unwrap();
        fs::write(dirs[lost].join("notes.previous"), "kept").unwrap();
        #[cfg(unix)]
        let _socket = std::os::unix::net::UnixListener::bind(dirs[lost].join("monitor.sock")).unwrap();
        assert!(engine.resync().is_err(), "a non-member directory is only written on request");
        engine.resync_new_disk().unwrap();
        engine.close().unwrap();
        assert_eq!(fs::read(dirs[lost].join("notes.previous")).unwrap(), b"kept");
        let (engine, report) = Engine::open(&dirs[0], mirrored_to(dirs[1].clone())).unwrap();
        assert_eq!((report.side_out, append(&engine, 0)), (None, 50));
    }
}

/// A checkpoint from before the store became a mirror shares sealed files with the first member.
#[test]
fn a_member_with_hard_links_is_resynchronised_without_changing_them() {
    let home = tempfile::tempdir().unwrap();
    let [first, second, checkpoint] = ["first", "second", "checkpoint"].map(|name| home.path().join(name));
    let engine = plain(&first);
    engine.checkpoint(&checkpoint).unwrap();
    engine.close().unwrap();
    let before = contents(&checkpoint);
    bound(&first, &second).close().unwrap();

    let away = home.path().join("away");
    fs::rename(&first, &away).unwrap();
    let mirror = Mirror { dir: second, go_on_with: Some(Side::Second), ..patient(MirrorMode::Both) };
    let (engine, _) = Engine::open(&first, with(mirror)).unwrap();
    let last = append(&engine, 5);
    fs::rename(&away, &first).unwrap();
    engine.resync().unwrap();
    engine.close().unwrap();
    assert_holds(seawall::vfs::os::OsVfs::at(&first), last);
    assert!(contents(&checkpoint) == before);
}
