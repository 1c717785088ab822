//! Untrusted recordings, names and programs must not harm a user who runs crashcheck as root.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use crashcheck::program::crash_states::{CrashPoint, MicroTrace};
use crashcheck::program::file;
use crashcheck::program::rights::{Acting, Rights};
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::sound;
use crashcheck_core::trace::{Ino, Op};

use super::tool::{Bench, Ran, me, signal, until};

#[track_caller]
fn refused(ran: &Ran, says: &str) {
    assert!(ran.code == 3 && ran.err.contains(says), "{}: {}{}", ran.code, ran.out, ran.err);
}

/// States are never mounted over a directory that the run needs, and no directory is created for them.
pub(crate) fn places() {
    let bench = Bench::of("publish-synced");
    let home = bench.home.path().to_str().unwrap();
    let explore = ["explore", "run.trace", "--check", "/bin/true", "--at"];
    for place in ["/home", "/tmp", "/", "/dev", "/usr/local/bin"] {
        refused(&bench.run(&[&explore[..], &[place]].concat()), "cannot mount states over");
    }
    let ran = bench.command(&[&explore[..], &[home]].concat()).env("HOME", home).output();
    refused(&ran.unwrap().into(), "which this run needs");
    assert_eq!(bench.explore("check-publish", &[]).code, 0);
    fs::rename(bench.data(), bench.home.path().join("before")).unwrap();
    refused(&bench.explore("check-publish", &[]), "--at DIR");
    assert!(!bench.data().exists(), "something was made");
    assert_eq!(bench.explore("check-publish", &["--at", "before"]).code, 0);
}

/// The name of the working directory is never interpreted by a shell.
pub(crate) fn names_are_no_commands() {
    let bench = Bench::new();
    let home = bench.home.path().join("here;touch made;");
    fs::create_dir_all(home.join("data")).unwrap();
    fs::copy(me(), home.join("roles")).unwrap();
    let run =
        |arguments: &[&str]| -> Ran { bench.command(arguments).current_dir(&home).output().unwrap().into() };
    run(&["record", "--dir", "data", "-o", "run.trace", "--", "./roles", "publish-synced", "data"]).ends(0);
    run(&["explore", "run.trace", "--check", "./roles check-publish data && true"]).ends(0);
    for place in [home.join("made"), bench.home.path().join("made")] {
        assert!(!place.exists(), "{} was made", place.display());
    }
}

/// A tiny recording needs only a few MiB of memory, whatever offsets it claims.
pub(crate) fn small_files() {
    let bench = Bench::of("publish-synced");
    let whole = fs::read(bench.trace()).unwrap();
    // crashcheck gets 256 MiB in total.
    let show = || -> Ran {
        let line = format!("ulimit -v 262144; exec {} show run.trace", env!("CARGO_BIN_EXE_crashcheck"));
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &line]).current_dir(bench.home.path()).output().unwrap().into()
    };
    assert_eq!(show().code, 0);
    let ino = Ino(900);
    let far = |offset| Op::Write { ino, offset, data: Arc::from(&b"late"[..]) };
    let long = |len| Op::SetLen { ino, len };
    let zeros = Op::Zero { ino, offset: 0, len: 1 << 60 };
    let ops = [far(1 << 60), long(1 << 60), zeros, far(u64::MAX), far(u64::MAX - 3), long(1 << 63)];
    for (at, op) in ops.into_iter().enumerate() {
        fs::write(bench.trace(), &whole).unwrap();
        bench.forge(|recording| {
            recording.trace.steps.push(Op::Create { path: "new".to_owned(), ino }.into());
            recording.trace.steps.push(op.into());
            recording.metas.extend([recording.metas[0]; 2]);
        });
        if at < 3 { assert_eq!(show().code, 0) } else { refused(&show(), "damaged") }
    }
    // A GiB of zeros, compressed to 33 KB.
    let packed = zstd::bulk::compress(&vec![0; 1 << 30], 3).unwrap();
    let bytes = [&whole[..12], blake3::hash(&packed).as_bytes(), &[0; 32], &packed].concat();
    assert!(bytes.len() < 50_000);
    fs::write(bench.trace(), bytes).unwrap();
    refused(&show(), "decompressed size exceeds the limit");
}

/// A recording that would take an hour to replay, by renaming a large tree endlessly, is rejected in seconds.
pub(crate) fn endless_moves() {
    let bench = Bench::of("publish-synced");
    bench.forge(|recording| {
        let dirs = (0..40_000).map(|n| format!("a/{n}"));
        recording.trace.initial.dirs.extend(["a".to_owned()].into_iter().chain(dirs));
        for n in 0..40_000 {
            let [from, to] = if n % 2 == 0 { ["a", "b"] } else { ["b", "a"] }.map(str::to_owned);
            recording.trace.steps.push(Op::Rename { from, to }.into());
            recording.metas.push(recording.metas[0]);
        }
    });
    refused(&bench.run(&["show", "run.trace"]), "moved more than");
}

