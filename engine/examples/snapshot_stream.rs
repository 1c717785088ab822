//! Streams a snapshot from a leader to a follower chunk by chunk, without ever holding all of it in memory.
//!
//! The first transfer is interrupted, which leaves the follower unchanged: nothing takes effect before `install`. The
//! second sends only the missing chunks, even though the follower has restarted.

use std::io::{self, BufRead, Write};
use std::path::Path;

use seawall::{CreateOptions, Engine, Entry, GroupId, Index, LogId, Options};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const GROUP: GroupId = GroupId(1);
const ROWS: u64 = 300_000;

/// Sends the leader's snapshot over a connection that breaks after `breaks_after` chunks. Only bytes and hashes are
/// exchanged.
fn transfer(leader: &Engine, follower: &Engine, breaks_after: usize) -> Result<()> {
    let (sender, receiver) = (leader.snapshot_sender(GROUP)?, follower.snapshot_receiver(GROUP));
    let manifest = sender.manifest();
    let missing = receiver.offer(&manifest)?;
    println!(
        "the follower has {} of {} chunks",
        sender.chunks().len() - missing.len(),
        sender.chunks().len()
    );
    for part in missing.iter().take(breaks_after) {
        receiver.put(&sender.chunk(part.hash)?)?;
    }
    receiver.install(receiver.finish(&manifest)?)?;
    Ok(())
}

fn node(parent: &Path, id: u64) -> Result<Engine> {
    let dir = parent.join(format!("node-{id}"));
    Engine::create(&dir, &CreateOptions { segment_bytes: 1 << 20, ..CreateOptions::new(7, id) })?;
    let (engine, _) = Engine::open(&dir, Options::default())?;
    engine.create_group(GROUP)?;
    Ok(engine)
}

fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (leader, follower) = (node(dir.path(), 1)?, node(dir.path(), 2)?);
    let rows = || (0..ROWS).map(|row| format!("row {row}"));
    leader.append(GROUP, &[Entry::command(1, 1, *b"fill the table")])?;
    leader.commit(GROUP, Index(1))?;
    let mut writer = leader.snapshot_writer(GROUP, LogId::new(1, 1), b"nodes 1 and 2")?;
    rows().try_for_each(|row| writeln!(writer, "{row}"))?;
    writer.publish()?;

    println!("{}", transfer(&leader, &follower, 2).expect_err("the snapshot has more than two chunks"));
    assert_eq!(follower.group(GROUP)?.snapshot, None);

    drop(follower);
    let (follower, _) = Engine::open(dir.path().join("node-2"), Options::default())?;
    transfer(&leader, &follower, usize::MAX)?;
    assert!(follower.snapshot_reader(GROUP)?.lines().map_while(io::Result::ok).eq(rows()));
    println!("installed {ROWS} rows; the log goes on at index {}", follower.group(GROUP)?.first);
    leader.close()?;
    Ok(follower.close()?)
}
