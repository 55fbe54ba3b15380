//! The dedup window of [sequence ids](crate::sequence_id), which costs memory by the batch. Since level 10.
//!
//! Owns the ranges in the order of their entries, and an index by sequence. A message whose id is in a range counts as
//! outside the window of `dedup`, so its slot is freed when it leaves the queues. An id in a range is a duplicate
//! until the range is freed, so ranges never overlap. Next: `store::id_range` for one range.

use crate::protocol::message::Receipt;
use crate::store::expiring::CLEANUP_DELAY_MILLIS;
use crate::store::garbage::Garbage;
use crate::store::id_range::{IdRange, SequenceKey};
use crate::store::table::Table;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;
use engine::hlc::Hlc;
use engine::limits::bounds::{
    FORGET_PER_ADVANCE_MIN, RANGES_PER_CHUNK_MAX, RANGES_PER_SEQUENCE_MAX,
};
use engine::limits::work::WorkMeter;

/// Numbers the ranges of this node in the order of their creation. It wraps around.
pub(crate) type RangeNumber = u32;

/// A FIFO in chunks of a fixed capacity, so that growing never moves a range.
#[derive(Default, Debug)]
struct Chunks {
    /// All but the last are full.
    chunks: VecDeque<Vec<IdRange>>,
    /// The number of `chunks[0][0]`.
    base: RangeNumber,
}

impl Chunks {
    #[inline]
    fn get(&self, number: RangeNumber) -> &IdRange {
        let at = number.wrapping_sub(self.base) as usize;
        &self.chunks[at / RANGES_PER_CHUNK_MAX.get()][at % RANGES_PER_CHUNK_MAX.get()]
    }

    #[inline]
    fn get_mut(&mut self, number: RangeNumber) -> &mut IdRange {
        let at = number.wrapping_sub(self.base) as usize;
        &mut self.chunks[at / RANGES_PER_CHUNK_MAX.get()][at % RANGES_PER_CHUNK_MAX.get()]
    }

    fn hash_of(&self, number: &RangeNumber) -> u64 {
        self.get(*number).first_key().prefix.hash()
    }

    fn push(&mut self, range: IdRange) {
        if self.chunks.back().is_none_or(|chunk| RANGES_PER_CHUNK_MAX.is_reached_by(chunk.len())) {
            self.chunks.push_back(Vec::with_capacity(RANGES_PER_CHUNK_MAX.get()));
        }
        self.chunks.back_mut().expect("a chunk with room exists").push(range);
    }

    /// Removes the chunks that end before `number`.
    fn drain_before(&mut self, number: RangeNumber) -> impl Iterator<Item = Vec<IdRange>> {
        let count = number.wrapping_sub(self.base) as usize / RANGES_PER_CHUNK_MAX.get();
        self.base = self.base.wrapping_add((count * RANGES_PER_CHUNK_MAX.get()) as u32);
        self.chunks.drain(..count)
    }
}

#[derive(Default, Debug)]
pub(crate) struct IdRanges {
    ranges: Chunks,
    /// The numbers of the ranges that have not expired. The end may have wrapped around.
    live: Range<RangeNumber>,
    /// The live ranges by the hash of their prefix. Allocated with the first range.
    index: Option<Table<RangeNumber>>,
    state_bytes: u64,
    /// Whether a snapshot still reads expired ranges. Others need no copy, as a range changes only during its entry.
    is_frozen: bool,
}

impl IdRanges {
    #[inline]
    pub(crate) fn len(&self) -> u64 {
        self.live.end.wrapping_sub(self.live.start).into()
    }

    #[inline]
    pub(crate) fn state_bytes(&self) -> u64 {
        self.state_bytes
    }

    /// The number of the oldest range. Those that are live when the state is frozen can be read until it is thawed.
    pub(crate) fn first_number(&self) -> RangeNumber {
        self.live.start
    }

    pub(crate) fn get(&self, number: RangeNumber) -> &IdRange {
        self.ranges.get(number)
    }

