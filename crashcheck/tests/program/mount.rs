//! `crashcheck mount`. Where a finding is expected, only one process writes at a time, so the seed determines the
//! result.

use std::fs;
use std::process::Stdio;

use crate::common::{Fixture, Ran, signal, until};

/// Resumes counting, forever. It makes five calls per number and ignores errors.
const COUNT: &str = "cd data; n=$(cat n 2>/dev/null); while :; do n=$((n + 1)); \
    echo $n > new; sync new; mv new n; sync .; echo durable-ack $n; done";
const COUNTED: &str = "last=$(tail -n 1 $CRASHCHECK_ACKS); test -z \"$last\" || test \"$(cat n)\" -ge $last";
/// Each acknowledgement is the name of a file.
const NAMED: &str = "for name in $(cat $CRASHCHECK_ACKS); do test -e $name || exit 1; done";
const CUT: &str = "test -e data/.crashcheck/power-loss";

/// Runs a script, after which the directory must be as empty as it was.
#[track_caller]
fn mount(fixture: &Fixture, options: &str, check: &str, script: &str) -> Ran {
    let mut words = vec!["mount", "data", "--json", "-o", "run.trace"];
    words.extend(options.split_whitespace());
    words.extend(["--check", check].iter().filter(|_| !check.is_empty()));
    let ran = fixture.run(&[&words[..], &["--", "/bin/sh", "-c", script]].concat());
    assert_eq!(fs::read_dir(fixture.data()).unwrap().count(), 0);
    ran
}

pub(crate) fn finds_only_the_injected_bug() {
    let fixture = Fixture::new();
    let run = |more: &str| mount(&fixture, &format!("--losses 6 --after 5..14 {more}"), COUNTED, COUNT);
    let json = run("").ends(0).json();
    assert!(json["losses"] == 6 && json["lossy"] != 0 && json["acks"] != 0, "{json}");
    assert_eq!(run("").json(), json, "the same seed");
    fixture.run(&["explore", "run.trace", "--check", COUNTED]).ends(0);
    run("--profile ext4 --tears 1").ends(0);
    run("--drop-dir-syncs").ends(1).finds("", "fsync of the directory itself");
    fixture.run(&["explore", "run.trace", "--fail-fast", "--check", COUNTED]).ends(1);
}

pub(crate) fn restarts_on_the_crash_state() {
    let fixture = Fixture::new();
    let script = format!(
        "echo found $(ls data) $(cat data/a).; echo 1 >> data/a; sync data/a data; echo 2 >> data/a; \
         mv data/a data/b; mkdir data/c; {CUT}; touch survived"
    );
    let ran = mount(&fixture, "--losses 3 --lose-all", "touch meddled", &script).ends(0);
    assert!(ran.out.contains("found a 1 1.") && ran.out.contains("rename of a to b"), "{}", ran.out);
    assert!(!fixture.path("survived").exists());
    fixture.run(&["replay", ran.json()["state"].as_str().unwrap(), "run.trace", "--into", "state"]).ends(0);
    assert_eq!(fixture.read("state/a"), "1\n1\n1\n");
    // The recording that is kept is of the boot that did the harm.
    let script = "test ! -e data/a -o -s data/a && echo 1 > data/a && sync data";
    assert_eq!(mount(&fixture, "--losses 2 --lose-all", "", script).ends(1).json()["losses"], 1);
    fixture.shows(&["a write of 2 bytes"]);
    // Only a tear mixes two writes of a sector.
    let script = "echo aaaa 1<> data/a; sync data/a data; echo bbbb 1<> data/a";
    mount(&fixture, "--losses 6", "grep -Eq 'aaaa|bbbb' a", script).ends(0);
    mount(&fixture, "--losses 6 --tears 1", "grep -Eq 'aaaa|bbbb' a", script).ends(1);
}

