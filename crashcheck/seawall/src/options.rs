//! The options for stores under test, chosen to make them small and deterministic.

use seawall::vfs::mem::MemVfs;
use seawall::{CreateOptions, Driver, Engine, Options, RecoveryReport};
use seawall_format::space::{self, Space};

use crate::inject::FaultyVfs;

/// The snapshot chunk size in bytes.
pub(crate) const CHUNK: usize = 512;

/// Returns creation options with a fixed seed and the smallest segments that the alignment unit allows.
#[must_use]
pub fn create_options(unit: u32) -> CreateOptions {
    CreateOptions {
        segment_bytes: smallest_segment(unit),
        unit,
        seed: Some(*b"crashcheck seed!"),
        ..CreateOptions::new(11, 3)
    }
}

/// Returns the smallest segment size that the engine accepts with this alignment unit.
fn smallest_segment(unit: u32) -> u64 {
    let is_taken = |size: &u64| space::fault(*size, unit).is_none() && Space::is_enough(*size, unit);
    (4096..1 << 20).step_by(4096).find(is_taken).expect("a size below 1 MiB is valid")
}

/// The options of every open.
#[must_use]
pub fn open_options() -> Options {
    Options {
        driver: Driver::Caller,
        chunk_bytes: u32::try_from(CHUNK).expect("small"),
        zstd_level: None,
        max_syncs_in_flight: 3,
        ..Options::default()
    }
}

/// Opens a store with this thread's injected fault.
///
/// # Errors
/// If recovery fails.
pub fn open(mem: &MemVfs) -> seawall::Result<(Engine<FaultyVfs>, RecoveryReport)> {
    Engine::open_in(FaultyVfs(mem.clone()), open_options())
}
