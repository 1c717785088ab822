//! The HTML and JUnit reports, and the syncs that only ptrace can see.

use std::process::Command;

use super::fixture::recorded;
use crate::common::{CRASHCHECK, Fixture, Ran, finish};

/// Explores the recording, and returns the HTML and JUnit reports too.
fn reports(fixture: &Fixture, role: &str, code: i32) -> (Ran, String, String) {
    let ran = fixture.explore(role, &["--html", "page.html", "--junit", "junit.xml"]).ends(code);
    (ran, fixture.read("page.html"), fixture.read("junit.xml"))
}

fn escaped(text: &str) -> String {
    // Control characters are escaped with a backslash, so an original backslash is doubled.
    text.replace('\\', "\\\\")
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

/// The report explains every class and loads no external resources.
pub(crate) fn html_is_complete_and_self_contained() {
    let fixture = Fixture::of("publish");
    let (ran, page, junit) = reports(&fixture, "check-publish", 1);
    let json = ran.json();
    let classes = json["classes"].as_array().unwrap();
    assert!(classes.len() >= 2, "{json}");
    for class in classes {
        let text = |field: &str| escaped(class[field].as_str().unwrap_or("no sync helps"));
        for field in ["symptom", "missing_sync"] {
            assert!(page.contains(&text(field)), "{field} of {class} is not on the page");
            assert!(junit.contains(&text(field)), "{field} of {class} is not in the report");
        }
        assert!(
            page.contains(&format!("crashcheck replay {} run.trace --into state", text("id"))),
            "{class}"
        );
        for line in class["timeline"].as_array().unwrap() {
            let text = escaped(line["text"].as_str().unwrap());
            assert!(page.contains(&format!("<td>{text}</td>")), "{line} is not on the page");
        }
    }
    assert_eq!(page.matches("<article").count(), classes.len());
    assert_eq!(page.matches("<svg").count(), classes.len());
    assert_eq!(junit.matches("<failure").count(), classes.len());
    assert!(page.contains(&escaped(json["certificate"].as_str().unwrap())));
    for outside in ["http:", "https:", "src=", "url(", "@import", "<script", "<link"] {
        assert!(!page.contains(outside), "{outside} is on the page");
    }
}

/// The checker's messages, and the other verdicts.
pub(crate) fn every_verdict_is_reported() {
    let fixture = Fixture::of("publish-synced");
    let (_, page, junit) = reports(&fixture, "check-publish", 0);
    assert!(page.contains("PASS") && !page.contains("<article"));
    assert!(junit.contains("errors=\"0\" failures=\"0\""), "{junit}");
    let (_, page, junit) = reports(&fixture, "no-such-role", 3);
    assert!(page.contains("HARNESS-BROKEN") && junit.contains("<error"), "{junit}");
}

pub(crate) fn finding_is_brief_and_its_command_replays_it() {
    let fixture = Fixture::new();
    let test = |options: &[&str]| {
        fixture.write("data/conf", "old\n");
        let script = ["--", "sh", "-c", "echo new > data/tmp && mv data/tmp data/conf"];
        fixture.run(&[&["test", "--dir", "data"], options, &script].concat()).ends(1)
    };
    let brief = test(&[]).out_has("  survived: step 2: rename of tmp to conf\n").out_has("with -o FILE").out;
    assert!(brief.lines().all(|line| line.len() < 120) && !brief.contains("certificate"), "{brief}");
    test(&["--verbose"]).out_has("certificate: ").out_has("  likelihood: ").out_has("-- crash --");
    // The second command must not collide with the directory of the first.
    for into in ["state-1", "state-1.2"] {
        let out = test(&["--output=-a b.trace", "--profile", "ext4"]).out;
        let command = out.lines().find_map(|line| line.strip_prefix("  replay: crashcheck")).unwrap();
        finish(Command::new("sh").args(["-c", &format!("{CRASHCHECK}{command}")]).current_dir(&fixture.home))
            .ends(0);
        assert!(!fixture.read(&format!("{into}/conf")).contains("new"));
    }
    let short = ["--states", "6", "-o", "run.trace"];
    test(&short).out_has("allow more --seconds or --states");
    test(&[&short[..], &["--expect", "files"]].concat()).out_has("`crashcheck explore run.trace --resume 6`");
}

pub(crate) fn broken_run_leaves_no_earlier_report() {
    let fixture = Fixture::of_shell(&[], "touch data/a");
    let run = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let reports = ["--html", "page.html", "--junit=junit.xml", "--baseline", "known.json"];
        fixture.run(&[&words[..1], &reports, &words[1..]].concat())
    };
    for (line, code, reason) in [
        ("test --dir data --server false --ready 7000 -- true", 3, "before it reached a verdict"),
        ("explore missing.trace --check true", 3, "missing.trace"),
        ("explore run.trace", 2, "a checker is needed"),
        ("explore run.trace --no-such-option", 2, "the arguments are invalid"),
    ] {
        run("explore run.trace --check true").ends(0);
        run(line).ends(code);
        for report in [fixture.read("page.html"), fixture.read("junit.xml")] {
            assert!(report.contains("HARNESS-BROKEN") && report.contains(reason), "{line}: {report}");
        }
    }
    let same = ["--check", "true", "--baseline", "known.json", "--junit", "./known.json"];
    fixture.explore_with(&same).ends(2).err_has("give the report another name");
    assert!(fixture.read("known.json").contains("classes"));
}

