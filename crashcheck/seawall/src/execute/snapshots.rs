//! Helpers that put a snapshot into a store, through a writer or by transfer from a peer.
//!
//! Both call `issue` after all bytes are written and before the snapshot pointer is submitted.

use std::io::Write;

use seawall::vfs::Vfs;
use seawall::{CreateOptions, Engine, Error, SnapshotPointer};

use super::{create_options, open};
use crate::inject::FaultyVfs;
use crate::oracle::{Act, What};

/// Publishes or installs the operation's snapshot through a writer.
pub fn write_snapshot<V: Vfs>(
    engine: &Engine<V>,
    act: &Act,
    issue: impl FnOnce(),
) -> Result<SnapshotPointer, Error> {
    let (What::Snapshot(snapshot) | What::Install(snapshot)) = &act.what else {
        unreachable!("the action is a snapshot or an install");
    };
    let mut writer = engine.snapshot_writer(act.group, snapshot.id, &snapshot.membership)?;
    // `read_from` syncs several chunks at a time, so both ways of writing are exercised.
    let (is_install, content) = (matches!(act.what, What::Install(_)), &snapshot.content[..]);
    let written = if is_install { writer.write_all(content) } else { writer.read_from(content).map(drop) };
    written.map_err(|source| Error::Io { doing: "write", path: String::new(), source })?;
    issue();
    if is_install { writer.install() } else { writer.publish() }
}

/// Installs the snapshot on a peer and transfers it from there.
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
    let (sender, receiver) = (peer.snapshot_sender(act.group)?, engine.snapshot_receiver(act.group));
    for part in receiver.offer(&sender.manifest())? {
        receiver.put(&sender.chunk(part.hash)?)?;
    }
    let received = receiver.finish(&sender.manifest())?;
    issue();
    receiver.install(received)
}
