//! What all parts of `targets` share: the disk, the length of the run and the executables that host the engines.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;

use crate::child::build;
use crate::engines::ENGINES;

/// The name of seawall in the earlier build.
pub(super) const EARLIER: &str = "earlier";

/// The length of a run.
#[derive(Clone, Copy, clap::Args)]
pub(super) struct Effort {
    /// Number of rounds [default: depends on the part; 5 for new stores].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Duration of one measurement of a new store or a cluster. Other durations scale with it.
    #[arg(long, default_value_t = 1.0, value_parser = parse_seconds)]
    pub(super) seconds: f64,
}

fn parse_seconds(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|seconds| (0.01..=3600.0).contains(seconds)).ok_or("expected 0.01 to 3600")
}

pub(super) struct Setup<'a> {
    pub(super) dir: &'a Path,
    effort: Effort,
    own: PathBuf,
    peers: Option<PathBuf>,
    earlier: Option<PathBuf>,
}

impl<'a> Setup<'a> {
    /// Builds the peers with the given features, if any are needed.
    pub(super) fn new(
        dir: &'a Path,
        effort: Effort,
        peers: Option<&[&str]>,
        earlier: Option<PathBuf>,
    ) -> anyhow::Result<Self> {
        let peers = peers.map(|features| build("peers", features)).transpose()?;
        Ok(Self { dir, effort, own: std::env::current_exe()?, peers, earlier })
    }

    pub(super) fn rounds(&self, default: u32) -> u32 {
        self.effort.rounds.unwrap_or(default)
    }

    /// Scales a default duration by `--seconds`.
    pub(super) fn scaled(&self, milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds).mul_f64(self.effort.seconds)
    }

    /// The executable that hosts an engine, and the engine's name there.
    pub(super) fn host<'e>(&self, engine: &'e str) -> anyhow::Result<(&Path, &'e str)> {
        if engine == EARLIER {
            return Ok((self.earlier.as_deref().context("there is no earlier build")?, "seawall"));
        }
        let is_peer = ENGINES.iter().any(|e| e.name == engine && e.peer.is_some());
        Ok((
            if is_peer { self.peers.as_deref().context("the peers were not built")? } else { &self.own },
            engine,
        ))
    }
}
