//! A file system that mirrors a store across two directories, its members (`Side` in the code).
//!
//! Calls that change files go to both members in one order (see `stream`). Reads go to a member that has
//! completed every acknowledged call, and fall back to the other if they fail or hang (see `reads`). Opening
//! a mirror and resyncing a member are in `crate::mirror`.

use std::io::{self, ErrorKind, IoSlice};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use seawall_format::mirror::{NAME, Side};

use seawall_format::segment::parse_name;

use crate::sync::{Mutex, lock};
use crate::types::mirror::SideFault;
use crate::vfs::write::write_all_at;
use crate::vfs::{Access, DynFile, DynVfs, File, FileSystem};

pub(crate) mod dir;
mod handle;
pub(crate) mod journal;
mod pool;
pub(crate) mod queues;
mod reads;
pub(crate) mod role_file;
pub(crate) mod stream;

use dir::Dir;
use handle::{Handle, Names, detach};
use queues::Kind;
use reads::ReadCall;
use stream::Stream;

/// The file system of a mirrored store.
#[derive(Clone)]
pub(super) struct MirrorVfs {
    stream: Arc<Stream>,
    names: Arc<Mutex<Names>>,
    /// In a result of [`FileSystem::copies`], the only member that is read.
    only: Option<Arc<Dir>>,
    /// Whether a checkpoint from before the store became a mirror may have hard links to files of the first member.
    has_links: bool,
    /// The constants of the members, which have the same type.
    piece_bytes: usize,
    max_open_files: usize,
}

/// An open file of a mirrored store.
pub(super) struct MirrorFile {
    vfs: MirrorVfs,
    handle: Arc<Handle>,
}

impl MirrorVfs {
    pub(crate) fn new(stream: Arc<Stream>, has_links: bool) -> Self {
        let first = stream.dir(Side::First);
        Self {
            stream,
            names: Arc::new(Mutex::new(Names::new())),
            only: None,
            has_links,
            piece_bytes: first.vfs.piece_bytes(),
            max_open_files: first.vfs.max_open_files(),
        }
    }

    /// Runs a read-only call on one member, and on the other if that fails.
    fn look<T: Send + 'static>(
        &self,
        path: &str,
        ask: impl Fn(&Dir) -> io::Result<T> + Send + Sync + 'static,
    ) -> io::Result<T> {
        if let Some(dir) = &self.only {
            return ask(dir);
        }
        let (one, other) = self.stream.readable();
        let (member, ask): (_, ReadCall<T>) = (one.member, Arc::new(ask));
        self.stream.read_either(one, ask.clone()).or_else(|error| {
            // A missing file has usually been removed, so don't wait for the other member to catch up.
            let may_wait = error.kind() != ErrorKind::NotFound;
            let other = other.or_else(|| may_wait.then(|| self.stream.caught_up(member.other()))?);
            let answer =
                other.and_then(
                    |dir| {
                        if may_wait { ask(&dir).ok() } else { self.stream.read_or_give_up(dir, ask) }
                    },
                );
            let answer = answer.ok_or(error)?;
            self.stream.suspect(path);
            Ok(answer)
        })
    }

    fn change(&self, path: &str, run: fn(&Dir, &str) -> io::Result<()>) -> io::Result<()> {
        let path = path.to_owned();
        self.stream.call(Kind::Other, move |dir| run(dir, &path))
    }

    /// Renames, replaces or removes files. Read-only handles keep referring to the files that they were opened on.
    fn change_names(
        &self,
        paths: &[&str],
        run: impl Fn(&Dir) -> io::Result<()> + Send + Sync + 'static,
    ) -> io::Result<()> {
        let handles = lock(&self.names).begin_change(paths);
        let (detached, lives) = (detach(&handles, paths), self.stream.lives());
        drop(handles);
        let changed = self.stream.call(Kind::Other, move |dir| {
            // A member that is being resynchronised may not have the file's bytes yet.
            if lives[dir.member] == Some(dir.life) {
                detached.iter().filter_map(Weak::upgrade).for_each(|handle| handle.open_before_change(dir));
            }
            run(dir)
        });
        lock(&self.names).end_change(paths);
        changed
    }

    fn writable(&self, path: &str, open: fn(&Dir, &str) -> io::Result<DynFile>) -> io::Result<DynFile> {
        let handle = Handle::new(path, Access::ReadWrite);
        let file = MirrorFile { vfs: self.clone(), handle: handle.clone() };
        self.stream.call(Kind::Open, move |dir| {
            open(dir, &handle.path).map(|file| dir.attach(&handle, &handle.path, file))
        })?;
        Ok(DynFile::new(file))
    }
}

/// Treats an error of this kind as success.
pub(crate) fn unless(kind: ErrorKind, done: io::Result<()>) -> io::Result<()> {
    done.or_else(|error| if error.kind() == kind { Ok(()) } else { Err(error) })
}

