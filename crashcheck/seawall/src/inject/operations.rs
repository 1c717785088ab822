//! Injected bugs that drop or change a file operation, and so need no failpoint in the engine.

use std::cell::RefCell;
use std::io;

use seawall::vfs::mem::MemVfs;
use seawall::vfs::{Access, File, Vfs};
use seawall_format::layout::Field;
use seawall_format::mirror::{self, Badge, Side, SlotBytes};
use seawall_format::{frame, identity};

use super::{Bug, Site};

thread_local! {
    static HISTORY: RefCell<History> = RefCell::default();
}

/// What a thread's earlier calls tell about its next one.
#[derive(Default)]
struct History {
    /// The name of the previous call.
    previous: &'static str,
    /// The chunk that was written last.
    chunk: String,
    /// The bytes that have been written of the current frame.
    frame_bytes: usize,
    /// A footer's tables and their offset, which wait to be written with its trailer.
    tables: Option<(u64, Vec<u8>)>,
    /// Whether the log has rotated since its last commit.
    has_rotated: bool,
    /// Whether a peer's snapshot is arriving.
    has_offer: bool,
    /// Whether the identity file was last written with a dictionary.
    has_dictionary: bool,
    /// Whether the directory that is being filled has the marker of a checkpoint.
    is_checkpoint: bool,
}

pub(super) fn forget_history() {
    HISTORY.take();
}

/// Whether the bug omits the call at `site`, which is on the file `name`.
pub(super) fn omits(bug: Bug, site: Site, name: &str) -> bool {
    HISTORY.with_borrow_mut(|history| {
        let previous = std::mem::replace(&mut history.previous, site.call);
        let at = |file: &str, call: &str| site.call == call && site.is_in(file);
        let syncs_snapshot = |extension| at("snapshot/writer.rs", "sync_data") && name.contains(extension);
        match bug {
            Bug::AckWithoutSync => site.is_commit_sync(),
            Bug::SyncWrongFile => {
                history.has_rotated |= site.is("log.rs", "rotate", "sync_data");
                site.is_commit_sync() && std::mem::take(&mut history.has_rotated)
            }
            Bug::RotationNameNotSynced => at("log.rs", "sync_dir"),
            Bug::HeaderNotSynced => site.is("log.rs", "rotate", "sync_data"),
            Bug::SealedBeforeData => site.ordinal("log.rs", "seal", "sync_data") == Some(1),
            Bug::CutNotSynced => site.is("recovery/apply.rs", "replace", "sync_data"),
            Bug::TrailerWithTables => site.is("recovery/apply/old_segments.rs", "reseal", "sync_data"),
            Bug::EvidenceNotSynced => at("metadata/audit_log.rs", "sync_data"),
            Bug::DictionaryNameNotSynced => at("metadata/identity.rs", "sync_dir") && history.has_dictionary,
            Bug::CreateNamesNotSynced => at("engine/create.rs", "sync_dir") && previous == "rename",
            Bug::BackupNamedEarly => at("backup/copy.rs", "sync_dir") && previous == "sync_dir",
            Bug::MirrorLeaksFiles => site.is("mirror/resync.rs", "align", "remove"),
            Bug::ZerosNotSynced => at("log/preallocate.rs", "sync_all") && previous != "set_len",
            Bug::SpareNotSettled => {
                at("log/preallocate.rs", "set_len")
                    || at("log/preallocate.rs", "sync_all") && previous == "set_len"
            }
            Bug::SnapshotDataNotSynced => syncs_snapshot(".chunk"),
            Bug::WindowSyncsLastOnly => syncs_snapshot(".chunk") && name != history.chunk,
            Bug::PutAllSyncsLastOnly => {
                syncs_snapshot(".chunk") && history.has_offer && name != history.chunk
            }
            Bug::RewriteFooterNotSynced => at("log/rewrite/output.rs", "sync_all"),
            Bug::CheckpointSnapshotsNotSynced => {
                at("backup/copy.rs", "sync_dir") && name == "snapshots" && history.is_checkpoint
            }
            Bug::TransferOfferNotSynced => syncs_snapshot(".offer"),
            Bug::ManifestNotSynced => syncs_snapshot(".manifest"),
            Bug::SnapshotDirNotSynced => at("snapshot/writer.rs", "sync_dir"),
            Bug::TransferNameNotSynced => {
                at("snapshot/writer.rs", "sync_dir") && history.has_offer && !history.chunk.is_empty()
            }
            _ => false,
        }
    })
}

