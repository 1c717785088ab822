//! Decodes each FUSE request, passes it to the recorder, and encodes the reply.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use fuser::{
    FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags, KernelConfig,
    LockOwner, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr, Request, SecurityContext, SetAttr, TimeOrNow,
    WriteFlags,
};
use rustix::fs::{AtFlags, FallocateFlags, Mode, OFlags, Timespec, Timestamps};

use super::changes::Caller;
use super::nodes::{Handle, Node};
use super::{Recorder, TALK};
use crate::record::trace_writer::TraceWriter;
use crashcheck_console::names;

/// Only this mount changes the directory, so the kernel's caches stay valid.
const TTL: Duration = Duration::from_secs(3600);
/// The handle of the directory that the writeback thread opens. No other handle has this number.
const BARRIER: FileHandle = FileHandle(0);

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
        let name = name.to_owned();
        let target = target.to_owned();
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
        let name = name.to_owned();
        let newname = newname.to_owned();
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
