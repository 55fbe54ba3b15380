//! A key-value store in redb, as a machine that keeps its state on disk.

use posthaste::machine::{CommandContext, DiskMachine, Records, Storage, StoreError, StoreFile};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use serde::{Deserialize, Serialize};
use std::io;

const VALUES: TableDefinition<'_, &str, &str> = TableDefinition::new("values");
const MARK: TableDefinition<'_, (), &[u8]> = TableDefinition::new("mark");
const CACHE_BYTES: usize = 64 * 1024 * 1024;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Put(String, String),
    Remove(String),
}

pub(crate) struct Store {
    /// All changes since the last checkpoint; `None` only while they are committed.
    changes: Option<WriteTransaction>,
    database: Database,
    /// How many commands and records this process has put into the store. No part of the state.
    pub(crate) writes: u64,
}

impl Store {
    fn changes(&self) -> Result<&WriteTransaction, StoreError> {
        Ok(self.changes.as_ref().ok_or("a commit has failed")?)
    }
}

impl DiskMachine for Store {
    const NAME: &str = "disk store";
    type Command = Command;
    type Query = String;
    /// The key's value. A command gets `None`: its reply is remembered for retries, and so should be small.
    type Reply = Option<String>;
    type Record = (String, String);

    fn open(storage: Storage) -> Result<Self, StoreError> {
        let database = Database::builder()
            .set_cache_size(CACHE_BYTES)
            .create_with_backend(Backend(storage.file()?))?;
        Ok(Self { changes: Some(database.begin_write()?), database, writes: 0 })
    }

    fn apply(&mut self, _: CommandContext, command: Command) -> Result<Option<String>, StoreError> {
        self.writes += 1;
        let mut values = self.changes()?.open_table(VALUES)?;
        match command {
            Command::Put(key, value) => values.insert(&*key, &*value)?,
            Command::Remove(key) => values.remove(&*key)?,
        };
        Ok(None)
    }

    fn query(&self, key: String) -> Result<Option<String>, StoreError> {
        Ok(self.changes()?.open_table(VALUES)?.get(&*key)?.map(|value| value.value().to_owned()))
    }

    fn checkpoint(&mut self, mark: &[u8]) -> Result<(), StoreError> {
        let mut changes = self.changes.take().ok_or("a commit has failed")?;
        changes.open_table(VALUES)?;
        changes.open_table(MARK)?.insert((), mark)?;
        // Otherwise redb reads the whole file after a crash.
        changes.set_quick_repair(true);
        changes.commit()?;
        self.changes = Some(self.database.begin_write()?);
        Ok(())
    }

    fn mark(&self) -> Result<Vec<u8>, StoreError> {
        Ok(self
            .changes()?
            .open_table(MARK)?
            .get(())?
            .map_or_else(Vec::new, |mark| mark.value().to_vec()))
    }

    fn snapshot(&self) -> Result<Records<(String, String)>, StoreError> {
        let all = self.database.begin_read()?.open_table(VALUES)?.range::<&str>(..)?;
        Ok(Box::new(all.map(|entry| {
            Ok(entry.map(|(key, value)| (key.value().to_owned(), value.value().to_owned()))?)
        })))
    }

    fn clear(&mut self) -> Result<(), StoreError> {
        self.changes()?.delete_table(VALUES)?;
        Ok(())
    }

    fn restore(&mut self, (key, value): (String, String)) -> Result<(), StoreError> {
        self.writes += 1;
        self.changes()?.open_table(VALUES)?.insert(&*key, &*value)?;
        Ok(())
    }
}

/// Gives redb the node's file, so that the simulator can take its power.
#[derive(Debug)]
struct Backend(StoreFile);

impl redb::StorageBackend for Backend {
    fn len(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_size(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, data)
    }
}
