//! Situations that a running node meets: handles that outlive their group, corruption found by reads, repairs, a disk
//! that the log fills, polled tickets, a paused process, format features, compression and application records.

mod bad_sectors;
mod compression;
mod corruption;
mod crash_loop;
mod features;
mod findings;
mod handles;
mod headroom;
mod readers;
mod records;
mod rollback;
mod waiting;

use std::io::Read;

use seawall::vfs::Vfs;
use seawall::vfs::mem::MemVfs;
use seawall::{CreateOptions, Engine, Entry, GroupId, LogId, Options};
use seawall_testkit::fixtures::{G, Log, OTHER, new_store, without_threads};

fn options() -> Options {
    Options { chunk_bytes: 4096, ..without_threads() }
}

fn open(vfs: &MemVfs) -> Engine<MemVfs> {
    Engine::open_in(vfs.clone(), options()).unwrap().0
}

/// A store of a node with two empty groups.
fn store_of(node: u64, segment_bytes: u64) -> (MemVfs, Engine<MemVfs>) {
    let create =
        CreateOptions { segment_bytes, unit: 512, first_segment_bytes: 0, ..CreateOptions::new(1, node) };
    let vfs = new_store(&create);
    let engine = open(&vfs);
    [G, OTHER].into_iter().for_each(|group| engine.create_group(group).unwrap());
    (vfs, engine)
}

fn store() -> (MemVfs, Engine<MemVfs>) {
    store_of(1, 64 << 10)
}

fn append(engine: &Engine<MemVfs>, group: GroupId, len: usize) -> seawall::Result<()> {
    engine.append(group, &[Log::random(len).of(group).entry(engine.group(group)?.last.index.0 + 1)])
}

fn snapshot_of(engine: &Engine<MemVfs>, group: GroupId) -> std::io::Result<Vec<u8>> {
    let mut state = Vec::new();
    engine.snapshot_reader(group).map_err(std::io::Error::other)?.read_to_end(&mut state)?;
    Ok(state)
}
