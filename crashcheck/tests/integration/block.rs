//! Block mode and calibration, end to end. Without root, loop devices or FUSE, each test prints `SKIPPED` and the
//! reason.

use std::fs;
use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use crashcheck::block::fs::FileSystem;
use crashcheck::block::log::{self, END, Entry, START};
use crashcheck::block::mounts::{MOUNTED, file, is_free, unmount, within};
use crashcheck::block::present::Loop;
use serde_json::Value;

use crate::common::{Fixture, Ran, devices_of, finish, of_processes, signal, until};

#[track_caller]
pub(super) fn check(args: &[&str], code: i32) -> Ran {
    Fixture::new().run(args).ends(code)
}

/// Three values, each renamed over the one before and acknowledged; with or without the syncs.
fn replaces(synced: bool) -> String {
    let sync = if synced { "sync t; mv t f; sync ." } else { "mv t f" };
    format!("for i in 1 2 3; do echo $i > t; {sync}; echo \"durable-ack $i\"; done; echo not an ack; sync")
}

/// The value is at least the last that was acknowledged.
const AT_LEAST: &str = "last=$(tail -n 1 \"$CRASHCHECK_ACKS\"); [ -z \"$last\" ] && exit 0; \
     [ \"$(cat f)\" -ge \"$last\" ] || { echo \"lost an acknowledged value\" >&2; exit 1; }";

#[test]
fn a_store_that_syncs_passes_on_each_file_system() {
    let passes_on = |fs: &str| {
        require!(&format!("mkfs.{fs}"));
        let options = ["block", "--fs", fs, "--states", "30", "--check", AT_LEAST, "--json"];
        let ran = check(&[&options[..], &["--", "sh", "-c", &replaces(true)]].concat(), 0);
        let value = ran.json_has("verdict", "PASS").json_has("acks", 3).json();
        for key in ["states", "distinct_states", "writes", "flushes"] {
            assert!(value[key].as_u64().expect(key) > 2, "{fs} {key}: {value}");
        }
        assert!(value["states_per_second"].as_f64().expect("a rate") > 0.0);
    };
    ["ext4", "xfs", "btrfs"].into_iter().for_each(passes_on);
}

#[test]
fn a_missing_sync_is_found_and_replayed_from_the_log() {
    require!("mkfs.ext4");
    let dir = tempfile::tempdir().expect("a directory");
    let log = dir.path().join("log");
    let log = log.to_str().expect("UTF-8");
    let workload = replaces(false);
    let recorded = [
        "block", "--states", "40", "--check", AT_LEAST, "--json", "--save", log, "--", "sh", "-c", &workload,
    ];
    let value = check(&recorded, 1).json();
    assert_eq!(value["verdict"], "FAIL");
    assert_eq!(value["classes"][0]["symptom"], "lost an acknowledged value", "{value}");
    // The log holds the device from its first byte: another program could replay it.
    let bytes = fs::read(log).expect("the log");
    assert_eq!(bytes[..8], *b"rhswfsj\0");
    let again = check(&["block", "--load", log, "--states", "60", "--check", AT_LEAST, "--json"], 1).json();
    assert_eq!(again["acks"], 3);
    let state = again["classes"][0]["state"].as_str().expect("a state");
    check(&["block", "--load", log, "--check", AT_LEAST, "--replay", state], 1)
        .prints("FAIL: lost an acknowledged value");
    check(&["block", "--load", log, "--check", "true", "--replay", state], 0);
    check(&["block", "--load", log, "--replay", "1.k0"], 3);
}

#[test]
fn a_checker_cannot_harm_what_a_link_leads_to() {
    require!("mkfs.ext4");
    let home = Fixture::new();
    home.write("data/file", "real\n");
    let file = home.path("data/file").display().to_string();
    let run = |workload: &str| {
        let check = "[ ! -e link ] || { grep real link && : >link; }";
        home.run(&["block", "--states", "10", "--check", check, "--", "sh", "-ec", workload])
    };
    let ran = run(&format!("ln -s {file} link; sync ."));
    assert_eq!(home.read("data/file"), "real\n");
    ran.ends(0);
    run("ln -s / root; sync .; rm root; sync .").ends(3).prints("cannot be protected");
}

