//! A table of records with individual expiry times, which a snapshot can read while it changes.
//!
//! Handles lookup and expiry; `admit` enforces the size limits. A record costs about 250 bytes. Next: `send_keys` and
//! `calls`, which use it.

use super::garbage::{Discardable, Garbage};
use super::table::Table;
use crate::legacy::Legacy;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound;
use engine::hlc::Hlc;
use engine::ids::Position;
use engine::limits::bounds::FORGOTTEN_PER_ENTRY_MAX;
use engine::limits::work::WorkMeter;

/// How long expired records wait for a command's log entry to free them, before an entry is appended just for that.
pub(crate) const CLEANUP_DELAY_MILLIS: u64 = 1_000;

/// A keyed 128-bit hash of a client-chosen deduplication key or call id, together with its namespace.
pub(crate) type ScopedKeyHash = [u64; 2];
/// When a record expires, and the log position of the request that created it. Later records have greater positions.
pub(crate) type Expiry = (Hlc, Position);

pub(crate) trait ExpiringRecord: Clone {
    fn key(&self) -> ScopedKeyHash;
    fn end(&self) -> Expiry;
    /// Appends the fields that exist at the current cluster level, for snapshots and digests.
    fn write(&self, legacy: Legacy, out: &mut Vec<u8>);
    /// How much the record counts against the table's size limit.
    fn weight(&self) -> u64 {
        1
    }
}

#[derive(Debug)]
pub(crate) struct ExpiringTable<R> {
    records: BTreeMap<Expiry, R>,
    /// The expiry of each record by its key. Allocated when the first record is inserted.
    ends: Option<Table<(ScopedKeyHash, Expiry)>>,
    weight: u64,
    /// The greatest position of any record.
    newest: Position,
    /// While a snapshot is being written: the value of `newest` when it began, and the records that existed then and
    /// have since been removed.
    frozen: Option<(Position, BTreeMap<Expiry, R>)>,
}

impl<R: ExpiringRecord> ExpiringTable<R> {
    pub(crate) fn new() -> Self {
        let newest = Position::default();
        Self { records: BTreeMap::new(), ends: None, weight: 0, newest, frozen: None }
    }

    /// The total weight of all records, including expired ones that are not freed yet.
    #[inline]
    pub(crate) fn weight(&self) -> u64 {
        self.weight
    }

    fn expiry_of(&self, key: ScopedKeyHash) -> Option<Expiry> {
        self.ends.as_ref()?.find(key[0], |(other, _)| *other == key).map(|(_, end)| *end)
    }

    /// The record with this key, unless it has expired.
    pub(crate) fn find(&self, key: ScopedKeyHash, now: Hlc) -> Option<&R> {
        self.records.get(&self.expiry_of(key).filter(|(until, _)| *until > now)?)
    }

    pub(crate) fn get(&self, end: Expiry) -> Option<&R> {
        self.records.get(&end)
    }

    /// Makes room for a record with this key: removes the record that has the key, or else an expired one, so that
    /// freeing keeps up with adding.
    pub(crate) fn evict_for_insert(&mut self, key: ScopedKeyHash, now: Hlc) -> Option<R> {
        let end =
            self.expiry_of(key).or(self.earliest_expiry().filter(|(until, _)| *until <= now))?;
        Some(self.remove(end))
    }

    /// Removes the record that expires first.
    pub(crate) fn pop_earliest_expiring(&mut self) -> Option<R> {
        Some(self.remove(self.earliest_expiry()?))
    }

    /// The record that expires first.
    #[inline]
    pub(crate) fn first(&self) -> Option<&R> {
        self.records.first_key_value().map(|(_, record)| record)
    }

    fn earliest_expiry(&self) -> Option<Expiry> {
        self.records.first_key_value().map(|(end, _)| *end)
    }

