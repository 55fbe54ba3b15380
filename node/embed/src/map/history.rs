//! The recent changes of a map, from which watches resume.
//!
//! The oldest are compacted at a size limit. A watch from before that point is still complete if none of them was on its
//! keys. That shows in the revision of each key's last change, which is also kept for recently removed keys, and in the
//! link from each change to the one before.

#[cfg(feature = "sim")]
mod audit;

use super::keys::{KeyRange, in_range, key_bytes};
use super::protocol::{Change, Entry};
use crate::codec::fingerprint::{Fingerprint, chain};
use crate::codec::opaque::Opaque;
use crate::codec::parts::{Parts, field, fields, map_field, sequence_field};
use crate::error::MapError;
use crate::machine::Data;
use engine::probes::{WATCH_COMPACTED, WATCH_SURVIVES_COMPACTION};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeBounds;

const BYTES_MAX_DEFAULT: u64 = 16 << 20;
/// A page of entries or changes ends before it exceeds this, unless it would be empty.
pub(super) const PAGE_BYTES: u64 = 1 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Record<K, V> {
    change: Change<K, V>,
    /// The revision of the key's previous change; 0 if none is known.
    previous: u64,
    bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(bound = "K: Data + Ord, V: Data")]
pub(super) struct History<K, V> {
    /// The map's revision when it began to keep a history.
    pub(super) since: u64,
    /// The limit on `records`, and separately on `tombstones`.
    pub(super) bytes_max: u64,
    /// All changes after `compacted`, oldest first.
    records: VecDeque<Record<K, V>>,
    record_bytes: u64,
    compacted: u64,
    /// The keys whose last change is a removal after `forgotten`.
    tombstones: BTreeMap<K, u64>,
    tombstones_by_age: BTreeSet<(u64, K)>,
    tombstone_bytes: u64,
    forgotten: u64,
}

impl<K: Data + Ord> History<K, Opaque> {
    pub(super) fn new(since: u64) -> Self {
        Self {
            since,
            bytes_max: BYTES_MAX_DEFAULT,
            records: VecDeque::new(),
            record_bytes: 0,
            compacted: since,
            tombstones: BTreeMap::new(),
            tombstones_by_age: BTreeSet::new(),
            tombstone_bytes: 0,
            forgotten: since,
        }
    }

    /// Ends all watches from before `revision`.
    pub(super) fn restart_at(&mut self, revision: u64) {
        *self = Self { since: self.since, bytes_max: self.bytes_max, ..Self::new(revision) };
    }

    /// `replaced` is the revision of the key's entry before the change.
    pub(super) fn push(
        &mut self,
        change: Change<K, Opaque>,
        replaced: Option<u64>,
        key_bytes: u64,
    ) {
        let previous = replaced.or_else(|| self.remove_tombstone(&change.key)).unwrap_or(0);
        if change.entry.is_none() {
            self.tombstones.insert(change.key.clone(), change.revision);
            self.tombstones_by_age.insert((change.revision, change.key.clone()));
            self.tombstone_bytes += key_bytes;
        }
        let bytes = key_bytes + change.entry.as_ref().map_or(0, |it| it.value.bytes());
        self.record_bytes += bytes;
        self.records.push_back(Record { change, previous, bytes });
        self.compact();
    }

    fn remove_tombstone(&mut self, key: &K) -> Option<u64> {
        let (key, revision) = self.tombstones.remove_entry(key)?;
        self.tombstone_bytes = self.tombstone_bytes.saturating_sub(key_bytes(&key));
        self.tombstones_by_age.remove(&(revision, key));
        Some(revision)
    }

    pub(super) fn compact(&mut self) {
        while let Some(oldest) = self.records.front()
            && (self.record_bytes > self.bytes_max || oldest.change.revision == self.compacted)
        {
            (self.compacted, self.record_bytes) =
                (oldest.change.revision, self.record_bytes - oldest.bytes);
            self.records.pop_front();
        }
        while self.tombstone_bytes > self.bytes_max
            && let Some((revision, key)) = self.tombstones_by_age.pop_first()
        {
            self.forgotten = revision;
            self.remove_tombstone(&key);
        }
    }

    /// A page of the changes to `keys` after the revision `after`, in whole revisions, and whether more follow.
    pub(super) fn changes(
        &self,
        entries: &BTreeMap<K, Entry<Opaque>>,
        keys: &KeyRange<K>,
        after: u64,
    ) -> Result<(Vec<Change<K, Opaque>>, bool), MapError> {
        let later =
            self.records.range(self.records.partition_point(|it| it.change.revision <= after)..);
        let last_changes = || {
            let removals = in_range(&self.tombstones, keys).map(|(_, revision)| *revision);
            in_range(entries, keys).map(|(_, entry)| entry.revision).chain(removals)
        };
        // An idle watch costs the fewer of its keys and the later changes.
        if after >= self.forgotten
            && last_changes().enumerate().all(|(at, last)| last <= after && at < later.len())
        {
            return Ok((Vec::new(), false));
        }
        let watched = later.filter(|it| keys.contains(&it.change.key));
        if after < self.compacted {
            let mut known = last_changes().chain(watched.clone().map(|it| it.previous));
            if after < self.forgotten || known.any(|it| after < it && it <= self.compacted) {
                WATCH_COMPACTED.hit();
                return Err(MapError::Compacted { after, compacted: self.compacted });
            }
            WATCH_SURVIVES_COMPACTION.hit();
        }
        let (mut page, mut bytes) = (Vec::<Change<K, Opaque>>::new(), 0);
        for record in watched {
            bytes += record.bytes;
            if bytes > PAGE_BYTES
                && page.first().is_some_and(|it| it.revision < record.change.revision)
            {
                page.retain(|it| it.revision < record.change.revision);
                return Ok((page, true));
            }
            page.push(record.change.clone());
        }
        Ok((page, false))
    }

    /// The encoding that serde derives.
    pub(super) fn into_parts(self) -> Parts {
        fields(vec![
            field("since", self.since),
            field("bytes_max", self.bytes_max),
            sequence_field("records", self.records.into_iter()),
            field("record_bytes", self.record_bytes),
            field("compacted", self.compacted),
            map_field("tombstones", self.tombstones),
            sequence_field("tombstones_by_age", self.tombstones_by_age.into_iter()),
            field("tombstone_bytes", self.tombstone_bytes),
            field("forgotten", self.forgotten),
        ])
    }

    pub(super) fn checksum(&self) -> u64 {
        let head = (self.since, self.bytes_max, self.compacted, self.forgotten, &self.tombstones);
        self.records.iter().fold(Fingerprint::of(&head).unwrap_or_default().hash, |hash, it| {
            let value = it.change.entry.as_ref().map_or(0, |entry| entry.value.checksum());
            [it.change.revision, it.previous, it.bytes, value].into_iter().fold(hash, chain)
        })
    }
}