pub(crate) fn checks_acknowledgements_of_earlier_boots() {
    let fixture = Fixture::new();
    let script =
        "cd data; if test -e a; then rm a; sync .; touch a; else touch a; sync .; echo durable-ack a; fi";
    assert_eq!(mount(&fixture, "--losses 3 --lose-all", NAMED, script).ends(1).json()["losses"], 2);
    fixture.run(&["explore", "run.trace", "--check", NAMED]).ends(1);
    let log = "cd data; while :; do n=$(ls | wc -l); echo durable-begin $n; touch $n; sync .; echo durable-ack $n; done";
    mount(&fixture, "--losses 4 --after 2..5 --expect log", "ls -v", log).ends(0);
    fixture.run(&["explore", "run.trace", "--expect", "log", "--check", "ls -v"]).ends(0);
    let misplaced = NAMED.replace("$name ||", "data/$name ||");
    mount(&fixture, "", &misplaced, script).ends(1).out_has("check the checker's paths");
    let typo = "echo 1 > data/x.db; sync data/x.db data; echo durable-ack 1";
    mount(&fixture, "--expect sqlite=y.db", "", typo).ends(4).err_has("y.db");
    mount(&fixture, "--expect log", "ls", "touch data/a; sync data").ends(2);
}

/// More nodes than FUSE threads, each on its own mount. None may see an error.
pub(crate) fn stops_all_nodes_at_once() {
    let fixture = Fixture::new();
    let script = "for node in 1 2 3 4 5 6; do mkdir data/$node $node; mount --bind data/$node $node; done; sync data; \
        for node in 1 2 3 4 5 6; do while :; do n=$((n + 1)); true > $node/$n || echo $node >> errors; sync $node; \
        echo durable-ack $node/$n; done & done; wait";
    let json = mount(&fixture, "--after 60 --lose-all", NAMED, script).ends(0).json();
    let recording = fixture.recording();
    assert_eq!(recording.trace.steps.len() - recording.notes.len(), 60);
    assert!(json["acks"] != 0 && !fixture.path("errors").exists(), "{json}");
    // FUSE does not see syncfs, but it must still stop when the power fails.
    let early = "touch data/a; echo durable-ack a; sync -f data";
    mount(&fixture, "--after 1 --lose-all", NAMED, early).ends(1);
    mount(&fixture, "--after 2 --lose-all", NAMED, early).ends(0);
}

pub(crate) fn takes_several_directories() {
    let fixture = Fixture::new();
    let home = fixture.home.path();
    for (dir, text) in [("two", "2"), ("far/data", "3")] {
        fs::create_dir_all(home.join(dir)).unwrap();
        fs::write(home.join(dir).join("old"), text).unwrap();
    }
    let check = format!(
        "cd {}; {NAMED}; test $(cat two/old far/data/old) = 23 && rm two/old && touch meddled",
        home.display()
    );
    let script = "ln two/old data && exit 1; for node in data two far/data; do echo >> $node/a; sync $node; \
        echo durable-ack $node/a; done; test -e two/.crashcheck/ack/two; test -e far/data/.crashcheck/power-loss; false";
    let run = |script| mount(&fixture, "two far/data --losses 2 --lose-all", &check, script);
    assert_eq!(run(script).ends(0).json()["acks"], 8);
    fixture.run(&["explore", "run.trace", "--check", &check]).ends(0);
    run(&script.replace("sync $node", "sync data two")).ends(1).finds("", "fsync of the directory far/data");
    fixture.run(&["explore", "run.trace", "--fail-fast", "--check", &check]).ends(1);
    let named = "test -e $(pwd -P)/two/old && mkdir far/scratch";
    fixture.run(&["explore", "run.trace", "--override-controls", "--check", named]).ends(0);
    assert!(!home.join("far/scratch").exists());
    // With `--at`, the paths in the recording are not mounted over.
    let apart = format!("test -e two/old -a ! -e {}/two/a", home.display());
    fixture.run(&["explore", "run.trace", "--at", "data", "--override-controls", "--check", &apart]).ends(0);
    assert!(fixture.read("two/old") == "2" && !home.join("two/a").exists());
}