    /// Adds a record, unless another has the same key or the same expiry and position. Returns whether it was added.
    pub(crate) fn insert(&mut self, record: R) -> bool {
        let (key, end) = (record.key(), record.end());
        if self.expiry_of(key).is_some() || self.records.contains_key(&end) {
            return false;
        }
        self.ends.get_or_insert_with(Table::new).insert(key[0], (key, end), |(key, _)| key[0]);
        self.weight += record.weight();
        self.records.insert(end, record);
        self.newest = self.newest.max(end.1);
        true
    }

    pub(crate) fn remove(&mut self, end: Expiry) -> R {
        let record = self.records.remove(&end).expect("each end has its record");
        let ends = self.ends.as_mut().expect("there is a record");
        let key = record.key();
        let found = ends.remove(key[0], |(other, _)| *other == key, |(key, _)| key[0]);
        found.expect("each record is in the table");
        self.weight -= record.weight();
        if let Some((newest, ended)) = &mut self.frozen
            && end.1 <= *newest
        {
            ended.insert(end, record.clone());
        }
        record
    }

    /// Frees a bounded number of expired records, and passes each to `then`.
    #[inline]
    pub(crate) fn free_expired(&mut self, now: Hlc, work: &WorkMeter, then: impl FnMut(R)) {
        self.free_while(|record| record.end().0 <= now, work, then);
    }

    /// Like [`free_expired`](Self::free_expired), up to the first record that is not over.
    #[inline]
    pub(crate) fn free_while(
        &mut self,
        is_over: impl Fn(&R) -> bool,
        work: &WorkMeter,
        mut then: impl FnMut(R),
    ) {
        let mut forgotten = 0;
        while let Some(end) = self.first().filter(|it| is_over(it)).map(R::end)
            && !FORGOTTEN_PER_ENTRY_MAX.is_reached_by(forgotten)
        {
            then(self.remove(end));
            work.charge_with_limit(1, 1);
            forgotten += 1;
        }
    }

    /// When an extra log entry must be appended to free records. `None` while there are so few that the next command's
    /// entry can free them all.
    #[inline]
    pub(crate) fn cleanup_deadline(&self) -> Option<Hlc> {
        let is_large = self.records.len() > FORGOTTEN_PER_ENTRY_MAX.get();
        Some(is_large.then(|| self.earliest_expiry())??.0.after_millis(CLEANUP_DELAY_MILLIS))
    }

    pub(crate) fn discard(self, garbage: &mut Garbage)
    where
        R: Discardable,
    {
        garbage.add(self.records);
        self.ends.into_iter().for_each(|ends| ends.discard(garbage));
        self.frozen.into_iter().for_each(|(_, ended)| garbage.add(ended));
    }

    /// The records in order of expiry.
    pub(crate) fn records(&self) -> impl ExactSizeIterator<Item = &R> {
        self.records.values()
    }

    /// The first record that expires after `last`, and whether it belongs in the snapshot. If `of_open` is true, reads
    /// the table as it was when frozen; otherwise as it is now.
    pub(crate) fn first_expiring_after(
        &self,
        last: Option<Expiry>,
        of_open: bool,
    ) -> Option<(&R, bool)> {
        let later = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let frozen = self.frozen.as_ref().filter(|_| of_open);
        let ended = frozen.and_then(|(_, ended)| ended.range(later).next());
        let both = self.records.range(later).next().into_iter().chain(ended);
        let (end, record) = both.min_by_key(|(end, _)| **end)?;
        Some((record, frozen.is_none_or(|(newest, _)| end.1 <= *newest)))
    }

    /// Preserves the current records for [`first_expiring_after`](Self::first_expiring_after).
    pub(crate) fn freeze(&mut self) {
        self.frozen = Some((self.newest, BTreeMap::new()));
    }

    pub(crate) fn thaw(&mut self, garbage: &mut Garbage)
    where
        R: Discardable,
    {
        self.frozen.take().into_iter().for_each(|(_, ended)| garbage.add(ended));
    }
}
