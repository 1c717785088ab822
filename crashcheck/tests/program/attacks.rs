//! Malicious recordings, and files that other users must not be able to read.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Stdio;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crashcheck::program::file;
use crashcheck::program::recording::Recording;
use crashcheck_core::image::Content;
use crashcheck_core::trace::{Ino, Op, Step};

use super::tool::{Bench, Ran, me, play, traces_of, until};

/// A foreign recording is mounted only where the user asks, and never over a system directory.
pub(crate) fn strangers_recordings() {
    let bench = Bench::of("publish");
    assert_eq!(bench.explore("check-publish", &["--states", "40"]).code, 1);
    bench.forge(|recording| "/etc".clone_into(&mut recording.origin.dir));
    let ran = bench.explore("check-publish", &[]).ends(3);
    assert!(ran.err.contains("--at DIR"), "{}", ran.err);
    for systems in ["/etc", "/", "/usr/lib", "/proc/self/cwd/../../etc"] {
        let ran = bench.explore("check-publish", &["--at", systems]);
        assert_eq!(ran.code, 3, "{systems}: {}{}", ran.out, ran.err);
    }
    fs::create_dir(bench.home.path().join("other")).unwrap();
    bench.explore("check-publish", &["--at", "other", "--states", "40"]).ends(1);
    assert_eq!(fs::read_dir(bench.home.path().join("other")).unwrap().count(), 0);
}

/// The directory's name is quoted, whatever it contains.
pub(crate) fn words_of_a_shell() {
    let bench = Bench::new();
    let dir = "d; touch 'stranger's file'; $(touch two)";
    fs::create_dir(bench.home.path().join(dir)).unwrap();
    let head = ["record", "--json", "--dir", dir, "-o", "run.trace", "--"];
    bench.run(&[&head[..], &[&me(), "publish", dir]].concat()).ends(0);
    bench.forge(|recording| "data".clone_into(&mut recording.origin.given));
    let check = play("check-publish") + " && true";
    let at = ["explore", "run.trace", "--at", dir, "--states", "40", "--check", &check];
    bench.run(&at).ends(1);
    let mut names: Vec<_> =
        fs::read_dir(bench.home.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, [dir, "data", "run.trace"]);
}

