//! Opens a mirrored store, and adds the mirror's state to the recovery report.
//!
//! The rest of the engine sees the two directories as one file system.

use std::path::Path;
use std::sync::Arc;

use super::open_store::StoreForResync;
use super::vfs::MirrorVfs;
use super::{MirrorWorker, Places};
use crate::engine::{NO_MIRROR, RawEngine};
use crate::recovery::Conditions;
use crate::types::error::{Error, Result};
use crate::types::mirror::{Side, SideFault};
use crate::types::options::Driver;
use crate::types::report::{RecoveryReport, Repair};
use crate::vfs::DynVfs;
use crate::vfs::os::OsVfs;

impl RawEngine {
    pub(crate) fn open_both(dirs: [&Path; 2], conditions: Conditions<'_>) -> Result<(Self, RecoveryReport)> {
        let dirs = dirs.map(|dir| OsVfs::at(dir).root().to_owned());
        let first = &dirs[Side::First];
        let second = dirs[Side::Second].canonicalize().ok();
        let is_second = |name| second.is_some() && first.join(name).canonicalize().ok() == second;
        if [crate::snapshot::DIR, crate::metadata::quarantine::DIR].into_iter().any(is_second) {
            let why =
                "is a directory that the store uses itself; choose an empty one, ideally on another disk";
            return Err(Error::InvalidOption { option: "mirror", why });
        }
        Self::open_over(Box::new(move |member| DynVfs::at(&dirs[member])), conditions)
    }

    pub(crate) fn open_over(places: Places, conditions: Conditions<'_>) -> Result<(Self, RecoveryReport)> {
        let mut options = conditions.options.clone();
        let chosen = options.mirror.take().ok_or(NO_MIRROR)?;
        options.check()?;
        let conditions = Conditions { options: &options, ..conditions };
        let opened = super::open(places, &chosen, conditions)?;
        let recovered =
            Self::open_plain(DynVfs::of(MirrorVfs::new(opened.stream.clone(), opened.has_links)), conditions);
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
}
