//! End-to-end tests of the `seawall` binary on real directories, with one module per subcommand.

use seawall::{Engine, Mirror, MirrorMode, Options};
use seawall_testkit::fixtures::{read_tree, without_threads};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::{fs, io::Write};

mod cli {
    pub(crate) mod append;
    pub(crate) mod backup;
    pub(crate) mod create;
    pub(crate) mod doctor;
    pub(crate) mod dump;
    pub(crate) mod full;
    pub(crate) mod history;
    pub(crate) mod read;
    pub(crate) mod salvage;
    pub(crate) mod snapshot;
    pub(crate) mod status;
    pub(crate) mod top;
    pub(crate) mod upgrade;
    pub(crate) mod usage;
    pub(crate) mod values;
    pub(crate) mod verify;
}

/// A mount that is removed on drop.
struct Mounted(tempfile::TempDir);

impl Mounted {
    /// Runs `mount ARGS DIR`. If that fails, reports a skipped test and returns `None`.
    fn new(args: &[&str]) -> Option<Self> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let done = Command::new("mount").args(args).arg(dir.path()).output();
        match done {
            Ok(done) if done.status.success() => Some(Self(dir)),
            other => {
                println!("SKIPPED 1 test: `mount {}` needs root: {other:?}", args.join(" "));
                None
            }
        }
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.0.path()).status();
    }
}

/// A temporary directory with a store in `store`.
struct Bench {
    dir: tempfile::TempDir,
}

impl Bench {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().expect("a temporary directory") }
    }

    /// A store of small segments that holds the given lines in group 1.
    fn with_lines(input: &str) -> Self {
        let bench = Self::new();
        let args = ["--cluster", "7", "--node", "1", "--segment-bytes", "65536"];
        bench.run("create", &args, b"").expect_code(0);
        bench.run("append", &["--quiet"], input.as_bytes()).expect_code(0);
        bench
    }

    fn store(&self) -> PathBuf {
        self.dir.path().join("store")
    }

    fn file(&self, name: &str, bytes: &[u8]) -> String {
        let path = self.dir.path().join(name);
        fs::write(&path, bytes).expect("a file in a temporary directory");
        path.to_str().expect("a plain path").to_owned()
    }

    /// `seawall SUBCOMMAND store ARGS < input`.
    fn run(&self, subcommand: &str, args: &[&str], input: &[u8]) -> Ran {
        let store = self.store();
        let mut all = vec![subcommand, store.to_str().expect("a plain path")];
        all.extend_from_slice(args);
        run(&all, input)
    }

    /// Runs each command line, and checks its exit code and a substring of its output. `@` is the test directory.
    fn check(&self, lines: &[(&str, i32, &str)]) {
        let home = self.dir.path().to_str().unwrap();
        for (line, code, said) in lines {
            let words: Vec<_> = line.split(' ').map(|word| word.replace('@', home)).collect();
            let words: Vec<_> = words.iter().map(String::as_str).collect();
            let all = run(&words, b"more\n").expect_code(*code).all();
            assert!(all.contains(said), "{line}: {all}");
        }
    }

    /// Opens the store as a mirror, with the new directory `second` as its other member.
    fn open_mirrored(&self) -> Engine {
        let second = self.dir.path().join("second");
        fs::create_dir(&second).unwrap();
        let mirror = Some(Mirror::new(second, MirrorMode::Both));
        Engine::open(self.store(), Options { mirror, ..without_threads() }).unwrap().0
    }

    /// Flips one bit in every occurrence of `needle`, so that no intact copy remains.
    fn damage(&self, needle: &[u8]) {
        let mut copies = 0;
        for (path, mut bytes) in self.bytes() {
            while let Some(at) = bytes.windows(needle.len()).position(|window| window == needle) {
                bytes[at + needle.len() / 2] ^= 1;
                copies += 1;
            }
            fs::write(&path, bytes).expect("a writable file");
        }
        assert!(copies > 0, "no file of the store holds {:?}", String::from_utf8_lossy(needle));
    }

    /// The store's files with this extension, in order.
    fn files_with(&self, extension: &str) -> Vec<PathBuf> {
        files(&self.store()).into_iter().filter(|path| path.extension() == Some(extension.as_ref())).collect()
    }

    /// The bytes of every file, to see whether a command wrote.
    fn bytes(&self) -> Vec<(PathBuf, Vec<u8>)> {
        read_tree(&self.store()).into_iter().map(|(name, bytes)| (self.store().join(name), bytes)).collect()
    }
}

fn files(dir: &Path) -> Vec<PathBuf> {
    read_tree(dir).into_keys().map(|name| dir.join(name)).collect()
}

/// What a run of the binary printed.
struct Ran {
    args: String,
    output: Output,
}

impl Ran {
    #[track_caller]
    fn expect_code(self, code: i32) -> Self {
        assert_eq!(self.output.status.code(), Some(code), "seawall {}\n{}", self.args, self.all());
        self
    }

    #[track_caller]
    fn out_has(self, text: &str) -> Self {
        assert!(self.out().contains(text), "seawall {} did not print {text:?}\n{}", self.args, self.all());
        self
    }

    #[track_caller]
    fn err_has(self, text: &str) -> Self {
        assert!(self.err().contains(text), "seawall {} did not report {text:?}\n{}", self.args, self.all());
        self
    }

    fn out(&self) -> String {
        String::from_utf8_lossy(&self.output.stdout).into_owned()
    }

    fn err(&self) -> String {
        String::from_utf8_lossy(&self.output.stderr).into_owned()
    }

    fn all(&self) -> String {
        format!("stdout:\n{}\nstderr:\n{}", self.out(), self.err())
    }

    /// Parses standard output as JSON Lines.
    #[track_caller]
    fn json(&self) -> Vec<serde_json::Value> {
        self.out().lines().map(|line| serde_json::from_str(line).expect("each line is JSON")).collect()
    }
}

fn command(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seawall"));
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn run(args: &[&str], input: &[u8]) -> Ran {
    let mut child = command(args).spawn().expect("the binary runs");
    let mut stdin = child.stdin.take().expect("a pipe");
    let input = input.to_vec();
    let feeder = std::thread::spawn(move || {
        // A command that does not read its input closes the pipe; that is not what is tested.
        let _ = stdin.write_all(&input);
    });
    let output = child.wait_with_output().expect("the binary ends");
    feeder.join().expect("the feeder ends");
    Ran { args: args.join(" "), output }
}
