//! The builder for creating and opening a store.
//!
//! `Options` and `CreateOptions` are exhaustive, so a new field would break every struct literal that lists all fields.
//! Each new setting is therefore a method of [`Builder`], whose fields are private.

mod auto;

use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_format::types::Identity;

#[cfg(doc)]
use crate::Engine;
use crate::engine::RawEngine;
use crate::engine::staging::Staging;
use crate::log::compression::Compression;
use crate::metadata::guard::Guard;
use crate::metadata::identity::{self, Feature, Release};
use crate::mirror::Places;
use crate::recovery::Conditions;
use crate::types::error::{Error, Result};
use crate::types::options::{CreateOptions, Options};
use crate::types::report::RecoveryReport;
use crate::vfs::{Access, DynVfs};

/// Log filters of applications match this released name.
const LOG_TARGET: &str = "seawall::engine::builder";
const NO_GUARD: &str = "no guard file can be written next to the store, so a rollback would go unnoticed; choose a place for one";
const GUARD_INSIDE: &str =
    "the guard file is inside the store and would be rolled back with it; move it elsewhere";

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
    /// An open compares the store with the guard file, and leaves its updates to the caller.
    only_checks_guard: bool,
    supervised: bool,
}

impl RawEngine {
    /// Opens a directory of the real file system, together with its mirror if the options have one.
    pub(crate) fn open(dir: &Path, options: &Options) -> Result<(Self, RecoveryReport)> {
        match &options.mirror {
            None => Self::open_in(DynVfs::at(dir), options),
            Some(second) => Self::open_both([dir, &second.dir], Conditions::of(options)),
        }
    }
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

    /// Keeps at least this many bytes free for the next snapshot: see [`Engine::set_snapshot_headroom`].
    pub fn snapshot_headroom(mut self, bytes: u64) -> Self {
        self.snapshot_headroom = bytes;
        self
    }

    /// Keeps at most this many bytes free for the next snapshot: see [`Engine::set_max_snapshot_headroom`].
    pub fn max_snapshot_headroom(mut self, bytes: u64) -> Self {
        self.max_snapshot_headroom = Some(bytes);
        self
    }

    /// Reads sealed segments through memory mappings. This is off by default, because a disk error then kills the process
    /// with `SIGBUS`: see [`Engine::enable_mapped_reads`].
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

    /// The settings for a store in this directory.
    fn with_guard_for(&self, dir: &Path) -> Self {
        let default = || self.supervised.then(|| Guard::default_path(dir))?;
        Self { guard_file: self.guard_file.clone().or_else(default), ..self.clone() }
    }

    pub(crate) fn create_at(&self, dir: &Path, options: &CreateOptions) -> Result<Identity> {
        if !options.allow_any_file_system {
            crate::engine::create::refuse_network(dir)?;
        }
        if self.readable_by.is_some_and(|release| !release.supports(Feature::ApplicationRecords)) {
            Staging::forbid_records(dir);
        }
        self.with_guard_for(dir)
            .without_guard_if(Staging::extends_store(dir))
            .create_raw(&DynVfs::at(dir), options)
    }

    pub(crate) fn create_raw(&self, vfs: &DynVfs, options: &CreateOptions) -> Result<Identity> {
        let this = Self { feature_bits: self.feature_bits | self.new_feature_bits, ..self.clone() };
        this.check()?;
        // A directory that holds a store is refused below, with advice of its own.
        if let Some(guard) = self.guard()?.filter(|_| !options.replacement)
            && vfs.open(identity::NAME, Access::Read).is_err()
        {
            guard.records.check_unused((options.cluster, options.node))?;
        }
        crate::engine::create::create(vfs, options, this.needed_feature_bits())
    }

