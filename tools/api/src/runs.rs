//! Exit codes, JSON keys and metric names, observed by running commands.
//!
//! In `runs.txt` a line that starts with `$ ` is a shell command, and the indented lines below it are what the release
//! did. The commands run in order in one empty directory. Values are not compared, only names and types.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::Lines;
use crate::programs::Programs;

/// Ends a command that needs root and FUSE.
const NEEDS_ROOT: &str = "# needs root";

/// The frozen observations that the programs no longer produce.
pub(crate) fn missing(programs: &Programs, frozen: &str) -> Result<Vec<String>> {
    let dir = tempfile::tempdir()?;
    let mut differences = Vec::new();
    for run in frozen.split("\n$ ").skip(1) {
        let command = run.lines().next().unwrap_or_default();
        if command.ends_with(NEEDS_ROOT) && !has_root() {
            println!("SKIPPED: {command}");
            continue;
        }
        let now = observe(programs, dir.path(), command)?;
        let gone = run.lines().filter_map(|line| line.strip_prefix("  ")).filter(|line| !holds(line, &now));
        differences.extend(gone.map(|line| format!("had: {line}, from `{command}`")));
    }
    Ok(differences)
}

/// A key that was null may now have a value of any type.
fn holds(frozen: &str, now: &Lines) -> bool {
    let key = frozen.strip_suffix("present");
    now.contains(frozen) || key.is_some_and(|key| now.iter().any(|line| line.starts_with(key)))
}

/// The commands and comments of a `runs.txt`, with fresh observations.
pub(crate) fn freeze(programs: &Programs, runs: &str) -> Result<String> {
    ensure!(has_root(), "freezing needs root and /dev/fuse");
    ensure!(runs.starts_with("# "), "runs.txt must begin with a comment");
    let dir = tempfile::tempdir()?;
    let mut text = String::new();
    for line in runs.lines().filter(|line| !line.starts_with("  ")) {
        text += &format!("{line}\n");
        if let Some(command) = line.strip_prefix("$ ") {
            text.extend(observe(programs, dir.path(), command)?.iter().map(|seen| format!("  {seen}\n")));
        }
    }
    Ok(text)
}

fn has_root() -> bool {
    Path::new("/dev/fuse").exists() && Path::new("/proc/self").metadata().is_ok_and(|own| own.uid() == 0)
}

fn observe(programs: &Programs, dir: &Path, command: &str) -> Result<Lines> {
    let output = programs.run(dir, &["bash", "-o", "pipefail", "-c", command])?;
    let mut seen = names(&String::from_utf8_lossy(&output.stdout));
    seen.insert(format!("exit code {}", output.status.code().unwrap_or(-1)));
    Ok(seen)
}

/// The JSON keys and the Prometheus metrics in a program's output.
fn names(output: &str) -> Lines {
    let (mut seen, mut metric) = (Lines::new(), None);
    if let Ok(json) = serde_json::from_str(output) {
        keys(&json, "", &mut seen);
    }
    for line in output.lines() {
        if let Ok(json @ Value::Object(_)) = serde_json::from_str(line) {
            keys(&json, "", &mut seen);
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' '))
        {
            seen.insert(format!("metric {name} is a {kind}"));
            metric = Some(name);
        } else if let Some((name, (_, labels))) = metric.zip(line.split_once('{')) {
            let labels = labels.split(',').filter_map(|label| Some(label.split_once('=')?.0));
            seen.extend(labels.map(|label| format!("metric {name} has the label {label}")));
        }
    }
    seen
}

/// Adds a line for each key and its type. A key that is a number is data, and is listed as `*`.
fn keys(value: &Value, path: &str, seen: &mut Lines) {
    let kind = match value {
        Value::Null => "present",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(items) => {
            items.iter().for_each(|item| keys(item, &format!("{path}[]"), seen));
            "an array"
        }
        Value::Object(members) => {
            for (key, member) in members {
                let key = if key.parse::<u64>().is_ok() { "*" } else { key };
                keys(member, &format!("{path}.{key}"), seen);
            }
            "an object"
        }
    };
    if !path.is_empty() {
        seen.insert(format!("JSON {path} is {kind}"));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn output_is_read_as_names_and_types() {
        let output = "PASS\n{\"groups\":{\"7\":{\"lost\":[1]}}}\n# TYPE syncs counter\nsyncs{node=\"1\"} 4\n";
        let expected = [
            "JSON .groups is an object",
            "JSON .groups.* is an object",
            "JSON .groups.*.lost is an array",
            "JSON .groups.*.lost[] is a number",
            "metric syncs has the label node",
            "metric syncs is a counter",
        ];
        assert_eq!(Vec::from_iter(super::names(output)), expected);
    }
}
