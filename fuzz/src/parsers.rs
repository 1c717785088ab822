//! The targets for parsers that random changes to a store do not reach. Each module has `run`, which takes one input, and
//! `seeds`, which returns valid inputs. `run` supplies the checksums and hashes that guard its parser, and returns whether
//! the parser accepted the input.

pub mod archive_manifest;
pub mod compressed_entry;
pub mod metadata_files;
pub mod openraft_codec;
pub mod peer_messages;
pub mod raft_payloads;
pub mod recording;

use std::path::Path;

use seawall::vfs::mem::MemVfs;
use seawall::{CreateOptions, Driver, Engine, GroupId, Options};

const GROUP: GroupId = GroupId(1);

/// The files below a directory of the repository.
fn golden(dir: &str) -> Vec<(String, Vec<u8>)> {
    Vec::from_iter(crate::seeds::read_tree(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(dir)))
}

/// Packs the parts of an input.
fn join<const N: usize>(parts: [&[u8]; N]) -> Vec<u8> {
    crate::pack::pack(&parts.map(|part| (String::new(), part.to_vec())))
}

/// The parts of an input. Missing ones are empty.
fn split<const N: usize>(input: &[u8]) -> [&[u8]; N] {
    let parts = crate::pack::unpack(input);
    std::array::from_fn(|n| parts.get(n).map_or(&[][..], |(_, part)| part))
}

fn small_store(create: &mut CreateOptions) {
    (create.segment_bytes, create.unit, create.seed) = (64 << 10, 512, Some([7; 16]));
}

/// A new store with [`GROUP`], and no background threads.
fn new_engine(disk: &MemVfs) -> Engine<MemVfs> {
    let mut create = CreateOptions::new(1, 1);
    small_store(&mut create);
    Engine::create_in(disk, &create).expect("an empty disk");
    let (engine, _) = Engine::open_in(disk.clone(), Options { driver: Driver::Caller, ..Options::default() })
        .expect("a new store");
    engine.create_group(GROUP).expect("a new group");
    engine
}

/// Runs a future, in which sleeping takes no time.
fn block_on<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime")
        .block_on(future)
}
