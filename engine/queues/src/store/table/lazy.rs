//! A table of slot numbers with lazy deletion.
//!
//! Removing one value from a large table costs two cache misses. So the value stays as a *stale* one, and its shard is
//! swept when it is full or mostly stale. A stale number is either free or has been reused for another key: lookups
//! compare keys, and so skip it. Next: `dedup`, which uses it.

use super::{SHARDS, Table, with_hashes};
use crate::store::garbage::Garbage;
use alloc::vec;
use alloc::vec::Vec;
use engine::limits::PREFETCH_MAX;
use engine::limits::bounds::{IDS_PER_SMALL_SHARD_MAX, VALUES_PER_SHARD_MAX};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

/// The number of hash tags (control bytes) that a lookup reads at once.
const CONTROL_GROUP_LEN: usize = 16;
/// When a full shard is rebuilt, this many adjacent shards (which have similar sizes) are considered for rebuilding
/// too.
const NEIGHBOUR_SHARDS_SWEPT: usize = 32;

/// A hash table of slot numbers, looked up by the hash of each slot's key. The `hash_of` argument of its methods gives
/// that hash for a slot, or `None` if the slot is free.
#[derive(Debug)]
pub(crate) struct LazyTable {
    table: Table<u32>,
    /// The number of stale values in each shard.
    stale: Vec<u32>,
}

/// Sizes a table for hashes that are known in advance. Growing it instead would load every key again, several times.
#[derive(Debug)]
pub(crate) struct TablePlan {
    table: Table<u32>,
    /// How many values the shards get that are not allocated yet.
    lens: Vec<u32>,
}

impl TablePlan {
    /// `None` for so few values that growing costs little.
    pub(crate) fn for_len(len: usize) -> Option<Self> {
        let count = len.div_ceil(VALUES_PER_SHARD_MAX.get());
        (count > SHARDS / 4).then(|| {
            let shards = Vec::from_iter((0..count.max(SHARDS)).map(|_| HashTable::new()));
            Self { lens: vec![0; shards.len()], table: Table { shards, inserts: 0 } }
        })
    }

    #[inline]
    pub(crate) fn count(&mut self, hash: u64) {
        self.lens[self.table.shard(hash)] += 1;
    }

    /// Allocates one shard, once all hashes are counted. Returns its size; `None` if none is left.
    pub(crate) fn allocate_next(&mut self) -> Option<usize> {
        let len = self.lens.pop()? as usize;
        self.table.shards[self.lens.len()] = HashTable::with_capacity(len);
        Some(len)
    }

    pub(crate) fn finish(self) -> LazyTable {
        LazyTable { stale: vec![0; self.table.shards.len()], table: self.table }
    }
}

impl LazyTable {
    pub(crate) fn new() -> Self {
        let table = Table::new();
        Self { stale: vec![0; table.shards.len()], table }
    }

    /// The values that may have this hash, including stale ones.
    #[inline]
    pub(crate) fn candidates(&self, hash: u64) -> impl Iterator<Item = &u32> {
        self.table.candidates(hash)
    }

    /// Loads the buckets of up to [`PREFETCH_MAX`] hashes into the CPU cache.
    #[inline]
    pub(crate) fn prefetch(&self, hashes: &[u64]) {
        let mut buckets = [(&self.table.shards[0], 0); PREFETCH_MAX];
        let buckets = &mut buckets[..hashes.len()];
        for (bucket, hash) in buckets.iter_mut().zip(hashes) {
            let shard = &self.table.shards[self.table.shard(*hash)];
            *bucket = (shard, *hash as usize & (shard.num_buckets() - 1));
        }
        // Load the hash tags first, then the values. The cache misses overlap only in loops that are short and do not
        // branch on what they load.
        let is_full = |shard: &HashTable<u32>, at| usize::from(shard.get_bucket(at).is_some());
        let tags = buckets
            .iter()
            .map(|(shard, at)| is_full(shard, *at) + is_full(shard, at + CONTROL_GROUP_LEN - 1));
        core::hint::black_box(tags.sum::<usize>());
        // An empty bucket cannot be read, so read an adjacent one to prefetch the same cache line.
        let mut values = [&0; PREFETCH_MAX];
        for (value, (shard, at)) in values.iter_mut().zip(&*buckets) {
            *value = shard.get_bucket(at ^ (1 - is_full(shard, *at))).unwrap_or(&0);
        }
        core::hint::black_box(values[..hashes.len()].iter().fold(0, |all, value| all ^ **value));
    }

