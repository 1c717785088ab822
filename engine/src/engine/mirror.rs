//! The handle of a store in two directories.
//!
//! I own how a mirror and a handle are put together, and what the report says of it. The handle itself sees one file system.

use std::path::Path;
use std::sync::Arc;

use super::Engine;
use crate::error::{Error, Result};
use crate::mirror::{self, Places, Tended, Tender};
use crate::options::{Driver, Options};
use crate::report::{RecoveryReport, Repair};
use crate::sides::{Side, SideFault};
use crate::vfs::os::{OsDir, OsVfs};
use crate::vfs::{Mirrored, Vfs};

const NOT_SET: Error = Error::InvalidOption { option: "mirror", why: "must be set for this call" };

impl Engine<OsVfs> {
    pub(super) fn open_both(dirs: [&Path; 2], options: Options) -> Result<(Self, RecoveryReport)> {
        let dirs = dirs.map(|dir| OsDir::at(dir).root().to_owned());
        let first = dirs[Side::First].clone();
        let second = dirs[Side::Second].canonicalize().ok();
        let is_second = |name| second.is_some() && first.join(name).canonicalize().ok() == second;
        if [crate::snapshot::DIR, crate::quarantine::DIR].into_iter().any(is_second) {
            let why = "is a directory that the store uses itself; choose an empty one, best on another disk";
            return Err(Error::InvalidOption { option: "mirror", why });
        }
        Self::open_over(
            Box::new(move |side| OsDir::at(&dirs[side])),
            |both| OsVfs::mirrored(&first, both),
            options,
        )
    }
}

impl<V: Vfs> Engine<Mirrored<V>> {
    /// As [`Engine::open`] with [`Options::mirror`], on any file system. `places` stands for both paths. It is asked again
    /// whenever a side is to come back.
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
            let what = "the store goes on from the other side, which is copied over it";
            report.repaired.push(Repair { file: format!("the {} side", out.side), what });
        }
        let mut events = Vec::new();
        for healed in &opened.healed {
            report
                .repaired
                .push(Repair { file: healed.file.clone(), what: "damaged bytes, from the other side" });
            report.quarantined.push(healed.copy.clone());
            events.push(healed.event.clone());
        }
        let shared = Arc::downgrade(&engine.shared);
        let note = move |event| {
            let shared = shared.upgrade().ok_or(Error::Closed)?;
            shared.journal.note(event).inspect_err(|e| shared.poison_on(e))
        };
        let tender = Tender::new(opened, Box::new(note));
        engine.mirror = Some(tender.clone());
        tender.discard_kept_files();
        events.into_iter().try_for_each(|event| engine.shared.journal.note(event))?;
        if engine.shared.options.driver == Driver::Threads {
            tender.start().map_err(Error::io("start", "the mirror's thread"))?;
        }
        Ok((engine, report))
    }

    fn tended(&self) -> Result<&dyn Tended> {
        self.mirror.as_deref().ok_or(NOT_SET)
    }

    /// Makes the two sides of a mirror alike, and returns when both are in. It reads every segment and snapshot on both,
    /// and heals each from the other. A side that is out is brought back now, and not in the background. Writes go on
    /// meanwhile. Call it now and then: reads and scrubs see one side only.
    ///
    /// # Errors
    /// [`Error::Mirror`] says why a side stays out.
    pub fn resync(&self) -> Result<()> {
        self.tended()?.resync(false)
    }

    /// As [`Engine::resync`], and a directory without any files of a store is taken for a new disk. Other files in it are
    /// left alone. No other call writes to such a directory, because it may be the mount point of a missing volume.
    pub fn resync_new_disk(&self) -> Result<()> {
        self.tended()?.resync(true)
    }
}
