//! A plain write-ahead log without Raft: append, replay after a crash, and compact.
//!
//! The log is one group, and every entry has the same term. It needs no votes and no commit index.

use std::io::{self, Read, Write};
use std::path::Path;

use seawall::settings::RecoveryPolicy;
use seawall::{CreateOptions, Engine, Entry, GroupId, Options};

const LOG: GroupId = GroupId(1);
const TERM: u64 = 1;

/// A text that only grows.
struct Journal {
    engine: Engine,
    text: Vec<u8>,
}

impl Journal {
    /// Loads the snapshot, and replays the entries after it.
    fn open(dir: &Path) -> io::Result<Self> {
        // There is no peer to repair from, so a store that has lost data must not open.
        let (engine, _) =
            Engine::open(dir, Options { recovery: RecoveryPolicy::Refuse, ..Options::default() })?;
        if engine.groups().is_empty() {
            engine.create_group(LOG)?;
        }
        let log = engine.group(LOG)?;
        let mut text = Vec::new();
        let mut next = log.first;
        if let Some(snapshot) = log.snapshot {
            engine.snapshot_reader(LOG)?.read_to_end(&mut text)?;
            // After a crash between the snapshot and the compaction, the log still has the entries that it covers.
            next = snapshot.id.index.next();
        }
        while next <= log.last.index {
            for entry in engine.read(LOG, next..log.last.index.next(), 1 << 20)? {
                text.extend_from_slice(&entry.data);
                next = entry.id.index.next();
            }
        }
        Ok(Self { engine, text })
    }

    /// The change is durable before it is applied.
    fn append(&mut self, words: &str) -> io::Result<()> {
        let index = self.engine.group(LOG)?.last.index.next();
        self.engine.append(LOG, &[Entry::command(index.0, TERM, words.as_bytes())])?;
        self.text.extend_from_slice(words.as_bytes());
        Ok(())
    }

    /// Replaces all entries with a snapshot.
    fn compact(&self) -> io::Result<()> {
        let last = self.engine.group(LOG)?.last;
        let mut snapshot = self.engine.snapshot_writer(LOG, last, &[])?;
        snapshot.write_all(&self.text)?;
        snapshot.publish()?;
        Ok(self.engine.compact_prefix(LOG, last.index)?)
    }
}

fn main() -> io::Result<()> {
    let dir = tempfile::tempdir()?;
    // Only at installation. If a later start finds no store, the data is lost or its volume is not mounted.
    Engine::create(&dir, &CreateOptions::new(1, 1))?;

    let mut journal = Journal::open(dir.path())?;
    journal.append("one ")?;
    journal.append("two ")?;
    journal.compact()?;
    journal.append("three")?;
    drop(journal); // No `close`, as in a crash.

    let journal = Journal::open(dir.path())?;
    let first = journal.engine.group(LOG)?.first;
    assert_eq!((&journal.text[..], first.0), (&b"one two three"[..], 3));
    println!("after the crash: {}; the log begins at entry {first}", journal.text.escape_ascii());
    Ok(journal.engine.close()?)
}