/// Another user's directory replaces the state directory, and must stay untouched. The checker uses its path, which is
/// outside `/tmp` so that no overlay hides the checker's writes.
pub(crate) fn another_directory() {
    let rounds = super::killed::number("CRASHCHECK_REMOVALS", 3);
    let place = fs::canonicalize(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for round in 0..rounds {
        let bench = Bench { home: tempfile::tempdir_in(&place).unwrap() };
        let [data, other] = ["data", "other"].map(|name| bench.home.path().join(name));
        [&data, &other].into_iter().try_for_each(fs::create_dir).unwrap();
        fs::write(other.join("mine"), "precious").unwrap();
        bench.record("many");
        fs::remove_dir_all(&data).and_then(|()| fs::create_dir(&data)).unwrap();
        let check = r#"for n in $(seq 200); do cd "$CRASHCHECK_DIR" && : > left && test ! -s mine || exit; done; rm *"#;
        let mut explore = bench.command(&["explore", "run.trace", "--seconds", "60", "--check", check]);
        let explore = explore.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        until("no state is shown", || traces_of(&data).1 > 0);
        thread::sleep(Duration::from_millis(20 + round * 37 % 200));
        match round % 3 {
            0 => fs::remove_dir(&data).unwrap(),
            1 => fs::rename(&data, data.with_extension("old")).unwrap(),
            _ => {}
        }
        fs::rename(other, &data).unwrap();
        let ran = Ran::from(explore.wait_with_output().unwrap());
        until("a process or a mount is left", || traces_of(&data) == (0, 0));
        let names: Vec<_> = fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(
            (names, bench.read("data/mine")),
            (vec!["mine".into()], "precious".into()),
            "round {round}"
        );
        let ran = ran.ends(3);
        assert!(ran.err.contains("was removed or renamed while states were mounted there"), "{}", ran.err);
        assert_eq!(ran.out, "", "there is no verdict");
    }
    println!("  {rounds} times removed, renamed or replaced: nothing touched, no verdict");
}

/// One recorder runs another as its command.
pub(crate) fn second_recorder() {
    let second = [env!("CARGO_BIN_EXE_crashcheck"), "record", "--dir", "data", "-o", "second", "--", "true"];
    let ran = Bench::new().record_command(&["--by", "ptrace"], &second);
    assert!(ran.json()["exit"] == 3 && ran.err.contains("is being recorded already"), "{}", ran.err);
}

/// An impossible trace is rejected before any state is built.
pub(crate) fn impossible_recordings() {
    let bench = Bench::of("publish");
    let whole = fs::read(bench.trace()).unwrap();
    let refuse = |what: &str, change: &dyn Fn(&mut Recording)| {
        fs::write(bench.trace(), &whole).unwrap();
        bench.forge(change);
        let replay = ["replay", "0", "run.trace", "--into", "out"];
        let explore = ["explore", "run.trace", "--check", "/bin/true"];
        for command in [&["show", "run.trace"][..], &explore, &replay] {
            let ran = bench.run(command);
            assert_eq!(ran.code, 3, "{what}: {}{}", ran.out, ran.err);
            assert!(ran.err.contains("damaged"), "{what}: {}", ran.err);
        }
    };
    let add = |recording: &mut Recording, op: Op| {
        recording.trace.steps.push(Step { op, ..recording.trace.steps[0].clone() });
        recording.metas.push(recording.metas[0]);
    };
    for path in ["../x", "/etc/x", "a/../../x", "..", ".", "", "a//b", "nul\0", "conf.tmp/in"] {
        refuse(path, &|recording| add(recording, Op::CreateDir { path: path.into() }));
        refuse(path, &|recording| add(recording, Op::Create { path: path.into(), ino: Ino(900) }));
        refuse(path, &|recording| add(recording, Op::Symlink { path: path.into(), target: "t".into() }));
        refuse(path, &|recording| add(recording, Op::Rename { from: "conf".into(), to: path.into() }));
        refuse(path, &|recording| recording.trace.initial.links.extend([(path.into(), "t".into())]));
        refuse(path, &|recording| recording.trace.initial.dirs.extend([path.into()]));
        refuse(path, &|recording| {
            recording.trace.initial.files.insert(path.into(), Content::from_bytes(b"root"));
            recording.trace.inos.insert(path.into(), Ino(900));
        });
    }
    refuse("a file in a link", &|recording| {
        add(recording, Op::Symlink { path: "l".into(), target: "/etc".into() });
        add(recording, Op::Create { path: "l/ld.so.preload".into(), ino: Ino(900) });
    });
    refuse("no file", &|recording| {
        add(recording, Op::Write { ino: Ino(99), offset: 0, data: b"x"[..].into() })
    });
    refuse("no name", &|recording| add(recording, Op::Remove { path: "never".into() }));
    let data: Arc<[u8]> = b"far away"[..].into();
    let far = 1 << 63;
    refuse("a write", &|recording| {
        add(recording, Op::Write { ino: Ino(1), offset: far, data: data.clone() })
    });
    refuse("the end", &|recording| {
        add(recording, Op::Write { ino: Ino(1), offset: u64::MAX - 3, data: data.clone() })
    });
    refuse("a length", &|recording| add(recording, Op::SetLen { ino: Ino(1), len: far }));
    refuse("a mark", &|recording| add(recording, Op::Mark(1 << 20)));
    refuse("no meta", &|recording| recording.metas.truncate(1));
    refuse("an order", &|recording| recording.trace.steps[0].since = Some(9));
}

/// A state grants no privileges, and other users cannot read a recording's data.
pub(crate) fn modes() {
    let bench = Bench::of("publish");
    assert_eq!(fs::metadata(bench.trace()).unwrap().mode() & 0o777, 0o600);
    bench.forge(|recording| recording.modes.values_mut().for_each(|mode| *mode = 0o6755));
    let recording = file::read(&bench.trace()).unwrap();
    assert!(recording.modes.values().all(|mode| *mode == 0o755) && !recording.modes.is_empty());
    let head = ["record", "--dir", "data", "-o", "second.trace", "--", "/bin/sh", "-c"];
    bench.run(&[&head[..], &["umask 027; echo x > data/f; mkdir data/d; umask"]].concat()).ends(0);
    let mode = |name: &str| fs::metadata(bench.data().join(name)).unwrap().mode() & 0o777;
    assert_eq!((mode("f"), mode("d")), (0o640, 0o750));
}
