//! The FUSE recorder: a pass-through file system that records every change as a step.
//!
//! - A change is applied and recorded under the trace lock, so the trace has the real order.
//! - A sync runs outside the lock and is recorded when it returns. It does not cover concurrent changes.
//! - Stores into shared mappings arrive as page-cache writeback, which is forced before each change and sync.
//! - The kernel sends a synchronous write as a write followed by a sync from the same thread. That sync covers only the
//!   written range. The kernel implements `copy_file_range` and locks itself.
//! - A lookup in `.crashcheck/ack` is an acknowledgement, and one of `.crashcheck/power-loss` cuts the [`Power`].
//! - Metadata is read back after each change. Special files are passed through without being recorded.
//! - `sync`, `syncfs` and the range of an `msync` never reach FUSE; ptrace catches them.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use fuser::{
    FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags, KernelConfig,
    LockOwner, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr, Request, SecurityContext, SetAttr, TimeOrNow,
    WriteFlags,
};
use nix::unistd::Pid;
use rustix::fs::{AtFlags, FallocateFlags, Mode, OFlags, Timespec, Timestamps};
use rustix::io::Errno;

use crate::record::hold;
use crate::record::power::Power;
use crate::record::trace_writer::{SharedTrace, TraceWriter, Who};
use crate::sandbox::multi_dir;
use crate::trace::metadata::MOST_XATTR;
use crate::trace::recording::Note;
use crate::trace::sparse;
use crashcheck_console::names;

mod bad_sectors;
mod changes;
pub(crate) mod nodes;
mod waiting_writes;

use changes::Caller;
use nodes::{Handle, Node, Nodes};
use waiting_writes::WaitingWrites;

/// Only this mount changes the directory, so the kernel's caches stay valid.
const TTL: Duration = Duration::from_secs(3600);
/// The inode numbers of the virtual directories `.crashcheck` and `.crashcheck/ack`. Each further root uses the next
/// two lower numbers.
const TALK: u64 = u64::MAX - 2;
const ACKS: u64 = u64::MAX - 3;

/// The handle of the directory that the writeback thread opens. No other handle has this number.
const BARRIER: FileHandle = FileHandle(0);

/// Replies with a result or its error.
macro_rules! answer {
    ($reply:ident, $done:expr, $value:ident => $good:expr) => {
        let done: io::Result<_> = $done;
        match done {
            Ok($value) => $good,
            Err(error) => $reply.error(error.into()),
        }
    };
}

/// An error to inject into a call.
#[derive(Clone, Debug)]
pub struct Fault {
    /// The call: `write`, `fsync`, `fdatasync`, `rename` and so on, as in a report.
    pub call: String,
    /// The errno, or 0 for a short write of half the data.
    pub errno: i32,
    /// Which call, from 1.
    pub nth: u64,
    /// Counts the calls of this kind.
    pub met: Arc<AtomicU64>,
}

/// The file system.
#[derive(Clone, Debug)]
pub struct Recorder {
    trace: Arc<SharedTrace>,
    nodes: Arc<Nodes>,
    waiting_writes: Arc<WaitingWrites>,
    fault: Option<Fault>,
    silence: Arc<Mutex<()>>,
    /// When a file last lost a name.
    last_removal: Arc<Mutex<Option<Instant>>>,
    pub(super) power: Option<Arc<Power>>,
    pub(super) drop_dir_syncs: bool,
    /// The directories that have a `.crashcheck`.
    pub(super) roots: Vec<u64>,
}

impl Recorder {
    /// A recorder over an open directory.
    ///
    /// # Errors
    /// If the directory cannot be looked at.
    pub fn new(root: File, trace: Arc<SharedTrace>, fault: Option<Fault>) -> io::Result<Self> {
        Ok(Self {
            trace,
            nodes: Arc::new(Nodes::new(root)?),
            waiting_writes: Arc::default(),
            fault,
            silence: Arc::default(),
            last_removal: Arc::default(),
            power: None,
            drop_dir_syncs: false,
            roots: vec![1],
        })
    }

    /// While this mutex is held, a lookup in `.crashcheck` blocks the thread that serves it (see `stalling`).
    pub(crate) fn silence(&self) -> Arc<Mutex<()>> {
        self.silence.clone()
    }

