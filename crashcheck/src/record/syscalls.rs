//! Records a program by its system calls: beside a recording file system those that it is not told of, or all, and then
//! no file system of ours, no root and no namespace is needed.
//!
//! I own the recorder. A thread stops at each call that changes a directory ([`SEEN`]); what the call did is
//! read back from the directory when it has returned, and noted. (C1) One change at a time: while one is
//! being made, a thread that is about to make another waits, so the steps are in the order of the disk.
//! Syncs go on beside, and cover what was noted before they began. (C2) What was stored into a shared
//! mapping is found by comparing the file with what it held (see `mapped`). (C3) What these calls cannot
//! tell is a gap: a ring that the user lets through, a range that was cloned, collapsed or inserted, a file
//! that cannot be read back. (C4) However it ends, all that the program has started ends with it, and with
//! us.

use std::collections::{HashMap, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use nix::unistd::Pid;
use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};

use crate::record::power::Power;
use crate::record::ptrace::Stops;
use crate::record::trace_writer::SharedTrace;

mod changes;
mod mapped;
mod thread;

pub(super) use changes::Change;
use mapped::Mappings;
use thread::Thread;

/// The device that a file is on. Its file system is not asked: it may be ours, and a process that is killed while it waits
/// for its own answer never ends.
fn device(path: &Path) -> rustix::io::Result<u64> {
    let stat = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::empty())?;
    Ok(makedev(stat.stx_dev_major, stat.stx_dev_minor))
}

/// Watches a program's calls, and notes what they did.
pub(super) struct Calls {
    trace: Arc<SharedTrace>,
    power: Option<Arc<Power>>,
    stops: Stops,
    dir: PathBuf,
    device: u64,
    /// The thread that makes a change.
    changing: Option<Pid>,
    /// Those that are about to make one, in order.
    waiting: VecDeque<Pid>,
    /// The files that were written, by the host's inode numbers, to read them back.
    files: HashMap<u64, Arc<fs::File>>,
    mappings: Mappings,
}

/// What becomes of a thread that is about to make a call.
pub(super) enum Go {
    /// It goes on, and is not looked at when the call returns.
    On,
    /// It goes on, and stops again when the call returns; this is known of it until then.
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
        })
    }

    /// Records the last stores into mappings, once the program has exited.
    pub(super) fn finish(&mut self) {
        self.mappings.scan(&mut self.trace.lock());
    }

    /// A thread is about to make a call.
    pub(super) fn begins(&mut self, pid: Pid) -> anyhow::Result<Go> {
        let Some(change) = self.change(Thread::stopped(pid)?) else { return Ok(Go::On) };
        if self.power.as_ref().is_some_and(|power| !power.count()) {
            // Until it is killed.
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

    /// A call returned.
    pub(super) fn returned(&mut self, pid: Pid, change: Change, result: i64) {
        self.note(pid, change, result);
        self.changing.take_if(|changing| *changing == pid);
    }

    /// A thread ended, perhaps in a call.
    pub(super) fn ended(&mut self, pid: Pid) {
        self.waiting.retain(|waiting| *waiting != pid);
        self.changing.take_if(|changing| *changing == pid);
    }

    /// A thread that waited and may begin its call now.
    pub(super) fn next(&mut self) -> Option<Pid> {
        if self.changing.is_some() { None } else { self.waiting.pop_front() }
    }

    /// A signal was not passed on.
    pub(super) fn lost(&self, signal: i32) {
        let instead = if self.stops == Stops::Syncs { "with --no-ptrace" } else { "without --by ptrace" };
        self.miss(&format!("real-time signal {signal} was not passed on: record {instead}"));
    }

    /// Notes why it is not known what the program did.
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
    fn a_device_is_known_while_its_file_system_is_silent() {
        if missing().is_some() {
            return;
        }
        let asked = within(|_| {
            let (dir, path) = (StallingDir::mount(MOUNTED.as_ref())?, Path::new(MOUNTED).join("a"));
            fs::write(&path, "after a write the kernel asks for attributes again")?;
            let (file, (tell, told)) = (at(&path)?, std::sync::mpsc::channel());
            let silence = dir.stall();
            std::thread::spawn(move || tell.send(device(&named(&file))));
            let known = told.recv_timeout(AMPLE)??;
            drop(silence);
            Ok((known, fs::metadata(path)?.dev()))
        });
        let (known, real) = asked.unwrap();
        assert_eq!(known, real);
    }
}
