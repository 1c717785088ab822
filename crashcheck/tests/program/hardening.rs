//! Untrusted recordings, names and programs must not harm a user who runs crashcheck as root.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crashcheck::program::crash_states::{CrashPoint, MicroTrace};
use crashcheck::program::file;
use crashcheck::program::rights::{Acting, Rights};
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::sound;
use crashcheck_core::trace::{Ino, Op};

use super::fixture::{add, copy_program, me};
use crate::common::{Fixture, IS_CONFINED, finish, signal, until};

/// States are never mounted over a directory that the run needs, and no directory is created for them.
pub(crate) fn needed_directories_are_not_mounted_over() {
    let fixture = Fixture::of("publish-synced");
    let home = fixture.home.path().to_str().unwrap();
    let explore = ["explore", "run.trace", "--check", "/bin/true", "--at"];
    for place in ["/home", "/tmp", "/", "/dev", "/usr/local/bin"] {
        fixture.run(&[&explore[..], &[place]].concat()).ends(3).err_has("cannot mount states over");
    }
    let ran = finish(fixture.command(&[&explore[..], &[home]].concat()).env("HOME", home));
    ran.ends(3).err_has("which this run needs");
    fixture.explore("check-publish", &[]).ends(0);
    fs::rename(fixture.data(), fixture.path("before")).unwrap();
    fixture.explore("check-publish", &[]).ends(3).err_has("--at DIR");
    assert!(!fixture.data().exists(), "something was made");
    fixture.explore("check-publish", &["--at", "before"]).ends(0);
}

/// The name of the working directory is never interpreted by a shell.
pub(crate) fn working_directory_is_not_interpreted() {
    let fixture = Fixture::new();
    let home = fixture.path("here;touch made;");
    fs::create_dir_all(home.join("data")).unwrap();
    copy_program(me(), home.join("roles"));
    let run = |arguments: &[&str]| finish(fixture.command(arguments).current_dir(&home));
    run(&["record", "--dir", "data", "-o", "run.trace", "--", "./roles", "publish-synced", "data"]).ends(0);
    run(&["explore", "run.trace", "--check", "./roles check-publish data && true"]).ends(0);
    for place in [home.join("made"), fixture.path("made")] {
        assert!(!place.exists(), "{} was made", place.display());
    }
}

