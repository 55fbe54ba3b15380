//! The slots of one chunk of the archive, packed into eight bytes each where possible.
//!
//! Owns the packing. Neighbouring entries are usually short and close together on disk. While any item does not fit the
//! layout below, all items of its chunk take 16 bytes. Next: `places`, which holds the chunks.
//!
//! ```text
//!  63      52 51     46 45        20 19     0
//!  +---------+---------+------------+--------+
//!  |  delta  | segment |   offset   |  len   |
//!  +---------+---------+------------+--------+
//! ```

use crate::storage::log::Slot;
use alloc::vec::Vec;

/// An archived entry and its slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Item {
    /// The entry's index, relative to the chunk's first.
    pub(super) delta: u32,
    pub(super) slot: Slot,
}

const LEN_BITS: u32 = 20;
const OFFSET_BITS: u32 = 26;
const SEGMENT_BITS: u32 = 6;
const DELTA_BITS: u32 = 12;
const _: () = assert!(LEN_BITS + OFFSET_BITS + SEGMENT_BITS + DELTA_BITS == u64::BITS);

/// Items in the order of their deltas.
#[derive(Clone, Debug)]
pub(super) enum Items {
    /// A base segment, and packed items whose segments are relative to it.
    Narrow(u64, Vec<u64>),
    Wide(Vec<Item>),
}

/// Packs an item into a word, if it fits.
fn pack(oldest: u64, Item { delta, slot }: Item) -> Option<u64> {
    let segment = slot.segment().checked_sub(oldest)?;
    let parts = [
        (u64::from(delta), DELTA_BITS),
        (segment, SEGMENT_BITS),
        (slot.offset(), OFFSET_BITS),
        (slot.len() as u64, LEN_BITS),
    ];
    parts
        .into_iter()
        .try_fold(0, |word, (part, bits)| (part >> bits == 0).then_some(word << bits | part))
}

fn unpack(oldest: u64, mut word: u64) -> Item {
    let mut take = |bits: u32| {
        let part = word & ((1 << bits) - 1);
        word >>= bits;
        part
    };
    let (len, offset, segment) = (take(LEN_BITS), take(OFFSET_BITS), take(SEGMENT_BITS));
    let slot = Slot::new(oldest + segment, offset, len as usize);
    Item { delta: take(DELTA_BITS) as u32, slot }
}

impl Items {
    pub(super) fn one(item: Item) -> Self {
        Self::of(core::iter::once(item))
    }

    pub(super) fn of(items: impl Iterator<Item = Item>) -> Self {
        let mut items = Self::Wide(items.collect());
        items.narrow();
        items
    }

    /// Switches to the packed form if all items fit it.
    pub(super) fn narrow(&mut self) {
        let Self::Wide(items) = self else { return };
        let oldest = items.iter().map(|item| item.slot.segment()).min().unwrap_or(0);
        let mut words = Vec::with_capacity(items.len());
        words.extend(items.iter().map_while(|item| pack(oldest, *item)));
        if words.len() == items.len() {
            *self = Self::Narrow(oldest, words);
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Narrow(_, words) => words.len(),
            Self::Wide(items) => items.len(),
        }
    }

    pub(super) fn get(&self, at: usize) -> Item {
        match self {
            Self::Narrow(oldest, words) => unpack(*oldest, words[at]),
            Self::Wide(items) => items[at],
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Item> {
        (0..self.len()).map(|at| self.get(at))
    }

    /// Where the item with this delta is, or else where it would be.
    pub(super) fn find(&self, delta: u32) -> Result<usize, usize> {
        match self {
            Self::Narrow(_, words) => words
                .binary_search_by_key(&u64::from(delta), |word| word >> (u64::BITS - DELTA_BITS)),
            Self::Wide(items) => items.binary_search_by_key(&delta, |item| item.delta),
        }
    }

    fn widen(&mut self) -> &mut Vec<Item> {
        if let Self::Narrow(..) = self {
            *self = Self::Wide(self.iter().collect());
        }
        match self {
            Self::Wide(items) => items,
            Self::Narrow(..) => unreachable!("it was widened"),
        }
    }

    pub(super) fn insert(&mut self, at: usize, item: Item) {
        if let Self::Narrow(oldest, words) = self
            && let Some(word) = pack(*oldest, item)
        {
            return words.insert(at, word);
        }
        self.widen().insert(at, item);
    }

    /// Replaces an item's slot and returns the old one.
    pub(super) fn replace(&mut self, at: usize, slot: Slot) -> Slot {
        let Item { delta, slot: before } = self.remove(at);
        self.insert(at, Item { delta, slot });
        before
    }

    pub(super) fn remove(&mut self, at: usize) -> Item {
        let item = self.get(at);
        match self {
            Self::Narrow(_, words) => drop(words.remove(at)),
            Self::Wide(items) => drop(items.remove(at)),
        }
        item
    }

    pub(super) fn retain(&mut self, mut is_kept: impl FnMut(Item) -> bool) {
        match self {
            Self::Narrow(oldest, words) => words.retain(|word| is_kept(unpack(*oldest, *word))),
            Self::Wide(items) => items.retain(|item| is_kept(*item)),
        }
    }

    /// Frees spare capacity if less than a quarter is used.
    pub(super) fn shrink(&mut self) {
        let len = self.len();
        match self {
            Self::Narrow(_, words) if words.capacity() > 4 * len => words.shrink_to(2 * len),
            Self::Wide(items) if items.capacity() > 4 * len => items.shrink_to(2 * len),
            Self::Narrow(..) | Self::Wide(_) => {}
        }
    }

    /// Bytes of memory.
    #[cfg(test)]
    pub(super) fn memory(&self) -> usize {
        match self {
            Self::Narrow(_, words) => words.capacity() * size_of::<u64>(),
            Self::Wide(items) => items.capacity() * size_of::<Item>(),
        }
    }
}