    /// The ranges, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &IdRange> {
        (0..self.len()).map(|at| self.get(self.live.start.wrapping_add(at as u32)))
    }

    /// The ranges of a key's sequence, in an order that differs between members.
    #[inline]
    fn of_sequence(&self, key: SequenceKey) -> impl Iterator<Item = (RangeNumber, &IdRange)> {
        let candidates = self.index.iter().flat_map(move |it| it.candidates(key.prefix.hash()));
        candidates
            .map(|number| (*number, self.get(*number)))
            .filter(move |(_, range)| range.first_key().prefix == key.prefix)
    }

    /// The receipt of the message that was sent with this id.
    #[inline]
    pub(crate) fn find(&self, key: SequenceKey) -> Option<Receipt> {
        self.of_sequence(key).find_map(|(_, range)| range.receipt(key))
    }

    /// Remembers the id of a message that was just stored. Returns false if that needs a new range, and its sequence
    /// already has too many.
    #[inline]
    pub(crate) fn try_add(&mut self, key: SequenceKey, receipt: Receipt) -> bool {
        let newest = self.live.end.wrapping_sub(1);
        self.len() > 0 && self.try_append(newest, key, receipt) || self.search_and_add(key, receipt)
    }

    #[inline]
    fn try_append(&mut self, number: RangeNumber, key: SequenceKey, receipt: Receipt) -> bool {
        let range = self.ranges.get_mut(number);
        let before = range.state_bytes();
        let is_appended = range.try_append(key, receipt.position);
        self.state_bytes += range.state_bytes() - before;
        is_appended
    }

    fn search_and_add(&mut self, key: SequenceKey, receipt: Receipt) -> bool {
        let (mut count, mut newest) = (0, None);
        for (number, _) in self.of_sequence(key) {
            count += 1;
            newest = newest.max(Some(number.wrapping_sub(self.live.start)));
        }
        if newest.is_some_and(|at| self.try_append(self.live.start.wrapping_add(at), key, receipt))
        {
            return true;
        }
        let has_room = !RANGES_PER_SEQUENCE_MAX.is_reached_by(count);
        if has_room {
            self.push(IdRange::new(key, receipt));
        }
        has_room
    }

    fn push(&mut self, range: IdRange) {
        let Self { ranges, live, index, state_bytes, .. } = self;
        *state_bytes += range.state_bytes();
        ranges.push(range);
        let hash = ranges.hash_of(&live.end);
        index.get_or_insert_default().insert(hash, live.end, |it| ranges.hash_of(it));
        live.end = live.end.wrapping_add(1);
    }

    /// Adds a range from a snapshot. Returns false if it overlaps another, or if its sequence has too many.
    pub(crate) fn restore(&mut self, range: IdRange) -> bool {
        let first = range.first_key();
        let is_valid = self.find(first).is_none()
            && self.of_sequence(first).all(|(_, other)| range.receipt(other.first_key()).is_none())
            && self.of_sequence(first).count() < RANGES_PER_SEQUENCE_MAX.get();
        if is_valid {
            self.push(range);
        }
        is_valid
    }

    fn oldest_window_end(&self, window_millis: u64) -> Option<Hlc> {
        (self.len() > 0).then(|| self.get(self.live.start).stamp.after_millis(window_millis))
    }

    /// Frees a bounded number of the ranges whose window has ended before `now`.
    pub(crate) fn free_expired(&mut self, now: Hlc, window_millis: u64, work: &WorkMeter) {
        let mut freed = 0;
        while self.oldest_window_end(window_millis).is_some_and(|end| end < now)
            && !FORGET_PER_ADVANCE_MIN.is_reached_by(freed)
        {
            let Self { ranges, live, index, state_bytes, .. } = self;
            let (hash, index) = (ranges.hash_of(&live.start), index.as_mut());
            index
                .and_then(|it| it.remove(hash, |it| *it == live.start, |it| ranges.hash_of(it)))
                .expect("each range is indexed");
            *state_bytes -= ranges.get(live.start).state_bytes();
            live.start = live.start.wrapping_add(1);
            freed += 1;
        }
        work.charge_with_limit(freed, freed);
        if freed > 0 && !self.is_frozen {
            self.ranges.drain_before(self.live.start).for_each(drop);
        }
    }

    /// When an extra log entry must be appended to free ranges. `None` while there are so few that the next command's
    /// entry can free them all.
    #[inline]
    pub(crate) fn cleanup_deadline(&self, window_millis: u64) -> Option<Hlc> {
        let is_large = self.len() > FORGET_PER_ADVANCE_MIN.get();
        is_large.then(|| self.oldest_window_end(window_millis + CLEANUP_DELAY_MILLIS))?
    }

    pub(crate) fn freeze(&mut self) {
        self.is_frozen = true;
    }

    pub(crate) fn thaw(&mut self, garbage: &mut Garbage) {
        self.is_frozen = false;
        self.ranges.drain_before(self.live.start).for_each(|chunk| garbage.add(chunk));
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.ranges.chunks.into_iter().flatten());
        self.index.into_iter().for_each(|index| index.discard(garbage));
    }

    pub(crate) fn check_invariants(&self) {
        let indexed = self.index.as_ref().map_or(0, Table::len);
        assert!(indexed as u64 == self.len(), "id_ranges_are_indexed");
        assert!(self.iter().all(|it| self.find(it.first_key()).is_some()), "id_ranges_are_indexed");
        let bytes: u64 = self.iter().map(IdRange::state_bytes).sum();
        assert!(bytes == self.state_bytes, "state_is_counted");
    }
}