    /// Checks that the power is on before a change or sync. May block, so the trace lock must not be held.
    fn admit(&self) -> io::Result<()> {
        self.power.as_deref().map_or(Ok(()), Power::admit)
    }

    /// Returns the injected error, if this call is the one to fail.
    fn fail(&self, call: &str) -> io::Result<()> {
        match self.meet(call) {
            Some(errno) if errno != 0 => Err(io::Error::from_raw_os_error(errno)),
            _ => Ok(()),
        }
    }

    /// Counts a call, and returns the errno to inject if it is the chosen one.
    fn meet(&self, call: &str) -> Option<i32> {
        if let Some(errno) = self.power.as_ref().and_then(|power| power.error(call)) {
            return Some(errno);
        }
        let fault = self.fault.as_ref().filter(|fault| fault.call == call)?;
        let nth = fault.met.fetch_add(1, Ordering::Relaxed) + 1;
        (fault.nth == nth).then_some(fault.errno)
    }

    fn look_up(&self, parent: INodeNo, name: &OsStr) -> io::Result<FileAttr> {
        self.power.iter().for_each(|power| power.booted());
        if name == ".crashcheck"
            && let Some(root) = self.roots.iter().position(|root| *root == parent.0)
        {
            return self.get_attr(INodeNo(TALK - 2 * root as u64));
        }
        let kind = if is_virtual(parent) { TALK - (TALK - parent.0) % 2 } else { parent.0 };
        match (kind, name.to_str()) {
            (ACKS, _) => {
                self.trace.lock().say(Note::Ack(names::text(name)));
                Err(Errno::NOENT.into())
            }
            (TALK, Some("ack")) => self.get_attr(INodeNo(parent.0 - 1)),
            (TALK, Some("power-loss")) => Err(self.power.as_deref().map_or(Errno::NOENT.into(), Power::fail)),
            (TALK, _) => Err(Errno::NOENT.into()),
            _ => self.look_up_real(&*self.nodes.get(parent)?, name),
        }
    }