impl FileSystem for MirrorVfs {
    fn piece_bytes(&self) -> usize {
        self.piece_bytes
    }

    fn max_open_files(&self) -> usize {
        self.max_open_files
    }

    /// Both roots already exist.
    fn create_root(&self) -> io::Result<()> {
        Ok(())
    }

    /// An existing directory is not an error, because an error would have to wait for a lagging member to
    /// agree.
    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.change(path, |dir, path| unless(ErrorKind::AlreadyExists, dir.vfs.create_dir(path)))
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let listed = path.to_owned();
        let mut names = self.look(path, move |dir| dir.vfs.list(&listed))?;
        names.retain(|name| name != NAME && !journal::is_kept(name));
        Ok(names)
    }

    fn create(&self, path: &str) -> io::Result<DynFile> {
        self.writable(path, Dir::create)
    }

    fn open(&self, path: &str, access: Access) -> io::Result<DynFile> {
        if access == Access::ReadWrite {
            return self.writable(path, Dir::open_for_writing);
        }
        let handle = lock(&self.names).handle(path, access);
        let opened = handle.clone();
        self.look(path, move |dir| opened.on(dir).map(drop))?;
        Ok(DynFile::new(MirrorFile { vfs: self.clone(), handle }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (old, new) = (from.to_owned(), to.to_owned());
        self.change_names(&[from, to], move |dir| dir.rename(&old, &new))
    }

    /// A missing file is not an error, because an error would have to wait for a lagging member to agree.
    fn remove(&self, path: &str) -> io::Result<()> {
        let name = path.to_owned();
        self.change_names(&[path], move |dir| dir.remove(&name))
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.change(path, |dir, path| dir.vfs.sync_dir(path))
    }

    /// The larger of the members' free space. A member that fills up is taken out of service, and the other
    /// continues.
    fn available_space(&self) -> io::Result<u64> {
        let (ask, lives) = (|dir: &Dir| dir.vfs.available_space(), self.stream.lives());
        let members = Side::BOTH.into_iter().filter(|member| lives[*member].is_some());
        let answers =
            members.filter_map(|member| self.stream.read_or_give_up(self.stream.dir(member), Arc::new(ask)));
        answers.max().map_or_else(|| self.look("", ask), Ok)
    }

    fn caveat(&self) -> io::Result<Option<&'static str>> {
        Ok(self
            .stream
            .answering()
            .iter()
            .map(|dir| dir.vfs.caveat().ok()?)
            .fold(None, crate::types::caveat::join))
    }

    /// It changes no byte, so it bypasses the stream like a read, and does not wait for a member that hangs.
    fn unshare_blocks(&self, path: &str) -> io::Result<()> {
        let path = path.to_owned();
        let ask: ReadCall<_> = Arc::new(move |dir: &Dir| Ok(dir.vfs.unshare_blocks(&path)));
        let members = self.stream.answering().into_iter();
        let each = members.filter_map(|dir| self.stream.read_or_give_up(dir, ask.clone()));
        each.fold(Ok(()), Result::and)
    }

    fn entropy(&self) -> io::Result<[u8; 16]> {
        self.look("", |dir| dir.vfs.entropy())
    }

    fn is_mirror(&self) -> bool {
        true
    }

    fn copies(&self, path: &str) -> Vec<DynVfs> {
        self.stream.suspect(path);
        // The only intact copy may still be queued.
        self.stream.await_lagging();
        let alone = |dir| DynVfs::of(Self { only: Some(dir), ..self.clone() });
        self.stream.answering().into_iter().map(alone).collect()
    }
}

impl MirrorFile {
    fn look<T: Send + 'static>(
        &self,
        ask: impl Fn(&DynFile) -> io::Result<T> + Clone + Send + Sync + 'static,
    ) -> io::Result<T> {
        let handle = self.handle.clone();
        let ask_member = ask.clone();
        match self.vfs.look(&self.handle.path, move |dir| ask_member(&*handle.on(dir)?)) {
            // The file was renamed or removed before it was opened on that member. Use an existing handle.
            Err(e) if e.kind() == ErrorKind::NotFound => ask(&*self.handle.anywhere().ok_or(e)?),
            answer => answer,
        }
    }

    fn change(
        &self,
        kind: Kind,
        run: impl Fn(&Dir, &DynFile) -> io::Result<()> + Send + Sync + 'static,
    ) -> io::Result<()> {
        assert_eq!(self.handle.access, Access::ReadWrite, "a read-only handle must not write");
        let handle = self.handle.clone();
        self.vfs.stream.call(kind, move |dir| match handle.open_on(dir) {
            Some(file) => run(dir, &file),
            // The file had been removed before this member rejoined.
            None => Ok(()),
        })
    }

    fn sync(&self, all: bool) -> io::Result<()> {
        let kind = Kind::Sync { handle: Arc::as_ptr(&self.handle).addr(), all };
        let handle = self.handle.clone();
        self.change(kind, move |dir, file| {
            if all { file.sync_all() } else { file.sync_data() }?;
            dir.check_name(&handle, file)
        })
    }
}

