//! What releases of crashcheck wrote and offered still works.
//!
//! The files in `released/COMMIT/` never change. The recordings and baselines were written by the build of that commit:
//!
//! - `operations.trace` records a program that uses every kind of operation, in a directory with links and a file of
//!   8 MiB. `operations.txt` is what `crashcheck show` printed for it.
//! - `rename.trace` records a script that replaces `conf` without any sync, and `rename.baseline` is what
//!   `crashcheck explore --ratchet` wrote for it with [`CHECKER`].
//! - `server.trace`, from 8781872 on, records that script as the client of a server. The client also writes outside the directory
//!   and prints a malformed acknowledgement. `server.baseline` was written for it with `--client-only`.
//!
//! `golden/format-7.trace` never changes either. It records a script that sets modes and times.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;

use crashcheck::program::file;
use serde_json::{Value, json};

use crate::common::{CRASHCHECK, Fixture, Ran, finish, missing_for_mounting};

const RELEASES: [&str; 4] = ["948f855", "7ededbd", "ea81978", "8781872"];

const CHECKER: &str = r#"c=$(cat conf) || { echo "conf is missing" >&2; exit 1; }
if grep -q renamed "$CRASHCHECK_ACKS" && [ "$c" = old ]; then echo "promised, but conf is old" >&2; exit 1; fi
case "$c" in old | "new contents") ;; *) echo "conf is not a whole version" >&2; exit 1 ;; esac
"#;

