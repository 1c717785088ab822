//! Malicious recordings, and files that other users must not be able to read.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Stdio;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crashcheck::program::recording::Recording;
use crashcheck_core::image::Content;
use crashcheck_core::trace::{Ino, Op};

use super::fixture::{add, me, play, setting, traces_of};
use crate::common::{CRASHCHECK, Fixture, Ran, until};

/// A foreign recording is mounted only where the user asks, and never over a system directory.
pub(crate) fn foreign_recording_needs_at() {
    let fixture = Fixture::of("publish");
    fixture.explore("check-publish", &["--states", "40"]).ends(1);
    fixture.forge(|recording| "/etc".clone_into(&mut recording.origin.dir));
    fixture.explore("check-publish", &[]).ends(3).err_has("--at DIR");
    for systems in ["/etc", "/", "/usr/lib", "/proc/self/cwd/../../etc"] {
        fixture.explore("check-publish", &["--at", systems]).ends(3);
    }
    fs::create_dir(fixture.path("other")).unwrap();
    fixture.explore("check-publish", &["--at", "other", "--states", "40"]).ends(1);
    assert_eq!(fs::read_dir(fixture.path("other")).unwrap().count(), 0);
}

/// The directory's name is quoted, whatever it contains.
pub(crate) fn directory_name_is_quoted() {
    let fixture = Fixture::new();
    let dir = "d; touch 'stranger's file'; $(touch two)";
    fs::create_dir(fixture.path(dir)).unwrap();
    let head = ["record", "--json", "--dir", dir, "-o", "run.trace", "--"];
    fixture.run(&[&head[..], &[&me(), "publish", dir]].concat()).ends(0);
    fixture.forge(|recording| "data".clone_into(&mut recording.origin.given));
    let check = play("check-publish") + " && true";
    let at = ["explore", "run.trace", "--at", dir, "--states", "40", "--check", &check];
    fixture.run(&at).ends(1);
    let mut names: Vec<_> =
        fs::read_dir(fixture.home.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, [dir, "data", "run.trace"]);
}

/// Another user's directory replaces the state directory, and must stay untouched. The checker uses its path, which is
/// outside `/tmp` so that no overlay hides the checker's writes.
pub(crate) fn replaced_directory_is_untouched() {
    let rounds = setting("CRASHCHECK_REMOVALS", 3);
    let place = fs::canonicalize(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for round in 0..rounds {
        let fixture = Fixture { home: tempfile::tempdir_in(&place).unwrap() };
        let [data, other] = ["data", "other"].map(|name| fixture.path(name));
        [&data, &other].into_iter().try_for_each(fs::create_dir).unwrap();
        fs::write(other.join("mine"), "precious").unwrap();
        fixture.record("many");
        fixture.clear_data();
        let check = r#"for n in $(seq 200); do cd "$CRASHCHECK_DIR" && : > left && test ! -s mine || exit; done; rm *"#;
        let mut explore = fixture.command(&["explore", "run.trace", "--seconds", "60", "--check", check]);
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
        assert_eq!(names, ["mine"], "round {round}");
        assert_eq!(fixture.read("data/mine"), "precious", "round {round}");
        let ran = ran.ends(3).err_has("was removed or renamed while states were mounted there");
        assert_eq!(ran.out, "", "there is no verdict");
    }
    println!("  {rounds} times removed, renamed or replaced: nothing touched, no verdict");
}

/// One recorder runs another as its command.
pub(crate) fn second_recorder_is_refused() {
    let second = [CRASHCHECK, "record", "--dir", "data", "-o", "second", "--", "true"];
    let ran = Fixture::new().record_command(&["--by", "ptrace"], &second);
    assert!(ran.json()["exit"] == 3 && ran.err.contains("is being recorded already"), "{}", ran.err);
}

/// An impossible trace is rejected before any state is built.
pub(crate) fn impossible_recording_is_rejected() {
    let fixture = Fixture::of("publish");
    let whole = fs::read(fixture.trace()).unwrap();
    let refuse = |what: &str, change: &dyn Fn(&mut Recording)| {
        fs::write(fixture.trace(), &whole).unwrap();
        fixture.forge(change);
        let replay = ["replay", "0", "run.trace", "--into", "out"];
        let explore = ["explore", "run.trace", "--check", "/bin/true"];
        for command in [&["show", "run.trace"][..], &explore, &replay] {
            let ran = fixture.run(command);
            assert!(ran.code == 3 && ran.err.contains("damaged"), "{what}: {}{}", ran.out, ran.err);
        }
    };
    let refuse_op = |what: &str, op: Op| refuse(what, &|recording| add(recording, op.clone()));
    for path in ["../x", "/etc/x", "a/../../x", "..", ".", "", "a//b", "nul\0", "conf.tmp/in"] {
        refuse_op(path, Op::CreateDir { path: path.into() });
        refuse_op(path, Op::Create { path: path.into(), ino: Ino(900) });
        refuse_op(path, Op::Symlink { path: path.into(), target: "t".into() });
        refuse_op(path, Op::Rename { from: "conf".into(), to: path.into() });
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
    refuse_op("no file", Op::Write { ino: Ino(99), offset: 0, data: b"x"[..].into() });
    refuse_op("no name", Op::Remove { path: "never".into() });
    let data: Arc<[u8]> = b"far away"[..].into();
    let far = 1 << 63;
    refuse_op("a write", Op::Write { ino: Ino(1), offset: far, data: data.clone() });
    refuse_op("the end", Op::Write { ino: Ino(1), offset: u64::MAX - 3, data });
    refuse_op("a length", Op::SetLen { ino: Ino(1), len: far });
    refuse_op("a mark", Op::Mark(1 << 20));
    refuse("no meta", &|recording| recording.metas.truncate(1));
    refuse("an order", &|recording| recording.trace.steps[0].since = Some(9));
}

/// A state grants no privileges, and other users cannot read a recording's data.
pub(crate) fn modes_grant_nothing() {
    let fixture = Fixture::of("publish");
    assert_eq!(fs::metadata(fixture.trace()).unwrap().mode() & 0o777, 0o600);
    fixture.forge(|recording| recording.modes.values_mut().for_each(|mode| *mode = 0o6755));
    let recording = fixture.recording();
    assert!(recording.modes.values().all(|mode| *mode == 0o755) && !recording.modes.is_empty());
    let head = ["record", "--dir", "data", "-o", "second.trace", "--", "/bin/sh", "-c"];
    fixture.run(&[&head[..], &["umask 027; echo x > data/f; mkdir data/d; umask"]].concat()).ends(0);
    let mode = |name: &str| fs::metadata(fixture.data().join(name)).unwrap().mode() & 0o777;
    assert_eq!((mode("f"), mode("d")), (0o640, 0o750));
}
