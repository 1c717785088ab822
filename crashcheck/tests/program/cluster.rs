//! `crashcheck cluster` and `crashcheck node`, through the socket and from shell harnesses.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use super::fixture::copy_program;
use crate::common::{CRASHCHECK, Fixture, Ran, finish, of_processes, signal, until};

/// A cluster of the nodes `data` and `other`, with this process as its harness.
struct Cluster {
    fixture: Fixture,
    process: Child,
}

fn two_nodes() -> Fixture {
    let fixture = Fixture::new();
    fs::create_dir(fixture.path("other")).unwrap();
    fixture
}

fn reply(from: &UnixStream) -> Value {
    serde_json::from_str(&BufReader::new(from).lines().next().unwrap().unwrap()).unwrap()
}

impl Cluster {
    fn start(options: &[&str]) -> Self {
        let fixture = two_nodes();
        let mut command = fixture
            .command(&[&["cluster", "data", "other", "--json", "--socket", "control"], options].concat());
        let process = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        until("there is no socket", || UnixStream::connect(fixture.path("control")).is_ok());
        Self { fixture, process }
    }

    fn connect(&self) -> UnixStream {
        UnixStream::connect(self.fixture.path("control")).unwrap()
    }

    fn send(&self, line: &str) -> Value {
        let mut socket = self.connect();
        // An oversized request is refused before its end.
        let _ = socket.write_all(format!("{line}\n").as_bytes());
        reply(&socket)
    }

    /// Sends a request that must succeed, and returns the status of its first node.
    #[track_caller]
    fn ask(&self, request: Value) -> Value {
        let reply = self.send(&request.to_string());
        assert_eq!(reply["ok"], true, "{request}: {reply}");
        reply["nodes"][0].clone()
    }

    fn status(&self, node: &str) -> Value {
        self.ask(json!({ "op": "status", "nodes": [node] }))
    }

    fn on(&self, node: &str, script: &str) {
        self.ask(json!({ "op": "power-on", "nodes": [node], "command": ["sh", "-c", script], "log": format!("{node}.log") }));
    }

    fn off(&self, node: &str, lose: &str) -> Value {
        self.ask(json!({ "op": "power-off", "nodes": [node], "lose": lose }))
    }

    fn disk(&self, node: &str, fault: &str) {
        self.ask(json!({ "op": "disk", "nodes": [node], "fault": fault }));
    }

    /// Runs a script that must succeed, and then cuts the power.
    #[track_caller]
    fn boot(&self, node: &str, script: &str, lose: &str) -> Value {
        self.on(node, script);
        self.succeeds(node);
        self.off(node, lose)
    }

    #[track_caller]
    fn succeeds(&self, node: &str) {
        until("the command does not exit", || !self.status(node)["exit"].is_null());
        assert_eq!(self.status(node)["exit"], 0, "{}", self.log(node));
    }

    fn log(&self, node: &str) -> String {
        self.fixture.read(&format!("{node}.log"))
    }

    fn wait_for(&self, file: &str) {
        until(file, || self.fixture.path(file).exists());
    }

    /// Ends the cluster, which must leave nothing behind and its directories unchanged.
    #[track_caller]
    fn quit(self) -> Ran {
        self.ask(json!({ "op": "quit" }));
        let ran = Ran::from(self.process.wait_with_output().unwrap()).ends(0);
        self.fixture.leaves_nothing();
        assert!(
            fs::read_dir(self.fixture.data()).unwrap().count() == 0 && !self.fixture.path("control").exists()
        );
        ran
    }
}

/// A shell loop that waits for a file.
fn after(file: &str) -> String {
    format!("until test -e {file}; do sleep 0.01; done")
}

