//! The options, stores and entries that most tests start from, and ways to read and corrupt them.
//!
//! A function that returns no `Result` panics if the engine returns an error.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use memchr::memmem;
use seawall::backup::{Backup, Purpose};
use seawall::vfs::mem::{Image, MemVfs};
use seawall::vfs::{Access, Mirrored, Vfs, write_all_at};
use seawall::{
    CreateOptions, Digest, Driver, Engine, Entry, Error, GroupId, LogId, Lost, Mirror, MirrorMode, Options,
    Outcome, Received, RecoveryReport, SnapshotSender, SnapshotWriter, Store, Ticket, WriteBatch,
};

/// The group that most tests use.
pub const G: GroupId = GroupId(1);

/// A second group.
pub const OTHER: GroupId = GroupId(2);

/// Generates entries of one size. Their payloads differ with the group, the index and the term.
#[derive(Clone, Copy, Debug)]
pub struct Log {
    group: GroupId,
    term: u64,
    len: usize,
    is_random: bool,
}

impl Log {
    /// Entries of [`G`] and term 1, whose payloads repeat `<group/index@term>` for `len` bytes.
    pub const fn text(len: usize) -> Self {
        Self { group: G, term: 1, len, is_random: false }
    }

    /// Like [`Log::text`], with payloads that do not compress.
    pub const fn random(len: usize) -> Self {
        Self { is_random: true, ..Self::text(len) }
    }

    /// The same for another group.
    pub const fn of(self, group: GroupId) -> Self {
        Self { group, ..self }
    }

    /// The same for another term.
    pub const fn term(self, term: u64) -> Self {
        Self { term, ..self }
    }

    /// The entry at this index.
    pub fn entry(self, index: u64) -> Entry {
        let Self { group, term, len, is_random } = self;
        let tag = format!("<{}/{index}@{term}>", group.0).into_bytes();
        let data = if is_random { expand(&tag, len) } else { tag.repeat(len.div_ceil(tag.len())) };
        Entry::command(index, term, &data[..len])
    }

    /// The entries at these indexes.
    pub fn entries(self, indexes: impl IntoIterator<Item = u64>) -> Vec<Entry> {
        indexes.into_iter().map(|index| self.entry(index)).collect()
    }

    /// One batch that appends these entries.
    pub fn batch(self, indexes: impl IntoIterator<Item = u64>) -> WriteBatch {
        let mut batch = WriteBatch::new();
        indexes.into_iter().for_each(|index| _ = batch.append(self.group, self.entry(index)));
        batch
    }

    /// Appends these entries durably, each in a batch of its own.
    #[track_caller]
    pub fn append(self, engine: &Engine<impl Vfs>, indexes: impl IntoIterator<Item = u64>) {
        for index in indexes {
            engine.append(self.group, &[self.entry(index)]).unwrap();
        }
    }
}

/// Options with which the caller drives all work.
pub fn without_threads() -> Options {
    Options { driver: Driver::Caller, ..Options::default() }
}

/// Like [`without_threads`], with snapshot chunks of 512 bytes.
pub fn small_chunks() -> Options {
    Options { chunk_bytes: 512, ..without_threads() }
}

/// Segments of this size, with 512-byte alignment.
pub fn segments_of(segment_bytes: u64) -> CreateOptions {
    CreateOptions { segment_bytes, unit: 512, ..CreateOptions::new(1, 1) }
}

/// Segments of this size, with the default alignment.
pub fn aligned_segments_of(segment_bytes: u64) -> CreateOptions {
    CreateOptions { segment_bytes, ..CreateOptions::new(1, 1) }
}

/// Creates a store on a new simulated disk.
pub fn new_store(create: &CreateOptions) -> MemVfs {
    let vfs = MemVfs::new();
    Engine::create_in(&vfs, create).unwrap();
    vfs
}

/// Opens a store in which recovery must find no corruption or loss.
#[track_caller]
pub fn open_intact(vfs: &MemVfs, options: Options) -> Engine<MemVfs> {
    let (engine, report) = Engine::open_in(vfs.clone(), options).unwrap();
    assert!(!report.is_alarm(), "{report:?}");
    engine
}

/// Like [`open_intact`], for a store in a directory.
#[track_caller]
pub fn open_intact_dir(dir: impl AsRef<Path>, options: Options) -> Engine {
    let (engine, report) = Engine::open(dir, options).unwrap();
    assert!(!report.is_alarm(), "{report:?}");
    engine
}

