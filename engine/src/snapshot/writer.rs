//! A snapshot's files, one by one: packed, claimed, written and synced, on one thread or on several.
//!
//! I own how a file comes to be there. (W1) A name is held in the table before its file is created. (W2) A
//! file that is there already is used only if the table says that it is durable and its bytes are sound;
//! else it is written anew. (W3) After an error or a panic a thread gives its unsynced files up at once. After an error no
//! thread begins another one. (W4) Threads are gone when who started them goes on after [`Writers::finish`]. (W5) A thread syncs
//! what it has written before it waits for anything but the disk, for other builders may wait for those files. I do not know which
//! files make a snapshot (see builder).

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use seawall_format::layout::Field;
use seawall_format::snapshot::{ChunkBytes, ChunkRef, FileName};

use crate::planted::Bug;
use crate::snapshot::reader::{Scratch, load_chunk};
use crate::snapshot::usage::{self, ChunkUse, Claim};
use crate::snapshot::{DIR, SnapshotFault, SnapshotIo, graver, judged};
use crate::sync::mpsc::{Receiver, SyncSender, sync_channel};
use crate::sync::{Mutex, Worker, lock};
use crate::vfs::{File, Vfs, write_all_at};

/// The most files in a [`Window`]. Each takes a descriptor.
const WINDOW: usize = 8;

/// Writes the files of one snapshot.
pub(super) struct Writer<V: Vfs> {
    vfs: V,
    store: [u8; 16],
    known: Arc<Mutex<ChunkUse>>,
    placed: Mutex<Placed>,
}

/// What is held in the table.
#[derive(Default)]
struct Placed {
    held: BTreeSet<FileName>,
    /// Of those, claimed and not yet synced.
    writing: BTreeSet<FileName>,
    repaired: Vec<String>,
}

impl<V: Vfs> Writer<V> {
    pub(super) fn new(vfs: V, store: [u8; 16], known: Arc<Mutex<ChunkUse>>) -> Self {
        Self { vfs, store, known, placed: Mutex::default() }
    }

    /// Calls with a window, and syncs what is left in it. After an error its files are given up.
    pub(super) fn in_window<T>(
        &self,
        call: impl FnOnce(&mut Window<'_, V>) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut window = Window { writer: self, files: VecDeque::new(), begun: None };
        call(&mut window).and_then(|done| window.sync().map(|()| done))
    }

    /// Creates and writes a file, and sends it on its way to the disk. `None` if there is nothing to sync.
    fn write_file(&self, name: FileName, path: &str, bytes: &[u8]) -> io::Result<Option<V::File>> {
        let file = match self.vfs.create(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                if V::planted(Bug::StaleChunkReused) && path == name.path() {
                    return Ok(None);
                }
                // Nobody synced it, or the sync failed: its bytes may be in the cache and not on disk.
                self.vfs.remove(path)?;
                self.vfs.create(path)?
            }
            created => created?,
        };
        write_all_at::<V>(&file, bytes, 0)?;
        file.begin_sync(0, bytes.len() as u64);
        let skipped = match name {
            FileName::Chunk(_) => V::planted(Bug::SnapshotDataNotSynced),
            FileName::Offer(_) => V::planted(Bug::TransferOfferNotSynced),
            FileName::Manifest(_) => V::planted(Bug::ManifestNotSynced),
        };
        Ok((!skipped).then_some(file))
    }

    /// Syncs a file and gives it its name, which is not durable yet.
    fn sync_file(&self, Written { name, path, file, repair }: &Written<V>) -> io::Result<()> {
        if let Some(file) = file {
            file.sync_data()?;
        }
        if *path != name.path() {
            self.vfs.rename(path, &name.path())?;
        }
        lock(&self.known).written(*name);
        let mut placed = lock(&self.placed);
        placed.writing.remove(name);
        placed.repaired.extend(repair.then(|| name.path()));
        Ok(())
    }

    /// Makes all names durable. A failed sync of the directory, by whomever, leaves names in doubt
    /// for good, so no snapshot is sealed after it until the store is opened again.
    pub(super) fn sync_names(&self) -> io::Result<()> {
        if !V::planted(Bug::SnapshotDirNotSynced)
            && let Err(error) = self.vfs.sync_dir(DIR)
        {
            lock(&self.known).doubt_names(&error);
            return Err(SnapshotIo::named(DIR, error));
        }
        if lock(&self.known).names_in_doubt() {
            let error = io::Error::other("an earlier sync of the directory failed; open the store again");
            return Err(SnapshotIo::named(DIR, error));
        }
        Ok(())
    }

    /// Holds a file that somebody else has synced.
    pub(super) fn share(&self, name: FileName) {
        if lock(&self.placed).held.insert(name) {
            lock(&self.known).want(name);
        }
    }

    /// The holds are now the sealed snapshot's. Names the files that were repaired.
    pub(super) fn keep(&self) -> Vec<String> {
        std::mem::take(&mut *lock(&self.placed)).repaired
    }

