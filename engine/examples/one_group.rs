//! One group with its own state machine: apply committed entries, take a snapshot and recover after a crash.
//!
//! This is a single-node cluster, so an entry is committed as soon as it is durable. No async runtime is needed.

use std::collections::BTreeMap;
use std::path::Path;

use seawall::{CreateOptions, Engine, Entry, GroupId, Index, LogId, Options, Outcome, Vote, WriteBatch};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const GROUP: GroupId = GroupId(1);

/// Accounts and their balances.
struct Node {
    engine: Engine,
    term: u64,
    balances: BTreeMap<String, i64>,
    applied: LogId,
}

impl Node {
    /// On every start: load the snapshot, begin a new term and replay the committed entries after the snapshot.
    fn open(dir: &Path) -> Result<Self> {
        let (engine, report) = Engine::open(dir, Options { expect: Some((7, 1)), ..Options::default() })?;
        if !report.lost.is_empty() {
            return Err(format!("there is no peer to repair from: {report}").into());
        }
        if !engine.groups().contains(&GROUP) {
            engine.create_group(GROUP)?;
        }
        let group = engine.group(GROUP)?;
        let (balances, applied) = match group.snapshot {
            Some(snapshot) => (serde_json::from_reader(engine.snapshot_reader(GROUP)?)?, snapshot.id),
            None => (BTreeMap::new(), LogId::new(0, 0)),
        };
        let term = group.vote.map_or(1, |vote| vote.key.term.0 + 1);
        engine.save_vote(GROUP, Vote::new(term, 0, *b"node 1"))?;
        let mut node = Self { engine, term, balances, applied };
        node.apply(group.commit)?;
        Ok(node)
    }

    /// Returns to the client only when the entry is durable.
    fn deposit(&mut self, account: &str, amount: i64) -> Result<()> {
        let index = self.applied.index.next();
        let entry = Entry::command(index.0, self.term, serde_json::to_vec(&(account, amount))?);
        let mut batch = WriteBatch::new();
        batch.append(GROUP, entry).commit(GROUP, index);
        match self.engine.write(batch)?.wait() {
            Outcome::Durable => self.apply(index),
            Outcome::NotDurable => Err("the deposit was not stored; restart the node".into()),
            Outcome::Unknown => Err("the deposit may have been stored; restart the node and check".into()),
        }
    }

    fn apply(&mut self, commit: Index) -> Result<()> {
        while self.applied.index < commit {
            for entry in self.engine.read(GROUP, self.applied.index.next()..commit.next(), 1 << 20)? {
                let (account, amount): (String, i64) = serde_json::from_slice(&entry.data)?;
                *self.balances.entry(account).or_default() += amount;
                self.applied = entry.id;
            }
        }
        Ok(())
    }

    /// The snapshot comes first, because the store refuses to compact entries that no snapshot covers.
    fn compact(&self) -> Result<()> {
        let mut writer = self.engine.snapshot_writer(GROUP, self.applied, b"node 1")?;
        serde_json::to_writer(&mut writer, &self.balances)?;
        writer.publish()?;
        Ok(self.engine.compact_prefix(GROUP, self.applied.index)?)
    }
}

fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    Engine::create(&dir, &CreateOptions { segment_bytes: 1 << 20, ..CreateOptions::new(7, 1) })?;

    let mut node = Node::open(dir.path())?;
    node.deposit("rent", 100)?;
    node.deposit("food", 20)?;
    node.compact()?;
    node.deposit("rent", -30)?;
    drop(node); // No `close`, as in a crash.

    let node = Node::open(dir.path())?;
    assert_eq!((node.term, node.balances["rent"], node.balances["food"]), (2, 70, 20));
    println!("after the crash: {:?}", node.balances);
    Ok(node.engine.close()?)
}
