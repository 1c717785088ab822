//! Creates an empty store.
//!
//! The identity file gets its final name last, so a directory without it was never a store. Existing files
//! are never touched.

use std::path::Path;

use seawall_format::segment::{Header, Seal, file_name, spare_name};
use seawall_format::timeline::UNKNOWN;
use seawall_format::types::{Identity, SegmentId};

use crate::engine::directory::{add_snapshot_dir, claim, clear};
use crate::log::file_cache::FileCache;
use crate::log::preallocate::{sync_handle, zero_fill};
use crate::log::{InitialState, Log, start_segment};
use crate::metadata::audit_log::{self, Act, AuditLog, Event};
use crate::metadata::highwater::{self, HighWater};
use crate::metadata::identity;
use crate::types::error::{Error, Result};
use crate::types::options::{CreateOptions, RESERVED_SEGMENTS};
use crate::vfs::os::{FileSystemKind, file_system_kind};
use crate::vfs::write::write_all_at;
use crate::vfs::{DynFile, DynVfs, File};

const DOING: &str = "creating a store";

/// Creates an empty store. It is durable on return.
pub(crate) fn create(vfs: &DynVfs, options: &CreateOptions, feature_bits: u32) -> Result<Identity> {
    let (_lock, identity) = unnamed(vfs, options, feature_bits)?;
    vfs.rename(identity::NEW_NAME, identity::NAME).map_err(Error::io("rename", identity::NAME))?;
    sync_names(vfs)?;
    Ok(identity)
}

fn sync_names(vfs: &DynVfs) -> Result<()> {
    vfs.sync_dir("").map_err(Error::io("sync", "the directory"))
}

/// Creates everything except the identity file's final name. Returns that file, locked.
pub(crate) fn unnamed(
    vfs: &DynVfs,
    options: &CreateOptions,
    feature_bits: u32,
) -> Result<(DynFile, Identity)> {
    options.check()?;
    let file = claim(vfs, DOING)?;
    let identity = write_files(vfs, &file, options, feature_bits).inspect_err(|_| clear(vfs))?;
    Ok((file, identity))
}

fn write_files(vfs: &DynVfs, file: &DynFile, options: &CreateOptions, feature_bits: u32) -> Result<Identity> {
    let store = match options.seed {
        Some(seed) => seed,
        None => vfs.entropy().map_err(Error::io("read", "entropy"))?,
    };
    let shape = options.shape(store);
    let (identity, first) = (shape.identity, Header::first(&shape));
    let bytes = identity::encode(&shape, if options.replacement { identity::REPLACEMENT } else { 0 });
    let bytes = seawall_format::identity::with_features(&bytes, feature_bits);
    let written = write_all_at(file, &bytes, 0).and_then(|()| file.sync_all());
    written.map_err(Error::space(DOING, identity::NEW_NAME))?;
    sync_names(vfs)?;

    add_snapshot_dir(vfs, DOING)?;
    for n in 1..=RESERVED_SEGMENTS as u64 {
        zero_fill(vfs, &spare_name(n), first.size)?;
    }
    zero_fill(vfs, &file_name(first.segment), first.size)?;
    let audit_log = AuditLog::create(vfs, &identity.store, first.epoch);
    let audit_log = audit_log.map_err(Error::space(DOING, audit_log::NAME))?;
    let what = if options.replacement { " as a replacement" } else { "" };
    let how = if options.allow_any_file_system { " with allow_any_file_system" } else { "" };
    audit_log.note(Event::new(Act::Created, format!("created{what}{how}"), 0..0))?;
    let evidence = audit_log.newest();
    let mark = HighWater { epoch: first.epoch, segment: first.segment, position: first.cut, evidence };
    let high = highwater::HighWaterFile::create(vfs, &identity.store, &mark);
    let high = high.map_err(Error::space(DOING, highwater::NAME))?;
    sync_names(vfs)?;
    let cache = FileCache::new(vfs);
    let segment = sync_handle(&cache, &file_name(first.segment))?;
    let active = start_segment(&cache, segment, first, InitialState::empty(UNKNOWN), 0)?;
    Log::new(shape, cache, active, 0, high, audit_log)?.seal(Seal::Closed, SegmentId(0))?;
    Ok(identity)
}

/// Refuses NFS. Other network file systems have always been accepted, so the open's caveat reports them instead.
pub(crate) fn refuse_network(dir: &Path) -> Result<()> {
    let there = dir.ancestors().find(|a| a.exists()).unwrap_or(Path::new("."));
    let there = if there.as_os_str().is_empty() { Path::new(".") } else { there };
    let kind = file_system_kind(there).map_err(Error::io("look at", there.display().to_string()))?;
    if kind == FileSystemKind::Nfs {
        let why = "must be set to use NFS, a network file system";
        return Err(Error::InvalidOption { option: "allow_any_file_system", why });
    }
    Ok(())
}
