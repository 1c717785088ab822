//! Verdicts that depend on what the sandbox and the observer show the checker.

use std::fs;

use crate::common::{Fixture, Ran, finish};

const UNSAFE: &str = "cd data; echo new >tmp; mv tmp conf";
const SAFE: &str = "cd data; echo new >tmp; sync tmp; mv tmp conf";
const INTACT: &str = "grep -aEqx 'old|new' conf";

fn with_conf() -> Fixture {
    let fixture = Fixture::holding("conf", "old\n");
    fs::create_dir(fixture.path("other")).unwrap();
    fixture
}

/// Runs `crashcheck test` in a mount namespace, after a shell command.
fn test_after(prelude: &str, options: &[&str], script: &str) -> Ran {
    let words = [&["test", "--json", "--tears", "0", "--dir", "data"], options, &["--", "sh", "-ec", script]]
        .concat();
    let wrapper = ["unshare", "-m", "sh", "-ec", &format!("{prelude}; exec \"$@\""), "-"];
    finish(&mut with_conf().wrapped(&wrapper, &words))
}

fn test(options: &[&str], script: &str) -> Ran {
    test_after(":", options, script)
}

pub(crate) fn checker_has_the_users_umask() {
    test_after("umask 027", &["--check", &format!("[ $(umask) = 0027 ] && {INTACT}")], SAFE).ends(0);
}

pub(crate) fn message_of_a_checker_is_no_timeout() {
    let check = format!("{INTACT} || {{ echo 'no answer within 10000 ms' >&2; exit 1; }}");
    test(&["--check", &check], UNSAFE).ends(1).out_has("missing: fsync of tmp");
}

pub(crate) fn sync_covers_no_other_file_system() {
    let mount = "mount -t tmpfs none other";
    let options = ["--dir", "other", "--check", &format!("cd data; {INTACT}")];
    test_after(mount, &options, SAFE).ends(0);
    let wrong_sync = SAFE.replace("sync tmp", "sync -f ../other");
    test(&options, &wrong_sync).ends(0);
    test_after(mount, &options, &wrong_sync).ends(4).out_has("different file systems");
    test_after(mount, &[&options[..], &["--profile", "ext4"]].concat(), SAFE).ends(4).out_has("one journal");
}

pub(crate) fn link_that_only_the_sandbox_refuses_is_no_finding() {
    let check = format!("[ ! -e tmp ] || ln tmp $CRASHCHECK_DIR/../other || exit; {INTACT}");
    test(&["--check", &check], SAFE).ends(4).prints("record one directory that contains both");
    test_after("mount -t tmpfs none other", &["--check", &check], SAFE).ends(1);
}

pub(crate) fn control_can_be_overridden() {
    let check = ["--check", "[ ! -e data/conf ]"];
    test(&check, UNSAFE).ends(4).out_has("opens no file that the program changed");
    test(&[&check[..], &["--override-controls"]].concat(), UNSAFE)
        .ends(0)
        .out_has("overridden by --override-controls: the test could not");
    // A check of lengths or of names opens no file either.
    test(&["--profile", "ext4", "--check", "test -s conf"], UNSAFE).ends(0);
    test(&["--check", "[ ! -e b ] || [ -e a ]"], "cd data; : >a; sync .; : >b").ends(0);
}

pub(crate) fn pruning_misses_nothing_that_the_checker_sees() {
    // Without a time budget, pruned states are not checked again.
    let explore = |script: &str, check: &str| {
        let fixture = with_conf();
        fixture.record_shell(&[], script).ends(0);
        fixture.check(check, &["--prune", "always", "--jobs", "1", "--tears", "0", "--fail-fast"])
    };
    let install = r##"cd data; printf '#!/bin/true\n' >shell; printf "#!$PWD/shell\nexit 1\n" >tool; chmod +x shell tool
        sync tool .; echo durable-ack installed"##;
    explore(install, r#"[ ! -s "$CRASHCHECK_ACKS" ] || ./tool"#).ends(1);
    let exposes =
        "cd data; echo 1 >>log; chmod 666 conf; echo 2 >>log; echo 3 >>log; chmod 644 conf; echo 4 >>log";
    explore(exposes, "[ $(stat -c %a conf) != 666 ]").ends(1);
    let with_timer = r#"env python3 -c 'import os, signal, sys
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.0002, 0.0002)
exists = all(os.path.exists("conf") for _ in range(2000))
signal.setitimer(signal.ITIMER_REAL, 0)
sys.exit(exists and open("conf").read() not in ("old\n", "new\n"))'"#;
    explore(UNSAFE, with_timer).ends(1);
}

pub(crate) fn spare_time_goes_to_pruned_states() {
    let fixture = with_conf();
    fixture.record_shell(&[], &format!("{SAFE}; seq 300 >log")).ends(0);
    for (budget, has_pruned) in [(&[][..], true), (&["--seconds", "600"], false)] {
        let options = [&["--prune", "always", "--tears", "0", "--jobs", "1"], budget].concat();
        let coverage = &fixture.check(INTACT, &options).ends(0).json()["coverage"];
        assert_eq!(coverage["pruned_states"] != 0, has_pruned, "{coverage}");
    }
}

