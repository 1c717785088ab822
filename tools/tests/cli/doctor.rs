//! `seawall doctor`, on file systems that a machine has or that a test makes.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::{Mounted, Ran, run};

mod liar;

fn doctor(dir: &Path) -> Ran {
    run(&["doctor", dir.to_str().expect("a plain path"), "--json"], b"")
}

/// What was found of one thing.
fn finding(ran: &Ran, of: &str) -> (String, String) {
    let view: Value = serde_json::from_str(&ran.out()).unwrap_or_else(|e| panic!("{e}: {}", ran.all()));
    let findings = view["findings"].as_array().expect("a list");
    let found =
        findings.iter().find(|finding| finding["of"] == of).unwrap_or_else(|| panic!("no {of}: {view}"));
    let text = |name: &str| found[name].as_str().expect("a text").to_owned();
    (text("level"), text("what"))
}

#[test]
fn a_disk_is_fit_and_nothing_is_left_on_it() {
    let home = tempfile::tempdir().expect("a temporary directory");
    let image = home.path().join("disk");
    let file = std::fs::File::create(&image).expect("a file");
    file.set_len(400 << 20).expect("a sparse file");
    let image = image.to_str().expect("a plain path");
    assert!(Command::new("mkfs.ext4").args(["-q", image]).status().is_ok_and(|status| status.success()));
    let Some(disk) = Mounted::new(&["-o", "loop", image]) else { return };
    let ran = doctor(disk.0.path()).expect_code(0);
    assert!(finding(&ran, "file system").1.starts_with("ext4 on loop"), "{}", ran.all());
    assert_eq!(
        (finding(&ran, "sync").0, finding(&ran, "lock").0),
        ("ok".into(), "ok".into()),
        "{}",
        ran.all()
    );
    let left = std::fs::read_dir(disk.0.path()).expect("it can be listed").flatten();
    assert_eq!(left.filter(|name| name.file_name() != "lost+found").count(), 0);

    // A place that is not there yet is judged by where it would be.
    doctor(&disk.0.path().join("not/yet")).expect_code(0);

    let remount = ["-o", "remount,nobarrier"];
    let done = Command::new("mount").args(remount).arg(disk.0.path()).status();
    assert!(done.is_ok_and(|status| status.success()), "ext4 can be told not to flush");
    let ran = doctor(disk.0.path()).expect_code(1);
    assert!(finding(&ran, "file system").1.contains("mounted with nobarrier"), "{}", ran.all());
}

#[test]
fn memory_is_not_fit() {
    let Some(memory) = Mounted::new(&["-t", "tmpfs", "memory"]) else { return };
    let ran = doctor(memory.0.path()).expect_code(1);
    assert_eq!(finding(&ran, "file system").0, "unfit");
    assert!(finding(&ran, "file system").1.contains("in memory"), "{}", ran.all());
}

#[test]
fn an_overlay_is_as_good_as_its_disk_unless_it_is_volatile() {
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
fn a_file_system_that_answers_syncs_and_writes_nothing_is_found_out() {
    let home = tempfile::tempdir().expect("a temporary directory");
    let Some(_mounted) = liar::mount(home.path()) else { return };
    // A neighbour's writes can hide the lie, for a moment.
    let ran = (0..20).map(|_| doctor(home.path())).find(|ran| finding(ran, "sync").0 == "unfit");
    let ran = ran.expect("all its syncs are lies").expect_code(1);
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
fn a_place_that_cannot_be_written_to_is_an_error_with_a_next_step() {
    let ran = doctor(Path::new("/proc")).expect_code(4);
    assert!(ran.err().contains("next: "), "{}", ran.all());
}
