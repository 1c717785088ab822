//! Standard output that ignores a closed pipe, so that a command goes on to its verdict and its exit code.

use std::io;

use serde_json::Value;

pub(super) fn print(text: &str) -> anyhow::Result<()> {
    unless_closed(crashcheck_console::print(text))
}

pub(super) fn print_json(json: bool, value: &Value) -> anyhow::Result<()> {
    unless_closed(crashcheck_console::print_json(json, value))
}

fn unless_closed(printed: anyhow::Result<()>) -> anyhow::Result<()> {
    match printed {
        Err(e) if e.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::BrokenPipe) => {
            Ok(())
        }
        printed => printed,
    }
}
