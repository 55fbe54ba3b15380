//! Deduplication keys that senders choose, each with a window of its own.
//!
//! Keys are stored separately from their messages: a key expires on time whether or not its message is still queued. A
//! key is kept as a 128-bit hash under the *scope* (key namespace) of its queue. A purge or deletion drops the scope,
//! which invalidates all its keys at once, and later log entries free their records. Keys from before level 8 do not
//! know their scope, and stay until their windows end. A key costs about 330 bytes. Since level 9 its text is kept too,
//! so that it can be read back.
//! Next: `store::expiring` for the table, `verbs::admit` for the bounds, `dedup` for message ids.

use super::catalog::Catalog;
use super::dedup::Dedup;
use crate::legacy::Legacy;
use crate::protocol::message::Receipt;
use crate::protocol::send_key::SendKey;
use crate::store::expiring::{
    CLEANUP_DELAY_MILLIS, ExpiringRecord, ExpiringTable, Expiry, ScopedKeyHash,
};
use crate::store::garbage::Garbage;
use crate::store::message::QueueId;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use engine::agreement::{LEVEL_DELIVERY_CONTRACT, LEVEL_IDEMPOTENT_CALLS};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, MessageId, Position};
use engine::limits::bounds::FORGOTTEN_PER_ENTRY_MAX;
use engine::limits::usage::weight;
use engine::limits::work::WorkMeter;
use engine::state_machine::{RestoreError, SnapshotReader};
use engine::timekeeping::{Downtime, Timeline};
use engine::{encoding, limits};

/// An outage seems to begin with the last entry before it. So while it would extend a key, entries are at most this far apart.
const TICK_MILLIS: u64 = 10_000;

/// Tells which keys are in effect. Since level 11, outages extend them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyClock<'a> {
    now: Hlc,
    downtime: &'a Downtime,
    window_millis: u64,
}

impl<'a> KeyClock<'a> {
    #[inline]
    pub(crate) fn new(now: Hlc, timeline: &'a Timeline, dedup: &Dedup) -> Self {
        Self { now, downtime: timeline.downtime(), window_millis: dedup.window_millis() }
    }

    fn end_of(self, record: &DedupKeyRecord) -> Hlc {
        self.downtime.key_end(record.receipt.stamp, record.until, self.window_millis)
    }

    #[inline]
    fn is_over(self, record: &DedupKeyRecord) -> bool {
        record.until <= self.now && self.end_of(record) <= self.now
    }
}

/// A deduplication key and the first message that was sent with it. Part of the snapshot format.
#[derive(Clone, Debug)]
pub(crate) struct DedupKeyRecord {
    key: ScopedKeyHash,
    id: MessageId,
    receipt: Receipt,
    until: Hlc,
    /// The namespace of the key, which identifies its queue; 0 for a key from before level 8.
    scope: u64,
    /// `None` for a key from before level 9.
    text: Option<Arc<str>>,
}

impl DedupKeyRecord {
    fn state_bytes(&self) -> u64 {
        let text_bytes = |it: &str| weight::DEDUP_KEY_TEXT_OVERHEAD_BYTES + it.len() as u64;
        weight::DEDUP_KEY_BYTES + self.text.as_deref().map_or(0, text_bytes)
    }
}

impl ExpiringRecord for DedupKeyRecord {
    fn key(&self) -> ScopedKeyHash {
        self.key
    }

    fn end(&self) -> Expiry {
        (self.until, self.receipt.position)
    }

    fn write(&self, legacy: Legacy, out: &mut Vec<u8>) {
        encoding::encode_into(&(self.key, self.id, self.receipt, self.until), out);
        if legacy.has_level(LEVEL_IDEMPOTENT_CALLS) {
            encoding::encode_into(&self.scope, out);
        }
        if legacy.has_level(LEVEL_DELIVERY_CONTRACT) {
            encoding::encode_into(&self.text, out);
        }
    }
}

/// The deduplication keys in one namespace. A queue gets a new namespace after a full purge or deletion.
#[derive(Default, Debug)]
struct KeyNamespace {
    /// The queue that owns these keys; `None` after its purge or deletion.
    queue: Option<QueueId>,
    /// The expiry time of each key, by the position of its message.
    keys: BTreeMap<Position, Hlc>,
    state_bytes: u64,
}

