//! The system calls that the tracer handles alongside FUSE, because FUSE receives them incompletely or not at all.
//!
//! The tracer must not send a request to the mount: if crashcheck is killed, it would wait for its own reply forever.

use std::path::{Path, PathBuf};

use nix::libc;

use super::mounts::Mounts;
use super::thread::{Open, Thread, descriptor};
use super::{Calls, Change, device};
use crate::advice;
use crate::record::trace_writer::TraceWriter;

impl Calls {
    /// Prepares for a call, and returns what to do when it returns.
    pub(super) fn with_fuse(&self, thread: Thread) -> Option<Change> {
        let (writeback, tid) = (&self.trace.writeback, thread.pid.as_raw().cast_unsigned());
        match thread.call {
            libc::SYS_sync | libc::SYS_syncfs => self.syncing_all(thread).inspect(|_| writeback.force()),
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
                }
                None
            }
            libc::SYS_renameat2 | libc::SYS_linkat => Some(Change::watched(move |calls, writer, result| {
                if result == -i64::from(libc::EXDEV) {
                    calls.refused(writer, thread);
                }
            })),
            libc::SYS_openat if thread.int(2) & libc::O_TRUNC == 0 => None,
            libc::SYS_unlinkat => None,
            // The other calls truncate a file, which discards its dirty pages.
            _ => {
                writeback.force();
                None
            }
        }
    }

    /// Ends the trace if a rename or link failed only because the directory is a mount. What the program does next,
    /// usually a copy, is not what it would do without crashcheck.
    fn refused(&self, writer: &mut TraceWriter, thread: Thread) -> Option<()> {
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
        {
            let (call, [from, to]) =
                (if is_link { "link" } else { "rename" }, [thread.string(1)?, thread.string(3)?]);
            let reason = format!(
                "the {call} of {} to {} crosses the border of the recorded directory, which FUSE does not allow, so \
                 the recording ends there: record a directory that contains both{}",
                from.display(),
                to.display(),
                advice::with_ptrace(", or use --by ptrace")
            );
            writer.cut_short(String::new(), &reason);
        }
        Some(())
    }
}
