//! A table of records that each end at a time of their own, and that a snapshot can read while it changes.
//!
//! Owns lookup, expiry and the bound. A record costs about 250 bytes. Next: `send_keys` and `calls`, which use it.

use super::table::Table;
use crate::hlc::Hlc;
use crate::ids::Position;
use crate::limits::bounds::FORGOTTEN_PER_ENTRY_MAX;
use crate::work::Meter;
use alloc::collections::BTreeMap;
use core::ops::Bound;

/// A keyed 128-bit hash of what a client chose, and of its scope.
pub(super) type ScopedKey = [u64; 2];
/// When a record ends, and the position in the log that made it. Later records have greater positions.
pub(super) type End = (Hlc, Position);

pub(super) trait Record {
    fn key(&self) -> ScopedKey;
    fn end(&self) -> End;
    /// What it counts against the table's bound.
    fn weight(&self) -> usize {
        1
    }
}

#[derive(Debug)]
pub(super) struct Expiring<R> {
    records: BTreeMap<End, R>,
    /// Allocated for the first record.
    ends: Option<Table<(ScopedKey, End)>>,
    weight: usize,
    weight_max: usize,
    /// The greatest position of any record.
    newest: Position,
    /// While a snapshot is open: `newest` at its start, and the records up to there that have ended since.
    frozen: Option<(Position, BTreeMap<End, R>)>,
}

impl<R: Record> Expiring<R> {
    pub(super) fn new(weight_max: usize) -> Self {
        let newest = Position::default();
        Self { records: BTreeMap::new(), ends: None, weight: 0, weight_max, newest, frozen: None }
    }

    fn end_of(&self, key: ScopedKey) -> Option<End> {
        self.ends.as_ref()?.find(key[0], |(other, _)| *other == key).map(|(_, end)| *end)
    }

    /// The record with this key, unless it has ended.
    pub(super) fn find(&self, key: ScopedKey, now: Hlc) -> Option<&R> {
        self.records.get(&self.end_of(key).filter(|(until, _)| *until > now)?)
    }

    /// Adds a record in the place of any with its key. At the bound, those that would end first are forgotten.
    pub(super) fn remember(&mut self, record: R, now: Hlc) {
        let ended = self.records.keys().next().copied().filter(|(until, _)| *until <= now);
        if let Some(end) = self.end_of(record.key()).or(ended) {
            self.remove(end);
        }
        while self.weight + record.weight() > self.weight_max
            && let Some(&end) = self.records.keys().next()
        {
            self.remove(end);
        }
        self.insert(record);
    }

    /// Adds a record, unless its key or its end is taken. Returns whether it did.
    pub(super) fn insert(&mut self, record: R) -> bool {
        let (key, end) = (record.key(), record.end());
        if self.end_of(key).is_some() || self.records.contains_key(&end) {
            return false;
        }
        self.ends.get_or_insert_with(Table::new).insert(key[0], (key, end), |(key, _)| key[0]);
        self.weight += record.weight();
        self.records.insert(end, record);
        self.newest = self.newest.max(end.1);
        true
    }

    fn remove(&mut self, end: End) {
        let record = self.records.remove(&end).expect("each end has its record");
        let ends = self.ends.as_mut().expect("there is a record");
        let found = ends.find_entry(record.key()[0], |(key, _)| *key == record.key());
        found.expect("each record is in the table").remove();
        self.weight -= record.weight();
        if let Some((newest, ended)) = &mut self.frozen
            && end.1 <= *newest
        {
            ended.insert(end, record);
        }
    }

    /// Frees some records whose windows have ended.
    #[inline]
    pub(super) fn forget_ended(&mut self, now: Hlc, work: &Meter) {
        let mut count = 0;
        while let Some(&end) = self.records.keys().next().filter(|end| end.0 <= now)
            && !FORGOTTEN_PER_ENTRY_MAX.is_reached_by(count)
        {
            self.remove(end);
            work.charge_rationed(1, u64::from(count < FORGOTTEN_PER_ENTRY_MAX.get()));
            count += 1;
        }
    }

    /// The records in the order of their ends.
    pub(super) fn records(&self) -> impl ExactSizeIterator<Item = &R> {
        self.records.values()
    }

    /// The first record that ends after `last`, and whether it belongs into the snapshot: the open one, or one of now.
    pub(super) fn after(&self, last: Option<End>, of_open: bool) -> Option<(&R, bool)> {
        let later = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let frozen = self.frozen.as_ref().filter(|_| of_open);
        let ended = frozen.and_then(|(_, ended)| ended.range(later).next());
        let both = self.records.range(later).next().into_iter().chain(ended);
        let (end, record) = both.min_by_key(|(end, _)| **end)?;
        Some((record, frozen.is_none_or(|(newest, _)| end.1 <= *newest)))
    }

    /// Preserves the current records for [`after`](Self::after).
    pub(super) fn freeze(&mut self) {
        self.frozen = Some((self.newest, BTreeMap::new()));
    }

    pub(super) fn thaw(&mut self) {
        self.frozen = None;
    }
}