/// What is derived from the records, and so not part of a snapshot.
#[derive(Default, Debug)]
struct KeyIndex {
    scopes: BTreeMap<u64, KeyNamespace>,
    /// The expiry time of each key that has a text, by the position of its message.
    with_text: BTreeMap<Position, Hlc>,
    /// The greatest timestamp of any key so far.
    newest: Hlc,
    state_bytes: u64,
}

/// The deduplication keys of all queues.
#[derive(Debug)]
pub(crate) struct DeduplicationKeys {
    pub(crate) records: ExpiringTable<DedupKeyRecord>,
    pub(crate) scope_last: u64,
    index: KeyIndex,
    /// The key namespaces (scopes) that may still contain keys invalidated by a purge or deletion.
    purged: BTreeSet<u64>,
}

/// The log index up to which a purge or deletion has invalidated the keys of `queue`.
fn keys_purged_up_to(queues: &Catalog, queue: Option<QueueId>) -> LogIndex {
    queue.map_or(LogIndex(u64::MAX), |queue| queues[queue].history.keys_purged)
}

fn hash_key(queues: &Catalog, scope: u64, SendKey { text, task }: SendKey<'_>) -> ScopedKeyHash {
    let scope = scope.to_le_bytes();
    match task {
        // No text has the byte 255, so the hashed bytes are unambiguous.
        Some(task) => queues.id_scope().hash_scoped(&[&scope, task, &[255]].concat(), text),
        None => queues.id_scope().hash_scoped(&scope, text),
    }
}

impl KeyIndex {
    /// Returns the queue that owns the key.
    fn insert(&mut self, record: &DedupKeyRecord) -> Option<QueueId> {
        self.state_bytes += record.state_bytes();
        self.newest = self.newest.max(record.receipt.stamp);
        let scope = (record.scope != 0).then(|| self.scopes.entry(record.scope).or_default())?;
        scope.keys.insert(record.receipt.position, record.until);
        scope.state_bytes += record.state_bytes();
        self.with_text
            .extend(record.text.as_ref().map(|_| (record.receipt.position, record.until)));
        scope.queue
    }

    fn remove(&mut self, queues: &mut Catalog, record: &DedupKeyRecord) {
        self.state_bytes -= record.state_bytes();
        let Some(scope) = self.scopes.get_mut(&record.scope) else { return };
        scope.keys.remove(&record.receipt.position);
        scope.state_bytes -= record.state_bytes();
        self.with_text.remove(&record.receipt.position);
        match scope.queue {
            Some(queue) => queues.mark_changed(queue),
            None if scope.keys.is_empty() => drop(self.scopes.remove(&record.scope)),
            None => {}
        }
    }
}

impl DeduplicationKeys {
    pub(crate) fn new() -> Self {
        Self {
            records: ExpiringTable::new(),
            scope_last: 0,
            index: KeyIndex::default(),
            purged: BTreeSet::new(),
        }
    }

    #[inline]
    pub(crate) fn count(&self, scope: u64) -> u64 {
        match scope {
            0 => 0,
            _ => self.index.scopes.get(&scope).map_or(0, |scope| scope.keys.len() as u64),
        }
    }

    #[inline]
    pub(crate) fn state_bytes(&self) -> u64 {
        self.index.state_bytes
    }

    #[inline]
    pub(crate) fn state_bytes_of(&self, scope: u64) -> u64 {
        match scope {
            0 => 0,
            _ => self.index.scopes.get(&scope).map_or(0, |scope| scope.state_bytes),
        }
    }

    /// The key of the message that was sent at `position`, and the end of its window, while the key is in effect.
    pub(crate) fn key_of(
        &self,
        queues: &Catalog,
        position: Position,
        now: Hlc,
    ) -> Option<(&str, Hlc)> {
        let until = *self.index.with_text.get(&position).filter(|until| **until > now)?;
        let record = self.records.get((until, position))?;
        let purged = keys_purged_up_to(queues, self.index.scopes.get(&record.scope)?.queue);
        Some((record.text.as_deref().filter(|_| position.index > purged)?, until))
    }

