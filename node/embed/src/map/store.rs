//! The replicated state of a map, and the rules of its commands.
//!
//! Until all members have version 2 there is no history, and a removal takes no revision, as in version 1.

use super::history::{History, PAGE_BYTES};
use super::keys::{KeyRange, in_range, key_bytes, owned_range};
use super::protocol::{Change, Entry, LeaseId, MapCommand, MapQuery, MapReply, Page};
use super::transaction::{Condition, Operation, Transaction, TransactionOutcome};
use super::watch_index::WatchIndex;
use crate::built_in::{BuiltIn, EntryContext, VERSION};
use crate::codec::fingerprint::{Fingerprint, chain};
use crate::codec::opaque::Opaque;
use crate::codec::{self, REPLY_BYTES_MAX, STATE_DEPTH_MAX};
use crate::error::MapError;
use crate::machine::Data;
use engine::hlc::Hlc;
use engine::probes::{HOLDER_FENCED, LEASE_EXPIRED, LOCK_CONTENDED};
use engine::state_machine::CommandContext;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const PAGE_ENTRIES_MAX: usize = 1_024;
/// In version 1, the most entries that expire with one entry of the log.
const EXPIRIES_PER_LOG_ENTRY_MAX: usize = 1_024;
/// A longer time to live is cut to this, about a hundred years.
pub(super) const TTL_MILLIS_MAX: u64 = 100 * 365 * 24 * 60 * 60 * 1_000;
const TRANSACTION_STEPS_MAX: u64 = 1_024;
const LEASE_KEYS_MAX: u64 = 4_096;
const HISTORY_BYTES_MAX: u64 = 1 << 30;

#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "K: Data + Ord")]
struct LeaseState<K> {
    name: K,
    ttl_millis: u64,
    expires_at_millis: u64,
    keys: BTreeSet<K>,
    /// A lock is held only while its name is among its keys.
    is_lock: bool,
}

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
    #[serde(skip)]
    bytes: u64,
    #[serde(skip)]
    watches: WatchIndex<K>,
}

