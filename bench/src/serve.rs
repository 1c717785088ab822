//! The protocol of a child process: one JSON line when its store is open, then one for each request on standard input.
//!
//! A separate process isolates each engine's threads, memory and descriptors, and lets the parent trace its system calls.

use std::io::{BufRead, Write};
use std::path::Path;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::subject::Subject;

/// Opens an engine by name in a directory, with a number of groups.
pub type Open = fn(&str, &Path, u64) -> anyhow::Result<Arc<dyn Subject>>;

/// Reports that the store is open, then answers requests until standard input ends.
pub(crate) fn answer<Q: DeserializeOwned, A: Serialize>(
    opened: &impl Serialize,
    mut answer: impl FnMut(Q) -> anyhow::Result<A>,
) -> anyhow::Result<()> {
    // Standard output is flushed at the end of each line.
    let mut out = std::io::stdout().lock();
    writeln!(out, "{}", serde_json::to_string(opened)?)?;
    for line in std::io::stdin().lock().lines() {
        let answer = answer(serde_json::from_str(&line?)?)?;
        writeln!(out, "{}", serde_json::to_string(&answer)?)?;
    }
    Ok(())
}
