//! The Rust example on the front page of release 948f855, unchanged.

use seawall::{CreateOptions, Engine, Entry, GroupId, Index, Options, Outcome, Vote, WriteBatch};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let temporary = tempfile::tempdir()?;
    let dir = temporary.path().join("node-1");
    let group = GroupId(1);

    // Once in the life of a node: cluster 7, node 1.
    Engine::create(&dir, &CreateOptions::new(7, 1))?;

    // At every start. The report says what recovery found.
    let (engine, report) = Engine::open(&dir, Options::default())?;
    assert!(!report.is_alarm());
    engine.create_group(group)?;

    // A vote and two entries, all or nothing.
    let mut batch = WriteBatch::new();
    batch.vote(group, Vote::new(1, 0, *b"candidate 1"));
    batch.append(group, Entry::command(1, 1, *b"set x 1"));
    batch.append(group, Entry::command(2, 1, *b"set y 2"));
    let ticket = engine.write(batch)?;
    assert_eq!(ticket.wait(), Outcome::Durable);

    engine.commit(group, Index(2))?;
    let entries = engine.read(group, Index(1)..Index(3), 1 << 20)?;
    assert_eq!(&entries[1].data[..], b"set y 2");
    engine.close()?;
    Ok(())
}
