//! Options and in-memory stores that most tests start from, and ways to corrupt them.

use seawall::vfs::mem::{Image, MemVfs};
use seawall::vfs::{Access, Vfs, write_all_at};
use seawall::{CreateOptions, Driver, Engine, GroupId, Options};

/// The group that most tests use.
pub const G: GroupId = GroupId(1);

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

/// Opens a new store and creates the group [`G`].
pub fn with_group(create: &CreateOptions, options: Options) -> (MemVfs, Engine<MemVfs>) {
    let vfs = new_store(create);
    let engine = open_intact(&vfs, options);
    engine.create_group(G).unwrap();
    (vfs, engine)
}

/// The first file that holds these bytes, and their offset in it.
pub fn locate(image: &Image, bytes: &[u8]) -> (String, usize) {
    let offset = |name| image.read(name)?.windows(bytes.len()).position(|window| window == bytes);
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

/// Bytes that do not compress, and differ for each seed.
pub fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}
