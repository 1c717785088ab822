//! Holds a server's sync until its client cannot get any further without it.
//!
//! A server that replies before it syncs is caught only if the acknowledgement is recorded before that sync returns. A slow
//! sync is always a legal execution, so the recorder keeps it from returning while the client may still act on a reply. It
//! watches the threads of both, and the order in which they write to their sockets:
//!
//! | Some thread | The client's last request | The sync |
//! | --- | --- | --- |
//! | Of either is running | Either | Is held |
//! | Of the client sleeps, or waits on a timer | Was answered | Is held |
//! | The same | Was not answered | Returns, before the client times out |
//! | Neither | Either | Returns |
//!
//! A client that polls, or a thread that never rests, would hold a sync forever. Each hold therefore has a time limit, which
//! is halved whenever it is reached. A sync can thus return while the client still has a reply. If the client then
//! acknowledges before anybody sends again, that reply may have come too early, and the recording cannot pass.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use nix::libc;
use nix::unistd::Pid;

use crate::lock;
use crate::sandbox::threads::{self, Thread, Wait};

/// The calls with which a request or a reply is sent.
pub(super) const SENDS: &[i64] = &[libc::SYS_write, libc::SYS_writev, libc::SYS_sendto, libc::SYS_sendmsg];
/// How long to pause between two looks at the threads.
pub(super) const PAUSE: Duration = Duration::from_micros(500);
/// The first time limit for a client that works or sleeps after a reply.
const AFTER_REPLY: Duration = Duration::from_secs(10);
/// The first time limit for any other activity, which may have nothing to do with the sync.
const OTHERWISE: Duration = Duration::from_secs(1);

/// The syncs that one recording holds.
#[derive(Debug)]
pub(super) struct Holds(Mutex<Shared>);

#[derive(Debug)]
struct Shared {
    /// The threads whose syncs are held.
    held: Vec<Pid>,
    /// How often anybody has written to a socket.
    sends: u64,
    /// The last such write of each thread.
    last_sends: HashMap<Pid, Send>,
    /// Whether one of them was seen to be the client's. Otherwise no send is a reply.
    has_request: bool,
    /// The time limit for each kind of [`Activity`].
    limits: [Duration; 2],
}

#[derive(Debug)]
struct Send {
    number: u64,
    /// The socket's name in `/proc`.
    socket: PathBuf,
}

/// One held sync.
#[derive(Debug)]
pub(super) struct Hold {
    pub(super) thread: Pid,
    /// The time of the last look, or of its beginning.
    looked: Instant,
    /// How long it has been held for each kind of [`Activity`].
    spent: [Duration; 2],
    /// The number of sends before it.
    sends: u64,
    /// The threads at the last look, if nothing was active then.
    resting: Option<Vec<Thread>>,
    /// The number of sends at the last look, if the client had a reply then.
    reply: Option<u64>,
}

/// Who is expected to send next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// The client has a reply, and has sent nothing since the sync began.
    Client,
    /// The last send was a request.
    Server,
    /// They use no sockets, or have gone on to talk during the sync.
    Unknown,
}

/// Why a sync is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Activity {
    /// The client works or sleeps after a reply.
    AfterReply,
    Other,
}

impl Default for Holds {
    fn default() -> Self {
        let limits = [AFTER_REPLY, OTHERWISE];
        Self(Mutex::new(Shared {
            held: Vec::new(),
            sends: 0,
            last_sends: HashMap::new(),
            has_request: false,
            limits,
        }))
    }
}

impl Holds {
    /// A thread is about to write to a descriptor. Returns whether that is a socket.
    pub(super) fn writes(&self, thread: Pid, descriptor: &Path) -> bool {
        let target = fs::read_link(descriptor).ok();
        let Some(socket) = target.filter(|it| it.as_os_str().as_encoded_bytes().starts_with(b"socket:"))
        else {
            return false;
        };
        let mut shared = lock(&self.0);
        shared.sends += 1;
        let number = shared.sends;
        shared.last_sends.insert(thread, Send { number, socket });
        true
    }

    pub(super) fn begin(&self, thread: Pid) -> Hold {
        let mut shared = lock(&self.0);
        shared.held.push(thread);
        Hold {
            thread,
            looked: Instant::now(),
            spent: [Duration::ZERO; 2],
            sends: shared.sends,
            resting: None,
            reply: None,
        }
    }

    pub(super) fn end(&self, hold: &Hold) {
        lock(&self.0).held.retain(|thread| *thread != hold.thread);
    }

    /// Whether the client had a reply at the last look, and nobody has sent anything since.
    pub(super) fn leaves_reply(&self, hold: &Hold) -> bool {
        hold.reply == Some(lock(&self.0).sends)
    }

    /// Looks at the threads once. `client` is the client's process ID in its own namespace, if that is known yet, and `queued`
    /// are the threads that the recorder has stopped for another reason.
    pub(super) fn may_return(&self, hold: &mut Hold, client: Option<Pid>, queued: &[Pid]) -> bool {
        let mut threads = threads::list(client);
        let mut shared = lock(&self.0);
        threads.retain(|thread| !shared.held.contains(&thread.id) && !queued.contains(&thread.id));
        let turn = shared.turn(&threads, hold);
        shared.has_request |= threads.iter().any(|it| it.is_client && shared.last_sends.contains_key(&it.id));
        hold.reply = (turn == Turn::Client && shared.has_request).then_some(shared.sends);
        let activity = activity(&threads, turn);
        // One look is not atomic: a thread may wake another that was already seen, and then block.
        let resting = activity.is_none().then_some(threads);
        if resting.is_some() && resting == hold.resting {
            return true;
        }
        hold.resting = resting;
        let activity = activity.unwrap_or(Activity::Other);
        // A slow client is briefly seen at rest when its child exits. The time before must not count against the shorter limit.
        let spent = &mut hold.spent[activity as usize];
        *spent += std::mem::replace(&mut hold.looked, Instant::now()).elapsed();
        let limit = &mut shared.limits[activity as usize];
        if *spent < *limit {
            return false;
        }
        *limit /= 2;
        true
    }
}

impl Shared {
    fn turn(&self, threads: &[Thread], hold: &Hold) -> Turn {
        // A client that has closed its connection expects no reply to what it sent last.
        let open_send = |thread: &Thread| {
            let send = self.last_sends.get(&thread.id)?;
            let is_recent = send.number == self.sends || send.number > hold.sends;
            (is_recent && has_open(thread.id, &send.socket)).then_some(send.number)
        };
        match threads.iter().filter(|thread| thread.is_client).filter_map(open_send).max() {
            Some(request) if request == self.sends => Turn::Server,
            None if self.sends > 0 => Turn::Client,
            _ => Turn::Unknown,
        }
    }
}

fn activity(threads: &[Thread], turn: Turn) -> Option<Activity> {
    let client_is = |waits: &[Wait]| threads.iter().any(|it| it.is_client && waits.contains(&it.wait));
    if turn == Turn::Client && client_is(&[Wait::Running, Wait::Sleep]) {
        return Some(Activity::AfterReply);
    }
    let is_running = threads.iter().any(|thread| thread.wait == Wait::Running);
    let may_wake = turn != Turn::Server && client_is(&[Wait::Sleep, Wait::Timer]);
    (is_running || may_wake).then_some(Activity::Other)
}

fn has_open(thread: Pid, socket: &Path) -> bool {
    let mut descriptors = fs::read_dir(format!("/proc/{thread}/fd")).into_iter().flatten().flatten();
    descriptors.any(|descriptor| fs::read_link(descriptor.path()).is_ok_and(|target| target == socket))
}
