//! `seawall metrics`: prints a running store's metrics in the Prometheus text format.

use std::io::Write;
use std::path::PathBuf;

use super::query_monitor;
use crate::exit::{Exit, Failure};

/// Print a running store's metrics in the Prometheus text format (read-only).
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The store's directory; the application must have started a monitor.
    dir: PathBuf,
}

impl Args {
    /// Damage shows in the metrics but not in the exit code, so that a collector keeps running.
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        query_monitor(&self.dir)?.write_prometheus(out)?;
        Ok(Exit::Ok)
    }
}
