//! The replicated state of a map, and the rules of its commands.
//!
//! Until all members have version 2 there is no history, and a removal takes no revision, as in version 1.
//! Next: `leases` for locks, and `hosted` for what a node calls.

#[cfg(feature = "sim")]
mod audit;
mod capture;
mod hosted;
mod leases;
mod quota;

use super::history::{History, PAGE_BYTES};
use super::keys::{KeyRange, in_range, key_bytes};
use super::protocol::{Change, Entry, MapCommand, MapQuery, MapReply, Page, QUEUEING_VERSION};
use super::transaction::{Condition, Operation, Transaction, TransactionOutcome};
use super::watch_index::WatchIndex;
use crate::built_in::VERSION;
use crate::codec::{opaque::Opaque, shape::Shape};
use crate::error::MapError;
use crate::machine::Data;
use capture::Capture;
use engine::hlc::Hlc;
use engine::probes::LOCK_CONTENDED;
use leases::{Leadership, LeaseState};
use quota::Quota;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const PAGE_ENTRIES_MAX: usize = 1_024;
/// In version 1, the most entries that expire with one entry of the log.
const EXPIRIES_PER_LOG_ENTRY_MAX: usize = 1_024;
/// A longer time to live is cut to this, about a hundred years.
pub(super) const TTL_MILLIS_MAX: u64 = 100 * 365 * 24 * 60 * 60 * 1_000;
const TRANSACTION_STEPS_MAX: u64 = 1_024;
const LEASE_KEYS_MAX: u64 = 4_096;
const HISTORY_BYTES_MAX: u64 = 1 << 30;

/// Nodes keep `V` as [`Opaque`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "K: Data + Ord, V: Data")]
pub(super) struct Store<K, V> {
    pub(super) entries: BTreeMap<K, Entry<V>>,
    deadlines: BTreeSet<(u64, K)>,
    pub(super) revision: u64,
    #[serde(default)]
    leases: BTreeMap<u64, LeaseState<K>>,
    #[serde(default)]
    lease_deadlines: BTreeSet<(u64, u64)>,
    #[serde(default)]
    history: Option<History<K, V>>,
    /// Whether all members have [`QUEUEING_VERSION`].
    #[serde(default)]
    has_queues: bool,
    /// Known only from then on.
    #[serde(default)]
    leadership: Option<Leadership>,
    /// The value of each waiter, by its lock and lease. A lock with waiters has an entry.
    #[serde(default)]
    waiters: BTreeMap<(K, u64), V>,
    /// By node; see `key_type`.
    #[serde(default)]
    key_types: BTreeMap<u64, Shape>,
    /// The changed keys that may be locks, each with the lease that it had. Empty between commands.
    #[serde(skip)]
    unsettled: VecDeque<(K, Option<u64>)>,
    #[serde(skip)]
    quota: Quota,
    #[serde(skip)]
    watches: WatchIndex<K>,
    #[serde(skip)]
    lease_watches: WatchIndex<u64>,
    #[serde(skip)]
    capture: Option<Capture<K>>,
    #[cfg(feature = "sim")]
    #[serde(skip)]
    audited: Option<audit::Before<K>>,
}

impl<K, V> Default for Store<K, V> {
    fn default() -> Self {
        let (entries, deadlines, revision, leases, lease_deadlines, history) = Default::default();
        let (has_queues, leadership, waiters, key_types, unsettled) = Default::default();
        let (quota, watches, lease_watches, capture) = Default::default();
        Self {
            entries,
            deadlines,
            revision,
            leases,
            lease_deadlines,
            history,
            has_queues,
            leadership,
            waiters,
            key_types,
            unsettled,
            quota,
            watches,
            lease_watches,
            capture,
            #[cfg(feature = "sim")]
            audited: None,
        }
    }
}

fn check_limit(what: &str, value: u64, max: u64) -> Result<(), MapError> {
    if value <= max { Ok(()) } else { Err(MapError::Limit { what: what.to_owned(), value, max }) }
}

impl<K: Data + Ord> Store<K, Opaque> {
    pub(super) fn apply(
        &mut self,
        now: Hlc,
        command: MapCommand<K, Opaque>,
    ) -> MapReply<K, Opaque> {
        if command.version() >= VERSION {
            self.upgrade();
        }
        self.has_queues |= command.version() >= QUEUEING_VERSION;
        if let Some(leadership) = &mut self.leadership {
            leadership.serves_since_millis.get_or_insert(now.millis());
        }
        let reply = self.execute(now.millis(), command).unwrap_or_else(MapReply::Refused);
        self.settle_locks();
        reply
    }

    fn upgrade(&mut self) -> &mut History<K, Opaque> {
        self.history.get_or_insert_with(|| {
            self.quota.entries_of_version_1 = self.entries.len();
            History::new(self.revision)
        })
    }

