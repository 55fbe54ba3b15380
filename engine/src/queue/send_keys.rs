//! Deduplication keys that senders choose, each with a window of its own.
//!
//! Owns the keys, apart from their messages: a key ends on time whether its message waits or is long gone. A key is kept
//! as a 128-bit hash under the *scope* of its queue. A purge or deletion drops the scope, which ends all its keys at
//! once; their records leave when their windows end. A key costs about 250 bytes.
//! Next: `dedup` for message ids.

use super::machine::Queues;
use super::protocol::reply::Receipt;
use super::table::Table;
use crate::hlc::Hlc;
use crate::ids::{MessageId, Position};
use crate::limits;
use alloc::collections::BTreeMap;
use bincode::{Decode, Encode};
use core::ops::Bound;
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The most ended keys that an entry forgets, beside one for each key that it adds.
const FORGOTTEN_PER_ENTRY_MAX: usize = 1_024;

/// A key's hash under its queue's scope.
pub(super) type ScopedKey = [u64; 2];
/// When a key ends, and the position of its message.
pub(super) type End = (Hlc, Position);

/// A key and the message that it stands for. Part of the snapshot format.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(super) struct KeyRecord {
    key: ScopedKey,
    id: MessageId,
    receipt: Receipt,
    until: Hlc,
}

impl KeyRecord {
    pub(super) fn end(&self) -> End {
        (self.until, self.receipt.position)
    }
}

/// The keys of all queues.
#[derive(Debug)]
pub(super) struct SendKeys {
    records: BTreeMap<End, KeyRecord>,
    /// Allocated for the first key.
    ends: Option<Table<(ScopedKey, End)>>,
    pub(super) scope_last: u64,
    /// The greatest position of any key's message.
    newest: Position,
    /// While a snapshot is open: `newest` at its start, and the keys up to there that have ended since.
    frozen: Option<(Position, BTreeMap<End, KeyRecord>)>,
}

impl SendKeys {
    pub(super) fn new() -> Self {
        let newest = Position::default();
        Self { records: BTreeMap::new(), ends: None, scope_last: 0, newest, frozen: None }
    }

    fn end_of(&self, key: ScopedKey) -> Option<End> {
        self.ends.as_ref()?.find(key[0], |(other, _)| *other == key).map(|(_, end)| *end)
    }

    /// The message that a key stands for, within its window.
    pub(super) fn find(&self, key: ScopedKey, now: Hlc) -> Option<(MessageId, Receipt)> {
        let record = self.records[&self.end_of(key).filter(|(until, _)| *until > now)?];
        Some((record.id, record.receipt))
    }

    /// Begins the window of a key that is new or has ended, with a message that was just stored.
    pub(super) fn remember(
        &mut self,
        key: ScopedKey,
        id: MessageId,
        receipt: Receipt,
        window_millis: u64,
    ) {
        let is_full = self.records.len() >= limits::KEYS_MAX;
        let first = self.records.keys().next().copied();
        let first = first.filter(|(until, _)| is_full || *until <= receipt.stamp);
        if let Some(end) = self.end_of(key).or(first) {
            self.remove(end);
        }
        let until = receipt.stamp.after_millis(window_millis);
        self.insert(KeyRecord { key, id, receipt, until });
    }

    /// Adds a record, unless its key or its end is taken. Returns whether it did.
    pub(super) fn insert(&mut self, record: KeyRecord) -> bool {
        let (key, end) = (record.key, record.end());
        if self.end_of(key).is_some() || self.records.contains_key(&end) {
            return false;
        }
        self.ends.get_or_insert_with(Table::new).insert(key[0], (key, end), |(key, _)| key[0]);
        self.records.insert(end, record);
        self.newest = self.newest.max(end.1);
        true
    }

    fn remove(&mut self, end: End) {
        let record = self.records.remove(&end).expect("each end has its record");
        let ends = self.ends.as_mut().expect("there is a key");
        let found = ends.find_entry(record.key[0], |(key, _)| *key == record.key);
        found.expect("each record is in the table").remove();
        if let Some((newest, ended)) = &mut self.frozen
            && end.1 <= *newest
        {
            ended.insert(end, record);
        }
    }

    /// Frees some keys whose windows have ended.
    #[inline]
    pub(super) fn forget_ended(&mut self, now: Hlc) {
        for _ in 0..FORGOTTEN_PER_ENTRY_MAX.min(self.records.len()) {
            let Some(&end) = self.records.keys().next().filter(|end| end.0 <= now) else { break };
            self.remove(end);
        }
    }

    /// The records in the order of their ends.
    pub(super) fn records(&self) -> impl ExactSizeIterator<Item = &KeyRecord> {
        self.records.values()
    }

    /// The first record that ends after `last`, and whether it belongs into the snapshot: the open one, or one of now.
    pub(super) fn after(&self, last: Option<End>, of_open: bool) -> Option<(&KeyRecord, bool)> {
        let later = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let frozen = self.frozen.as_ref().filter(|_| of_open);
        let ended = frozen.and_then(|(_, ended)| ended.range(later).next());
        let both = self.records.range(later).next().into_iter().chain(ended);
        let (end, record) = both.min_by_key(|(end, _)| **end)?;
        Some((record, frozen.is_none_or(|(newest, _)| end.1 <= *newest)))
    }

    /// Preserves the current keys for [`after`](Self::after).
    pub(super) fn freeze(&mut self) {
        self.frozen = Some((self.newest, BTreeMap::new()));
    }

    pub(super) fn thaw(&mut self) {
        self.frozen = None;
    }
}

impl Queues {
    /// Hashes a key under its queue's scope, which begins with the queue's first key.
    pub(super) fn scoped_key(&mut self, line: u32, key: &str) -> ScopedKey {
        let scope = &mut self.lines[line as usize].life.key_scope;
        if *scope == 0 {
            self.send_keys.scope_last += 1;
            *scope = self.send_keys.scope_last;
        }
        // The scope is hashed with the key: XXH3 does not promise that neighbouring seeds are independent.
        let scoped = [&scope.to_le_bytes(), key.as_bytes()].concat();
        let hash = xxh3_128_with_seed(&scoped, self.keys.secret());
        [hash as u64, (hash >> 64) as u64]
    }
}
