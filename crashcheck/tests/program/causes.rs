//! A cause is stated only after it was shown, and a failure counts only if it repeats.

use crashcheck::program::checker::CheckerOptions;
use crashcheck::program::classes::classify;
use crashcheck::program::crash_states::{Loss, MicroTrace};
use crashcheck::program::explore::{Failure, Options, Tally};
use serde_json::{Value, json};

use super::fixture::{RECORDERS, recorded};
use crate::common::{Fixture, Ran};

/// A correct program, and its checker.
const SAVE: &str = "cd data; echo new >tmp; sync tmp; mv tmp conf; sync .";
const IS_WHOLE: &str = "grep -Eqx 'old|new' conf";
/// Appends to many files without a sync, and acknowledges that.
const APPEND: &str =
    "cd data; for name in a b c d log e f index g; do echo one >>$name; done; echo durable-ack one";

fn appended() -> Fixture {
    recorded("a b c d log e f index g", "", APPEND)
}

/// A checker that requires the acknowledged line in these files.
fn needs(files: &str) -> String {
    format!(
        "[ -s $CRASHCHECK_ACKS ] || exit 0; for f in {files}; do grep -q one $f || {{ echo gone >&2; exit 1; }}; done"
    )
}

/// The causes of the classes that count, each of which must be confirmed.
#[track_caller]
fn confirmed(ran: &Ran) -> Vec<String> {
    let json = ran.json();
    let classes = json["classes"].as_array().unwrap().iter().filter(|class| class["only_torn"] == false);
    let cause = |class: &Value| {
        assert_eq!(class["confirmed"], true, "{}", ran.out);
        class["cause"].as_str().unwrap().to_owned()
    };
    let mut causes: Vec<String> = classes.map(cause).collect();
    causes.sort();
    causes
}

pub(crate) fn every_needed_sync_is_named_and_no_other() {
    let fixture = appended();
    let [index, log] = ["index", "log"].map(|name| format!("fsync of {name} after write of {name}"));
    // The only failure of so short a search loses everything.
    let explore = |files| fixture.check(&needs(files), &["--states", "2"]).ends(1);
    assert_eq!(confirmed(&explore("log")), [&*log]);
    assert_eq!(confirmed(&explore("log index")), [&*index, &*log]);
    // A baseline from a release without the second exploration lists only the first of them.
    fixture.write("known.json", json!({ "classes": { index: "gone" } }).to_string());
    fixture.check(&needs("log index"), &["--states", "2", "--baseline", "known.json"]).out_has(" 0 new");
}

pub(crate) fn cause_is_unconfirmed_when_time_runs_out() {
    // It hangs on every state that keeps some of the appends, so no experiment finishes.
    let check = format!(
        "[ -s $CRASHCHECK_ACKS ] && case $(cat * | wc -l) in 0|9) ;; *) sleep 99;; esac; {}",
        needs("log")
    );
    let reports = ["--junit", "junit.xml", "--html", "page.html", "--baseline", "known.json"];
    let fixture = appended();
    let ran = fixture
        .explore_with(&[&["--check", &check, "--states", "2", "--seconds", "2"][..], &reports].concat());
    let json = ran.json();
    let ran = ran.ends(1);
    assert_eq!(
        (&json["classes"][0]["confirmed"], &json["classes"][0]["missing_sync"]),
        (&json!(false), &json!(null))
    );
    for report in [ran.out, fixture.read("junit.xml"), fixture.read("page.html")] {
        assert!(report.contains("unconfirmed") && report.contains("time ran out"), "{report}");
        assert!(!report.contains("fsync of") && !report.contains("sync helps"), "{report}");
    }
    assert!(!fixture.read("known.json").contains("gone"), "a failure without a cause is not accepted");
}