    /// Hashes a deduplication key with its queue's scope number, allocating that number for the queue's first key.
    pub(crate) fn scoped_key(
        &mut self,
        queues: &mut Catalog,
        queue: QueueId,
        key: SendKey<'_>,
    ) -> ScopedKeyHash {
        if queues[queue].meta.key_scope == 0 {
            self.scope_last += 1;
            queues[queue].meta.key_scope = self.scope_last;
            self.index.scopes.entry(self.scope_last).or_default().queue = Some(queue);
        }
        hash_key(queues, queues[queue].meta.key_scope, key)
    }

    /// The id and receipt of the message first sent with this deduplication key, unless the key has expired or was
    /// purged.
    fn find(
        &self,
        queues: &Catalog,
        queue: QueueId,
        key: ScopedKeyHash,
        clock: KeyClock<'_>,
    ) -> Option<(MessageId, Receipt)> {
        let record = self.records.find(key, Hlc::ZERO).filter(|it| !clock.is_over(it));
        let DedupKeyRecord { id, receipt, .. } = *record?;
        (receipt.position.index > queues[queue].history.keys_purged).then_some((id, receipt))
    }

    /// The message that a send with this deduplication key would duplicate. A key that was stored without a task, as
    /// below level 11, counts for every task.
    pub(crate) fn find_duplicated(
        &self,
        queues: &Catalog,
        queue: QueueId,
        key: SendKey<'_>,
        clock: KeyClock<'_>,
    ) -> Option<(MessageId, Receipt)> {
        let scope = Some(queues[queue].meta.key_scope).filter(|scope| *scope != 0)?;
        let find = |key| self.find(queues, queue, hash_key(queues, scope, key), clock);
        find(key).or_else(|| key.task.and_then(|_| find(SendKey { task: None, ..key })))
    }

