//! Writes one cluster's log into the directory of a new cluster: the part that `rescue` and `backup::restore` share.
//!
//! Owns the order of the writes. Every record is resealed with the new cluster's checksum seed, and the last entry
//! makes the new node the only member. The identity is written last, so that no node starts from an interrupted copy.
//! Never reads the source. Next: `recovery` for how the result is opened.

use crate::hlc::Hlc;
use crate::ids::LogIndex;
use crate::limits::Limits;
use crate::raft::{
    HardState, IoId, LogPosition, Membership, Persist, Reset, Snapshot, SnapshotWrite,
};
use crate::record::{EntryKind, Record, RecordBuilder};
use crate::storage::directory::{create_log, write_identity};
use crate::storage::disk::{Disk, DiskOp, FileName, JobId};
use crate::storage::error::StorageError;
use crate::storage::format::Owner;
use crate::storage::identity::Identity;
use crate::storage::store::Store;
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

/// Writes a whole log for a new cluster, with blocking calls.
pub struct LogWriter<'a, D: Disk> {
    store: Store,
    target: &'a mut D,
    identity: &'a Identity,
    io: IoId,
    hard_state: HardState,
}

impl<'a, D: Disk> LogWriter<'a, D> {
    /// Begins in an empty directory.
    pub fn begin(
        target: &'a mut D,
        identity: &'a Identity,
        hard_state: HardState,
    ) -> Result<Self, StorageError> {
        let owner = Owner::of(identity.whose());
        create_log(target, &owner, |_, _| false)?;
        target.perform(&DiskOp::SyncDirectory)?;
        let store = Store::empty(owner, &Limits::default());
        let hard_state = HardState { voted_for: None, ..hard_state };
        Ok(Self { store, target, identity, io: IoId(0), hard_state })
    }

    /// Writes the snapshot and resets the log to begin after `base`.
    pub fn write_snapshot(
        &mut self,
        snapshot: Snapshot,
        base: LogPosition,
    ) -> Result<(), StorageError> {
        let index = snapshot.meta.last.index;
        self.store.save_snapshot(snapshot);
        self.reset(index, base)
    }

    /// Writes a part of the snapshot, for a [`reset`](Self::reset) to follow the last.
    pub(crate) fn write_snapshot_step(&mut self, write: SnapshotWrite) -> Result<(), StorageError> {
        self.store.write_snapshot(write);
        self.perform_all()
    }

    /// Resets the log to begin after `base`, with the snapshot up to `snapshot`.
    pub(crate) fn reset(
        &mut self,
        snapshot: LogIndex,
        base: LogPosition,
    ) -> Result<(), StorageError> {
        self.persist(Some(Box::new(Reset { snapshot, base })), Vec::new())
    }

    /// Writes the next entries of the log.
    pub(crate) fn write(&mut self, records: &[Record]) -> Result<(), StorageError> {
        let records = records.iter().map(|record| self.reseal(record)).collect();
        self.persist(None, records)
    }

    /// Writes entries from before the log's first.
    pub fn archive(&mut self, records: &[Record]) -> Result<(), StorageError> {
        self.store.archive(records.iter().map(|record| self.reseal(record)).collect());
        self.perform_all()
    }

    /// Appends the entry that makes the new node the only member, with a later term and stamp than all others. Then
    /// writes the snapshot, unless it is already saved, and the identity.
    pub fn finish(
        mut self,
        snapshot: Option<Snapshot>,
        last: LogPosition,
        last_stamp: Hlc,
    ) -> Result<(), StorageError> {
        let founder = vec![(self.identity.node, self.identity.address.clone())];
        let mut builder = RecordBuilder::default();
        builder.payload_mut().extend(Membership::founding(founder).encode());
        let (seed, group) = (self.store.record_seed(), self.identity.group);
        let (index, term, stamp) = (last.index.next(), last.term.next(), last_stamp.next());
        let only_member = builder.seal(seed, group, index, term, stamp, EntryKind::Membership);
        self.hard_state.term = term;
        self.persist(None, vec![only_member])?;
        let is_there =
            |snapshot: &Snapshot| self.store.keeps(FileName::Snapshot(snapshot.meta.last.index));
        if let Some(snapshot) = snapshot.filter(|snapshot| !is_there(snapshot)) {
            self.store.save_snapshot(snapshot);
            self.perform_all()?;
        }
        write_identity(self.target, self.identity)
    }

    fn persist(
        &mut self,
        reset: Option<Box<Reset>>,
        records: Vec<Record>,
    ) -> Result<(), StorageError> {
        self.io = IoId(self.io.0 + 1);
        let hard_state = self.hard_state;
        self.store.persist(Persist { io: self.io, hard_state, reset, records });
        self.perform_all()
    }

    fn perform_all(&mut self) -> Result<(), StorageError> {
        while let Some(job) = self.store.next_write(JobId(1)) {
            job.perform(self.target).result?;
            self.store.write_done();
        }
        Ok(())
    }

    fn reseal(&self, record: &Record) -> Record {
        let payload = record.payload();
        let mut builder =
            RecordBuilder::with_capacity(record.bytes().len()).paged(record.is_paged());
        builder.payload_mut().extend_from_slice(payload);
        let (index, term, hlc, kind) = (record.index(), record.term(), record.hlc(), record.kind());
        let seed = self.store.record_seed();
        let sealed = builder.seal(seed, self.identity.group, index, term, hlc, kind);
        assert_eq!(sealed.bytes().len(), record.bytes().len());
        sealed
    }
}