pub(crate) fn endless_file_is_no_recording() {
    let limited = ["sh", "-c", "ulimit -v 2000000; exec \"$@\"", "-"];
    let words = ["explore", "/dev/zero", "--check", "true"];
    finish(&mut Fixture::new().wrapped(&limited, &words)).ends(3).err_has("is not a crashcheck recording");
}

pub(crate) fn default_check_explains_what_it_finds_and_leaves_out() {
    let run = |script: &str| {
        Fixture::holding("conf", "old\n").run(&[
            "test",
            "--dir",
            "data",
            "--",
            "sh",
            "-ec",
            &format!("cd data; {script}"),
        ])
    };
    run("echo 1 >f; sync f .; echo durable-ack 1; echo 2 >f; sync f")
        .ends(1)
        .out_has("neither the old data of f");
    run("cp conf conf.1; : >conf").ends(1).out_has("neither the old data of conf");
    run("exec 3>tmp; sync tmp; mv tmp conf; echo new >&3").ends(1).out_has("neither the old data of conf");
    run("echo old >>conf; echo durable-ack old").ends(4).out_has("were there before");
    run("rm -f conf").ends(0).out_has("conf");
    run("mkdir -p new; sync .; echo job >a; sync a .; mv a new; sync new")
        .ends(1)
        .out_has("can leave both names");
}

pub(crate) fn fdatasync_covers_a_truncation() {
    let check = ["--check", r#"[ ! -s "$CRASHCHECK_ACKS" ] || [ $(wc -c <conf) = 1 ]"#];
    let script = |sync: &str| format!("cd data; truncate -s 1 conf; {sync}; echo durable-ack cut");
    test(&check, &script("sync --data conf")).ends(0);
    test(&check, &script(":")).ends(1);
}

pub(crate) fn rename_before_the_write_fails_despite_a_later_sync() {
    test(&[], "cd data; exec 3>tmp; mv tmp conf; echo new >&3; sync conf .")
        .ends(1)
        .out_has("neither the old data of conf");
}

/// A failing state has the same contents as the one just after the creation.
pub(crate) fn empty_replacement_differs_from_a_new_file() {
    let script = "cd data; : >f; sync f .; echo old >f; sync f; echo new >tmp; mv tmp f";
    let report = test(&["--jobs", "1"], script).ends(1).json();
    assert_eq!(report["flaky"]["count"], 0, "{report}");
}

pub(crate) fn replacing_the_directory_ends_the_recording() {
    for script in [
        "rm -r data; mkdir data",
        ": >data/a; mv data old; mkdir data",
        ": >data/a; rm data/*; mv -T other data",
    ] {
        test(&["--by", "ptrace"], &format!("{script}; echo new >data/conf"))
            .ends(4)
            .out_has("record the directory above it");
    }
}

pub(crate) fn program_that_writes_only_elsewhere_is_not_accused() {
    let script = "echo durable-begin a; echo a >log; sync log; echo durable-ack a";
    test(&["--expect", "log", "--check", "cat ../log"], script).ends(4).out_has("changed nothing");
}

/// The command cannot run again, because it writes to another mount.
pub(crate) fn finding_of_a_rerun_is_not_gone_without_one() {
    let fixture = Fixture::new();
    fixture.write("known.json", r#"{"classes": {"mkdir of lock before rmdir of lock": "File exists"}}"#);
    let script = "mkdir data/lock; : >/mnt/log; rmdir data/lock";
    let words = ["test", "--dir", "data", "--baseline", "known.json", "--", "sh", "-ec", script];
    let wrapper = ["unshare", "-m", "sh", "-ec", r#"mount -t tmpfs none /mnt; "$@""#, "-"];
    finish(&mut fixture.wrapped(&wrapper, &words))
        .ends(0)
        .err_has("not run again")
        .out_has("0 gone, 1 not seen");
}

/// No overlay covers the mount that holds the inbox, and the log is on another one.
pub(crate) fn rerun_changes_nothing_outside_the_sandbox() {
    let importer = "echo run >>/srv/log; item=$(ls /mnt | head -1); cp /mnt/$item data/tmp; sync data/tmp; mv data/tmp data/$item";
    for (options, last_step, report) in [
        ("", "rm /mnt/$item", "the command is not run again"),
        ("", "rm /mnt/$item || :", "must succeed when run again"),
        ("--nested 1", "rm /mnt/$item || :", "must succeed when run again"),
    ] {
        let script = r#"mount -t tmpfs none /mnt; mount -t tmpfs none /srv; touch /mnt/1 /mnt/2 /mnt/3
            "$@"; [ "$(ls /mnt | xargs)" = '2 3' ]; [ "$(cat /srv/log)" = run ]"#;
        let importer = format!("{importer}; {last_step}");
        let mut words = vec!["test", "--tears", "0", "--dir", "data"];
        words.extend(options.split_whitespace().chain(["--", "sh", "-ec", &importer]));
        finish(&mut Fixture::new().wrapped(&["unshare", "-m", "sh", "-ec", script, "-"], &words))
            .ends(0)
            .err_has(report);
    }
}
