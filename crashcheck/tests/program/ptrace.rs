//! The ptrace recorder compared with the FUSE recorder, and the call sites of both.

use std::fs;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crashcheck::program::tracer;
use crashcheck_core::trace::{Op, Step};
use nix::libc;
use seccompiler::SeccompAction;

use super::fixture::{RECORDERS, copy_program, me, traces_of};
use crate::common::{CRASHCHECK, Fixture, ROLE, finish, signal, until};

const PTRACE: [&str; 2] = ["--by", "ptrace"];

/// Both recorders give the same steps for a single thread.
pub(crate) fn records_the_same_steps_as_fuse() {
    for role in ["publish", "publish-synced", "everything", "many", "dsync", "map-synced", "lookup", "pairs"]
    {
        let by_fuse = Fixture::of(role).recording();
        let by_ptrace = Fixture::of_with(&PTRACE, role).recording();
        for (at, (one, other)) in by_fuse.trace.steps.iter().zip(&by_ptrace.trace.steps).enumerate() {
            assert_eq!(one, other, "{role}, at step {at}");
        }
        assert_eq!(by_fuse.trace.steps.len(), by_ptrace.trace.steps.len(), "{role}");
        assert_eq!(by_fuse.notes, by_ptrace.notes, "{role}");
        assert_eq!(by_fuse.modes, by_ptrace.modes, "{role}");
    }
}

/// Threads that write and sync concurrently.
pub(crate) fn records_concurrent_threads() {
    // Whether a write overlaps a sync depends on the scheduler, so try many.
    let overlaps =
        |fixture: &Fixture| fixture.recording().trace.steps.iter().any(|step| step.since.is_some());
    let found = (0..20).map(|_| Fixture::of_with(&PTRACE, "group-commit")).find(overlaps);
    super::basics::check_group_commit(&found.expect("a sync overlaps a write"), &PTRACE);
}

/// Stores into a mapping are detected by comparison, even without a sync between them.
pub(crate) fn finds_mapped_writes_by_comparison() {
    let fixture = Fixture::of_with(&PTRACE, "map");
    let recording = fixture.recording();
    let steps = recording.trace.steps.iter().enumerate();
    let stores = steps.filter(|(at, _)| recording.call(*at) == "store");
    let bytes =
        |(_, step): (usize, &Step)| if let Op::Write { data, .. } = &step.op { data.len() } else { 0 };
    assert_eq!(stores.map(bytes).collect::<Vec<_>>(), [8192], "{}", fixture.show());
    fixture.explore("check-map", &[]).ends(1).finds("the value is not", "");
}

/// `io_uring` is refused, or else the run is not measured.
pub(crate) fn io_uring_is_refused_or_not_measured() {
    Fixture::new().record_with(&PTRACE, "ring").ends(1).err_has("os error 38");
    let fixture = Fixture::new();
    let ran = fixture.record_with(&[&PTRACE[..], &["--allow-rings"]].concat(), "ring-synced").ends(0);
    ran.err_has("the program has a ring");
    fixture.explore("check-nothing", &[]).ends(4).json_has("verdict", "NOT-MEASURED");
}

/// A write to a closed descriptor can carry an acknowledgement.
pub(crate) fn write_to_a_closed_descriptor_acknowledges() {
    let script = "import os\nos.write(os.open('data/f', os.O_CREAT | os.O_WRONLY), b'1')\n\
                  try: os.write(999, b'durable-ack one\\n')\n\
                  except OSError: pass\n\
                  os.rename('data/f', 'data/g')\n";
    let Some(fixture) = record_python(script) else { return };
    let steps = fixture.recording().trace.steps;
    assert!(matches!(steps[2].op, Op::Mark(0)) && matches!(steps[3].op, Op::Rename { .. }), "{steps:?}");
}

/// A secondary thread calls exec: the process survives, but the thread does not.
pub(crate) fn secondary_thread_may_exec() {
    let script = "import os, threading, time\n\
                  run = lambda: os.execv('/bin/sh', ['sh', '-c', 'echo new > data/f; echo durable-ack done'])\n\
                  threading.Thread(target=run).start()\ntime.sleep(600)\n";
    let Some(fixture) = record_python(script) else { return };
    fixture.shows(&["a write of 4 bytes at 0 of f"]);
}

/// Records a script that acknowledges once, if Python is installed.
fn record_python(script: &str) -> Option<Fixture> {
    let (fixture, python) = super::interpreters::with("CRASHCHECK_PYTHON", "python3", "app.py", script)?;
    fixture.record_command(&PTRACE, &[&python, "app.py"]).ends(0).json_has("acks", 1);
    Some(fixture)
}

/// Files that move into or out of the directory.
pub(crate) fn files_move_in_and_out() {
    let fixture = Fixture::new();
    let script = "echo from outside > out; mv out data/in; echo two > two; ln two data/two; mv data/in away; \
                  chmod 700 data/two; rm data/two; mkdir -p data/a/b; cd data/a; echo x > b/../y; \
                  cd ../..; echo again > out; mv out data/in";
    fixture.record_shell(&PTRACE, script).ends(0).json_has("gaps", 0);
    fixture.shows(&["a write of 13 bytes at 0 of in", "the name in", "the name two", "the removal of in"]);
    fixture.shows(&["the creation of a/y"]);
    fixture.explore_with(&["--expect", "files", "--fail-fast"]).ends(1).finds("in ", "fsync of in");
}

