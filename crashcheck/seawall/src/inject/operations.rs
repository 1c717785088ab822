//! Injected bugs that only change a file operation, and so need no failpoint in the engine.

use std::io;

use seawall::internals::Bug;
use seawall::vfs::File;

use super::Site;

/// Whether the bug omits the call at `site`. `previous` is the thread's previous call, and `name` the file's name.
pub(super) fn omits(bug: Bug, site: Site, previous: &str, name: &str) -> bool {
    let at =
        |file: &str, call: &str| site.call == call && site.file.strip_prefix("engine/src/") == Some(file);
    let syncs_snapshot = |extension: &str| at("snapshot/writer.rs", "sync_data") && name.contains(extension);
    match bug {
        Bug::AckWithoutSync => site.is_commit_sync(),
        Bug::RotationNameNotSynced => at("log.rs", "sync_dir"),
        Bug::EvidenceNotSynced => at("audit_log.rs", "sync_data"),
        Bug::CreateNamesNotSynced => at("create.rs", "sync_dir") && previous == "rename",
        Bug::BackupNamedEarly => at("backup/copy.rs", "sync_dir") && previous == "sync_dir",
        Bug::ZerosNotSynced => at("log/preallocate.rs", "sync_all") && previous != "set_len",
        Bug::SpareNotSettled => {
            at("log/preallocate.rs", "set_len")
                || at("log/preallocate.rs", "sync_all") && previous == "set_len"
        }
        Bug::SnapshotDataNotSynced => syncs_snapshot(".chunk"),
        Bug::TransferOfferNotSynced => syncs_snapshot(".offer"),
        Bug::ManifestNotSynced => syncs_snapshot(".manifest"),
        Bug::SnapshotDirNotSynced => at("snapshot/writer.rs", "sync_dir"),
        _ => false,
    }
}

/// `File::sync_data` with the bug.
pub(super) fn sync_data(bug: Option<Bug>, site: Site, file: &impl File) -> io::Result<()> {
    match (file.sync_data(), bug) {
        (Err(_), Some(Bug::SyncErrorIgnored)) if site.is_commit_sync() => Ok(()),
        (Err(_), Some(Bug::SyncRetried)) if site.is_commit_sync() => file.sync_data(),
        (result, _) => result,
    }
}

/// `File::write_at` with the bug.
pub(super) fn write_at(
    bug: Option<Bug>,
    site: Site,
    file: &impl File,
    buf: &[u8],
    at: u64,
) -> io::Result<usize> {
    if bug == Some(Bug::HighWaterNotRaised) && site.file.ends_with("highwater.rs") {
        // Only the first write to a slot takes effect.
        let mut slot = vec![0; buf.len()];
        file.read_at(&mut slot, at)?;
        if slot.iter().any(|byte| *byte != 0) {
            return Ok(buf.len());
        }
    }
    let is_interrupt = |error: &io::Error| error.kind() == io::ErrorKind::Interrupted;
    match (file.write_at(buf, at), bug) {
        (Err(error), Some(Bug::WriteErrorIgnored)) if !is_interrupt(&error) => Ok(buf.len()),
        (Err(error), Some(Bug::OffsetLostAfterInterrupt)) if is_interrupt(&error) => {
            file.write_at(buf, at + buf.len() as u64)
        }
        (result, _) => result,
    }
}

impl Site {
    /// Whether this is the fsync that makes a frame durable.
    fn is_commit_sync(self) -> bool {
        self.call == "sync_data" && self.file == "engine/src/commit/flush.rs"
    }
}
