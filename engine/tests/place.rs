//! Interference with the store's directory on Linux: renames, links and pipes in place of files, and files of other users.
#![cfg(target_os = "linux")]

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use seawall::{CreateOptions, Engine, Error, Index, Store};
use seawall_testkit::fixtures::{G, Log, dir_with_group, open_intact_dir, read_tree, without_threads};

fn small(node: u64) -> CreateOptions {
    CreateOptions { segment_bytes: 64 << 10, ..CreateOptions::new(1, node) }
}

const LOG: Log = Log::text(2000);

fn with_entries(dir: &Path, node: u64, count: u64) {
    let engine = dir_with_group(dir, &small(node), without_threads());
    LOG.append(&engine, 1..=count);
    engine.close().unwrap();
}

/// The preallocated segments in a directory.
fn spares(dir: &Path) -> Vec<fs::DirEntry> {
    let files = fs::read_dir(dir).unwrap().map(Result::unwrap);
    files.filter(|file| file.file_name().to_string_lossy().starts_with("spare-")).collect()
}

fn last(dir: &Path) -> Index {
    Store::open_read_only(dir).unwrap().0.group(G).unwrap().last.index
}

/// The only test here that changes the process's working directory.
#[test]
#[cfg_attr(seawall_portable, ignore = "the portable backend opens files by path")]
fn an_open_store_keeps_its_directory_across_chdir_and_rename() {
    let home = tempfile::tempdir().unwrap();
    std::env::set_current_dir(home.path()).unwrap();
    Engine::create("mine", &small(1)).unwrap();
    Engine::create("elsewhere/mine", &small(2)).unwrap();
    let engine = open_intact_dir(Path::new("mine"), without_threads());
    engine.create_group(G).unwrap();
    // Each step appends enough to rotate and preallocate segments.
    std::env::set_current_dir(home.path().join("elsewhere")).unwrap();
    LOG.append(&engine, 1..=100);
    assert!(Store::open_read_only("mine").unwrap().0.groups().is_empty());

    fs::rename(home.path().join("mine"), home.path().join("moved")).unwrap();
    fs::rename(home.path().join("elsewhere/mine"), home.path().join("mine")).unwrap();
    LOG.append(&engine, 101..=200);
    engine.maintain().unwrap();
    engine.close().unwrap();
    assert_eq!(last(&home.path().join("moved")), Index(200));
    let (other, report) = Store::open_read_only(home.path().join("mine")).unwrap();
    assert_eq!((other.groups().len(), other.identity().node, report.clean), (0, 2, true));
    std::env::set_current_dir("/").unwrap();
}

/// If its directory is removed, an open store reports that when asked, and when it next creates a directory entry.
#[test]
fn removal_of_the_store_directory_is_reported() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("store");
    with_entries(&dir, 1, 10);
    let engine = open_intact_dir(&dir, without_threads());
    assert!(!engine.status().removed);
    fs::rename(&dir, home.path().join("moved")).unwrap();
    assert_eq!(engine.status().removed, cfg!(seawall_portable), "only the Linux backend follows a rename");
    fs::remove_dir_all(home.path().join("moved")).unwrap();
    assert!(engine.status().removed);
    let refused = (11..=100).find_map(|index| engine.append(G, &[LOG.entry(index)]).err());
    let said = refused.expect("the next rotation must fail").to_string();
    assert!(said.contains("removed under the handle"), "{said}");
    assert!(engine.status().poison.is_some());
}

/// Replaces a file of the store with an object of the kind `by`. Returns false if that combination does not apply.
fn replaced(dir: &Path, name: &str, by: &str) -> bool {
    let (path, outside) = (dir.join(name), dir.with_extension("outside"));
    if !path.exists() {
        return false;
    }
    fs::rename(&path, &outside).unwrap();
    match by {
        "link" => symlink(&outside, &path).unwrap(),
        "hard link" if outside.is_file() => fs::hard_link(&outside, &path).unwrap(),
        "device" if outside.is_file() => symlink("/dev/full", &path).unwrap(),
        "directory" if outside.is_file() => fs::create_dir(&path).unwrap(),
        "pipe" => assert!(Command::new("mkfifo").arg(&path).status().unwrap().success()),
        "socket" => drop(std::os::unix::net::UnixListener::bind(&path).unwrap()),
        "file" if outside.is_dir() => fs::write(&path, b"no directory").unwrap(),
        _ => return false,
    }
    true
}

