//! The subcommands, one file each.
//!
//! I own what they share: opening a store for looking, and the bounds of a read. Only `create`, `snapshot`, `upgrade` and
//! `append` open a store for writing; every other subcommand uses [`look`] or [`ask`], which cannot write.

pub(crate) mod append;
#[cfg(feature = "archive")]
pub(crate) mod archive;
pub(crate) mod backup;
pub(crate) mod create;
pub(crate) mod doctor;
pub(crate) mod dump;
pub(crate) mod history;
pub(crate) mod metrics;
pub(crate) mod read;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod upgrade;
pub(crate) mod verify;

use std::io::ErrorKind;
use std::path::Path;

use seawall::{GroupId, GroupStatus, RecoveryReport, Store};
use seawall_monitor::Reading;

use crate::exit::{Exit, Failure};

/// How many bytes of entries one call of the library may return.
pub(crate) const READ_BYTES: u64 = 1 << 20;

/// Opens the store for looking. Writes nothing, and works beside a live writer.
pub(crate) fn look(dir: &Path) -> Result<(Store, RecoveryReport), Failure> {
    let _busy = crashcheck_console::busy("reading the log");
    Store::open_read_only(dir).map_err(|e| Failure::store(dir, e))
}

/// Asks the process that has the store open.
pub(crate) fn ask(dir: &Path) -> Result<Reading, Failure> {
    seawall_monitor::ask(dir).map_err(|e| {
        let (exit, next) = match e.kind() {
            ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::ConnectionRefused => (
                Exit::Refused,
                "check the path, and that the host runs a `seawall_monitor::Monitor`; `seawall status` needs none",
            ),
            ErrorKind::PermissionDenied => (Exit::Io, "run it as the store's owner"),
            _ => (Exit::Io, "see whether the host has ended or is stopped, and whether its disk hangs"),
        };
        Failure::new(exit, format!("{}: no monitor answers: {e}", dir.display()), next)
    })
}

/// The group's state, or a message that names the groups there are.
pub(crate) fn group_of(store: &Store, dir: &Path, group: GroupId) -> Result<GroupStatus, Failure> {
    let groups = store.groups();
    if !groups.contains(&group) {
        let known: Vec<String> = groups.iter().map(ToString::to_string).collect();
        return Err(Failure::usage(
            format!("{}: there is no group {group}", dir.display()),
            if known.is_empty() {
                "the store has no group yet; `seawall append` creates one".to_owned()
            } else {
                format!("pass one of these to --group: {}", known.join(", "))
            },
        ));
    }
    store.group(group).map_err(|e| Failure::store(dir, e))
}
