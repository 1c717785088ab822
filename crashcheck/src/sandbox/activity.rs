//! Decides when a server has finished starting, for states on which no client has shown that.
//!
//! A server may listen before it recovers, so readiness proves little. It is watched until it shows no [`Sign`] of
//! unfinished work. A sign that a server shows all the time, such as a periodic timer, costs one full wait and is
//! ignored from then on. This code must run as PID 1 or a subreaper, in the server's network namespace.

use std::fs;
use std::io;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use crate::sandbox::descendants;
use crate::sandbox::server::{Server, TICK};
use crate::sandbox::threads::{self, Wait};

/// The shortest time for which a server is watched if nothing else vouches for it.
const GRACE: Duration = Duration::from_millis(100);

/// Evidence of unfinished work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sign {
    /// A connection has not been accepted.
    Backlog,
    /// A thread is runnable, or waits for the disk.
    Running,
    /// A thread sleeps.
    Sleeping,
    /// A thread waits for an event, with a timeout.
    Timer,
}

const SIGNS: [Sign; 4] = [Sign::Backlog, Sign::Running, Sign::Sleeping, Sign::Timer];

/// What a check has shown about the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// There was no check, or it failed in a way that a dying server would explain.
    Nothing,
    /// The check made no TCP connection. It may have used a Unix socket.
    Indirect,
    /// The check connected to the server.
    Connected,
}

impl Evidence {
    /// How long a sign is waited out, given the server's time limit.
    fn patience(self, sign: Sign, limit: Duration) -> Duration {
        match (sign, self) {
            (Sign::Backlog, _) => limit / 4,
            (_, Self::Nothing) => limit / 10,
            (_, Self::Indirect) => limit / 20,
            (_, Self::Connected) => Duration::ZERO,
        }
    }
}

/// What one worker has learned about a server's behaviour when it is idle.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// For each sign, how many more watches it has outlasted than it has not. It is ignored while this is positive.
    outlasted: [i32; SIGNS.len()],
}

impl Activity {
    /// Waits until the server is idle or has exited.
    pub(crate) fn await_idle(&mut self, server: &mut Server<'_>, evidence: Evidence) -> io::Result<()> {
        let (begun, limit) = (Instant::now(), server.limit());
        let least = if evidence == Evidence::Nothing { GRACE } else { Duration::ZERO };
        let patience = |sign: &Sign| evidence.patience(*sign, limit);
        let is_watched = |sign: &Sign| self.outlasted[*sign as usize] <= 0 && !patience(sign).is_zero();
        let watched: Vec<Sign> = SIGNS.into_iter().filter(is_watched).collect();
        while server.exited()?.is_none() {
            let (elapsed, shown) = (begun.elapsed(), signs(&watched));
            if elapsed >= least && shown.iter().all(|sign| elapsed >= patience(sign)) {
                for sign in watched {
                    self.outlasted[sign as usize] += if shown.contains(&sign) { 1 } else { -1 };
                }
                break;
            }
            thread::sleep(TICK);
        }
        Ok(())
    }
}

/// Those of the `wanted` signs that show now.
fn signs(wanted: &[Sign]) -> Vec<Sign> {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    let mut shown = Vec::new();
    if wanted.iter().any(|sign| *sign != Sign::Backlog) {
        let threads =
            descendants::list().into_iter().flat_map(|pid| entries(format!("/proc/{pid}/task").as_ref()));
        shown.extend(threads.filter_map(|thread| thread_sign(&thread.path())));
    }
    shown.extend((wanted.contains(&Sign::Backlog) && has_backlog()).then_some(Sign::Backlog));
    shown.retain(|sign| wanted.contains(sign));
    shown
}

/// Whether a listening socket has a connection in its accept queue.
fn has_backlog() -> bool {
    const LISTEN: &str = "0A";
    ["tcp", "tcp6"].iter().any(|name| {
        let table = fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default();
        table.lines().any(|row| {
            let mut fields = row.split_whitespace().skip(3);
            fields.next() == Some(LISTEN)
                && fields.next().is_some_and(|queues| !queues.ends_with(":00000000"))
        })
    })
}

/// What the thread with this directory in `/proc` is doing.
fn thread_sign(thread: &Path) -> Option<Sign> {
    match threads::wait_of(thread) {
        Wait::Running => Some(Sign::Running),
        Wait::Sleep => Some(Sign::Sleeping),
        Wait::Timer | Wait::Poll => Some(Sign::Timer),
        Wait::Event => None,
    }
}