/// A key that another user could have planted is not trusted.
pub(crate) fn keys_of_others() {
    let bench = Bench::new();
    let state = bench.home.path().join("state");
    let run = |arguments: &[&str]| -> Ran {
        bench.command(arguments).env("XDG_STATE_HOME", &state).output().unwrap().into()
    };
    let record = ["record", "--dir", "data", "-o", "run.trace", "--", "/bin/sh", "-c", "echo 1 > data/a"];
    let explore = ["explore", "run.trace", "--check", "true"];
    assert_eq!((run(&record).code, run(&explore).code), (0, 0));
    let key = state.join("crashcheck/key");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    refused(&run(&explore), "--at DIR");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    chown(&key, Some(65534), None).unwrap();
    refused(&run(&explore), "--at DIR");
}

/// A genuine recording that compresses very well can be read back.
pub(crate) fn zeros_come_back() {
    let bench = Bench::of("publish-synced");
    let zeros: Arc<[u8]> = vec![0; 48 << 20].into();
    bench.forge(|recording| {
        recording.trace.steps.push(Op::Write { ino: Ino(0), offset: 0, data: Arc::clone(&zeros) }.into());
        recording.metas.push(recording.metas[0]);
    });
    let read = file::read(&bench.trace()).unwrap();
    let last = read.trace.steps.last().map(|step| &step.op);
    assert_eq!(last, Some(&Op::Write { ino: Ino(0), offset: 0, data: zeros }));
    assert!(fs::metadata(bench.trace()).unwrap().len() < 1 << 20);
}

/// Only the owner can read a recording, and the recorder keeps its umask.
pub(crate) fn private_files() {
    let bench = Bench::new();
    let lure = bench.home.path().join("lure");
    std::os::unix::fs::symlink(&lure, bench.home.path().join("run.partial")).unwrap();
    let line = format!(
        "umask 027; exec {} record --dir data -o run.trace -- /bin/sh -c \
         'umask >data/mask; mkdir data/d; grep -H ^Umask /proc/*/status >data/all; true'",
        env!("CARGO_BIN_EXE_crashcheck")
    );
    let mut shell = Command::new("/bin/sh");
    Ran::from(shell.args(["-c", &line]).current_dir(bench.home.path()).output().unwrap()).ends(0);
    let mode = |path: PathBuf| fs::symlink_metadata(path).unwrap().mode() & 0o7777;
    assert_eq!((mode(bench.data().join("mask")), mode(bench.data().join("d"))), (0o640, 0o750));
    assert_eq!(fs::read_to_string(bench.data().join("mask")).unwrap().trim(), "0027");
    assert!(!lure.exists(), "a link was followed");
    // Inspect the recording process while it runs.
    let bench = Bench::new();
    let head = ["record", "--dir", "data", "-o", "no.trace", "--", &me(), "sleep", "data"];
    let mut child = bench.command(&head).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    until("the program does not start", || bench.data().join("started").exists());
    let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
    assert!(signal(&child, "INT"));
    child.wait().unwrap();
    let mask = status.lines().find_map(|line| line.strip_prefix("Umask:")).unwrap().trim();
    assert_ne!(mask, "0000");
}

/// Runs the command, and gives its children the ID of this process, which they must not be able to see.
fn run_among_others(bench: &Bench, arguments: &[&str]) -> Ran {
    // A high ID, which no process in a fresh PID namespace has.
    bench.command(arguments).env("OUTER_PID", std::process::id().to_string()).output().unwrap().into()
}

