//! The server options that several subcommands share, and the server's output in their reports.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use serde_json::{Value, json};

use crate::campaign::explore::{Explored, Options};
use crate::console::{Usage, names, print, values};
use crate::escape;
use crate::explain::classes::leaders;
use crate::sandbox::privileges::Rights;
use crate::sandbox::server::ServerOptions;

/// How many of the last lines of a server's output are printed for a finding, and for a run that cannot go on.
const FINDING_LINES: usize = 8;
pub(super) const ERROR_LINES: usize = 50;

#[derive(Args, Clone, Debug)]
pub(super) struct ServerArgs {
    /// A shell command that runs a server in the foreground, in a private loopback network. It is started on each state
    /// before the check; test and record also start it for the recorded command, its client
    #[arg(long, value_name = "COMMAND", requires = "ready", help_heading = "Server")]
    pub(super) server: Option<String>,
    /// A shell command that succeeds once the server is ready, or the TCP port on which it then listens
    #[arg(long, value_name = "COMMAND|PORT", requires = "server", help_heading = "Server")]
    ready: Option<String>,
    /// Time limit for the server to become ready, and to exit after SIGTERM; a plain number is seconds
    #[arg(long, default_value = "20s", value_name = "DURATION", requires = "server")]
    #[arg(value_parser = values::within(values::seconds, Duration::ZERO..=Duration::from_secs(86_400), "at most a day"), help_heading = "Server")]
    server_limit: Duration,
}

impl ServerArgs {
    /// How to run the server, if there is one.
    pub(super) fn options(&self, user: Option<Rights>) -> anyhow::Result<Option<ServerOptions>> {
        let (Some(command), Some(ready)) = (self.server.clone(), self.ready.clone()) else { return Ok(None) };
        if ready.parse::<SocketAddr>().is_ok()
            || (ready.parse::<u64>().is_ok() && ready.parse::<u16>().is_err())
        {
            bail!(Usage(format!("--ready {ready}: give a port number alone, such as 7000, or a command")));
        }
        let cwd = names::text(std::env::current_dir()?.as_os_str());
        Ok(Some(ServerOptions { command, ready, cwd, limit: self.server_limit, user, logs_crashes: false }))
    }
}

/// The last lines of a server's output, escaped and indented below a heading.
pub(super) fn excerpt(whose: &str, output: &str, most: usize) -> String {
    let lines: Vec<&str> = output.lines().collect();
    let heading = match lines.len() {
        0 => format!("{whose}: none"),
        all if all <= most => format!("{whose}:"),
        all => format!("{whose}, last {most} of {all} lines:"),
    };
    let shown = lines[lines.len().saturating_sub(most)..].iter();
    shown.fold(heading, |text, line| format!("{text}\n    {}", escape::word(line)))
}

/// Prints the end of the server's output for each finding, and adds all of it to the JSON report.
pub(super) fn report(explored: &Explored, options: &Options, machine: &mut Value) -> anyhow::Result<()> {
    let Some(serving) = &options.checker.server else { return Ok(()) };
    if let Some(reason) = &explored.broken
        && let Some(output) = serving.output(None, reason)?
    {
        print(&(excerpt("server output", &output, ERROR_LINES) + "\n"))?;
        machine["server_output"] = json!(output);
    }
    let leaders = leaders(&explored.classes);
    for (at, class) in explored.classes.iter().enumerate() {
        let Some(output) = serving.output(Some(&class.state.to_string()), &class.symptom)? else { continue };
        if leaders[at] == at {
            print(&(excerpt(&format!("server output for class {}", at + 1), &output, FINDING_LINES) + "\n"))?;
        }
        machine["classes"][at]["server_output"] = json!(output);
    }
    Ok(())
}
