//! `seawall doctor`, on existing file systems and on ones that the tests mount.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::{Bench, Mounted, Ran, run};

mod liar;

fn doctor(dir: &Path) -> Ran {
    run(&["doctor", dir.to_str().expect("a plain path"), "--json"], b"")
}

/// Returns the level and the message of the finding for the check `of`.
fn finding(ran: &Ran, of: &str) -> (String, String) {
    let view: Value = serde_json::from_str(&ran.out()).unwrap_or_else(|e| panic!("{e}: {}", ran.all()));
    let findings = view["findings"].as_array().expect("a list");
    let found =
        findings.iter().find(|finding| finding["of"] == of).unwrap_or_else(|| panic!("no {of}: {view}"));
    let text = |name: &str| found[name].as_str().expect("a text").to_owned();
    (text("level"), text("what"))
}

/// Makes an ext4 image in `home`, and mounts it.
fn ext4(home: &Bench, options: &[&str]) -> Option<Mounted> {
    let image = home.file("disk", b"");
    std::fs::File::create(&image).and_then(|file| file.set_len(400 << 20)).expect("a sparse file");
    let made = Command::new("mkfs.ext4").arg("-q").args(options).arg(&image).status();
    assert!(made.is_ok_and(|status| status.success()));
    Mounted::new(&["-o", "loop", &image])
}

#[test]
fn ext4_passes_unless_mounted_nobarrier_and_no_files_are_left() {
    let home = Bench::new();
    let Some(disk) = ext4(&home, &[]) else { return };
    let ran = doctor(disk.0.path()).expect_code(0);
    assert!(finding(&ran, "file system").1.starts_with("ext4 on loop"), "{}", ran.all());
    assert_eq!(["sync", "lock"].map(|of| finding(&ran, of).0), ["ok"; 2], "{}", ran.all());
    let left = std::fs::read_dir(disk.0.path()).expect("it can be listed").flatten();
    assert_eq!(left.filter(|name| name.file_name() != "lost+found").count(), 0);

    // A path that does not exist yet is checked on the file system that would hold it.
    doctor(&disk.0.path().join("not/yet")).expect_code(0);

    let remount = ["-o", "remount,nobarrier"];
    let done = Command::new("mount").args(remount).arg(disk.0.path()).status();
    assert!(done.is_ok_and(|status| status.success()), "the remount with nobarrier failed");
    let ran = doctor(disk.0.path()).expect_code(1);
    assert!(finding(&ran, "file system").1.contains("mounted with nobarrier"), "{}", ran.all());
}

#[test]
fn ext4_gets_a_warning_only_without_a_journal() {
    for (feature, is_warned) in [("has_journal", false), ("^has_journal", true)] {
        let home = Bench::new();
        let Some(disk) = ext4(&home, &["-O", feature]) else { return };
        let ran = doctor(disk.0.path()).expect_code(0);
        assert_eq!(ran.out().contains("ext4 has no journal"), is_warned, "{}", ran.all());
    }
}

#[test]
fn tmpfs_is_reported_as_unfit() {
    let Some(memory) = Mounted::new(&["-t", "tmpfs", "memory"]) else { return };
    let ran = doctor(memory.0.path()).expect_code(1);
    assert_eq!(finding(&ran, "file system").0, "unfit");
    assert!(finding(&ran, "file system").1.contains("in memory"), "{}", ran.all());
}

#[test]
fn overlayfs_passes_unless_it_is_volatile() {
    let home = tempfile::tempdir().expect("a temporary directory");
    let [lower, upper, work] = ["lower", "upper", "work"].map(|name| {
        let dir = home.path().join(name);
        std::fs::create_dir(&dir).expect("a directory");
        dir.display().to_string()
    });
    let layers = format!("lowerdir={lower},upperdir={upper},workdir={work}");
    {
        let Some(overlay) = Mounted::new(&["-t", "overlay", "overlay", "-o", &layers]) else { return };
        let ran = doctor(overlay.0.path());
        assert_eq!(finding(&ran, "file system").0, "ok", "{}", ran.all());
    }
    let Some(volatile) = Mounted::new(&["-t", "overlay", "overlay", "-o", &format!("{layers},volatile")])
    else {
        return;
    };
    let ran = doctor(volatile.0.path()).expect_code(1);
    assert!(finding(&ran, "file system").1.contains("volatile"), "{}", ran.all());
}

#[test]
fn a_file_system_that_ignores_fsync_is_detected() {
    let home = tempfile::tempdir().expect("a temporary directory");
    let Some(_mounted) = liar::mount(home.path()) else { return };
    // Retry, because another process's disk writes can briefly hide that the syncs write nothing.
    let ran = (0..20).map(|_| doctor(home.path())).find(|ran| finding(ran, "sync").0 == "unfit");
    let ran = ran.expect("doctor detects the ignored syncs").expect_code(1);
    assert!(finding(&ran, "sync").1.contains("in memory"), "{}", ran.all());
}

#[test]
fn a_fuse_mount_is_reported_by_the_doctor_and_by_the_library() {
    use seawall::vfs::Vfs;
    let home = tempfile::tempdir().expect("a temporary directory");
    let Some(_mounted) = liar::mount(home.path()) else { return };
    let caveat = seawall::vfs::os::OsVfs::at(home.path()).caveat().expect("statfs works");
    assert!(caveat.is_some_and(|caveat| caveat.contains("FUSE")), "{caveat:?}");
    assert_eq!(finding(&doctor(home.path()), "file system").0, "note");
}

#[test]
fn an_unwritable_directory_is_an_error_with_a_next_step() {
    doctor(Path::new("/proc")).expect_code(4).err_has("next: ");
}