fn golden(release: &str, name: &str) -> String {
    format!("{}/tests/released/{release}/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// A fixture with the checker as `check`, or `None` if states cannot be mounted here.
fn for_exploring() -> Option<Fixture> {
    if let Some(why) = missing_for_mounting() {
        println!("SKIPPED 1 test: {why}");
        return None;
    }
    let home = Fixture::new();
    script(&home, "check", CHECKER);
    Some(home)
}

fn script(home: &Fixture, name: &str, text: &str) {
    // Another thread may fork while this process has the file open for writing, which would make it busy.
    let write = r#"printf '#!/bin/sh\n%s' "$1" >"$2" && chmod +x "$2""#;
    finish(Command::new("sh").args(["-c", write, "sh", text]).arg(home.path(name))).ends(0);
}

/// Runs crashcheck with a key directory of its own, and asserts the exit code.
#[track_caller]
fn run(home: &Fixture, words: &[&str], code: i32) -> Ran {
    finish(home.command(words).env("XDG_STATE_HOME", home.path("state"))).ends(code)
}

/// Explores a release's `rename.trace` against the baseline `known.json`, and returns the comparison.
#[track_caller]
fn explore(home: &Fixture, release: &str, code: i32) -> Value {
    let trace = golden(release, "rename.trace");
    let words = ["explore", &trace, "--at", "data", "--check", "./check", "--ratchet", "known.json"];
    let ran = run(home, &[&words[..], &["--jobs", "1", "--json"]].concat(), code);
    // Every release tried this many states.
    ran.json_has("distinct_states", 21).json()["ratchet"].clone()
}

#[test]
fn show_lists_the_steps_that_each_release_listed() {
    for release in RELEASES {
        let shown = run(&Fixture::new(), &["show", &golden(release, "operations.trace"), "--json"], 0).json();
        let expected = fs::read_to_string(golden(release, "operations.txt")).unwrap();
        let steps = shown["steps"].as_array().unwrap();
        assert_eq!(steps.len(), expected.lines().count() - 1);
        for (step, line) in steps.iter().zip(expected.lines().skip(1)) {
            let [task, text] = ["task", "text"].map(|key| step[key].as_str().unwrap());
            assert!(line.contains(&format!("{task:20} {text}")), "{release}: {step} is not {line}");
        }
    }
}

#[test]
fn replay_lays_out_the_files_that_the_program_left() {
    for release in RELEASES {
        let home = Fixture::new();
        run(&home, &["replay", "21", &golden(release, "operations.trace"), "--into", "last"], 0);
        let read = |name: &str| fs::read(home.path("last").join(name)).unwrap();
        assert!(read("large") == vec![b'z'; 8 << 20]);
        assert_eq!(read("new/a"), [&b"mmxxxxxxxx"[..], &[0; 4990]].concat());
        assert_eq!(read("moved"), b"unnamed");
        assert_eq!(read("pointer"), b"old\n");
        assert_eq!(fs::read_link(home.path("last/link")).unwrap(), Path::new("sub"));
        assert_eq!(fs::metadata(home.path("last/new/a")).unwrap().permissions().mode() & 0o777, 0o640);
        assert!(!home.path("last/twin").exists() && !home.path("last/gone").exists());
    }
}

#[test]
fn mutate_syncs_reads_each_release() {
    let Some(home) = for_exploring() else { return };
    for release in RELEASES {
        let trace = golden(release, "operations.trace");
        let words = ["mutate-syncs", &trace, "--at", "data", "--check", "true", "--json"];
        run(&home, &words, 1).json_has("survivors", 4);
    }
}

#[test]
fn a_baseline_of_any_release_knows_the_findings_in_a_recording_of_any() {
    let Some(home) = for_exploring() else { return };
    for (baseline, recording) in RELEASES.into_iter().flat_map(|one| RELEASES.map(|other| (one, other))) {
        let bytes = fs::read(golden(baseline, "rename.baseline")).unwrap();
        home.write("known.json", &bytes);
        let expected = json!({ "written": false, "known": 2, "new": {}, "gone": {}, "unseen": {} });
        assert_eq!(explore(&home, recording, 0), expected);
        assert_eq!(fs::read(home.path("known.json")).unwrap(), bytes);
    }
}

#[test]
fn a_baseline_of_948f855_does_not_hide_another_finding() {
    let Some(home) = for_exploring() else { return };
    let baseline = fs::read_to_string(golden("948f855", "rename.baseline")).unwrap();
    for (listed, instead) in [("fsync of conf.tmp", "fsync of conf"), ("not a whole version", "unreadable")] {
        home.write("known.json", baseline.replace(listed, instead));
        let compared = explore(&home, "948f855", 1);
        let new = json!({ "fsync of conf.tmp after write of conf.tmp": "conf is not a whole version" });
        assert_eq!((&compared["known"], &compared["new"]), (&json!(1), &new));
        assert!(compared["gone"].to_string().contains(instead), "{compared}");
    }
}

#[test]
fn a_new_baseline_has_the_bytes_that_7ededbd_writes() {
    let Some(home) = for_exploring() else { return };
    explore(&home, "7ededbd", 1);
    assert_eq!(home.read("known.json"), fs::read_to_string(golden("7ededbd", "rename.baseline")).unwrap());
}

#[test]
fn recordings_keep_the_encoding_that_their_release_reads() {
    // Another version of zstd may compress the same bytes differently, and the hash and the seal depend on that.
    let parts = |file: &[u8]| (file[..12].to_vec(), zstd::decode_all(&file[76..]).unwrap());
    for (release, name) in RELEASES[1..]
        .iter()
        .flat_map(|release| ["operations.trace", "rename.trace"].map(|name| (release, name)))
        .chain([(&"8781872", "server.trace")])
    {
        let released = fs::read(golden(release, name)).unwrap();
        let written = file::encode(&file::decode(&released, Path::new(name)).unwrap());
        assert!(parts(&written) == parts(&released), "{release}/{name}");
        assert_eq!(&written[12..44], blake3::hash(&written[76..]).as_bytes());
    }
}

#[test]
fn format_7_keeps_its_encoding_and_its_metadata() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/format-7.trace");
    let (golden, home) = (fs::read(path).unwrap(), Fixture::new());
    let written = file::encode(&file::decode(&golden, Path::new(path)).unwrap());
    let parts = |file: &[u8]| (file[8], zstd::decode_all(&file[76..]).unwrap());
    assert!(golden[8] == 7 && parts(&written) == parts(&golden));

    run(&home, &["replay", "6", path, "--into", "last"], 0);
    let meta = |name: &str| fs::metadata(home.path("last").join(name)).unwrap();
    assert_eq!(["", "sticky", "new/f"].map(|name| meta(name).mode() & 0o5777), [0o750, 0o1777, 0o640]);
    assert_eq!(
        (meta("old").mtime(), meta("new/f").mtime(), meta("new/f").mtime_nsec()),
        (1000, 2000, 500_000_000)
    );
}

#[test]
fn format_8_keeps_its_encoding_and_its_context() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/format-8.trace");
    let golden = fs::read(path).unwrap();
    let written = file::encode(&file::decode(&golden, Path::new(path)).unwrap());
    let parts = |file: &[u8]| (file[8], zstd::decode_all(&file[76..]).unwrap());
    assert!(golden[8] == 8 && parts(&written) == parts(&golden));

    let Some(home) = for_exploring() else { return };
    let ran = run(&home, &["explore", path, "--at", "data", "--check", "true", "--client-only"], 0);
    ran.prints("left out: 4 crash points").prints("INFO durable-ack a").prints("/elsewhere");
}

