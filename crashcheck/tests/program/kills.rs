//! Killing crashcheck at any moment must leave no processes, mounts, loop devices or temporary files.
//!
//! Leftovers are recognized by a marker in the environment, by mount paths, by device size and by a private temporary
//! directory.

use std::env;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use super::fixture::{me, play, setting};
use crate::common::{Fixture, devices_of, missing_for_block_mode};

/// How often crashcheck is killed, unless [`COUNT`] overrides it.
const USUAL: u64 = 32;
const COUNT: &str = "CRASHCHECK_KILLS";
/// The seed for the moments of the kills, unless [`SEED`] overrides it.
const USUAL_SEED: u64 = 1;
const SEED: &str = "CRASHCHECK_KILL_SEED";
/// A comma-separated filter on the scenario names.
const KIND: &str = "CRASHCHECK_KILL_KIND";

/// How long the kernel may take to clean up.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The name and command of each scenario. [`Markers::fill`] replaces the placeholders in braces.
const KINDS: [(&str, &str); 16] = [
    ("record", "record --dir data -o new.trace -- {me} many data"),
    ("record-again", "record --dir data -o new.trace -- {me} publish data"),
    ("ptrace", "record --by ptrace --dir data -o new.trace -- {me} many data"),
    ("explore", "explore run.trace --at data --check {check-publish}"),
    ("persistent", "explore run.trace --at data --persistent --check {serve-publish}"),
    ("nested", "explore run.trace --at data --nested 9 --check {recover-by-rename}"),
    (
        "fault",
        "fault --dir data --call fsync --error EIO --check {check-publish} -- {me} publish-synced data",
    ),
    ("mutate-syncs", "mutate-syncs run.trace --at data --check {check-publish}"),
    ("test", "test --dir data -o new.trace --check {check-publish} -- {me} publish data"),
    ("mount", "mount data --losses 3 --after 5..20 -o new.trace --check true -- sh -c {nodes}"),
    (
        "mount-eio",
        "mount data from --losses 2 --after 5..20 --eio 20 --hang 1:20 --check true -- sh -c {nodes}",
    ),
    ("replay", "replay 3 run.trace --into laid"),
    ("block", "block --size-mib {mib} --states 6 --jobs 2 -- sh -c {write}"),
    ("block-load", "block --load device.log --size-mib {mib} --states 6 --jobs 2"),
    ("user", "explore run.trace --at data --user nobody --persistent --check {answer}"),
    ("subjects", "subjects --from from --cache cache"),
];

/// A subject that takes its time.
const SUBJECT: &str = r#"[{"name": "slow", "expected": "PASS", "prepare": ["/bin/sh", "-c", "echo 0 > {dir}/e"],
    "workload": ["/bin/sh", "-c", "for i in 1 2 3 4 5; do echo $i > {dir}/$i; sleep 0.05; done"],
    "check": ["/bin/sh", "-c", "[ -e e ]"]}]"#;

/// The markers by which this test recognises its leftovers.
struct Markers<'b> {
    fixture: &'b Fixture,
    word: String,
    mib: u64,
}

impl Markers<'_> {
    fn new(fixture: &Fixture) -> Markers<'_> {
        let name = fixture.home.path().file_name().unwrap().to_str().unwrap().to_owned();
        // Other runs may be active at the same time.
        Markers { fixture, word: format!("KILL_MARK={name}"), mib: 17 + u64::from(std::process::id() % 40) }
    }

    fn temporary(&self) -> PathBuf {
        self.fixture.path("temporary")
    }

    /// Replaces a placeholder: this program, one of its roles, a device size or a shell script.
    fn fill(&self, word: &str) -> String {
        match word.strip_prefix('{').and_then(|word| word.strip_suffix('}')) {
            None => word.to_owned(),
            Some("me") => me(),
            Some("mib") => self.mib.to_string(),
            Some("write") => "echo 1 > f; sync f".to_owned(),
            Some("nodes") => {
                "for n in 1 2 3; do while :; do echo > data/$n; sync data; sync -f data/$n; done & done; wait"
                    .to_owned()
            }
            Some("answer") => r#"/bin/sh -c 'while read line; do echo {\"ok\":true}; done'"#.to_owned(),
            Some(role) => play(role),
        }
    }

    fn command(&self, words: &str) -> Command {
        let words: Vec<String> = words.split(' ').map(|word| self.fill(word)).collect();
        let mut command = self.fixture.command(&words.iter().map(String::as_str).collect::<Vec<_>>());
        let (name, value) = self.word.split_once('=').unwrap();
        command
            .env(name, value)
            .env("TMPDIR", self.temporary())
            .env("XDG_STATE_HOME", self.fixture.path("state"));
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    /// Everything that crashcheck has left on the machine.
    fn left(&self) -> Vec<String> {
        let mut left = Vec::new();
        let home = self.fixture.home.path().to_str().unwrap();
        for entry in fs::read_dir("/proc").unwrap().flatten() {
            let read = |what: &str| {
                String::from_utf8_lossy(&fs::read(entry.path().join(what)).unwrap_or_default()).into_owned()
            };
            let is_marked = read("environ").split('\0').any(|word| word == self.word);
            if is_marked || read("mountinfo").contains(home) {
                left.push(format!("process {:?} {}", entry.file_name(), read("cmdline").replace('\0', " ")));
            }
        }
        left.extend(devices_of(self.mib).iter().map(|path| path.display().to_string()));
        // The second name of a file that is being replaced is in the directory itself.
        let mut files =
            vec![self.temporary(), self.fixture.path("state"), self.fixture.home.path().to_owned()];
        while let Some(dir) = files.pop() {
            for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
                let name = entry.file_name().to_string_lossy().into_owned();
                let known =
                    "data temporary state run.trace new.trace device.log laid from cache crashcheck key";
                if name == "crashcheck" {
                    files.push(entry.path());
                }
                if !known.split(' ').any(|known| known == name) {
                    left.push(entry.path().display().to_string());
                }
            }
        }
        left
    }
}

