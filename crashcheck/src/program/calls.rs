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
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context, bail};
use nix::libc;
use nix::sched::{CloneFlags, unshare};
use nix::unistd::Pid;
use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};

use crate::program::power::Power;
use crate::program::sandbox::{ProcessSet, Supervised};
use crate::program::trace_writer::SharedTrace;
use crate::program::tracer::{Go, Stops, Tracer};

mod changes;
mod mapped;
mod thread;

pub(super) use changes::Change;
use mapped::Mappings;
use thread::Thread;

/// The numbers of some calls.
macro_rules! numbers {
    ($($call:ident)*) => { &[$(libc::$call),*] };
}

/// The calls at which a program stops.
pub const SEEN: &[i64] = numbers!(
    SYS_openat SYS_openat2 SYS_write SYS_pwrite64 SYS_writev SYS_pwritev SYS_pwritev2
    SYS_sendfile SYS_splice SYS_copy_file_range SYS_ftruncate SYS_truncate SYS_fallocate
    SYS_mkdirat SYS_mknodat SYS_unlinkat SYS_linkat SYS_symlinkat SYS_renameat2 SYS_renameat SYS_fchmod SYS_fchmodat
    SYS_fsync SYS_fdatasync SYS_sync SYS_syncfs SYS_msync SYS_mmap SYS_ioctl
    SYS_newfstatat SYS_statx SYS_faccessat SYS_faccessat2
);
/// Older forms of them, which new machines do not have.
#[cfg(target_arch = "x86_64")]
pub const OLDER: &[i64] = numbers!(
    SYS_open SYS_creat SYS_mkdir SYS_mknod SYS_unlink SYS_rmdir SYS_link SYS_symlink SYS_rename SYS_chmod
    SYS_stat SYS_lstat SYS_access
);
/// Older forms of them, of which there are none here.
#[cfg(not(target_arch = "x86_64"))]
pub const OLDER: &[i64] = &[];
/// The calls that set up a ring, through which writes go that no call tells of.
pub const RINGS: &[i64] = numbers!(SYS_io_uring_setup SYS_io_setup);

/// Starts a command; `prepare` sets its streams. What it does to `dir` at these stops goes to `trace`. One of which only
/// syncs are seen is the first process of a process namespace.
///
/// # Errors
/// If it cannot be started.
pub fn start(
    command: &[OsString],
    stops: Stops,
    dir: &Path,
    trace: Arc<SharedTrace>,
    power: Option<Arc<Power>>,
    prepare: impl FnOnce(&mut Command) + Send + 'static,
) -> anyhow::Result<Supervised> {
    let device = device(dir).with_context(|| dir.display().to_string())?;
    let calls = Calls {
        trace,
        power,
        stops,
        dir: dir.to_owned(),
        device,
        changing: None,
        waiting: VecDeque::new(),
        files: HashMap::new(),
        mappings: Mappings::default(),
    };
    let (command, threads) = (command.to_vec(), ProcessSet::default());
    // A program is traced by the thread that starts it.
    Supervised::by(threads.clone(), move || {
        if stops == Stops::Syncs {
            unshare(CloneFlags::CLONE_NEWPID).context("a process namespace")?;
        }
        let mut tracer = Tracer::start(stops, &command, prepare, threads, calls)?;
        let code = tracer.run()?;
        match stops {
            _ if tracer.is_met => {}
            Stops::Syncs => tracer.calls.miss(
                "the program may not be traced here, so sync and syncfs are not seen: record with --no-ptrace if it \
                 uses neither",
            ),
            _ => bail!("the program may not be traced here (ptrace): record it as root, or without --by ptrace"),
        }
        // What it leaves behind ends as well.
        while tracer.threads.kill() {
            tracer.step()?;
        }
        let Calls { trace, mappings, .. } = &mut tracer.calls;
        mappings.scan(&mut trace.lock());
        Ok(code)
    })
}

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

impl Calls {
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
    fn miss(&self, reason: &str) {
        self.trace.lock().gap(String::new(), reason);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::block::mounts::{MOUNTED, missing, within};
    use crate::block::tools::AMPLE;
    use crate::program::stalling::StallingDir;
    use crate::program::temp_dirs::{at, named};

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