    /// A file could not be written: whoever waits for it may try. At once, for its builder may wait for us.
    fn give_up(&self, name: FileName) {
        let mut placed = lock(&self.placed);
        placed.held.remove(&name);
        placed.writing.remove(&name);
        drop(placed);
        self.release(name, true);
    }

    /// Gives all holds back and removes the files that nobody else needs.
    pub(super) fn abandon(&self) {
        let Placed { held, writing, .. } = std::mem::take(&mut *lock(&self.placed));
        held.into_iter().for_each(|name| self.release(name, writing.contains(&name)));
    }

    /// Gives a hold back and removes the file if nobody else needs it. Best effort: what stays is a left-over,
    /// which nobody trusts and the next open sweeps.
    fn release(&self, name: FileName, unwritten: bool) {
        let mut table = lock(&self.known);
        // Before the release: a waiting builder may write the same replacement next.
        if unwritten {
            let _ = self.vfs.remove(&name.part_path());
        }
        if table.release(name, unwritten) {
            let _ = self.vfs.remove(&name.path());
        }
    }
}

/// The files that one thread has written and not yet synced. The disk takes them while the next are packed, and their syncs
/// then share the blocks of directory and inodes.
pub(super) struct Window<'a, V: Vfs> {
    writer: &'a Writer<V>,
    files: VecDeque<Written<V>>,
    /// Claimed, and not written yet.
    begun: Option<FileName>,
}

/// (W3)
impl<V: Vfs> Drop for Window<'_, V> {
    fn drop(&mut self) {
        let names = self.files.drain(..).map(|written| written.name).chain(self.begun);
        names.for_each(|name| self.writer.give_up(name));
    }
}

struct Written<V: Vfs> {
    name: FileName,
    /// Where it stands until it is synced.
    path: String,
    file: Option<V::File>,
    repair: bool,
}

impl<V: Vfs> Window<'_, V> {
    /// As [`Window::place`] for a chunk. `buffer` has room for the header, then the raw bytes; more may follow.
    pub(super) fn place_chunk(
        &mut self,
        part: &ChunkRef,
        buffer: &mut [u8],
        packer: &mut Packer,
    ) -> io::Result<()> {
        let (store, buffer) = (self.writer.store, &mut buffer[..ChunkBytes::LEN + part.raw_len as usize]);
        self.place(
            FileName::Chunk(part.hash),
            || packer.pack(store, part, buffer),
            |vfs| load_chunk(vfs, &store, part, &mut Scratch::default()),
        )
    }

    /// Sees to it that the file is there and held, and synced when the window ends. Its bytes are made only if it is not there.
    pub(super) fn place<'a>(
        &mut self,
        name: FileName,
        bytes: impl FnOnce() -> io::Result<&'a [u8]>,
        read: impl Fn(&V) -> Result<(), SnapshotFault>,
    ) -> io::Result<()> {
        let writer = self.writer;
        let (replace, repair) = loop {
            match self.claim(name)? {
                Claim::Trust => match judged(read(&writer.vfs)) {
                    Ok(Err(_)) => lock(&writer.known).distrust(name),
                    sound_or_unread => {
                        lock(&writer.placed).held.insert(name);
                        return sound_or_unread.map(drop);
                    }
                },
                Claim::Write { replace, repair } => break (replace, repair),
            }
        };
        let mut placed = lock(&writer.placed);
        placed.held.insert(name);
        placed.writing.insert(name);
        drop(placed);
        let path = if replace { name.part_path() } else { name.path() };
        self.begun = Some(name);
        let file = writer.write_file(name, &path, bytes()?).map_err(|e| SnapshotIo::named(&path, e))?;
        self.begun = None;
        self.files.push_back(Written { name, path, file, repair });
        if self.files.len() < WINDOW { Ok(()) } else { self.sync() }
    }

    /// (W5)
    fn claim(&mut self, name: FileName) -> io::Result<Claim> {
        let free = lock(&self.writer.known).claim(name);
        free.map_or_else(|| self.sync().map(|()| usage::claim(&self.writer.known, name)), Ok)
    }

    fn sync(&mut self) -> io::Result<()> {
        if V::planted(Bug::WindowSyncsLastOnly) {
            self.files.iter_mut().rev().skip(1).for_each(|written| written.file = None);
        }
        while let Some(written) = self.files.front() {
            self.writer.sync_file(written).map_err(|error| SnapshotIo::named(&written.path, error))?;
            self.files.pop_front();
        }
        Ok(())
    }
}

/// Makes the bytes of chunk files, one after the other.
pub(super) struct Packer {
    zstd: Option<(i32, zstd::bulk::Compressor<'static>)>,
    packed: Vec<u8>,
}

impl Packer {
    /// For a level of zstd, or for none.
    pub(super) fn new(level: Option<i32>) -> io::Result<Self> {
        let zstd = level.map(|level| Ok::<_, io::Error>((level, zstd::bulk::Compressor::new(level)?)));
        Ok(Self { zstd: zstd.transpose()?, packed: Vec::new() })
    }

