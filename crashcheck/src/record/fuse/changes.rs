//! The FUSE requests that change the tree. Each is applied to the backing directory and recorded under the trace lock.
//!
//! Failed requests are not recorded, except for the written part of a short write. An injected error replaces the
//! change. The stores that precede a request are recorded first, except before a truncation: the kernel holds back
//! a file's writeback during that, so the tracer forces it before the call.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::{Arc, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use fuser::{FileAttr, FileHandle, INodeNo, OpenFlags, RenameFlags, Request};
use rustix::fs::{AtFlags, FallocateFlags};
use rustix::io::Errno;

use super::Recorder;
use super::nodes::{Handle, Node};
use crate::lock;
use crate::record::trace_writer::tree::At;
use crate::record::trace_writer::{TraceWriter, Who};
use crashcheck_console::names;

const SETGID: u32 = 0o2000;
/// How long the kernel may take to release a deleted file. Until then our descriptors keep its space in use.
const RELEASE: Duration = Duration::from_millis(200);

/// The sender of a request.
#[derive(Clone, Copy)]
pub(super) struct Caller {
    tid: u32,
    /// Its user and group ID.
    owner: Option<(u32, u32)>,
}

impl Caller {
    pub(super) fn of(req: &Request) -> Self {
        Self { tid: req.pid(), owner: req.uid().zip(req.gid()) }
    }
}

impl Recorder {
    /// Answers a request for a change, after the stores that precede it are recorded.
    pub(super) fn after_stores(&self, req: &Request, answer: impl FnOnce(&Self, Caller) + Send + 'static) {
        let caller = Caller::of(req);
        if !self.trace.writeback.precedes_changes() {
            return answer(self, caller);
        }
        self.in_own_thread(move |recorder| {
            recorder.trace.writeback.force();
            answer(recorder, caller);
        });
    }

    /// Locks the trace for a change, or returns the injected error.
    fn begin(&self, caller: Caller, call: &'static str) -> io::Result<(MutexGuard<'_, TraceWriter>, Who)> {
        self.admit()?;
        let begun = self.lock_for(call, caller.tid);
        self.fail(call)?;
        Ok(begun)
    }

    fn lock_for(&self, call: &'static str, tid: u32) -> (MutexGuard<'_, TraceWriter>, Who) {
        let site = self.trace.site(tid);
        let writer = self.trace.lock();
        let who = Who { site, ..writer.who(call, tid) };
        (writer, who)
    }

