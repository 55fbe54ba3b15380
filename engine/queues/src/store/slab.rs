//! Values indexed by number, in copy-on-write chunks.
//!
//! Owns the chunks and the allocation of numbers. Memory is allocated a chunk at a time, so values never move and
//! growth never stalls; unused chunks are freed. While a snapshot is open, a chunk is copied before its first change:
//! the snapshot reads the state as of its start, and each step copies only the chunks that it changes.
//! Next: `messages`, which stores its metadata here; `snapshot`, which reads the copies.

pub(crate) mod sparse;

use super::garbage::{Discardable, Garbage};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::{Index, IndexMut};
use engine::limits::bounds::SLOTS_PER_CHUNK_MAX;

/// The sentinel for an absent slot number.
pub(crate) const NONE: u32 = u32::MAX;

/// Values per chunk: few enough to be copied in a few microseconds.
pub(crate) const CHUNK_LEN: usize = 1_024;

type Chunk<T> = Box<[T; CHUNK_LEN]>;

/// The index of the chunk that contains the slot `number`.
pub(crate) fn chunk_of(number: u32) -> usize {
    number as usize / CHUNK_LEN
}

/// Which version of the state to read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StateVersion {
    /// The current state.
    Now,
    /// The state when the snapshot in progress began.
    Freeze,
}

/// A chunk as it was when the snapshot began.
#[derive(Debug)]
enum FrozenChunk<T> {
    Unchanged,
    Absent,
    Copy(Chunk<T>),
}

/// A chunked array of values, indexed by slot number. Fields that are accessed separately get their own column, for
/// cache locality.
#[derive(Default, Debug)]
pub(crate) struct Column<T> {
    chunks: Vec<Option<Chunk<T>>>,
    is_frozen: bool,
    /// One item for each chunk that existed when the column was frozen.
    kept: Vec<FrozenChunk<T>>,
}

impl<T: Clone + Default> Column<T> {
    /// Sets the value at index `number`, allocating its chunk if needed.
    #[inline]
    pub(crate) fn put(&mut self, number: u32, value: T) {
        let chunk = chunk_of(number);
        if self.is_frozen {
            self.copy_chunk_before_write(chunk);
        }
        if self.chunks.get(chunk).is_none_or(Option::is_none) {
            self.add_chunk(chunk);
        }
        // `value` is used only here, so the compiler can build it directly in the chunk and not on the stack.
        let chunk = self.chunks[chunk].as_mut().expect("the chunk is allocated");
        chunk[number as usize % CHUNK_LEN] = value;
    }

    #[cold]
    fn add_chunk(&mut self, chunk: usize) {
        if chunk >= self.chunks.len() {
            self.chunks.resize_with(chunk + 1, || None);
        }
        let values = vec![T::default(); CHUNK_LEN].into_boxed_slice();
        self.chunks[chunk] = Some(values.try_into().ok().expect("the length is CHUNK_LEN"));
    }

    /// The value at index `number`; `None` if its chunk is not allocated.
    #[inline]
    pub(crate) fn find(&self, number: u32) -> Option<&T> {
        let chunk = self.chunks.get(chunk_of(number))?.as_ref()?;
        Some(&chunk[number as usize % CHUNK_LEN])
    }

    /// Frees a chunk that is no longer used.
    pub(crate) fn release(&mut self, chunk: usize) {
        let values = self.chunks.get_mut(chunk).and_then(Option::take);
        if self.is_frozen
            && let (Some(kept @ FrozenChunk::Unchanged), Some(values)) =
                (self.kept.get_mut(chunk), values)
        {
            *kept = FrozenChunk::Copy(values);
        }
    }

    /// All values of a chunk, used or not. Empty for a freed chunk; `None` past the last.
    pub(crate) fn chunk(&self, chunk: usize) -> Option<impl Iterator<Item = &T>> {
        Some(self.chunks.get(chunk)?.iter().flat_map(|chunk| chunk.iter()))
    }

    /// Preserves the current values for reads with [`StateVersion::Freeze`].
    pub(crate) fn freeze(&mut self) {
        let kept = |chunk: &Option<Chunk<T>>| match chunk {
            Some(_) => FrozenChunk::Unchanged,
            None => FrozenChunk::Absent,
        };
        self.kept.clear();
        self.kept.extend(self.chunks.iter().map(kept));
        self.is_frozen = true;
    }