/// A tiny recording needs only a few MiB of memory, whatever offsets it claims.
pub(crate) fn small_recording_takes_little_memory() {
    let fixture = Fixture::of("publish-synced");
    let whole = fs::read(fixture.trace()).unwrap();
    // crashcheck gets 256 MiB in total.
    let limited = ["/bin/sh", "-c", r#"ulimit -v 262144; exec "$0" "$@""#];
    let show = || finish(&mut fixture.wrapped(&limited, &["show", "run.trace"]));
    show().ends(0);
    let ino = Ino(900);
    let far = |offset| Op::Write { ino, offset, data: Arc::from(&b"late"[..]) };
    let long = |len| Op::SetLen { ino, len };
    let zeros = Op::Zero { ino, offset: 0, len: 1 << 60 };
    let ops = [far(1 << 60), long(1 << 60), zeros, far(u64::MAX), far(u64::MAX - 3), long(1 << 63)];
    for (at, op) in ops.into_iter().enumerate() {
        fs::write(fixture.trace(), &whole).unwrap();
        fixture.forge(|recording| {
            add(recording, Op::Create { path: "new".to_owned(), ino });
            add(recording, op);
        });
        let (code, message) = if at < 3 { (0, "") } else { (3, "damaged") };
        show().ends(code).err_has(message);
    }
    // More zeros than crashcheck has memory, compressed to 10 KB.
    let packed = zstd::bulk::compress(&vec![0; 320 << 20], 1).unwrap();
    let bytes = [&whole[..12], blake3::hash(&packed).as_bytes(), &[0; 32], &packed].concat();
    assert!(bytes.len() < 50_000);
    fs::write(fixture.trace(), bytes).unwrap();
    show().ends(3).err_has("decompressed size exceeds the limit");
}

/// A recording that would take an hour to replay, by renaming a large tree endlessly, is rejected in seconds.
pub(crate) fn endless_renames_are_rejected() {
    let fixture = Fixture::of("publish-synced");
    fixture.forge(|recording| {
        let dirs = (0..40_000).map(|n| format!("a/{n}"));
        recording.trace.initial.dirs.extend(["a".to_owned()].into_iter().chain(dirs));
        for n in 0..40_000 {
            let [from, to] = if n % 2 == 0 { ["a", "b"] } else { ["b", "a"] }.map(str::to_owned);
            add(recording, Op::Rename { from, to });
        }
    });
    fixture.run(&["show", "run.trace"]).ends(3).err_has("moved more than");
}

/// A key that another user could have placed is not trusted.
pub(crate) fn insecure_key_is_not_trusted() {
    let fixture = Fixture::new();
    let state = fixture.path("state");
    let run = |arguments: &[&str]| finish(fixture.command(arguments).env("XDG_STATE_HOME", &state));
    let record = ["record", "--dir", "data", "-o", "run.trace", "--", "/bin/sh", "-c", "echo 1 > data/a"];
    let explore = ["explore", "run.trace", "--check", "true"];
    assert_eq!((run(&record).code, run(&explore).code), (0, 0));
    let key = state.join("crashcheck/key");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    run(&explore).ends(3).err_has("--at DIR");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    chown(&key, Some(65534), None).unwrap();
    run(&explore).ends(3).err_has("--at DIR");
}

/// A genuine recording that compresses very well can be read back.
pub(crate) fn compressible_recording_round_trips() {
    let fixture = Fixture::of("publish-synced");
    let write = Op::Write { ino: Ino(0), offset: 0, data: vec![0; 8 << 20].into() };
    fixture.forge(|recording| add(recording, write.clone()));
    assert_eq!(fixture.recording().trace.steps.last().unwrap().op, write);
    assert!(fs::metadata(fixture.trace()).unwrap().len() < 1 << 20);
}

/// Only the owner can read a recording, and the recorder keeps its umask.
pub(crate) fn recorder_keeps_its_umask_and_follows_no_link() {
    let fixture = Fixture::new();
    let lure = fixture.path("lure");
    std::os::unix::fs::symlink(&lure, fixture.path("run.partial")).unwrap();
    let script = "umask >data/mask; mkdir data/d; grep -H ^Umask /proc/*/status >data/all; true";
    let record = ["record", "--dir", "data", "-o", "run.trace", "--", "/bin/sh", "-c", script];
    finish(&mut fixture.wrapped(&["/bin/sh", "-c", r#"umask 027; exec "$0" "$@""#], &record)).ends(0);
    let mode = |path: PathBuf| fs::symlink_metadata(path).unwrap().mode() & 0o7777;
    assert_eq!((mode(fixture.path("data/mask")), mode(fixture.path("data/d"))), (0o640, 0o750));
    assert_eq!(fs::read_to_string(fixture.path("data/mask")).unwrap().trim(), "0027");
    assert!(!lure.exists(), "a link was followed");
    // Inspect the recording process while it runs.
    let fixture = Fixture::new();
    let head = ["record", "--dir", "data", "-o", "no.trace", "--", &me(), "sleep", "data"];
    let mut child = fixture.spawn(&head);
    until("the program does not start", || fixture.path("data/started").exists());
    let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
    signal(&child, "INT");
    child.wait().unwrap();
    let mask = status.lines().find_map(|line| line.strip_prefix("Umask:")).unwrap().trim();
    assert_ne!(mask, "0000");
}

/// With `--user`, neither the workload nor the checker has any privileges.
pub(crate) fn user_option_drops_privileges() {
    let fixture = Fixture::new();
    fixture.open_to_all();
    let user = ["--user", "nobody"];
    for more in [&[][..], &["--no-ptrace"], &["--by", "ptrace"]] {
        // With ptrace alone there is no PID namespace, but the command is still unprivileged.
        let by_ptrace = more.first() == Some(&"--by");
        let role = if by_ptrace { "publish-synced" } else { "publish-without-rights" };
        fixture
            .record_command(&[&user, more].concat(), &["./roles", role, "data"])
            .ends(0)
            .json_has("gaps", 0);
        let made =
            fs::read_dir(fixture.data()).unwrap().map(|entry| entry.unwrap().metadata().unwrap().uid());
        assert!(made.collect::<Vec<_>>().iter().all(|uid| *uid == 65534), "{more:?}");
        fixture.shows(&["run.trace: ./roles"]);
    }
    let passes = |options: &[&str]| {
        let json = fixture.explore_with(&[&user, options].concat()).ends(0).json();
        assert!(json["distinct_states"].as_u64().unwrap() > 10, "{json}");
    };
    passes(&["--nested", "1", "--check", "./roles check-without-rights data"]);
    // A persistent checker, with a read-only file in one state.
    let script = "set -e; ./roles publish-synced data; echo one > data/closed; chmod 444 data/closed";
    fixture.record_shell(&user, script).ends(0);
    passes(&["--persistent", "--check", "./roles serve-without-rights data"]);
    for (name, message) in [("root", "that user is root"), ("no-such-user", "there is no user")] {
        fixture.explore_with(&["--user", name, "--check", "true"]).ends(2).err_has(message);
    }
}

/// Under a persistent checker, states are written with that user's permissions.
pub(crate) fn states_are_written_as_the_checkers_user() {
    let fixture = Fixture::new();
    let home = fixture.open_to_all();
    // A trap that a checker could leave.
    std::os::unix::fs::symlink(home.join("made"), fixture.path("data/link")).unwrap();
    let acting = Acting::begin(Rights { uid: 65534, gid: 65534 }).unwrap();
    let refused =
        [home.join("made"), fixture.path("data/link")].map(|path| fs::write(path, "x").unwrap_err().kind());
    fixture.write("data/own", "x");
    drop(acting);
    assert_eq!(refused, [io::ErrorKind::PermissionDenied; 2]);
    assert_eq!(fs::metadata(fixture.path("data/own")).unwrap().uid(), 65534);
    fs::write(home.join("made"), "x").unwrap();
}

/// A command run as root has no machine-wide capabilities, and a checker cannot reach other processes.
pub(crate) fn root_commands_are_confined() {
    let fixture = Fixture::new();
    for more in [&[][..], &["--no-ptrace"], &["--by", "ptrace"]] {
        fixture.record_shell(more, &format!("{IS_CONFINED} && echo x > data/f")).ends(0);
    }
    // A high ID, which no process in a fresh PID namespace has.
    let isolated = "[ -e /proc/1/status ] && [ ! -e /proc/$OUTER_PID ] && ! kill -0 $OUTER_PID 2>/dev/null && \
                 [ $(ls -d /proc/[0-9]* | wc -l) -lt 8 ]";
    let gains = "grep -q '^NoNewPrivs:[^0-9]*1' /proc/self/status";
    // Unmounting would expose all processes and the real directory, and some kernel settings run programs.
    let stays = "! umount -l /proc 2>/dev/null && ! (cd / && umount -l \"$CRASHCHECK_DIR\") 2>/dev/null && \
                 ! mknod /tmp/memory c 1 1 2>/dev/null && ! [ -w /proc/sys/kernel/core_pattern ] && \
                 ! [ -w /proc/sysrq-trigger ] && ! [ -w /sys/fs/cgroup ]";
    let check = format!("{IS_CONFINED} && {isolated} && {gains} && {stays}");
    fixture.explore_with(&["--override-controls", "--nested", "1", "--check", &check]).ends(0);
}

/// A mutated recording with a valid checksum is either rejected or has states that can be built.
pub(crate) fn mutated_recording_is_rejected_or_usable() {
    let fixture = Fixture::of("everything");
    let whole = fs::read(fixture.trace()).unwrap();
    let plain = zstd::bulk::decompress(&whole[76..], 64 << 20).unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    let mut next = |below: usize| random.usize(..below);
    let mut read = 0;
    for _ in 0..4000 {
        let mut bytes = plain.clone();
        for _ in 0..=next(3) {
            let at = next(bytes.len());
            bytes[at] = match next(3) {
                0 => bytes[at] ^ (1 << next(8)),
                1 => [0, 1, 2, 127, 128, 255, b'/', b'.'][next(8)],
                _ => bytes[next(bytes.len())],
            };
        }
        let packed = zstd::bulk::compress(&bytes, 1).unwrap();
        let file = [&whole[..12], blake3::hash(&packed).as_bytes(), &[0; 32], &packed].concat();
        let Ok(recording) = file::decode(&file, Path::new("changed")) else { continue };
        read += 1;
        let lengths = recording.trace.steps.iter().map(|step| match &step.op {
            Op::SetLen { len, .. } => *len,
            Op::Write { offset, data, .. } => offset + data.len() as u64,
            _ => 0,
        });
        assert!(lengths.max().unwrap_or(0) <= sound::LONGEST_FILE);
        let micro = MicroTrace::new(&recording.trace, Profile::PosixStrict, Unit::Sector);
        let _ = CrashPoint::at(&micro, micro.steps.len());
        let _ = (recording.acks_before(micro.steps.len()), recording.told_before(micro.steps.len()));
    }
    println!("  {read} of 4000 changed recordings were read, and their states made");
    assert!(read > 100);
}
