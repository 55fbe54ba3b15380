//! The disk locations of entries that are kept outside the log: 8 or 16 bytes per entry.
//!
//! Owns the sparse map from index to slot for entries before the log's first and for copies that repair damaged
//! entries, and counts their bytes per segment. Never knows which entries are live: the engine decides that. Next:
//! `cleaning`, which moves them.
//!
//! The map is a sequence of chunks, sorted by index. Each chunk keeps a lower bound on the segments of its items, so
//! the entries of the oldest segment are found without visiting every item.

use super::packed_places::{Item, Items};
use crate::ids::LogIndex;
use crate::limits::bounds;
use crate::storage::log::{Entries, Slot};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// Entries that are neighbours in the order of their indices.
#[derive(Clone, Debug)]
struct Chunk {
    /// No item has a lower index.
    first: LogIndex,
    /// No item lies in an earlier segment.
    segment_min: u64,
    /// Never empty.
    items: Items,
}

impl Chunk {
    fn of(index: LogIndex, slot: Slot) -> Self {
        Self {
            first: index,
            segment_min: slot.segment(),
            items: Items::one(Item { delta: 0, slot }),
        }
    }

    fn delta(&self, index: LogIndex) -> Option<u32> {
        u32::try_from(index.0.checked_sub(self.first.0)?).ok()
    }

    fn index(&self, item: Item) -> LogIndex {
        LogIndex(self.first.0 + u64::from(item.delta))
    }

    fn find(&self, index: LogIndex) -> Option<usize> {
        self.items.find(self.delta(index)?).ok()
    }

    /// The entries, in order.
    fn iter(&self) -> impl Iterator<Item = (LogIndex, Slot)> {
        self.items.iter().map(|item| (self.index(item), item.slot))
    }

    /// Splits off the upper half as a new chunk.
    fn split(&mut self) -> Self {
        let middle = self.items.len() / 2;
        let shift = self.items.get(middle).delta;
        let later = self.items.iter().skip(middle);
        let later = later.map(|item| Item { delta: item.delta - shift, ..item });
        let later = Self {
            first: LogIndex(self.first.0 + u64::from(shift)),
            segment_min: self.segment_min,
            items: Items::of(later),
        };
        self.items = Items::of(self.items.iter().take(middle));
        later
    }
}

/// The slots of archived entries.
#[derive(Clone, Default, Debug)]
pub(crate) struct Places {
    chunks: Vec<Chunk>,
    len: u64,
    bytes: u64,
    /// Bytes of archived records per segment. Segments without any are left out.
    by_segment: BTreeMap<u64, u64>,
}

impl Places {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Total bytes of the archived records.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The oldest segment that holds an archived entry.
    pub(crate) fn first_segment(&self) -> Option<u64> {
        self.by_segment.keys().next().copied()
    }

    /// Number and archived bytes of each segment that holds archived entries, in order.
    pub(super) fn by_segment(&self) -> impl Iterator<Item = (u64, u64)> {
        self.by_segment.iter().map(|(segment, bytes)| (*segment, *bytes))
    }

    /// The chunk that an index belongs to; none if it is before all of them.
    fn chunk_at(&self, index: LogIndex) -> Option<usize> {
        self.chunks.partition_point(|chunk| chunk.first <= index).checked_sub(1)
    }

    pub(crate) fn slot(&self, index: LogIndex) -> Option<Slot> {
        let chunk = &self.chunks[self.chunk_at(index)?];
        Some(chunk.items.get(chunk.find(index)?).slot)
    }

    /// Where an entry lies, in the log or here, if it is durable and not replaced.
    pub(crate) fn locate(&self, log: &Entries, index: LogIndex) -> Option<Slot> {
        if index >= log.end() {
            return None;
        }
        log.slot(index).or_else(|| self.slot(index))
    }

    /// The first entry that is not before `index`.
    pub(crate) fn next_from(&self, index: LogIndex) -> Option<LogIndex> {
        self.indices_from(index).next()
    }