    /// The occupied or vacant entry for a key.
    #[inline]
    pub(crate) fn entry(
        &mut self,
        hash: u64,
        is_it: impl FnMut(&u32) -> bool,
        hash_of: impl Fn(&u32) -> Option<u64> + Copy,
    ) -> Entry<'_, u32> {
        if let Some(from) = self.table.count_insert_and_pick_split() {
            self.remove_stale_from_shard(from, hash_of);
            self.table.split(from, hasher_without_stale_values(hash_of));
            self.stale.push(0);
        }
        let at = self.table.shard(hash);
        if self.table.shards[at].len() == self.table.shards[at].capacity() {
            self.rebuild_full_shard(at, hash_of);
        }
        self.table.shards[at].entry(hash, is_it, hasher_without_stale_values(hash_of))
    }

    /// Removes a number that was just freed, and whose key had this hash.
    #[inline]
    pub(crate) fn remove(
        &mut self,
        hash: u64,
        number: u32,
        hash_of: impl Fn(&u32) -> Option<u64> + Copy,
    ) {
        let at = self.table.shard(hash);
        let (len, stale) = (self.table.shards[at].len(), &mut self.stale[at]);
        // In a shard with stale values the number may occur twice, and only a sweep can tell which copy is stale.
        if *stale == 0 && !IDS_PER_SMALL_SHARD_MAX.is_exceeded_by(len) {
            let removed = self.table.remove(
                hash,
                |other| *other == number,
                hasher_without_stale_values(hash_of),
            );
            assert!(removed.is_some(), "the number is in the table");
            return;
        }
        *stale += 1;
        // The fraction of stale values that triggers a sweep varies from 26/32 to 31/32, so that the shards of a
        // draining table are not all swept at once.
        if *stale as usize * 32 > len * (26 + at % 6) {
            self.remove_stale_from_shard(at, hash_of);
        }
    }

    /// Rebuilds a full shard, and its neighbours that are nearly full. The keys of all shards are in the same memory
    /// pages, so rebuilding them together amortises the TLB misses, which are most of the cost.
    #[cold]
    fn rebuild_full_shard(&mut self, full: usize, hash_of: impl Fn(&u32) -> Option<u64> + Copy) {
        let (first, mut values) =
            (full.saturating_sub(NEIGHBOUR_SHARDS_SWEPT / 2), self.table.shards[full].len());
        self.remove_stale_from_shard(full, hash_of);
        for at in (first..self.stale.len()).take(NEIGHBOUR_SHARDS_SWEPT) {
            let (len, capacity) = (self.table.shards[at].len(), self.table.shards[at].capacity());
            if len * 16 > capacity * 15 && values + len <= 4 * VALUES_PER_SHARD_MAX.get() {
                self.remove_stale_from_shard(at, hash_of);
                values += len;
            }
        }
    }

    /// Rebuilds a shard without its stale values, with at least 50% spare capacity.
    #[cold]
    fn remove_stale_from_shard(&mut self, at: usize, hash_of: impl Fn(&u32) -> Option<u64> + Copy) {
        let stale = core::mem::take(&mut self.stale[at]) as usize;
        let old = core::mem::take(&mut self.table.shards[at]);
        let live = old.len() - stale;
        let mut shard = HashTable::with_capacity(live + live.div_ceil(2));
        for (hash, number) in with_hashes(old, hash_of) {
            let Some(hash) = hash else { continue };
            if stale == 0 {
                shard.insert_unique(hash, number, hasher_without_stale_values(hash_of));
            } else if self.table.shard(hash) == at {
                shard
                    .entry(hash, |other| *other == number, hasher_without_stale_values(hash_of))
                    .or_insert(number);
            }
        }
        assert!(shard.len() == live, "each_slot_is_found_by_its_id");
        self.table.shards[at] = shard;
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.table.discard(garbage);
    }

    /// The number of values, excluding those that are deleted but not yet swept.
    pub(crate) fn len(&self) -> usize {
        self.table.len() - self.stale.iter().map(|stale| *stale as usize).sum::<usize>()
    }
}

