//! States, boots and replays have the modes, owners, modification times and extended attributes that the program saw.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::fixture::RECORDERS;
use crate::common::{Fixture, finish};

/// Prints the metadata of everything in the working directory.
const LIST: &str = "find . ! -type l -printf '%p %m %U %G %T@\\n' -o -printf '%p %U\\n' | sort";
/// A tree that belongs to another user.
const PREPARE: &str = "mkdir -m 2770 shared; mkdir -m 1777 sticky; mkdir -m 500 shared.locked; mkdir -m 700 shared/in; \
    echo x >old; ln -s old link; chown -hR 65534:65534 .; chgrp 7 shared; chmod 700 .; touch -d @1000 old sticky";
/// Changes every kind of metadata, and acknowledges that.
const CHANGE: &str = "mkdir shared/new; echo x >shared/new/f; mv shared/new moved; mkdir -m 750 made; echo x >made/f; \
    chown 3:4 made/f; chmod 6710 made/f; chmod 1700 shared/in; echo y >>old; : >sticky/f; truncate -s 9 sticky/f; \
    touch -d @2000 made; ln old shared/in/twin; sync; echo durable-ack all";

fn shell(fixture: &Fixture, dir: &str, script: &str) -> String {
    finish(Command::new("sh").args(["-ec", script]).current_dir(fixture.path(dir))).ends(0).out
}

fn prepared() -> Fixture {
    let fixture = Fixture::new();
    shell(&fixture, "", "chmod 755 .");
    shell(&fixture, "data", PREPARE);
    fixture
}

/// A checker that compares the state with the real directory once everything is acknowledged, and then runs `then`.
fn same_as_data(fixture: &Fixture, then: &str) -> String {
    fixture.write("expected", shell(fixture, "data", LIST));
    let expected = fixture.path("expected");
    format!("[ ! -s $CRASHCHECK_ACKS ] || {LIST} | diff {} - >&2 || exit 1; {then}", expected.display())
}

fn replay_last(fixture: &Fixture) {
    let last = fixture.recording().trace.steps.len().to_string();
    fixture.run(&["replay", &last, "run.trace", "--into", "out"]).ends(0);
}

fn xattr(fixture: &Fixture, path: &str, name: &str) -> Option<Vec<u8>> {
    let mut value = [0; 16];
    getxattr(fixture.path(path), name, &mut value[..]).ok().map(|len| value[..len].to_vec())
}

pub(crate) fn states_have_what_the_program_saw() {
    for recorder in RECORDERS {
        let fixture = prepared();
        let has_xattrs = setxattr(fixture.path("data/old"), "user.a", b"1", XattrFlags::empty()).is_ok();
        // The copy gets its attribute while it is recorded.
        let copy = if has_xattrs { "cp --preserve=xattr old copy" } else { "true" };
        fixture.record_shell(&recorder, &format!("cd data; {copy}; {CHANGE}")).ends(0);
        let inherited = fs::metadata(fixture.path("data/moved")).unwrap();
        assert_eq!((inherited.gid(), inherited.mode() & 0o2000), (7, 0o2000), "{recorder:?}");
        fixture
            .explore_with(&["--states", "20", "--check", &same_as_data(&fixture, "")])
            .json_has("failed_states", 0)
            .json_has("distinct_states", 20);
        replay_last(&fixture);
        assert_eq!(shell(&fixture, "out", LIST), shell(&fixture, "data", LIST), "{recorder:?}");
        for path in ["out/old", "out/copy"].iter().filter(|_| has_xattrs) {
            assert_eq!(xattr(&fixture, path, "user.a").as_deref(), Some(&b"1"[..]), "{recorder:?}: {path}");
        }
    }
}

/// A file that is sealed after it was written is still writable in the states before that.
pub(crate) fn changes_apply_from_their_crash_point() {
    for recorder in RECORDERS {
        let script = "umask 77; : >data/f; sync; echo durable-ack 600; echo x >data/f; sync; echo durable-ack any; \
            echo y >data/g; chmod 400 data/f; echo durable-ack 400";
        let fixture = Fixture::of_shell(&recorder, script);
        let check = "m=$(tail -n 1 $CRASHCHECK_ACKS); [ ${m:-any} = any ] || [ $(stat -c %a f) = $m ]";
        fixture.check(check, &[]).ends(0);
    }
}

pub(crate) fn boots_have_what_the_program_saw() {
    for (dirs, user) in
        [(&["data"][..], &[][..]), (&["data", "second"], &[]), (&["data"], &["--user", "nobody"])]
    {
        let fixture = prepared();
        shell(&fixture, "", "mkdir -m 710 second; chown 5:6 second");
        shell(&fixture, "data", ": >busy; chown 65534 busy");
        let list = format!("stat -c '%a %u %g' second; cd data; {LIST} | grep -v busy");
        fixture.write("expected", shell(&fixture, "", &list));
        let boot = format!("({list}) | diff expected - >&2 && echo x >data/busy");
        let command = ["--losses", "2", "--", "sh", "-c", &boot];
        fixture.run(&[&["mount"], dirs, user, &command].concat()).ends(0);
    }
}

pub(crate) fn checker_cannot_change_later_states() {
    let fixture = prepared();
    let acks = "for i in 1 2 3 4; do echo durable-ack $i; done";
    fixture.record_shell(&[], &format!("cd data; {CHANGE}; {acks}")).ends(0);
    let mischief = "ln old other; echo z >other; rm other; chown -hR 9:9 .; touch -m . shared; chmod -R 0 .";
    let check = same_as_data(&fixture, mischief);
    fixture.explore_with(&["--jobs", "1", "--states", "120", "--check", &check]).json_has("failed_states", 0);
    // A persistent checker's states are written with its own permissions, which these modes take away.
    let each = "[ $(stat -c %a%u .) = 70065534 ] && [ $(stat -c %a shared.locked) = 500 ] && echo '{\"ok\":true}' || echo no";
    let check = format!(
        "while read -r _; do r=$({each}); mkdir -p x/y; chmod 0 x/y x shared.locked old .; echo $r; done"
    );
    let options = ["--jobs", "1", "--states", "20", "--user", "nobody", "--persistent", "--check", &check];
    fixture.explore_with(&options).json_has("failed_states", 0).json_has("distinct_states", 20);
}

pub(crate) fn forged_recording_grants_nothing() {
    let fixture = prepared();
    let has_xattrs = setxattr(fixture.path("data/old"), "trusted.a", b"1", XattrFlags::empty()).is_ok();
    fixture.record_shell(&[], &format!("cd data; {CHANGE}")).ends(0);
    replay_last(&fixture);
    assert_eq!(xattr(&fixture, "out/old", "trusted.a").is_some(), has_xattrs);
    fs::remove_dir_all(fixture.path("out")).unwrap();
    fixture.forge(|_| ());
    replay_last(&fixture);
    assert_eq!(shell(&fixture, "out", "find . ! -uid 0 -o ! -gid 0 -o -type f -perm /6000"), "");
    assert_eq!(shell(&fixture, "out", "stat -c %a . sticky made/f"), "700\n1777\n710\n");
    assert_eq!(xattr(&fixture, "out/old", "trusted.a"), None);
}
