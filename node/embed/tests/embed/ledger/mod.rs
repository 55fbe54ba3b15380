//! The builds of a machine with two migrations. The manual shows the first two.

pub(crate) mod v1;
pub(crate) mod v2;

use crate::store::{Command, Store};
use embed::{CommandContext, DiskMachine, Machine, Migration, Records, Storage, StoreError};
use serde::{Deserialize, Serialize};

/// Version 3 counts the deposits since its migration.
#[derive(Default, Debug, Serialize, Deserialize)]
pub(crate) struct Counting<const HAS_OLD_CODE: bool = true> {
    pub(crate) ledger: v2::Ledger,
    pub(crate) deposits: u64,
}

impl<const HAS_OLD_CODE: bool> From<v2::Ledger> for Counting<HAS_OLD_CODE> {
    fn from(ledger: v2::Ledger) -> Self {
        Self { ledger, deposits: 0 }
    }
}

impl<const HAS_OLD_CODE: bool> Machine for Counting<HAS_OLD_CODE> {
    const NAME: &str = "ledger";
    const VERSION: u8 = 3;
    const VERSION_MIN: u8 = 3;
    const MIGRATION: Option<Migration<Self>> =
        if HAS_OLD_CODE { Some(Migration::from_older::<v2::Ledger>()) } else { None };
    type Command = (String, u32);
    type Query = v2::Query;
    type Reply = u64;

    fn apply(&mut self, at: CommandContext, command: (String, u32)) -> u64 {
        assert_eq!(at.version, 3);
        self.deposits += 1;
        self.ledger.apply(at, command)
    }

    fn query(&self, query: v2::Query) -> u64 {
        match query {
            v2::Query::Balance(name) if name == "deposits" => self.deposits,
            query => self.ledger.query(query),
        }
    }
}

/// The key under which [`Logging`] lists its migrations.
pub(crate) const MIGRATIONS: &str = "migrations";

/// A store on disk that appends each version to [`MIGRATIONS`].
pub(crate) struct Logging<const VERSION: u8, const VERSION_MIN: u8 = 1>(Store);

impl<const VERSION: u8, const VERSION_MIN: u8> DiskMachine for Logging<VERSION, VERSION_MIN> {
    const NAME: &str = "logging";
    const VERSION: u8 = VERSION;
    const VERSION_MIN: u8 = VERSION_MIN;
    type Command = Command;
    type Query = String;
    type Reply = Option<String>;
    type Record = (String, String);

    fn migrate(&mut self, version: u8) -> Result<(), StoreError> {
        let list = format!("{}{version}", self.query(MIGRATIONS.into())?.unwrap_or_default());
        let (term, index, log_time) = Default::default();
        let at = CommandContext { term, index, log_time, offset: 0, version };
        self.apply(at, Command::Put(MIGRATIONS.into(), list)).map(drop)
    }

    fn open(storage: Storage) -> Result<Self, StoreError> {
        Store::open(storage).map(Self)
    }

    fn apply(&mut self, at: CommandContext, command: Command) -> Result<Self::Reply, StoreError> {
        self.0.apply(at, command)
    }

    fn query(&self, key: String) -> Result<Self::Reply, StoreError> {
        self.0.query(key)
    }

    fn checkpoint(&mut self, mark: &[u8]) -> Result<(), StoreError> {
        self.0.checkpoint(mark)
    }

    fn mark(&self) -> Result<Vec<u8>, StoreError> {
        self.0.mark()
    }

    fn snapshot(&self) -> Result<Records<Self::Record>, StoreError> {
        self.0.snapshot()
    }

    fn clear(&mut self) -> Result<(), StoreError> {
        self.0.clear()
    }

    fn restore(&mut self, record: Self::Record) -> Result<(), StoreError> {
        self.0.restore(record)
    }
}