/// The hasher for a shard without stale values.
fn hasher_without_stale_values(
    hash_of: impl Fn(&u32) -> Option<u64> + Copy,
) -> impl Fn(&u32) -> u64 {
    move |number| hash_of(number).expect("the shard has no stale value")
}

#[cfg(test)]
mod tests {
    use super::super::folded_multiply;
    use super::*;
    use proptest::prelude::*;

    /// A table, and the key of each number.
    struct TableFixture {
        table: LazyTable,
        keys: Vec<Option<u64>>,
        hash: fn(u64) -> u64,
    }

    impl TableFixture {
        fn new(numbers: usize, hash: fn(u64) -> u64) -> Self {
            Self { table: LazyTable::new(), keys: vec![None; numbers], hash }
        }

        /// Frees a slot number, and then assigns `key` to it, unless `key` is `None` or already in use.
        fn set(&mut self, number: usize, key: Option<u64>) {
            let Self { table, keys, hash } = self;
            let old = keys[number].take();
            let hash_of = |it: &u32| keys[*it as usize].map(*hash);
            old.into_iter().for_each(|old| table.remove(hash(old), number as u32, hash_of));
            let Some(key) = key else { return };
            let is_it = |it: &u32| keys[*it as usize] == Some(key);
            if let Entry::Vacant(vacant) = table.entry(hash(key), is_it, hash_of) {
                vacant.insert(number as u32);
                keys[number] = Some(key);
            }
        }

        fn has_all_keys(&self) -> bool {
            let live = (0..).zip(&self.keys).filter_map(|(number, key)| Some((number, (*key)?)));
            let is_found =
                |(number, key)| self.table.candidates((self.hash)(key)).any(|it| *it == number);
            live.clone().all(is_found) && live.count() == self.table.len()
        }

        fn capacity(&self) -> usize {
            self.table.table.shards.iter().map(HashTable::capacity).sum()
        }
    }

    #[test]
    fn a_table_whose_keys_come_and_go_stays_small_and_gives_its_memory_back() {
        let count = 200_000;
        let mut keyed = TableFixture::new(count, |key| folded_multiply(key, 0));
        (0..4 * count).for_each(|key| keyed.set(key % count, Some(key as u64)));
        assert!(keyed.has_all_keys() && keyed.capacity() < 3 * count, "{}", keyed.capacity());
        (0..count).for_each(|number| keyed.set(number, None));
        assert!(keyed.has_all_keys() && keyed.capacity() < count / 3, "{}", keyed.capacity());
    }

    #[test]
    fn a_planned_table_takes_its_values_without_growing() {
        let count = SHARDS * VALUES_PER_SHARD_MAX.get() * 5 / 4;
        let mut keyed = TableFixture::new(count, |key| folded_multiply(key, 0));
        let mut plan = TablePlan::for_len(count).expect("it is large");
        (0..count as u64).for_each(|key| plan.count((keyed.hash)(key)));
        assert_eq!(core::iter::from_fn(|| plan.allocate_next()).sum::<usize>(), count);
        keyed.table = plan.finish();
        let capacity = keyed.capacity();
        (0..count).for_each(|key| keyed.set(key, Some(key as u64)));
        assert!(keyed.has_all_keys() && capacity < 2 * count, "{capacity}");
        assert!(
            keyed.capacity() < capacity + capacity / 100,
            "{} from {capacity}",
            keyed.capacity()
        );
    }

    proptest! {
        /// All keys hash to two shards and one tag, so that stale values collide with reused numbers.
        #[test]
        fn every_key_is_found_whichever_numbers_are_reused(
            steps in prop::collection::vec((0..600_usize, prop::option::weighted(0.8, 0..2_000_u64)), 0..3_000),
        ) {
            let mut keyed = TableFixture::new(600, |key| folded_multiply(key, 0) & (1 << 55 | 0xffff));
            steps.into_iter().for_each(|(number, key)| keyed.set(number, key));
            prop_assert!(keyed.has_all_keys());
        }
    }
}
