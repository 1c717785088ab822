//! What needs the API of release 7ededbd or later. `948f855/version.rs` replaces this file for the release before.

mod copies;

use anyhow::Result;
use crashcheck_core::trace::Trace;
use seawall::vfs::Vfs;
use seawall::vfs::mem::MemVfs;
use seawall::{Engine, MergePolicy};

use crate::Kind;

pub(crate) const KINDS: &[Kind] = &[
    Kind { name: "mirror", write: copies::write_mirror, take_turn: copies::mirror_turn },
    Kind { name: "checkpoint", write: copies::write_checkpoint, take_turn: copies::checkpoint_turn },
    Kind { name: "archive", write: copies::write_archive, take_turn: copies::archive_turn },
    Kind { name: "transfer", write: copies::write_transfer, take_turn: copies::transfer_turn },
];

pub(crate) fn is_newer_archive(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(seawall_archive::Error::Unsupported { .. }))
}

pub(crate) fn rewrite_segments<V: Vfs>(engine: &Engine<V>) -> Result<()> {
    Ok(engine.merge(&MergePolicy::EAGER).map(drop)?)
}

pub(crate) fn recording_disk() -> MemVfs {
    let vfs = MemVfs::new();
    vfs.record();
    vfs
}

pub(crate) fn take_trace(vfs: &MemVfs) -> Trace {
    vfs.take_trace()
}