/// Opens a mirror of these disks that writes to both.
pub fn open_mirror(
    disks: &[MemVfs; 2],
    options: Options,
) -> seawall::Result<(Engine<Mirrored<MemVfs>>, RecoveryReport)> {
    let (disks, mirror) = (disks.clone(), Some(Mirror::new("second", MirrorMode::Both)));
    Engine::open_mirrored_in(move |side| disks[side].clone(), Options { mirror, ..options })
}

/// Opens a store read-only. Neither recovery nor verification may find corruption or loss.
#[track_caller]
pub fn verified<V: Vfs>(vfs: V) -> Store<V> {
    let (store, report) = Store::open_read_only_in(vfs).unwrap();
    assert!(!report.is_alarm(), "{report:?}");
    assert_eq!(store.verify().unwrap().damage, []);
    store
}

/// Opens a new store and creates the group [`G`].
pub fn with_group(create: &CreateOptions, options: Options) -> (MemVfs, Engine<MemVfs>) {
    let vfs = new_store(create);
    let engine = open_intact(&vfs, options);
    engine.create_group(G).unwrap();
    (vfs, engine)
}

/// Like [`with_group`], for a store in a directory.
pub fn dir_with_group(dir: impl AsRef<Path>, create: &CreateOptions, options: Options) -> Engine {
    Engine::create(&dir, create).unwrap();
    let engine = open_intact_dir(dir, options);
    engine.create_group(G).unwrap();
    engine
}

/// Submits a batch without waiting for it.
#[track_caller]
pub fn submit<V: Vfs>(engine: &Engine<V>, batch: &WriteBatch) -> Ticket<V> {
    engine.write(batch.clone()).unwrap()
}

/// Writes a batch, which must become durable.
#[track_caller]
pub fn durably(engine: &Engine<impl Vfs>, batch: &WriteBatch) {
    assert_eq!(submit(engine, batch).wait(), Outcome::Durable, "{:?}", engine.status().poison);
}

/// Writes and syncs all queued batches on this thread.
#[track_caller]
pub fn flush(engine: &Engine<impl Vfs>) {
    while let Some(flush) = engine.begin_flush().unwrap() {
        flush.sync().acknowledge().unwrap();
    }
}

/// Reads a group's whole log.
#[track_caller]
pub fn stored(engine: &Engine<impl Vfs>, group: GroupId) -> Vec<Entry> {
    let status = engine.group(group).unwrap();
    engine.read(group, status.first..status.last.index.next(), u64::MAX).unwrap()
}

/// The losses for which an open was refused. Panics on any other result.
#[track_caller]
pub fn refusal<T>(opened: seawall::Result<T>) -> Vec<Lost> {
    match opened.map(drop) {
        Err(Error::Corrupt { report }) => report.lost,
        other => panic!("the open did not report corruption: {other:?}"),
    }
}

/// Writes a backup to a new simulated disk.
#[track_caller]
pub fn written(backup: &Backup, purpose: Purpose) -> MemVfs {
    let to = MemVfs::new();
    assert_eq!(backup.write_in(&to, purpose, &|_, _| ()).unwrap(), backup.position());
    to
}

/// Like [`written`], for a backup of the store in this image.
#[track_caller]
pub fn written_from(image: &Image, purpose: Purpose) -> MemVfs {
    written(&Backup::of_vfs(MemVfs::from_image(image.clone())).unwrap(), purpose)
}

/// Records an external snapshot, and compacts the log up to it.
#[track_caller]
pub fn compact_to(engine: &Engine<impl Vfs>, group: GroupId, id: LogId) {
    engine.record_external_snapshot(group, id, Digest([1; 32])).unwrap();
    engine.compact_prefix(group, id.index).unwrap();
}

/// Writes a snapshot, which the caller publishes or installs.
#[track_caller]
pub fn staged<'a, V: Vfs>(
    engine: &'a Engine<V>,
    group: GroupId,
    id: LogId,
    membership: &[u8],
    content: &[u8],
) -> SnapshotWriter<'a, V> {
    let mut writer = engine.snapshot_writer(group, id, membership).unwrap();
    writer.write_all(content).unwrap();
    writer
}

/// Transfers the missing chunks of a peer's snapshot, without installing it.
pub fn receive<V: Vfs>(
    engine: &Engine<V>,
    group: GroupId,
    sender: &SnapshotSender<impl Vfs>,
) -> seawall::Result<Received<V>> {
    let receiver = engine.snapshot_receiver(group);
    for chunk in receiver.offer(&sender.manifest())? {
        receiver.put(&sender.chunk(chunk.hash)?)?;
    }
    receiver.finish(&sender.manifest())
}

