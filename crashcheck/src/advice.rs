//! Which options the running subcommand has. Code that several subcommands share asks here before it recommends one, so
//! that the user can follow all advice.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Command;

/// The name of the running subcommand, and the definition of the whole command line.
static RUNNING: OnceLock<(String, fn() -> Command)> = OnceLock::new();

/// Whether the command line rules out `--by ptrace`.
static NEEDS_FUSE: AtomicBool = AtomicBool::new(false);

/// Sets the running subcommand. `command` is called only if advice is needed.
pub(crate) fn set_subcommand(name: String, command: fn() -> Command) {
    RUNNING.get_or_init(|| (name, command));
}

/// Whether the running subcommand has an option, such as `--by`. A user of the library can set every option.
pub(crate) fn offers(option: &str) -> bool {
    let Some((name, command)) = RUNNING.get() else { return true };
    let has = |sub: &Command| sub.get_arguments().any(|arg| arg.get_long() == option.strip_prefix("--"));
    command().find_subcommand(name).is_some_and(has)
}

/// `text` if the running subcommand has the option, and otherwise nothing.
pub(crate) fn with<'t>(option: &str, text: &'t str) -> &'t str {
    if offers(option) { text } else { "" }
}

/// Notes that only FUSE can record this run.
pub(crate) fn set_needs_fuse() {
    NEEDS_FUSE.store(true, Ordering::Relaxed);
}

/// `text` if `--by ptrace` can be added to the command line, and otherwise nothing.
pub(crate) fn with_ptrace(text: &str) -> &str {
    if NEEDS_FUSE.load(Ordering::Relaxed) { "" } else { with("--by", text) }
}
