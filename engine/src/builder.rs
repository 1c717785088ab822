//! The builder for creating and opening a store.
//!
//! `Options` and `CreateOptions` are exhaustive, so a new field would break every struct literal that lists all fields.
//! Each new setting is therefore a method of [`Builder`], whose fields are private.

mod auto;
pub(crate) mod plan;

use std::path::PathBuf;

use crate::log::compression::Compression;
use crate::metadata::identity::{Feature, Release};
use crate::types::options::Options;
#[cfg(doc)]
use crate::{CreateOptions, Engine, Error};

/// Creates and opens stores with settings that [`CreateOptions`] and [`Options`] do not have.
///
/// Without any settings, its methods behave like those of [`Engine`] with the same names.
///
/// ```
/// use seawall::{CreateOptions, Engine, Feature};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let dir = dir.path().join("store");
/// let builder = Engine::builder().feature(Feature::ExactPayloads).snapshot_headroom(1 << 20);
/// builder.create(&dir, &CreateOptions::new(7, 1))?;
/// let (engine, _report) = builder.open(&dir)?;
/// assert!(engine.has_feature(Feature::ExactPayloads));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Builder {
    options: Options,
    feature_bits: u32,
    new_feature_bits: u32,
    readable_by: Option<Release>,
    snapshot_headroom: u64,
    max_snapshot_headroom: Option<u64>,
    mapped_reads: bool,
    compression: Compression,
    catch_up_after_loss: bool,
    scrub_rate: u64,
    guard_file: Option<PathBuf>,
    supervised: bool,
}

impl Builder {
    /// Sets the options for opening the store.
    pub fn options(mut self, options: Options) -> Self {
        self.options = options;
        self
    }

    /// Changes some of the options that are set so far.
    pub fn adjust_options(mut self, adjust: impl FnOnce(&mut Options)) -> Self {
        adjust(&mut self.options);
        self
    }

    /// Adds a format feature. A new store has it from the start, and opening a store that lacks it enables it.
    ///
    /// This cannot be undone: see [`Engine::enable_feature`].
    pub fn feature(mut self, feature: Feature) -> Self {
        self.feature_bits |= feature.bit();
        self
    }

    /// Like [`Builder::feature`], but an open does not add it to an existing store.
    #[doc(hidden)]
    pub fn feature_if_new(mut self, feature: Feature) -> Self {
        self.new_feature_bits |= feature.bit();
        self
    }

    /// Compresses the entries that are written through the handle. The default is [`Compression::None`].
    ///
    /// The setting is not recorded, and any handle can read compressed entries. It implies
    /// [`Feature::CompressedEntries`], which cannot be undone. Size limits apply to the uncompressed entries.
    ///
    /// The store trains a dictionary on its first 64 KiB of compressible entries, which are not compressed. The write that
    /// completes them waits for the training and two fsyncs. Fragments of them stay in the dictionary for good.
    pub fn compression(mut self, compression: Compression) -> Self {
        self.compression = compression;
        self
    }

    /// Creates the store without any format feature that `release` lacks, so that the node can be rolled back to it.
    /// Creating or opening fails with [`Error::InvalidOption`] if [`Builder::feature`] asks for such a feature.
    ///
    /// The choice is not recorded in the store. A later [`Engine::enable_feature`] still takes effect.
    pub fn readable_by(mut self, release: Release) -> Self {
        self.readable_by = Some(release);
        self
    }

    /// Keeps at least this many bytes free for the next snapshot.
    ///
    /// The store estimates the next snapshot from those that it holds. Set this if your snapshots are stored elsewhere on the same
    /// disk, or if the first one will be large.
    pub fn snapshot_headroom(mut self, bytes: u64) -> Self {
        self.snapshot_headroom = bytes;
        self
    }

    /// Keeps at most this many bytes free for the next snapshot. Set this if each snapshot shares most of its chunks with the
    /// last. The minimum of [`Builder::snapshot_headroom`] takes precedence.
    pub fn max_snapshot_headroom(mut self, bytes: u64) -> Self {
        self.max_snapshot_headroom = Some(bytes);
        self
    }

    /// Makes [`Engine::read`] and [`Engine::scan`] copy from memory mappings of sealed segments. That saves two system calls for
    /// each random read. Checksums are verified as before. It is off by default.
    ///
    /// **If the disk fails a read, or another process truncates a segment, the process is killed by `SIGBUS`**, where it
    /// would otherwise get an error. Deleted segments are also freed in one step instead of gradually, which can delay an
    /// fsync on a disk that discards blocks. This has no effect on a mirrored store, or on systems other than Linux.
    pub fn mapped_reads(mut self, is_enabled: bool) -> Self {
        self.mapped_reads = is_enabled;
        self
    }

    /// Opens a store that may have lost a vote or unidentified records, which otherwise fails with [`Error::Corrupt`].
    ///
    /// The store becomes a [replacement](CreateOptions::replacement), for good. Each affected group keeps its snapshot and
    /// the entries that it knows to be committed, and is [recovering](crate::GroupStatus::recovering) until it has
    /// [caught up](Engine::rejoin_token). Its other entries stay on disk until then, and a [salvage](crate::Salvage) can use
    /// them. The report lists the loss. Use this only if the other nodes can form a quorum,
    /// if the application checks for recovering groups after every open, and if it never reuses the id of a removed group.
    ///
    /// The open still fails for a mirror, under [`RecoveryPolicy::Refuse`](crate::RecoveryPolicy::Refuse), and if a file,
    /// a snapshot or an application record may be lost.
    pub fn catch_up_after_loss(mut self, is_enabled: bool) -> Self {
        self.catch_up_after_loss = is_enabled;
        self
    }

    /// Runs [`Engine::scrub`] continuously on a thread of its own, reading this many bytes a second on average. The default,
    /// 0, starts no thread. What it finds appears in [`Engine::lost`].
    pub fn scrub_rate(mut self, bytes_per_second: u64) -> Self {
        self.scrub_rate = bytes_per_second;
        self
    }

    /// Records the store's progress in a file outside it, and refuses a store that is older than that record. Keep the file out
    /// of backups.
    ///
    /// An open then fails with [`Error::RolledBack`] for an old copy, and with [`Error::Guard`] for a store that has been
    /// replaced. Creating a store fails too if the node has had one, unless the new one is a replacement. The file is updated
    /// once a second, or by [`Engine::maintain`], so a younger copy may pass. An update needs no disk space.
    ///
    /// A copy that `seawall-migrate` is still building is checked against the file, but not recorded in it.
    pub fn guard_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.guard_file = Some(path.into());
        self
    }

    /// Turns on all protection for a member of a cluster whose groups run under an adapter's supervisor:
    /// [`catch_up_after_loss`](Self::catch_up_after_loss), and a [guard file](Self::guard_file) next to the store's directory,
    /// named like it with `.guard` appended. If the directory's parent is not writable, an open warns and does without the guard.
    pub fn supervised(self) -> Self {
        Self { supervised: true, ..self.catch_up_after_loss(true) }
    }
}
