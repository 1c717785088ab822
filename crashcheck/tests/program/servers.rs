//! `--server`: the server's life cycle while recording and checking, its private network, and servers that misbehave.

use std::fs;
use std::net::TcpListener;

use super::fixture::RECORDERS;
use crate::common::{Fixture, Ran};

/// Stays up until it is killed. The directory in its arguments lets `leaves_nothing` find it.
const IDLE: &str = r#"exec sh -c 'while :; do sleep 0.05; done' "$CRASHCHECK_DIR""#;
/// A server signals readiness with this file, which is private to the recording and to each state.
const UP: &str = "touch /dev/shm/up";
const IS_UP: &str = "test -e /dev/shm/up";
/// A client that replaces a file without syncing it.
const UNSYNCED: &str = "echo new > data/tmp && mv data/tmp data/conf";

/// Runs `crashcheck test` on a directory that holds `conf`, and asserts that nothing stays behind.
#[track_caller]
fn test(server: &str, ready: &str, options: &[&str], client: &str) -> Ran {
    let fixture = Fixture::holding("conf", "old\n");
    let head = ["test", "--json", "--states", "30", "--dir", "data", "--server", server, "--ready", ready];
    let ran = fixture.run(&[&head, options, &["--", "sh", "-c", client]].concat());
    fixture.leaves_nothing();
    ran
}

/// A finding has all that the server printed on its state, also when a kept recording is explored.
pub(crate) fn finding_keeps_the_output() {
    let server = format!("seq 20000; echo \"conf has $(wc -c < data/conf) bytes\" >&2; {UP}; {IDLE}");
    let serving = ["--server", &server, "--ready", IS_UP];
    for by in RECORDERS {
        let fixture = Fixture::holding("conf", "old\n");
        fixture.record_shell(&[&by[..], &serving].concat(), UNSYNCED).ends(0).json_has("gaps", 0);
        fixture.shows(&["run.trace: /bin/sh -c"]);
        let ran = fixture.explore_with(&[&serving[..], &["--check", "test -s conf"]].concat()).ends(1);
        let ran = ran.out_has("server output for class 1, last 8 of 20001 lines");
        let output = ran.json()["classes"][0]["server_output"].as_str().unwrap().to_owned();
        assert!(output.starts_with("1\n2\n") && output.ends_with("20000\nconf has 0 bytes\n"));
        fixture
            .explore_with(&[&serving[..], &["--check", "false"]].concat())
            .ends(3)
            .out_has("conf has 4 bytes");
        fixture.leaves_nothing();
    }
}

/// Concurrent and consecutive servers can bind a port that is taken outside, and see no earlier shared memory.
pub(crate) fn each_state_has_its_own_network() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    // Without `SO_REUSEADDR`, a port in `TIME_WAIT` cannot be bound either.
    let listen = format!(
        "import socket; s = socket.socket(); s.bind((\"127.0.0.1\", {port})); s.listen()\nwhile 1: s.accept()[0].close()"
    );
    let server = format!("! ipcs -m | grep -q ^0x && ipcmk -M 4096 && exec python3 -Sc '{listen}'");
    let client = "echo new > data/tmp && sync data/tmp && mv data/tmp data/conf";
    let ran =
        test(&server, &port, &["--jobs", "2", "--check", "test -s conf", "--then", "true"], client).ends(0);
    assert!(ran.json()["distinct_states"].as_u64().unwrap() > 2, "{}", ran.out);
    // Without a server, the checker stays in our network.
    let ours = format!(
        "[ $(readlink /proc/self/ns/net) = '{}' ]",
        fs::read_link("/proc/self/ns/net").unwrap().display()
    );
    Fixture::new()
        .run(&[
            "test",
            "--dir",
            "data",
            "--override-controls",
            "--check",
            &ours,
            "--",
            "sh",
            "-c",
            &format!("{ours} && {client}"),
        ])
        .ends(0);
}

pub(crate) fn refusal_to_start_fails_the_state() {
    let server =
        format!("test -s data/conf || {{ echo 'FATAL: empty conf'; echo bye; exit 7; }}; {UP}; {IDLE}");
    let symptom = "the server did not start: it exited with code 7: FATAL: empty conf";
    test(&server, IS_UP, &[], UNSYNCED).ends(1).finds(symptom, "fsync of tmp");
}