/// With `--user`, neither the workload nor the checker has any privileges.
pub(crate) fn without_rights() {
    let bench = Bench::new();
    bench.open_to_all();
    chown(bench.data(), Some(65534), Some(65534)).unwrap();
    let run = |arguments: &[&str]| run_among_others(&bench, arguments);
    for more in [&[][..], &["--no-ptrace"], &["--by", "ptrace"]] {
        let head = ["record", "--json", "--dir", "data", "-o", "run.trace", "--user", "nobody"];
        // With ptrace alone there is no PID namespace, but the command is still unprivileged.
        let alone = more.first() == Some(&"--by");
        let role = if alone { "publish-synced" } else { "publish-without-rights" };
        let ran = run(&[&head[..], more, &["--", "./roles", role, "data"]].concat());
        assert_eq!((ran.code, &ran.json()["gaps"]), (0, &0.into()), "{more:?} {}{}", ran.out, ran.err);
        let made = fs::read_dir(bench.data()).unwrap().map(|entry| entry.unwrap().metadata().unwrap().uid());
        assert!(made.collect::<Vec<_>>().iter().all(|uid| *uid == 65534), "{more:?}");
        let ran = bench.show();
        assert!(ran.contains("run.trace: ./roles"), "{ran}");
    }
    let explore = ["explore", "run.trace", "--json", "--user", "nobody", "--nested", "1", "--check"];
    let ran = run(&[&explore[..], &["./roles check-without-rights data"]].concat()).ends(0);
    assert!(ran.json()["distinct_states"].as_u64().unwrap() > 10);
    // A persistent checker, with a read-only file in one state.
    let script = "./roles publish-synced data; echo one > data/closed; chmod 444 data/closed";
    let head =
        ["record", "--dir", "data", "-o", "run.trace", "--user", "nobody", "--", "/bin/sh", "-ec", script];
    assert_eq!(run(&head).code, 0);
    let explore = ["explore", "run.trace", "--json", "--user", "nobody", "--persistent", "--check"];
    let ran = run(&[&explore[..], &["./roles serve-without-rights data"]].concat()).ends(0);
    assert!(ran.json()["distinct_states"].as_u64().unwrap() > 10);
    for (name, says) in [("root", "that user is root"), ("no-such-user", "there is no user")] {
        let ran = run(&["explore", "run.trace", "--user", name, "--check", "true"]);
        assert_eq!((ran.code, ran.err.contains(says)), (2, true), "{}", ran.err);
    }
}

/// Under a persistent checker, states are written with that user's permissions.
pub(crate) fn files_of_another() {
    let bench = Bench::new();
    let home = bench.open_to_all();
    chown(bench.data(), Some(65534), Some(65534)).unwrap();
    // A trap that a checker could leave.
    std::os::unix::fs::symlink(home.join("made"), bench.data().join("link")).unwrap();
    let acting = Acting::begin(Rights { uid: 65534, gid: 65534 }).unwrap();
    let refused =
        [home.join("made"), bench.data().join("link")].map(|path| fs::write(path, "x").unwrap_err().kind());
    fs::write(bench.data().join("own"), "x").unwrap();
    drop(acting);
    assert_eq!(refused, [io::ErrorKind::PermissionDenied; 2]);
    assert_eq!(fs::metadata(bench.data().join("own")).unwrap().uid(), 65534);
    fs::write(home.join("made"), "x").unwrap();
}

/// A command run as root has no machine-wide capabilities, and a checker cannot reach other processes.
pub(crate) fn machine_and_processes() {
    let bench = Bench::new();
    // CAP_SYS_MODULE, CAP_SYS_RAWIO, CAP_SYS_BOOT, CAP_SYS_TIME.
    let bound = "[ $((0x$(sed -n 's/^CapBnd:[^0-9a-f]*//p' /proc/self/status) & 0x2430000)) -eq 0 ]";
    let run = |arguments: &[&str]| run_among_others(&bench, arguments);
    for more in [&[][..], &["--no-ptrace"], &["--by", "ptrace"]] {
        let head = ["record", "--dir", "data", "-o", "run.trace"];
        let ran =
            run(&[&head[..], more, &["--", "/bin/sh", "-ec", &format!("{bound}; echo x > data/f")]].concat());
        assert_eq!(ran.code, 0, "{more:?} {}{}", ran.out, ran.err);
    }
    // A high ID, which no process in a fresh PID namespace has.
    let alone = "[ -e /proc/1/status ] && [ ! -e /proc/$OUTER_PID ] && ! kill -0 $OUTER_PID 2>/dev/null && \
                 [ $(ls -d /proc/[0-9]* | wc -l) -lt 8 ]";
    let gains = "grep -q '^NoNewPrivs:[^0-9]*1' /proc/self/status";
    // Unmounting would expose all processes and the real directory, and some kernel settings run programs.
    let stays = "! umount -l /proc 2>/dev/null && ! (cd / && umount -l \"$CRASHCHECK_DIR\") 2>/dev/null && \
                 ! mknod /tmp/memory c 1 1 2>/dev/null && ! [ -w /proc/sys/kernel/core_pattern ] && \
                 ! [ -w /proc/sysrq-trigger ] && ! [ -w /sys/fs/cgroup ]";
    let check = format!("{bound} && {alone} && {gains} && {stays}");
    run(&["explore", "run.trace", "--nested", "1", "--check", &check]).ends(0);
}

/// A mutated recording with a valid checksum is either rejected or has states that can be built.
pub(crate) fn mutations() {
    let bench = Bench::of("everything");
    let whole = fs::read(bench.trace()).unwrap();
    let plain = zstd::bulk::decompress(&whole[76..], 64 << 20).unwrap();
    let mut seed = 1_u64;
    let mut next = |below: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(seed >> 33).unwrap() % below
    };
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
