//! The state that makes retried or delayed calls harmless: records of completed calls and receives, and of when queues
//! were last deleted.
//!
//! Calls are kept under the name of their queue, so they outlive its purge and deletion. The number of deleted names is
//! unbounded, so names are hashed into a fixed number of buckets, and each bucket keeps only its last deletion. Next:
//! `verbs::repeats` for the rules.

use super::queue::watch_key;
use crate::legacy::Legacy;
use crate::store::expiring::{ExpiringRecord, ExpiringTable, Expiry, ScopedKeyHash};
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::encoding;
use engine::ids::{LeaseToken, LogIndex, Position};

/// The number of hash buckets for deleted queue names: enough that a queue's creation is seldom refused because another
/// name in its bucket was deleted.
const DELETED_NAME_BUCKETS: usize = 256;

/// The idempotency records of all queues.
#[derive(Debug)]
pub(crate) struct IdempotencyRecords {
    pub(crate) done: ExpiringTable<CallRecord>,
    pub(crate) receives: ExpiringTable<ReceiveRecord>,
    pub(crate) deletions: QueueDeletionTable,
}

impl IdempotencyRecords {
    pub(crate) fn new() -> Self {
        Self {
            done: ExpiringTable::new(),
            receives: ExpiringTable::new(),
            deletions: QueueDeletionTable::all_deleted_at(LogIndex::ZERO),
        }
    }

    /// The numbers of remembered calls and receives.
    pub(crate) fn call_and_receive_counts(&self) -> [u64; 2] {
        [self.done.records().len() as u64, self.receives.records().len() as u64]
    }
}

/// The stored result of an idempotent call, returned if the call is retried. Part of the snapshot format.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct CallRecord {
    pub(crate) key: ScopedKeyHash,
    pub(crate) end: Expiry,
    pub(crate) result: u64,
}

/// The messages that a receive has leased, stored so that a retry gets the same ones. Part of the snapshot format.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct ReceiveRecord {
    pub(crate) key: ScopedKeyHash,
    pub(crate) end: Expiry,
    pub(crate) token: LeaseToken,
    pub(crate) positions: Vec<Position>,
}

impl ExpiringRecord for CallRecord {
    fn key(&self) -> ScopedKeyHash {
        self.key
    }

    fn end(&self) -> Expiry {
        self.end
    }

    fn write(&self, _: Legacy, out: &mut Vec<u8>) {
        encoding::encode_into(self, out);
    }
}

impl ExpiringRecord for ReceiveRecord {
    fn key(&self) -> ScopedKeyHash {
        self.key
    }

    fn end(&self) -> Expiry {
        self.end
    }

    fn write(&self, _: Legacy, out: &mut Vec<u8>) {
        encoding::encode_into(self, out);
    }

    fn weight(&self) -> u64 {
        self.positions.len() as u64
    }
}

/// For each hash bucket of queue names, the log index of the last deletion of a queue in it. Part of the snapshot
/// format.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct QueueDeletionTable([LogIndex; DELETED_NAME_BUCKETS]);

impl QueueDeletionTable {
    /// Creates a table that reports every queue name as last deleted by the log entry at `index`.
    pub(crate) fn all_deleted_at(index: LogIndex) -> Self {
        Self([index; DELETED_NAME_BUCKETS])
    }

    pub(crate) fn record_deletion(&mut self, queue: &str, index: LogIndex) {
        self.0[bucket(queue)] = index;
    }

    /// The last entry that may have deleted a queue of this name.
    pub(crate) fn last_deletion_index(&self, queue: &str) -> LogIndex {
        self.0[bucket(queue)]
    }
}

fn bucket(queue: &str) -> usize {
    (watch_key(queue) % DELETED_NAME_BUCKETS as u64) as usize
}
