//! The plan by which every store is created and opened: the settings, where the store is, and which guard file protects it.
//!
//! Each public way to create or open a store fills a [`Plan`], and calls one of its three methods.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use seawall_format::types::Identity;

use super::Builder;
use crate::engine::staging::Staging;
use crate::engine::{RawEngine, create};
use crate::log::compression::Compression;
use crate::metadata::guard::Guard;
use crate::metadata::identity::{self, Feature};
use crate::metadata::migration::{self, Role};
use crate::recovery::Conditions;
use crate::types::error::{Error, Result};
use crate::types::mirror::Side;
use crate::types::options::CreateOptions;
use crate::types::report::RecoveryReport;
use crate::vfs::{Access, DynVfs};

/// Log filters of applications match this released name.
const LOG_TARGET: &str = "seawall::engine::builder";
const NO_GUARD: &str = "no guard file can be written next to the store, so a rollback would go unnoticed; choose a place for one";
const GUARD_INSIDE: &str =
    "the guard file is inside the store and would be rolled back with it; move it elsewhere";

pub(super) type Opened = (RawEngine, RecoveryReport);

/// Where a store is.
#[derive(Clone)]
pub(crate) enum Location<'a> {
    /// A directory of the real file system. The options name that of a mirror's second member.
    Directory(&'a Path),
    FileSystem(DynVfs),
    /// The file system of each member of a mirror.
    Members(Arc<dyn Fn(Side) -> DynVfs + Send + Sync>),
}

impl Location<'_> {
    /// The file system in which the store is created.
    pub(super) fn vfs(&self) -> DynVfs {
        match self {
            Self::Directory(dir) => DynVfs::at(dir),
            Self::FileSystem(vfs) => vfs.clone(),
            Self::Members(members) => members(Side::First),
        }
    }

    /// The path to which a running migration has given this role, if the store is at or below it.
    pub(super) fn find(&self, role: Role) -> Result<Option<&Path>> {
        match self {
            Self::Directory(dir) => role.find(dir),
            Self::FileSystem(_) | Self::Members(_) => Ok(None),
        }
    }
}

/// Where a guard file is.
#[derive(Clone)]
pub(crate) enum GuardFile {
    Path(PathBuf),
    #[cfg(feature = "mem")]
    Simulated {
        dir: DynVfs,
        name: &'static str,
    },
}

/// How to create or open one store.
#[derive(Clone)]
pub(crate) struct Plan<'a> {
    pub(super) settings: Builder,
    pub(super) location: Location<'a>,
    pub(super) guard_file: Option<GuardFile>,
    /// The settings ask for a guard file next to the store, and none can be written there.
    pub(super) lacks_guard: bool,
    /// An open compares the store with the guard file, and leaves its updates to the caller.
    pub(super) only_checks_guard: bool,
}

impl<'a> Plan<'a> {
    pub(crate) fn new(settings: &Builder, location: Location<'a>) -> Self {
        let (path, lacks_guard) = match (&settings.guard_file, &location) {
            (None, Location::Directory(dir)) if settings.supervised => {
                let path = Guard::default_path(dir);
                let lacks_guard = path.is_none();
                (path, lacks_guard)
            }
            (path, _) => (path.clone(), false),
        };
        let guard_file = path.map(GuardFile::Path);
        Self { settings: settings.clone(), location, guard_file, lacks_guard, only_checks_guard: false }
    }

    pub(crate) fn with_guard_file(self, guard_file: Option<GuardFile>) -> Self {
        Self { guard_file, ..self }
    }

    /// Creates an empty store. It is durable on return.
    pub(crate) fn create(&self, options: &CreateOptions) -> Result<Identity> {
        if let Location::Directory(dir) = self.location
            && !options.allow_any_file_system
        {
            create::refuse_network(dir)?;
        }
        let Builder { new_feature_bits, readable_by, .. } = self.settings;
        let feature_bits = self.needed_feature_bits() | new_feature_bits;
        self.check_readable_with(feature_bits)?;
        let extended_copy = self.location.find(Role::ExtendedCopy)?;
        if readable_by.is_some_and(|release| !release.supports(Feature::ApplicationRecords))
            && let Some(staging) = extended_copy.or(self.location.find(Role::NewCopy)?)
        {
            migration::forbid_records(staging)?;
        }
        let vfs = self.location.vfs();
        // The guard file has recorded the store that an extended copy stands for.
        let guard = if extended_copy.is_some() { None } else { self.guard()? };
        // A directory that holds a store is refused below, with advice of its own.
        if let Some(guard) = guard.filter(|_| !options.replacement)
            && vfs.open(identity::NAME, Access::Read).is_err()
        {
            guard.records.check_unused((options.cluster, options.node))?;
        }
        create::create(&vfs, options, feature_bits)
    }

