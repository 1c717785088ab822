//! The built-in checks of `--expect`, baselines and search budgets.

use std::process::Command;

use super::fixture::{me, play, symptoms};
use crate::common::Fixture;

pub(crate) fn expect_opens() {
    // A file that is there has to hold something.
    let open = ["--expect", "opens", "--check", "test ! -e conf || (test -s conf && cat conf)"];
    let fixture = Fixture::of("publish-file-sync");
    fixture.explore_with(&[&open[..], &["--then", "touch more"]].concat()).ends(0);
    let ran = fixture.explore_with(&[&open[..], &["--then", "test ! -e conf.tmp"]].concat()).ends(1);
    assert!(symptoms(&ran.json()).iter().all(|(symptom, _)| symptom.starts_with("then ")), "{}", ran.out);
    let changing = ["--expect", "opens", "--check", "echo x >> more; cat more"];
    fixture.explore_with(&changing).ends(3).out_has("it prints something else");
    let fixture = Fixture::of("publish");
    fixture.explore_with(&open).ends(1);
    for wrong in [&["--expect", "opens"][..], &["--expect", "sqlite=db", "--check", "true"][..]] {
        fixture.explore_with(wrong).ends(2);
    }
    fixture.explore_with(&["--expect", "closes", "--check", "true"]).ends(2);
}

pub(crate) fn expect_sqlite() {
    const MAKE: &str = "import sqlite3, os
for name, synchronous in (('full.db', 2), ('off.db', 0)):
    db = sqlite3.connect(os.path.join('data', name), isolation_level=None)
    db.execute(f'PRAGMA synchronous={synchronous}')
    db.execute('CREATE TABLE t (k INTEGER PRIMARY KEY, v TEXT)')
    db.execute('CREATE INDEX i ON t (v)')
    for i in range(4):
        db.execute('INSERT INTO t VALUES (?, ?)', (i, str(i) * 600))
print('durable-ack rows')
";
    let has_module = Command::new("python3").args(["-c", "import sqlite3"]).output();
    if !has_module.is_ok_and(|output| output.status.success()) {
        return crate::skip("there is no python3 with sqlite3");
    }
    let fixture = Fixture::new();
    fixture.write("make.py", MAKE);
    fixture.record_command(&[], &["python3", "make.py"]).ends(0);
    fixture.explore_with(&["--expect", "sqlite=full.db", "--states", "300"]).ends(0);
    fixture.explore_with(&["--expect", "sqlite=off.db", "--fail-fast"]).ends(1);
    fixture.explore_with(&["--expect", "sqlite=none.db"]).ends(3).out_has("none.db is not there");
}

pub(crate) fn expect_sqlite_needs_the_changed_database() {
    const MAKE: &str = "import sqlite3
for path in 'data/db', 'outside.db': sqlite3.connect(path).execute('CREATE TABLE t (v)')";
    let fixture = Fixture::holding("empty", "");
    for (target, link) in [("db", "data/alias"), ("../outside.db", "data/exit")] {
        std::os::unix::fs::symlink(target, fixture.path(link)).unwrap();
    }
    if fixture.record_command(&[], &["python3", "-c", MAKE]).code != 0 {
        return crate::skip("there is no python3 with sqlite3");
    }
    let explore = |path: &str| fixture.explore_with(&["--expect", &format!("sqlite={path}"), "--tears", "0"]);
    for path in ["data/db", "empty", "exit", "../outside.db"] {
        explore(path).ends(4).out_has("use sqlite=db");
    }
    for path in ["./alias", fixture.path("data/db").to_str().unwrap()] {
        explore(path).ends(0);
    }
}

pub(crate) fn expect_log_kv_and_consensus() {
    let dump = ["--check", "[ ! -e store ] || cat store"];
    for (what, role, message) in [
        ("log", "lines", "the acknowledged line"),
        ("kv", "pairs", "the acknowledged key"),
        ("consensus", "entries", "the acknowledged vote"),
    ] {
        let options = [&["--expect", what][..], &dump].concat();
        let fixture = Fixture::new();
        fixture.record(role).json_has("acks", 3);
        let verbose = [&options[..], &["--verbose"]].concat();
        let ran = fixture.explore_with(&verbose).ends(1).finds(message, "fsync of the directory itself");
        assert!(ran.out.contains(" begin "), "the timeline has the announcements:\n{}", ran.out);
        let fixture = Fixture::of(&format!("{role}-synced"));
        fixture.explore_with(&options).ends(0);
        // A history of the wrong kind is a harness error.
        let other = if what == "kv" { "consensus" } else { "kv" };
        let ran = fixture.explore_with(&[&["--expect", other][..], &dump].concat());
        ran.ends(3).err_has("the workload said");
    }
}

