//! Runs a server's shell command, and logs it when any of its processes crashes.
//!
//! A wrapper script or a supervisor can hide how the real server ended, so the processes are traced. They stop only for
//! signals and forks. Where tracing is not permitted, and from the first real-time signal on, the command runs untraced.

use std::ffi::OsString;
use std::io::{self, Write};
use std::process::{ChildStdin, Command, Stdio};
use std::thread;

use anyhow::Context;
use nix::sys::ptrace::{self, Options};
use nix::sys::signal::Signal;
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::Pid;

use crate::sandbox::namespaces::{self, SUPERVISE};

/// Follows [`SUPERVISE`] in the arguments of such a process.
pub(crate) const WATCH: &str = "watch";
/// The start of the line that is logged.
const CRASHED: &str = "a process of the server was killed by ";

/// The signals of a crash.
pub(crate) const FATAL: [Signal; 8] = [
    Signal::SIGILL,
    Signal::SIGTRAP,
    Signal::SIGABRT,
    Signal::SIGBUS,
    Signal::SIGFPE,
    Signal::SIGKILL,
    Signal::SIGSEGV,
    Signal::SIGSYS,
];

/// The command that runs a shell command under watch.
pub(crate) fn command(text: &str) -> [&str; 4] {
    ["/proc/self/exe", SUPERVISE, WATCH, text]
}

/// The line of a server's output that reports a crash. A shell's own report counts too, in case tracing had ended.
pub(crate) fn crash(output: &str) -> Option<&str> {
    let of_shell = |line: &&str| line.ends_with("Segmentation fault") || line.contains("(core dumped)");
    output.lines().find(|line| line.starts_with(CRASHED)).or_else(|| output.lines().find(of_shell))
}

/// Runs a shell command, and returns its exit code.
pub(crate) fn run(arguments: &[OsString]) -> anyhow::Result<i32> {
    // The shell waits for the end of its input, so that it is traced before it forks.
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", r#"read -r _; exec /bin/sh -c "$0" </dev/null"#])
        .args(arguments)
        .stdin(Stdio::piped());
    let mut shell = command.spawn().context("starting the server")?;
    let (pid, gate) = (Pid::from_raw(shell.id().cast_signed()), shell.stdin.take());
    // The end of the tracing thread detaches every process, and delivers any signal that one has stopped for.
    let _ = thread::Builder::new().name("tracer".to_owned()).spawn(move || trace(pid, gate))?.join();
    Ok(namespaces::code(shell.wait()?))
}

/// Traces the shell and its descendants until it exits, and leaves its status to be collected.
fn trace(shell: Pid, gate: Option<ChildStdin>) -> nix::Result<()> {
    ptrace::seize(
        shell,
        Options::PTRACE_O_TRACEFORK | Options::PTRACE_O_TRACEVFORK | Options::PTRACE_O_TRACECLONE,
    )?;
    drop(gate);
    let peek = WaitPidFlag::WEXITED | WaitPidFlag::WSTOPPED | WaitPidFlag::WNOWAIT | WaitPidFlag::__WALL;
    let mut has_logged = false;
    loop {
        // This fails for a real-time signal, which `Signal` cannot represent.
        let status = waitid(Id::All, peek)?;
        if let WaitStatus::Signaled(_, signal, _) = status
            && FATAL.contains(&signal)
            && !std::mem::replace(&mut has_logged, true)
        {
            let _ = io::stderr().write_all(format!("\n{CRASHED}{signal}\n").as_bytes());
        }
        match status {
            // A process that was killed meanwhile cannot be continued.
            WaitStatus::PtraceEvent(pid, signal, event) => {
                _ = ptrace::cont(pid, (event == 0).then_some(signal))
            }
            WaitStatus::Exited(pid, _) | WaitStatus::Signaled(pid, ..) if pid != shell => {
                waitpid(pid, Some(WaitPidFlag::__WALL))?;
            }
            _ => return Ok(()),
        }
    }
}