    /// Locks the store, runs recovery and applies the settings.
    pub(crate) fn open(&self) -> Result<Opened> {
        let is_copy = self.check_copy()?;
        let guard = if is_copy { None } else { self.guard()? };
        self.check_readable_with(self.needed_feature_bits())?;
        let (mut engine, mut report) = self.recover(guard.as_ref())?;
        if let Some(guard) = guard.filter(|_| !self.only_checks_guard) {
            engine.start_guard(guard)?;
        }
        self.configure(&engine)?;
        if let Some(caveat) = self.guard_caveat() {
            tracing::warn!(target: LOG_TARGET, "{caveat}");
            report.warn(Some(caveat));
        }
        Ok((engine, report))
    }

    pub(super) fn guard(&self) -> Result<Option<Guard>> {
        let read = |file: &GuardFile| match file {
            GuardFile::Path(path) => Guard::at(path),
            #[cfg(feature = "mem")]
            GuardFile::Simulated { dir, name } => Guard::read(dir.clone(), name, (*name).into()),
        };
        self.guard_file.as_ref().map(read).transpose()
    }

    pub(super) fn guard_path(&self) -> Option<&Path> {
        match self.guard_file.as_ref()? {
            GuardFile::Path(path) => Some(path),
            #[cfg(feature = "mem")]
            GuardFile::Simulated { .. } => None,
        }
    }

    /// Returns whether a migration is building the store, so that the guard file must not record it. Fails if it is a copy of
    /// a store that the guard file refuses.
    fn check_copy(&self) -> Result<bool> {
        if self.location.find(Role::ExtendedCopy)?.is_none() {
            return Ok(self.location.find(Role::NewCopy)?.is_some());
        }
        if let Some(guard) = self.guard()? {
            Staging::check(&self.location.vfs(), self.conditions(Some(&guard)))?;
        }
        Ok(true)
    }

    fn conditions<'b>(&'b self, guard: Option<&'b Guard>) -> Conditions<'b> {
        Conditions { guard: guard.map(|guard| &guard.records), ..Conditions::of(&self.settings.options) }
    }

    fn recover(&self, guard: Option<&Guard>) -> Result<Opened> {
        let conditions = self.conditions(guard);
        match (&self.location, &self.settings.options.mirror) {
            (Location::Directory(first), Some(second)) => {
                RawEngine::open_both([first, &second.dir], conditions)
            }
            (Location::Members(members), _) => {
                let members = members.clone();
                RawEngine::open_over(Box::new(move |member| members(member)), conditions)
            }
            (single, _) => {
                let may_catch_up = self.settings.catch_up_after_loss;
                RawEngine::open_plain(single.vfs(), Conditions { may_catch_up, ..conditions })
            }
        }
    }

    fn guard_caveat(&self) -> Option<&'static str> {
        let Location::Directory(dir) = self.location else { return None };
        let Some(guard) = self.guard_path().and_then(|path| path.canonicalize().ok()) else {
            return self.lacks_guard.then_some(NO_GUARD);
        };
        let has_guard = |dir: &Path| dir.canonicalize().is_ok_and(|dir| guard.starts_with(dir));
        let mirror = self.settings.options.mirror.as_ref();
        (has_guard(dir) || mirror.is_some_and(|second| has_guard(&second.dir))).then_some(GUARD_INSIDE)
    }

    fn needed_feature_bits(&self) -> u32 {
        let compresses = self.settings.compression != Compression::None;
        self.settings.feature_bits | if compresses { Feature::CompressedEntries.bit() } else { 0 }
    }

    fn check_readable_with(&self, feature_bits: u32) -> Result<()> {
        let is_supported =
            |feature| self.settings.readable_by.is_none_or(|release| release.supports(feature));
        if Feature::all_in(feature_bits).into_iter().all(is_supported) {
            return Ok(());
        }
        let why = "that release lacks a requested feature; leave out the feature, or name a later release";
        Err(Error::InvalidOption { option: "readable_by", why })
    }

    fn configure(&self, engine: &RawEngine) -> Result<()> {
        let settings = &self.settings;
        engine.set_snapshot_headroom(settings.snapshot_headroom);
        engine.set_max_snapshot_headroom(settings.max_snapshot_headroom.unwrap_or(u64::MAX));
        if settings.mapped_reads {
            engine.enable_mapped_reads();
        }
        for feature in Feature::all_in(settings.feature_bits) {
            engine.enable_feature(feature)?;
        }
        engine.set_compression(settings.compression)?;
        if settings.scrub_rate > 0 {
            engine.scrub_in_background(settings.scrub_rate, Duration::ZERO)?;
        }
        Ok(())
    }
}