    /// Records a new or expired deduplication key for a message that was just stored, which starts the key's window.
    pub(crate) fn record_key(
        &mut self,
        queues: &mut Catalog,
        queue: QueueId,
        (key, (text, window_millis)): (ScopedKeyHash, &(String, u64)),
        (id, receipt): (MessageId, Receipt),
        (legacy, clock): (Legacy, KeyClock<'_>),
    ) {
        let until = receipt.stamp.after_millis(*window_millis);
        let scope = if legacy.keys_have_no_scope() { 0 } else { queues[queue].meta.key_scope };
        let text = (!legacy.keys_have_no_text()).then(|| text.as_str().into());
        let record = DedupKeyRecord { key, id, receipt, until, scope, text };
        let is_first_over = self.records.first().is_some_and(|it| clock.is_over(it));
        let over_by = if is_first_over { receipt.stamp } else { Hlc::ZERO };
        if let Some(displaced) = self.records.evict_for_insert(key, over_by) {
            self.index.remove(queues, &displaced);
        }
        // Below level 8 a full table evicts a key; later levels refuse the send instead.
        if legacy.ids_and_keys_are_evicted() && self.records.weight() >= limits::KEYS_MAX as u64 {
            self.records
                .pop_earliest_expiring()
                .iter()
                .for_each(|it| self.index.remove(queues, it));
        }
        self.index.insert(&record);
        self.records.insert(record);
        queues.mark_changed(queue);
    }

    /// Invalidates all deduplication keys of a queue.
    pub(crate) fn invalidate_queue_keys(&mut self, queues: &mut Catalog, queue: QueueId) {
        let scope = core::mem::take(&mut queues[queue].meta.key_scope);
        self.schedule_scope_cleanup(scope);
        match self.index.scopes.get_mut(&scope) {
            Some(scope) if !scope.keys.is_empty() => scope.queue = None,
            Some(_) | None => drop(self.index.scopes.remove(&scope)),
        }
        queues.mark_changed(queue);
    }

    /// Invalidates a queue's deduplication keys that were stored at or before the log entry `index`.
    pub(crate) fn invalidate_keys_up_to(
        &mut self,
        queues: &mut Catalog,
        queue: QueueId,
        index: LogIndex,
    ) {
        let history = &mut queues[queue].history;
        history.keys_purged = history.keys_purged.max(index);
        self.schedule_scope_cleanup(queues[queue].meta.key_scope);
    }

    fn schedule_scope_cleanup(&mut self, scope: u64) {
        if self.count(scope) > 0 {
            self.purged.insert(scope);
        }
    }

    /// Frees a bounded number of expired keys, and of keys invalidated by a purge or deletion.
    #[inline]
    pub(crate) fn free_expired(
        &mut self,
        queues: &mut Catalog,
        clock: KeyClock<'_>,
        work: &WorkMeter,
    ) {
        self.records.free_while(
            |it| clock.is_over(it),
            work,
            |record| self.index.remove(queues, &record),
        );
        if !self.purged.is_empty() {
            self.free_purged_keys(queues, work);
        }
    }

    fn free_purged_keys(&mut self, queues: &mut Catalog, work: &WorkMeter) {
        let mut forgotten = 0;
        while let Some(&scope) = self.purged.first() {
            let Some(end) = self.oldest_purged_key(queues, scope) else {
                self.purged.remove(&scope);
                continue;
            };
            if FORGOTTEN_PER_ENTRY_MAX.is_reached_by(forgotten) {
                break;
            }
            self.index.remove(queues, &self.records.remove(end));
            work.charge_with_limit(1, 1);
            forgotten += 1;
        }
    }

    /// The oldest key of a namespace (scope), if a purge or deletion has invalidated it.
    fn oldest_purged_key(&self, queues: &Catalog, scope: u64) -> Option<Expiry> {
        let scope = self.index.scopes.get(&scope)?;
        let (position, until) = scope.keys.first_key_value()?;
        (position.index <= keys_purged_up_to(queues, scope.queue)).then_some((*until, *position))
    }

    /// When an extra log entry must be appended to free keys. `None` while there are so few that they can wait for the
    /// next entry.
    #[inline]
    pub(crate) fn cleanup_deadline(&self, clock: KeyClock<'_>) -> Option<Hlc> {
        let first = self.records.cleanup_deadline().and_then(|_| self.records.first())?;
        let ended = clock.end_of(first).after_millis(CLEANUP_DELAY_MILLIS);
        Some(if self.purged.is_empty() { ended } else { Hlc::ZERO })
    }

    /// When an idle leader must append an entry, so that an outage would not extend a key by the idle time before it.
    #[inline]
    pub(crate) fn tick_deadline(&self, clock: KeyClock<'_>) -> Option<Hlc> {
        let is_young = || clock.now < self.index.newest.after_millis(clock.window_millis);
        (self.records.weight() > 0 && is_young()).then(|| clock.now.after_millis(TICK_MILLIS))
    }

    /// Assigns a namespace (scope) of deduplication keys to a restored queue. Returns false if the scope was never
    /// issued or belongs to another queue.
    pub(crate) fn restore_scope(&mut self, scope: u64, queue: QueueId) -> bool {
        let is_own = scope <= self.scope_last && !self.index.scopes.contains_key(&scope);
        if is_own && scope != 0 {
            self.index.scopes.entry(scope).or_default().queue = Some(queue);
        }
        is_own
    }

    /// Reads one deduplication key from a snapshot, after all queues are restored. Returns the queue that owns the key.
    pub(crate) fn restore_key(
        &mut self,
        queues: &Catalog,
        legacy: Legacy,
        reader: &mut SnapshotReader<'_>,
    ) -> Result<Option<QueueId>, RestoreError> {
        let (key, id, receipt, until) = reader.value("a key")?;
        let scope = if legacy.has_level(LEVEL_IDEMPOTENT_CALLS) {
            reader.number(self.scope_last, "a key's scope")?
        } else {
            0
        };
        let text = if legacy.has_level(LEVEL_DELIVERY_CONTRACT) {
            reader.value("a key's text")?
        } else {
            None
        };
        let record = DedupKeyRecord { key, id, receipt, until, scope, text };
        let keys = self.index.scopes.get(&scope).map(|scope| &scope.keys);
        let is_alone = keys.is_none_or(|keys| !keys.contains_key(&record.receipt.position));
        reader.check(
            is_alone && self.records.insert(record.clone()),
            "duplicate deduplication key",
        )?;
        let queue = self.index.insert(&record);
        if record.receipt.position.index <= keys_purged_up_to(queues, queue) {
            self.schedule_scope_cleanup(scope);
        }
        Ok(queue)
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        let items = |scope: KeyNamespace| scope.keys.into_values().map(drop).chain([()]);
        self.records.discard(garbage);
        garbage.add(self.index.scopes.into_values().flat_map(items));
        garbage.add(self.index.with_text);
        garbage.add(self.purged);
    }
}
