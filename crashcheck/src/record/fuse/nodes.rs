//! The inode and file handle tables of the FUSE recorder.
//!
//! A node has the inode number of its backing file, except that the root is 1. It keeps that inode open, so the number
//! cannot be reused before the kernel forgets the node.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, SystemTime};

use fuser::{FileAttr, FileHandle, FileType, INodeNo};
use rustix::fs::{AtFlags, Gid, Mode, OFlags, Uid};
use rustix::io::Errno;

/// A file, directory or link of the mount.
#[derive(Debug)]
pub(super) struct Node {
    /// An `O_PATH` descriptor of the inode.
    pub(super) fd: File,
    /// The inode number on the backing file system.
    pub(super) backing_ino: u64,
}

/// Something that is open.
#[derive(Debug)]
pub(super) enum Handle {
    File(File),
    /// A directory's entries as they were when it was last read from its beginning.
    Dir(Mutex<Vec<(u64, FileType, OsString)>>),
}

/// All nodes and handles.
#[derive(Debug)]
pub(super) struct Nodes {
    /// Each node, with its lookup count.
    nodes: RwLock<HashMap<u64, (Arc<Node>, u64)>>,
    handles: RwLock<HashMap<u64, Arc<Handle>>>,
    next_handle: AtomicU64,
    root: u64,
    device: u64,
}

impl Node {
    /// The node's path in `/proc/self/fd`.
    pub(super) fn proc_path(&self) -> String {
        format!("/proc/self/fd/{}", self.fd.as_raw_fd())
    }

    /// Opens the inode with the access mode of `flags`. The other flags are ignored.
    pub(super) fn open(&self, flags: i32) -> io::Result<File> {
        let access = OFlags::from_bits_retain(flags.cast_unsigned()) & OFlags::ACCMODE;
        let (read, write) = (access != OFlags::WRONLY, access != OFlags::RDONLY);
        let mut options = OpenOptions::new();
        options.read(read).write(write).custom_flags(OFlags::NONBLOCK.bits().cast_signed());
        options.open(self.proc_path())
    }

    /// Sets what is given; a link has no mode.
    pub(super) fn set(&self, mode: Option<u32>, uid: Option<u32>, gid: Option<u32>) -> io::Result<()> {
        if uid.is_some() || gid.is_some() {
            let (uid, gid) = (uid.map(Uid::from_raw), gid.map(Gid::from_raw));
            rustix::fs::chownat(&self.fd, "", uid, gid, AtFlags::EMPTY_PATH)?;
        }
        if let Some(mode) = mode
            && !self.fd.metadata()?.is_symlink()
        {
            rustix::fs::chmod(self.proc_path(), Mode::from_raw_mode(mode & 0o7777))?;
        }
        Ok(())
    }
}

impl Nodes {
    /// The tables of a mount over an open directory.
    pub(super) fn new(fd: File) -> io::Result<Self> {
        let meta = fd.metadata()?;
        let node = Node { fd, backing_ino: meta.ino() };
        Ok(Self {
            nodes: RwLock::new(HashMap::from([(1, (Arc::new(node), 1))])),
            handles: RwLock::default(),
            next_handle: AtomicU64::new(1),
            root: meta.ino(),
            device: meta.dev(),
        })
    }

    /// Maps a backing inode number to a node number.
    fn number(&self, backing_ino: u64) -> u64 {
        if backing_ino == self.root { 1 } else { backing_ino }
    }

    pub(super) fn get(&self, ino: INodeNo) -> io::Result<Arc<Node>> {
        let nodes = self.nodes.read().expect("no thread panics here");
        Ok(nodes.get(&ino.0).map(|(node, _)| Arc::clone(node)).ok_or(Errno::STALE)?)
    }

    /// The directory in which a name is to be changed.
    pub(super) fn parent(&self, ino: INodeNo) -> io::Result<Arc<Node>> {
        self.get(ino).map_err(|_| Errno::ACCESS.into())
    }

    /// Looks up a name and increments its lookup count.
    pub(super) fn find(&self, parent: &Node, name: &OsStr) -> io::Result<(Arc<Node>, Metadata)> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = File::from(rustix::fs::openat(&parent.fd, name, flags, Mode::empty())?);
        let meta = fd.metadata()?;
        if meta.dev() != self.device {
            return Err(Errno::XDEV.into());
        }
        let mut nodes = self.nodes.write().expect("no thread panics here");
        let new = || (Arc::new(Node { fd, backing_ino: meta.ino() }), 0);
        let (node, lookups) = nodes.entry(self.number(meta.ino())).or_insert_with(new);
        *lookups += 1;
        Ok((Arc::clone(node), meta))
    }

    /// The kernel forgets a node.
    pub(super) fn forget(&self, ino: INodeNo, count: u64) {
        let mut nodes = self.nodes.write().expect("no thread panics here");
        let Some((_, lookups)) = nodes.get_mut(&ino.0) else { return };
        *lookups = lookups.saturating_sub(count);
        if *lookups == 0 && ino.0 != 1 {
            nodes.remove(&ino.0);
        }
    }

    pub(super) fn add_handle(&self, handle: Handle) -> FileHandle {
        let number = self.next_handle.fetch_add(1, Ordering::Relaxed);
        self.handles.write().expect("no thread panics here").insert(number, Arc::new(handle));
        FileHandle(number)
    }

    pub(super) fn handle(&self, fh: FileHandle) -> io::Result<Arc<Handle>> {
        Ok(self.handles.read().expect("no thread panics here").get(&fh.0).cloned().ok_or(Errno::BADF)?)
    }

    pub(super) fn drop_handle(&self, fh: FileHandle) {
        self.handles.write().expect("no thread panics here").remove(&fh.0);
    }

    pub(super) fn attr(&self, meta: &Metadata) -> FileAttr {
        attr(INodeNo(self.number(meta.ino())), meta)
    }
}

/// The FUSE attributes of a backing file, under the inode number `ino`.
pub(crate) fn attr(ino: INodeNo, meta: &Metadata) -> FileAttr {
    let nanos = u32::try_from(meta.ctime_nsec()).unwrap_or(0);
    let changed = Duration::new(u64::try_from(meta.ctime()).unwrap_or(0), nanos);
    FileAttr {
        ino,
        size: meta.len(),
        blocks: meta.blocks(),
        atime: meta.accessed().unwrap_or(SystemTime::UNIX_EPOCH),
        mtime: meta.modified().unwrap_or(SystemTime::UNIX_EPOCH),
        ctime: SystemTime::UNIX_EPOCH + changed,
        crtime: SystemTime::UNIX_EPOCH,
        kind: FileType::from_std(meta.file_type()).unwrap_or(FileType::RegularFile),
        perm: u16::try_from(meta.mode() & 0o7777).expect("twelve bits"),
        nlink: u32::try_from(meta.nlink()).unwrap_or(u32::MAX),
        uid: meta.uid(),
        gid: meta.gid(),
        rdev: u32::try_from(meta.rdev()).unwrap_or(0),
        blksize: 4096,
        flags: 0,
    }
}