    /// The value at index `number`, now or when the column was frozen; `None` if its chunk was not allocated.
    #[inline]
    pub(crate) fn get_at_version(&self, at: StateVersion, number: u32) -> Option<&T> {
        Some(&self.chunk_at(at, chunk_of(number))?[number as usize % CHUNK_LEN])
    }

    /// A chunk, now or when the column was frozen; `None` if it was not allocated.
    #[inline]
    pub(crate) fn chunk_at(&self, at: StateVersion, chunk: usize) -> Option<&[T; CHUNK_LEN]> {
        if at == StateVersion::Freeze {
            assert!(self.is_frozen);
            match self.kept.get(chunk)? {
                FrozenChunk::Unchanged => {}
                FrozenChunk::Absent => return None,
                FrozenChunk::Copy(values) => return Some(values),
            }
        }
        self.chunks.get(chunk)?.as_deref()
    }

    /// Unfreezes the column and frees up to `budget` copies, as freeing gigabytes at once is slow. Returns whether all
    /// are freed.
    pub(crate) fn unfreeze_incrementally(&mut self, budget: &mut usize) -> bool {
        self.is_frozen = false;
        while *budget > 0
            && let Some(kept) = self.kept.pop()
        {
            *budget -= usize::from(matches!(kept, FrozenChunk::Copy(_)));
        }
        if self.kept.is_empty() {
            self.kept = Vec::new();
        }
        self.kept.is_empty()
    }

    /// Freeing is charged by `VALUE_BYTES`, a value's size on 64-bit platforms. With the actual size, a simulated run
    /// would depend on the width of pointers.
    pub(crate) fn discard<const VALUE_BYTES: usize>(self, garbage: &mut Garbage)
    where
        T: Discardable,
    {
        const { assert!(usize::BITS != 64 || size_of::<T>() == VALUE_BYTES) };
        garbage.add_blocks(self.chunks, |it| it.as_ref().map_or(0, |_| CHUNK_LEN * VALUE_BYTES));
        garbage.add_blocks(self.kept, |kept| match kept {
            FrozenChunk::Copy(_) => CHUNK_LEN * VALUE_BYTES,
            FrozenChunk::Unchanged | FrozenChunk::Absent => 0,
        });
    }

    #[cold]
    fn copy_chunk_before_write(&mut self, chunk: usize) {
        if let Some(kept @ FrozenChunk::Unchanged) = self.kept.get_mut(chunk) {
            *kept =
                FrozenChunk::Copy(self.chunks[chunk].clone().expect("an unchanged chunk exists"));
        }
    }
}

impl<T> Index<u32> for Column<T> {
    type Output = T;
    #[inline]
    fn index(&self, number: u32) -> &T {
        let chunk = self.chunks[chunk_of(number)].as_ref().expect("its number is in use");
        &chunk[number as usize % CHUNK_LEN]
    }
}

impl<T: Clone + Default> IndexMut<u32> for Column<T> {
    #[inline]
    fn index_mut(&mut self, number: u32) -> &mut T {
        let chunk = chunk_of(number);
        if self.is_frozen {
            self.copy_chunk_before_write(chunk);
        }
        let chunk = self.chunks[chunk].as_mut().expect("its number is in use");
        &mut chunk[number as usize % CHUNK_LEN]
    }
}

const BITMAP_WORDS_PER_CHUNK: usize = CHUNK_LEN / 64;

/// A bitmap of the slots of one chunk that are in use.
#[derive(Clone, Debug)]
struct ChunkBitmap {
    bits: [u64; BITMAP_WORDS_PER_CHUNK],
    count: u32,
    /// Where the search for a free slot starts: all earlier words of `bits` are full.
    word_first: u32,
    /// Whether the chunk is in [`SlotAllocator::partial`].
    is_listed: bool,
}