/// Runs a shell harness, in which `node` is the client and `boot` runs a script on the node `data`.
fn harness(fixture: &Fixture, options: &str, script: &str) -> Ran {
    let script = format!(
        "node() {{ {CRASHCHECK} node \"$@\"; }}; boot() {{ node power-on data -- sh -c \"$1\"; node wait; }}; {script}"
    );
    let mut words = vec!["cluster", "data", "other", "--json"];
    words.extend(options.split_whitespace().chain(["--", "sh", "-ec", &script]));
    let ran = fixture.run(&words);
    fixture.leaves_nothing();
    ran
}

pub(crate) fn one_node_fails_while_another_runs() {
    let cluster = Cluster::start(&[]);
    cluster.on("other", &format!("echo kept > other/a; touch up; {}; grep kept other/a", after("go")));
    cluster.wait_for("up");
    // The file is open and cached when the power fails.
    cluster.on("data", "echo 1 > data/a; sync data/a data; exec 3>> data/a; echo 2 >&3; cat data/a; touch written; sleep 600");
    cluster.wait_for("written");
    let status = cluster.off("data", "all");
    assert!(status["on"] == false && status["lost"].to_string().contains("write of 2 bytes"), "{status}");
    cluster.boot("data", "test \"$(cat data/a)\" = 1 && touch data/b", "none");
    cluster.boot("data", "test -e data/b && touch data/c && sync -f data", "all");
    cluster.boot("data", "test -e data/c", "all");
    cluster.fixture.write("go", "");
    cluster.succeeds("other");
    // The other node's syncfs did not cover this one.
    assert_eq!(cluster.off("other", "all")["lossy"], 1);
    cluster.ask(json!({ "op": "power-on", "nodes": ["data", "other/"] }));
    cluster.ask(json!({ "op": "power-off", "nodes": ["other", "data"] }));
    cluster.quit().json_has("losses", 7).json_has("verdict", "UNCHECKED");
}

pub(crate) fn nothing_is_acknowledged_after_the_cut() {
    let cluster = Cluster::start(&["--quiet"]);
    // One process acknowledges whatever its sync returns. Others would as soon as their child is gone.
    let script = "for n in 1 2 3 4 5 6; do (sleep 600; echo survived >> acks) & done; \
        n=$(ls data | wc -l); while :; do n=$((n + 1)); true > data/$n; sync data; echo $n >> acks; done";
    for round in 0..4 {
        cluster.fixture.write("acks", "");
        cluster.on("data", script);
        until("nothing is acknowledged", || !cluster.fixture.read("acks").is_empty());
        if round % 2 == 1 {
            let before = cluster.status("data")["faulted_calls"].clone();
            cluster.disk("data", "hang");
            until("nothing hangs", || cluster.status("data")["faulted_calls"] != before);
        }
        cluster.off("data", "all");
        assert!(!of_processes("cmdline").any(|line| line.contains(script)), "a process is left");
        cluster.disk("data", "none");
        cluster.boot("data", "for n in $(cat acks); do ls data/$n || exit 1; done", "all");
    }
    cluster.quit();
}

pub(crate) fn seed_decides_what_is_lost() {
    let fixture = two_nodes();
    fs::create_dir(fixture.path("kept")).unwrap();
    let script = "for n in 1 2 3; do boot \"cd data; touch $n.a $n.b $n.c $n.d $n.e\"; node power-off data; done; \
        boot 'echo $(ls data) > found'; exit $CRASHCHECK_SEED";
    let run = |options| (harness(&fixture, options, script).ends(1), fixture.read("found"));
    let (ran, found) = run("--seed 5 -o kept");
    let ran = ran.out_has("exited with code 5").out_has("again: ").out_has("--seed 5 -o kept");
    assert!(run("--seed 5").1 == found && run("--seed 6").1 != found, "{found}");
    let node = &ran.json()["nodes"][0];
    let [state, recording] = ["state", "recording"].map(|key| node[key].as_str().unwrap());
    fixture.run(&["replay", state, recording, "--into", "state"]).ends(0);
    assert_eq!(fs::read_dir(fixture.path("state")).unwrap().count(), found.split_whitespace().count());
    assert!(found.split_whitespace().all(|name| fixture.path("state").join(name).exists()));
}