    fn look_up_real(&self, parent: &nodes::Node, name: &OsStr) -> io::Result<FileAttr> {
        let found = self.nodes.find(parent, name);
        if found.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::CrossesDevices)
            && let Some(mut writer) = self.trace.try_lock()
        {
            let path = writer.path(parent.backing_ino, &names::text(name)).unwrap_or_default();
            writer.gap(
                path,
                "it is a mount point, which the program could not enter: record a directory without one",
            );
        }
        Ok(self.nodes.attr(&found?.1))
    }

    fn get_attr(&self, ino: INodeNo) -> io::Result<FileAttr> {
        let is_virtual = is_virtual(ino);
        let node = self.nodes.get(if is_virtual { INodeNo(1) } else { ino })?;
        let attr = self.nodes.attr(&node.fd.metadata()?);
        Ok(if is_virtual { FileAttr { ino, perm: 0o555, ..attr } } else { attr })
    }

    fn read_at(&self, fh: FileHandle, offset: u64, size: u32) -> io::Result<Vec<u8>> {
        let handle = self.nodes.handle(fh)?;
        let Handle::File(file) = &*handle else { return Err(Errno::ISDIR.into()) };
        let mut bytes = vec![0; size as usize];
        let have = sparse::read_at(file, &mut bytes, offset)?;
        bytes.truncate(have);
        if let Some(power) = &self.power
            && bad_sectors::is_any_in(file, offset, &bytes)?
        {
            power.count_fault();
            return Err(Errno::IO.into());
        }
        Ok(bytes)
    }

    /// Answers a sync, after the stores that precede it are recorded.
    fn answer_sync(&self, tid: u32, ino: INodeNo, fh: FileHandle, call: &'static str, reply: ReplyEmpty) {
        let answer = move |recorder: &Self| {
            answer!(reply, recorder.sync(tid, ino, fh, call), _done => reply.ok());
        };
        if !self.trace.writeback.is_needed() && !self.trace.has_server() {
            return answer(self);
        }
        self.in_own_thread(move |recorder| {
            recorder.trace.writeback.force();
            answer(recorder);
        });
    }

    /// Answers a request that waits for stores or is held, so that the serving threads stay free.
    fn in_own_thread(&self, answer: impl FnOnce(&Self) + Send + 'static) {
        let recorder = self.clone();
        if thread::Builder::new().name("request".to_owned()).spawn(move || answer(&recorder)).is_err() {
            // The dropped reply gives EIO, which is not the program's fault.
            let reason =
                "a call failed, because crashcheck could not start a thread: raise the limit on processes";
            self.trace.lock().gap(String::new(), reason);
        }
    }

    /// Syncs a file or directory for real, and notes it once it returned.
    fn sync(&self, tid: u32, ino: INodeNo, fh: FileHandle, call: &'static str) -> io::Result<()> {
        let node = self.nodes.get(ino)?;
        let of = node.fd.metadata()?;
        let range = self.trace.lock().take_range(tid, node.backing_ino);
        self.power.iter().try_for_each(|power| power.hang(tid))?;
        self.admit()?;
        if self.drop_dir_syncs && of.is_dir() {
            return Ok(());
        }
        let who = self.trace.lock().who(call, tid);
        let who = Who { site: self.trace.site(who.tid), ..who };
        let is_data = call == "fdatasync";
        let done = self.fail(call).and_then(|()| match &*self.nodes.handle(fh)? {
            Handle::File(file) if is_data => file.sync_data(),
            Handle::File(file) => file.sync_all(),
            Handle::Dir(_) => node.open(0)?.sync_all(),
        });
        self.hold(Pid::from_raw(tid.cast_signed()));
        // An interrupted sync has lost no data, so a retry covers all of it.
        if done.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::Interrupted) {
            return done;
        }
        match range {
            Some(range) => self.trace.lock().synced_part(who, &of, range, is_data, done.is_err()),
            None => self.trace.lock().synced(who, &of, is_data, done.is_err()),
        }
        done
    }

    /// Keeps a sync from returning while the client of a server may still act on a reply.
    fn hold(&self, thread: Pid) {
        if !self.trace.lock().is_client_running() {
            return;
        }
        let mut hold = self.trace.holds.begin(thread);
        while !self.trace.may_return(&mut hold, &[]) {
            thread::sleep(hold::PAUSE);
        }
        self.trace.holds.end(&hold);
    }

    fn read_dir(
        &self,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        reply: &mut ReplyDirectory,
    ) -> io::Result<()> {
        let handle = self.nodes.handle(fh)?;
        let Handle::Dir(entries) = &*handle else { return Err(Errno::NOTDIR.into()) };
        let mut entries = entries.lock().expect("no thread panics here");
        if offset == 0 && !is_virtual(ino) {
            entries.clear();
            for entry in rustix::fs::Dir::read_from(self.nodes.get(ino)?.open(0)?)? {
                let entry = entry?;
                let kind = match entry.file_type() {
                    rustix::fs::FileType::Directory => FileType::Directory,
                    rustix::fs::FileType::Symlink => FileType::Symlink,
                    _ => FileType::RegularFile,
                };
                let name = OsStr::from_bytes(entry.file_name().to_bytes());
                entries.push((entry.ino(), kind, name.to_owned()));
            }
        }
        let from = usize::try_from(offset).unwrap_or(usize::MAX);
        for (i, (backing_ino, kind, name)) in entries.iter().enumerate().skip(from) {
            if reply.add(INodeNo(*backing_ino), i as u64 + 1, *kind, name) {
                break;
            }
        }
        Ok(())
    }

    /// Replies with the result of `get` on the node's path, or only with its length if `size` is 0.
    fn answer_xattr(
        &self,
        ino: INodeNo,
        size: u32,
        reply: ReplyXattr,
        get: impl FnOnce(String, &mut [u8]) -> rustix::io::Result<usize>,
    ) {
        // With an empty buffer, rustix returns 0 and not the length.
        let mut bytes = vec![0; if size == 0 { MOST_XATTR } else { size as usize }];
        let got = self.nodes.get(ino).and_then(|node| Ok(get(node.proc_path(), &mut bytes)?));
        answer!(reply, got, len => match size {
            0 => reply.size(u32::try_from(len).unwrap_or(u32::MAX)),
            _ => reply.data(&bytes[..len]),
        });
    }
}