pub(crate) fn timeout_confirms_nothing() {
    let fixture = recorded("conf", "old\n", "cd data; touch dirty; sync .; rm dirty; sync .");
    let slow = "[ ! -e $CRASHCHECK_DIR/dirty ] || sleep 600";
    let server = format!("{slow}; touch /dev/shm/up; exec tail -f /dev/null");
    let served = ["--server", &server, "--ready", "test -e /dev/shm/up", "--server-limit", "1"];
    for options in [&["--check", slow, "--check-limit", "1s"][..], &served] {
        let ran = fixture.explore_with(options).ends(1);
        assert!(!ran.out.contains(r#""confirmed":true"#), "{}", ran.out);
        ran.out_has(&format!("raise {}", options[options.len() - 2]));
    }
}

/// The checker fails from the first acknowledgement until the last step. Time runs out after each number of answers.
pub(crate) fn unanswered_question_confirms_nothing() {
    let script =
        "cd data; seq 3 | sed 's/^/durable-ack /'; for n in $(seq 9); do echo >>other; done; echo >>journal";
    let recording = recorded("other journal", "", script).recording();
    let options = Options::new("trace".into(), "data".into(), CheckerOptions::default());
    let micro = MicroTrace::of(&recording, options.profile, options.unit);
    let failing = 1..micro.steps.len();
    for is_boundary in [true, false] {
        let failure =
            Failure { loss: Loss { cut: 2, ..Loss::default() }, reason: "gone".to_owned(), state: 1 };
        let boundaries = is_boundary.then_some((2, 1)).into_iter().collect();
        let tally = Tally { failures: vec![failure], boundaries, ..Tally::default() };
        let is_confirmed = |answers: usize| {
            let mut turns = 0..answers;
            let mut ask = |loss: &Loss| {
                let result = if failing.contains(&loss.cut) { Err("gone".to_owned()) } else { Ok(()) };
                Ok(turns.next().map(|_| result))
            };
            let class = classify(&recording, &micro, &options, &tally, &mut ask).unwrap().remove(0);
            assert!(!class.has_cause() || class.cure().contains("journal"), "{answers}: {}", class.cure());
            class.confirmed
        };
        assert!((0..100).any(is_confirmed));
    }
}

pub(crate) fn acknowledgements_are_never_reordered() {
    let fixture =
        recorded("log", "", "echo >>data/log; sync data/log; echo durable-ack 1; echo durable-ack 2");
    let ran = fixture.check("[ $(wc -l <$CRASHCHECK_ACKS) != 1 ]", &[]).ends(1);
    assert!(!ran.out.contains("must come before"), "{}", ran.out);
    ran.out_has("make it accept every prefix");
}

pub(crate) fn torn_page_gets_advice_for_pages() {
    let write =
        "printf %01024d 0 | dd of=data/db bs=1024 seek=2 iflag=fullblock conv=notrunc,fsync status=none";
    let fixture = recorded("db", &"a".repeat(8192), write);
    let ran = fixture.check("[ $(tr -d a <db | wc -c) != 512 ]", &["--tears", "0"]).ends(1);
    assert_eq!(confirmed(&ran), ["write of db in place"]);
    assert!(!ran.out_has("doublewrite buffer").out.contains("rename"));
}

pub(crate) fn title_tells_the_error_and_old_baselines_match() {
    let fixture = recorded("conf", "old\n", "cd data; echo new >tmp; mv tmp conf");
    let sync = "fsync of tmp after step # (write: a write of # bytes at # of tmp)";
    for (last, symptom) in [("Aborting", "Aborting"), ("\t/src/main.go:9 +0x1d", "/src/main.go:# +#x#")] {
        let baseline = json!({ "classes": [{ "symptom": symptom, "missing_sync": sync }] });
        fixture.write("known.json", baseline.to_string());
        let check = format!("{IS_WHOLE} || {{ echo 'bad conf' >&2; echo '{last}' >&2; exit 1; }}");
        fixture.check(&check, &["--baseline", "known.json"]).ends(0).out_has("class 1: bad conf\n");
    }
}

pub(crate) fn torn_overwrite_is_one_class_without_a_sync() {
    let write =
        "printf %01024d 0 | tr 0 b | dd of=data/page bs=1024 iflag=fullblock conv=notrunc status=none";
    let check = "[ $(fold -w1 page | uniq | wc -l) = 1 ]";
    let later = "echo 1 >>data/other; echo durable-ack 1; echo 2 >>data/other; sync data/page";
    for rest in [later, "sync data/page"] {
        let fixture = recorded("page", &"a".repeat(1024), &format!("{write}; {rest}"));
        for options in [&[][..], &["--fail-fast", "--jobs", "1"]] {
            let ran = fixture.check(check, options).ends(1);
            assert_eq!(confirmed(&ran), ["write of page in place"]);
            ran.out_has("no sync helps: ").out_has("can tear");
        }
    }
}

pub(crate) fn append_can_both_tear_and_lack_a_sync() {
    let check = format!("[ ! -s log ] || grep -q one log || {{ echo torn >&2; exit 1; }}; {}", needs("log"));
    let fixture = recorded("log", "", "echo one >>data/log; echo durable-ack one");
    for options in [&[][..], &["--states", "2"]] {
        let ran = fixture.check(&check, options).ends(1);
        assert_eq!(confirmed(&ran), ["fsync of log after write of log", "write of log in place"]);
    }
}

/// A record of two sectors is appended and then committed. Losing its first sector is fatal at once, and losing its
/// second only after the commit.
pub(crate) fn torn_write_does_not_hide_a_sync_with_the_same_message() {
    let write = "printf %01024d 0 | tr 0 b | dd of=data/log bs=1024 iflag=fullblock status=none";
    let check = "[ ! -s log ] || [ $(head -c 512 log | tr -cd b | wc -c) = 512 ] || exit 1
        [ ! -s commit ] || [ ! -s log ] || [ -z \"$(tr '\\0' x <log | tr -d b)\" ]";
    let fixture = recorded("log commit", "", &format!("{write}; echo >>data/commit"));
    let ran = fixture.check(check, &[]).ends(1);
    assert_eq!(confirmed(&ran), ["fsync of log after write of log", "write of log in place"]);
}

pub(crate) fn flaky_checker_is_its_own_verdict() {
    // A persistent checker can count its runs in `n`.
    let run = |fixture: &Fixture, fails: &str, check: &str, words: &[&str]| {
        let check = format!(
            r#"n=0; while read -r state; do n=$((n + 1)); ok=true reason=damaged; {check} || ok=false
            [ $(({fails})) = 0 ] || ok=false reason='port taken'
            printf '{{"ok": %s, "reason": "%s"}}\n' $ok "$reason"; done"#
        );
        fixture.run(&[words, &["run.trace", "--json", "--persistent", "--check", &check]].concat())
    };
    let explore = ["explore", "--jobs", "1", "--fail-fast", "--junit", "junit.xml"];
    let correct = recorded("conf", "old\n", SAVE);
    for fails in ["n == 1", "n == 3", "n % 2 == 0", "n > 2 && n < 7"] {
        let ran = run(&correct, fails, IS_WHOLE, &explore).ends(4).json_has("verdict", "FLAKY");
        ran.json_has("classes", json!([])).json_has("failed_states", 0).out_has("port taken");
        assert!(correct.read("junit.xml").contains("<error message=\"FLAKY"));
    }
    run(&correct, "n == 2", "true", &["mutate-syncs"]).json_has("missed", 0).out_has("FLAKY");
    let once = r#"ok=false; while read -r state; do echo "{\"ok\": $ok}"; ok=true; done"#;
    let mount =
        ["mount", "data", "--json", "--losses", "1", "--persistent", "--check", once, "--", "sh", "-c", SAVE];
    correct.run(&mount).ends(4).json_has("verdict", "FLAKY");
    // A real fault is found next to a flake, and if it shows in only three runs of four.
    let faulty = recorded("conf", "old\n", "cd data; echo new >tmp; mv tmp conf");
    for (fails, check) in
        [("n == 2", IS_WHOLE.to_owned()), ("0", format!("[ $((n % 4)) = 0 ] || {IS_WHOLE}"))]
    {
        let ran = run(&faulty, fails, &check, &["explore", "--jobs", "1"]).ends(1);
        assert_eq!(confirmed(&ran), ["fsync of tmp after write of tmp"]);
    }
}

pub(crate) fn random_directories_match_the_baseline() {
    let fixture = Fixture::new();
    for (name, code) in [("x7Kq2Z", 1), ("pLm9wQ", 0), ("datqer", 0)] {
        fixture.clear_data();
        let script = format!(
            "cd data; mkdir job.{name}; cd job.*; touch log; sync . ..; echo one >log; echo durable-ack one"
        );
        fixture.record_shell(&[], &script).ends(0);
        let ran = fixture.check(&needs("*/log"), &["--baseline", "known.json"]).ends(code);
        assert_eq!(ran.json()["ratchet"]["gone"], json!({}));
    }
    // Earlier releases masked such a name by its spelling.
    let masked = json!({ "classes": { "fsync of job.*/log after write of job.*/log": "gone" } });
    fixture.write("known.json", masked.to_string());
    fixture.check(&needs("*/log"), &["--baseline", "known.json"]).ends(0).out_has("1 class known");
}

pub(crate) fn random_name_in_a_baseline_hides_no_other_file() {
    let fixture = Fixture::new();
    let cause = |name: &str| format!("fsync of {name} after write of {name}");
    let check = |entry: &str, script: &str, new: &str| {
        fixture.clear_data();
        fixture.write("known.json", json!({ "classes": { cause(entry): "empty" } }).to_string());
        fixture.record_shell(&[], &format!("cd data; {script}; sync .; echo durable-ack one")).ends(0);
        let ran = fixture.check(&needs("*"), &["--baseline", "known.json"]).ends(1);
        let ratchet = &ran.json()["ratchet"];
        assert_eq!(Vec::from_iter(ratchet["new"].as_object().unwrap().keys()), [&cause(new)]);
    };
    check("conf*", "echo one >t.kLmNoP; mv t.kLmNoP users", "users*");
    check("*.json", "echo one >x7KqZr.json; echo one >accounts.json", "accounts.json");
    check("pLm#wQ.json", "echo one >x7KqZr.json; echo one >shard1.json", "shard#.json");
}

/// The loop is one fault and the rewrite another, although the shell makes all writes from one call site.
pub(crate) fn fault_in_many_files_is_explained_once() {
    let script = "cd data; for f in apple bread cheese; do echo new >$f.tmp; mv $f.tmp $f; done; echo new >conf; sync conf";
    let fixture = Fixture::holding("conf", "old\n");
    let ran =
        fixture.run(&["test", "--json", "--tears", "0", "--dir", "data", "--", "sh", "-ec", script]).ends(1);
    assert_eq!(confirmed(&ran).len(), 4);
    ran.out_has("failed, in 2 classes").out_has("same cause: ");
}

pub(crate) fn short_budget_is_announced() {
    let fixture = recorded("log", "", "for n in $(seq 200); do echo $n >>data/log; done");
    let ran =
        fixture.check("cat log; sleep 0.05", &["--seconds", "2", "--jobs", "1", "--prune", "never"]).ends(4);
    ran.err_has("too short for a pass: at this rate, that needs about --seconds ").out_has(" s are needed");
}

pub(crate) fn narrow_races_and_incomplete_profiles_are_labelled() {
    let check = "[ ! -e conf ] || grep -Eqx 'old|new' conf";
    for (existing, is_race) in [("conf", true), ("other", false)] {
        let fixture = recorded(existing, "old\n", "cd data; echo new >tmp; mv tmp conf");
        let ran = fixture.check(check, &["--profile", "btrfs"]).ends(1);
        assert_eq!(ran.json()["classes"][0]["narrow_race"].is_string(), is_race, "{}", ran.out);
        assert_eq!(ran.out.contains("ext4 (in a narrow race)"), is_race);
        ran.out_has("the btrfs profile is incomplete");
    }
}

/// The file system zeroes the rest of the last block apart from the size change, so a log can end in zeros.
pub(crate) fn truncation_within_a_block_is_not_atomic() {
    for by in RECORDERS {
        for (len, code) in [(4000, 1), (4096, 0)] {
            let fixture = Fixture::holding("log", &"x".repeat(5000));
            fixture.record_shell(&by, &format!("truncate -s {len} data/log; sync data/log")).ends(0);
            let ran = fixture.check("test $(tr -d x < log | wc -c) = 0", &[]).ends(code);
            assert_eq!(ran.out.contains("no sync helps"), code == 1, "{}", ran.out);
        }
    }
}
