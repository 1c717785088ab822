//! What a search leaves out: crash points outside the client's run, ignored files, and states that the checker cannot
//! tell apart.

use serde_json::Value;

use super::fixture::recorded;
use crate::common::Fixture;

/// A server that writes before it is ready and after SIGTERM, each time in place.
const SERVER: &str = "note() { for n in 1 2 3; do echo $n >data/status; done; }
    trap 'note; exit' TERM; note; : >ready; while :; do sleep 0.01; done";
const DURABLE: &str = r#"[ ! -s "$CRASHCHECK_ACKS" ] || grep -q new log"#;

fn causes(json: &Value) -> Vec<&Value> {
    json["classes"].as_array().unwrap().iter().map(|class| &class["cause"]).collect()
}

pub(crate) fn client_comes_first_and_can_be_searched_alone() {
    let record = |client: &str| {
        let fixture = Fixture::holding("log", "");
        fixture.write("data/status", "0\n");
        fixture.record_shell(&["--server", SERVER, "--ready", "test -e ready"], client).ends(0);
        fixture
    };
    let fixture = record("echo new >>data/log; sync data/log; echo durable-ack new");
    let ran = fixture.check(DURABLE, &["--client-only", "--states", "30"]).ends(0);
    assert_eq!(ran.json()["coverage"]["crash_points"], 4);
    ran.out_has("left out: 12 crash points before and after the client's run\n");
    fixture.check(DURABLE, &["--states", "8"]).ends(4);
    fixture.check(DURABLE, &["--tears", "0"]).ends(0);

    let fixture = record("echo new >>data/log; echo durable-ack new");
    let check = format!("[ -e log ] && {DURABLE}");
    fixture.check(&check, &["--states", "3", "--tears", "0"]).ends(1);
    let fixture = record("true");
    fixture.check("true", &["--client-only"]).ends(4).out_has("nothing changed while the client ran");
    fixture.check("true", &["--tears", "0"]).ends(0);
    let alone = Fixture::of_shell(&[], "echo a >data/a");
    alone.check("true", &["--client-only"]).ends(2).err_has("--server");
    alone.check("true", &[]).ends(0);
}

pub(crate) fn ignored_files_make_no_states() {
    let script = "for n in 1 2 3; do echo $n >>data/a.tmp; done; echo new >>data/log; echo durable-ack new";
    let fixture = recorded("log", "", script);
    let states = |options: &[&str]| {
        let ran = fixture.explore_with(&[&["--check", DURABLE, "--tears", "0"], options].concat());
        ran.ends(1).finds("", "fsync of log").json()["distinct_states"].as_u64().unwrap()
    };
    assert!(states(&["--ignore", "*.tmp"]) * 3 < states(&[]));
    fixture.check("true", &["--ignore", "*.tmp"]).ends(0).out_has("left out: changes to *.tmp\n");
    fixture.check("true", &["--ignore", "data/a.tmp"]).ends(2).err_has("matches no file");
    fixture.check("true", &["--ignore", "a.tmp"]).ends(0);
    fixture.check("true", &["--ignore", "[a"]).ends(2).err_has("--ignore");
    fixture.check("true", &["--ignore", "[a].tmp"]).ends(0);
}

/// Each checker fails on a state that differs from passing ones only in what one kind of system call reveals.
pub(crate) fn pruning_changes_no_result() {
    let fixture = Fixture::holding("a", &"x".repeat(1024));
    fixture.write("data/unread", "");
    let script = "cd data; echo 1 >>unread; echo 2 >>unread; sync unread
        printf y | dd of=a bs=1 seek=600 conv=notrunc,fsync status=none; printf z >>a; sync a
        printf x | dd of=a bs=1 seek=600 conv=notrunc,fsync status=none; truncate -s 1024 a; sync a";
    fixture.record_shell(&[], script).ends(0);
    for (test, is_pruned) in [
        ("os.pread(a, 1, 600) == b'x'", true),
        ("os.pread(a, 9, 1024) == b''", true),
        ("os.read(a, 512) and b'y' not in os.read(a, 512)", true),
        ("mmap.mmap(a, 1024)[600] == ord('x')", true),
        ("os.preadv(a, [b := bytearray(1)], 600) and b == b'x'", true),
        ("os.sendfile((p := os.pipe())[1], a, 600, 1) and os.read(p[0], 1) == b'x'", true),
        ("os.fstat(a).st_size == 1024", true),
        ("os.lseek(a, 0, os.SEEK_END) == 1024", true),
        ("os.stat(f'/dev/fd/{a}').st_size == 1024", true),
        ("os.symlink('a', 'b') or os.rename('b', 'c') or os.stat(os.getcwd() + '/c').st_size == 1024", true),
        ("os.write(b := os.open('a', os.O_WRONLY | os.O_APPEND), b'!') and os.lseek(b, 0, 1) == 1025", true),
        // After a call that is not understood, the length of the unread file counts as seen.
        ("os.chroot('.') or os.stat('/a').st_size == 1024", false),
    ] {
        fixture.write("check.py", format!("import mmap, os\na = os.open('a', os.O_RDWR)\nassert {test}\n"));
        let check = format!("{} -IS {}", python(), fixture.path("check.py").display());
        let explore = |prune| {
            let options = ["--check", &check, "--tears", "0", "--jobs", "1", "--prune", prune];
            fixture.explore_with(&options).ends(1).json()
        };
        let (all, some) = (explore("never"), explore("always"));
        assert_eq!((&all["failed_states"], causes(&all)), (&some["failed_states"], causes(&some)), "{test}");
        assert_eq!(all["coverage"]["pruned_states"], 0);
        assert!(!is_pruned || some["coverage"]["pruned_states"] != 0, "{test}: {some}");
    }
}

pub(crate) fn pruning_does_not_change_which_states_a_budget_covers() {
    let fixture =
        Fixture::of_shell(&[], "cd data; for n in 1 2 3; do echo $n >>a; echo $n >>b; sync a; done");
    let explore = |prune| {
        let options = ["--check", "cat a || true", "--states", "12", "--jobs", "1", "--prune", prune];
        fixture.explore_with(&options).ends(4).json()["stages"].clone()
    };
    let stages = explore("never");
    assert!(stages.is_array());
    assert_eq!(stages, explore("always"));
}

/// The interpreter itself, because a version manager's wrapper is slow.
fn python() -> String {
    let mut command = std::process::Command::new("python3");
    crate::common::finish(command.args(["-c", "import sys; print(sys.executable, end='')"])).ends(0).out
}
