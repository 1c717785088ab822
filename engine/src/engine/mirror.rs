//! Opens a mirrored store, and adds the mirror's state to the recovery report.
//!
//! The rest of the engine sees the two directories as one file system.

use std::path::Path;
use std::sync::Arc;

use super::Engine;
use super::resync::StoreForResync;
use crate::mirror::types::{Side, SideFault};
use crate::mirror::{self, MirrorControl, MirrorWorker, Places};
use crate::recovery::Conditions;
use crate::types::error::{Error, Result};
use crate::types::options::{Driver, Options};
use crate::types::report::{RecoveryReport, Repair};
use crate::vfs::os::{OsDir, OsVfs};
use crate::vfs::{Mirrored, Vfs};

const NOT_SET: Error = Error::InvalidOption { option: "mirror", why: "must be set for this call" };

impl Engine<OsVfs> {
    pub(super) fn open_both(dirs: [&Path; 2], conditions: Conditions<'_>) -> Result<(Self, RecoveryReport)> {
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
            conditions,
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
        Self::open_over(Box::new(places), |both| both, Conditions::of(&options))
    }
}

impl<V: Vfs> Engine<V> {
    pub(super) fn open_over<S: Vfs>(
        places: Places<S>,
        as_one: impl FnOnce(Mirrored<S>) -> V,
        conditions: Conditions<'_>,
    ) -> Result<(Self, RecoveryReport)> {
        let mut options = conditions.options.clone();
        let chosen = options.mirror.take().ok_or(NOT_SET)?;
        options.check()?;
        let conditions = Conditions { options: &options, ..conditions };
        let opened = mirror::open(places, &chosen, conditions)?;
        let recovered =
            Self::open_plain(as_one(Mirrored::new(opened.stream.clone(), opened.has_links)), conditions);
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
            report.quarantined.extend(healed.copy.clone());
            events.push(healed.event.clone());
        }
        let shared = Arc::downgrade(&engine.shared);
        let note = move |event| {
            let shared = shared.upgrade().ok_or(Error::Closed)?;
            shared.audit_log.note(event).inspect_err(|e| shared.poison_on(e))
        };
        let worker = MirrorWorker::new(opened, Box::new(note), Box::new(StoreForResync::of(&engine)));
        engine.mirror = Some(worker.clone());
        worker.discard_kept_files();
        events.into_iter().try_for_each(|event| engine.shared.audit_log.note(event))?;
        if engine.shared.options.driver == Driver::Threads {
            worker.start().map_err(Error::io("start", "the mirror's thread"))?;
        }
        Ok((engine, report))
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