/// The server recovers after it has begun to listen: before it accepts, or in another thread.
pub(crate) fn listening_before_recovery_is_not_a_start() {
    let server = |code: u8, recover: &str| {
        format!(
            "exec python3 -Sc 'import os, socket, threading, time
listener = socket.create_server((\"127.0.0.1\", 7000))
def recover(): os.path.getsize(\"data/conf\") or os._exit({code})
{recover}
while True: listener.accept()[0].close()'"
        )
    };
    let (first, aside) = ("time.sleep(0.2); recover()", "threading.Timer(0.2, recover).start()");
    let options = ["--fail-fast", "--tears", "0"];
    for (server, check, message) in [
        (server(0, first), &[][..], "it seemed ready, and then exited with code 0"),
        (server(1, aside), &["--check", "test -d ."], "exited with code 1 while it was in use"),
    ] {
        test(&server, "7000", &[&options, check].concat(), &format!("sleep 0.3; {UNSYNCED}"))
            .ends(1)
            .finds(message, "fsync of tmp");
    }
}

pub(crate) fn server_that_does_not_start_is_reported() {
    let idle = format!("echo loading; {IDLE}");
    for (server, ready, limit, message) in [
        ("echo loading; exit 3", "false", ["--time-limit", "60"], "it exited with code 3"),
        (
            &idle,
            "echo not yet; false",
            ["--server-limit", "1"],
            "within --server-limit, 1s; --ready: not yet",
        ),
        (&idle, IDLE, ["--server-limit", "1"], "within --server-limit"),
        (&idle, "7000", ["--time-limit", "1"], "not ready within --time-limit"),
    ] {
        let ran = test(server, ready, &limit, UNSYNCED).ends(3).err_has(message).err_has("    loading");
        ran.json_has("verdict", "HARNESS-BROKEN").json_has("server_output", "loading\n");
    }
}

/// The command may exit before or after its daemon is ready.
pub(crate) fn daemon_is_reported() {
    let fork = r#"echo forking; setsid sh -c 'sleep 600; true' "$CRASHCHECK_DIR" >/dev/null 2>&1 &"#;
    let late = format!("{fork} {UP}; until [ -e data/tmp ]; do sleep 0.01; done; echo $$ > /dev/shm/pid");
    let client = "touch data/tmp; until [ -s /dev/shm/pid ] && [ ! -e /proc/$(cat /dev/shm/pid) ]; do sleep 0.01; done";
    for (server, ready) in [(fork, "false"), (&late, IS_UP)] {
        test(server, ready, &[], client).ends(3).err_has("stay in the foreground").err_has("    forking");
    }
}

/// The server is killed, and the recording is still explored.
pub(crate) fn ignored_sigterm_is_reported() {
    let server = format!("trap '' TERM; echo stubborn; {UP}; {IDLE}");
    let ran = test(&server, IS_UP, &["--server-limit", "2", "--check", "test -s conf"], UNSYNCED).ends(1);
    ran.err_has("did not exit after SIGTERM").err_has("    stubborn");
}

/// What the client wrote is explored, but cannot pass.
pub(crate) fn hanging_client_is_reported() {
    let (server, client) = (format!("echo serving; {UP}; {IDLE}"), format!("{UNSYNCED}; {IDLE}"));
    let ran = test(&server, IS_UP, &["--time-limit", "2"], &client).ends(4);
    let ran = ran.err_has("the client did not finish within --time-limit").err_has("    serving");
    assert!(ran.json()["distinct_states"].as_u64().unwrap() > 2, "{}", ran.out);
}

pub(crate) fn dying_server_is_reported() {
    let server = format!("{UP}; until [ -e data/tmp ]; do sleep 0.01; done; echo out of memory; exit 9");
    let ran = test(&server, IS_UP, &[], &format!("touch data/tmp; {IDLE}")).ends(3);
    ran.err_has("the server exited with code 9 while it was in use").err_has("    out of memory");
}

/// The reply is a file outside the directory, which the client is slow to notice.
pub(crate) fn reply_before_the_sync_is_found() {
    let run = |by: &str, steps: &str| {
        let server = format!(
            "{UP}; for n in 1 2 3 4; do until test -e /dev/shm/ask$n; do sleep 0.01; done; echo $n >> data/conf; {steps}; done; {IDLE}"
        );
        let client = "for n in 1 2 3 4; do : > /dev/shm/ask$n; until test -e /dev/shm/ok$n; do sleep 0.001; done; \
            sleep 0.015; echo durable-ack $n; done";
        let check = r#"for n in $(cat "$CRASHCHECK_ACKS"); do grep -qx $n conf || exit 1; done"#;
        test(&server, IS_UP, &["--by", by, "--tears", "0", "--fail-fast", "--check", check], client)
    };
    for by in ["fuse", "ptrace"] {
        run(by, ": > /dev/shm/ok$n; sync data/conf").ends(1);
        run(by, "sync data/conf; : > /dev/shm/ok$n").ends(0);
    }
}
