//! `seawall create`: makes a new store.
//!
//! I own the command line of creation. The library refuses a directory that holds anything; I add
//! nothing to that rule.

use std::io::Write;
use std::path::PathBuf;

use crashcheck_console::escape::path;
use crashcheck_console::values;
use seawall::{CreateOptions, Engine, Release};

use crate::exit::{Exit, Failure};
use crate::print::{base16, json};

/// Create a new, empty store (writes).
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The directory of the new store; missing or empty.
    dir: PathBuf,
    /// The cluster that the store belongs to.
    #[arg(long)]
    cluster: u64,
    /// The node within the cluster that the store belongs to.
    #[arg(long)]
    node: u64,
    /// The size of a segment file, in bytes or with a unit such as K, M or G [default: 64M].
    #[arg(long, value_name = "SIZE", value_parser = values::bytes::<u64>)]
    segment_bytes: Option<u64>,
    /// The size that segments begin with; with that of --segment-bytes none grows [default: 256K].
    #[arg(long, value_name = "SIZE", value_parser = values::bytes::<u64>)]
    first_segment_bytes: Option<u64>,
    /// The alignment unit, 512 or 4K [default: 4K].
    #[arg(long, value_name = "SIZE", value_parser = values::bytes::<u32>)]
    unit: Option<u32>,
    /// This node had a store, which is lost: each group votes only after it has caught up with the other nodes.
    #[arg(long)]
    replacement: bool,
    /// Use no format feature that this release lacks, so that the node can be rolled back to it (7ededbd).
    #[arg(long, value_name = "RELEASE", value_parser = release)]
    readable_by: Option<Release>,
    /// One JSON object instead of text.
    #[arg(long)]
    json: bool,
}

/// Parses a release's commit hash, abbreviated or in full.
fn release(text: &str) -> Result<Release, String> {
    Release::ALL.iter().copied().find(|release| text.starts_with(release.name())).ok_or_else(|| {
        let names: Vec<_> = Release::ALL.iter().map(|release| release.name()).collect();
        format!("a new store can be made readable by: {}", names.join(", "))
    })
}

impl Args {
    /// Creates the store and names it.
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let mut options = CreateOptions::new(self.cluster, self.node);
        options.segment_bytes = self.segment_bytes.unwrap_or(options.segment_bytes);
        options.first_segment_bytes = self.first_segment_bytes.unwrap_or(options.first_segment_bytes);
        options.unit = self.unit.unwrap_or(options.unit);
        options.replacement = self.replacement;
        let busy = crashcheck_console::busy("preparing segments");
        let builder = self.readable_by.into_iter().fold(Engine::builder(), seawall::Builder::readable_by);
        let identity = builder.create(&self.dir, &options).map_err(|e| Failure::store(&self.dir, e))?;
        drop(busy);
        if self.json {
            let store = base16(&identity.store);
            json(out, &serde_json::json!({ "cluster": self.cluster, "node": self.node, "store": store }))?;
            return Ok(Exit::Ok);
        }
        writeln!(
            out,
            "created {}: cluster {}, node {}, store {}",
            path(&self.dir),
            identity.cluster,
            identity.node,
            base16(&identity.store)
        )?;
        let meaning = if self.replacement {
            "a replacement: no group votes or takes entries until it has caught up with the other nodes"
        } else {
            "a new node, which has promised nothing; if it had a store before, remove this one and add --replacement"
        };
        writeln!(out, "{meaning}")?;
        Ok(Exit::Ok)
    }
}
