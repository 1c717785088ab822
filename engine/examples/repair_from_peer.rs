//! A bit flips in an acknowledged entry. A scrub finds the entry, and it is repaired with a peer's copy.

use std::fs;
use std::path::Path;

use seawall::{CreateOptions, Engine, Entry, Error, GroupId, Index, Lost, Options, Vote};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const GROUP: GroupId = GroupId(1);

/// Fetches every lost entry from a peer. The store accepts only a copy that matches what it had acknowledged.
fn repair(engine: &Engine, peer: &Engine) -> Result<()> {
    while let Some(lost) = engine.lost().pop() {
        let Lost::Entries { group, from, to, .. } = lost else {
            return Err(format!("lost {lost}; install a snapshot from the leader").into());
        };
        println!("group {group} has lost entries {from} to {to}");
        engine.repair_range(group, &peer.read(group, from..to.next(), 1 << 20)?)?;
    }
    Ok(())
}

fn replica(dir: &Path, id: u64, entries: &[Entry]) -> Result<Engine> {
    Engine::create(dir, &CreateOptions { segment_bytes: 1 << 20, ..CreateOptions::new(7, id) })?;
    let (engine, _) = Engine::open(dir, Options::default())?;
    engine.create_group(GROUP)?;
    engine.append(GROUP, entries)?;
    Ok(engine)
}

/// Simulates disk corruption: flips a bit wherever a segment contains `needle`.
fn corrupt(dir: &Path, needle: &[u8]) -> Result<()> {
    for file in fs::read_dir(dir)? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "seg") {
            let mut bytes = fs::read(&path)?;
            if let Some(at) = bytes.windows(needle.len()).position(|window| window == needle) {
                bytes[at] ^= 1;
                fs::write(&path, bytes)?;
            }
        }
    }
    Ok(())
}

fn main() -> Result<()> {
    let (ours, theirs) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let entries: Vec<_> =
        (1..=5).map(|n| Entry::command(n, 1, format!("payment {n}").into_bytes())).collect();
    let peer = replica(theirs.path(), 2, &entries)?;
    replica(ours.path(), 1, &entries)?.close()?;
    corrupt(ours.path(), b"payment 3")?;

    // Opening does not verify every entry, but a scrub does. Run it as often as the disk can afford.
    let (engine, _) = Engine::open(&ours, Options::default())?;
    while !engine.scrub(1 << 20)?.wrapped {}
    let vote = || engine.save_vote(GROUP, Vote::new(2, 0, *b"node 2"));
    assert!(matches!(vote(), Err(Error::Blocked { .. })), "a group that has lost data must not vote");

    repair(&engine, &peer)?;
    vote()?;
    assert_eq!(engine.read(GROUP, Index(1)..Index(6), u64::MAX)?, entries);
    println!("repaired: the group votes again");
    peer.close()?;
    Ok(engine.close()?)
}