fn bytes_of(path: &Path) -> Vec<(String, Vec<u8>)> {
    if path.is_file() {
        return vec![(String::new(), fs::read(path).unwrap())];
    }
    read_tree(path).into_iter().collect()
}

#[test]
fn nothing_is_written_outside_through_a_link_and_nothing_hangs() {
    let home = tempfile::tempdir().unwrap();
    let sound = home.path().join("sound");
    with_entries(&sound, 1, 100);
    let names: Vec<String> =
        fs::read_dir(&sound).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    let mut cases = 0;
    for name in names.iter().map(String::as_str).chain(["quarantine"]) {
        for by in ["link", "hard link", "pipe", "socket", "device", "directory", "file"] {
            let dir = home.path().join("store");
            let copied = Command::new("cp").arg("-r").arg(&sound).arg(&dir).status().unwrap();
            assert!(copied.success());
            if replaced(&dir, name, by) {
                cases += 1;
                let before = bytes_of(&dir.with_extension("outside"));
                match Engine::open(&dir, without_threads()) {
                    Err(Error::Unusual { file, .. }) => {
                        assert!(file.contains(name), "{name} as a {by}: {file}")
                    }
                    Err(e) => panic!("{name} as a {by}: {e}"),
                    // An open does not check files that it does not need.
                    Ok((engine, _)) => {
                        LOG.append(&engine, 101..=160);
                        engine.close().unwrap();
                    }
                }
                drop(Store::open_read_only(&dir).map(|(store, _)| store.verify()));
                assert_eq!(bytes_of(&dir.with_extension("outside")), before, "{name} as a {by}");
            }
            fs::remove_dir_all(&dir).unwrap();
            drop(fs::remove_file(dir.with_extension("outside")));
            drop(fs::remove_dir_all(dir.with_extension("outside")));
        }
    }
    assert!(cases > 6 * 8, "{cases} cases");
}

#[test]
fn files_are_accessible_only_to_their_owner() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("deep/store");
    with_entries(&dir, 1, 100);
    let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
    assert_eq!(mode(&dir), 0o700);
    for entry in fs::read_dir(&dir).unwrap() {
        let path = entry.unwrap().path();
        assert_eq!(mode(&path), if path.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
    }
}

/// An unreadable directory, inside which an unprivileged user owns the directory `own`.
fn home_of_nobody() -> Option<tempfile::TempDir> {
    if fs::metadata("/proc/self").unwrap().uid() != 0 {
        println!("SKIPPED 1 test: giving files away needs root");
        return None;
    }
    let home = tempfile::tempdir().unwrap();
    fs::set_permissions(home.path(), fs::Permissions::from_mode(0o711)).unwrap();
    fs::create_dir(home.path().join("own")).unwrap();
    std::os::unix::fs::chown(home.path().join("own"), Some(65_534), Some(65_534)).unwrap();
    Some(home)
}

#[test]
fn files_created_by_root_belong_to_the_owner_of_the_directory() {
    let Some(home) = home_of_nobody() else { return };
    let dir = home.path().join("own");
    with_entries(&dir, 1, 100);
    for entry in fs::read_dir(&dir).unwrap() {
        let entry = entry.unwrap();
        assert_eq!(entry.metadata().unwrap().uid(), 65_534, "{:?}", entry.file_name());
    }
}

#[test]
fn on_a_volume_of_root_they_belong_to_the_owner_of_the_identity_file() {
    let Some(home) = home_of_nobody() else { return };
    let dir = home.path().join("own");
    with_entries(&dir, 1, 100);
    std::os::unix::fs::chown(&dir, Some(0), None).unwrap();
    LOG.append(&open_intact_dir(&dir, without_threads()), 101..=300);
    assert!(fs::read_dir(&dir).unwrap().all(|entry| entry.unwrap().metadata().unwrap().uid() == 65_534));
}

/// The environment variable that passes the directory of [`as_nobody`] to the unprivileged child.
const NOBODY: &str = "SEAWALL_TEST_OF_NOBODY";

