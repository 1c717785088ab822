//! Programs and checkers in scripting languages. `CRASHCHECK_PYTHON` and `CRASHCHECK_NODE` select other interpreters.

use std::env;
use std::process::Command;

use super::fixture::RECORDERS;
use crate::common::{Fixture, finish};

/// A fixture with a source file, and its interpreter if that is installed.
pub(crate) fn with(variable: &str, usual: &str, name: &str, source: &str) -> Option<(Fixture, String)> {
    let program = env::var(variable).unwrap_or_else(|_| usual.to_owned());
    if Command::new(&program).arg("--version").output().is_err() {
        crate::skip(&format!("there is no {program}"));
        return None;
    }
    let fixture = Fixture::new();
    fixture.write(name, source);
    Some((fixture, program))
}

/// Both recorders must report these call sites, in order.
#[track_caller]
pub(crate) fn has_places(fixture: &Fixture, command: &[&str], wanted: &[&str]) {
    for by in RECORDERS {
        fixture.clear_data();
        fixture.record_command(&by, command).ends(0);
        let json = fixture.run(&["show", "run.trace", "--json"]).json();
        let mut places: Vec<_> = json["steps"].as_array().unwrap().iter().map(|step| &step["site"]).collect();
        places.dedup();
        assert_eq!(places, wanted, "{by:?}");
    }
}

/// `format!` leaves stale frames where `rename` has its buffers, and a debug build uses indirect calls.
pub(crate) fn call_sites_in_debug_rust() {
    const SOURCE: &str = r#"fn main() {
        std::fs::write("data/tmp", format!("{:?}", Some(Some(1)))).unwrap();
        std::fs::rename("data/tmp", format!("data/{:?}", Some(1))).unwrap();
        std::fs::create_dir(format!("data/{:?}", Some(2))).unwrap();
    }"#;
    let Some((fixture, rustc)) = with("RUSTC", "rustc", "app.rs", SOURCE) else { return };
    finish(Command::new(rustc).arg(fixture.path("app.rs")).args(["-g", "--out-dir"]).arg(fixture.path("")))
        .ends(0);
    has_places(
        &fixture,
        &["./app"],
        &["app::main (app.rs:2)", "app::main (app.rs:3)", "app::main (app.rs:4)"],
    );
}

/// Through the standard library, in a thread, and two lines with one native stack.
pub(crate) fn call_sites_in_python() {
    const SOURCE: &str = "import os, pathlib, threading
class Store:
    def säve(self):
        pathlib.Path('data/a').write_text(
            'new')
thread = threading.Thread(target=Store().säve)
thread.start(); thread.join()
os.rename('data/a', 'data/b')
os.rename('data/b', 'data/c')
";
    let Some((fixture, python)) = with("CRASHCHECK_PYTHON", "python3", "app.py", SOURCE) else { return };
    let is_known = "import sys; sys.exit(not 11 <= sys.version_info.minor <= 14)";
    if !Command::new(&python).args(["-c", is_known]).status().unwrap().success() {
        return crate::skip("this Python's frames are not known");
    }
    has_places(
        &fixture,
        &[&python, "app.py"],
        &["Store.säve (app.py:4)", "<module> (app.py:8)", "<module> (app.py:9)"],
    );
}

pub(crate) fn call_sites_in_node() {
    const SOURCE: &str = "const fs = require('fs'), store = {}; // Two bytes a letter: →
function save(text) {
  const later = () => text;
  fs.writeFileSync('data/a',
    later());
  fs.renameSync('data/a', 'data/b');
}
store.move = function () { fs.renameSync('data/b', 'data/c'); };
save('new'); store.move();
fs.unlinkSync('data/c');
";
    let Some((fixture, node)) = with("CRASHCHECK_NODE", "node", "app.js", SOURCE) else { return };
    let wanted = ["save (app.js:4)", "save (app.js:6)", "store.move (app.js:8)", "<anonymous> (app.js:10)"];
    has_places(&fixture, &[&node, "app.js"], &wanted);
}

/// The checker reads the state on import, leaves files behind, and exits in every possible way. It runs in the fork
/// server unless it is prefixed with `env`.
pub(crate) fn fork_server_matches_a_fresh_process() {
    const SOURCE: &str = "import json, os, sys, time
from seen import NAMES
assert __name__ == '__main__' and sys.stdin.read() == '' and not hasattr(json, 'mark')
assert __loader__.get_data(__file__) and sys.stdin.seekable()
json.mark = open(__file__ + '.mark', 'x')
assert len(open(os.environ['CRASHCHECK_ACKS']).read()) <= 2 * len(NAMES)
assert sum(name.isdigit() for name in os.listdir('/proc')) == 2 + (os.getppid() != 1)
if sys.argv[1] == 'parent': sys.exit(os.getppid() != 1)
if sys.argv[1] == 'child': sys.exit(os.fork() == 0 and time.sleep(600))
if NAMES == ['a']: os.killpg(os.getpid(), 9)
if NAMES == ['a', 'b']: raise KeyError('b')
";
    let Some((fixture, python)) = with("CRASHCHECK_PYTHON", "python3", "check.py", SOURCE) else { return };
    let python = finish(Command::new(python).args(["-c", "import sys; print(sys.executable, end='')"])).out;
    fixture.write("seen.py", "import os\nNAMES = sorted(os.listdir())\n");
    fixture.record_shell(&[], "for n in a b c; do : > data/$n; sync data; echo durable-ack $n; done").ends(0);
    let explore = |before: &str, how: &str| {
        let script = if before.is_empty() { "check.py".into() } else { fixture.path("check.py") };
        let check = format!("{before}{python} {} {how}", script.display());
        fixture.explore_with(&["--jobs", "1", "--prune", "never", "--check", &check])
    };
    let [forked, anew] = ["", "env "].map(|before| explore(before, "ends").ends(1).json());
    assert_eq!((&forked["classes"], &forked["failed_states"]), (&anew["classes"], &4.into()));
    // This checker fails in every fork, so it passes only its first run and counts as flaky.
    let json = explore("", "parent").json();
    assert_eq!(json["flaky"]["count"], 7, "each state is a fork's: {json}");
    explore("", "child").ends(0);
}