/// ptrace needs neither root, FUSE nor namespaces.
pub(crate) fn needs_no_privileges() {
    let fixture = Fixture::new();
    let home = fixture.open_to_all();
    chown(home, Some(65534), Some(65534)).unwrap();
    copy_program(CRASHCHECK, home.join("crashcheck"));
    let mut command = Command::new(home.join("crashcheck"));
    command.args(["record", "--json", "--dir", "data", "-o", "run.trace"]).args(PTRACE);
    command.args(["--", "./roles", "publish", "data"]).current_dir(home).env(ROLE, "1");
    let ran = finish(command.uid(65534).gid(65534).stdin(Stdio::null())).ends(0).json_has("gaps", 0);
    ran.json_has("acks", 3).json_has("steps", 12);
    // The recording is another user's, so we must name the directory.
    fixture.explore("check-publish", &["--at", "data"]).ends(1);
}

/// Killing crashcheck or the program leaves nothing behind.
pub(crate) fn leaves_nothing_behind() {
    let fixture = Fixture::of_with(&PTRACE, "spawn");
    assert_eq!(traces_of(&fixture.data()).0, 0, "a child is left");
    for (name, code) in [("INT", Some(4)), ("KILL", None)] {
        let fixture = Fixture::new();
        let head = ["record", "--dir", "data", "-o", "no.trace", "--by", "ptrace", "--"];
        let mut child =
            fixture.spawn(&[&head[..], &[&me(), "sleep", fixture.data().to_str().unwrap()]].concat());
        until("the program does not start", || fixture.path("data/started").exists());
        signal(&child, name);
        assert_eq!(child.wait().unwrap().code(), code);
        until("a process is left", || traces_of(fixture.home.path()).0 == 0);
        assert_eq!(fixture.path("no.trace").exists(), name == "INT");
    }
    let ran = Fixture::new().record_with(&["--by", "ptrace", "--no-ptrace"], "publish");
    ran.ends(2).err_has("requires --by fuse");
}

/// Without ptrace permission there is an error, and the time limit still applies.
pub(crate) fn missing_permission_is_an_error() {
    let refused = SeccompAction::Errno(libc::EPERM.cast_unsigned());
    let filter = tracer::filter(&[libc::SYS_ptrace], refused).unwrap();
    let record = |options: &[&str], script: &str| {
        let run = || {
            seccompiler::apply_filter(&filter).unwrap();
            Fixture::new().record_shell(&[&PTRACE, options].concat(), script)
        };
        // The filter applies only to this thread and its children.
        thread::scope(|scope| scope.spawn(run).join().unwrap())
    };
    record(&[], "true").ends(3).err_has("ptrace is not permitted here");
    let begun = Instant::now();
    record(&["--time-limit", "1"], "exec sleep 600").ends(4);
    assert!(begun.elapsed() < Duration::from_secs(8), "{:?}", begun.elapsed());
}

/// `--no-stacks` records no call sites.
pub(crate) fn no_stacks_omits_call_sites() {
    let fixture = Fixture::of_with(&["--no-stacks"], "publish");
    assert!(fixture.recording().sites.iter().all(Vec::is_empty), "{}", fixture.show());
    let json = fixture.explore("check-publish", &[]).json_has("verdict", "FAIL").json();
    assert!(json["classes"][0]["call_site"].is_null(), "{json}");
}

/// An executable that changed after the recording is not used for symbols.
pub(crate) fn changed_executable_gives_no_symbols() {
    let fixture = Fixture::new();
    let roles = fixture.path("roles");
    copy_program(me(), &roles);
    fixture.record_command(&[], &["./roles", "publish", "data"]).ends(0);
    fixture.shows(&["publish (roles.rs:"]);
    let mut bytes = fs::read(&roles).unwrap();
    bytes.push(0);
    fs::write(&roles, bytes).unwrap();
    let shown = fixture.show();
    assert!(!shown.contains("roles.rs") && shown.contains(" at roles+0x"), "{shown}");
}

/// A finding gives the call site after which the sync is missing.
pub(crate) fn finding_has_the_call_site() {
    for options in &RECORDERS {
        let fixture = Fixture::of_with(options, "publish");
        let ran = fixture.explore("check-publish", &["--html", "page.html"]);
        let json = ran.json();
        let classes = json["classes"].as_array().unwrap();
        let sites: Vec<&str> = classes.iter().filter_map(|class| class["call_site"].as_str()).collect();
        assert!(!sites.is_empty() && sites.len() == classes.len(), "{json}");
        assert!(sites.iter().all(|site| site.contains("publish (roles.rs:")), "{sites:?}");
        let stack = &classes[0]["timeline"][0]["stack"];
        let stack: Vec<&str> = stack.as_array().unwrap().iter().filter_map(|frame| frame.as_str()).collect();
        assert!(stack.iter().any(|frame| frame.contains("main (program.rs:")), "{stack:#?}");
        assert!(ran.json()["certificate"].as_str().unwrap().contains("site complete"), "{json}");
        let page = fixture.read("page.html");
        assert!(page.contains("publish (roles.rs:"), "the page has the stack");
        // The line is that of the call.
        let line = sites[0].rsplit_once(':').unwrap().1.trim_end_matches(')').parse::<usize>().unwrap();
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/program/roles.rs");
        let source = fs::read_to_string(source).unwrap();
        let called = source.lines().nth(line - 1).unwrap();
        assert!(["write", "rename", "File::create"].iter().any(|call| called.contains(call)), "{called}");
    }
}
