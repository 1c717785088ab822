//! Variations of a program that must not change its verdict: repeating a save, adding an unrelated safe one, delaying a
//! client and loading the machine. In each, a canary outside the directory sees exactly one run.

use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::{Case, FAIL, NO_VERDICT, PASS};

/// A way to save `$1` as `conf`, with its verdict if there is no checker.
const SAVES: &[(&str, &[i32])] = &[
    ("echo $1 >tmp; sync tmp; mv tmp conf; sync .", PASS),
    ("cp conf conf.bak; echo $1 >tmp; sync tmp; mv tmp conf; sync .", PASS),
    ("cp conf spare; sync spare .; echo $1 >conf; sync conf; rm spare; sync .", PASS),
    ("rm -f conf.bak; mv conf conf.bak; echo $1 >>conf", PASS),
    ("echo $1 >>conf", PASS),
    ("echo $1 >tmp; mv tmp conf", FAIL),
    ("echo $1 >conf; sync conf", FAIL),
    ("echo $1 >tmp; sync tmp; rm conf; mv tmp conf; sync .", FAIL),
    ("cp conf conf.bak; echo $1 >conf; sync conf", FAIL),
    ("echo $1 1<>conf; sync conf", NO_VERDICT),
    (": >conf; sync conf; echo $1 >>conf", NO_VERDICT),
];

/// Saves `$1` safely in another file.
const UNRELATED: &str = "echo $1 >side/tmp; sync side/tmp; mv side/tmp side/window; sync side";

/// Appends each request to a log. Its arguments are the port, and when it replies.
const SERVER: &str = r#"
import os, socket, sys
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
log = os.open("data/log", os.O_WRONLY | os.O_APPEND)
while True:
    with listener.accept()[0] as connection:
        while request := connection.recv(9):
            os.write(log, request)
            if sys.argv[2] == "early": connection.send(b"ok")
            os.fdatasync(log)
            if sys.argv[2] == "late": connection.send(b"ok")
"#;

/// Its arguments are the port, and what it does between a reply and the acknowledgement.
const CLIENT: &str = r#"
import os, select, socket, sys, threading, time
connect = lambda: socket.create_connection(("127.0.0.1", int(sys.argv[1])), timeout=60)
connection = connect()
for n in (1, 2):
    connection.send(b"%d\n" % n)
    connection.recv(9)
    exec(sys.argv[2])
    print("durable-ack", n, flush=True)
"#;

const DELAYS: &[&str] = &[
    "pass",
    "time.sleep(0.1)",
    "os.system('sleep 0.1')",
    "sum(range(5_000_000))",
    "threading.Event().wait(0.1)",
    "select.epoll().poll(0.1)",
    "connection.close(); time.sleep(0.1); connection = connect()",
];

impl Case {
    pub(super) fn varied_save(&mut self) -> Result<(), String> {
        let (save, verdict) = self.rng.choice(SAVES).unwrap();
        let mut calls =
            Vec::from_iter((1..=self.rng.usize(1..=3)).map(|version| format!("save new{version}")));
        if self.rng.bool() {
            let bytes = self.rng.choice(["new1", "other"]).unwrap();
            calls.insert(self.rng.usize(..calls.len()), format!("unrelated {bytes}"));
        }
        let canary = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = canary.local_addr().unwrap().port();
        let script = [
            &format!("echo run >&3; echo run 2>/dev/null >/dev/tcp/127.0.0.1/{port} || :"),
            "[ -z \"$CRASHCHECK_ACKS\" ] || exit 0",
            &format!("cd data; save() {{ {save}; }}; unrelated() {{ {UNRELATED}; }}"),
            &calls.join("; "),
        ];
        self.fixture.write("store", script.join("\n") + "\n");
        self.shell(
            "mkdir other data/side; cd data; echo old >conf; echo older >conf.bak; echo 1 >side/window",
        );
        self.shell("chown -R nobody .");
        self.prefix = vec!["sh", "-c", "exec \"$@\" 3>>canary", "-"];
        let head = ["test", "--no-stacks", "--dir", "data", "--tears", "0", "--states", "600", "--fail-fast"];
        self.expect_of(
            &[&head[..], &self.options, &["--", "bash", "-e", "store"]].concat(),
            verdict,
            "a save",
        )?;
        canary.set_nonblocking(true).unwrap();
        let runs = [
            self.fixture.read("canary").lines().count(),
            canary.incoming().take_while(Result::is_ok).count(),
        ];
        if runs == [1, 1] { Ok(()) } else { Err(format!("a descriptor and a server saw {runs:?} runs")) }
    }

    pub(super) fn delayed_client(&mut self) -> Result<(), String> {
        let (reply, verdict) = self.rng.choice([("early", FAIL), ("early", FAIL), ("late", PASS)]).unwrap();
        let delay = self.rng.choice(DELAYS).unwrap();
        self.serve(reply, delay, verdict)
    }

    fn serve(&mut self, reply: &str, delay: &str, verdict: &[i32]) -> Result<(), String> {
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
        self.fixture.write("server", SERVER);
        self.fixture.write("store", CLIENT);
        self.fixture.write("data/log", "");
        self.options.retain(|option| matches!(*option, "--by" | "ptrace"));
        let server = format!("exec python3 -S server {port} {reply}");
        let head = ["record", "-o", "run.trace", "--dir", "data", "--server", &server, "--ready", &port];
        let record = [&head[..], &self.options, &["--", "python3", "-S", "store", &port, delay]].concat();
        let what = format!("the {reply} reply, and then {delay}");
        let busy_threads = self.rng.choice([0, 2]).unwrap();
        under_load(busy_threads, || self.expect_of(&record, PASS, &what))?;
        let check = r#"for n in $(cat "$CRASHCHECK_ACKS"); do grep -qx $n log || exit 1; done"#;
        self.expect_of(
            &["explore", "run.trace", "--tears", "0", "--fail-fast", "--check", check],
            verdict,
            &what,
        )
    }
}

/// The recorder cannot tell these waits from one for the server, so the sync returns before the acknowledgement.
pub(crate) fn acknowledgement_after_a_released_sync_is_no_pass() {
    let outwaits_the_limit = "threading.Event().wait(1.5)";
    let polls = "select.select([connection], [], [], 0.3)";
    for (seed, delay) in [(1, outwaits_the_limit), (2, polls), (3, polls)] {
        Case::new(seed).serve("early", delay, &[1, 4]).unwrap_or_else(|why| panic!("{why}"));
    }
    Case::new(1).serve("late", polls, PASS).unwrap_or_else(|why| panic!("{why}"));
}

pub(crate) fn slow_client_that_then_waits_briefly_reveals_an_early_reply() {
    let delay = "time.sleep(1.1); threading.Event().wait(0.05)";
    Case::new(1).serve("early", delay, FAIL).unwrap_or_else(|why| panic!("{why}"));
}

fn under_load<T>(threads: usize, run: impl FnOnce() -> T) -> T {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        let result = run();
        is_done.store(true, Ordering::Relaxed);
        result
    })
}
