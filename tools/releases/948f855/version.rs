//! Replaces `src/version.rs` for release 948f855, which has fewer kinds of data and its own type for traces.

use anyhow::Result;
use crashcheck_core::trace::{Ino, Op, Step, Trace};
use seawall::Engine;
use seawall::vfs::Vfs;
use seawall::vfs::mem::{self, MemVfs};

use crate::Kind;

pub(crate) const KINDS: &[Kind] = &[];

/// This release has no archives.
pub(crate) fn is_newer_archive(_: &anyhow::Error) -> bool {
    false
}

/// This release never rewrites segments.
pub(crate) fn rewrite_segments<V: Vfs>(_: &Engine<V>) -> Result<()> {
    Ok(())
}

pub(crate) fn recording_disk() -> MemVfs {
    let vfs = MemVfs::new();
    vfs.record(true);
    vfs
}

pub(crate) fn take_trace(vfs: &MemVfs) -> Trace {
    let step = |recorded: mem::Recorded| Step { op: convert(recorded.op), failed: recorded.failed, since: None };
    Trace { steps: vfs.take_trace().ops.into_iter().map(step).collect(), ..Trace::default() }
}

fn convert(op: mem::Op) -> Op {
    match op {
        mem::Op::CreateDir { path } => Op::CreateDir { path },
        mem::Op::Create { path, ino } => Op::Create { path, ino: Ino(ino.0) },
        mem::Op::Write { ino, offset, data } => Op::Write { ino: Ino(ino.0), offset, data },
        mem::Op::SetLen { ino, len } => Op::SetLen { ino: Ino(ino.0), len },
        mem::Op::Rename { from, to, .. } => Op::Rename { from, to },
        mem::Op::Remove { path, .. } => Op::Remove { path },
        mem::Op::SyncData { ino, .. } => Op::SyncData { ino: Ino(ino.0) },
        mem::Op::SyncAll { ino, .. } => Op::SyncAll { ino: Ino(ino.0) },
        mem::Op::SyncDir { path } => Op::SyncDir { path },
        mem::Op::Mark(mark) => Op::Mark(mark),
    }
}