/// Reruns a test of this file as the unprivileged user of [`home_of_nobody`].
fn as_nobody(test: &str, prepare: impl FnOnce(&Path)) {
    let Some(home) = home_of_nobody() else { return };
    prepare(home.path());
    // Run a copy, because that user may not have access to the test binary's path.
    let program = home.path().join("test");
    // If this process wrote it, a child that another test has just forked would keep it open, and the exec would fail with ETXTBSY.
    assert!(
        Command::new("cp").arg(std::env::current_exe().unwrap()).arg(&program).status().unwrap().success()
    );
    let mut command = Command::new(&program);
    command.args(["--exact", test, "--nocapture"]).env(NOBODY, home.path()).uid(65_534).gid(65_534);
    let output = command.current_dir("/").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}

#[test]
#[cfg_attr(seawall_portable, ignore = "the portable backend has no syncfs")]
fn a_store_works_under_unreadable_directories() {
    let Some(home) = std::env::var_os(NOBODY).map(std::path::PathBuf::from) else {
        as_nobody("a_store_works_under_unreadable_directories", |home| {
            fs::create_dir(home.join("drop")).unwrap();
            fs::set_permissions(home.join("drop"), fs::Permissions::from_mode(0o733)).unwrap();
        });
        return;
    };
    for unreadable in [&home, &home.join("drop")] {
        assert!(fs::read_dir(unreadable).is_err());
    }
    for dir in ["own", "drop/store", "drop/new/deep/store"] {
        with_entries(&home.join(dir), 1, 3);
    }
}

#[test]
fn a_preallocated_segment_of_another_user_is_replaced() {
    let Some(home) = std::env::var_os(NOBODY).map(std::path::PathBuf::from) else {
        as_nobody("a_preallocated_segment_of_another_user_is_replaced", |home| {
            with_entries(&home.join("own"), 1, 100);
            for spare in spares(&home.join("own")) {
                std::os::unix::fs::chown(spare.path(), Some(0), Some(0)).unwrap();
            }
        });
        return;
    };
    let dir = home.join("own");
    let engine = open_intact_dir(&dir, without_threads());
    LOG.append(&engine, 101..=300);
    engine.close().unwrap();
    assert_eq!(last(&dir), Index(300));
}

/// The preallocated segments in a directory, and whether all their blocks are allocated.
fn prepared(dir: &Path) -> (usize, bool) {
    let spares = spares(dir);
    let takes_room = |file: &fs::DirEntry| {
        let stat = file.metadata().unwrap();
        stat.blocks() * 512 >= stat.len()
    };
    (spares.len(), spares.iter().all(takes_room))
}

#[test]
#[cfg_attr(seawall_portable, ignore = "the portable backend does not detect holes")]
fn a_sparse_copy_gets_its_reserve_back() {
    let home = tempfile::tempdir().unwrap();
    let (store, copy) = (home.path().join("store"), home.path().join("copy"));
    with_entries(&store, 1, 10);
    let before = prepared(&store);
    let copied = Command::new("cp").args(["-r", "--sparse=always"]).args([&store, &copy]).status().unwrap();
    assert!(copied.success());
    assert_eq!(prepared(&copy), (before.0, false));
    let (engine, report) = Engine::open(&copy, without_threads()).unwrap();
    assert!(!report.is_alarm() && report.caveat.is_some(), "{report}");
    LOG.append(&engine, 11..=20);
    engine.maintain().unwrap();
    engine.close().unwrap();
    let (spares, take_room) = prepared(&copy);
    assert!(spares >= 4 && take_room, "{spares} {take_room}");
}

#[test]
#[cfg_attr(seawall_portable, ignore = "the portable backend has its own caveat")]
fn an_in_memory_file_system_is_reported() {
    let Ok(home) = tempfile::tempdir_in("/dev/shm") else {
        println!("SKIPPED 1 test: no file system in memory here");
        return;
    };
    Engine::create(home.path(), &small(1)).unwrap();
    let (engine, report) = Engine::open(home.path(), without_threads()).unwrap();
    assert!(report.caveat.unwrap().contains("in memory"));
    assert!(!report.is_alarm() && report.to_string().contains("warning: "));
    engine.close().unwrap();
}