pub(crate) fn a_marked_sector_is_unreadable_until_it_is_overwritten() {
    let cluster = Cluster::start(&[]);
    let write = "dd of=data/a bs=4096 seek=1 count=1 iflag=fullblock oflag=direct conv=notrunc,fsync";
    let read = |sector: u32| format!("dd if=data/a of=/dev/null bs=4096 count=1 skip={sector}");
    let only_one_fails = format!("{} && ! {} && {}", read(0), read(1), read(2));
    let create = "head -c 12288 /dev/zero > data/a && sync data/a data";
    cluster.boot("data", &format!("{create} && yes crashcheck:bad! | {write} && {only_one_fails}"), "all");
    let status = cluster.boot("data", &format!("{only_one_fails} && yes | {write} && {}", read(1)), "all");
    assert!(status["faulted_calls"].as_u64() >= Some(2), "{status}");
    assert!(cluster.log("data").contains("Input/output error"));
    cluster.quit();
}

pub(crate) fn disk_faults_affect_one_node() {
    let cluster = Cluster::start(&[]);
    cluster.boot("data", "fallocate -l 64K data/reserved; sync data/reserved data", "all");
    let cases = [
        ("eio", "! touch data/a", "Input/output error"),
        ("sync-eio", "echo x >> data/a && ! sync data/a", "Input/output error"),
        ("full", "echo x 1<> data/reserved && ! cp /bin/sh data/big", "No space left"),
    ];
    for (fault, script, error) in cases {
        let before = cluster.status("data")["faulted_calls"].as_u64();
        cluster.fixture.write("data.log", "");
        cluster.on(
            "data",
            &format!(
                "{}; {script} && touch {fault}.met && {}; cp /bin/sh data/{fault}",
                after(fault),
                after(&format!("{fault}.over"))
            ),
        );
        cluster.disk("data", fault);
        cluster.fixture.write(fault, "");
        cluster.wait_for(&format!("{fault}.met"));
        cluster.boot("other", "cp /bin/sh other/a && sync other/a", "all");
        cluster.disk("data", "none");
        cluster.fixture.write(&format!("{fault}.over"), "");
        cluster.succeeds("data");
        assert!(
            cluster.off("data", "all")["faulted_calls"].as_u64() > before
                && cluster.log("data").contains(error),
            "{fault}"
        );
    }
    // A fault that is set while the power is off applies to the next boot.
    let before = cluster.status("data")["faulted_calls"].clone();
    cluster.disk("data", "hang");
    cluster.on("data", "sync data");
    until("nothing hangs", || cluster.status("data")["faulted_calls"] != before);
    cluster.boot("other", "sync other", "all");
    assert!(cluster.status("data")["exit"].is_null());
    cluster.disk("data", "none");
    cluster.succeeds("data");
    cluster.quit();
}

pub(crate) fn nodes_join_network_namespaces() {
    let fixture = two_nodes();
    // The harness has its own mount namespace, so only it can see this mount.
    let script = "touch net; unshare --net=net true; stat -c %i net > wanted; \
        node power-on data --netns net -- sh -c 'touch data/a; stat -Lc %i /proc/self/ns/net >> joined'; node wait; \
        node power-off data; node power-on data; node wait; node power-off data; \
        boot 'stat -Lc %i /proc/self/ns/net > own'; node status";
    harness(&fixture, "", script)
        .ends(0)
        .json_has("verdict", "PASS")
        .out_has("data: exited with code 0; 2 power losses");
    assert_eq!(fixture.read("joined"), fixture.read("wanted").repeat(2));
    assert_eq!(fixture.read("own").trim(), fs::metadata("/proc/self/ns/net").unwrap().ino().to_string());
}

