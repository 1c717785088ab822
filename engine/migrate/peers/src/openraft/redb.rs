//! A store on redb 5, in a single file: a table of entries and a table of metadata.

use std::ops::Range;
use std::path::Path;

use anyhow::{Result, bail};
use redb::{Database, ReadOnlyDatabase, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition};

use super::adapter::{Backend, Change, Id, Leader, State};
use crate::direction::{Mode, NODE};

const LOG: TableDefinition<u64, (Leader, &[u8])> = TableDefinition::new("log");
/// The vote with its committed flag, the committed and purged ids, and the node, each in the form of an id.
const META: TableDefinition<&str, Id> = TableDefinition::new("meta");

pub(crate) enum Store {
    Writable(Database),
    ReadOnly(ReadOnlyDatabase),
}

impl Store {
    fn begin_read(&self) -> Result<ReadTransaction> {
        Ok(match self {
            Self::Writable(database) => database.begin_read()?,
            Self::ReadOnly(database) => database.begin_read()?,
        })
    }

    fn meta(&self, key: &str) -> Result<Option<Id>> {
        Ok(self.begin_read()?.open_table(META)?.get(key)?.map(|value| value.value()))
    }
}

impl Backend for Store {
    fn open(path: &Path, mode: Mode) -> Result<(Self, u64)> {
        let mut builder = Database::builder();
        builder.set_cache_size(32 << 20);
        let store = match mode {
            // Reads do not verify checksums, so without this check a corrupt entry would be copied.
            Mode::Source => Self::ReadOnly(builder.set_check_integrity_on_open(true).open_read_only(path)?),
            Mode::Start if !path.exists() => return Self::open(path, Mode::Create(NODE)),
            Mode::Start => Self::Writable(builder.create(path)?),
            Mode::Create(node) => {
                let database = builder.create(path)?;
                let transaction = database.begin_write()?;
                transaction.open_table(LOG)?;
                transaction.open_table(META)?.insert("node", ((0, node), 0))?;
                transaction.commit()?;
                Self::Writable(database)
            }
        };
        let node = store.meta("node")?.map_or(0, |((_, node), _)| node);
        Ok((store, node))
    }

    fn state(&self) -> Result<State> {
        let table = self.begin_read()?.open_table(LOG)?;
        let last = table.last()?.map(|(index, value)| (value.value().0, index.value()));
        let vote = self.meta("vote")?.map(|(leader, committed)| (leader, committed == 1));
        Ok(State { vote, committed: self.meta("committed")?, purged: self.meta("purged")?, last })
    }

    fn read(&self, range: Range<u64>) -> Result<Vec<(Id, Vec<u8>)>> {
        let (table, mut entries) = (self.begin_read()?.open_table(LOG)?, Vec::new());
        for found in table.range(range)? {
            let (index, value) = found?;
            let (leader, payload) = value.value();
            entries.push(((leader, index.value()), payload.to_vec()));
        }
        Ok(entries)
    }

    fn write(&mut self, change: Change) -> Result<()> {
        let Self::Writable(database) = self else { bail!("the store is open read-only") };
        let transaction = database.begin_write()?;
        let (mut log, mut meta) = (transaction.open_table(LOG)?, transaction.open_table(META)?);
        match change {
            Change::Vote((leader, committed)) => drop(meta.insert("vote", (leader, u64::from(committed)))?),
            Change::Commit(id) => drop(meta.insert("committed", id)?),
            Change::Append(entries) => {
                for ((leader, index), payload) in &entries {
                    log.insert(index, (*leader, &payload[..]))?;
                }
            }
            Change::Truncate(from) => log.retain_in(from.., |_, _| false)?,
            Change::Purge(upto) => {
                meta.insert("purged", upto)?;
                log.retain_in(..=upto.1, |_, _| false)?;
            }
        }
        drop((log, meta));
        Ok(transaction.commit()?)
    }
}