impl MirrorFile {
    /// Takes a member out of service if only its file was deleted or replaced, because no open would find its later writes.
    fn put_out_displaced(&self, path: &str) {
        let stream = &self.vfs.stream;
        let (one, other) = stream.readable();
        let handle = self.handle.clone();
        let name = path.to_owned();
        let is_named: ReadCall<bool> = Arc::new(move |dir| handle.on(dir)?.is_named(&name));
        let has_name = stream.read_or_give_up(one.clone(), is_named.clone());
        // A lagging member is worth waiting for only if it may have the last copy.
        let lagging = || (has_name == Some(false)).then(|| stream.caught_up(one.member.other()))?;
        let Some(other) = other.or_else(lagging) else { return };
        let member = match [has_name, stream.read_or_give_up(other.clone(), is_named)] {
            [Some(false), Some(true)] => one.member,
            [Some(true), Some(false)] => other.member,
            _ => return,
        };
        stream.put_out(member, SideFault::Failed { cause: format!("{path} was deleted or replaced") });
    }
}

impl File for MirrorFile {
    fn len(&self) -> io::Result<u64> {
        self.look(File::len)
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let len = buf.len();
        if self.read_cached(buf, offset) {
            return Ok(len);
        }
        let has_failed = Arc::new(AtomicBool::new(false));
        // A read that is abandoned may still return later, so it cannot use the caller's buffer.
        let (bytes, len) = self.look(move |file| {
            let mut bytes = vec![0; len];
            match file
                .read_at(&mut bytes, offset)
                .inspect_err(|_| has_failed.store(true, Ordering::Relaxed))?
            {
                // A copy that is cut short must not hide the bad sector of the other.
                0 if has_failed.load(Ordering::Relaxed) => Err(ErrorKind::UnexpectedEof.into()),
                len => Ok((bytes, len)),
            }
        })?;
        buf[..len].copy_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn read_cached(&self, buf: &mut [u8], offset: u64) -> bool {
        let dir = self.vfs.only.clone().unwrap_or_else(|| self.vfs.stream.readable().0);
        self.handle.open_on(&dir).is_some_and(|file| file.read_cached(buf, offset))
    }

    fn forget(&self, offset: u64, len: u64) {
        let (one, other) = self.vfs.stream.readable();
        for dir in other.into_iter().chain([one]) {
            let Some(file) = self.handle.open_on(&dir) else { continue };
            let forget = move |_: &Dir| {
                file.forget(offset, len);
                Ok(())
            };
            self.vfs.stream.read_or_give_up(dir, Arc::new(forget));
        }
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<usize> {
        self.write_vectored_at(&[IoSlice::new(buf)], offset)
    }

    fn write_vectored_at(&self, slices: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        let len = slices.iter().map(|slice| slice.len()).sum();
        let mut bytes = Vec::with_capacity(len);
        slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
        self.change(Kind::Write(len as u64), move |_, file| write_all_at(file, &bytes, offset))?;
        Ok(len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(Kind::Write(0), move |_, file| file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync(false)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync(true)
    }

    /// Always succeeds: the mirror already holds the lock on each member's `MIRROR` file.
    fn try_lock(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// Only the first member can have hard links. If it is in service but does not answer, assume that it
    /// does.
    fn is_shared(&self) -> io::Result<bool> {
        let stream = &self.vfs.stream;
        if !self.vfs.has_links || stream.lives()[Side::First].is_none() {
            return self.look(File::is_shared);
        }
        let ((one, other), handle) = (stream.readable(), self.handle.clone());
        let first = other.into_iter().chain([one]).find(|dir| dir.member == Side::First);
        let ask = move |dir: &Dir| handle.on(dir)?.is_shared();
        Ok(first.and_then(|dir| stream.read_or_give_up(dir, Arc::new(ask))).unwrap_or(true))
    }

    fn has_hole(&self) -> io::Result<bool> {
        self.look(File::has_hole)
    }

    /// Whether the file has this name on at least one member.
    fn is_named(&self, path: &str) -> io::Result<bool> {
        if self.handle.access == Access::ReadWrite && parse_name(path).is_some() {
            self.put_out_displaced(path);
        }
        let (handle, name) = (self.handle.clone(), path.to_owned());
        let named = move |dir: &Dir| {
            handle.on(dir)?.is_named(&name)?.then_some(true).ok_or(ErrorKind::NotFound.into())
        };
        let ask = || {
            self.vfs
                .look(path, named.clone())
                .or_else(|e| unless(ErrorKind::NotFound, Err(e)).map(|()| false))
        };
        match ask() {
            // The engine would stop, although a lagging member, which was not asked, may have the file.
            Ok(false) if self.handle.access == Access::ReadWrite => {
                self.vfs.stream.await_lagging();
                ask()
            }
            answer => answer,
        }
    }
}
