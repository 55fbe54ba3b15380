//! Reads a map as of one revision while commands go on, so that no renewal waits for a whole snapshot or digest.
//!
//! A cursor walks the entries, and a write ahead of it saves the old entry first. A persistent tree would need keys that
//! are `Sync`. The leases and the bounded history are cloned, which copies no value.

use super::Store;
use crate::codec::parts::{
    Part, Parts, field, map_field, map_header, named, sequence_field, sequence_header, verified,
};
use crate::codec::{self, opaque::Opaque};
use crate::machine::Data;
use crate::map::protocol::Entry;
use std::collections::BTreeMap;
use std::fmt;
use std::iter::{empty, once};
use std::ops::{Bound, RangeBounds};
use std::sync::Mutex;

pub(super) struct Capture<K> {
    revision: u64,
    entries_left: usize,
    cursor: Bound<K>,
    replaced: BTreeMap<K, Entry<Opaque>>,
    /// The encoded deadlines of the entries so far.
    deadlines: Vec<u8>,
    /// What precedes the entries, and what lies between them and their deadlines. The mutex only makes the map `Sync`.
    around: Mutex<[Parts; 2]>,
}

impl<K> fmt::Debug for Capture<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Capture").finish_non_exhaustive()
    }
}

impl<K: Data + Ord> Store<K, Opaque> {
    pub(super) fn begin_capture(&mut self) {
        self.begin_capture_between([Box::new(empty()), Box::new(empty())]);
    }

    /// Gives the encoding that serde derives, with the deadlines last.
    pub(super) fn begin_encoding(&mut self) {
        let history = match self.history.clone() {
            Some(history) => named("history", history.into_parts()),
            None => field("history", ()),
        };
        let others = [
            field("revision", self.revision),
            map_field("leases", self.leases.clone()),
            sequence_field("lease_deadlines", self.lease_deadlines.clone().into_iter()),
            history,
            field("has_queues", self.has_queues),
            field("leadership", self.leadership),
            map_field("waiters", self.waiters.clone()),
            field("key_types", self.key_types.clone()),
            named("deadlines", once(sequence_header(self.deadlines.len()))),
        ];
        let head = once(map_header(1 + others.len()))
            .chain(named("entries", once(map_header(self.entries.len()))));
        self.begin_capture_between([Box::new(head), Box::new(others.into_iter().flatten())]);
    }

    fn begin_capture_between(&mut self, around: [Parts; 2]) {
        self.capture = Some(Capture {
            revision: self.revision,
            entries_left: self.entries.len(),
            cursor: Bound::Unbounded,
            replaced: BTreeMap::new(),
            deadlines: Vec::new(),
            around: Mutex::new(around),
        });
    }

    /// Precedes every change of an entry.
    pub(super) fn preserve_for_capture(&mut self, key: &K) {
        if let Some(capture) = &mut self.capture
            && (capture.cursor.as_ref(), Bound::Unbounded).contains(key)
            && let Some((key, entry)) = self.entries.get_key_value(key)
            && entry.revision <= capture.revision
        {
            capture.replaced.insert(key.clone(), entry.clone());
        }
    }

    /// The capture has to find as many entries as it has announced.
    #[cfg(feature = "sim")]
    pub(super) fn check_capture(&self) {
        let Some(Capture { revision, entries_left, cursor, replaced, .. }) = &self.capture else {
            return;
        };
        let ahead = self.entries.range((cursor.as_ref(), Bound::Unbounded));
        let unchanged = ahead.filter(|it| it.1.revision <= *revision).count();
        assert_eq!(*entries_left, unchanged + replaced.len(), "the entries left to capture");
    }

    pub(super) fn next_captured_entry(&mut self) -> Option<(K, Entry<Opaque>)> {
        let Capture { revision, entries_left, cursor, replaced, .. } = self.capture.as_mut()?;
        *entries_left = entries_left.checked_sub(1)?;
        let end = replaced.keys().next().map_or(Bound::Unbounded, Bound::Excluded);
        let unchanged =
            self.entries.range((cursor.as_ref(), end)).find(|it| it.1.revision <= *revision);
        let next = unchanged
            .map(|(key, entry)| (key.clone(), entry.clone()))
            .or_else(|| replaced.pop_first());
        let (key, entry) = next.expect("each entry is unchanged or preserved");
        *cursor = Bound::Excluded(key.clone());
        Some((key, entry))
    }

    pub(super) fn next_encoded_part(&mut self) -> Option<Part> {
        if let Some(head) = self.capture.as_mut()?.around.get_mut().ok()?[0].next() {
            return Some(head);
        }
        let (next, capture) = (self.next_captured_entry(), self.capture.as_mut()?);
        let Some((key, entry)) = next else {
            let other = capture.around.get_mut().ok()?[1].next();
            return other.or_else(|| Some(Ok(self.capture.take()?.deadlines)));
        };
        Some(verified(&key).and_then(|part| {
            if let Some(at) = entry.expires_at_millis {
                capture.deadlines =
                    codec::encode(&(at, key), std::mem::take(&mut capture.deadlines))?;
            }
            codec::encode(&entry, part)
        }))
    }
}