pub(crate) fn full_disk_leaves_no_partial_output() {
    let fixture = Fixture::of_shell(&[], "echo 1 > data/a");
    let full =
        r#"mkdir -p full; mount -t tmpfs -o size=4k none full; echo > full/other; "$@"; echo $?: full/*"#;
    for line in [
        "explore run.trace --check true --html full/page --junit full/junit",
        "replay 2 run.trace --into full/state",
        "corrupt --dir data --case truncate:0:a --into full/state",
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        let ran = finish(&mut fixture.wrapped(&["unshare", "-m", "sh", "-c", full, "-"], &words));
        ran.err_has("No space left").out_has("3: full/other\n");
    }
}

pub(crate) fn closed_output_changes_no_verdict() {
    let fixture = Fixture::of_shell(&[], "echo 1 > data/a");
    for (check, code) in [("test ! -e a -o -s a", 1), ("true", 0)] {
        let (_, closed) = std::io::pipe().unwrap();
        let mut command =
            fixture.command(&["explore", "run.trace", "--check", check, "--junit", "junit.xml"]);
        let status = command.stderr(closed.try_clone().unwrap()).stdout(closed).status().unwrap();
        assert_eq!(status.code(), Some(code));
        assert_eq!(fixture.read("junit.xml").contains("replay: crashcheck replay"), code == 1);
    }
}

pub(crate) fn unsynced_append_is_possible_under_every_profile() {
    let fixture = recorded("log", "", "echo new >> data/log; echo durable-ack new");
    fixture.explore_with(&["--expect", "files"]).ends(1).out_has("ext4-writeback, xfs, btrfs\n");
}

/// Fails unless what was acknowledged is there.
const CHECK: &str =
    "if grep -q done \"$CRASHCHECK_ACKS\"; then grep -q new sub/file || { echo lost >&2; exit 1; }; fi";

fn explore(fixture: &Fixture) -> Ran {
    fixture.check(CHECK, &[])
}

/// `sync` and `syncfs` cover every file and directory, whoever wrote it.
pub(crate) fn sync_and_syncfs_are_recorded() {
    for sync in ["sync", "sync -f data"] {
        let script = format!(
            "mkdir data/sub; echo new > data/sub/temp; mv data/sub/temp data/sub/file; {sync}; echo durable-ack done"
        );
        let fixture = Fixture::of_shell(&[], &script);
        let call = if sync == "sync" { "sync: " } else { "syncfs: " };
        for what in ["fsync of sub/file", "fsync of the directory \"sub\"", "fsync of the directory \"\""] {
            // The second text is the name of the thread.
            fixture.shows(&[&format!("{call}{what}"), "sync["]);
        }
        explore(&fixture).ends(0);
        // Control: without ptrace the sync is not recorded, and the same program fails.
        let fixture = Fixture::of_shell(&["--no-ptrace"], &script);
        assert!(!fixture.show().contains(call), "{}", fixture.show());
        explore(&fixture).ends(1);
    }
}

/// A syncfs of another file system does not count.
pub(crate) fn syncfs_of_another_file_system_is_ignored() {
    let script = "mkdir data/sub; echo new > data/sub/file; sync -f /proc; echo durable-ack done";
    let fixture = Fixture::new();
    fixture.record_shell(&[], script).ends(0).json_has("syncs", 0);
    explore(&fixture).ends(1);
}

/// Tracing does not change the program's signals or exit code.
pub(crate) fn tracing_keeps_signals_and_exit_codes() {
    let script = "trap 'echo new > data/caught' USR1; kill -USR1 $$; \
                  sh -c 'kill -KILL $$'; test $? = 137 && (echo new > data/killed); sleep 5 & kill $!; wait $!; exit 0";
    let fixture = Fixture::of_shell(&[], script);
    fixture.shows(&["the creation of caught", "the creation of killed"]);
    Fixture::new().record_shell(&[], "kill -SEGV $$").ends(1).json_has("exit", 139);
}
