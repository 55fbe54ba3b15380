//! The commands, queries and replies of a map.

use super::transaction::{Condition, Operation, Transaction, TransactionOutcome};
use crate::built_in::VERSION;
use crate::codec::shape::Shape;
use crate::error::MapError;
use serde::{Deserialize, Serialize};
use std::ops::Bound;

/// From this version on, locks have queues, and the store checks its quota and the variants in keys.
pub(super) const QUEUEING_VERSION: u8 = 3;

/// A value of a map.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entry<V> {
    /// The value.
    pub value: V,
    /// Identifies the write. Revisions rise across the whole map, so they serve as fencing tokens.
    pub revision: u64,
    /// When the entry expires, in milliseconds of log time since 1970.
    pub expires_at_millis: Option<u64>,
    /// The number of the lease with which the entry ends. For a lock, that is its fencing token.
    #[serde(default)]
    pub lease: Option<u64>,
}

/// Names a lease.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeaseId<K> {
    /// The key whose permissions apply to the lease.
    pub name: K,
    /// Unique in the map, and higher for a later lease.
    pub number: u64,
}

impl<K> LeaseId<K> {
    /// The id of a lease that another process holds, such as a lock's key and its fencing token.
    pub fn new(name: K, number: u64) -> Self {
        Self { name, number }
    }
}

/// A lease as the cluster has it; see [`Handle::leases`](crate::Handle::leases).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeaseInfo<K, V> {
    /// For a lock, its key and fencing token.
    pub id: LeaseId<K>,
    /// What it is for.
    pub kind: LeaseKind,
    /// The value of a lock's holder or waiter.
    pub value: Option<V>,
    /// How long it lasts after a renewal.
    pub ttl_millis: u64,
    /// When it ends unless it is renewed, in milliseconds of log time since 1970.
    pub expires_at_millis: u64,
    /// The number of keys that end with it.
    pub key_count: u64,
}

/// What a lease is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LeaseKind {
    /// It only has keys.
    Plain,
    /// It holds a lock.
    Holder,
    /// It waits for a lock.
    Waiter,
}

/// A write, removal or expiry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Change<K, V> {
    /// The key.
    pub key: K,
    /// The revision, which the changes of one transaction, or of the end of one lease, share.
    pub revision: u64,
    /// The new entry; `None` if the key was removed.
    pub entry: Option<Entry<V>>,
}

/// The first entries of a range, as of one revision.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page<K, V> {
    /// The entries, in the order of their keys.
    pub entries: Vec<(K, Entry<V>)>,
    /// The map's revision when they were read.
    pub revision: u64,
    /// Whether the range has further entries. For the next page, begin after the last key.
    pub has_more: bool,
}

/// A command of a map; see the methods of [`Handle`](crate::Handle).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the methods of the same names explain them")]
pub enum MapCommand<K, V> {
    Insert {
        key: K,
        value: V,
        ttl_millis: Option<u64>,
    },
    CompareAndSet {
        key: K,
        revision: Option<u64>,
        value: V,
        ttl_millis: Option<u64>,
    },
    Remove {
        key: K,
    },
    CompareAndRemove {
        key: K,
        revision: u64,
    },
    Commit(Transaction<K, V>),
    GrantLease {
        name: K,
        ttl_millis: u64,
    },
    RenewLease(LeaseId<K>),
    RevokeLease(LeaseId<K>),
    Lock {
        key: K,
        value: V,
        ttl_millis: u64,
    },
    SetHistoryLimit {
        bytes: u64,
    },
    LockOrWait {
        key: K,
        value: V,
        ttl_millis: u64,
    },
    #[doc(hidden)]
    DeclareKeyType {
        node: u64,
        shape: Option<Shape>,
    },
}

/// A query of a map; see the methods of [`Handle`](crate::Handle).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the methods of the same names explain them")]
pub enum MapQuery<K> {
    Get { key: K },
    Range { start: Bound<K>, end: Bound<K>, max: usize },
    Scan { start: Bound<K>, end: Bound<K>, max: usize },
    Changes { start: Bound<K>, end: Bound<K>, after: u64 },
    Lease(LeaseId<K>),
    Leases { start: Bound<K>, end: Bound<K>, from: u64 },
}

