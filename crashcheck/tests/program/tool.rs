//! Runs the real `crashcheck` command in a temporary directory, and captures its output.

use std::env;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::Duration;

use crashcheck::program::file;
use crashcheck::program::recording::Recording;
use serde_json::Value;

/// A case's directory: `data` in it is recorded.
pub(crate) struct Bench {
    pub(crate) home: tempfile::TempDir,
}

pub(crate) struct Ran {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Ran {
    /// Asserts the exit code.
    #[track_caller]
    pub(crate) fn ends(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{}{}", self.out, self.err);
        self
    }

    /// The JSON object of the last line.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        let last = self.out.lines().last().unwrap_or_default();
        serde_json::from_str(last).unwrap_or_else(|e| panic!("{e} in {}\n{}", self.out, self.err))
    }
}

impl From<Output> for Ran {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().unwrap_or(-1),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

impl Bench {
    pub(crate) fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join("data")).unwrap();
        Self { home }
    }

    /// A fixture with a recording of a role.
    #[track_caller]
    pub(crate) fn of(role: &str) -> Self {
        let bench = Self::new();
        bench.record(role);
        bench
    }

    /// The text of a file.
    #[track_caller]
    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.home.path().join(name)).unwrap()
    }

    /// Edits the recording and removes this user's seal, as if it came from someone else.
    pub(crate) fn forge(&self, change: impl FnOnce(&mut Recording)) {
        let mut recording = file::read(&self.trace()).unwrap();
        change(&mut recording);
        fs::write(self.trace(), file::encode(&recording)).unwrap();
    }

    /// Makes the directory accessible to all users, with a copy of this program as `roles`.
    pub(crate) fn open_to_all(&self) -> &Path {
        fs::set_permissions(self.home.path(), fs::Permissions::from_mode(0o755)).unwrap();
        fs::copy(me(), self.home.path().join("roles")).unwrap();
        self.home.path()
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.home.path().join("data")
    }

    pub(crate) fn trace(&self) -> PathBuf {
        self.home.path().join("run.trace")
    }

    /// The command with arguments, in the case's directory.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_crashcheck"));
        command.args(arguments).current_dir(self.home.path()).env(crate::ROLE, "1").stdin(Stdio::null());
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Ran {
        self.command(arguments).output().unwrap().into()
    }

    /// Records a command, with options of `record` before it.
    pub(crate) fn record_command(&self, options: &[&str], command: &[&str]) -> Ran {
        let head = ["record", "--json", "--dir", "data", "-o", "run.trace"];
        self.run(&[&head, options, &["--"], command].concat())
    }

    /// Records a line of the shell.
    pub(crate) fn record_shell(&self, options: &[&str], script: &str) -> Ran {
        self.record_command(options, &["/bin/sh", "-c", script])
    }

    /// Records a role of this program.
    pub(crate) fn record_with(&self, options: &[&str], role: &str) -> Ran {
        self.record_command(options, &[&me(), role, "data"])
    }

    /// Records a role that must succeed without gaps.
    #[track_caller]
    pub(crate) fn record(&self, role: &str) -> Value {
        let ran = self.record_with(&[], role).ends(0);
        let json = ran.json();
        assert_eq!(json["gaps"], 0, "{}", ran.err);
        json
    }

    pub(crate) fn explore(&self, role: &str, options: &[&str]) -> Ran {
        self.run(&[&["explore", "run.trace", "--json", "--check", &play(role)][..], options].concat())
    }

    pub(crate) fn show(&self) -> String {
        self.run(&["show", "run.trace"]).out
    }
}

/// This program's path.
pub(crate) fn me() -> String {
    env::current_exe().unwrap().to_str().unwrap().to_owned()
}

/// The command of a checker that is a role of this program.
pub(crate) fn play(role: &str) -> String {
    format!("{} {role} data", me())
}

/// How many processes have a marker in their arguments, and how many in their mounts.
pub(crate) fn traces_of(word: &Path) -> (usize, usize) {
    let word = word.to_str().unwrap();
    let (mut processes, mut mounts) = (0, 0);
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let read = |what: &str| fs::read(entry.path().join(what)).unwrap_or_default();
        let holds = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).contains(word);
        processes += usize::from(holds(read("cmdline")));
        mounts += usize::from(holds(read("mountinfo")));
    }
    (processes, mounts)
}

/// Waits until something holds, for at most ten seconds.
#[track_caller]
pub(crate) fn until(what: &str, holds: impl Fn() -> bool) {
    for _ in 0..1000 {
        if holds() {
            return;
        }
        thread::sleep(Duration::from_millis(10));
    }
    panic!("after ten seconds: {what}");
}

/// Sends a signal, and returns whether the process existed.
pub(crate) fn signal(child: &Child, name: &str) -> bool {
    let mut shell = Command::new("/bin/sh");
    shell.arg("-c").arg(format!("kill -{name} {}", child.id())).stderr(Stdio::null());
    shell.status().unwrap().success()
}