#[test]
fn each_error_has_its_message_and_exit_code() {
    require!("mkfs.ext4");
    for (options, message) in [
        (&["--", "sh", "-c", "exit 7"][..], "the workload failed: exit status: 7"),
        (&["--workload-seconds", "1", "--", "sleep", "100"], "took longer than 1 s"),
        (&["--check", "sleep 100", "--check-seconds", "1", "--", "true"], "the checker took longer than 1 s"),
        (&["--check", "kill -SEGV $$", "--", "true"], "killed by signal 11"),
        (&["--", "./no-such-program"], "cannot start ./no-such-program"),
    ] {
        check(&[&["block"], options].concat(), 3).prints(message);
    }
    let full = ["block", "--max-log-mib", "1", "--", "sh", "-c", "head -c 4000000 /dev/zero > f; sync"];
    check(&full, 4).prints("NOT-MEASURED").prints("--max-log-mib");
    let fixture = Fixture::new();
    fixture.write("damaged", [7; 4096]);
    fixture.run(&["block", "--load", "damaged"]).ends(3).prints("not a log of dm-log-writes");
    check(&["block"], 2);
}

#[test]
fn without_root_block_mode_is_refused() {
    require!("unshare");
    let ran = finish(&mut Fixture::new().wrapped(&["unshare", "--user"], &["block", "--", "true"]));
    if ran.err.contains("unshare failed") {
        return println!("SKIPPED 1 test, without_root_block_mode_is_refused: {}", ran.err);
    }
    ran.ends(4).err_has("needs root");
}

/// A device size that no other test uses, which identifies this test's loop devices.
const ODD_MIB: u64 = 19;

/// Whether the command line of any process contains `text`.
pub(super) fn is_running(text: &str) -> bool {
    of_processes("cmdline").any(|command| command.contains(text))
}

#[test]
fn no_signal_leaves_a_process_or_device_behind() {
    require!("mkfs.ext4", "setsid");
    let (fixture, nap) = (Fixture::new(), format!("sleep 9{:07}", std::process::id()));
    // A daemon in a session of its own, and a workload that never ends.
    let workload = format!("setsid {nap} & for i in $(seq 100000); do echo $i > f; sync f; done");
    for (name, wait) in [("KILL", 400), ("INT", 400), ("TERM", 400), ("KILL", 40), ("KILL", 130)] {
        let mut child =
            fixture.spawn(&["block", "--size-mib", &ODD_MIB.to_string(), "--", "sh", "-c", &workload]);
        if wait == 400 {
            until("the workload does not start", || of_processes("cmdline").any(|command| command == nap));
            assert!(!devices_of(ODD_MIB).is_empty(), "the workload runs on a loop device");
        }
        std::thread::sleep(Duration::from_millis(wait));
        signal(&child, name);
        until(&format!("{name} at {wait} ms was ignored"), || {
            child.try_wait().expect("its status").is_some()
        });
        until(&format!("{name} at {wait} ms left a process"), || !is_running(&nap));
        until(&format!("{name} at {wait} ms left a device"), || devices_of(ODD_MIB).is_empty());
    }
    let mounts = fs::read_to_string("/proc/self/mounts").expect("mounts");
    assert!(!mounts.contains("/run/crashcheck"), "{mounts}");
}

#[test]
fn a_checker_that_is_starting_dies_with_crashcheck() {
    require!("mkfs.ext4");
    let (fixture, nap) = (Fixture::new(), format!("sleep 8{:07}", std::process::id()));
    for kill in 0..8 {
        let mut child = fixture.spawn(&["block", "--check", &nap, "--", "true"]);
        // The supervisor may not have set its parent-death signal yet.
        while !of_processes("cmdline")
            .any(|command| command.contains("__supervise") && command.ends_with(&nap))
        {
            assert_eq!(child.try_wait().expect("its status"), None, "no checker was seen");
        }
        child.kill().expect("kill");
        child.wait().expect("its end");
        until(&format!("kill {kill} left the checker"), || !is_running(&nap));
    }
}