    pub(crate) fn open_at(&self, dir: &Path) -> Result<(RawEngine, RecoveryReport)> {
        let this = self.with_guard_for(dir);
        let lacks_guard = self.supervised && this.guard_file.is_none();
        if Staging::extends_store(dir)
            && let Some(guard) = this.guard()?
        {
            Staging::check(dir, Conditions { guard: Some(&guard.records), ..Conditions::of(&self.options) })?;
        }
        let this = this.without_guard_if(Staging::contains(dir));
        let (engine, mut report) = match &this.options.mirror {
            None => this.open_raw(DynVfs::at(dir))?,
            Some(mirror) => this.open_checked(this.guard()?, |conditions| {
                RawEngine::open_both([dir, &mirror.dir], conditions)
            })?,
        };
        if this.has_guard_in(dir) || this.options.mirror.as_ref().is_some_and(|it| this.has_guard_in(&it.dir))
        {
            tracing::warn!(target: LOG_TARGET, "{GUARD_INSIDE}");
            report.warn(Some(GUARD_INSIDE));
        } else if lacks_guard {
            tracing::warn!(target: LOG_TARGET, "{NO_GUARD}");
            report.warn(Some(NO_GUARD));
        }
        Ok((engine, report))
    }

    fn without_guard_if(&self, is_exempt: bool) -> Self {
        Self { guard_file: self.guard_file.clone().filter(|_| !is_exempt), ..self.clone() }
    }

    fn has_guard_in(&self, dir: &Path) -> bool {
        let guard = self.guard_file.as_ref().and_then(|path| path.canonicalize().ok());
        guard.zip(dir.canonicalize().ok()).is_some_and(|(guard, dir)| guard.starts_with(dir))
    }

    pub(crate) fn open_raw(&self, vfs: DynVfs) -> Result<(RawEngine, RecoveryReport)> {
        self.open_guarded(self.guard()?, vfs)
    }

    pub(crate) fn open_guarded(
        &self,
        guard: Option<Guard>,
        vfs: DynVfs,
    ) -> Result<(RawEngine, RecoveryReport)> {
        self.open_checked(guard, |conditions| {
            RawEngine::open_plain(vfs, Conditions { may_catch_up: self.catch_up_after_loss, ..conditions })
        })
    }

    pub(crate) fn open_mirrored_raw(&self, members: Places) -> Result<(RawEngine, RecoveryReport)> {
        self.open_mirror_guarded(self.guard()?, members)
    }

    pub(crate) fn open_mirror_guarded(
        &self,
        guard: Option<Guard>,
        members: Places,
    ) -> Result<(RawEngine, RecoveryReport)> {
        self.open_checked(guard, |conditions| RawEngine::open_over(members, conditions))
    }

    fn guard(&self) -> Result<Option<Guard>> {
        self.guard_file.as_deref().map(Guard::at).transpose()
    }

    fn open_checked(
        &self,
        guard: Option<Guard>,
        open: impl FnOnce(Conditions<'_>) -> Result<(RawEngine, RecoveryReport)>,
    ) -> Result<(RawEngine, RecoveryReport)> {
        self.check()?;
        let records = guard.as_ref().map(|guard| &guard.records);
        let (mut engine, report) = open(Conditions { guard: records, ..Conditions::of(&self.options) })?;
        guard.filter(|_| !self.only_checks_guard).map_or(Ok(()), |guard| engine.start_guard(guard))?;
        self.configure((engine, report))
    }

    fn needed_feature_bits(&self) -> u32 {
        let compresses = self.compression != Compression::None;
        self.feature_bits | if compresses { Feature::CompressedEntries.bit() } else { 0 }
    }

    fn check(&self) -> Result<()> {
        let is_supported = |feature| self.readable_by.is_none_or(|release| release.supports(feature));
        if Feature::all_in(self.needed_feature_bits()).into_iter().all(is_supported) {
            return Ok(());
        }
        let why = "that release lacks a requested feature; leave out the feature, or name a later release";
        Err(Error::InvalidOption { option: "readable_by", why })
    }

    fn configure(&self, opened: (RawEngine, RecoveryReport)) -> Result<(RawEngine, RecoveryReport)> {
        let (engine, _) = &opened;
        engine.set_snapshot_headroom(self.snapshot_headroom);
        engine.set_max_snapshot_headroom(self.max_snapshot_headroom.unwrap_or(u64::MAX));
        if self.mapped_reads {
            engine.enable_mapped_reads();
        }
        for feature in Feature::all_in(self.feature_bits) {
            engine.enable_feature(feature)?;
        }
        engine.set_compression(self.compression)?;
        if self.scrub_rate > 0 {
            engine.scrub_in_background(self.scrub_rate, Duration::ZERO)?;
        }
        Ok(opened)
    }
}
