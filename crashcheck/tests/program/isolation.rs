//! Concurrent checkers must be isolated from each other.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::fixture::play;
use super::roles::PLACES;
use crate::common::{Fixture, finish};

/// Explores the recording with a checker that leaves its lock files behind.
fn explore(fixture: &Fixture, options: &[&str]) -> Command {
    let check = play("check-lock-files");
    let mut command = fixture.command(
        &[&["explore", "run.trace", "--json", "--jobs", "4", "--check", &check][..], options].concat(),
    );
    command.env("MARK", mark(fixture));
    command
}

/// A marker that is unique to this run.
fn mark(fixture: &Fixture) -> String {
    let name = fixture.home.path().file_name().unwrap().to_str().unwrap();
    format!("crashcheck-{}", name.trim_start_matches('.'))
}

/// The leftovers of this run in any temporary directory.
fn left(fixture: &Fixture, more: &Path) -> Vec<String> {
    let places = PLACES.iter().map(Path::new).chain([more]);
    let names = places.flat_map(|place| fs::read_dir(place).unwrap().flatten());
    let names = names.map(|entry| entry.path().display().to_string());
    names.filter(|name| name.contains(&mark(fixture))).collect()
}

/// A fixture with a recording, a file next to the directory, and its own temporary directory.
fn prepared() -> Fixture {
    let fixture = Fixture::of("publish-synced");
    fixture.write("beside", "as it was");
    fs::create_dir(fixture.path("named")).unwrap();
    fixture
}

/// Concurrent, consecutive, nested and fault-injection checkers never see each other's files.
pub(crate) fn temporary_directories_are_private() {
    // The last directory is not below a standard temporary one.
    let elsewhere = tempfile::tempdir_in("/root").or_else(|_| tempfile::tempdir()).unwrap();
    for usual in [true, false] {
        let fixture = prepared();
        let named = if usual { fixture.path("named") } else { elsewhere.path().to_owned() };
        for options in [&[][..], &["--nested", "3"], &["--then", "/bin/true"]] {
            let ran = finish(explore(&fixture, options).env("TMPDIR", &named)).ends(0);
            assert!(!ran.err.contains("share"), "{}", ran.err);
            assert!(ran.json()["distinct_states"].as_u64().unwrap() > 10, "{}", ran.out);
            assert_eq!(left(&fixture, &named), Vec::<String>::new());
            assert_eq!(fixture.read("beside"), "as it was");
        }
    }
}

/// A checker sees mounts below a temporary directory, and its writes to them are real.
pub(crate) fn mounts_in_temporary_directories_stay_visible() {
    let fixture = prepared();
    let inner = fixture.path("in ner");
    fs::create_dir(&inner).unwrap();
    let check = format!("{} && cat '{}/there'", play("check-nothing"), inner.display());
    let line = "mount --make-rprivate / && mount -t tmpfs none \"$1\" && echo yes > \"$1/there\" && shift && exec \"$@\"";
    let wrapper = ["unshare", "-m", "/bin/sh", "-c", line, "sh", inner.to_str().unwrap()];
    finish(
        &mut fixture.wrapped(&wrapper, &["explore", "run.trace", "--override-controls", "--check", &check]),
    )
    .ends(0);
}

/// A mount below a temporary directory is removed while the first state is being checked.
pub(crate) fn unrelated_mount_may_go_away() {
    let fixture = prepared();
    // The checker tells the wrapper through an inherited pipe that it is running, and waits for the answer.
    let line = "mkdir other && mount --make-rprivate / && mount -t tmpfs none other && mkfifo asks answers && \
                exec 8<>asks 9<>answers && { { read _ <&8; umount other; rmdir other; seq 999 >&9; } & exec \"$@\"; }";
    let wrapper = ["unshare", "-m", "/bin/sh", "-c", line, "sh"];
    let explore = [
        "explore",
        "run.trace",
        "--jobs",
        "1",
        "--override-controls",
        "--check",
        "mktemp && echo >&8 && read _ <&9",
    ];
    finish(&mut fixture.wrapped(&wrapper, &explore)).ends(0);
}

/// If no overlay can be mounted, here because of the nesting limit, one warning lists what is shared.
pub(crate) fn missing_overlay_is_reported() {
    let fixture = prepared();
    let check = play("check-publish");
    let line = "mount --make-rprivate / && mount -t tmpfs none \"$1\" && cd \"$1\" && mkdir 1u 1w 2u 2w && \
                mount -t overlay none -o lowerdir=/tmp,upperdir=\"$1/1u\",workdir=\"$1/1w\" /tmp && \
                mount -t overlay none -o lowerdir=/tmp,upperdir=\"$1/2u\",workdir=\"$1/2w\" /tmp && \
                cd \"$2\" && shift 2 && exec \"$@\"";
    let wrapper =
        ["unshare", "-m", "/bin/sh", "-c", line, "sh", "/mnt", fixture.home.path().to_str().unwrap()];
    let explore = ["explore", "run.trace", "--json", "--jobs", "3", "--check", &check];
    let ran = finish(fixture.wrapped(&wrapper, &explore).current_dir("/")).ends(0);
    assert_eq!(ran.err.matches("checkers share /tmp with").count(), 1, "{}", ran.err);
}
