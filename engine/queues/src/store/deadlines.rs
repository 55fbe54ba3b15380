//! The deadlines of leases and delays, sorted.
//!
//! Keeps only their order; `leases` owns the leases and delays themselves. Most leases have the same duration and are
//! settled in the order they were granted, so deadlines are usually added at the back and removed at the front. A deque
//! does that in a few instructions, where a tree needs hundreds. The deque is split into parts, so that a change in the
//! middle shifts few elements, and only the parts are in a tree.

use super::garbage::Garbage;
use alloc::collections::{BTreeMap, VecDeque};
use core::ops::Bound;
use engine::hlc::Hlc;
use engine::ids::Position;
use engine::limits::bounds;

/// When a message's lease or delay ends. The position makes each deadline unique.
pub(crate) type Deadline = (Hlc, Position);

type DeadlineChunk = VecDeque<Deadline>;

/// The deadlines of all leases and delays: a sorted sequence, split into short deques (parts).
#[derive(Debug)]
pub(crate) struct Deadlines {
    /// Non-empty parts, each keyed by an upper bound on its deadlines. The deadlines of later parts exceed that bound.
    earlier: BTreeMap<Deadline, DeadlineChunk>,
    last: DeadlineChunk,
    len: usize,
}

impl Deadlines {
    pub(crate) fn new() -> Self {
        Self { earlier: BTreeMap::new(), last: DeadlineChunk::new(), len: 0 }
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage
            .add_blocks(self.earlier.into_values(), |part| part.capacity() * size_of::<Deadline>());
    }

    /// The deque that contains, or would contain, `deadline`, and the upper bound under which that deque is stored.
    #[inline]
    fn chunk_containing(&mut self, deadline: Deadline) -> (Option<Deadline>, &mut DeadlineChunk) {
        if self.last.front().is_none_or(|first| *first > deadline)
            && let Some((bound, part)) = self.earlier.range_mut(deadline..).next()
        {
            return (Some(*bound), part);
        }
        (None, &mut self.last)
    }

    /// Adds a deadline.
    ///
    /// # Panics
    /// If the deadline is already present.
    #[inline]
    pub(crate) fn insert(&mut self, deadline: Deadline) {
        self.len += 1;
        let (_, part) = self.chunk_containing(deadline);
        if bounds::DEADLINES_PER_PART_MAX.is_reached_by(part.len()) {
            return self.insert_into_full_chunk(deadline);
        }
        if part.back() < Some(&deadline) {
            part.push_back(deadline);
        } else {
            part.insert(insertion_index(part, &deadline), deadline);
        }
    }

    /// Inserts a deadline whose deque is full: starts a new deque if the deadline sorts last, or else splits the full
    /// one in half.
    fn insert_into_full_chunk(&mut self, deadline: Deadline) {
        let (_, second) = self.chunk_containing(deadline);
        let place = insertion_index(second, &deadline);
        let len = second.len();
        let mut first = core::mem::replace(second, DeadlineChunk::with_capacity(len));
        if place < len {
            second.extend(first.drain(len / 2..));
        }
        match place.checked_sub(first.len()) {
            Some(place) => second.insert(place, deadline),
            None => first.insert(place, deadline),
        }
        self.earlier.insert(*first.back().expect("it has half a part"), first);
    }

    /// Removes a deadline and returns whether it was present.
    #[inline]
    pub(crate) fn remove(&mut self, deadline: Deadline) -> bool {
        let first = self.earlier.first_entry().filter(|first| deadline <= *first.key());
        let (bound, part) = match first {
            Some(first) => (Some(*first.key()), first.into_mut()),
            None => self.chunk_containing(deadline),
        };
        if part.front() == Some(&deadline) {
            part.pop_front();
        } else {
            let Ok(place) = part.binary_search(&deadline) else { return false };
            part.remove(place);
        }
        let left = part.len();
        self.len -= 1;
        if let Some(bound) =
            bound.filter(|_| left < bounds::DEADLINES_PER_PART_MAX.get().div_ceil(4))
        {
            self.merge_into_next_chunk(bound, left);
        }
        true
    }

    /// Merges a short deque of deadlines into the next one, or drops it if it is empty.
    fn merge_into_next_chunk(&mut self, bound: Deadline, len: usize) {
        let later = (Bound::Excluded(bound), Bound::Unbounded);
        let next = self.earlier.range(later).next().map_or(&self.last, |(_, part)| part);
        if len == 0 || next.len() + len <= bounds::DEADLINES_PER_PART_MAX.get() / 2 {
            let part = self.earlier.remove(&bound).expect("the part exists");
            let next =
                self.earlier.range_mut(later).next().map_or(&mut self.last, |(_, part)| part);
            part.into_iter().rev().for_each(|deadline| next.push_front(deadline));
        }
    }

    #[inline]
    pub(crate) fn first(&self) -> Option<Deadline> {
        self.earlier.first_key_value().map_or(&self.last, |(_, part)| part).front().copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Deadline> {
        self.earlier.values().chain([&self.last]).flatten().copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }
}

/// The insertion index of a deadline that is not in `part`.
fn insertion_index(part: &VecDeque<Deadline>, deadline: &Deadline) -> usize {
    part.binary_search(deadline).expect_err("a message is held once")
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;
    use engine::ids::LogIndex;
    use proptest::prelude::*;

    fn deadline(number: u32) -> Deadline {
        let position = Position { index: LogIndex(u64::from(number / 7)), offset: number % 7 };
        (Hlc(u64::from(number / 50)), position)
    }

    #[test]
    #[should_panic(expected = "a message is held once")]
    fn no_message_is_held_twice() {
        let mut deadlines = Deadlines::new();
        for number in [1, 2, 3, 2] {
            deadlines.insert(deadline(number));
        }
    }

    proptest! {
        #[test]
        fn whatever_comes_and_leaves_the_order_is_that_of_a_set(
            steps in proptest::collection::vec((any::<bool>(), 0..4_000_u32), 0..6_000),
            rising in 0..3_000_u32,
        ) {
            let (mut deadlines, mut set) = (Deadlines::new(), BTreeSet::new());
            let in_a_row = (0..rising).map(|number| (true, number));
            for (comes, number) in in_a_row.chain(steps) {
                let deadline = deadline(number);
                if comes && set.insert(deadline) {
                    deadlines.insert(deadline);
                } else if !comes {
                    prop_assert_eq!(deadlines.remove(deadline), set.remove(&deadline));
                }
                prop_assert_eq!(deadlines.first(), set.first().copied());
                prop_assert_eq!(deadlines.len(), set.len());
            }
            let parts = deadlines.earlier.len() + 1;
            prop_assert!(parts <= 1 + set.len() * 8 / bounds::DEADLINES_PER_PART_MAX.get(), "{parts} for {}", set.len());
            while let Some(first) = set.pop_first() {
                prop_assert_eq!(deadlines.first(), Some(first));
                prop_assert!(deadlines.remove(first));
            }
            prop_assert_eq!((deadlines.first(), deadlines.earlier.len()), (None, 0));
        }
    }
}
