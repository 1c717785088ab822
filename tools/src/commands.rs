//! The subcommands, one per file, and their shared helpers.
//!
//! Only `create`, `snapshot`, `upgrade` and `append` open a store for writing. The others only read it, or query its monitor.

pub(crate) mod append;
#[cfg(feature = "archive")]
pub(crate) mod archive;
pub(crate) mod backup;
pub(crate) mod create;
pub(crate) mod doctor;
pub(crate) mod dump;
pub(crate) mod history;
pub(crate) mod metrics;
mod owner;
pub(crate) mod read;
pub(crate) mod salvage;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod upgrade;
pub(crate) mod verify;

use std::io::{ErrorKind, Write};
use std::path::Path;

use seawall::{Digest, Error, GroupId, GroupStatus, Lost, RecoveryReport, Store};
use seawall_monitor::Reading;

use crate::exit::{Exit, Failure, list_damage};
use crate::print::IgnoreClosed;

/// The most entry bytes to request in one read.
pub(crate) const READ_BYTES: u64 = 1 << 20;

/// Opens a store read-only. This works while another process writes to it.
pub(crate) fn open_read_only(dir: &Path) -> Result<(Store, RecoveryReport), Failure> {
    let _busy = crashcheck_console::busy("reading the log");
    Store::open_read_only(dir).map_err(|e| Failure::store(dir, e))
}

/// Runs a command that prints from a store. A corrupt store yields what is intact, so that it can be salvaged. If
/// `affects` is true for a loss, the output may be incomplete or outdated, and the command then fails with [`Exit::Damage`].
pub(crate) fn print_from(
    dir: &Path,
    affects: impl Fn(&Lost) -> bool,
    print: impl FnOnce(&Store) -> Result<Exit, Failure>,
) -> Result<Exit, Failure> {
    let (store, report) = open_read_only(dir)?;
    match (print(&store), report.lost.iter().find(|lost| affects(lost))) {
        // The loss may also be why a requested group, entry or snapshot does not exist. A closed pipe must not hide it.
        (Ok(_) | Err(Failure { exit: Exit::Usage | Exit::Ok, .. }), Some(lost)) => Err(Failure::new(
            Exit::Damage,
            format!(
                "{}: the store has lost {lost}, so the output may be incomplete or outdated",
                dir.display()
            ),
            list_damage(dir),
        )),
        (result, _) => result,
    }
}

/// Whether a loss is, or may be, in a group.
pub(crate) fn may_concern(lost: &Lost, group: GroupId) -> bool {
    lost.group().is_none_or(|of| of == group)
}

/// Queries the monitor of the process that has the store open.
pub(crate) fn query_monitor(dir: &Path) -> Result<Reading, Failure> {
    seawall_monitor::ask(dir).map_err(|e| {
        let (exit, next) = match e.kind() {
            ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::ConnectionRefused => (
                Exit::Refused,
                "check the path, and that the application runs a `seawall_monitor::Monitor`; `seawall status` works without one",
            ),
            ErrorKind::PermissionDenied => (Exit::Io, "run it as the store's owner"),
            _ => (Exit::Io, "check whether the application has exited or is suspended, and whether its disk is stalled"),
        };
        Failure::new(exit, format!("{}: no monitor answers: {e}", dir.display()), next)
    })
}

/// Returns a group's status, or a usage error that lists the existing groups.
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

/// Reports a part of the store that a listing skips, and returns the exit code for it. The report goes to standard error,
/// so that every line of the output keeps its form.
pub(crate) fn report_gap(dir: &Path, error: Error, out: &mut impl Write) -> Result<Exit, Failure> {
    IgnoreClosed(out).flush()?;
    let failure = Failure::store(dir, error).after("the listing has a gap");
    drop(writeln!(std::io::stderr(), "seawall: {failure}"));
    Ok(if failure.exit == Exit::Io { Exit::Io } else { Exit::Damage })
}

/// Parses a node ID. A number stands for itself, and any other text for the hash that `seawall_openraft::node_number`
/// gives a string. The rule is part of the stored format, and is repeated here so that the command needs no async runtime.
fn node_id(text: &str) -> Result<u64, String> {
    // An empty, negative or oversized number is a mistake, not a name.
    if text.trim().trim_start_matches(['+', '-']).bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().map_err(|e| format!("{e}"));
    }
    let hash = Digest::of(&rmp_serde::to_vec(text).map_err(|e| e.to_string())?).0;
    Ok(u64::from_le_bytes(std::array::from_fn(|i| hash[i])))
}
