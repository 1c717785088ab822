//! A FUSE file system that acknowledges every sync but keeps its files in memory.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, LockOwner, Mode, OpenFlags, Owner, ReplyAttr, ReplyCreate, ReplyData, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};

/// Mounts it until the result is dropped. If that fails, reports a skipped test and returns `None`.
pub(super) fn mount(dir: &Path) -> Option<BackgroundSession> {
    let mounted = fuser::spawn_mount(Liar::default(), dir, &Config::default());
    mounted.inspect_err(|e| println!("SKIPPED 1 test: a file system of its own needs FUSE: {e}")).ok()
}

#[derive(Default)]
struct Liar(Mutex<Files>);

/// Files by inode number. The root is inode 1, and an unlinked file keeps its contents.
#[derive(Default)]
struct Files {
    names: HashMap<OsString, u64>,
    bytes: HashMap<u64, Vec<u8>>,
}

const TTL: Duration = Duration::ZERO;

impl Liar {
    fn files(&self) -> MutexGuard<'_, Files> {
        self.0.lock().expect("no panic while it is held")
    }
}

impl Files {
    fn attr(&self, ino: u64) -> Option<FileAttr> {
        let (kind, size) = match ino {
            1 => (FileType::Directory, 0),
            _ => (FileType::RegularFile, self.bytes.get(&ino)?.len() as u64),
        };
        let time = SystemTime::UNIX_EPOCH;
        let (ino, blocks) = (INodeNo(ino), size.div_ceil(512));
        let (perm, nlink, uid, gid, rdev, blksize, flags) = (0o700, 1, 0, 0, 0, 4096, 0);
        let (atime, mtime, ctime, crtime) = (time, time, time, time);
        Some(FileAttr {
            ino,
            size,
            blocks,
            atime,
            mtime,
            ctime,
            crtime,
            kind,
            perm,
            nlink,
            uid,
            gid,
            rdev,
            blksize,
            flags,
        })
    }
}

impl Filesystem for Liar {
    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let files = self.files();
        match files.names.get(name).and_then(|ino| files.attr(*ino)) {
            Some(attr) => reply.entry(&TTL, &attr, Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.files().attr(ino.0) {
            Some(attr) => reply.attr(&TTL, &attr),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        _: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        match self.files().attr(ino.0) {
            Some(attr) => reply.attr(&TTL, &attr),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn create(
        &self,
        _: &Request,
        _: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let mut files = self.files();
        let ino = files.bytes.len() as u64 + 2;
        files.bytes.insert(ino, Vec::new());
        files.names.insert(name.to_owned(), ino);
        let attr = files.attr(ino).expect("it was just made");
        reply.created(&TTL, &attr, Generation(0), FileHandle(ino), FopenFlags::empty());
    }

    fn open(&self, _: &Request, ino: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(ino.0), FopenFlags::empty());
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let files = self.files();
        let rest =
            usize::try_from(offset).ok().and_then(|from| files.bytes[&ino.0].get(from..)).unwrap_or_default();
        reply.data(&rest[..rest.len().min(size as usize)]);
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let from = usize::try_from(offset).expect("a small file");
        let mut files = self.files();
        let bytes = files.bytes.get_mut(&ino.0).expect("it is open");
        let end = bytes.len().max(from + data.len());
        bytes.resize(end, 0);
        bytes[from..][..data.len()].copy_from_slice(data);
        reply.written(u32::try_from(data.len()).expect("a write of FUSE is small"));
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply.ok();
    }

    fn unlink(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.files().names.remove(name);
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        reply.statfs(1 << 20, 1 << 20, 1 << 20, 1 << 20, 1 << 20, 4096, 255, 4096);
    }
}