    /// The entries from `index` on, in order.
    pub(crate) fn indices_from(&self, index: LogIndex) -> impl Iterator<Item = LogIndex> {
        let at = self.chunk_at(index).unwrap_or(0);
        let entries = self.chunks.iter().skip(at).flat_map(Chunk::iter);
        entries.map(|(found, _)| found).skip_while(move |found| *found < index)
    }

    /// All entries, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (LogIndex, Slot)> + '_ {
        self.chunks.iter().flat_map(Chunk::iter)
    }

    fn count_in(&mut self, slot: Slot) {
        self.len += 1;
        self.bytes += slot.len() as u64;
        *self.by_segment.entry(slot.segment()).or_default() += slot.len() as u64;
    }

    fn count_out(&mut self, slot: Slot) {
        self.len -= 1;
        self.bytes -= slot.len() as u64;
        let bytes =
            self.by_segment.get_mut(&slot.segment()).expect("the slot was counted on insertion");
        *bytes -= slot.len() as u64;
        if *bytes == 0 {
            self.by_segment.remove(&slot.segment());
        }
    }

    /// Inserts an entry, or replaces its slot.
    pub(crate) fn insert(&mut self, index: LogIndex, slot: Slot) {
        self.count_in(slot);
        let Some(at) = self.chunk_at(index) else {
            return self.chunks.insert(0, Chunk::of(index, slot));
        };
        let chunk = &mut self.chunks[at];
        let Some(delta) = chunk.delta(index) else {
            return self.chunks.insert(at + 1, Chunk::of(index, slot));
        };
        match chunk.items.find(delta) {
            Ok(found) => {
                let replaced = chunk.items.replace(found, slot);
                chunk.segment_min = chunk.segment_min.min(slot.segment());
                self.count_out(replaced);
            }
            Err(place) if !bounds::PLACES_PER_CHUNK_MAX.is_reached_by(chunk.items.len()) => {
                chunk.items.insert(place, Item { delta, slot });
                chunk.segment_min = chunk.segment_min.min(slot.segment());
            }
            // No split at the end, so that inserting in order leaves full chunks.
            Err(place) if place == chunk.items.len() => {
                self.chunks.insert(at + 1, Chunk::of(index, slot))
            }
            Err(_) => {
                let later = chunk.split();
                self.chunks.insert(at + 1, later);
                self.count_out(slot);
                self.insert(index, slot);
            }
        }
    }

    /// Archives the committed entries before `end` of a discarded log: they stay valid. A slot that is already in the
    /// archive is newer, and is kept.
    pub(crate) fn take_committed(&mut self, given_up: &Entries, commit: LogIndex, end: LogIndex) {
        let end = end.min(commit.next()).min(given_up.end());
        for index in (given_up.first().0..end.0).map(LogIndex) {
            if let Some(slot) = given_up.slot(index)
                && self.slot(index).is_none()
            {
                self.insert(index, slot);
            }
        }
    }

    pub(super) fn remove(&mut self, index: LogIndex) -> Option<Slot> {
        let at = self.chunk_at(index)?;
        let found = self.chunks[at].find(index)?;
        let item = self.chunks[at].items.remove(found);
        self.count_out(item.slot);
        self.tidy(at);
        Some(item.slot)
    }

    /// Removes the entries in `first..end` for which `is_kept` returns false. Calls it in index order.
    pub(crate) fn retain(
        &mut self,
        first: LogIndex,
        end: LogIndex,
        mut is_kept: impl FnMut(LogIndex) -> bool,
    ) {
        let mut at = self.chunk_at(first).unwrap_or(0);
        let mut gone = Vec::new();
        while at < self.chunks.len() && self.chunks[at].first < end {
            let Chunk { first: chunk_first, items, .. } = &mut self.chunks[at];
            items.retain(|item| {
                let index = LogIndex(chunk_first.0 + u64::from(item.delta));
                let stays = index < first || index >= end || is_kept(index);
                if !stays {
                    gone.push(item.slot);
                }
                stays
            });
            for slot in gone.drain(..) {
                self.count_out(slot);
            }
            // If this chunk is removed or merged, the next one moves to `at`.
            let chunks = self.chunks.len();
            self.tidy(at);
            at += usize::from(self.chunks.len() == chunks);
        }
    }

    /// Frees memory after items were removed from a chunk: drops the chunk, merges it into the previous one, or shrinks
    /// it.
    fn tidy(&mut self, at: usize) {
        let len = self.chunks[at].items.len();
        if len == 0 {
            self.chunks.remove(at);
            return;
        }
        let len_max = bounds::PLACES_PER_CHUNK_MAX.get();
        if len > len_max / 4 {
            return;
        }
        let has_room = |chunk: &Chunk| chunk.items.len() + len <= len_max / 2;
        if at > 0 && has_room(&self.chunks[at - 1]) {
            let last = self.chunks[at].index(self.chunks[at].items.get(len - 1));
            if self.chunks[at - 1].delta(last).is_some() {
                let later = self.chunks.remove(at);
                let chunk = &mut self.chunks[at - 1];
                chunk.segment_min = chunk.segment_min.min(later.segment_min);
                for (index, slot) in later.iter() {
                    let delta = chunk.delta(index).expect("the largest delta fits");
                    chunk.items.insert(chunk.items.len(), Item { delta, slot });
                }
                return;
            }
        }
        self.chunks[at].items.shrink();
    }

    /// Entries of `segment` from `first` on, in order: at least one, if there is any, then up to
    /// `bytes_max` bytes of records.
    ///
    /// # Panics
    /// If an earlier segment holds an archived entry.
    pub(super) fn in_segment(
        &mut self,
        segment: u64,
        first: LogIndex,
        bytes_max: u64,
    ) -> Vec<(LogIndex, Slot)> {
        assert!(self.first_segment().is_none_or(|first| first >= segment));
        let mut found = Vec::new();
        let mut bytes = 0;
        let at = self.chunk_at(first).unwrap_or(0);
        for chunk in self.chunks.iter_mut().skip(at) {
            if chunk.segment_min > segment {
                continue;
            }
            let mut segment_min = u64::MAX;
            for (index, slot) in chunk.iter() {
                segment_min = segment_min.min(slot.segment());
                if slot.segment() == segment && index >= first {
                    if bytes > 0 && bytes + slot.len() as u64 > bytes_max {
                        return found;
                    }
                    bytes += slot.len() as u64;
                    found.push((index, slot));
                }
            }
            chunk.segment_min = segment_min;
            // Entries that were moved out of old segments are close together again, so they may fit the packed form.
            chunk.items.narrow();
        }
        found
    }

    pub(crate) fn check_invariants(&self) {
        let in_segments: u64 = self.by_segment.values().sum();
        assert_eq!(in_segments, self.bytes, "archived_bytes_add_up");
        let firsts = self.chunks.iter().map(|chunk| chunk.first);
        assert!(firsts.is_sorted_by(|a, b| a < b), "archived_entries_in_order");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Clone, Debug)]
    enum Act {
        Insert(u64, u64, usize),
        Append(u64, usize),
        Remove(u64),
        Retain(u64, u64, u64),
        Oldest(u64),
    }

    fn act() -> impl Strategy<Value = Act> {
        let index = prop_oneof![1_u64..40, 1_u64..3_000, Just(u64::MAX / 2), 1_u64 << 33..1 << 34];
        prop_oneof![
            4 => (index.clone(), 1_u64..9, 1_usize..99).prop_map(|(i, s, l)| Act::Insert(i, s, l)),
            4 => (1_u64..700, 1_usize..99).prop_map(|(count, len)| Act::Append(count, len)),
            3 => index.clone().prop_map(Act::Remove),
            1 => (index.clone(), index.clone(), 1_u64..5).prop_map(|(f, e, d)| Act::Retain(f, e, d)),
            2 => index.prop_map(Act::Oldest),
        ]
    }

    /// The map that `Places` is compared with.
    type Model = BTreeMap<LogIndex, Slot>;

    fn perform(archive: &mut Places, model: &mut Model, act: &Act) {
        let put = |archive: &mut Places, model: &mut Model, index, slot| {
            archive.insert(index, slot);
            model.insert(index, slot);
        };
        match *act {
            Act::Insert(index, segment, len) => {
                put(archive, model, LogIndex(index), Slot::new(segment, 64, len));
            }
            Act::Append(count, len) => {
                let last = model.keys().next_back().map_or(0, |last| last.0);
                for at in 1..=count {
                    let slot = Slot::new(1 + at % 7, at, len);
                    put(archive, model, LogIndex(last + at), slot);
                }
            }
            Act::Remove(index) => {
                assert_eq!(archive.remove(LogIndex(index)), model.remove(&LogIndex(index)));
            }
            Act::Retain(first, end, divisor) => {
                let (first, end) = (LogIndex(first), LogIndex(end));
                archive.retain(first, end, |index| index.0.is_multiple_of(divisor));
                model.retain(|index, _| {
                    *index < first || *index >= end || index.0.is_multiple_of(divisor)
                });
            }
            Act::Oldest(first) => {
                let Some(segment) = archive.first_segment() else { return };
                let found = archive.in_segment(segment, LogIndex(first), u64::MAX);
                let there = model.range(LogIndex(first)..).map(|(index, slot)| (*index, *slot));
                let there: Vec<_> = there.filter(|(_, slot)| slot.segment() == segment).collect();
                assert_eq!(found, there);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn an_archive_is_a_sorted_map(acts in proptest::collection::vec(act(), 1..40)) {
            let (mut archive, mut model) = (Places::default(), Model::new());
            for act in &acts {
                perform(&mut archive, &mut model, act);
                archive.check_invariants();
                prop_assert!(archive.iter().eq(model.iter().map(|(index, slot)| (*index, *slot))));
                prop_assert_eq!(archive.len(), model.len() as u64);
                for (index, slot) in &model {
                    prop_assert_eq!(archive.slot(*index), Some(*slot));
                }
                for segment in 1..9 {
                    let there = model.values().filter(|slot| slot.segment() == segment);
                    let bytes: usize = there.map(|slot| slot.len()).sum();
                    let counted = archive.by_segment.get(&segment).copied();
                    prop_assert_eq!(counted, (bytes > 0).then_some(bytes as u64));
                }
            }
        }
    }

    #[test]
    fn an_archived_entry_takes_about_8_bytes_of_memory_and_never_more_than_32() {
        let memory = |archive: &Places| {
            let items: usize = archive.chunks.iter().map(|chunk| chunk.items.memory()).sum();
            items + archive.chunks.capacity() * size_of::<Chunk>()
        };
        let mut archive = Places::default();
        for index in 1..=100_000 {
            archive.insert(LogIndex(3 * index), Slot::new(1, index, 9));
        }
        assert!(memory(&archive) < 100_000 * 9, "{} bytes", memory(&archive));
        for index in (1..=100_000).filter(|index| index % 5 != 0) {
            archive.remove(LogIndex(3 * index));
        }
        assert!(memory(&archive) < 20_000 * 32, "{} bytes", memory(&archive));
        for index in (1..=100_000).filter(|index| index % 5 != 0).rev() {
            archive.insert(LogIndex(3 * index), Slot::new(1, index, 9));
        }
        assert!(memory(&archive) < 100_000 * 18, "{} bytes", memory(&archive));
    }

    #[test]
    fn entries_that_were_all_moved_to_a_far_segment_take_little_memory_again() {
        let mut archive = Places::default();
        let indices = || (1..=500).map(LogIndex);
        indices().for_each(|index| archive.insert(index, Slot::new(1, index.0, 9)));
        let memory = |archive: &Places| archive.chunks[0].items.memory();
        let narrow = memory(&archive);
        indices().for_each(|index| archive.insert(index, Slot::new(900, index.0, 9)));
        assert!(memory(&archive) > narrow);
        assert_eq!(archive.in_segment(900, LogIndex(1), u64::MAX).len(), 500);
        assert!(memory(&archive) <= narrow);
    }
}
