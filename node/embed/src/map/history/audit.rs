//! In simulated runs, compares a history with the entries of its map. Next: `store::audit`, the caller.

use super::History;
use crate::codec::opaque::Opaque;
use crate::machine::Data;
use crate::map::keys::key_bytes;
use crate::map::protocol::Entry;
use std::collections::{BTreeMap, BTreeSet};

impl<K: Data + Ord> History<K, Opaque> {
    pub(in crate::map) fn removals(&self) -> impl Iterator<Item = (&K, u64)> {
        self.tombstones.iter().map(|(key, revision)| (key, *revision))
    }

    /// Whether a removal after `revision` may have left no trace.
    pub(in crate::map) fn has_forgotten(&self, revision: u64) -> bool {
        self.forgotten > revision
    }

    pub(in crate::map) fn check(&self, entries: &BTreeMap<K, Entry<Opaque>>, revision: u64) {
        for bound in [self.compacted, self.forgotten] {
            assert!((self.since..=revision).contains(&bound), "the history begins at {bound}");
        }
        let (mut last, mut bytes) = (self.compacted + 1, 0);
        for record in &self.records {
            assert!((last..=revision).contains(&record.change.revision), "a change is misplaced");
            (last, bytes) = (record.change.revision, bytes + record.bytes);
        }
        assert_eq!(self.record_bytes, bytes, "the size of the history");
        let bytes: u64 = self.tombstones.keys().map(key_bytes).sum();
        assert_eq!(self.tombstone_bytes, bytes, "the size of the tombstones");
        assert!(self.record_bytes.max(bytes) <= self.bytes_max, "the history exceeds its limit");
        let by_age = BTreeSet::from_iter(self.removals().map(|(key, at)| (at, key)));
        assert!(
            by_age.into_iter().eq(self.tombstones_by_age.iter().map(|it| (it.0, &it.1))),
            "the two indexes of the tombstones differ"
        );
        for (key, at) in self.removals() {
            assert!((self.forgotten..=revision).contains(&at), "a tombstone is of revision {at}");
            assert!(!entries.contains_key(key), "a key has an entry and a tombstone");
        }
    }

    /// `key` was removed after the revision `after`.
    pub(in crate::map) fn check_removal(&self, key: &K, after: u64) {
        assert!(
            self.tombstones.get(key) > Some(&after) || self.has_forgotten(after),
            "a removal has left no tombstone"
        );
    }

    /// Checks that the records lead to `entries`. `known` is a revision up to which they were checked, with the revision
    /// of each key's last change then.
    pub(in crate::map) fn check_records(
        &self,
        entries: &BTreeMap<K, Entry<Opaque>>,
        known: Option<(u64, &BTreeMap<K, u64>)>,
    ) {
        let known = known.filter(|(revision, _)| *revision >= self.compacted);
        let after = known.map_or(self.compacted, |(revision, _)| revision);
        let start = self.records.partition_point(|it| it.change.revision <= after);
        let mut last = BTreeMap::new();
        for record in self.records.range(start..) {
            let (key, entry) = (&record.change.key, record.change.entry.as_ref());
            let bytes = key_bytes(key) + entry.map_or(0, |it| it.value.bytes());
            assert_eq!(record.bytes, bytes, "the size of a change");
            let previous = (last.insert(key, &record.change).map(|it| it.revision))
                .or_else(|| Some(known?.1.get(key).map_or(0, |it| *it)));
            let is_linked = previous.map_or(record.previous <= after, |it| {
                record.previous == it || record.previous == 0 && it <= self.forgotten
            });
            assert!(is_linked, "a change follows {previous:?}, and names {}", record.previous);
        }
        for (key, change) in &last {
            assert_eq!(change.entry.as_ref(), entries.get(key), "the last change of a key");
        }
        let current = entries.iter().map(|(key, it)| (key, it.revision)).chain(self.removals());
        for (key, revision) in current.filter(|(_, revision)| *revision > after) {
            let recorded = last.get(key).map(|it| it.revision);
            assert_eq!(recorded, Some(revision), "the history lacks a change");
        }
    }
}