pub(crate) fn hangs_syncs_and_flips_bits() {
    let fixture = Fixture::new();
    let patient = "touch data/a; sync data && echo durable-ack a";
    assert_eq!(mount(&fixture, "--lose-all --hang 1:20", NAMED, patient).ends(0).json()["acks"], 1);
    // It assumes that both syncs are done when the first returns. The other hangs until the power fails or the command
    // exits.
    for end in [CUT, "true"] {
        let hasty = format!(
            "mkdir data/1 data/2; sync data; touch data/1/a data/2/a; \
             for n in 1 2; do sync data/$n && touch data/done & done; until test -e data/done; do sleep 0.01; done; \
             echo durable-ack 1/a; echo durable-ack 2/a; {end}"
        );
        assert_eq!(mount(&fixture, "--lose-all --hang 2:600000", NAMED, &hasty).ends(1).json()["hung"], 1);
    }
    let script = "test -e data/a || echo aaaa > data/a; sync data/a data; grep -qx aaaa data/a";
    assert_eq!(mount(&fixture, "--losses 2 --flip 1", "true", script).ends(0).json()["gave_up"], 1);
    let ran = mount(&fixture, "--losses 2 --flip 1", "echo aaaa | cmp a", script).ends(1);
    fixture.run(&["replay", ran.json()["state"].as_str().unwrap(), "run.trace", "--into", "state"]).ends(0);
    let left = fs::read(fixture.path("state/a")).unwrap();
    assert_eq!(left.iter().zip(b"aaaa\n").map(|(one, other)| (one ^ other).count_ones()).sum::<u32>(), 1);
}

pub(crate) fn injects_errors_and_fills_the_disk() {
    let fixture = Fixture::new();
    for fault in ["--after 1 --eio 600000", "--fail fsync:EIO:1"] {
        let options = format!("--lose-all {fault}");
        mount(&fixture, &options, NAMED, "touch data/a; sync data && echo durable-ack a").ends(0);
        mount(&fixture, &options, NAMED, "touch data/a; sync data; echo durable-ack a").ends(1);
    }
    // One that never gives up is killed.
    assert_eq!(mount(&fixture, "--after 3 --eio 30", "", COUNT).ends(0).json()["verdict"], "UNCHECKED");
    // The restored file overfills the disk.
    let fill =
        "cd data; yes > a; sync a .; mv a gone; mkdir -p d; sync .; rm gone; yes > d/b; sync d/b d; false";
    mount(&fixture, "--losses 2 --lose-all --disk 1", "true", fill).ends(0).err_has("No space left");
    // The space of a deleted file is free at once, even if the kernel is slow to release it. An open descriptor stands
    // in for that delay.
    let refill = "cd data; yes > a; exec 3< a; sleep 0.03 & exec 3<&-; rm a; echo 1 > b";
    mount(&fixture, "--disk 1", "true", refill).ends(0).json_has("gave_up", 0);
    mount(&fixture, "--disk 64", "true", "echo 1 > data/a; false").ends(4).err_has("make it run first");
    let once = "test ! -e data/a && touch data/a && sync data";
    mount(&fixture, "--losses 2 --disk 64", "true", once).ends(4).err_has("try it without --disk");
    mount(&fixture, "--after 2", COUNTED, COUNT).ends(4).out_has("raise --after");
    mount(&fixture, "--time-limit 300ms", "", "sleep 600").ends(4).err_has("changed nothing");
    assert!(mount(&fixture, "--limit 1", "", "yes > data/a").ends(4).err.contains("raise --limit"));
    let talk = "touch data/a; yes durable-ack a | head -n 3000";
    assert!(mount(&fixture, "--limit 1 --losses 4 --quiet", "", talk).ends(4).err.contains("raise --limit"));
}

pub(crate) fn reacts_to_signals_and_renames() {
    for (what, code) in [("USR1", 0), ("TERM", 4), ("control", 0), ("rename", 3)] {
        let fixture = Fixture::new();
        let home = fixture.home.path();
        // From within the directory, which the command must not reach either.
        let mut command = fixture.command(&["mount", ".", "--", "/bin/sh", "-c", "touch a ../up; sleep 600"]);
        let child = command
            .current_dir(fixture.data())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        until("the command is not up", || home.join("up").exists());
        assert!(!fixture.path("data/a").exists());
        let control = format!("/proc/{}/root{}/.crashcheck/power-loss", child.id(), fixture.data().display());
        match what {
            "control" => drop(fs::metadata(control)),
            "rename" => fs::rename(fixture.data(), home.join("moved")).unwrap(),
            name => signal(&child, name),
        }
        Ran::from(child.wait_with_output().unwrap()).ends(code);
        fixture.leaves_nothing();
    }
}
