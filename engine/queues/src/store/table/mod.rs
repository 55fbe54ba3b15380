//! A hash table that grows one shard at a time.
//!
//! The table is sharded because rehashing millions of values at once stalls the node, while a shard has only a few
//! thousand. Shards differ in size, the last being twice the first. So they double at different times, and the total
//! share of free space stays about constant. Beyond millions of values, shards are split one at a time. Nothing depends
//! on table order; hashes are the same on every node. Next: `dedup`, `expiring` and `holds`, which use it.

mod lazy;

pub(crate) use lazy::{LazyTable, TablePlan};

use super::garbage::{Discardable, Garbage};
use alloc::vec::Vec;
use engine::limits::bounds::VALUES_PER_SHARD_MAX;
use hashbrown::HashTable;
use hashbrown::hash_table::OccupiedEntry;

const SHARDS: usize = 256;
/// The number of uniform hash values that are mapped to shards.
const HASH_RANGE: usize = 1 << 16;

/// A table of this size is never shrunk, so that a backlog of thousands that comes and goes allocates nothing.
const SHRINK_THRESHOLD_BYTES: usize = SHARDS * 16 * 1_024;

/// Folds two words into 64 well-mixed bits: one multiplication, the same on every platform.
#[inline]
pub(crate) fn folded_multiply(left: u64, right: u64) -> u64 {
    let (left, right) = (left ^ 0x9e37_79b9_7f4a_7c15, right ^ 0xd6e8_feb8_6659_fd93);
    let product = u128::from(left) * u128::from(right);
    product as u64 ^ (product >> 64) as u64
}

/// The bits of a hash that choose its shard. Buckets use the lowest bits, and tags the highest.
const SHARD_MASK: u64 = (HASH_RANGE as u64 - 1) << 40;

/// The 16 hash bits from this shift upwards choose among the parts of a split shard.
const SPLIT_SHIFT: u32 = 24;

/// `hash`, changed so that it falls into the shard of `neighbour`. Values that are used together then share cache
/// lines.
#[inline]
pub(crate) fn with_shard_bits_of(neighbour: u64, hash: u64) -> u64 {
    neighbour & SHARD_MASK | hash & !SHARD_MASK
}

/// A sharded hash table that stores only values; the caller derives each value's key and hash.
#[derive(Debug)]
pub(crate) struct Table<T> {
    shards: Vec<HashTable<T>>,
    /// Inserts since the last check of whether a shard must be split.
    inserts: usize,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Table<T> {
    pub(crate) fn new() -> Self {
        Self { shards: (0..SHARDS).map(|_| HashTable::new()).collect(), inserts: 0 }
    }

    #[inline]
    fn shard(&self, hash: u64) -> usize {
        let even = ((hash & SHARD_MASK) >> SHARD_MASK.trailing_zeros()) as usize;
        // Skews the uniform hash by roughly log2(1 + even / HASH_RANGE), so that each shard gets slightly more hashes
        // than the one before.
        let bent = even + even * (HASH_RANGE - even) / HASH_RANGE * 11 / 32;
        let first = bent / (HASH_RANGE / SHARDS);
        let count = self.shards.len();
        if count == SHARDS {
            return first;
        }
        let span = count.next_power_of_two();
        let split = (first + (hash >> SPLIT_SHIFT) as u16 as usize * SHARDS) & (span - 1);
        if split < count { split } else { split - span / 2 }
    }

    /// Counts an insert. Returns the shard that has to be [split](Self::split) first, if any (linear hashing).
    #[inline]
    fn count_insert_and_pick_split(&mut self) -> Option<usize> {
        self.inserts += 1;
        if self.inserts <= VALUES_PER_SHARD_MAX.get() / 2 { None } else { self.pick_split() }
    }

    #[cold]
    fn pick_split(&mut self) -> Option<usize> {
        self.inserts = 0;
        let count = self.shards.len();
        // Shards differ in size; an odd stride makes the sample include all sizes.
        let sample = self.shards.iter().step_by((count / SHARDS) | 1).map(HashTable::len);
        let average = sample.clone().sum::<usize>() / sample.len();
        let is_due = VALUES_PER_SHARD_MAX.is_exceeded_by(average);
        is_due.then(|| count - (count + 1).next_power_of_two() / 2)
    }

    /// Adds a shard, which takes half the values of the shard `from`.
    #[cold]
    fn split(&mut self, from: usize, hash_of: impl Fn(&T) -> u64) {
        let half = self.shards[from].len() / 2;
        self.shards.push(HashTable::with_capacity(half));
        let whole = core::mem::replace(&mut self.shards[from], HashTable::with_capacity(half));
        for (hash, value) in with_hashes(whole, &hash_of) {
            let at = self.shard(hash);
            self.shards[at].insert_unique(hash, value, &hash_of);
        }
    }

    pub(crate) fn find(&self, hash: u64, is_it: impl FnMut(&T) -> bool) -> Option<&T> {
        self.shards[self.shard(hash)].find(hash, is_it)
    }

    /// All values with this hash, and some with other hashes. Which others, and the order, differ between replicas, so
    /// no reply may depend on either.
    pub(crate) fn candidates(&self, hash: u64) -> impl Iterator<Item = &T> {
        self.shards[self.shard(hash)].iter_hash(hash)
    }

    pub(crate) fn find_entry(
        &mut self,
        hash: u64,
        is_it: impl FnMut(&T) -> bool,
    ) -> Option<OccupiedEntry<'_, T>> {
        let at = self.shard(hash);
        self.shards[at].find_entry(hash, is_it).ok()
    }

