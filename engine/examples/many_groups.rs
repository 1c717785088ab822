//! Many groups in one store, with Tokio. Each group's task awaits its own tickets, and all of them share the fsyncs.
//!
//! A ticket is a plain future that works with any executor. Call blocking methods such as `create`, `open` and `close`
//! outside the runtime.

use std::sync::Arc;

use seawall::{CreateOptions, Engine, Entry, GroupId, Index, Options, Outcome, WriteBatch};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const GROUPS: u64 = 500;
const ENTRIES: u64 = 10;

async fn follow(engine: Arc<Engine>, group: GroupId) -> Result<()> {
    // The claim rejects a second task that is given the same group by mistake.
    let _claim = engine.claim(group)?;
    for index in 1..=ENTRIES {
        let mut batch = WriteBatch::new();
        if index == 1 {
            batch.create_group(group);
        }
        batch.append(group, Entry::command(index, 1, format!("{group}/{index}").into_bytes()));
        let outcome = engine.write(batch)?.await;
        if outcome != Outcome::Durable {
            return Err(format!("entry {index} of group {group} is {outcome:?}").into());
        }
        // A follower would now acknowledge the entry to its leader.
    }
    Ok(())
}

fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    Engine::create(&dir, &CreateOptions { segment_bytes: 4 << 20, ..CreateOptions::new(7, 1) })?;
    let engine = Arc::new(Engine::open(&dir, Options::default())?.0);

    tokio::runtime::Runtime::new()?.block_on(async {
        let tasks: JoinSet<_> = (1..=GROUPS).map(|group| follow(engine.clone(), GroupId(group))).collect();
        tasks.join_all().await.into_iter().collect::<Result<()>>()
    })?;

    for group in 1..=GROUPS {
        assert_eq!(engine.group(GroupId(group))?.durable_last, Index(ENTRIES));
    }
    println!("{GROUPS} groups are durable through index {ENTRIES}");
    Ok(Arc::into_inner(engine).ok_or("a task still holds the store")?.close()?)
}
