//! A snapshot goes from a leader to a follower through a socket, and is never in memory as a whole.
//!
//! The first transfer breaks off. That leaves the follower as it was: nothing counts before `install`.

use std::io::{self, BufRead, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use seawall::{CreateOptions, Engine, Entry, GroupId, Index, LogId, Options};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const GROUP: GroupId = GroupId(1);
const ROWS: u64 = 300_000;

/// Sends the leader's snapshot over a connection that breaks after so many bytes.
fn transfer(leader: &Engine, follower: &Engine, breaks_after: u64) -> Result<()> {
    let reader = leader.snapshot_reader(GROUP)?;
    // What a leader's first message says.
    let (id, membership, length) = (reader.id(), reader.membership().to_vec(), reader.len());
    let (mut near, mut far) = UnixStream::pair()?;
    let sender = std::thread::spawn(move || io::copy(&mut reader.take(breaks_after), &mut near));

    let mut writer = follower.snapshot_writer(GROUP, id, &membership)?;
    let received = io::copy(&mut far, &mut writer)?;
    sender.join().map_err(|_| "the sender panicked")??;
    // The store cannot know where the stream should end: the host checks that.
    if received != length {
        return Err(format!("the connection broke after {received} of {length} bytes").into());
    }
    writer.install()?;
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

    println!("{}", transfer(&leader, &follower, 2_000_000).expect_err("it is longer"));
    assert_eq!(follower.snapshot(GROUP)?, None);

    transfer(&leader, &follower, u64::MAX)?;
    assert!(follower.snapshot_reader(GROUP)?.lines().map_while(io::Result::ok).eq(rows()));
    println!("installed {ROWS} rows; the log goes on at index {}", follower.group(GROUP)?.first);
    leader.close()?;
    Ok(follower.close()?)
}
