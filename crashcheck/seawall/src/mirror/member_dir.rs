//! Presents one directory of a simulated disk as a separate file system, by prefixing every path.

use std::io;

use seawall::Side;
use seawall::vfs::mem::{MemFile, MemVfs};
use seawall::vfs::{Access, File, Vfs};

use crate::inject::Reresolve;

/// The directory `first` or `second`.
#[derive(Clone)]
pub(super) struct MemberDir(pub MemVfs, pub Side);

pub(super) struct MemberFile(MemFile, Side);

pub(super) fn at(side: Side, path: &str) -> String {
    [["first", "second"][side], if path.is_empty() { "" } else { "/" }, path].concat()
}

impl Reresolve for MemberDir {}

impl Vfs for MemberDir {
    type File = MemberFile;
    const PIECE: usize = MemVfs::PIECE;
    const OPEN_FILES: usize = MemVfs::OPEN_FILES;

    fn create_root(&self) -> io::Result<()> {
        self.list("").map(drop)
    }
    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.0.create_dir(&at(self.1, path))
    }
    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.0.list(&at(self.1, dir))
    }
    fn create(&self, path: &str) -> io::Result<MemberFile> {
        Ok(MemberFile(self.0.create(&at(self.1, path))?, self.1))
    }
    fn open(&self, path: &str, access: Access) -> io::Result<MemberFile> {
        Ok(MemberFile(self.0.open(&at(self.1, path), access)?, self.1))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(&at(self.1, from), &at(self.1, to))
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.0.remove(&at(self.1, path))
    }
    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.0.sync_dir(&at(self.1, dir))
    }
    fn available_space(&self) -> io::Result<u64> {
        self.0.available_space()
    }
    fn entropy(&self) -> io::Result<[u8; 16]> {
        self.0.entropy()
    }
}

impl File for MemberFile {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buf, offset)
    }
    fn forget(&self, offset: u64, len: u64) {
        self.0.forget(offset, len);
    }
    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<usize> {
        self.0.write_at(buf, offset)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }
    fn try_lock(&self) -> io::Result<bool> {
        self.0.try_lock()
    }
    fn has_hole(&self) -> io::Result<bool> {
        self.0.has_hole()
    }
    fn is_named(&self, path: &str) -> io::Result<bool> {
        self.0.is_named(&at(self.1, path))
    }
}
