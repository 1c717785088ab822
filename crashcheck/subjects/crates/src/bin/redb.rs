//! redb: each entry is a transaction, in a database that an earlier run made.
//!
//! An acknowledgement follows a commit with the default, `Durability::Immediate`. With `REDB_FILLER_MIB` set, `prepare`
//! also writes that much to another table, for measurements on a large file.

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;

use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use subjects::{ENTRIES, acknowledge, entry, main as run};

const TABLE: TableDefinition<u64, &[u8]> = TableDefinition::new("entries");
const FILLER: TableDefinition<u64, &[u8]> = TableDefinition::new("filler");

fn main() -> ExitCode {
    run(
        |dir| prepare(dir).map_err(|e| e.to_string()),
        |dir| workload(dir).map_err(|e| e.to_string()),
        |dir| find(dir).map_err(|e| e.to_string()),
    )
}

fn prepare(dir: &Path) -> Result<(), Box<dyn Error>> {
    let database = Database::create(dir.join("db"))?;
    let transaction = database.begin_write()?;
    transaction.open_table(TABLE)?;
    if let Ok(mib) = std::env::var("REDB_FILLER_MIB") {
        let mut filler = transaction.open_table(FILLER)?;
        for key in 0..mib.parse::<u64>()? * 1024 {
            filler.insert(key, &[b'f'; 1024][..])?;
        }
    }
    Ok(transaction.commit()?)
}

fn workload(dir: &Path) -> Result<(), Box<dyn Error>> {
    let database = Database::open(dir.join("db"))?;
    for number in 0..ENTRIES {
        let transaction = database.begin_write()?;
        transaction.open_table(TABLE)?.insert(u64::try_from(number)?, &*entry(number))?;
        transaction.commit()?;
        acknowledge(number)?;
    }
    Ok(())
}

fn find(dir: &Path) -> Result<Vec<Vec<u8>>, Box<dyn Error>> {
    let database = Database::open(dir.join("db"))?;
    let table = database.begin_read()?.open_table(TABLE)?;
    table.iter()?.map(|pair| Ok(pair?.1.value().to_vec())).collect()
}
