//! The built-in checks of `--expect`, baselines and search budgets.

use std::fs;
use std::process::Command;

use super::cases::symptoms;
use super::tool::{Bench, Ran, me, play};

fn expect(bench: &Bench, options: &[&str]) -> Ran {
    bench.run(&[&["explore", "run.trace", "--json"], options].concat())
}

pub(crate) fn opens() {
    // A file that is there has to hold something.
    let open = ["--expect", "opens", "--check", "test ! -e conf || (test -s conf && cat conf)"];
    let bench = Bench::of("publish-file-sync");
    expect(&bench, &[&open[..], &["--then", "touch more"]].concat()).ends(0);
    let ran = expect(&bench, &[&open[..], &["--then", "test ! -e conf.tmp"]].concat()).ends(1);
    assert!(symptoms(&ran.json()).iter().all(|(symptom, _)| symptom.starts_with("then ")), "{}", ran.out);
    let changing = ["--expect", "opens", "--check", "echo x >> more; cat more"];
    let ran = expect(&bench, &changing).ends(3);
    assert!(ran.out.contains("it prints something else"), "{}", ran.out);
    let bench = Bench::of("publish");
    assert_eq!(expect(&bench, &open).code, 1);
    for wrong in [&["--expect", "opens"][..], &["--expect", "sqlite=db", "--check", "true"][..]] {
        assert_eq!(expect(&bench, wrong).code, 2);
    }
    assert_eq!(expect(&bench, &["--expect", "closes", "--check", "true"]).code, 2);
}

pub(crate) fn sqlite() {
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
    let bench = Bench::new();
    fs::write(bench.home.path().join("make.py"), MAKE).unwrap();
    bench.record_command(&[], &["python3", "make.py"]).ends(0);
    expect(&bench, &["--expect", "sqlite=full.db", "--states", "300"]).ends(0);
    expect(&bench, &["--expect", "sqlite=off.db", "--states", "1200"]).ends(1);
    let missing = expect(&bench, &["--expect", "sqlite=none.db"]);
    assert_eq!(missing.code, 3);
    assert!(missing.out.contains("none.db is not there"), "{}", missing.out);
}

pub(crate) fn dumps() {
    let dump = ["--check", "[ ! -e store ] || cat store"];
    for (what, role, says) in [
        ("log", "lines", "the acknowledged line"),
        ("kv", "pairs", "the acknowledged key"),
        ("consensus", "entries", "the acknowledged vote"),
    ] {
        let options = [&["--expect", what][..], &dump].concat();
        let bench = Bench::new();
        let recorded = bench.record(role);
        assert_eq!(recorded["acks"], 3);
        let ran = expect(&bench, &options).ends(1);
        let found = symptoms(&ran.json());
        let is_found = |(symptom, sync): &(String, String)| {
            symptom.contains(says) && sync.starts_with("fsync of the directory itself")
        };
        assert!(found.iter().any(is_found), "{found:#?}");
        assert!(ran.out.contains(" begin "), "the timeline has the announcements:\n{}", ran.out);
        let bench = Bench::of(&format!("{role}-synced"));
        expect(&bench, &options).ends(0);
        // A history of the wrong kind is a harness error.
        let other = if what == "kv" { "consensus" } else { "kv" };
        let ran = expect(&bench, &[&["--expect", other][..], &dump].concat()).ends(3);
        assert!(ran.err.contains("the workload said"), "{}", ran.err);
    }
}