pub(crate) fn ordinary_user_keeps_ids_and_modes() {
    let probe = ["--reuid=65534", "--regid=65534", "--clear-groups", "unshare", "-rm", "true"];
    if finish(Command::new("setpriv").args(probe)).code != 0 {
        return crate::skip("ordinary users cannot use user namespaces here");
    }
    let fixture = Fixture::new();
    fixture.open_to_all();
    copy_program(CRASHCHECK, fixture.path("crashcheck"));
    let boot =
        |script| format!("./crashcheck node power-on data -- sh -ec '{script}'; ./crashcheck node wait");
    let script = format!(
        "{}; ./crashcheck node power-off data --lose all; ./crashcheck node disk data --fault full; {}",
        boot("mkdir -m 700 data/d; sync data"),
        boot("test $(stat -c %a.%u data/d).$(id -u) = 700.65534.65534; ! cp /bin/sh data")
    );
    // The host's /dev/fuse may be for root only.
    let as_nobody = "mount -t tmpfs none /dev; mknod -m 666 /dev/null c 1 3; mknod -m 666 /dev/fuse c 10 229; shift; \
        exec setpriv --reuid 65534 --regid 65534 --clear-groups env TMPDIR=/tmp ./crashcheck \"$@\"";
    let wrapper = ["unshare", "-m", "sh", "-ec", as_nobody, "-"];
    let mut command = fixture.wrapped(&wrapper, &["cluster", "data", "--", "sh", "-ec", &script]);
    finish(&mut command).ends(0).err_has("No space left").out_has("PASS");
}

