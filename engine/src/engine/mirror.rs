//! Opens a mirrored store, and adds the mirror's state to the recovery report.
//!
//! The rest of the engine sees the two directories as one file system.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use seawall_format::segment::parse_name;

use super::Engine;
use crate::metadata::identity;
use crate::mirror::types::{Side, SideFault};
use crate::mirror::{self, AgeOf, CopyAge, MirrorControl, MirrorWorker, Places};
use crate::sync::lock;
use crate::types::error::{Error, Result};
use crate::types::options::{Driver, Options};
use crate::types::report::{RecoveryReport, Repair};
use crate::vfs::os::{OsDir, OsVfs};
use crate::vfs::{Mirrored, Vfs};

const NOT_SET: Error = Error::InvalidOption { option: "mirror", why: "must be set for this call" };

impl Engine<OsVfs> {
    pub(super) fn open_both(dirs: [&Path; 2], options: Options) -> Result<(Self, RecoveryReport)> {
        let dirs = dirs.map(|dir| OsDir::at(dir).root().to_owned());
        let first = dirs[Side::First].clone();
        let second = dirs[Side::Second].canonicalize().ok();
        let is_second = |name| second.is_some() && first.join(name).canonicalize().ok() == second;
        if [crate::snapshot::DIR, crate::metadata::quarantine::DIR].into_iter().any(is_second) {
            let why =
                "is a directory that the store uses itself; choose an empty one, ideally on another disk";
            return Err(Error::InvalidOption { option: "mirror", why });
        }
        Self::open_over(
            Box::new(move |member| OsDir::at(&dirs[member])),
            |both| OsVfs::mirrored(&first, both),
            options,
        )
    }
}

impl<V: Vfs> Engine<Mirrored<V>> {
    /// Like [`Engine::open`] with [`Options::mirror`], on any file system. `places` returns the file system of each member,
    /// instead of the two paths. It is called again whenever a degraded member is to be resynced.
    pub fn open_mirrored_in(
        places: impl Fn(Side) -> V + Send + Sync + 'static,
        options: Options,
    ) -> Result<(Self, RecoveryReport)> {
        Self::open_over(Box::new(places), |both| both, options)
    }
}

impl<V: Vfs> Engine<V> {
    fn open_over<S: Vfs>(
        places: Places<S>,
        as_one: impl FnOnce(Mirrored<S>) -> V,
        mut options: Options,
    ) -> Result<(Self, RecoveryReport)> {
        let chosen = options.mirror.take().ok_or(NOT_SET)?;
        options.check()?;
        let opened = mirror::open(places, &chosen, &options)?;
        let recovered =
            Self::open_in(as_one(Mirrored::new(opened.stream.clone(), opened.has_links)), options);
        let (mut engine, mut report) = recovered.inspect_err(|_| opened.stream.end(false))?;
        report.side_out = opened.out.clone().or_else(|| opened.stream.status(0).out);
        if let Some(out) = opened.out.as_ref().filter(|out| out.fault == SideFault::Damaged) {
            let what = "recovered from the other member, which will be copied over this one";
            report.repaired.push(Repair { file: format!("the {} member", out.side), what });
        }
        let mut events = Vec::new();
        for healed in &opened.healed {
            let what = "corrupt bytes, restored from the other member";
            report.repaired.push(Repair { file: healed.file.clone(), what });
            report.quarantined.push(healed.copy.clone());
            events.push(healed.event.clone());
        }
        let shared = Arc::downgrade(&engine.shared);
        let note = move |event| {
            let shared = shared.upgrade().ok_or(Error::Closed)?;
            shared.audit_log.note(event).inspect_err(|e| shared.poison_on(e))
        };
        let worker = MirrorWorker::new(opened, Box::new(note), engine.age_of_copies());
        engine.mirror = Some(worker.clone());
        worker.discard_kept_files();
        events.into_iter().try_for_each(|event| engine.shared.audit_log.note(event))?;
        if engine.shared.options.driver == Driver::Threads {
            worker.start().map_err(Error::io("start", "the mirror's thread"))?;
        }
        Ok((engine, report))
    }

    /// Compares a degraded member's files with the open store, to decide what that member can still supply.
    fn age_of_copies(&self) -> AgeOf {
        let (shared, features) = (Arc::downgrade(&self.shared), self.features.clone());
        let (shape, is_replacement) = (self.shape, self.replacement.is_some());
        Box::new(move |path, bytes| {
            let Some(shared) = shared.upgrade() else { return CopyAge::Unneeded };
            let is_current = if let Some(id) = parse_name(path) {
                let catalog = shared.segments.catalog();
                let is_active = id == catalog.active;
                let Some(reader) = catalog.sealed.get(&id).or(is_active.then_some(&catalog.reader)) else {
                    return CopyAge::Unneeded;
                };
                if is_active && reader.trailer.is_none() {
                    return CopyAge::Prefix;
                }
                reader.trailer.is_some_and(|trailer| bytes.ends_with(&trailer.encode(reader.salt)))
            } else if let Some(name) = crate::snapshot::parse_path(path) {
                // A snapshot file is named after its contents.
                let is_live = lock(&shared.snapshots).is_live(name);
                return if is_live { CopyAge::Current } else { CopyAge::Unneeded };
            } else {
                let has_dictionary = shared.compressor.codec().is_some();
                let expected = (shape, is_replacement, features.load(Ordering::Acquire), has_dictionary);
                identity::from_bytes(bytes).is_ok_and(|it| {
                    (it.shape, it.is_replacement, it.features, it.dictionary.is_some()) == expected
                })
            };
            if is_current { CopyAge::Current } else { CopyAge::Older }
        })
    }

    fn tended(&self) -> Result<&dyn MirrorControl> {
        self.mirror.as_deref().ok_or(NOT_SET)
    }

    /// Synchronizes the two members of a mirror while writes continue, and returns when both are healthy.
    ///
    /// Reads every segment and snapshot and the identity on both members, repairs each from the other, and resyncs a degraded member
    /// immediately. Call it periodically, because reads and scrubs check only one member.
    ///
    /// # Errors
    /// [`Error::Mirror`] if a member remains degraded.
    pub fn resync(&self) -> Result<()> {
        self.tended()?.resync(false)
    }

    /// Like [`Engine::resync`], but treats a directory without store files as a new disk and fills it, leaving other files
    /// alone. No other call writes to such a directory, because it may be the mount point of a missing volume.
    pub fn resync_new_disk(&self) -> Result<()> {
        self.tended()?.resync(true)
    }
}
