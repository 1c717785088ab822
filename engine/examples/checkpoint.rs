//! Takes a checkpoint of a running store. Sealed segments and snapshots are hard-linked, so this is fast and cheap.
//!
//! Pass a directory to run it there. `crashcheck` can then record it, using the `durable-ack` lines as acknowledgements.

use std::io::Write;
use std::path::PathBuf;

use seawall::{CreateOptions, Engine, Entry, GroupId, Index, LogId, Options, Store};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const GROUP: GroupId = GroupId(1);

/// Appends an entry, seals its segment, takes a snapshot and compacts the earlier entries.
fn go_on(engine: &Engine, index: u64) -> Result<()> {
    engine.append(GROUP, &[Entry::command(index, 1, format!("entry {index}").into_bytes())])?;
    engine.seal_now()?;
    let mut writer = engine.snapshot_writer(GROUP, LogId::new(index, 1), b"node 1")?;
    write!(writer, "the state at {index}")?;
    writer.publish()?;
    Ok(engine.compact_prefix(GROUP, Index(index - 1))?)
}

fn main() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let home = std::env::args_os().nth(1).map_or(temporary.path().to_owned(), PathBuf::from);
    let (dir, copy) = (home.join("store"), home.join("checkpoint"));
    Engine::create(&dir, &CreateOptions { segment_bytes: 64 << 10, ..CreateOptions::new(7, 1) })?;
    let (engine, _) = Engine::open(&dir, Options::default())?;
    engine.create_group(GROUP)?;
    go_on(&engine, 1)?;
    println!("durable-ack the store has entry 1");

    let position = engine.checkpoint(&copy)?;
    println!("durable-ack the checkpoint is at position {position}");

    go_on(&engine, 2)?;
    go_on(&engine, 3)?;
    let (checkpoint, _) = Store::open_read_only(&copy)?;
    assert_eq!(checkpoint.read(GROUP, Index(1)..Index(2), u64::MAX)?[0].data[..], *b"entry 1");
    println!(
        "the store begins at entry {}, and the checkpoint still has entry 1",
        engine.group(GROUP)?.first
    );
    Ok(engine.close()?)
}