    fn execute(
        &mut self,
        now: u64,
        command: MapCommand<K, Opaque>,
    ) -> Result<MapReply<K, Opaque>, MapError> {
        let revision = self.revision + 1;
        Ok(match command {
            MapCommand::CompareAndSet { key, revision, .. }
                if self.revision_of(&key) != revision =>
            {
                self.query(MapQuery::Get { key })
            }
            MapCommand::CompareAndRemove { key, revision }
                if self.revision_of(&key) != Some(revision) =>
            {
                MapReply::Removed(false)
            }
            MapCommand::Lock { key, .. } if self.entries.contains_key(&key) => {
                LOCK_CONTENDED.hit();
                self.query(MapQuery::Get { key })
            }
            MapCommand::Insert { key, value, ttl_millis }
            | MapCommand::CompareAndSet { key, value, ttl_millis, .. } => {
                let expires_at_millis = ttl_millis.map(|ttl| now + ttl.min(TTL_MILLIS_MAX));
                self.put(key, Entry { value, revision, expires_at_millis, lease: None });
                MapReply::Written(revision)
            }
            MapCommand::Remove { key } | MapCommand::CompareAndRemove { key, .. } => {
                MapReply::Removed(self.remove(key, revision))
            }
            MapCommand::Commit(transaction) => MapReply::Committed(self.commit(transaction)?),
            MapCommand::GrantLease { name, ttl_millis } => {
                MapReply::Leased(self.grant(now, name, ttl_millis, false))
            }
            MapCommand::LockOrWait { key, value, ttl_millis }
                if self.entries.contains_key(&key) =>
            {
                MapReply::Waiting(self.enqueue(now, key, value, ttl_millis))
            }
            MapCommand::LockOrWait { key, value, ttl_millis }
            | MapCommand::Lock { key, value, ttl_millis } => {
                let number = self.grant(now, key.clone(), ttl_millis, true);
                self.put(
                    key,
                    Entry { value, revision, expires_at_millis: None, lease: Some(number) },
                );
                MapReply::Leased(number)
            }
            MapCommand::RenewLease(id) => {
                let status = self.status(&id)?;
                self.renew(now, id.number);
                status
            }
            MapCommand::RevokeLease(id) => {
                let was_held = self.status(&id).is_ok();
                if self.leases.get(&id.number).is_some_and(|it| it.name == id.name) {
                    self.revoke(id.number);
                }
                MapReply::Removed(was_held)
            }
            MapCommand::SetHistoryLimit { bytes } => {
                check_limit("bytes of history", bytes, HISTORY_BYTES_MAX)?;
                let history = self.upgrade();
                history.bytes_max = bytes;
                history.compact();
                MapReply::Configured
            }
            MapCommand::DeclareKeyType { node, shape } => {
                self.key_types.remove(&node);
                self.key_types.extend(shape.map(|it| (node, it)));
                MapReply::Declared(self.key_types.keys().copied().collect())
            }
        })
    }

    fn revision_of(&self, key: &K) -> Option<u64> {
        self.entries.get(key).map(|entry| entry.revision)
    }

    fn commit(
        &mut self,
        transaction: Transaction<K, Opaque>,
    ) -> Result<TransactionOutcome<Opaque>, MapError> {
        let steps = transaction.when.len() + transaction.operations().count();
        check_limit(
            "conditions and operations in a transaction",
            steps as u64,
            TRANSACTION_STEPS_MAX,
        )?;
        let succeeded = self.holds(&transaction.when);
        let operations = if succeeded { transaction.then } else { transaction.otherwise };
        self.check_leases(&operations)?;
        let (revision, mut entries) = (self.revision + 1, Vec::new());
        let entry = |value, lease| Entry { value, revision, expires_at_millis: None, lease };
        for operation in operations {
            match operation {
                Operation::Get(key) => entries.push(self.entries.get(&key).cloned()),
                Operation::Put(key, value) => self.put(key, entry(value, None)),
                Operation::PutLeased(key, value, id) => {
                    self.put(key, entry(value, Some(id.number)))
                }
                Operation::Remove(key) => _ = self.remove(key, revision),
            }
        }
        Ok(TransactionOutcome { succeeded, revision: self.revision, entries })
    }

    fn holds(&self, conditions: &[Condition<K>]) -> bool {
        conditions.iter().all(|condition| match condition {
            Condition::Exists(key) => self.entries.contains_key(key),
            Condition::Absent(key) => !self.entries.contains_key(key),
            Condition::Revision(key, revision) => self.revision_of(key) == Some(*revision),
            Condition::Held(id) => self.lease(id).is_ok(),
        })
    }

    fn check_leases(&self, operations: &[Operation<K, Opaque>]) -> Result<(), MapError> {
        let mut counts = BTreeMap::new();
        operations.iter().try_for_each(|operation| {
            let Operation::PutLeased(key, _, id) = operation else { return Ok(()) };
            let keys = &self.lease(id)?.keys;
            let count = counts.entry(id.number).or_insert(keys.len() as u64);
            *count += u64::from(!keys.contains(key));
            check_limit("keys on a lease", *count, LEASE_KEYS_MAX)
        })
    }

