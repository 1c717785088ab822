//! Presents a backup's files as a read-only file system, so that recovery's readers can validate a backup
//! wherever it is stored.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Deref, Range};
use std::sync::Arc;

use seawall_format::segment::file_name;
use seawall_format::types::{Digest, Shape};

use crate::recovery::facts::SegmentFact;
use crate::snapshot::DIR as SNAPSHOTS;
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};
use crate::vfs::bad_sectors::read_small_or_fill;
use crate::vfs::{Access, DynVfs, File, Vfs, read_or_fill, refused};

type Read = dyn Fn(&mut [u8], u64) -> io::Result<()> + Send + Sync;

/// One file of a backup: a read-only [`File`].
#[derive(Clone)]
pub struct BackupFile {
    len: u64,
    read: Arc<Read>,
    /// The store file behind it, whose page cache is dropped before a re-read.
    cached: Option<(Source, String)>,
    /// Stale bytes from the file's previous use, which read as zeros.
    blank: Range<u64>,
    tag: Option<Digest>,
}

impl BackupFile {
    /// Creates a file of length `bytes`. `read` must fill the buffer from the offset, and is never called
    /// past the end.
    pub fn new(bytes: u64, read: impl Fn(&mut [u8], u64) -> io::Result<()> + Send + Sync + 'static) -> Self {
        Self { len: bytes, read: Arc::new(read), cached: None, blank: 0..0, tag: None }
    }

    /// The file's length in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.len
    }

    /// Identifies the contents of a sealed segment or snapshot file; `None` for files that may still change.
    /// In two backups of one store, files with the same path and tag are interchangeable.
    #[must_use]
    pub fn tag(&self) -> Option<Digest> {
        self.tag
    }

    pub(crate) fn holding(bytes: Vec<u8>) -> Self {
        Self::new(bytes.len() as u64, move |out, at| {
            out.copy_from_slice(&bytes[small(at)..][..out.len()]);
            Ok(())
        })
    }

    pub(super) fn tagged(self, tag: Digest) -> Self {
        Self { tag: Some(tag), ..self }
    }

    pub(super) fn blanked_like(&self, other: &Self) -> Self {
        Self { blank: other.blank.clone(), ..self.clone() }
    }

    pub(super) fn cut_at(self, len: u64) -> Self {
        Self { len: len.min(self.len), ..self }
    }

    pub(super) fn to_vec(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; small(self.len)];
        read_or_fill(self, &mut bytes, 0).map(|()| bytes)
    }
}

pub(super) fn small(n: u64) -> usize {
    usize::try_from(n).expect("64-bit")
}

impl File for BackupFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let edge = [self.blank.start, self.blank.end].into_iter().find(|edge| *edge > offset);
        let len = buf.len().min(small(edge.unwrap_or(self.len).min(self.len).saturating_sub(offset)));
        if len == 0 || self.blank.contains(&offset) {
            buf[..len].fill(0);
            return Ok(len);
        }
        (self.read)(&mut buf[..len], offset).map(|()| len)
    }

    fn forget(&self, offset: u64, len: u64) {
        if let Some(file) = self.cached.as_ref().and_then(|(source, path)| (source.0)(path).ok()) {
            file.forget(offset, len);
        }
    }

    /// A backup has no writer to exclude.
    fn try_lock(&self) -> io::Result<bool> {
        Ok(true)
    }

    fn is_named(&self, _: &str) -> io::Result<bool> {
        Ok(true)
    }

    refused! {
        write_at(&[u8], u64) -> usize;
        set_len(u64) -> ();
        sync_data() -> ();
        sync_all() -> ();
    }
}

type Open = dyn Fn(&str) -> io::Result<Arc<dyn File>> + Send + Sync;

/// The directory that a backup reads from. It keeps one file open at a time.
#[derive(Clone)]
pub(crate) struct Source(Arc<Open>);

impl Source {
    pub(crate) fn of(vfs: &DynVfs) -> Self {
        Self::with_substitutes(vfs, |_| None)
    }