/// `File::sync_data` with the bug.
pub(super) fn sync_data(bug: Option<Bug>, site: Site, file: &impl File) -> io::Result<()> {
    match (file.sync_data(), bug) {
        (Err(_), Some(Bug::SyncErrorIgnored)) if site.is_commit_sync() => Ok(()),
        (Err(_), Some(Bug::SyncRetried)) if site.is_commit_sync() => file.sync_data(),
        (result, _) => result,
    }
}

/// `File::write_at` with the bug, on the file `name`.
pub(super) fn write_at(
    bug: Option<Bug>,
    site: Site,
    (file, name): (&impl File, &str),
    buf: &[u8],
    at: u64,
) -> io::Result<usize> {
    let Some(bug) = bug else { return file.write_at(buf, at) };
    let before = HISTORY.with_borrow_mut(|history| history.note_write(name, buf));
    let is_dropped = match bug {
        Bug::TrailerWithTables
            if site.ordinal("recovery/apply/old_segments.rs", "reseal", "write_at") == Some(2) =>
        {
            HISTORY.with_borrow_mut(|history| history.tables = Some((at, buf.to_vec())));
            true
        }
        Bug::FirstPieceOnly => site.is("log.rs", "put", "write_at") && before >= MemVfs::PIECE,
        Bug::HighWaterNotRaised if site.is_in("metadata/highwater.rs") => {
            // Only the first write to a slot takes effect.
            let mut slot = vec![0; buf.len()];
            file.read_at(&mut slot, at)?;
            slot.iter().any(|byte| *byte != 0)
        }
        _ => false,
    };
    if is_dropped {
        return Ok(buf.len());
    }
    if let Some((at, tables)) = HISTORY.with_borrow_mut(|history| history.tables.take()) {
        return file.write_at(&[&tables, buf].concat(), at).map(|_| buf.len());
    }
    let is_interrupt = |error: &io::Error| error.kind() == io::ErrorKind::Interrupted;
    match (file.write_at(buf, at), bug) {
        (Ok(1..), Bug::ShortWriteIgnored) => Ok(buf.len()),
        (Err(error), Bug::WriteErrorIgnored) if !is_interrupt(&error) => Ok(buf.len()),
        (Err(error), Bug::OffsetLostAfterInterrupt) if is_interrupt(&error) => {
            file.write_at(buf, at + buf.len() as u64)
        }
        (result, _) => result,
    }
}

impl History {
    /// Returns how many bytes of its frame precede this write.
    fn note_write(&mut self, name: &str, bytes: &[u8]) -> usize {
        if name.contains(".chunk") {
            name.clone_into(&mut self.chunk);
        } else if name.contains(".offer") || name.contains(".manifest") {
            self.has_offer = name.contains(".offer");
            self.chunk.clear();
        } else if name == identity::NEW_NAME && bytes.len() == identity::FILE_LEN {
            self.has_dictionary = identity::dictionary(bytes).is_some();
        }
        self.is_checkpoint = name == "BACKUP" || (self.is_checkpoint && name != identity::NEW_NAME);
        let before = if bytes.starts_with(&frame::MAGIC) { 0 } else { self.frame_bytes };
        self.frame_bytes = before + bytes.len();
        before
    }
}

/// Whether this is the directory of a mirror's second member.
pub(super) fn is_second_member(vfs: &impl Vfs) -> bool {
    let Ok(file) = vfs.open(mirror::NAME, Access::Read) else { return false };
    mirror::SLOTS.into_iter().any(|at| {
        let mut slot = [0; SlotBytes::LEN];
        file.read_at(&mut slot, at).is_ok() && Badge::decode(&slot).is_some_and(|it| it.side == Side::Second)
    })
}

/// Opens another handle of a file in the store's directory, which may have been renamed.
pub(super) fn reopen<V: Vfs>(vfs: &V, file: &V::File) -> Option<V::File> {
    let name = vfs.list("").ok()?.into_iter().find(|name| file.is_named(name).is_ok_and(|is| is))?;
    vfs.open(&name, Access::ReadWrite).ok()
}