    pub(super) fn level(&self) -> Option<i32> {
        self.zstd.as_ref().map(|(level, _)| *level)
    }

    /// The chunk file's bytes: packed if that makes them fewer, else in `buffer`.
    fn pack<'a>(
        &'a mut self,
        store: [u8; 16],
        part: &ChunkRef,
        buffer: &'a mut [u8],
    ) -> io::Result<&'a [u8]> {
        let Self { zstd, packed } = self;
        let raw = &buffer[ChunkBytes::LEN..];
        let mut len = raw.len();
        if let Some((_, zstd)) = zstd {
            packed.resize(packed.len().max(ChunkBytes::LEN + zstd::zstd_safe::compress_bound(len)), 0);
            len = zstd.compress_to_buffer(raw, &mut packed[ChunkBytes::LEN..])?;
        }
        let file = if len < raw.len() { &mut packed[..ChunkBytes::LEN + len] } else { buffer };
        let header = part.header(store, &file[ChunkBytes::LEN..]);
        file[..ChunkBytes::LEN].copy_from_slice(&header.encode());
        Ok(file)
    }
}

/// Threads that place chunks, and end when nothing more comes.
pub(super) struct Writers {
    jobs: SyncSender<Job>,
    common: Arc<Mutex<Common>>,
    threads: Vec<Worker>,
}

/// A chunk to be placed; `buffer` as in [`Window::place_chunk`].
struct Job {
    part: ChunkRef,
    buffer: Vec<u8>,
}

/// What the threads have in common.
#[derive(Default)]
struct Common {
    free: Vec<Vec<u8>>,
    /// The gravest error, until somebody was told.
    failed: Option<io::Error>,
    stopped: bool,
}

impl Writers {
    /// Starts up to so many threads; `None` if there can be none.
    pub(super) fn start<V: Vfs>(most: usize, writer: &Arc<Writer<V>>, level: Option<i32>) -> Option<Self> {
        let (jobs, receiver) = sync_channel(most);
        let (common, receiver) = (Arc::<Mutex<Common>>::default(), Arc::new(Mutex::new(receiver)));
        let one = |_| {
            let (writer, receiver, common) = (writer.clone(), receiver.clone(), common.clone());
            let packer = Packer::new(level).ok()?;
            Worker::start("seawall-snapshot", move || work(&writer, &receiver, &common, packer)).ok()
        };
        let threads: Vec<_> = (0..most).filter_map(one).collect();
        (!threads.is_empty()).then_some(Self { jobs, common, threads })
    }

    /// Takes the chunk at the start of `buffer`, which then holds what followed it; waits while as many wait as
    /// there are threads.
    ///
    /// # Errors
    /// Of an earlier chunk.
    pub(super) fn give(&self, part: ChunkRef, buffer: &mut Vec<u8>) -> io::Result<()> {
        if !self.threads.iter().all(Worker::is_here) {
            return Err(panicked());
        }
        let mut common = lock(&self.common);
        if let Some(error) = common.failed.take() {
            return Err(error);
        }
        let mut empty = common.free.pop().unwrap_or_default();
        drop(common);
        empty.reserve_exact(buffer.len());
        empty.resize(ChunkBytes::LEN, 0);
        empty.extend_from_slice(&buffer[ChunkBytes::LEN + part.raw_len as usize..]);
        let job = Job { part, buffer: std::mem::replace(buffer, empty) };
        self.jobs.send(job).map_err(|_| panicked())
    }

    /// Waits until all that was given is placed.
    ///
    /// # Errors
    /// The gravest of which nobody was told.
    pub(super) fn finish(self) -> io::Result<()> {
        let Self { jobs, common, threads } = self;
        drop(jobs);
        let ends: Vec<_> = threads.into_iter().map(Worker::join).collect();
        let panics = ends.iter().filter(|end| end.is_err()).map(|_| panicked());
        panics.chain(lock(&common).failed.take()).reduce(graver).map_or(Ok(()), Err)
    }
}

fn panicked() -> io::Error {
    io::Error::other("a thread that wrote the snapshot panicked, or is not of this process")
}

fn work<V: Vfs>(writer: &Writer<V>, jobs: &Mutex<Receiver<Job>>, common: &Mutex<Common>, mut packer: Packer) {
    // (W5) Who holds the lock may wait for a job.
    let ready = || jobs.try_lock().ok()?.try_recv().ok();
    loop {
        let Ok(first) = lock(jobs).recv() else { return };
        let placed = writer.in_window(|window| {
            for Job { part, mut buffer } in std::iter::once(first).chain(std::iter::from_fn(ready)) {
                if !lock(common).stopped {
                    window.place_chunk(&part, &mut buffer, &mut packer)?;
                }
                buffer.clear();
                lock(common).free.push(buffer);
            }
            Ok(())
        });
        if let Err(error) = placed {
            let mut common = lock(common);
            common.stopped = true;
            common.failed = common.failed.take().into_iter().chain([error]).reduce(graver);
        }
    }
}
