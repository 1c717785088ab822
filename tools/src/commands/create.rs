//! `seawall create`: creates an empty store.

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
    /// Directory for the new store; must be empty or not exist.
    dir: PathBuf,
    /// Cluster ID.
    #[arg(long)]
    cluster: u64,
    /// Node ID within the cluster: a number, or the string ID of an openraft node.
    #[arg(long, value_parser = super::node_id)]
    node: u64,
    /// Size of a segment file, in bytes or with a unit such as K, M or G [default: 64M].
    #[arg(long, value_name = "SIZE", value_parser = values::bytes::<u64>)]
    segment_bytes: Option<u64>,
    /// Size of the first segments; later ones grow up to --segment-bytes [default: 256K].
    #[arg(long, value_name = "SIZE", value_parser = values::bytes::<u64>)]
    first_segment_bytes: Option<u64>,
    /// Write alignment, 512 or 4K [default: 4K].
    #[arg(long, value_name = "SIZE", value_parser = values::bytes::<u32>)]
    unit: Option<u32>,
    /// Replace a node's lost store: each group must catch up with its peers before it votes again.
    #[arg(long)]
    replacement: bool,
    /// Use only format features that this release can read, so that the node can be rolled back to it (7ededbd, ea81978, 8781872 or 61b2db1).
    #[arg(long, value_name = "RELEASE", value_parser = release)]
    readable_by: Option<Release>,
    /// Print one JSON object instead of text.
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
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let mut options = CreateOptions::new(self.cluster, self.node);
        options.segment_bytes = self.segment_bytes.unwrap_or(options.segment_bytes);
        options.first_segment_bytes = self.first_segment_bytes.unwrap_or(options.first_segment_bytes);
        options.unit = self.unit.unwrap_or(options.unit);
        options.replacement = self.replacement;
        let busy = crashcheck_console::busy("preallocating segments");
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
            "a replacement: no group votes or accepts entries until it has caught up with its peers"
        } else {
            "this store is for a new node; if the node had a store before, remove this one and add --replacement"
        };
        writeln!(out, "{meaning}")?;
        Ok(Exit::Ok)
    }
}