/// Reads the content of a group's snapshot.
#[track_caller]
pub fn snapshot_content(engine: &Engine<impl Vfs>, group: GroupId) -> Vec<u8> {
    let mut content = Vec::new();
    engine.snapshot_reader(group).unwrap().read_to_end(&mut content).unwrap();
    content
}

/// Reads all files below a directory. Their names are relative to it, and separated by `/`.
pub fn read_tree(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    for file in fs::read_dir(dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display())).map(Result::unwrap) {
        let (name, path) = (file.file_name().into_string().unwrap(), file.path());
        if path.is_dir() {
            files.extend(read_tree(&path).into_iter().map(|(rest, bytes)| (format!("{name}/{rest}"), bytes)));
        } else {
            files.insert(name, fs::read(path).unwrap());
        }
    }
    files
}

/// The sorted names of the files that have this suffix.
pub fn names_ending(image: &Image, suffix: &str) -> Vec<String> {
    image.files.keys().filter(|name| name.ends_with(suffix)).cloned().collect()
}

/// The name of the newest segment.
pub fn newest_segment(image: &Image) -> String {
    names_ending(image, ".seg").pop().expect("a store has a segment")
}

/// Changes the bytes of a file.
pub fn edit(image: &mut Image, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = image.read(name).expect("the file exists");
    change(&mut bytes);
    image.put(name, &bytes);
}

/// The first file that holds these bytes, and their offset in it.
pub fn locate(image: &Image, bytes: &[u8]) -> (String, usize) {
    let offset = |name| memmem::find(&image.read(name)?, bytes);
    image.files.keys().find_map(|name| Some((name.clone(), offset(name)?))).expect("the bytes are stored")
}

/// Flips one bit of a file. A second call flips it back.
pub fn flip(vfs: &MemVfs, name: &str, at: usize) {
    let byte = vfs.read(name).unwrap()[at] ^ 1;
    write_all_at::<MemVfs>(&vfs.open(name, Access::ReadWrite).unwrap(), &[byte], at as u64).unwrap();
}

/// Flips a bit in the first copy of these bytes. The store may be open.
pub fn corrupt(vfs: &MemVfs, bytes: &[u8]) {
    let (name, at) = locate(&vfs.image(), bytes);
    flip(vfs, &name, at);
}

/// Like [`corrupt`], for an image.
pub fn corrupt_image(image: &mut Image, bytes: &[u8]) {
    let (name, at) = locate(image, bytes);
    edit(image, &name, |content| content[at] ^= 1);
}

/// Flips a bit at the end of the first copy of these bytes in each file. Returns how many files had a copy.
pub fn corrupt_each_file(image: &mut Image, bytes: &[u8]) -> usize {
    let offset = |name| memmem::find(&image.read(name)?, bytes);
    let found: Vec<_> = image.files.keys().filter_map(|name| Some((name.clone(), offset(name)?))).collect();
    found.iter().for_each(|(name, at)| edit(image, name, |content| content[at + bytes.len() - 1] ^= 1));
    found.len()
}

/// Like [`corrupt`], for the only file below a directory that holds these bytes. Returns its path.
pub fn corrupt_dir(dir: &Path, bytes: &[u8]) -> PathBuf {
    let find = |(name, content): (String, Vec<u8>)| Some((dir.join(name), memmem::find(&content, bytes)?));
    let found: Vec<_> = read_tree(dir).into_iter().filter_map(find).collect();
    let [(path, at)] = found.try_into().expect("one file holds the bytes");
    let mut file = fs::File::options().write(true).open(&path).unwrap();
    file.seek(SeekFrom::Start(at as u64)).and_then(|_| file.write_all(&[bytes[0] ^ 1])).unwrap();
    path
}

/// Bytes that do not compress, and differ for each seed.
pub fn noise(seed: u64, len: usize) -> Vec<u8> {
    expand(&seed.to_le_bytes(), len)
}

fn expand(seed: &[u8], len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(seed).finalize_xof().fill(&mut bytes);
    bytes
}

/// Repairs exactly the entries that the store reports as lost, from a peer's log.
pub fn repair_lost(engine: &Engine<impl Vfs>, peer: &[Entry]) {
    for lost in engine.lost() {
        let Lost::Entries { group, from, to, .. } = lost else { panic!("{lost} is lost") };
        for entry in peer.iter().filter(|entry| (from..=to).contains(&entry.id.index)) {
            engine.repair(group, entry).unwrap();
        }
    }
    assert_eq!(engine.lost(), []);
}