    fn put(&mut self, key: K, entry: Entry<Opaque>) {
        self.preserve_for_capture(&key);
        let replaced = match self.entries.get_mut(&key) {
            Some(old) => Some(std::mem::replace(old, entry.clone())),
            None => self.entries.insert(key.clone(), entry.clone()),
        };
        let key_bytes = key_bytes(&key);
        self.quota.bytes += entry.value.bytes() + if replaced.is_none() { key_bytes } else { 0 };
        self.revision = entry.revision;
        self.on_change(
            Change { key, revision: entry.revision, entry: Some(entry) },
            replaced,
            key_bytes,
        );
    }

    fn remove(&mut self, key: K, revision: u64) -> bool {
        self.preserve_for_capture(&key);
        let Some((stored, removed)) = self.entries.remove_entry(&key) else { return false };
        // Equal keys may differ in size.
        self.quota.free(key_bytes(&stored));
        let key_bytes = key_bytes(&key);
        if self.history.is_some() {
            self.revision = revision;
        }
        self.on_change(Change { key, revision, entry: None }, Some(removed), key_bytes);
        true
    }

    /// Brings all that refers to an entry up to date.
    fn on_change(&mut self, change: Change<K, Opaque>, old: Option<Entry<Opaque>>, key_bytes: u64) {
        let key = &change.key;
        if let Some(old) = &old {
            self.quota.free(old.value.bytes());
            self.quota.entries_of_version_1 -= usize::from(self.is_left_from_version_1(old));
            if old.lease.is_some() || change.entry.is_none() && !self.waiters.is_empty() {
                self.unsettled.push_back((key.clone(), old.lease));
            }
            if let Some(at) = old.expires_at_millis {
                self.deadlines.remove(&(at, key.clone()));
            }
            if let Some(lease) = old.lease.and_then(|number| self.leases.get_mut(&number)) {
                lease.keys.remove(key);
            }
        }
        if let Some(new) = &change.entry {
            self.deadlines.extend(new.expires_at_millis.map(|at| (at, key.clone())));
            if let Some(lease) = new.lease.and_then(|number| self.leases.get_mut(&number)) {
                lease.keys.insert(key.clone());
            }
        }
        self.watches.on_change(key);
        if let Some(history) = &mut self.history {
            history.push(change, old.map(|it| it.revision), key_bytes);
        }
    }

    pub(super) fn advance(&mut self, now: Hlc) {
        for _ in 0..self.history.as_ref().map_or(EXPIRIES_PER_LOG_ENTRY_MAX, |_| usize::MAX) {
            let Some((_, key)) = self.deadlines.first().filter(|(at, _)| *at <= now.millis())
            else {
                break;
            };
            self.remove(key.clone(), self.revision + 1);
        }
        while let Some((_, number)) =
            self.lease_deadlines.first().filter(|(at, _)| *at <= now.millis())
        {
            self.expire(now.millis(), *number);
        }
        self.settle_locks();
    }

    pub(super) fn next_deadline(&self) -> Option<Hlc> {
        let firsts =
            [self.deadlines.first().map(|it| it.0), self.lease_deadlines.first().map(|it| it.0)];
        firsts.into_iter().flatten().min().map(Hlc::from_millis)
    }

    pub(super) fn query(&self, query: MapQuery<K>) -> MapReply<K, Opaque> {
        match (query, &self.history) {
            (MapQuery::Get { key }, _) => MapReply::Found(self.entries.get(&key).cloned()),
            (MapQuery::Range { start, end, max }, _) => {
                let entries = in_range(&self.entries, (start, end)).take(max);
                MapReply::Page(entries.map(|(key, entry)| (key.clone(), entry.clone())).collect())
            }
            (_, None) => MapReply::Refused(MapError::NotUpgraded),
            (MapQuery::Lease(id), _) => self.status(&id).unwrap_or_else(MapReply::Refused),
            (MapQuery::Leases { .. }, _) if !self.has_queues => {
                MapReply::Refused(MapError::NotUpgraded)
            }
            (MapQuery::Leases { start, end, from }, _) => self.page_of_leases(&(start, end), from),
            (MapQuery::Scan { start, end, max }, _) => {
                MapReply::Scanned(self.page(&(start, end), max))
            }
            (MapQuery::Changes { after, .. }, _) if after > self.revision => {
                MapReply::Refused(MapError::FutureRevision { after, current: self.revision })
            }
            (MapQuery::Changes { start, end, after }, Some(history)) => {
                match history.changes(&self.entries, &(start, end), after) {
                    Ok((changes, has_more)) => {
                        let revision = changes
                            .last()
                            .filter(|_| has_more)
                            .map_or(self.revision, |it| it.revision);
                        MapReply::Changes { changes, revision }
                    }
                    Err(error) => MapReply::Refused(error),
                }
            }
        }
    }

    fn page(&self, keys: &KeyRange<K>, max: usize) -> Page<K, Opaque> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (key, entry) in in_range(&self.entries, keys) {
            bytes += key_bytes(key) + entry.value.bytes();
            if entries.len() == max.min(PAGE_ENTRIES_MAX)
                || bytes > PAGE_BYTES && !entries.is_empty()
            {
                return Page { entries, revision: self.revision, has_more: true };
            }
            entries.push((key.clone(), entry.clone()));
        }
        Page { entries, revision: self.revision, has_more: false }
    }
}