fn is_virtual(ino: INodeNo) -> bool {
    (ACKS - 2 * multi_dir::MOST as u64..=TALK).contains(&ino.0)
}

/// Replies with a directory entry.
fn entry(reply: ReplyEntry, done: io::Result<FileAttr>) {
    answer!(reply, done, attr => reply.entry(&TTL, &attr, Generation(0)));
}

impl Filesystem for Recorder {
    fn init(&mut self, _req: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Both capabilities are optional.
        let _ = config.add_capabilities(InitFlags::FUSE_HANDLE_KILLPRIV_V2);
        let _ = config.add_capabilities(InitFlags::FUSE_PARALLEL_DIROPS);
        // An asynchronous direct write would be a background request, which may not be short.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        // Forced writeback relies on background requests arriving one at a time, in order.
        let _ = config.set_max_background(1);
        Ok(())
    }

    fn lookup(&self, _req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        entry(reply, self.look_up(parent, name));
        if parent.0 == TALK {
            drop(self.silence.lock());
        }
    }

    fn forget(&self, _req: &Request, ino: INodeNo, count: u64) {
        self.nodes.forget(ino, count);
    }

    fn getattr(&self, _req: &Request, ino: INodeNo, _fh: Option<FileHandle>, reply: ReplyAttr) {
        answer!(reply, self.get_attr(ino), attr => reply.attr(&TTL, &attr));
    }

    fn setattr(
        &self,
        req: &Request,
        ino: INodeNo,
        changes: SetAttr,
        _fh: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let SetAttr { uid, gid, size, atime, mtime, .. } = changes;
        let mode = changes.mode.map(|mode| mode.bits().into());
        let set = || {
            let node = self.nodes.get(ino)?;
            if let Some(len) = size {
                self.set_len(Caller::of(req), &node, len)?;
            }
            self.alter(&node, || node.set(mode, uid, gid).and_then(|()| set_times(&node, atime, mtime)))?;
            self.get_attr(ino)
        };
        answer!(reply, set(), attr => reply.attr(&TTL, &attr));
    }

    fn readlink(&self, _req: &Request, ino: INodeNo, reply: ReplyData) {
        let read = || Ok(rustix::fs::readlinkat(&self.nodes.get(ino)?.fd, "", Vec::new())?);
        answer!(reply, read(), target => reply.data(target.as_bytes()));
    }

    fn mknod(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: fuser::Mode,
        _umask: fuser::Mode,
        rdev: u32,
        _owner: Owner,
        _contexts: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let mode = mode.bits().into();
        let name = name.to_owned();
        self.after_stores(req, move |recorder, caller| {
            let make = |dir: &Node| {
                rustix::fs::mknodat(
                    &dir.fd,
                    &name,
                    raw_kind(kind),
                    Mode::from_raw_mode(mode),
                    u64::from(rdev),
                )
            };
            let made =
                recorder.make(caller, "mknod", (parent, &name), Some(mode), make, |writer, who, at, made| {
                    if made.is_file() {
                        writer.made_file(who, at, made);
                    }
                });
            entry(reply, made.map(|(_, attr)| attr));
        });
    }

    fn mkdir(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: fuser::Mode,
        _umask: fuser::Mode,
        _owner: Owner,
        _contexts: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let mode = mode.bits().into();
        let name = name.to_owned();
        self.after_stores(req, move |recorder, caller| {
            let make = |dir: &Node| rustix::fs::mkdirat(&dir.fd, &name, Mode::from_raw_mode(mode));
            let made =
                recorder.make(caller, "mkdir", (parent, &name), Some(mode), make, TraceWriter::made_dir);
            entry(reply, made.map(|(_, attr)| attr));
        });
    }

    fn unlink(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = name.to_owned();
        self.after_stores(req, move |recorder, caller| {
            answer!(reply, recorder.remove(caller, parent, &name, false), _done => reply.ok());
        });
    }

    fn rmdir(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = name.to_owned();
        self.after_stores(req, move |recorder, caller| {
            answer!(reply, recorder.remove(caller, parent, &name, true), _done => reply.ok());
        });
    }

