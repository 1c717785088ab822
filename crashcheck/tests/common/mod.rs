//! Runs the real `crashcheck` command in a temporary directory, and checks its output. Both test binaries use this.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crashcheck::block::{mounts, tools};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

pub(crate) const CRASHCHECK: &str = env!("CARGO_BIN_EXE_crashcheck");
/// The environment variable that makes the `program` test binary act as a workload or checker.
pub(crate) const ROLE: &str = "CRASHCHECK_TEST_ROLE";
/// A shell condition: the process lacks `CAP_SYS_MODULE`, `CAP_SYS_RAWIO`, `CAP_SYS_BOOT` and `CAP_SYS_TIME`.
pub(crate) const IS_CONFINED: &str =
    "[ $((0x$(sed -n 's/^CapBnd:[^0-9a-f]*//p' /proc/self/status) & 0x2430000)) -eq 0 ]";

/// The exit code and the output of a command.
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

    /// Asserts that stdout contains `text`.
    #[track_caller]
    pub(crate) fn out_has(self, text: &str) -> Self {
        assert!(self.out.contains(text), "{text:?} is not on stdout: {}{}", self.out, self.err);
        self
    }

    /// Asserts that stderr contains `text`.
    #[track_caller]
    pub(crate) fn err_has(self, text: &str) -> Self {
        assert!(self.err.contains(text), "{text:?} is not on stderr: {}{}", self.out, self.err);
        self
    }

    /// Asserts that either stream contains `text`.
    #[track_caller]
    pub(crate) fn prints(self, text: &str) -> Self {
        if self.err.contains(text) { self } else { self.out_has(text) }
    }

    /// Asserts the value of a key in the JSON summary.
    #[track_caller]
    pub(crate) fn json_has(self, key: &str, value: impl Into<Value>) -> Self {
        assert_eq!(self.json()[key], value.into(), "{key} in {}{}", self.out, self.err);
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
        let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into());
        Self { code: output.status.code().unwrap_or(-1), out, err }
    }
}

/// Runs a command to its end.
pub(crate) fn finish(command: &mut Command) -> Ran {
    command.output().unwrap().into()
}

/// A test's working directory. The subdirectory `data` is the one that is recorded.
pub(crate) struct Fixture {
    pub(crate) home: tempfile::TempDir,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join("data")).unwrap();
        Self { home }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    #[track_caller]
    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    #[track_caller]
    pub(crate) fn write(&self, name: &str, contents: impl AsRef<[u8]>) {
        fs::write(self.path(name), contents).unwrap();
    }

    /// A crashcheck command in this directory.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        self.wrapped(&[], arguments)
    }

    /// The same, started through another command such as `timeout`.
    pub(crate) fn wrapped(&self, wrapper: &[&str], arguments: &[&str]) -> Command {
        let words = [wrapper, &[CRASHCHECK], arguments].concat();
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).current_dir(&self.home).env(ROLE, "1").stdin(Stdio::null());
        // For checking that a workload or checker cannot see this process.
        command.env("OUTER_PID", std::process::id().to_string());
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Ran {
        finish(&mut self.command(arguments))
    }

    /// Starts crashcheck and discards its output.
    pub(crate) fn spawn(&self, arguments: &[&str]) -> Child {
        // A shell starts background jobs with SIGINT ignored, and crashcheck would inherit that from the test.
        let mut command = self.wrapped(&["env", "--default-signal=INT"], arguments);
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    }
}

/// Why nothing can be recorded or mounted here, if so.
pub(crate) fn missing_for_mounting() -> Option<&'static str> {
    let can_mount = rustix::process::geteuid().is_root() && Path::new("/dev/fuse").exists();
    (!can_mount).then_some("it needs root and /dev/fuse")
}

/// Why block mode cannot run here with these programs, if so.
pub(crate) fn missing_for_block_mode(programs: &[&str]) -> Option<String> {
    let absent = programs.iter().find(|program| tools::find(program).is_none());
    mounts::missing().map(|missing| missing.0).or(absent.map(|program| format!("{program} is not installed")))
}

/// For each process, the text of one of its files in `/proc`, with spaces in place of NUL bytes.
pub(crate) fn of_processes(file: &str) -> impl Iterator<Item = String> {
    fs::read_dir("/proc").unwrap().flatten().map(move |process| {
        let bytes = fs::read(process.path().join(file)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).replace('\0', " ").trim_end().to_owned()
    })
}

/// The block devices with a size of `mib`. A test chooses an unusual size to recognise its own.
pub(crate) fn devices_of(mib: u64) -> Vec<PathBuf> {
    let sectors = |device: &Path| fs::read_to_string(device.join("size")).ok()?.trim().parse().ok();
    let devices = fs::read_dir("/sys/block").unwrap().flatten().map(|entry| entry.path());
    devices.filter(|device| sectors(device) == Some(mib << 11)).collect()
}

/// Waits until a condition holds, and fails with `what` after a minute.
#[track_caller]
pub(crate) fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < Duration::from_secs(60), "after a minute: {what}");
        thread::sleep(Duration::from_millis(10));
    }
}

/// Sends a signal to a child that has not been waited for.
pub(crate) fn signal(child: &Child, name: &str) {
    let signal: Signal = format!("SIG{name}").parse().unwrap();
    kill(Pid::from_raw(child.id().cast_signed()), signal).unwrap();
}