    /// A source in which `substitute` may replace the contents of a file.
    pub(crate) fn with_substitutes(
        vfs: &DynVfs,
        substitute: impl Fn(&str) -> Option<Vec<u8>> + Send + Sync + 'static,
    ) -> Self {
        let (vfs, last) = (vfs.clone(), Mutex::new(None::<(String, Arc<dyn File>)>));
        Self(Arc::new(move |path| {
            let mut last = lock(&last);
            let open = match last.take().filter(|(name, _)| name == path) {
                Some(open) => open,
                None => match substitute(path) {
                    Some(bytes) => (path.to_owned(), Arc::new(BackupFile::holding(bytes)) as Arc<dyn File>),
                    None => (path.to_owned(), open(&vfs, path)?),
                },
            };
            Ok(last.insert(open).1.clone())
        }))
    }

    /// A view of a file at its current length.
    pub(super) fn file(&self, path: &str) -> Result<BackupFile> {
        let len = (self.0)(path).and_then(|file| file.len()).map_err(Error::io("open", path))?;
        let (open, name) = (self.0.clone(), path.to_owned());
        let file = BackupFile::new(len, move |out, at| read_or_fill(&*open(&name)?, out, at));
        Ok(BackupFile { cached: Some((self.clone(), path.to_owned())), ..file })
    }

    /// An in-memory copy of the first `most` bytes of a file.
    pub(super) fn copy(&self, path: &str, most: u64) -> Result<BackupFile> {
        self.file(path)?.cut_at(most).to_vec().map(BackupFile::holding).map_err(Error::io("read", path))
    }
}

/// Opens a store's file. A snapshot file may have only one sector, which then reads as corrupt if it is bad.
fn open(vfs: &DynVfs, path: &str) -> io::Result<Arc<dyn File>> {
    let file = Arc::new(vfs.open(path, Access::Read)?);
    if !path.starts_with(SNAPSHOTS) {
        return Ok(file);
    }
    let vfs = vfs.clone();
    let own = file.clone();
    let filled = BackupFile::new(file.len()?, move |out, at| read_small_or_fill(&vfs, &own, out, at));
    let cached = Source(Arc::new(move |_| Ok(file.clone())));
    Ok(Arc::new(BackupFile { cached: Some((cached, path.to_owned())), ..filled }))
}

/// Files by their paths.
#[derive(Clone, Default)]
pub(crate) struct Files(Arc<BTreeMap<String, BackupFile>>);

impl From<BTreeMap<String, BackupFile>> for Files {
    fn from(files: BTreeMap<String, BackupFile>) -> Self {
        Self(Arc::new(files))
    }
}

impl Deref for Files {
    type Target = BTreeMap<String, BackupFile>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Files {
    pub(crate) fn as_vfs(&self) -> DynVfs {
        DynVfs::new(self.clone())
    }

    pub(super) fn insert(&mut self, path: &str, file: BackupFile) {
        Arc::make_mut(&mut self.0).insert(path.to_owned(), file);
    }

    /// Hides the bytes of a segment's file that are not part of the segment, and tags it if it is sealed.
    pub(super) fn settle(&mut self, fact: &SegmentFact, shape: &Shape) {
        let file = Arc::make_mut(&mut self.0).get_mut(&file_name(fact.id)).expect("the file was scanned");
        file.len = file.len.min(fact.most(shape) + 1);
        if let Some(trailer) = fact.footer.as_ref().map(|footer| footer.trailer) {
            file.blank = trailer.cut.into()..trailer.footer.into();
            file.tag = Some(Digest::of(&trailer.encode(0)));
        }
    }
}

impl Vfs for Files {
    type File = BackupFile;

    const PIECE: usize = 1 << 20;

    const OPEN_FILES: usize = 128;

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let parts = self.keys().map(|path| path.rsplit_once('/').unwrap_or(("", path)));
        let names = parts.chain([("", SNAPSHOTS)]).filter(|(within, _)| *within == dir);
        let mut names: Vec<_> = names.map(|(_, name)| name.to_owned()).collect();
        names.sort_unstable();
        Ok(names)
    }

    fn open(&self, path: &str, _: Access) -> io::Result<BackupFile> {
        self.get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    refused! {
        create_root() -> ();
        create_dir(&str) -> ();
        create(&str) -> BackupFile;
        rename(&str, &str) -> ();
        remove(&str) -> ();
        sync_dir(&str) -> ();
        available_space() -> u64;
        entropy() -> [u8; 16];
    }
}