    fn symlink(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _owner: Owner,
        _contexts: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (name, target) = (name.to_owned(), target.to_owned());
        self.after_stores(req, move |recorder, caller| {
            let make = |dir: &Node| rustix::fs::symlinkat(&target, &dir.fd, &name);
            let made = recorder.make(caller, "symlink", (parent, &name), None, make, |writer, who, at, _| {
                writer.made_symlink(who, at, names::text(target.as_os_str()));
            });
            entry(reply, made.map(|(_, attr)| attr));
        });
    }

    fn rename(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let (name, newname) = (name.to_owned(), newname.to_owned());
        self.after_stores(req, move |recorder, caller| {
            let done = recorder.move_name(caller, (parent, &name), (newparent, &newname), flags);
            answer!(reply, done, _done => reply.ok());
        });
    }

    fn link(&self, req: &Request, ino: INodeNo, newparent: INodeNo, newname: &OsStr, reply: ReplyEntry) {
        let newname = newname.to_owned();
        self.after_stores(req, move |recorder, caller| {
            entry(reply, recorder.link_to(caller, ino, newparent, &newname));
        });
    }

    fn open(&self, _req: &Request, ino: INodeNo, flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        let open = || Ok(self.nodes.add_handle(Handle::File(self.nodes.get(ino)?.open(flags.0)?)));
        answer!(reply, open(), fh => reply.opened(fh, FopenFlags::FOPEN_KEEP_CACHE));
    }

    fn read(
        &self,
        _req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.trace.writeback.saw_request(None);
        answer!(reply, self.read_at(fh, offset, size), bytes => reply.data(&bytes));
    }

    fn write(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        bytes: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let node = match self.nodes.get(ino) {
            Ok(node) => node,
            Err(error) => return reply.error(error.into()),
        };
        if write_flags.contains(WriteFlags::FUSE_WRITE_CACHE) {
            answer!(reply, self.store(&node, fh, offset, bytes), written => reply.written(written));
            return;
        }
        let tid = req.pid();
        if !self.trace.writeback.precedes_changes() {
            let done = self.write_call(tid, &node, fh, offset, flags, || bytes.into());
            answer!(reply, done, written => reply.written(written));
            return;
        }
        let is_cached = flags.0 & nix::libc::O_DIRECT == 0;
        let ticket = self.waiting_writes.add(req.request_id().0, &node, offset, bytes, is_cached);
        self.in_own_thread(move |recorder| {
            recorder.trace.writeback.force();
            let done = recorder.write_call(tid, &node, fh, offset, flags, || ticket.take().into());
            answer!(reply, done, written => reply.written(written));
        });
    }

    fn release(
        &self,
        _req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        self.trace.writeback.saw_request(None);
        self.nodes.drop_handle(fh);
        reply.ok();
    }

    fn fsync(&self, req: &Request, ino: INodeNo, fh: FileHandle, datasync: bool, reply: ReplyEmpty) {
        let call = if datasync { "fdatasync" } else { "fsync" };
        self.answer_sync(req.pid(), ino, fh, call, reply);
    }

    fn opendir(&self, req: &Request, _ino: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        if self.trace.writeback.is_thread(req.pid()) {
            return reply.opened(BARRIER, FopenFlags::empty());
        }
        reply.opened(self.nodes.add_handle(Handle::Dir(std::sync::Mutex::default())), FopenFlags::empty());
    }

    fn readdir(&self, _req: &Request, ino: INodeNo, fh: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        answer!(reply, self.read_dir(ino, fh, offset, &mut reply), _done => reply.ok());
    }

    fn releasedir(
        &self,
        _req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.trace.writeback.saw_request(None);
        self.nodes.drop_handle(fh);
        reply.ok();
        if fh == BARRIER {
            self.trace.writeback.barrier_arrived();
        }
    }

    fn fsyncdir(&self, req: &Request, ino: INodeNo, fh: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        self.answer_sync(req.pid(), ino, fh, "fsync", reply);
    }

    fn statfs(&self, _req: &Request, _ino: INodeNo, reply: ReplyStatfs) {
        let stat = self.nodes.get(INodeNo(1)).and_then(|root| Ok(rustix::fs::fstatvfs(&root.fd)?));
        answer!(reply, stat, s => reply.statfs(
            s.f_blocks, s.f_bfree, s.f_bavail, s.f_files, s.f_ffree,
            u32::try_from(s.f_bsize).unwrap_or(4096), u32::try_from(s.f_namemax).unwrap_or(255),
            u32::try_from(s.f_frsize).unwrap_or(4096),
        ));
    }