pub(crate) fn bad_requests_are_refused() {
    let cluster = Cluster::start(&[]);
    assert_eq!(fs::metadata(cluster.fixture.path("control")).unwrap().permissions().mode() & 0o777, 0o600);
    cluster.on("data", "sleep 600");
    let on = |more: &str| format!(r#"{{"op":"power-on","nodes":["other"],"command":["true"],{more}}}"#);
    let cases = [
        (r#"{"op":"power-off","nodes":["data","third"]}"#.into(), "unknown-node", "one of data, other"),
        (r#"{"op":"power-off","nodes":["data","other"]}"#.into(), "already-off", "other is already off"),
        (r#"{"op":"power-on","nodes":["data"]}"#.into(), "already-on", "power it off first"),
        (r#"{"op":"power-on","nodes":["other"]}"#.into(), "bad-request", "give the command"),
        (r#"{"op":"power-on","nodes":["other"],"command":[]}"#.into(), "bad-request", "a program"),
        (r#"{"op":"power-off"}"#.into(), "bad-request", "at least one node"),
        (r#"{"op":"power-off","node":"data"}"#.into(), "bad-request", "unknown field `node`"),
        (r#"{"op":"disk","nodes":["data"]}"#.into(), "bad-request", "give a fault"),
        (r#"{"op":"melt"}"#.into(), "bad-request", "`power-on`"),
        ("power-off data".into(), "bad-request", "one JSON object per line"),
        ("[".repeat(1 << 20), "bad-request", "limited to 65536 bytes"),
        (on(r#""cwd":"nowhere""#), "bad-request", "a directory that exists"),
        (on(r#""log":"other/log""#), "bad-request", "outside the node's directory"),
        (on(r#""netns":"/dev/null""#), "bad-request", "name a network namespace"),
    ];
    for (line, error, message) in cases {
        let reply = cluster.send(&line);
        assert!(
            reply["ok"] == false
                && reply["error"] == error
                && reply["message"].as_str().unwrap().contains(message),
            "{reply}"
        );
    }
    assert!(cluster.status("data")["on"] == true && cluster.status("other")["boots"] == 0);
    let node = |line: &str| {
        cluster
            .fixture
            .run(&[&["node", "--socket", "control"][..], &line.split(' ').collect::<Vec<_>>()].concat())
    };
    node("status third").ends(2).err_has("there is no node third");
    node("wait --time-limit 0").ends(4).err_has("data is still running");
    cluster.boot("other", "touch other/a", "all");
    node("power-off other --json").ends(2).json_has("error", "already-off");
    cluster.fixture.run(&["cluster", "data", "--socket", "control"]).ends(2).err_has("an unused path");
    cluster.quit();
}

pub(crate) fn stalled_clients_delay_nobody() {
    let cluster = Cluster::start(&[]);
    let (mut deaf, mut slow) = (cluster.connect(), cluster.connect());
    slow.write_all(br#"{"op":"#).unwrap();
    let flood = std::thread::spawn(move || while deaf.write_all(b"{\"op\":\"status\"}\n").is_ok() {});
    cluster.boot("data", "touch data/a", "all");
    flood.join().unwrap();
    let is_served = |mut socket: &UnixStream| {
        // A refused connection may be closed already.
        let _ = socket.write_all(b"{\"op\":\"status\"}\n");
        reply(socket)["error"] != "busy"
    };
    let idle: Vec<_> = (0..100).map(|_| cluster.connect()).take_while(|socket| is_served(socket)).collect();
    assert!(idle.len() < 64, "connections are limited");
    drop(idle);
    slow.write_all(b"\"status\"}\n").unwrap();
    assert_eq!(reply(&slow)["nodes"][0]["losses"], 1);
    until("it stays busy", || (0..8).all(|_| cluster.send(r#"{"op":"status"}"#)["ok"] == true));
    cluster.quit().err_has("does not read");
}

pub(crate) fn nothing_outlives_the_harness() {
    // The node is blocked in its file system, and has a daemon. `$PWD` marks the processes for `leaves_nothing`.
    let up = format!(
        "{CRASHCHECK} node disk data --fault hang; \
         {CRASHCHECK} node power-on data -- sh -c \"setsid sh -c 'sleep 600; : $PWD' & touch data/a\"; \
         until {CRASHCHECK} node status data | grep -q '1 call'; do sleep 0.01; done"
    );
    let fixture = two_nodes();
    let dies = format!("{up}; sh -c \"sleep 600; : $PWD\" & kill -9 $$");
    harness(&fixture, "", &dies).ends(1).out_has("the harness exited with code 137");
    // The harness is the parent, and dies. The output ends when the last process has closed it.
    let parent = format!("\"$@\" & export CRASHCHECK_SOCKET=control; {up}; kill -9 $$");
    let arguments = ["cluster", "data", "--socket", "control"];
    finish(&mut fixture.wrapped(&["sh", "-c", &parent, "-"], &arguments))
        .err_has("the parent process exited");
    fixture.leaves_nothing();
    // The second run replaces the socket that the first could not remove.
    for (name, message) in [("KILL", ""), ("TERM", "interrupted")] {
        let script = format!("{up}; touch {name}; sleep 600");
        let mut command = fixture.command(&[&arguments[..], &["--", "sh", "-c", &script]].concat());
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        until("the node is not up", || fixture.path(name).exists());
        signal(&child, name);
        let mut printed = String::new();
        child.stderr.take().unwrap().read_to_string(&mut printed).unwrap();
        assert!(!child.wait().unwrap().success() && printed.contains(message), "{printed}");
        fixture.leaves_nothing();
    }
    assert!(!fixture.path("control").exists());
}

pub(crate) fn incomplete_run_does_not_pass() {
    let fixture = two_nodes();
    harness(&fixture, "--limit 1", "boot 'yes > data/a'").ends(4).err_has("raise --limit");
    harness(&fixture, "", "boot 'touch elsewhere'; node power-off data")
        .ends(4)
        .err_has("data changed nothing");
    harness(&fixture, "--time-limit 0", "sleep 600").ends(4).err_has("exceeded --time-limit");
    harness(&fixture, "", "node quit").ends(1).err_has("exit instead");
    fixture.run(&["cluster", "data", "--", "./missing"]).ends(3).err_has("correct its path");
    let once = "boot 'touch data/a'; node power-off ./data/";
    harness(&fixture, "", once).ends(0).out_has("no node was powered on again");
    harness(&fixture, "", &format!("{once} --lose none; boot true")).ends(0).out_has("dropped anything");
}
