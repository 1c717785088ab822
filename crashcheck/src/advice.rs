//! Which options the running subcommand has. Code that several subcommands share asks here before it recommends one, so
//! that the user can follow all advice.

use std::sync::OnceLock;

use clap::Command;

/// The name of the running subcommand, and the definition of the whole command line.
static RUNNING: OnceLock<(String, fn() -> Command)> = OnceLock::new();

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