/// An allocator of reusable numbers. Consecutive allocations are mostly adjacent, and partly used chunks are filled
/// before empty ones, so that those stay empty.
#[derive(Default, Debug)]
pub(crate) struct SlotAllocator {
    chunks: Vec<ChunkBitmap>,
    /// A stack of the chunks that had free slots when they were pushed.
    partial: Vec<u32>,
    /// The chunks that have no slot in use.
    empty: Vec<u32>,
    /// The half-open range of numbers reserved for the next allocations.
    run: (u32, u32),
    /// The number of slots in use, including the reserved range.
    used: u32,
    /// Whether numbers have to be consecutive, whatever [`SLOTS_PER_CHUNK_MAX`] is.
    pub(crate) is_restoring: bool,
}

impl SlotAllocator {
    /// Allocates a slot number.
    #[inline]
    pub(crate) fn take(&mut self) -> u32 {
        if self.run.0 == self.run.1 {
            self.run = self.reserve_range();
            self.used += self.run.1 - self.run.0;
        }
        let number = self.run.0;
        self.run.0 += 1;
        number
    }

    /// Reserves up to 64 consecutive free numbers.
    fn reserve_range(&mut self) -> (u32, u32) {
        let max = if self.is_restoring { CHUNK_LEN as u32 } else { SLOTS_PER_CHUNK_MAX.get() };
        assert!(max <= CHUNK_LEN as u32);
        while let Some(&chunk) = self.partial.last() {
            let used = &mut self.chunks[chunk as usize];
            if used.count > 0 && !SLOTS_PER_CHUNK_MAX.note_if(used.count >= max) {
                return Self::reserve_range_in(used, chunk, max);
            }
            used.is_listed = false;
            if used.count == 0 {
                self.empty.push(chunk);
            }
            self.partial.pop();
        }
        let chunk = self.empty.pop().unwrap_or_else(|| {
            let used = ChunkBitmap {
                bits: [0; BITMAP_WORDS_PER_CHUNK],
                count: 0,
                word_first: 0,
                is_listed: false,
            };
            self.chunks.push(used);
            u32::try_from(self.chunks.len() - 1).expect("fewer chunks than numbers")
        });
        assert!((chunk as usize) < NONE as usize / CHUNK_LEN, "fewer than 2^32 messages");
        self.partial.push(chunk);
        let used = &mut self.chunks[chunk as usize];
        used.is_listed = true;
        Self::reserve_range_in(used, chunk, max)
    }

    fn reserve_range_in(used: &mut ChunkBitmap, chunk: u32, max: u32) -> (u32, u32) {
        while used.bits[used.word_first as usize] == u64::MAX {
            used.word_first += 1;
        }
        let bits = &mut used.bits[used.word_first as usize];
        let bit = bits.trailing_ones();
        let len = (*bits >> bit).trailing_zeros().min(64 - bit).min(max - used.count);
        *bits |= (u64::MAX >> (64 - len)) << bit;
        used.count += len;
        let first = chunk * CHUNK_LEN as u32 + used.word_first * 64 + bit;
        (first, first + len)
    }

    /// Frees a slot number. Returns whether its chunk is now unused.
    pub(crate) fn free(&mut self, number: u32) -> bool {
        let chunk = chunk_of(number);
        let used = &mut self.chunks[chunk];
        let (word, bit) = (number / 64 % BITMAP_WORDS_PER_CHUNK as u32, number % 64);
        assert!(used.bits[word as usize] & 1 << bit != 0, "a number is given back once");
        used.bits[word as usize] &= !(1 << bit);
        used.count -= 1;
        used.word_first = used.word_first.min(word);
        if !used.is_listed {
            used.is_listed = true;
            self.partial.push(chunk as u32);
        }
        self.used -= 1;
        used.count == 0
    }

    /// Whether a slot is in use. The slot must have been allocated at least once.
    #[inline]
    pub(crate) fn is_used(&self, number: u32) -> bool {
        let word =
            self.chunks[chunk_of(number)].bits[number as usize / 64 % BITMAP_WORDS_PER_CHUNK];
        word >> (number % 64) & 1 == 1 && !(self.run.0..self.run.1).contains(&number)
    }

    /// The number of slots in use.
    pub(crate) fn used_slot_count(&self) -> u32 {
        self.used - (self.run.1 - self.run.0)
    }

    /// The number of slots, used or free.
    #[cfg(test)]
    pub(crate) fn capacity(&self) -> u32 {
        (self.chunks.len() * CHUNK_LEN) as u32
    }
}