#[test]
fn a_device_is_not_free_while_another_namespace_has_it_mounted() {
    require!("mkfs.ext4", "unshare");
    let done = within(|_| {
        let (fs, limit) = (FileSystem::Ext4, Duration::from_secs(60));
        let image = file("image");
        fs.make(fs.default_size(), "")?.store_at(&image)?;
        let on = Loop::mount(&image, fs, &fs.options(""), limit)?;
        let mut other = Command::new("unshare");
        let mut other =
            other.args(["--mount", "cat"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut input = other.stdin.take().expect("it is piped");
        // Once it answers, it has its own copy of the mounts.
        input.write_all(b"\n")?;
        other.stdout.as_mut().expect("it is piped").read_exact(&mut [0])?;
        assert!(unmount(MOUNTED)?, "nobody uses it here");
        assert!(!is_free(&on.device));
        drop(input);
        other.wait()?;
        assert!(is_free(&on.device));
        Ok(())
    });
    done.expect("a device");
}

/// Each child is slow to exec, so it holds on to the descriptors that other threads had open when it was forked.
#[test]
fn a_child_of_one_job_keeps_no_device_of_another_busy() {
    require!("mkfs.ext4", "xfs_io", "strace");
    let slow = "strace -f --seccomp-bpf -o /dev/null -e trace=execve,close \
                -e inject=execve:delay_enter=50000 -e inject=close:delay_enter=2000";
    let calibrate = ["calibrate", "--fs", "ext4", "--jobs", "8", "--every", "100"];
    finish(&mut Fixture::new().wrapped(&slow.split(' ').collect::<Vec<_>>(), &calibrate)).ends(0);
}

#[test]
fn a_true_profile_holds_and_a_wrong_one_is_caught() {
    require!("mkfs.ext4", "xfs_io");
    let litmus = "two appends, each synced";
    let one = ["calibrate", "--fs", "ext4", "--litmus", litmus, "--states", "12", "--every", "1", "--json"];
    let value = check(&one, 0).json();
    let row = &value["fs"][0];
    assert_eq!((&row["litmus"], &row["contained"]), (&Value::from(1), &Value::from(1)), "{row}");
    for key in ["outcomes_seen", "outcomes_predicted", "states"] {
        assert!(row[key].as_u64().expect(key) >= 3, "{key}: {row}");
    }
    for key in ["excess", "seconds"] {
        assert!(row[key].is_number(), "{key}: {row}");
    }
    // XFS persists a size increase only with its data. ext4 does not, and calibration must detect that.
    let wrong = check(&[&one[..], &["--profile", "xfs"]].concat(), 1).json();
    assert_eq!(wrong["verdict"], "FAIL");
    assert_eq!(wrong["fs"][0]["contained"], 0);
    let outcome = wrong["fs"][0]["rows"][0]["violations"][0]["outcome"].as_str().expect("an outcome");
    assert!(outcome.contains("x0"), "zeros in place of the data: {outcome}");
    check(&["calibrate", "--fs", "ext4", "--profile", "minix"], 2);
    check(&["calibrate", "--fs", "ext4", "--litmus", "no such litmus"], 2);
}

#[test]
fn generated_programs_pass_and_detect_ignored_syncs() {
    require!("mkfs.ext4");
    let certify = |more: &str, code| {
        let line = format!("calibrate --json --fs ext4 --generated {more}");
        check(&line.split(' ').collect::<Vec<_>>(), code).json()
    };
    let value = certify("2 --every 100", 0);
    assert!(value["generated"] == 2172 && value["control_caught"] == 5, "{value}");
    // No sync reaches the disk: the first program makes a file and syncs the directory.
    let value = certify("1 --program 0 --mount-args nobarrier", 1);
    assert_eq!(value["fs"][0]["forgotten"], 1, "{value}");
    certify("1 --program 99999", 2);
}

/// No crash after the end of the workload is checked, so an acknowledgement that is logged there would be ignored.
#[test]
fn the_last_acknowledgement_is_logged_before_the_end_of_the_workload() {
    require!("mkfs.ext4");
    let home = Fixture::new();
    // The two reach the log through different pipes, which are polled.
    for _ in 0..8 {
        let options = ["block", "--fs", "ext4", "--states", "1", "--check", "true", "--save", "log"];
        home.run(&[&options[..], &["--", "sh", "-c", "echo x >f; echo durable-ack last"]].concat());
        let entries = log::read(&mut &fs::read(home.path("log")).unwrap()[..]).unwrap();
        let mark = |entry| if let Entry::Mark(text) = entry { Some(text) } else { None };
        assert_eq!(Vec::from_iter(entries.into_iter().filter_map(mark)), [START, "durable-ack last", END]);
    }
}