    /// Removes a value, and [trims](Self::trim) its shard; `rehash` computes the hash of any value.
    #[inline]
    pub(crate) fn remove(
        &mut self,
        hash: u64,
        is_it: impl FnMut(&T) -> bool,
        rehash: impl Fn(&T) -> u64,
    ) -> Option<T> {
        let (value, _) = self.find_entry(hash, is_it)?.remove();
        self.trim(hash, rehash);
        Some(value)
    }

    /// Gives back the memory of this hash's shard, if it is mostly empty.
    #[inline]
    pub(crate) fn trim(&mut self, hash: u64, rehash: impl Fn(&T) -> u64) {
        let (at, count) = (self.shard(hash), self.shards.len());
        let shard = &mut self.shards[at];
        let buckets = shard.num_buckets();
        if shard.len() < buckets / 16 && buckets * size_of::<T>() * count > SHRINK_THRESHOLD_BYTES {
            shrink(shard, rehash);
        }
    }

    /// Adds a value that is not yet present; `rehash` computes the hash of any value.
    pub(crate) fn insert(&mut self, hash: u64, value: T, rehash: impl Fn(&T) -> u64) {
        if let Some(from) = self.count_insert_and_pick_split() {
            self.split(from, &rehash);
        }
        let at = self.shard(hash);
        self.shards[at].insert_unique(hash, value, rehash);
    }

    pub(crate) fn discard(self, garbage: &mut Garbage)
    where
        T: Discardable,
    {
        garbage.add_blocks(self.shards, HashTable::allocation_size);
    }

    /// The number of values in the table, summed over all shards.
    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(HashTable::len).sum()
    }
}

/// The values with their hashes. Hashes all keys first, so that the cache misses overlap.
fn with_hashes<T, H>(
    shard: HashTable<T>,
    hash_of: impl Fn(&T) -> H,
) -> impl Iterator<Item = (H, T)> {
    let values: Vec<T> = shard.into_iter().collect();
    let hashes: Vec<H> = values.iter().map(hash_of).collect();
    hashes.into_iter().zip(values)
}

/// Shrinks a shard to a capacity of twice its number of values.
#[cold]
fn shrink<T>(shard: &mut HashTable<T>, hash_of: impl Fn(&T) -> u64) {
    let smaller = HashTable::with_capacity(2 * shard.len());
    for (hash, value) in with_hashes(core::mem::replace(shard, smaller), &hash_of) {
        shard.insert_unique(hash, value, &hash_of);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash_of(number: u32) -> u64 {
        u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    fn total_capacity(table: &Table<u32>) -> usize {
        table.shards.iter().map(HashTable::capacity).sum()
    }

    #[test]
    fn a_table_has_about_as_much_room_to_spare_whatever_its_size() {
        let mut table = Table::new();
        for number in 0..1 << 20 {
            table.insert(hash_of(number), number, |number| hash_of(*number));
            if number >= 1 << 19 {
                let room = total_capacity(&table) as f64 / f64::from(number + 1);
                assert!((1.3..1.6).contains(&room), "room for {room} times {number}");
            }
        }
    }

    #[test]
    fn a_table_of_many_millions_has_more_shards_and_not_larger_ones() {
        let per_shard = VALUES_PER_SHARD_MAX.get();
        let (mut table, count) = (Table::new(), (SHARDS * per_shard * 9 / 4) as u32);
        (0..count).for_each(|number| table.insert(hash_of(number), number, |n| hash_of(*n)));
        let largest = table.shards.iter().map(HashTable::len).max();
        assert!(table.shards.len() > 2 * SHARDS && largest < Some(2 * per_shard), "{largest:?}");
        let is_found = |number| table.find(hash_of(number), |n| *n == number).is_some();
        assert!(table.len() == count as usize && (0..count).step_by(7).all(is_found));
    }

    #[test]
    fn a_table_that_is_emptied_gives_its_memory_back() {
        let (mut table, count) = (Table::new(), 1 << 22);
        (0..count).for_each(|number| table.insert(hash_of(number), number, |n| hash_of(*n)));
        let before = total_capacity(&table);
        for number in 0..count {
            assert!(table.remove(hash_of(number), |n| *n == number, |n| hash_of(*n)).is_some());
        }
        assert!(
            total_capacity(&table) < before / 5,
            "room for {} of {before}",
            total_capacity(&table)
        );
    }
}