    fn setxattr(
        &self,
        _req: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: fuser::XattrFlags,
        _position: u32,
        _kill_sgid: bool,
        reply: ReplyEmpty,
    ) {
        let flags = rustix::fs::XattrFlags::from_bits_retain(flags.bits().cast_unsigned());
        let set = |node: Arc<Node>| {
            self.alter(&node, || Ok(rustix::fs::setxattr(node.proc_path(), name, value, flags)?))
        };
        answer!(reply, self.nodes.get(ino).and_then(set), _done => reply.ok());
    }

    fn getxattr(&self, _req: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        self.answer_xattr(ino, size, reply, |path, bytes| rustix::fs::getxattr(path, name, bytes));
    }

    fn listxattr(&self, _req: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        self.answer_xattr(ino, size, reply, |path, bytes| rustix::fs::listxattr(path, bytes));
    }

    fn removexattr(&self, _req: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let remove =
            |node: Arc<Node>| self.alter(&node, || Ok(rustix::fs::removexattr(node.proc_path(), name)?));
        answer!(reply, self.nodes.get(ino).and_then(remove), _done => reply.ok());
    }

    fn create(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: fuser::Mode,
        _umask: fuser::Mode,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        _owner: Owner,
        _contexts: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let how = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
        let mode = mode.bits().into();
        let name = name.to_owned();
        self.after_stores(req, move |recorder, caller| {
            let make =
                |dir: &Node| rustix::fs::openat(&dir.fd, &name, how, Mode::from_raw_mode(mode)).map(drop);
            let made =
                recorder.make(caller, "open", (parent, &name), Some(mode), make, TraceWriter::made_file);
            let opened = made.and_then(|(node, attr)| {
                Ok((recorder.nodes.add_handle(Handle::File(node.open(flags.0)?)), attr))
            });
            answer!(reply, opened, opened => {
                reply.created(&TTL, &opened.1, Generation(0), opened.0, FopenFlags::FOPEN_KEEP_CACHE);
            });
        });
    }

    fn fallocate(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let mode = FallocateFlags::from_bits_retain(mode.bits().cast_unsigned());
        let range = offset..offset.saturating_add(length);
        self.after_stores(req, move |recorder, caller| {
            let done =
                recorder.nodes.get(ino).and_then(|node| recorder.allocate(caller, &node, fh, range, mode));
            answer!(reply, done, _done => reply.ok());
        });
    }
}

fn raw_kind(kind: FileType) -> rustix::fs::FileType {
    match kind {
        FileType::NamedPipe => rustix::fs::FileType::Fifo,
        FileType::CharDevice => rustix::fs::FileType::CharacterDevice,
        FileType::BlockDevice => rustix::fs::FileType::BlockDevice,
        FileType::Directory => rustix::fs::FileType::Directory,
        FileType::RegularFile => rustix::fs::FileType::RegularFile,
        FileType::Symlink => rustix::fs::FileType::Symlink,
        FileType::Socket => rustix::fs::FileType::Socket,
    }
}

fn set_times(node: &Node, atime: Option<TimeOrNow>, mtime: Option<TimeOrNow>) -> io::Result<()> {
    // A link's own times cannot be set through its descriptor; nothing depends on them.
    if (atime.is_none() && mtime.is_none()) || node.fd.metadata()?.is_symlink() {
        return Ok(());
    }
    let spec = |time: Option<TimeOrNow>| match time {
        None => Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_OMIT },
        Some(TimeOrNow::Now) => Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_NOW },
        Some(TimeOrNow::SpecificTime(time)) => {
            let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            Timespec { tv_sec: since.as_secs().cast_signed(), tv_nsec: i64::from(since.subsec_nanos()) }
        }
    };
    let times = Timestamps { last_access: spec(atime), last_modification: spec(mtime) };
    Ok(rustix::fs::utimensat(rustix::fs::CWD, node.proc_path(), &times, AtFlags::empty())?)
}
