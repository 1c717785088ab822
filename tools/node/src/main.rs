//! The `seawall-node` command.

mod dev;

use std::process::exit;

use clap::Parser;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

/// A replicated key-value server that speaks a subset of etcd's v3 API. It is a reference, not a product.
#[derive(Parser)]
#[command(version)]
enum Command {
    /// Run one node
    Serve(seawall_node::Settings),
    /// Run three nodes on this machine
    Dev(dev::Settings),
    /// Found a new cluster from the stores and backups that are left, after a majority is lost for good
    Found(seawall_node::FoundSettings),
}

#[tokio::main]
async fn main() {
    // openraft logs every failed call to a peer. The node reports what needs attention.
    let levels = Targets::new().with_default(Level::WARN).with_target("seawall_node", Level::INFO);
    let levels = levels.with_target("seawall_openraft", Level::INFO);
    let levels = levels.with_target("openraft", tracing::level_filters::LevelFilter::OFF);
    tracing_subscriber::registry()
        .with(tracing_subscriber::fmt::layer().with_writer(std::io::stderr))
        .with(levels)
        .init();
    let result = match Command::parse() {
        Command::Serve(settings) => seawall_node::serve(settings, |log| log).await,
        Command::Dev(settings) => dev::run(settings).await,
        Command::Found(settings) => seawall_node::found(&settings),
    };
    if let Err(e) = &result {
        eprintln!("seawall-node: {e:#}");
    }
    // Dropping the runtime would wait for threads that may be stuck on the disk.
    exit(result.is_err().into());
}
