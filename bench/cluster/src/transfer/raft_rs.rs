//! The supervisor of a raft-rs replacement fetches a peer's snapshot.

use std::path::Path;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use seawall::{CreateOptions, Engine, Options};
use seawall_raft::{Group, Supervisor};

use super::Link;
use crate::measure::PATIENCE;

const NODES: [u64; 3] = [1, 2, 3];

fn open(dir: &Path, node: u64, replacement: bool) -> Result<Group> {
    let dir = dir.join(node.to_string());
    Engine::create(&dir, &CreateOptions { replacement, ..CreateOptions::new(1, node) })?;
    Ok(Group::open(&Arc::new(Engine::open(&dir, Options::default())?.0), 1)?)
}

pub(super) fn replace(dir: &Path, content: &[u8]) -> Result<Duration> {
    let source = open(dir, 1, false)?;
    source.bootstrap(&(NODES, []).into(), content)?;
    let peer = Supervisor::new(&source, 1);
    // This reads the members from the store.
    drop(peer.step(None, |_, _| None)?);
    let target = open(dir, 2, true)?;
    let supervisor = Supervisor::new(&target, 2).with_seeds(NODES);
    let link = Link::default();
    let call = |to, request: &[u8]| {
        (to == 1).then(|| {
            sleep(link.requests.arrival(request) - Instant::now());
            let reply = peer.serve(request);
            sleep(link.replies.arrival(&reply) - Instant::now());
            reply
        })
    };
    let begun = Instant::now();
    while target.snapshot_reader().is_err() {
        let action = supervisor.step_concurrently(None, call)?;
        ensure!(begun.elapsed() < 10 * PATIENCE, "the snapshot does not arrive: {action:?}");
    }
    let time = begun.elapsed();
    ensure!(
        target.snapshot_reader()?.len() == content.len() as u64,
        "the installed snapshot has another length"
    );
    Ok(time)
}