/// Its program wrote more files outside the directory than the recorder follows.
#[test]
fn format_8_keeps_its_note_of_an_incomplete_list() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/format-8-incomplete.trace");
    let golden = fs::read(path).unwrap();
    let written = file::encode(&file::decode(&golden, Path::new(path)).unwrap());
    let [golden, written] = [golden, written].map(|file| (file[8], zstd::decode_all(&file[76..]).unwrap()));
    assert!(golden.0 == 8 && golden.1.ends_with(b"/mnt/c99\x01") && written == golden);
}

#[test]
fn a_released_recording_of_a_server_keeps_its_context_and_matches_its_baseline() {
    let Some(home) = for_exploring() else { return };
    let trace = golden("8781872", "server.trace");
    let explore = ["explore", &trace, "--at", "data", "--client-only", "--check"];
    let ran = run(&home, &[&explore[..], &["true"]].concat(), 0);
    ran.prints("left out: 3 crash points").prints("INFO durable-ack early").prints("/elsewhere");

    home.write("known.json", fs::read(golden("8781872", "server.baseline")).unwrap());
    // The malformed acknowledgement rules out a pass for a check of durability.
    let ran = run(&home, &[&explore[..], &["./check", "--baseline", "known.json", "--json"]].concat(), 4);
    let expected = json!({ "written": false, "known": 2, "new": {}, "gone": {}, "unseen": {} });
    assert_eq!(ran.json()["ratchet"], expected);
}

#[test]
fn a_recording_of_an_unknown_format_is_not_called_damaged() {
    let recording = fs::read(golden("7ededbd", "rename.trace")).unwrap();
    for version in [0, 1, 3, 4, 5, 9, u32::MAX] {
        for rest in [&recording[12..], &[]] {
            let bytes = [&recording[..8], &version.to_le_bytes(), rest].concat();
            let error = file::decode(&bytes, Path::new("run")).unwrap_err().to_string();
            assert!(error.contains(&format!("format {version}")) && !error.contains("damaged"), "{error}");
            assert_eq!(error.contains("use a newer one"), version > 8, "{error}");
        }
    }
}

#[test]
fn a_baseline_of_an_unknown_format_is_left_alone() {
    let home = Fixture::new();
    let newer = r#"{ "format": 3, "findings": [] }"#;
    home.write("known.json", newer);
    let error =
        crashcheck::program::ratchet::compare(&home.path("known.json"), &[], true).unwrap_err().to_string();
    assert!(error.contains("a newer crashcheck") && !error.contains("remove"), "{error}");
    assert_eq!(home.read("known.json"), newer);
}

#[test]
fn corruption_of_format_2_is_detected() {
    let recording = fs::read(golden("948f855", "rename.trace")).unwrap();
    for at in 12..recording.len() {
        let mut flipped = recording.clone();
        flipped[at] ^= 1 << (at % 8);
        for bytes in [&flipped, &recording[..at]] {
            let error = file::decode(bytes, Path::new("run")).unwrap_err().to_string();
            assert!(error.contains("damaged"), "byte {at}: {error}");
        }
    }
}

