//! Creates an empty store.
//!
//! The identity file gets its final name last, so a directory without it was never a store. Existing files
//! are never touched.

use std::path::Path;

use seawall_format::control::{self, Groups};
use seawall_format::segment::{Header, Seal, file_name, spare_name};
use seawall_format::types::{Identity, SegmentId};

use crate::log::file_cache::FileCache;
use crate::log::preallocate::{sync_handle, zero_fill};
use crate::log::{Log, start_segment};
use crate::metadata::audit_log::{self, Act, AuditLog, Event};
use crate::metadata::highwater::{self, HighWater};
use crate::metadata::identity;
use crate::recovery::facts::LOST_AND_FOUND;
use crate::snapshot::DIR as SNAPSHOTS;
use crate::types::error::{Error, Result};
use crate::types::options::{CreateOptions, RESERVED_SEGMENTS};
use crate::vfs::os::{FileSystemKind, file_system_kind};
use crate::vfs::{File, Vfs, write_all_at};

/// Creates an empty store. It is durable on return.
pub(crate) fn create<V: Vfs>(vfs: &V, options: &CreateOptions, feature_bits: u32) -> Result<Identity> {
    let (_lock, identity) = unnamed(vfs, options, feature_bits)?;
    vfs.rename(identity::NEW_NAME, identity::NAME).map_err(Error::io("rename", identity::NAME))?;
    sync_names(vfs)?;
    Ok(identity)
}

fn sync_names(vfs: &impl Vfs) -> Result<()> {
    vfs.sync_dir("").map_err(Error::io("sync", "the directory"))
}

/// Creates everything except the identity file's final name. Returns that file, locked.
pub(crate) fn unnamed<V: Vfs>(
    vfs: &V,
    options: &CreateOptions,
    feature_bits: u32,
) -> Result<(V::File, Identity)> {
    options.check()?;
    vfs.create_root().map_err(Error::io("create", "the directory"))?;
    let found = vfs.list("").map_err(Error::io("list", "the directory"))?;
    if let Some(first) = found.iter().find(|name| *name != LOST_AND_FOUND) {
        let is_there = |name: &str| found.iter().any(|n| n == name);
        let cut_short = is_there(identity::NEW_NAME) && !is_there(identity::NAME);
        let not_empty = || Error::NotEmpty { found: first.clone() };
        return Err(if cut_short { identity::unfinished(vfs) } else { not_empty() });
    }
    let store = match options.seed {
        Some(seed) => seed,
        None => vfs.entropy().map_err(Error::io("read", "entropy"))?,
    };
    let shape = options.shape(store);
    let (identity, first) = (shape.identity, Header::first(&shape));
    let doing = "creating a store";
    let file = match vfs.create(identity::NEW_NAME) {
        // Another process started creating a store here.
        Err(e) if e.kind() == std::io::ErrorKind::AlreadyExists => return Err(Error::Locked),
        file => file.map_err(Error::space(doing, identity::NEW_NAME))?,
    };
    // Hold the lock throughout, so that others do not mistake this for an interrupted creation.
    identity::lock_new::<V>(&file)?;
    let bytes = identity::encode(&shape, if options.replacement { identity::REPLACEMENT } else { 0 });
    let bytes = seawall_format::identity::with_features(&bytes, feature_bits);
    let written = write_all_at::<V>(&file, &bytes, 0).and_then(|()| file.sync_all());
    written.map_err(Error::space(doing, identity::NEW_NAME))?;
    sync_names(vfs)?;

    vfs.create_dir(SNAPSHOTS).map_err(Error::space(doing, SNAPSHOTS))?;
    for n in 1..=RESERVED_SEGMENTS as u64 {
        zero_fill(vfs, &spare_name(n), first.size)?;
    }
    zero_fill(vfs, &file_name(first.segment), first.size)?;
    let audit_log = AuditLog::create(vfs, &identity.store, first.epoch);
    let audit_log = audit_log.map_err(Error::space(doing, audit_log::NAME))?;
    let what = if options.replacement { " as a replacement" } else { "" };
    let how = if options.allow_any_file_system { " with allow_any_file_system" } else { "" };
    audit_log.note(Event::new(Act::Created, format!("created{what}{how}"), 0..0))?;
    let evidence = audit_log.newest();
    let mark = HighWater { epoch: first.epoch, segment: first.segment, position: first.cut, evidence };
    let high = highwater::HighWaterFile::create(vfs, &identity.store, &mark);
    let high = high.map_err(Error::space(doing, highwater::NAME))?;
    sync_names(vfs)?;
    let cache = FileCache::new(vfs);
    let segment = sync_handle(&cache, &file_name(first.segment))?;
    let active = start_segment(&cache, segment, first, control::encode(&Groups::new()), 0)?;
    Log::new(shape, cache, active, 0, high, audit_log)?.seal(Seal::Closed, SegmentId(0))?;
    Ok((file, identity))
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
