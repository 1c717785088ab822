//! The start that is the same for a node's whole life. It leaves every decision to the supervisor.
//!
//! A missing store is created as a replacement, so the engine refuses votes until the peers have answered. The guard file never
//! fails the open. If it objects, the store counts as stale, and the file keeps its record until a group has caught up.

use std::path::Path;

use seawall_format::segment::{is_spare, parse_name};
use seawall_format::types::SegmentId;

use super::{Builder, Guard};
use crate::engine::RawEngine;
use crate::engine::directory::{check_unused, clear};
use crate::engine::guard::GuardHold;
use crate::engine::staging::Staging;
use crate::metadata::{audit_log, highwater, identity};
use crate::recovery::facts::LOST_AND_FOUND;
use crate::snapshot;
use crate::types::error::{Error, Result};
use crate::types::options::CreateOptions;
use crate::types::report::RecoveryReport;
use crate::vfs::{Access, DynVfs};

/// Log filters of applications match this released name.
const LOG_TARGET: &str = "seawall::engine::builder::auto";

type Opened = (RawEngine, RecoveryReport);

impl Builder {
    pub(crate) fn open_auto_at(&self, dir: &Path, options: &CreateOptions) -> Result<Opened> {
        if Staging::is_source(dir) {
            // No supervisor will run on it, and the copy would not inherit the guard file's objection.
            return self
                .clone()
                .adjust_options(|it| it.expect = Some((options.cluster, options.node)))
                .open_at(dir);
        }
        let this = Self { supervised: false, ..self.with_guard_for(dir) };
        if self.supervised && this.guard_file.is_none() {
            tracing::warn!(
                target: LOG_TARGET,
                "no guard file can be written next to the store, so only its peers can notice an old or missing one"
            );
        }
        let create = |builder: &Self, options: &CreateOptions| builder.create_at(dir, options).map(drop);
        let is_unused = |dir: &Path| !dir.exists() || check_unused(&DynVfs::at(dir)).is_ok();
        if this.options.mirror.as_ref().is_some_and(|mirror| is_unused(dir) && is_unused(&mirror.dir)) {
            create(&this.without_guard_if(true), &CreateOptions { replacement: true, ..options.clone() })?;
        }
        this.start(&DynVfs::at(dir), options, create, |builder| builder.open_at(dir))
    }

    pub(crate) fn open_auto_raw(&self, vfs: DynVfs, options: &CreateOptions) -> Result<Opened> {
        let create = |builder: &Self, options: &CreateOptions| builder.create_raw(&vfs, options).map(drop);
        self.start(&vfs, options, create, |builder| builder.open_raw(vfs.clone()))
    }

    fn start(
        &self,
        vfs: &DynVfs,
        options: &CreateOptions,
        create: impl Fn(&Self, &CreateOptions) -> Result<()>,
        open: impl Fn(&Self) -> Result<Opened>,
    ) -> Result<Opened> {
        let guard = self.guard().inspect_err(warn_of_guard).ok().flatten();
        let is_readable = guard.as_ref().is_some_and(|guard| !guard.records.is_empty());
        let guarded = Self { only_checks_guard: true, ..self.without_guard_if(!is_readable) }
            .adjust_options(|it| it.expect = Some((options.cluster, options.node)));
        let unguarded = guarded.without_guard_if(true);
        let mut is_refused = false;
        let (mut engine, report) = match open(&guarded) {
            Err(Error::NotAStore { .. } | Error::CreationIncomplete) => {
                clear_if_never_opened(vfs);
                create(&unguarded, &CreateOptions { replacement: true, ..options.clone() })?;
                open(&unguarded)?
            }
            // The guard file's watermark makes a copy of a running store look corrupt.
            Err(Error::RolledBack { .. } | Error::Guard { .. } | Error::Corrupt { .. }) if is_readable => {
                is_refused = true;
                open(&unguarded)?
            }
            opened => opened?,
        };
        engine.is_automatic = true;
        if let Some(guard) = guard {
            engine.hold_guard(guard, is_refused);
        }
        Ok((engine, report))
    }
}

impl RawEngine {
    fn hold_guard(&mut self, mut guard: Guard, is_refused: bool) {
        let other_store = guard.records.of_other_store(&self.identity());
        let objects = is_refused || other_store.is_some();
        if objects {
            guard.start_over();
        }
        self.guard_hold = GuardHold::new(objects, other_store);
        drop(self.start_guard(guard).inspect_err(warn_of_guard));
    }
}

fn warn_of_guard(error: &Error) {
    tracing::warn!(target: LOG_TARGET, %error, "doing without the guard file");
}

/// Removes what an interrupted creation has left. An unfinished restore or founding has opened its store, and is kept.
fn clear_if_never_opened(vfs: &DynVfs) {
    let Ok(file) = vfs.open(identity::NEW_NAME, Access::ReadWrite) else { return };
    let is_from_creation = |name: &String| {
        [identity::NEW_NAME, highwater::NAME, audit_log::NAME, LOST_AND_FOUND].contains(&name.as_str())
            || is_spare(name)
            || parse_name(name) == Some(SegmentId(1))
            || (name == snapshot::DIR && vfs.list(name).is_ok_and(|files| files.is_empty()))
    };
    if identity::lock_new(&file).is_ok() && vfs.list("").is_ok_and(|all| all.iter().all(is_from_creation)) {
        clear(vfs);
    }
}