/// A reply of a map.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MapReply<K, V> {
    /// The revision of the new entry.
    Written(u64),
    /// Whether there was an entry to remove, or a lease to revoke.
    Removed(bool),
    /// The key's entry: the answer to a query, or the reason why a comparison has failed.
    Found(Option<Entry<V>>),
    /// A page of a range.
    Page(Vec<(K, Entry<V>)>),
    /// A page of a scan.
    Scanned(Page<K, V>),
    /// What a transaction has done.
    Committed(TransactionOutcome<V>),
    /// The number of the lease that was granted or renewed.
    Leased(u64),
    /// A page of the history.
    Changes {
        /// Oldest first.
        changes: Vec<Change<K, V>>,
        /// The revision up to which they are complete.
        revision: u64,
    },
    /// A setting was changed.
    Configured,
    /// The request had no effect.
    Refused(MapError),
    /// The number of a lease that waits for its lock.
    Waiting(u64),
    /// A page of the leases.
    Leases {
        /// Oldest first.
        leases: Vec<LeaseInfo<K, V>>,
        /// The number from which the next page begins, if there is one.
        next: Option<u64>,
    },
    /// The nodes that have declared their key type.
    #[doc(hidden)]
    Declared(Vec<u64>),
}

#[derive(Clone, Copy)]
pub(super) enum Access {
    Read,
    Write,
}

impl<K, V> MapCommand<K, V> {
    pub(super) fn version(&self) -> u8 {
        match self {
            Self::Insert { .. }
            | Self::CompareAndSet { .. }
            | Self::Remove { .. }
            | Self::CompareAndRemove { .. } => 1,
            Self::LockOrWait { .. } | Self::DeclareKeyType { .. } => QUEUEING_VERSION,
            _ => VERSION,
        }
    }

    /// The first result of `find` for any key that the command names.
    pub(super) fn find_in_keys<'a, T>(
        &'a self,
        find: impl Fn(Access, &'a K) -> Option<T>,
    ) -> Option<T> {
        let (reads, writes) = (|key| find(Access::Read, key), |key| find(Access::Write, key));
        match self {
            Self::Insert { key, .. }
            | Self::CompareAndSet { key, .. }
            | Self::Remove { key }
            | Self::CompareAndRemove { key, .. }
            | Self::Lock { key, .. }
            | Self::LockOrWait { key, .. }
            | Self::GrantLease { name: key, .. } => writes(key),
            Self::RenewLease(id) | Self::RevokeLease(id) => writes(&id.name),
            Self::SetHistoryLimit { .. } | Self::DeclareKeyType { .. } => None,
            Self::Commit(transaction) => {
                let conditions = transaction.when.iter().map(|condition| match condition {
                    Condition::Exists(key)
                    | Condition::Absent(key)
                    | Condition::Revision(key, _) => reads(key),
                    Condition::Held(id) => reads(&id.name),
                });
                let operations = transaction.operations().map(|operation| match operation {
                    Operation::Get(key) => reads(key),
                    Operation::Put(key, _) | Operation::Remove(key) => writes(key),
                    Operation::PutLeased(key, _, id) => writes(key).or_else(|| writes(&id.name)),
                });
                conditions.chain(operations).flatten().next()
            }
        }
    }
}

impl<K> MapQuery<K> {
    pub(super) fn keys(&self) -> (Bound<&K>, Bound<&K>) {
        match self {
            Self::Get { key } | Self::Lease(LeaseId { name: key, .. }) => {
                (Bound::Included(key), Bound::Included(key))
            }
            Self::Range { start, end, .. }
            | Self::Scan { start, end, .. }
            | Self::Leases { start, end, .. }
            | Self::Changes { start, end, .. } => (start.as_ref(), end.as_ref()),
        }
    }
}