    /// Retries a call that finds the disk full, while a file that was just deleted may still hold its space.
    fn with_space<T>(&self, mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            let done = call();
            let is_full = done.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::StorageFull);
            if !is_full || lock(&self.last_removal).is_none_or(|removal| removal.elapsed() > RELEASE) {
                return done;
            }
            thread::sleep(Duration::from_millis(2));
        }
    }

    /// Takes the pages that the kernel writes back from a mapping.
    pub(super) fn store(&self, node: &Node, fh: FileHandle, offset: u64, pages: &[u8]) -> io::Result<u32> {
        self.trace.writeback.saw_mapping(true);
        self.trace.writeback.saw_request(Some(node.backing_ino));
        // The thread that triggers writeback need not be the one that stored into the page.
        self.write_at(0, node, fh, offset, "store", || {
            let mut pages = pages.to_vec();
            self.waiting_writes.reconcile(node, offset, &mut pages)?;
            Ok(pages.into())
        })
    }

    /// Carries out a write of the program.
    pub(super) fn write_call<'b>(
        &self,
        tid: u32,
        node: &Node,
        fh: FileHandle,
        offset: u64,
        flags: OpenFlags,
        bytes: impl FnOnce() -> Cow<'b, [u8]>,
    ) -> io::Result<u32> {
        let written = self.write_at(tid, node, fh, offset, "write", || Ok(bytes()))?;
        // The kernel sets this bit for `O_SYNC` and for the flags of a single call too.
        if flags.0 & nix::libc::O_DSYNC != 0 {
            self.trace.lock().expect_write_sync(tid, node.backing_ino, offset..offset + u64::from(written));
        }
        Ok(written)
    }

    /// Writes and records what `bytes` returns, which is called under the trace lock.
    fn write_at<'b>(
        &self,
        tid: u32,
        node: &Node,
        fh: FileHandle,
        offset: u64,
        call: &'static str,
        bytes: impl FnOnce() -> io::Result<Cow<'b, [u8]>>,
    ) -> io::Result<u32> {
        let handle = self.nodes.handle(fh)?;
        let Handle::File(file) = &*handle else { return Err(Errno::ISDIR.into()) };
        self.admit()?;
        let (mut writer, who) = self.lock_for(call, tid);
        let bytes = &*bytes()?;
        let bytes = match self.meet(call) {
            None => bytes,
            Some(0) => &bytes[..bytes.len().div_ceil(2)],
            Some(errno) => return Err(io::Error::from_raw_os_error(errno)),
        };
        let (mut done, mut error) = (0, None::<io::Error>);
        while done < bytes.len() && error.is_none() {
            match self.with_space(|| file.write_at(&bytes[done..], offset + done as u64)) {
                Ok(0) => error = Some(Errno::IO.into()),
                Ok(n) => done += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => error = Some(e),
            }
        }
        if let Some(ino) = writer.ino(node.backing_ino).filter(|_| done > 0) {
            writer.note_write(who, ino, offset, &bytes[..done]);
            writer.saw_open(file);
        }
        self.power.iter().zip(&error).for_each(|(power, e)| power.observe(e.raw_os_error()));
        match error {
            Some(error) if done == 0 => Err(error),
            _ => Ok(u32::try_from(done).expect("a request is short")),
        }
    }

    /// Changes the metadata of a file or directory, and records the result.
    pub(super) fn alter(&self, node: &Node, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut writer = self.trace.lock();
        let changed = change();
        writer.read_metadata(Path::new(&node.proc_path()));
        changed
    }

    pub(super) fn set_len(&self, caller: Caller, node: &Node, len: u64) -> io::Result<()> {
        let (mut writer, who) = self.begin(caller, "truncate")?;
        node.open(1)?.set_len(len)?;
        writer.cut(who, node.backing_ino, len);
        Ok(())
    }

    pub(super) fn allocate(
        &self,
        caller: Caller,
        node: &Node,
        fh: FileHandle,
        range: Range<u64>,
        mode: FallocateFlags,
    ) -> io::Result<()> {
        let handle = self.nodes.handle(fh)?;
        let Handle::File(file) = &*handle else { return Err(Errno::ISDIR.into()) };
        let (mut writer, who) = self.begin(caller, "fallocate")?;
        let before = file.metadata()?.len();
        self.with_space(|| Ok(rustix::fs::fallocate(file, mode, range.start, range.end - range.start)?))
            .inspect_err(|e| self.power.iter().for_each(|power| power.observe(e.raw_os_error())))?;
        writer.allocated(who, node.backing_ino, range, mode, [before, file.metadata()?.len()]);
        writer.saw_open(file);
        Ok(())
    }

    /// Creates a directory entry. It gets the caller's ownership and the requested mode, regardless of our own umask.
    /// In a setgid directory it keeps the group that it inherited, and a directory keeps the bit too.
    pub(super) fn make(
        &self,
        caller: Caller,
        call: &'static str,
        (parent, name): (INodeNo, &OsStr),
        mode: Option<u32>,
        make: impl FnOnce(&Node) -> rustix::io::Result<()>,
        note: impl FnOnce(&mut TraceWriter, Who, At<'_>, &Metadata),
    ) -> io::Result<(Arc<Node>, FileAttr)> {
        let parent = self.nodes.parent(parent)?;
        let (mut writer, who) = self.begin(caller, call)?;
        make(&parent)?;
        let (node, fresh) = self.nodes.find(&parent, name)?;
        let above = parent.fd.metadata()?;
        let ours = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        let theirs = caller.owner.filter(|theirs| *theirs != ours);
        let mode = mode.map(|mode| if fresh.is_dir() { mode | fresh.mode() & SETGID } else { mode });
        let gid = theirs.map(|(_, gid)| gid).filter(|_| above.mode() & SETGID == 0);
        node.set(mode, theirs.map(|(uid, _)| uid), gid)?;
        let made = node.fd.metadata()?;
        note(&mut writer, who, At { dir: parent.backing_ino, name: &names::text(name) }, &made);
        writer.read_metadata(Path::new(&node.proc_path()));
        writer.saw(&above);
        Ok((node, self.nodes.attr(&made)))
    }

    pub(super) fn link_to(
        &self,
        caller: Caller,
        ino: INodeNo,
        parent: INodeNo,
        name: &OsStr,
    ) -> io::Result<FileAttr> {
        let (node, parent) = (self.nodes.get(ino)?, self.nodes.parent(parent)?);
        let (mut writer, who) = self.begin(caller, "link")?;
        rustix::fs::linkat(&node.fd, "", &parent.fd, name, AtFlags::EMPTY_PATH)?;
        let (_, linked) = self.nodes.find(&parent, name)?;
        let at = At { dir: parent.backing_ino, name: &names::text(name) };
        if linked.is_symlink() {
            let target = rustix::fs::readlinkat(&node.fd, "", Vec::new())?;
            writer.made_symlink(who, at, names::text(OsStr::from_bytes(target.as_bytes())));
        } else {
            writer.linked(who, at, &linked);
        }
        writer.saw_open(&parent.fd);
        Ok(self.nodes.attr(&linked))
    }

    pub(super) fn remove(&self, caller: Caller, parent: INodeNo, name: &OsStr, dir: bool) -> io::Result<()> {
        let parent = self.nodes.parent(parent)?;
        let (mut writer, who) = self.begin(caller, if dir { "rmdir" } else { "unlink" })?;
        let was = metadata_at(&parent, name)?;
        let flags = if dir { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        rustix::fs::unlinkat(&parent.fd, name, flags)?;
        *lock(&self.last_removal) = Some(Instant::now());
        writer.removed(who, At { dir: parent.backing_ino, name: &names::text(name) }, &was);
        writer.saw_open(&parent.fd);
        Ok(())
    }

    pub(super) fn move_name(
        &self,
        caller: Caller,
        from: (INodeNo, &OsStr),
        to: (INodeNo, &OsStr),
        flags: RenameFlags,
    ) -> io::Result<()> {
        let (old, new) = (self.nodes.get(from.0)?, self.nodes.parent(to.0)?);
        let (mut writer, who) = self.begin(caller, "rename")?;
        let (moved, was) = (metadata_at(&old, from.1)?, metadata_at(&new, to.1).ok());
        if flags.contains(RenameFlags::RENAME_WHITEOUT) {
            return Err(Errno::INVAL.into());
        }
        let how = rustix::fs::RenameFlags::from_bits_retain(flags.bits());
        rustix::fs::renameat_with(&old.fd, from.1, &new.fd, to.1, how)?;
        if was.is_some() {
            *lock(&self.last_removal) = Some(Instant::now());
        }
        let (from, to) = (names::text(from.1), names::text(to.1));
        let names = [At { dir: old.backing_ino, name: &from }, At { dir: new.backing_ino, name: &to }];
        let exchanged = flags.contains(RenameFlags::RENAME_EXCHANGE);
        writer.renamed(who, names, &moved, was.as_ref(), exchanged);
        writer.saw_open(&old.fd);
        writer.saw_open(&new.fd);
        Ok(())
    }
}

/// The metadata of a directory entry.
fn metadata_at(dir: &Node, name: &OsStr) -> io::Result<Metadata> {
    fs::symlink_metadata(Path::new(&dir.proc_path()).join(name))
}
