//! LMDB through heed: a memory-mapped copy-on-write B-tree. A commit writes the changed pages and syncs.

use std::ops::Bound;
use std::path::Path;

use ::heed::types::Bytes;
use ::heed::{CommitOrAbort, Database, Env, EnvOpenOptions};
use anyhow::Context;
use seawall_bench::subject::{Item, Subject, key, sum};

/// How far the map may grow.
const MAP_BYTES: usize = 16 << 30;

/// An environment with one database.
pub(crate) struct Peer {
    env: Env,
    entries: Database<'static, Bytes, Bytes>,
}

impl Peer {
    #[expect(unsafe_code, reason = "a mapping is unsafe by nature; nobody else opens this directory")]
    pub(crate) fn open(dir: &Path) -> anyhow::Result<Self> {
        // SAFETY: the directory is this process's own, and it is opened once.
        let env = unsafe { EnvOpenOptions::new().map_size(MAP_BYTES).open(dir)? };
        let created = env.create_databases_and_commit(env.write_txn()?, |opener, txn| {
            opener.create_database::<Bytes, Bytes>(txn, None).map(CommitOrAbort::<_, ()>::Commit)
        });
        let entries = created?.unwrap_commit();
        Ok(Self { env, entries })
    }
}

impl Subject for Peer {
    fn append(&self, items: &[Item]) -> anyhow::Result<()> {
        let mut txn = self.env.write_txn()?;
        for item in items {
            self.entries.put(&mut txn, &key(item.group, item.index), &item.data)?;
        }
        Ok(txn.commit()?)
    }

    fn read(&self, group: u64, first: u64, count: u64) -> anyhow::Result<u64> {
        let txn = self.env.read_txn()?;
        let (from, to) = (key(group, first), key(group, first + count));
        let range = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
        let mut bytes = 0;
        for found in self.entries.range(&txn, &range)? {
            bytes += found?.1.len() as u64;
        }
        Ok(bytes)
    }

    fn sum(&self, group: u64, index: u64) -> anyhow::Result<u64> {
        let txn = self.env.read_txn()?;
        self.entries.get(&txn, &key(group, index))?.map(sum).context("an entry is missing")
    }

    fn forget(&self, upto: &[(u64, u64)]) -> anyhow::Result<()> {
        let mut txn = self.env.write_txn()?;
        for (group, index) in upto {
            let (from, to) = (key(*group, 0), key(*group, *index));
            let range = (Bound::Included(&from[..]), Bound::Included(&to[..]));
            self.entries.delete_range(&mut txn, &range)?;
        }
        Ok(txn.commit()?)
    }
}
