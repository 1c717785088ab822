//! Reads from `/proc` what the threads of the programs that crashcheck has started are waiting for.

use std::fs;
use std::path::Path;

use nix::libc;
use nix::unistd::Pid;

use crate::sandbox::descendants;

/// What a thread waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Only for a CPU, the disk or crashcheck.
    Running,
    /// For some time to pass.
    Sleep,
    /// For a timer or another event, in an event loop or on a lock.
    Timer,
    /// For some descriptors, with a timeout.
    Poll,
    /// For another thread or process.
    Event,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Thread {
    pub(crate) id: Pid,
    /// Whether it belongs to a server's client, or to a process that descends from it.
    pub(crate) is_client: bool,
    pub(crate) wait: Wait,
    /// How often it has blocked, if it is the client's. The others may have periodic timers.
    blocked: Option<String>,
}

/// The threads of all descendants. `client` is the ID that a server's client has in its own PID namespace.
pub(crate) fn list(client: Option<Pid>) -> Vec<Thread> {
    let mut threads = Vec::new();
    let mut clients = Vec::new();
    for process in descendants::list() {
        let own = status(format!("/proc/{process}").as_ref());
        let number = |name| field(&own, name)?.split_whitespace().last()?.parse().ok().map(Pid::from_raw);
        let is_client = number("NSpid:").is_some_and(|id| Some(id) == client)
            || number("PPid:").is_some_and(|parent| clients.contains(&parent));
        clients.extend(is_client.then_some(process));
        for task in fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten() {
            let Some(id) = task.file_name().to_str().and_then(|id| id.parse().ok()) else { continue };
            let status = status(&task.path());
            let blocked = field(&status, "voluntary_ctxt_switches:").filter(|_| is_client).map(str::to_owned);
            threads.push(Thread {
                id: Pid::from_raw(id),
                is_client,
                wait: wait_in(&task.path(), &status),
                blocked,
            });
        }
    }
    threads
}

fn status(task: &Path) -> String {
    String::from_utf8_lossy(&fs::read(task.join("status")).unwrap_or_default()).into_owned()
}

fn field<'s>(status: &'s str, name: &str) -> Option<&'s str> {
    status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// What the thread with this directory in `/proc` waits for.
pub(crate) fn wait_of(task: &Path) -> Wait {
    wait_in(task, &status(task))
}

fn wait_in(task: &Path, status: &str) -> Wait {
    let place = || fs::read_to_string(task.join("wchan")).unwrap_or_default();
    match field(status, "State:").and_then(|state| state.bytes().next()) {
        // The holder of a file's lock may be in a sync.
        Some(b'D') if place().contains("rwsem") => return Wait::Event,
        Some(b'R' | b'D' | b't') => return Wait::Running,
        Some(b'S') => {}
        _ => return Wait::Event,
    }
    // These are the places at which a thread waits for an observer, and for the FUSE recorder.
    let place = place();
    if place.starts_with("seccomp") || place.starts_with("request_wait_answer") {
        return Wait::Running;
    }
    fs::read_to_string(task.join("syscall")).map_or(Wait::Event, |call| wait_in_call(&call))
}

fn wait_in_call(call: &str) -> Wait {
    let mut words = call.split_whitespace();
    let Some(Ok(number)) = words.next().map(str::parse::<libc::c_long>) else { return Wait::Running };
    let arguments: Vec<u64> = words.filter_map(|word| u64::from_str_radix(word.get(2..)?, 16).ok()).collect();
    // A timeout is either a pointer that may be null, or a 32-bit number of milliseconds that may be negative.
    let points = |at: usize| arguments.get(at).is_some_and(|pointer| *pointer != 0);
    let counts = |at: usize| arguments.get(at).is_some_and(|millis| millis & (1 << 31) == 0);
    let poll = |descriptors: usize| match arguments.get(descriptors) {
        Some(0) => Wait::Sleep,
        _ => Wait::Poll,
    };
    match number {
        libc::SYS_nanosleep | libc::SYS_clock_nanosleep => Wait::Sleep,
        libc::SYS_futex if points(3) => Wait::Timer,
        libc::SYS_epoll_pwait if counts(3) => Wait::Timer,
        libc::SYS_epoll_pwait2 if points(3) => Wait::Timer,
        libc::SYS_ppoll if points(2) => poll(1),
        libc::SYS_pselect6 if points(4) => poll(0),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_epoll_wait if counts(3) => Wait::Timer,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_poll if counts(2) => poll(1),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_select if points(4) => poll(0),
        _ => Wait::Event,
    }
}