pub(crate) fn baseline_accepts_only_known_findings() {
    let fixture = Fixture::of("publish");
    let explore = || fixture.explore("check-publish", &["--baseline", "known.json"]);
    // A new finding fails the run, even the one that writes the baseline.
    assert_eq!(explore().ends(1).json()["ratchet"]["written"], true);
    let again = explore().ends(0);
    let json = again.json();
    assert_eq!((&json["verdict"], &json["ratchet"]["written"]), (&"FAIL".into(), &false.into()));
    assert_eq!(json["ratchet"]["known"], json["classes"].as_array().unwrap().len());
    // The other reports know it too.
    let options = ["--baseline", "known.json", "--junit", "junit.xml", "--html", "page.html"];
    fixture.explore("check-publish", &options).ends(0);
    let (junit, page) = (fixture.read("junit.xml"), fixture.read("page.html"));
    let classes = json["classes"].as_array().unwrap().len();
    assert_eq!(junit.matches("<skipped").count(), classes, "{junit}");
    assert!(junit.contains("failures=\"0\"") && !junit.contains("<failure"), "{junit}");
    assert_eq!(page.matches(">known</span>").count(), classes);
    // A finding that the search did not reach does not count as gone.
    fixture.write(
        "more.json",
        fixture.read("known.json").replacen("\"fsync of", "\"other\": \"\", \"fsync of", 1),
    );
    let cut = fixture.explore("check-publish", &["--baseline", "more.json", "--states", "2"]);
    assert!(!cut.out.contains("baseline: gone"), "{}", cut.out);
    assert_eq!(cut.json()["ratchet"]["unseen"], serde_json::json!({ "other": "" }), "{}", cut.out);
    // Another recording of the same program: other steps, the same classes.
    fixture.record("publish-file-sync");
    explore().ends(0).out_has("gone, remove it from known.json: conf holds");
    fixture.write("known.json", "{\"classes\": {}}");
    explore().ends(1).out_has("baseline: new: acknowledged #");
    fixture.write("known.json", "[]");
    explore().ends(3);
}

pub(crate) fn random_stage_ends_without_new_states() {
    let fixture = Fixture::of("publish-synced");
    let ran = fixture.explore("check-publish", &["--states", "100000"]).ends(0);
    let certificate = ran.json()["certificate"].as_str().unwrap().to_owned();
    assert!(certificate.contains("then no new states"), "{certificate}");
}

pub(crate) fn resume_continues_the_search() {
    let fixture = Fixture::of("publish");
    let numbers = |options: &[&str]| {
        let json = fixture.explore("check-publish", options).json();
        let number = |field: &str| json[field].as_u64().unwrap();
        (number("distinct_states"), number("failed_states"), json["next"].as_u64())
    };
    let (all, failed, next) = numbers(&[]);
    assert!(all > 20 && failed > 1 && next.is_none());
    let (first, failed_first, next) = numbers(&["--states", "15"]);
    assert_eq!((first, next), (15, Some(15)));
    assert_eq!(numbers(&["--resume", "15"]), (all - 15, failed - failed_first, None));
}

/// If nothing failed but too little was tried, no report may show a pass.
pub(crate) fn incomplete_search_does_not_pass() {
    let fixture = Fixture::of("publish");
    for limit in [["--seconds", "0"], ["--states", "1"]] {
        let reports = ["--junit", "junit.xml", "--html", "page.html", "--baseline", "known.json"];
        let ran = fixture
            .explore("check-nothing", &[&limit[..], &reports, &["--override-controls"]].concat())
            .ends(4);
        let json = ran.json();
        assert_eq!((&json["verdict"], &json["failed_states"]), (&"NOT-MEASURED".into(), &0.into()));
        let why = "the search did not finish the stage `boundary`: raise --seconds";
        assert!(json["reason"].as_str().unwrap().starts_with(why), "{json}");
        assert!(ran.out.contains(why) && !ran.out.contains("PASS"), "{}", ran.out);
        let (junit, page) = (fixture.read("junit.xml"), fixture.read("page.html"));
        assert!(junit.contains("errors=\"1\"") && junit.contains(why), "{junit}");
        assert!(page.contains("NOT-MEASURED") && page.contains(why) && !page.contains("PASS"));
        assert!(!fixture.path("known.json").exists(), "nothing is known of it");
    }
    fixture.record("publish-synced");
    let mutate = ["mutate-syncs", "run.trace", "--json", "--states", "1", "--check", &play("check-nothing")];
    let ran = fixture.run(&mutate);
    assert_eq!((ran.code, ran.json()["unmeasured"].as_u64() > Some(0)), (4, true), "{}{}", ran.out, ran.err);
    // A failure counts even in an incomplete search, and known findings do not turn it into a pass.
    let fixture = Fixture::of("publish");
    fixture.explore("check-publish", &["--baseline", "known.json"]);
    fixture.explore("check-publish", &["--states", "10"]).ends(1);
    let known = fixture.explore("check-publish", &["--states", "10", "--baseline", "known.json"]);
    known.ends(4).json_has("verdict", "FAIL");
    // A run with a failing call, too.
    let fixture = Fixture::holding("conf", "value 0\n");
    let (me, check) = (me(), play("check-publish"));
    let fault = ["fault", "--json", "--dir", "data", "--call", "fsync", "--error", "EIO", "--states", "1"];
    fixture.run(&[&fault[..], &["--check", &check, "--", &me, "publish-synced", "data"]].concat()).ends(4);
}