pub(crate) fn ratchet() {
    let bench = Bench::of("publish");
    let explore = || bench.explore("check-publish", &["--ratchet", "known.json"]);
    let first = explore();
    assert_eq!(
        first.code, 1,
        "what is new is a finding, also when it is written: {}{}",
        first.out, first.err
    );
    assert_eq!(first.json()["ratchet"]["written"], true);
    let again = explore().ends(0);
    let json = again.json();
    assert_eq!((&json["verdict"], &json["ratchet"]["written"]), (&"FAIL".into(), &false.into()));
    assert_eq!(json["ratchet"]["known"], json["classes"].as_array().unwrap().len());
    // The other reports know it too.
    let options = ["--ratchet", "known.json", "--junit", "junit.xml", "--html", "page.html"];
    assert_eq!(bench.explore("check-publish", &options).code, 0);
    let (junit, page) = (bench.read("junit.xml"), bench.read("page.html"));
    let classes = json["classes"].as_array().unwrap().len();
    assert_eq!(junit.matches("<skipped").count(), classes, "{junit}");
    assert!(junit.contains("failures=\"0\"") && !junit.contains("<failure"), "{junit}");
    assert_eq!(page.matches(">known</span>").count(), classes);
    // A finding that the search did not reach does not count as gone.
    let cut = bench.explore("check-publish", &["--ratchet", "known.json", "--states", "2"]);
    assert!(!cut.out.contains("ratchet: gone"), "{}", cut.out);
    let unseen = cut.json()["ratchet"]["unseen"].as_object().unwrap().len();
    assert!(unseen > 0 && unseen < classes, "{}", cut.out);
    // Another recording of the same program: other steps, the same classes.
    bench.record("publish-file-sync");
    let mended = explore().ends(0);
    assert!(mended.out.contains("gone, remove it from known.json: conf holds"), "{}", mended.out);
    fs::write(bench.home.path().join("known.json"), "{\"classes\": {}}").unwrap();
    let new = explore().ends(1);
    assert!(new.out.contains("ratchet: new: acknowledged #"), "{}", new.out);
    fs::write(bench.home.path().join("known.json"), "[]").unwrap();
    assert_eq!(explore().code, 3);
}

pub(crate) fn exhausted() {
    let bench = Bench::of("publish-synced");
    let ran = bench.explore("check-publish", &["--states", "100000"]).ends(0);
    let certificate = ran.json()["certificate"].as_str().unwrap().to_owned();
    assert!(certificate.contains("then no new states"), "{certificate}");
}

pub(crate) fn resumed() {
    let bench = Bench::of("publish");
    let numbers = |options: &[&str]| {
        let json = bench.explore("check-publish", options).json();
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
pub(crate) fn cut_short() {
    let bench = Bench::of("publish");
    for limit in [["--seconds", "0"], ["--states", "1"]] {
        let reports = ["--junit", "junit.xml", "--html", "page.html", "--ratchet", "known.json"];
        let ran = bench.explore("check-nothing", &[&limit[..], &reports].concat());
        assert_eq!(ran.code, 4, "{limit:?}: {}{}", ran.out, ran.err);
        let json = ran.json();
        assert_eq!((&json["verdict"], &json["failed_states"]), (&"NOT-MEASURED".into(), &0.into()));
        let why = "the search did not finish the stage `boundary`: raise --seconds";
        assert!(json["reason"].as_str().unwrap().starts_with(why), "{json}");
        assert!(ran.out.contains(why) && !ran.out.contains("PASS"), "{}", ran.out);
        let (junit, page) = (bench.read("junit.xml"), bench.read("page.html"));
        assert!(junit.contains("errors=\"1\"") && junit.contains(why), "{junit}");
        assert!(page.contains("NOT-MEASURED") && page.contains(why) && !page.contains("PASS"));
        assert!(!bench.home.path().join("known.json").exists(), "nothing is known of it");
    }
    bench.record("publish-synced");
    let mutate = ["mutate-syncs", "run.trace", "--json", "--states", "1", "--check", &play("check-nothing")];
    let ran = bench.run(&mutate);
    assert_eq!((ran.code, ran.json()["unmeasured"].as_u64() > Some(0)), (4, true), "{}{}", ran.out, ran.err);
    // A failure counts even in an incomplete search, and known findings do not turn it into a pass.
    let bench = Bench::of("publish");
    bench.explore("check-publish", &["--ratchet", "known.json"]);
    assert_eq!(bench.explore("check-publish", &["--states", "10"]).code, 1);
    let known = bench.explore("check-publish", &["--states", "10", "--ratchet", "known.json"]);
    assert_eq!((known.code, &known.json()["verdict"]), (4, &"FAIL".into()), "{}{}", known.out, known.err);
    // A run with a failing call, too.
    let bench = Bench::new();
    fs::write(bench.data().join("conf"), "value 0\n").unwrap();
    let (me, check) = (me(), play("check-publish"));
    let fault = ["fault", "--json", "--dir", "data", "--call", "fsync", "--error", "EIO", "--states", "1"];
    bench.run(&[&fault[..], &["--check", &check, "--", &me, "publish-synced", "data"]].concat()).ends(4);
}
