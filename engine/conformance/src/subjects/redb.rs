//! A store on redb: a table of entries, a table of metadata, and one write transaction per call with the default
//! durability.
//!
//! On the simulated disk, a custom backend forwards redb's I/O. Its file is created, and the directory synced, before redb
//! sees it. With `syncs` off, the backend skips fsync, so the store acknowledges from the page cache.

use std::fmt;
use std::io;

use crate::cases::Subject;
use crate::place::Place;
use crate::store::{Done, Ends, Entry, Id, Store, Vote};
use redb::{
    Database, Key, ReadOnlyDatabase, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition,
    TableError, Value, WriteTransaction,
};
use seawall::vfs::mem::{MemFile, MemVfs};
use seawall::vfs::{self, Access, File, Vfs};

/// Terms and payloads by index.
const LOG: TableDefinition<u64, (u64, &str)> = TableDefinition::new("log");
/// The vote, and the purged and committed ids, two numbers each.
const META: TableDefinition<&str, (u64, u64)> = TableDefinition::new("meta");
const FILE: &str = "store.redb";

/// A redb store on the simulated disk or in a directory.
pub struct Redb {
    /// Whether fsync has any effect on the simulated disk.
    pub syncs: bool,
}

impl Subject for Redb {
    fn open(&self, place: &Place) -> io::Result<Box<dyn Store>> {
        let database = match place {
            Place::Simulated(disk) => {
                Database::builder().create_with_backend(Backend::open(disk, self.syncs)?)
            }
            Place::Directory { path, .. } => Database::create(path.join(FILE)),
        };
        Ok(Box::new(Opened::Writable(database.map_err(io::Error::other)?)))
    }
}

/// The error of a backend in redb 4.
type BackendError = io::Error;

struct Backend {
    file: MemFile,
    syncs: bool,
}

impl Backend {
    fn open(disk: &MemVfs, syncs: bool) -> Result<Self, BackendError> {
        let file = match disk.open(FILE, Access::ReadWrite) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                let file = disk.create(FILE)?;
                disk.sync_dir("")?;
                file
            }
            other => other?,
        };
        Ok(Self { file, syncs })
    }
}

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a file on a simulated disk")
    }
}

fn converted<T, E: From<io::Error>>(result: io::Result<T>) -> Result<T, E> {
    result.map_err(E::from)
}

const _: () = {
    // redb 5 has its own `BackendError`, and this import then shadows the one above.
    use redb::*;

    impl StorageBackend for Backend {
        fn len(&self) -> Result<u64, BackendError> {
            converted(self.file.len())
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
            converted(vfs::read_exact_at(&self.file, out, offset))
        }

        fn set_len(&self, len: u64) -> Result<(), BackendError> {
            converted(self.file.set_len(len))
        }

        fn sync_data(&self) -> Result<(), BackendError> {
            converted(if self.syncs { self.file.sync_data() } else { Ok(()) })
        }

        fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
            converted(vfs::write_all_at::<MemVfs>(&self.file, data, offset))
        }
    }
};

/// The store in an open database.
#[doc(hidden)] // The migration tests open the database themselves. redb's types are not part of this crate's API.
pub enum Opened {
    Writable(Database),
    ReadOnly(ReadOnlyDatabase),
}

impl Opened {
    /// Runs one write transaction.
    fn write(&self, change: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>) -> io::Result<()> {
        let Self::Writable(database) = self else {
            return Err(io::Error::other("the store is open read-only"));
        };
        let transaction = database.begin_write().map_err(io::Error::other)?;
        change(&transaction).map_err(io::Error::other)?;
        transaction.commit().map_err(io::Error::other)
    }

    /// Runs one read transaction. A table that does not exist yet yields the default value.
    fn query<K: Key, V: Value, T: Default>(
        &self,
        table: TableDefinition<K, V>,
        query: impl FnOnce(ReadOnlyTable<K, V>) -> redb::Result<T>,
    ) -> io::Result<T> {
        let transaction = match self {
            Self::Writable(database) => database.begin_read(),
            Self::ReadOnly(database) => database.begin_read(),
        };
        match transaction.map_err(io::Error::other)?.open_table(table) {
            Err(TableError::TableDoesNotExist(_)) => Ok(T::default()),
            table => query(table.map_err(io::Error::other)?).map_err(io::Error::other),
        }
    }

    /// Reads a value of the metadata table.
    pub fn meta(&self, key: &str) -> io::Result<Option<(u64, u64)>> {
        self.query(META, |table| Ok(table.get(key)?.map(|value| value.value())))
    }

    /// Stores a value in the metadata table. Durable on return.
    pub fn save_meta(&self, key: &str, value: (u64, u64)) -> io::Result<()> {
        self.write(|transaction| Ok(transaction.open_table(META)?.insert(key, value).map(drop)?))
    }
}

impl Store for Opened {
    fn append(&mut self, entries: Vec<Entry>, done: Done) -> io::Result<()> {
        let written = self.write(|transaction| {
            let mut table = transaction.open_table(LOG)?;
            for entry in &entries {
                table.insert(entry.id.index, (entry.id.term, entry.payload.as_str()))?;
            }
            Ok(())
        });
        done(written);
        Ok(())
    }

    fn save_vote(&mut self, vote: Vote) -> io::Result<()> {
        self.save_meta("vote", (vote.term, vote.node))
    }

    fn vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.meta("vote")?.map(|(term, node)| Vote { term, node }))
    }

    fn save_committed(&mut self, committed: Id) -> io::Result<()> {
        self.save_meta("committed", (committed.term, committed.index))
    }

    fn committed(&mut self) -> io::Result<Option<Id>> {
        Ok(self.meta("committed")?.map(|(term, index)| Id { term, index }))
    }

    fn truncate(&mut self, from: u64) -> io::Result<()> {
        self.write(|transaction| Ok(transaction.open_table(LOG)?.retain_in(from.., |_, _| false)?))
    }

    fn purge(&mut self, upto: Id) -> io::Result<()> {
        self.write(|transaction| {
            transaction.open_table(META)?.insert("purged", (upto.term, upto.index))?;
            transaction.open_table(LOG)?.retain_in(..=upto.index, |_, _| false)?;
            Ok(())
        })
    }

    fn read(&mut self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        self.query(LOG, |table| {
            let mut found = Vec::new();
            for item in table.range(from..to.max(from))? {
                let (index, value) = item?;
                let (term, payload) = value.value();
                found.push(Entry { id: Id { term, index: index.value() }, payload: payload.to_owned() });
            }
            Ok(found)
        })
    }

    fn ends(&mut self) -> io::Result<Ends> {
        let purged = self.meta("purged")?.map(|(term, index)| Id { term, index });
        let last = self.query(LOG, |table| {
            Ok(table.last()?.map(|(index, value)| Id { term: value.value().0, index: index.value() }))
        })?;
        Ok((purged, last.or(purged)))
    }
}
