//! `seawall metrics`: how a store that runs stands, for Prometheus.
//!
//! I own the command line. Names and text are the monitor's.

use std::io::Write;
use std::path::PathBuf;

use super::ask;
use crate::exit::{Exit, Failure};

/// Print the metrics of a store that runs, as text for Prometheus (writes nothing).
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The store's directory; its host must have started a monitor.
    dir: PathBuf,
}

impl Args {
    /// Prints one reading. Damage is in the numbers and not in the exit code: a collector must go on.
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        ask(&self.dir)?.write_prometheus(out)?;
        Ok(Exit::Ok)
    }
}
