//! `seawall upgrade`: does offline what the first writable open of an older store does.

use std::io::Write;
use std::path::PathBuf;

use crashcheck_console::escape::{path, word};
use seawall::{Engine, Feature, Options};

use super::open_read_only;
use crate::exit::{Exit, Failure};
use crate::print::json;

/// Upgrade a store from an older release, as opening it would (writes).
///
/// Only stores of release 948f855 need it. The log and the snapshots stay where they are, so it takes no longer than an
/// open and works on a full disk. Afterwards, older releases refuse the store as too new.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The store's directory.
    dir: PathBuf,
    /// Report what would be done, and write nothing.
    #[arg(long)]
    dry_run: bool,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

impl Args {
    /// Upgrades the store if it needs that. Corruption that recovery reports sets the exit code.
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let (store, mut report) = open_read_only(&self.dir)?;
        let needed = store.needs_upgrade();
        let upgraded = needed && !self.dry_run;
        if upgraded {
            let failed = |e| Failure::store(&self.dir, e);
            let _busy = crashcheck_console::busy("upgrading");
            let (engine, recovered) = Engine::open(&self.dir, Options::default()).map_err(failed)?;
            engine.close().map_err(failed)?;
            report = recovered;
        }
        let alarm = report.is_alarm();
        if self.json {
            json(out, &serde_json::json!({ "needed": needed, "upgraded": upgraded, "alarm": alarm }))?;
        } else {
            self.text(out, needed)?;
            if alarm {
                writeln!(out, "recovery reports: {}", word(&report.to_string()))?;
                writeln!(out, "next: `seawall verify` lists the damaged byte ranges")?;
            }
        }
        Ok(if alarm { Exit::Damage } else { Exit::Ok })
    }

    fn text(&self, out: &mut impl Write, needed: bool) -> std::io::Result<()> {
        let (dir, feature) = (path(&self.dir), Feature::LegacyChecksums.name());
        if !needed {
            return writeln!(out, "{dir}: nothing to convert; the store is in the current format");
        }
        let (action, refuse) =
            if self.dry_run { ("would be upgraded", "would refuse") } else { ("upgraded", "now refuse") };
        writeln!(out, "{dir}: {action} from release 948f855 by recording the feature {feature}")?;
        writeln!(out, "older releases {refuse} the store as too new")
    }
}
