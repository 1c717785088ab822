//! The system calls that the tracer handles alongside FUSE, because FUSE receives them incompletely or not at all.
//!
//! The tracer must not send a request to the mount: if crashcheck is killed, it would wait for its own reply forever.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::libc;

use super::crossing::{Identity, identity};
use super::mounts::Mounts;
use super::thread::{Open, Thread, descriptor};
use super::{Calls, Change, device};
use crate::advice;
use crate::record::hold::SENDS;
use crate::record::ptrace::Stops;
use crate::record::trace_writer::{TraceWriter, Who};

impl Calls {
    /// Prepares for a call, and returns what to do when it returns.
    pub(super) fn with_fuse(&mut self, thread: Thread) -> Option<Change> {
        let trace = Arc::clone(&self.trace);
        let writeback = &trace.writeback;
        let tid = thread.pid.as_raw().cast_unsigned();
        match thread.call {
            libc::SYS_sync | libc::SYS_syncfs => {
                let change = self.syncing_all(thread).inspect(|_| writeback.force())?;
                Some(self.covering(change, None))
            }
            libc::SYS_fsync | libc::SYS_fdatasync => self.syncing_outside(thread),
            libc::SYS_msync => {
                let ranges = thread.mapped_ranges()?;
                self.trace.lock().expect_syncs(tid, ranges);
                Some(Change::watched(move |_, writer, _| writer.expect_syncs(tid, Vec::new())))
            }
            libc::SYS_mmap => {
                let fd = thread.int(4);
                if device(&descriptor(thread.pid, fd)) == Ok(self.device)
                    && Open::of(thread.pid, fd)?.can_store()
                {
                    writeback.saw_mapping(thread.int(2) & libc::PROT_WRITE != 0);
                } else if let Some(file) = self.outside_file(thread, 4)
                    && Open::of(thread.pid, fd)?.can_store()
                {
                    self.crossing.as_mut()?.mapped(file);
                }
                None
            }
            libc::SYS_renameat2 | libc::SYS_linkat => {
                // A call that crosses the border sends no request to the mount, so nothing else would record the stores before it.
                writeback.force();
                let call = if thread.call == libc::SYS_linkat { "link" } else { "rename" };
                Some(Change::across_mounts(call, move |calls, writer, who| {
                    _ = calls.refused(writer, who, thread)
                }))
            }
            libc::SYS_openat => self.opening_with_fuse(thread, thread.int(2)),
            libc::SYS_openat2 => self.opening_with_fuse(thread, thread.word(thread.arguments[2])? as i32),
            call if call == libc::SYS_unlinkat || SENDS.contains(&call) => None,
            // The other calls truncate a file, which discards its dirty pages.
            _ => {
                writeback.force();
                writeback.is_needed().then(Change::exclusive)
            }
        }
    }

    /// Whether a call must wait for the truncation in progress, which holds back the stores that the call covers.
    pub(super) fn awaits_truncation(&self, thread: Thread) -> bool {
        let is_truncating = self.stops == Stops::Syncs && self.changing.is_some();
        is_truncating && matches!(thread.call, libc::SYS_sync | libc::SYS_syncfs)
    }

    fn opening_with_fuse(&self, thread: Thread, flags: i32) -> Option<Change> {
        if flags & libc::O_TRUNC != 0 {
            self.trace.writeback.force();
        }
        self.crossing.as_ref().filter(|_| flags & libc::O_ACCMODE != libc::O_RDONLY)?;
        Some(Change::watched(move |calls, _, result| {
            let Ok(fd @ 0..) = i32::try_from(result) else { return };
            let link = descriptor(thread.pid, fd);
            if let Some(crossing) = calls.crossing.as_mut().filter(|_| device(&link) != Ok(calls.device)) {
                crossing.opened(&link, flags);
            }
        }))
    }

    /// The file of the descriptor in an argument, unless it is on the mount.
    fn outside_file(&self, thread: Thread, argument: usize) -> Option<Identity> {
        device(&descriptor(thread.pid, thread.int(argument))).ok().filter(|own| *own != self.device)?;
        Some(identity(&thread.stat(argument)?))
    }

    fn syncing_outside(&self, thread: Thread) -> Option<Change> {
        let file = self.outside_file(thread, 0)?;
        if !self.crossing.as_ref()?.is_shared(file) {
            return Some(self.covering(Change::watched(|_, _, _| ()), Some(file)));
        }
        let reason = format!(
            "a file that was moved or linked into the directory is synced from outside, which FUSE does not see, so the \
             recording ends there: record a directory that contains both places{}",
            advice::with_ptrace(", or use --by ptrace")
        );
        self.trace.lock().cut_short(String::new(), &reason);
        None
    }

    /// Makes a sync also cover one file outside, or all of them.
    fn covering(&self, sync: Change, only: Option<Identity>) -> Change {
        let Some(versions) = self.crossing.as_ref().map(|crossing| crossing.versions(only)) else {
            return sync;
        };
        sync.then(|calls, _| {
            if let Some(crossing) = &mut calls.crossing {
                crossing.synced(versions);
            }
        })
    }

    /// Handles a rename or link that failed only because the directory is a mount. Unless it can be carried out, the trace
    /// ends: what the program does next, usually a copy, is not what it would do without crashcheck.
    fn refused(&mut self, writer: &mut TraceWriter, who: Who, thread: Thread) -> Option<()> {
        let (from, to) = (thread.path(0, 1)?, thread.path(2, 3)?);
        let is_link = thread.call == libc::SYS_linkat;
        let is_open = is_link && thread.int(4) & (libc::AT_SYMLINK_FOLLOW | libc::AT_EMPTY_PATH) != 0;
        // The call has just looked these up, so the kernel answers from its cache.
        let parent = |path: &Path| path.parent().map(Path::to_owned);
        let ends: [PathBuf; 2] = [if is_open { from } else { parent(&from)? }, parent(&to)?];
        let inside = ends.iter().filter(|end| device(end) == Ok(self.device)).count();
        // The directories of a machine that loses power stand for separate mounts.
        if (inside == 1 || (inside == 2 && self.power.is_none()))
            && Mounts::of(thread.pid).share_mount(&ends[0], &ends[1])
            && self.cross(writer, who, thread).is_none()
        {
            // The ptrace recorder cannot follow a directory that enters either.
            let is_entering_dir = self.crossing.as_ref().is_some_and(|crossing| crossing.brings_dir(thread));
            let remedy = if is_entering_dir { "" } else { ", or use --by ptrace" };
            let (call, [from, to]) =
                (if is_link { "link" } else { "rename" }, [thread.string(1)?, thread.string(3)?]);
            let reason = format!(
                "the {call} of {} to {} crosses the border of the recorded directory, which FUSE does not allow, so \
                 the recording ends there: record a directory that contains both{}",
                from.display(),
                to.display(),
                advice::with_ptrace(remedy)
            );
            writer.cut_short(String::new(), &reason);
        }
        Some(())
    }
}
