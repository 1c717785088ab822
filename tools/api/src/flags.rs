//! The subcommands and flags of the programs, from their help.
//!
//! A line is a command, or a command and one flag: `--json`, `--group <value>` or `--by=fuse`. The help omits hidden
//! aliases, so a released line that is not in it is also tried on the program before it counts as missing.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::Lines;
use crate::programs::Programs;

const VALUE: &str = " <value>";

pub(crate) fn lines(programs: &Programs) -> Result<Lines> {
    let dir = tempfile::tempdir()?;
    let (mut lines, mut commands) = (Lines::new(), programs.names.clone());
    while let Some(command) = commands.pop() {
        let words: Vec<&str> = command.split(' ').chain(["-h"]).collect();
        let output = programs.run(dir.path(), &words)?;
        ensure!(output.status.success(), "`{command} -h` failed");
        let help = String::from_utf8(output.stdout)?;
        commands.extend(subcommands(&help).map(|name| format!("{command} {name}")));
        lines.extend(flags(&help).iter().map(|flag| format!("{command} {flag}")));
        lines.insert(command);
    }
    Ok(lines)
}

/// The frozen lines that the programs no longer accept.
pub(crate) fn missing(programs: &Programs, frozen: &str) -> Result<Vec<String>> {
    let dir = tempfile::tempdir()?;
    let mut now = lines(programs)?;
    for line in crate::entries(frozen) {
        if !now.contains(line) && is_accepted(programs, dir.path(), line)? {
            now.insert(line.to_owned());
        }
    }
    Ok(crate::missing(frozen, &now))
}

/// Whether the parser gets past a line to a `--help` that follows it.
fn is_accepted(programs: &Programs, dir: &Path, line: &str) -> Result<bool> {
    let attempt = line.replace(VALUE, "=1");
    let words: Vec<&str> = attempt.split(' ').chain(["--help"]).collect();
    let output = programs.run(dir, &words)?;
    let rejects_value = String::from_utf8_lossy(&output.stderr).contains("invalid value '1'");
    Ok(output.status.success() || (line.ends_with(VALUE) && rejects_value))
}

fn subcommands(help: &str) -> impl Iterator<Item = &str> {
    let section =
        help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    let names = section.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !matches!(*name, "" | "help"))
}

fn flags(help: &str) -> Vec<String> {
    let (mut flags, mut long) = (Vec::new(), None);
    for line in help.lines().skip_while(|line| *line != "Options:") {
        let text = line.trim_start();
        if text.starts_with('-') && (2..=6).contains(&(line.len() - text.len())) {
            let synopsis = text.split("  ").next().unwrap_or(text);
            let value = if synopsis.contains('<') { VALUE } else { "" };
            for name in synopsis.split([',', ' ', '[', '.']).filter(|word| word.starts_with('-')) {
                long = Some(name);
                flags.extend((!matches!(name, "-h" | "--help")).then(|| format!("{name}{value}")));
            }
        }
        if let (Some(name), Some((_, values))) = (long, text.split_once("[possible values: ")) {
            flags.extend(values.trim_end_matches(']').split(", ").map(|value| format!("{name}={value}")));
        }
    }
    flags
}

#[cfg(test)]
mod tests {
    const HELP: &str = "\
Usage: tool [OPTIONS] <COMMAND>

Commands:
  status  What a store holds
  help    Print this message

Options:
  -o, --output <FILE>  Where it goes
      --by <BY>
          - not a flag [default: fuse] [possible values: fuse, ptrace]
      --json           Unlike --by <BY>, takes no value
  -h, --help           Print help
";

    #[test]
    fn help_is_read_as_subcommands_and_flags() {
        assert_eq!(super::subcommands(HELP).collect::<Vec<_>>(), ["status"]);
        let flags = ["-o <value>", "--output <value>", "--by <value>", "--by=fuse", "--by=ptrace", "--json"];
        assert_eq!(super::flags(HELP), flags);
    }
}