#[test]
fn a_short_file_of_format_2_cannot_hold_long_lists() {
    let eight_million = postcard::to_vec(&(8_usize << 20)).unwrap();
    // Empty lists come before the steps, and more of them before the call sites.
    for (empty_lists, reason) in [(4, "more steps"), (9, "lists are longer")] {
        let unpacked = [vec![0; empty_lists], eight_million.clone(), vec![0; 32 << 20]].concat();
        let packed = zstd::bulk::compress(&unpacked, 1).unwrap();
        let bytes = [&b"ccTRACE\n\x02\0\0\0"[..], blake3::hash(&packed).as_bytes(), &packed].concat();
        let error = file::decode(&bytes, Path::new("run")).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn format_2_has_no_seal_so_the_user_names_the_directory() {
    let Some(home) = for_exploring() else { return };
    let words = ["explore", &golden("948f855", "rename.trace"), "--check", "./check"];
    run(&home, &words, 3).prints("format 2").prints("--at DIR");
}

#[test]
fn block_finds_the_workload_and_the_checker_in_the_working_directory() {
    require!("mkfs.ext4");
    let home = Fixture::new();
    script(&home, "workload", "echo new >conf && sync conf && sync .");
    script(&home, "verify", "test ! -s conf || grep -q new conf");
    let words = ["block", "--fs", "ext4", "--states", "5", "--check", "./verify", "--", "./workload"];
    run(&home, &words, 0).prints("PASS");
}

/// A copy of crashcheck in `home`, as if it were installed there with nothing else on the `PATH`.
fn installed(home: &Fixture) -> Command {
    if !home.path("crashcheck").exists() {
        finish(Command::new("cp").arg(CRASHCHECK).arg(home.path(""))).ends(0);
    }
    let mut command = Command::new(home.path("crashcheck"));
    command.current_dir(&home.home).env_remove("CARGO").env("PATH", home.path("data"));
    command
}

#[test]
fn moved_commands_hand_over_to_seawall_check() {
    let home = Fixture::new();
    finish(installed(&home).arg("engine")).ends(4).prints("cargo install --locked --path crashcheck/seawall");
    script(&home, "data/seawall-check", "echo from the PATH");
    assert_eq!(finish(installed(&home).arg("kill")).ends(0).out, "from the PATH\n");

    script(&home, "seawall-check", r#"echo "$@"; exit 1"#);
    for (old, new) in [
        ("engine", "explore"),
        ("engine --json --length 2 --complete --row unused", "explore --length=2 --complete --json"),
        ("engine --scoreboard", "scoreboard gate"),
        (
            "engine --scoreboard full --progress FILE --seconds 9",
            "scoreboard full --seconds=9 --progress=FILE",
        ),
        ("engine --mutants --row Ack", "mutants --row=Ack"),
        ("engine --flip-bits --seconds 1", "flip-bits"),
        ("engine --second-reader --cases 5", "second-reader --cases=5"),
        ("engine --replicas 3 --states 7", "replicas 3 --cases=7"),
        ("engine --spec-traces 4 --out DIR", "spec-traces 4 --out=DIR"),
        ("engine --replay append.0 --profile xfs", "replay append.0 --profile=xfs"),
        ("kill --cycles 500 --json", "kill --cycles 500 --json"),
        ("kill --help", "kill --help"),
    ] {
        assert_eq!(finish(installed(&home).args(old.split(' '))).ends(1).out.trim_end(), new);
    }
    finish(installed(&home).args(["engine", "--mutants", "--flip-bits"])).ends(2);
    assert!(!run(&home, &["--help"], 0).out.contains("\n  engine"));
}

#[test]
fn under_cargo_run_seawall_check_is_built_from_the_checkout() {
    let home = Fixture::new();
    script(&home, "cargo", r#"echo "$@""#);
    script(&home, "seawall-check", "echo a stale build");
    installed(&home);
    fs::create_dir(home.path("release")).unwrap();
    fs::rename(home.path("crashcheck"), home.path("release/crashcheck")).unwrap();
    fs::rename(home.path("seawall-check"), home.path("release/seawall-check")).unwrap();

    let package = env!("CARGO_MANIFEST_DIR");
    let mut command = Command::new(home.path("release/crashcheck"));
    command.arg("engine").env("CARGO", home.path("cargo")).env("CARGO_MANIFEST_DIR", package);
    let expected = format!("run --manifest-path {package}/seawall/Cargo.toml --profile release -- explore\n");
    assert_eq!(finish(command.current_dir(&home.home)).ends(0).out, expected);
}
