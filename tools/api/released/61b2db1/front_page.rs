//! The Rust example on the front page of release 61b2db1, unchanged.

use seawall::{CreateOptions, Engine, Entry, GroupId, Index, Options, Outcome, Vote, WriteBatch};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let temporary = tempfile::tempdir()?;
    let dir = temporary.path().join("node-1");
    let group = GroupId(1);

    // Create the store once per node: cluster 7, node 1.
    Engine::create(&dir, &CreateOptions::new(7, 1))?;

    // Open it at every start. `is_alarm` is true if recovery found corrupt or missing data.
    let (engine, report) = Engine::open(&dir, Options::default())?;
    assert!(!report.is_alarm());
    engine.create_group(group)?;

    // A vote (term, rank, data) and two entries (index, term, data), all or nothing.
    let mut batch = WriteBatch::new();
    batch.vote(group, Vote::new(1, 0, *b"candidate 1"));
    batch.append(group, Entry::command(1, 1, *b"set x 1"));
    batch.append(group, Entry::command(2, 1, *b"set y 2"));
    let ticket = engine.write(batch)?; // the ticket reports when the batch is durable
    assert_eq!(ticket.wait(), Outcome::Durable);

    engine.commit(group, Index(2))?;
    let entries = engine.read(group, Index(1)..Index(3), 1 << 20)?; // up to 1 MiB
    assert_eq!(&entries[1].data[..], b"set y 2");
    engine.close()?;
    Ok(())
}
