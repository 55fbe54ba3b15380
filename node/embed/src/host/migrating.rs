//! A machine in memory whose type changes with the agreed version. Until then it is the older build in all that other
//! nodes can see: its replies, its snapshots and its checksums. Next: `crate::migration` for the user's side.

use super::Build;
use super::backend::Backend;
use crate::built_in::{BuiltIn, EntryContext};
use crate::codec::fingerprint::Fingerprint;
use crate::context::CommandContext;
use crate::disk::{Records, StoreError};
use crate::replicable::MemoryState;
use crate::storage::Storage;
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use std::any::Any;

pub(super) struct Migrating {
    newest: Build,
    version: u8,
    /// Of the type for `version`.
    backend: Box<dyn Backend>,
}

impl Build {
    /// Opens the store. One in memory has the empty state of the [oldest version](Self::oldest_version).
    pub(crate) fn open(self, storage: Storage) -> Result<Box<dyn Backend>, StoreError> {
        match self.conversion {
            Some(_) => Ok(Box::new(Migrating::new(self, self.oldest_version())?)),
            None => (self.open_type)(storage),
        }
    }
}

impl Migrating {
    /// With the empty state of `version`.
    pub(super) fn new(newest: Build, version: u8) -> Result<Self, StoreError> {
        Ok(Self { newest, version, backend: (newest.at(version).open_type)(Storage::unused())? })
    }
}

impl Backend for Migrating {
    fn migrate(&mut self, _: LogIndex, version: u8) -> Result<bool, StoreError> {
        assert_eq!(version, self.version + 1, "no version is skipped");
        self.version = version;
        let build = self.newest.at(version);
        let Some(conversion) = build.conversion.filter(|_| build.version_min == version) else {
            return Ok(false);
        };
        self.backend = (conversion.convert)(self.backend.store_mut());
        Ok(true)
    }

    fn converted_copy(&self) -> Result<Option<Box<dyn Backend>>, StoreError> {
        if self.version >= self.newest.version_min {
            return Ok(None);
        }
        let mut copy = Self::new(self.newest, self.version)?;
        self.snapshot(false)?.try_for_each(|record| copy.restore(&record?))?;
        copy.finish_restore()?;
        for version in self.version + 1..=self.newest.version_min {
            copy.migrate(LogIndex::ZERO, version)?;
        }
        Ok(Some(copy.backend))
    }

    fn clear(&mut self, version: u8) -> Result<(), StoreError> {
        *self = Self::new(self.newest, version)?;
        Ok(())
    }

    fn advance(
        &mut self,
        index: LogIndex,
        now: Hlc,
        context: EntryContext,
    ) -> Result<(), StoreError> {
        self.backend.advance(index, now, context)
    }

    fn apply(
        &mut self,
        at: CommandContext,
        command: &[u8],
        reply_bytes_max: usize,
    ) -> Result<Vec<u8>, StoreError> {
        self.backend.apply(at, command, reply_bytes_max)
    }

    fn query(&self, query: &[u8]) -> Result<Vec<u8>, StoreError> {
        self.backend.query(query)
    }

    fn is_watch_ready(&self, watch: &[u8]) -> Result<bool, StoreError> {
        self.backend.is_watch_ready(watch)
    }

    fn next_deadline(&self) -> Result<Option<Hlc>, StoreError> {
        self.backend.next_deadline()
    }

    fn checkpoint(&mut self, mark: &[u8]) -> Result<(), StoreError> {
        self.backend.checkpoint(mark)
    }

    fn mark(&self) -> Result<Vec<u8>, StoreError> {
        self.backend.mark()
    }

    fn snapshot(&self, verify: bool) -> Result<Records<Vec<u8>>, StoreError> {
        self.backend.snapshot(verify)
    }

    fn fingerprints(&self) -> Result<Records<Fingerprint>, StoreError> {
        self.backend.fingerprints()
    }

    fn restore(&mut self, record: &[u8]) -> Result<(), StoreError> {
        self.backend.restore(record)
    }

    fn finish_restore(&mut self) -> Result<(), StoreError> {
        self.backend.finish_restore()
    }

    fn in_memory(&self) -> Option<&dyn MemoryState> {
        self.backend.in_memory()
    }

    fn built_in(&mut self) -> Option<&mut dyn BuiltIn> {
        None
    }

    fn store(&self) -> &dyn Any {
        self.backend.store()
    }

    fn store_mut(&mut self) -> &mut dyn Any {
        self.backend.store_mut()
    }
}
