//! A bit rots in an entry that was acknowledged. The store names the entry, and a peer gives it back.

use std::fs;
use std::path::Path;

use seawall::{CreateOptions, Engine, Entry, Error, GroupId, Index, Lost, Options, Vote};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const GROUP: GroupId = GroupId(1);

/// Asks a peer for every entry that is lost. The store takes none but the one that it had.
fn heal(engine: &Engine, peer: &Engine) -> Result<()> {
    while let Some(lost) = engine.lost().pop() {
        let Lost::Entries { group, from, to, .. } = lost else {
            return Err(format!("{lost:?} needs a snapshot of the leader").into());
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

/// What a disk may do: flips a bit where a segment holds these bytes.
fn rot(dir: &Path, needle: &[u8]) -> Result<()> {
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
    rot(ours.path(), b"payment 3")?;

    // An open does not read every entry. A scrub does; a host calls it at the rate that its disk can spare.
    let (engine, _) = Engine::open(&ours, Options::default())?;
    while !engine.scrub(1 << 20)?.wrapped {}
    let vote = || engine.save_vote(GROUP, Vote::new(2, 0, *b"node 2"));
    assert!(matches!(vote(), Err(Error::Blocked { .. })), "a group with a hole does not vote");

    heal(&engine, &peer)?;
    vote()?;
    assert_eq!(engine.read(GROUP, Index(1)..Index(6), u64::MAX)?, entries);
    println!("repaired: the group votes again");
    peer.close()?;
    Ok(engine.close()?)
}
