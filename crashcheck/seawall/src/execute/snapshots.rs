//! Puts a snapshot into a store by transfer from a peer.

use seawall::{CreateOptions, Engine, Error, SnapshotPointer};
use seawall_testkit::fixtures::receive;

use super::write_snapshot;
use crate::inject::FaultyVfs;
use crate::options::{create_options, open};
use crate::oracle::Act;

/// Installs the snapshot on a peer and transfers it from there. Calls `issue` as [`write_snapshot`] does.
pub(super) fn receive_snapshot(
    engine: &Engine<FaultyVfs>,
    act: &Act,
    issue: impl FnOnce(),
) -> Result<SnapshotPointer, Error> {
    let disk = FaultyVfs::default();
    Engine::create_in(&disk, &CreateOptions { node: 4, seed: Some([4; 16]), ..create_options(512) })?;
    let (peer, _) = open(&disk.0)?;
    peer.create_group(act.group)?;
    write_snapshot(&peer, act, || ())?;
    let received = receive(engine, act.group, &peer.snapshot_sender(act.group)?)?;
    issue();
    engine.snapshot_receiver(act.group).install(received)
}
