//! Turns traced system calls into steps: those that FUSE does not receive, or all changes without it.
//!
//! The effect of a call is read back from the directory when it returns. Changes are serialized, so that steps are in
//! the order in which they happened. Syncs run concurrently, and cover the steps recorded before they began. Effects
//! that cannot be observed are recorded as gaps: `io_uring` writes, cloned, collapsed or inserted ranges, and
//! unreadable files.

use std::collections::{HashMap, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use nix::unistd::Pid;
use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};

use crate::advice;
use crate::record::hold::{Hold, SENDS};
use crate::record::power::Power;
use crate::record::ptrace::{Stops, set_result};
use crate::record::trace_writer::SharedTrace;

pub(super) mod beneath;
mod border;
mod changes;
pub(super) mod crossing;
mod elsewhere;
mod mapped;
mod mounts;
pub(super) mod rescue;
mod thread;
mod with_fuse;

use border::Outside;
pub(super) use changes::Change;
use crossing::Crossing;
pub(super) use elsewhere::Elsewhere;
use mapped::Mappings;
use thread::{Thread, descriptor};

/// The device of a file, without a request to its file system. That may be our own FUSE mount, and a process that is
/// killed while waiting for its own reply never exits.
fn device(path: &Path) -> rustix::io::Result<u64> {
    let stat = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::empty())?;
    Ok(makedev(stat.stx_dev_major, stat.stx_dev_minor))
}

/// The state of the ptrace recorder.
pub(super) struct Calls {
    trace: Arc<SharedTrace>,
    power: Option<Arc<Power>>,
    stops: Stops,
    dir: PathBuf,
    device: u64,
    /// The thread whose change is in progress.
    changing: Option<Pid>,
    /// The threads waiting to make a change, in order.
    waiting: VecDeque<Pid>,
    /// Open handles for reading written data back, by host inode number.
    files: HashMap<u64, Arc<fs::File>>,
    mappings: Mappings,
    outside: Outside,
    /// Set if FUSE records the real directory.
    crossing: Option<Crossing>,
}

/// How to resume a thread that is entering a call.
pub(super) enum Go {
    /// Resume, and ignore the call's return.
    On,
    /// Resume, and stop again on return to record this change.
    ToReturn(Change),
    /// It waits until it is [`next`](Calls::next).
    Wait,
}

impl Calls {
    pub(super) fn new(
        trace: Arc<SharedTrace>,
        power: Option<Arc<Power>>,
        stops: Stops,
        dir: &Path,
        crossing: Option<Crossing>,
    ) -> anyhow::Result<Self> {
        let device = device(dir).with_context(|| dir.display().to_string())?;
        Ok(Self {
            trace,
            power,
            stops,
            dir: dir.to_owned(),
            device,
            changing: None,
            waiting: VecDeque::new(),
            files: HashMap::new(),
            mappings: Mappings::default(),
            outside: Outside::default(),
            crossing,
        })
    }

    /// Records the last stores into mappings, once the program has exited.
    pub(super) fn finish(&mut self) {
        self.mappings.scan(&mut self.trace.lock());
    }

    /// A thread is about to make a call.
    pub(super) fn begins(&mut self, pid: Pid) -> anyhow::Result<Go> {
        let thread = Thread::stopped(pid)?;
        if self.trace.has_server() && SENDS.contains(&thread.call) {
            self.trace.writes(pid, &descriptor(pid, thread.int(0)));
        }
        if self.awaits_truncation(thread) {
            self.waiting.push_back(pid);
            return Ok(Go::Wait);
        }
        let Some(change) = self.change(thread) else { return Ok(Go::On) };
        if change.is_sync && self.power.as_ref().is_some_and(|power| !power.count()) {
            // The power is off: the thread stays stopped until it is killed.
            return Ok(Go::Wait);
        }
        if change.is_exclusive {
            if self.changing.is_some() {
                self.waiting.push_back(pid);
                return Ok(Go::Wait);
            }
            self.changing = Some(pid);
        }
        Ok(Go::ToReturn(change))
    }

    /// The calls that it must see in addition to those of its [`Stops`].
    pub(super) fn further_calls(&self) -> Vec<i64> {
        let sends = SENDS.iter().filter(|_| self.trace.has_server());
        sends.chain(crossing::SYNCS.iter().filter(|_| self.crossing.is_some())).copied().collect()
    }

    /// Holds a call if it is a sync during the run of a server's client.
    pub(super) fn hold(&self, pid: Pid, change: &Change) -> Option<Hold> {
        (change.is_sync && self.trace.lock().is_client_running()).then(|| self.trace.holds.begin(pid))
    }

    /// Ends a hold if it is over, or if its thread has `ended`. Returns whether it did.
    pub(super) fn release(&self, hold: &mut Hold, ended: bool) -> bool {
        let is_over = ended || self.trace.may_return(hold, &Vec::from(self.waiting.clone()));
        if is_over {
            self.trace.holds.end(hold);
        }
        is_over
    }

    /// A call returned.
    pub(super) fn returned(&mut self, pid: Pid, change: Change, result: i64) -> anyhow::Result<()> {
        self.note(pid, change, result);
        self.changing.take_if(|changing| *changing == pid);
        match self.crossing.as_mut().map(Crossing::finish).transpose()?.flatten() {
            Some(result) => set_result(pid, result),
            None => Ok(()),
        }
    }

    /// A thread ended, perhaps in a call.
    pub(super) fn ended(&mut self, pid: Pid) {
        self.waiting.retain(|waiting| *waiting != pid);
        self.changing.take_if(|changing| *changing == pid);
    }

    /// The next waiting thread, if no change is in progress.
    pub(super) fn next(&mut self) -> Option<Pid> {
        if self.changing.is_some() { None } else { self.waiting.pop_front() }
    }

    /// Records a gap for a signal that could not be delivered.
    pub(super) fn lost(&self, signal: i32) {
        let instead = if self.stops == Stops::Syncs { "with --no-ptrace" } else { "without --by ptrace" };
        let next = if advice::offers("--by") {
            format!("record {instead}")
        } else {
            "run the program without it".into()
        };
        self.miss(&format!("real-time signal {signal} was not passed on: {next}"));
    }

    /// Records a gap that affects all files.
    pub(super) fn miss(&self, reason: &str) {
        self.trace.lock().gap(String::new(), reason);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::block::mounts::{MOUNTED, missing, within};
    use crate::block::tools::AMPLE;
    use crate::record::stalling::StallingDir;
    use crate::sandbox::temp_dirs::{at, named};

    #[test]
    fn a_device_is_identified_while_its_file_system_is_stalled() {
        if let Some(why) = missing() {
            return println!("SKIPPED 1 test: {why}");
        }
        let asked = within(|_| {
            let (dir, path) = (StallingDir::mount(MOUNTED.as_ref())?, Path::new(MOUNTED).join("a"));
            fs::write(&path, "after a write the kernel asks for attributes again")?;
            let (file, (sender, receiver)) = (at(&path)?, std::sync::mpsc::channel());
            let silence = dir.stall();
            std::thread::spawn(move || sender.send(device(&named(&file))));
            let known = receiver.recv_timeout(AMPLE)??;
            drop(silence);
            Ok((known, fs::metadata(path)?.dev()))
        });
        let (known, real) = asked.unwrap();
        assert_eq!(known, real);
    }
}
