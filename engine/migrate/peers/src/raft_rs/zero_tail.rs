//! A file system for raft-engine that lets recovery cut off preallocated space, and nothing else.
//!
//! raft-engine trims its last file only when it is dropped. After an `exit` or a kill, its strict recovery mode rejects the
//! remaining zeros. Its default mode accepts them, but also silently cuts the file at a corrupt record.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use seawall_bench_peers::raft_engine::env::{DefaultFileSystem, FileSystem, Handle, Permission};

type DefaultHandle = <DefaultFileSystem as FileSystem>::Handle;

pub(crate) struct ZeroTail {
    /// If false, this behaves like the default file system.
    pub(super) is_strict: bool,
}

pub(crate) struct GuardedHandle {
    inner: Arc<DefaultHandle>,
    /// The file's path, if truncations are checked.
    checked: Option<PathBuf>,
}

/// Fails if truncating the file would remove its header or a byte that is not zero.
fn check_zero_tail(path: &Path, offset: u64) -> io::Result<()> {
    let mut file = BufReader::new(File::open(path)?);
    file.seek(SeekFrom::Start(offset))?;
    for byte in file.bytes() {
        if byte? != 0 || offset == 0 {
            return Err(io::Error::other(format!(
                "{} is corrupt from byte {offset}, or is a recycled file that was not closed; \
                replace the node, or let the old program recover and close the store",
                path.display()
            )));
        }
    }
    Ok(())
}

impl Handle for GuardedHandle {
    fn truncate(&self, offset: usize) -> io::Result<()> {
        self.checked.as_ref().map_or(Ok(()), |path| check_zero_tail(path, offset as u64))?;
        Handle::truncate(&*self.inner, offset)
    }

    fn file_size(&self) -> io::Result<usize> {
        self.inner.file_size()
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }
}

impl FileSystem for ZeroTail {
    type Handle = GuardedHandle;
    type Reader = <DefaultFileSystem as FileSystem>::Reader;
    type Writer = <DefaultFileSystem as FileSystem>::Writer;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<GuardedHandle> {
        Ok(GuardedHandle { inner: DefaultFileSystem.create(path)?.into(), checked: None })
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<GuardedHandle> {
        let checked = self.is_strict.then(|| path.as_ref().to_owned());
        Ok(GuardedHandle { inner: DefaultFileSystem.open(path, permission)?.into(), checked })
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        DefaultFileSystem.delete(path)
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        DefaultFileSystem.rename(from, to)
    }

    fn new_reader(&self, handle: Arc<GuardedHandle>) -> io::Result<Self::Reader> {
        DefaultFileSystem.new_reader(handle.inner.clone())
    }

    fn new_writer(&self, handle: Arc<GuardedHandle>) -> io::Result<Self::Writer> {
        DefaultFileSystem.new_writer(handle.inner.clone())
    }
}