impl<K, V> Default for Store<K, V> {
    fn default() -> Self {
        let (entries, deadlines, leases, lease_deadlines, watches) = Default::default();
        Self {
            entries,
            deadlines,
            revision: 0,
            leases,
            lease_deadlines,
            history: None,
            bytes: 0,
            watches,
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
        self.execute(now.millis(), command).unwrap_or_else(MapReply::Refused)
    }

    fn upgrade(&mut self) -> &mut History<K, Opaque> {
        self.history.get_or_insert_with(|| History::new(self.revision))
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
            MapCommand::Lock { key, value, ttl_millis } => {
                let number = self.grant(now, key.clone(), ttl_millis, true);
                self.put(
                    key,
                    Entry { value, revision, expires_at_millis: None, lease: Some(number) },
                );
                MapReply::Leased(number)
            }
            MapCommand::RenewLease(id) => {
                self.lease(&id)?;
                self.renew(now, id.number);
                MapReply::Leased(id.number)
            }
            MapCommand::RevokeLease(id) => {
                let was_held = self.lease(&id).is_ok();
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
        let succeeded = transaction.when.iter().all(|condition| match condition {
            Condition::Exists(key) => self.entries.contains_key(key),
            Condition::Absent(key) => !self.entries.contains_key(key),
            Condition::Revision(key, revision) => self.revision_of(key) == Some(*revision),
            Condition::Held(id) => self.lease(id).is_ok(),
        });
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
        let replaced = match self.entries.get_mut(&key) {
            Some(old) => Some(std::mem::replace(old, entry.clone())),
            None => self.entries.insert(key.clone(), entry.clone()),
        };
        self.revision = entry.revision;
        self.on_change(Change { key, revision: entry.revision, entry: Some(entry) }, replaced);
    }

    fn remove(&mut self, key: K, revision: u64) -> bool {
        let Some(removed) = self.entries.remove(&key) else { return false };
        if self.history.is_some() {
            self.revision = revision;
        }
        self.on_change(Change { key, revision, entry: None }, Some(removed));
        true
    }

    /// Brings all that refers to an entry up to date.
    fn on_change(&mut self, change: Change<K, Opaque>, old: Option<Entry<Opaque>>) {
        let (key, key_bytes) = (&change.key, key_bytes(&change.key));
        if let Some(old) = &old {
            self.bytes = self.bytes.saturating_sub(key_bytes + old.value.bytes());
            if let Some(at) = old.expires_at_millis {
                self.deadlines.remove(&(at, key.clone()));
            }
            if let Some(lease) = old.lease.and_then(|number| self.leases.get_mut(&number)) {
                lease.keys.remove(key);
            }
        }
        if let Some(new) = &change.entry {
            self.bytes += key_bytes + new.value.bytes();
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

    fn lease(&self, id: &LeaseId<K>) -> Result<&LeaseState<K>, MapError> {
        let lease = self.leases.get(&id.number).filter(|it| it.name == id.name);
        lease
            .filter(|it| !it.is_lock || it.keys.contains(&it.name))
            .ok_or(MapError::LeaseEnded { number: id.number })
            .inspect_err(|_| HOLDER_FENCED.hit())
    }

    /// A lease's number is a revision of its own.
    fn grant(&mut self, now: u64, name: K, ttl_millis: u64, is_lock: bool) -> u64 {
        self.revision += 1;
        self.bytes += key_bytes(&name);
        let lease =
            LeaseState { name, ttl_millis, expires_at_millis: 0, keys: BTreeSet::new(), is_lock };
        self.leases.insert(self.revision, lease);
        self.renew(now, self.revision);
        self.revision
    }

    fn renew(&mut self, now: u64, number: u64) {
        let lease = self.leases.get_mut(&number).expect("the caller has checked it");
        self.lease_deadlines.remove(&(lease.expires_at_millis, number));
        lease.expires_at_millis = now + lease.ttl_millis.min(TTL_MILLIS_MAX);
        self.lease_deadlines.insert((lease.expires_at_millis, number));
    }

    fn revoke(&mut self, number: u64) {
        let (lease, revision) =
            (self.leases.remove(&number).expect("the caller has checked it"), self.revision + 1);
        self.lease_deadlines.remove(&(lease.expires_at_millis, number));
        self.bytes = self.bytes.saturating_sub(key_bytes(&lease.name));
        lease.keys.into_iter().for_each(|key| _ = self.remove(key, revision));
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
            LEASE_EXPIRED.hit();
            self.revoke(*number);
        }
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
                MapReply::Page(self.page(&(start, end), max, u64::MAX).entries)
            }
            (_, None) => MapReply::Refused(MapError::NotUpgraded),
            (MapQuery::Scan { start, end, max }, _) => {
                MapReply::Scanned(self.page(&(start, end), max, PAGE_BYTES))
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

    fn page(&self, keys: &KeyRange<K>, max: usize, bytes_max: u64) -> Page<K, Opaque> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (key, entry) in in_range(&self.entries, keys) {
            bytes += key_bytes(key) + entry.value.bytes();
            if entries.len() == max.min(PAGE_ENTRIES_MAX)
                || bytes > bytes_max && !entries.is_empty()
            {
                return Page { entries, revision: self.revision, has_more: true };
            }
            entries.push((key.clone(), entry.clone()));
        }
        Page { entries, revision: self.revision, has_more: false }
    }
}

impl<K: Data + Ord> BuiltIn for Store<K, Opaque> {
    fn begin_entry(&mut self, context: EntryContext) {
        if self.revision < context.epoch_start {
            self.revision = context.epoch_start;
            self.history.iter_mut().for_each(|it| it.restart_at(context.epoch_start));
        }
        if context.version >= VERSION {
            self.upgrade();
        }
    }

    fn apply_encoded(
        &mut self,
        at: CommandContext,
        command: &[u8],
        reply_bytes_max: usize,
    ) -> Result<Vec<u8>, String> {
        Ok(codec::encode_reply(
            &self.apply(at.log_time, codec::decode_command(command)?),
            reply_bytes_max,
        ))
    }

    fn query_encoded(&self, query: &[u8]) -> Result<Vec<u8>, String> {
        Ok(codec::encode_reply(&self.query(codec::decode_query(query)?), REPLY_BYTES_MAX))
    }

    fn save(&self) -> Result<Vec<u8>, String> {
        codec::encode(self, Vec::new())
    }

    fn load(&mut self, snapshot: &[u8]) -> Result<(), String> {
        *self = codec::decode(snapshot, STATE_DEPTH_MAX)?;
        let entries = self.entries.iter().map(|(key, entry)| key_bytes(key) + entry.value.bytes());
        self.bytes = entries.chain(self.leases.values().map(|it| key_bytes(&it.name))).sum();
        Ok(())
    }

    fn checksum(&self) -> u64 {
        let (since, history) =
            self.history.as_ref().map_or((u64::MAX, 0), |it| (it.since, it.checksum()));
        let head =
            Fingerprint::of(&(self.revision, &self.deadlines, &self.leases, &self.lease_deadlines));
        let entries = self.entries.iter().map(
            |(key, Entry { value, revision, expires_at_millis, lease })| {
                Fingerprint::of(&(
                    key,
                    (*revision > since).then(|| value.checksum()),
                    revision,
                    expires_at_millis,
                    lease,
                ))
            },
        );
        entries.chain([head]).flatten().fold(history, |hash, it| chain(hash, it.hash))
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn is_watch_ready(&self, watch: &[u8]) -> Option<bool> {
        let query =
            codec::decode_query(watch).ok().filter(|it| matches!(it, MapQuery::Changes { .. }))?;
        Some(!matches!(self.query(query), MapReply::Changes { changes, .. } if changes.is_empty()))
    }

    fn index_watch(&mut self, id: u64, watch: &[u8]) -> bool {
        // The reply to a scan has the map's revision, which any key changes.
        let query = codec::decode_query::<MapQuery<K>>(watch)
            .ok()
            .filter(|it| !matches!(it, MapQuery::Scan { .. }));
        query.map(|query| self.watches.insert(id, owned_range(query.keys()))).is_some()
    }

    fn unindex_watch(&mut self, id: u64) {
        self.watches.remove(id);
    }

    fn take_affected_watches(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.watches.affected)
    }
}
