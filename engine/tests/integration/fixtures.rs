//! Options and in-memory stores that most tests start from.

use seawall::vfs::mem::MemVfs;
use seawall::{CreateOptions, Driver, Engine, GroupId, Options};

pub(crate) const G: GroupId = GroupId(1);

pub(crate) fn without_threads() -> Options {
    Options { driver: Driver::Caller, ..Options::default() }
}

pub(crate) fn small_chunks() -> Options {
    Options { chunk_bytes: 512, ..without_threads() }
}

pub(crate) fn segments_of(segment_bytes: u64) -> CreateOptions {
    CreateOptions { segment_bytes, unit: 512, ..CreateOptions::new(1, 1) }
}

pub(crate) fn new_store(create: &CreateOptions) -> MemVfs {
    let vfs = MemVfs::new();
    Engine::create_in(&vfs, create).unwrap();
    vfs
}

/// Opens a store in which recovery must find no corruption or loss.
#[track_caller]
pub(crate) fn open_intact(vfs: &MemVfs, options: Options) -> Engine<MemVfs> {
    let (engine, report) = Engine::open_in(vfs.clone(), options).unwrap();
    assert!(!report.is_alarm(), "{report:?}");
    engine
}

/// Opens a new store and creates the group [`G`].
pub(crate) fn with_group(create: &CreateOptions, options: Options) -> (MemVfs, Engine<MemVfs>) {
    let vfs = new_store(create);
    let engine = open_intact(&vfs, options);
    engine.create_group(G).unwrap();
    (vfs, engine)
}

/// Bytes that do not compress, and differ for each seed.
pub(crate) fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}