/// Returns as soon as a process has a new child, or when none comes.
fn await_a_child(parent: &Child) {
    let children = || -> Vec<String> {
        let threads = fs::read_dir(format!("/proc/{}/task", parent.id())).into_iter().flatten().flatten();
        let all: String =
            threads.flat_map(|thread| fs::read_to_string(thread.path().join("children"))).collect();
        all.split_whitespace().map(str::to_owned).collect()
    };
    let (before, since) = (children(), Instant::now());
    while since.elapsed() < Duration::from_millis(20) && children().iter().all(|child| before.contains(child))
    {
    }
}

/// An orphan's new parent would become its tracer and never resume it.
pub(crate) fn orphan_does_not_ask_to_be_traced() {
    let ran = Fixture::new().run(&["__traced", "0", r#"["Calls",[]]"#, "true"]);
    assert!(ran.code != 0 && ran.err.contains("the parent process has exited"), "{}", ran.err);
}

pub(crate) fn kill_at_any_moment_leaves_nothing_behind() {
    let fixture = Fixture::of("publish-synced");
    let markers = Markers::new(&fixture);
    fs::create_dir(markers.temporary()).unwrap();
    let (count, seed) = (setting(COUNT, USUAL), setting(SEED, USUAL_SEED));
    let mut random = fastrand::Rng::with_seed(seed);
    println!("  {count} kills by the seed {seed}: {COUNT} and {SEED} name others");
    let wanted = env::var(KIND).unwrap_or_default();
    let has_block = missing_for_block_mode(&["mkfs.ext4"]).is_none();
    fs::create_dir(fixture.path("from")).unwrap();
    fixture.write("from/subjects.json", SUBJECT);
    let save = "block --size-mib {mib} --states 1 --save device.log -- true";
    assert!(!has_block || markers.command(save).status().unwrap().success(), "no log of a device");
    let kinds: Vec<_> = KINDS
        .into_iter()
        .filter(|(name, _)| {
            wanted.split(',').any(|word| name.contains(word)) && (has_block || !name.starts_with("block"))
        })
        .map(|(name, words)| {
            // How long it takes undisturbed.
            let _ = fs::remove_dir_all(fixture.path("laid"));
            let begun = Instant::now();
            markers.command(words).spawn().unwrap().wait().unwrap();
            (name, words, begun.elapsed())
        })
        .collect();
    assert_eq!(markers.left(), Vec::<String>::new(), "nobody was killed");
    let (mut alive, mut longest) = (vec![(0, 0); kinds.len()], Duration::ZERO);
    for round in 0..count {
        let kind = usize::try_from(round).unwrap() % kinds.len();
        let (name, words, takes) = kinds[kind];
        let _ = fs::remove_dir_all(fixture.path("laid"));
        fixture.clear_data();
        if random.u8(..8) == 0 {
            let _ = fs::remove_dir_all(fixture.path("state"));
        }
        let mut child = markers.command(words).spawn().unwrap();
        // Half of the kills come early, during setup.
        let span = if random.bool() { takes.min(Duration::from_millis(30)) } else { takes };
        let wait = span.mul_f64(random.f64());
        thread::sleep(wait);
        // A child that has just begun is not yet tied to its parent.
        if random.bool() {
            await_a_child(&child);
        }
        alive[kind].0 += u64::from(child.try_wait().unwrap().is_none());
        alive[kind].1 += 1;
        child.kill().unwrap();
        let since = Instant::now();
        while child.try_wait().unwrap().is_none() || !markers.left().is_empty() {
            assert!(since.elapsed() < TIMEOUT, "round {round}, {name} after {wait:?}: {:#?}", markers.left());
            thread::sleep(Duration::from_millis(2));
        }
        longest = longest.max(since.elapsed());
    }
    for ((name, ..), (alive, all)) in kinds.iter().zip(&alive) {
        println!("  {name}: {alive} of {all} were killed before their end");
    }
    println!("  all was gone after {longest:?} at most");
    assert!(alive.iter().map(|(alive, _)| alive).sum::<u64>() * 3 > count, "the moments are no moments");
}
