//! Lets a deterministic simulator run what otherwise needs threads or the real file system: the background jobs, the guard
//! file and hard-linked checkpoints. Each function calls the code that production uses.

use std::io;

use seawall_format::types::Position;

use crate::builder::Builder;
use crate::builder::plan::{GuardFile, Plan};
use crate::handles::Engine;
use crate::handles::builder::{file_system, mirror_members};
use crate::log::Urgency;
use crate::metadata::audit_log::{Act, Event};
use crate::types::error::Result;
use crate::types::mirror::Side;
use crate::types::options::{MergePolicy, RESERVED_SEGMENTS};
use crate::types::report::RecoveryReport;
use crate::vfs::{Access, DynVfs, Vfs, os};

/// The name of a simulated guard file in its directory.
pub const GUARD_FILE: &str = "GUARD";
/// The marker of a directory whose sealed files may have hard links.
pub const SHARED: &str = os::SHARED;

/// Makes an engine without threads leave for [`run_maintenance`] what it would leave for the maintenance thread, so that it
/// writes in the order of [`Driver::Threads`](crate::Driver::Threads).
pub fn defer_maintenance<V: Vfs>(engine: &Engine<V>) {
    engine.raw.shared.queue.simulate_maintainer();
}

/// Runs one round of the maintenance thread, if one was requested. Zero-filling is not paced.
pub fn run_maintenance<V: Vfs>(engine: &Engine<V>) -> Result<()> {
    let Some(needs_successor) = engine.raw.shared.queue.pending_maintenance() else { return Ok(()) };
    engine.raw.shared.background.maintain(RESERVED_SEGMENTS + usize::from(needs_successor), Urgency::AtOnce)
}

/// Does what the timer thread does when `mark_when_idle` has passed, and then runs the maintenance thread.
pub fn run_timer<V: Vfs>(engine: &Engine<V>) -> Result<()> {
    engine.raw.shared.background.on_timer()?;
    run_maintenance(engine)
}

/// Runs one round of the rewrite thread.
pub fn run_rewrite<V: Vfs>(engine: &Engine<V>, policy: &MergePolicy) -> Result<()> {
    engine.raw.shared.background.rewrite(policy).map(drop)
}

/// Runs one step of the thread that repairs and resyncs a mirror.
pub fn run_mirror<V: Vfs>(engine: &Engine<V>) {
    engine.raw.mirror.as_deref().inspect(|mirror| mirror.maintain());
}

/// Runs one round of the thread that updates the guard file.
pub fn run_guard<V: Vfs>(engine: &Engine<V>) -> Result<()> {
    engine.raw.record_progress.as_ref().map_or(Ok(()), |record| record())
}

/// Writes an audit event that has no consequences, and so advances the ring.
pub fn note_misread<V: Vfs>(engine: &Engine<V>) -> Result<()> {
    engine.raw.shared.audit_log.note(Event::new(Act::Misread, "no file", 0..0))
}

fn guard_in<V: Vfs>(dir: Option<V>) -> Option<GuardFile> {
    dir.map(|dir| GuardFile::Simulated { dir: DynVfs::new(dir), name: GUARD_FILE })
}

/// Like [`Builder::open_in`], with a guard file in `guard_dir`.
pub fn open<V: Vfs>(builder: &Builder, guard_dir: Option<V>, vfs: V) -> Result<(Engine<V>, RecoveryReport)> {
    Plan::new(builder, file_system(vfs)).with_guard_file(guard_in(guard_dir)).open().map(Engine::with_report)
}

/// Like [`Builder::open_mirrored_in`], with a guard file in `guard_dir`. The handle has the same type as that of [`open`].
pub fn open_mirrored<V: Vfs>(
    builder: &Builder,
    guard_dir: Option<V>,
    members: impl Fn(Side) -> V + Send + Sync + 'static,
) -> Result<(Engine<V>, RecoveryReport)> {
    Plan::new(builder, mirror_members(members))
        .with_guard_file(guard_in(guard_dir))
        .open()
        .map(Engine::with_report)
}

/// Like [`Engine::checkpoint`]. `share` creates [`SHARED`] in both directories, or returns `false` to have every file copied.
pub fn checkpoint<V: Vfs>(
    engine: &Engine<V>,
    to: &impl Vfs,
    share: impl Fn() -> io::Result<bool>,
    hard_link: impl Fn(&str) -> bool,
) -> Result<Position> {
    engine.raw.checkpoint_in(&DynVfs::new(to.clone()), &share, &hard_link)
}

/// Applies the real file system's rule for opening a file that has several hard links.
pub fn check_links(name: &str, access: Access, is_marked: impl FnOnce() -> bool) -> io::Result<()> {
    os::check_links(name, access, is_marked)
}
