//! The portable backend beyond the common contract: its caveat, its lock, and interference with its directory.

use std::fs;
use std::io::{self, ErrorKind};

use seawall::vfs::os::{OsVfs, PortableVfs};
use seawall::vfs::{Access, File, Unusual, Vfs};
use seawall::{CreateOptions, Engine, Options};

use super::kind;

const UNVERIFIED: &str = "durability is not verified";

fn created(home: &tempfile::TempDir) -> PortableVfs {
    let vfs = PortableVfs::at(home.path().join("store"));
    vfs.create_root().unwrap();
    vfs
}

fn unusual<T>(result: io::Result<T>) -> &'static str {
    let error = result.err().expect("an error");
    error.get_ref().and_then(|inner| inner.downcast_ref::<Unusual>()).expect("an unusual file").0
}

#[test]
fn only_the_portable_backend_reports_unverified_durability() {
    let home = tempfile::tempdir().unwrap();
    let vfs = created(&home);
    assert!(vfs.caveat().unwrap().unwrap().contains(UNVERIFIED));

    Engine::create(vfs.root(), &CreateOptions::new(1, 1)).unwrap();
    let (_engine, report) = Engine::open(vfs.root(), Options::default()).unwrap();
    let is_default = cfg!(any(not(target_os = "linux"), seawall_portable));
    assert_eq!(report.to_string().contains(UNVERIFIED), is_default, "{report}");
    assert!(!report.is_alarm(), "{report}");
}

#[test]
fn the_locks_of_both_backends_exclude_each_other() {
    let home = tempfile::tempdir().unwrap();
    let vfs = created(&home);
    let portable = vfs.create("f").unwrap();
    let native = OsVfs::at(vfs.root()).open("f", Access::ReadWrite).unwrap();
    assert!(portable.try_lock().unwrap());
    assert!(!native.try_lock().unwrap());
    drop(portable);
    assert!(native.try_lock().unwrap());
    assert!(!vfs.open("f", Access::ReadWrite).unwrap().try_lock().unwrap());
}

#[test]
#[cfg_attr(windows, ignore = "Windows does not rename a directory that has open files")]
fn a_directory_that_replaces_the_store_is_not_touched() {
    let home = tempfile::tempdir().unwrap();
    let vfs = created(&home);
    let file = vfs.create("f").unwrap();
    fs::rename(vfs.root(), home.path().join("moved")).unwrap();
    assert_eq!(kind(vfs.open("f", Access::Read)), ErrorKind::Other, "not reported as a lost file");

    fs::create_dir(vfs.root()).unwrap();
    fs::write(vfs.root().join("f"), "another store's").unwrap();
    assert!(!file.is_named("f").unwrap());
    for result in [
        vfs.create("g").map(drop),
        vfs.create_dir("d"),
        vfs.open("f", Access::ReadWrite).map(drop),
        vfs.rename("f", "g"),
        vfs.remove("f"),
        vfs.sync_dir(""),
    ] {
        assert!(result.unwrap_err().to_string().contains("moved or removed"));
    }
    assert_eq!(PortableVfs::at(vfs.root()).list("").unwrap(), ["f"]);
}

#[test]
#[cfg(unix)]
fn symbolic_links_and_special_files_are_refused() {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;
    let home = tempfile::tempdir().unwrap();
    let (vfs, outside) = (created(&home), home.path().join("outside"));
    fs::write(&outside, "").unwrap();
    symlink(&outside, vfs.root().join("link")).unwrap();
    symlink(home.path(), vfs.root().join("dir")).unwrap();
    let _socket = UnixListener::bind(vfs.root().join("socket")).unwrap();
    assert_eq!(unusual(vfs.open("link", Access::ReadWrite)), "a symbolic link");
    assert_eq!(unusual(vfs.create("dir/new")), "a symbolic link");
    assert_eq!(unusual(vfs.remove("dir/outside")), "a symbolic link");
    assert_eq!(unusual(vfs.open("socket", Access::Read)), "not a regular file");
}

#[test]
fn hard_links_are_refused_except_to_read_a_shared_file() {
    let home = tempfile::tempdir().unwrap();
    let (vfs, outside) = (created(&home), home.path().join("outside"));
    fs::write(&outside, "").unwrap();
    fs::hard_link(&outside, vfs.root().join("1.seg")).unwrap();
    assert!(vfs.open("1.seg", Access::Again).unwrap().is_shared().unwrap());
    assert!(unusual(vfs.open("1.seg", Access::Read)).contains("hard link"));
    vfs.create("SHARED").unwrap();
    vfs.open("1.seg", Access::Read).expect("shared with a checkpoint");
    assert!(unusual(vfs.open("1.seg", Access::ReadWrite)).contains("hard link"));
}

#[test]
#[cfg(unix)]
fn files_and_directories_are_private() {
    use std::os::unix::fs::MetadataExt;
    let home = tempfile::tempdir().unwrap();
    let vfs = created(&home);
    vfs.create_dir("d").unwrap();
    vfs.create("d/f").unwrap();
    let mode = |path| fs::metadata(vfs.root().join(path)).unwrap().mode() & 0o777;
    assert_eq!(["", "d", "d/f"].map(mode), [0o700, 0o700, 0o600]);
}
