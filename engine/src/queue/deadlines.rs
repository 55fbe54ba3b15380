//! The deadlines of leases and delays, sorted.
//!
//! Owns only the order; [`leases`](super::leases) owns the holds. Most leases have the same duration and are settled in
//! the order they were granted, so deadlines are usually added at the back and removed at the front. A deque does that
//! in a few instructions, where a tree needs hundreds. The deque is split into parts, so that a change in the middle
//! shifts few elements.

use super::garbage::Garbage;
use crate::hlc::Hlc;
use crate::ids::Position;
use crate::limits::bounds;
use alloc::collections::VecDeque;

/// When the hold on a message ends. The position makes each deadline unique.
pub(super) type Deadline = (Hlc, Position);

/// The deadlines of all holds.
#[derive(Debug)]
pub(super) struct Deadlines {
    /// Sorted within and across parts. A part is empty only if it is the only one.
    parts: VecDeque<VecDeque<Deadline>>,
    len: usize,
}

impl Deadlines {
    pub(super) fn new() -> Self {
        Self { parts: VecDeque::from([VecDeque::new()]), len: 0 }
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        garbage.add_blocks(self.parts, |part| part.capacity() * size_of::<Deadline>());
    }

    /// The index of the part that contains, or would contain, `deadline`.
    #[inline]
    fn part_of(&self, deadline: &Deadline) -> usize {
        let last = self.parts.len() - 1;
        let is_behind = |part: &VecDeque<Deadline>| part.front() <= Some(deadline);
        if is_behind(&self.parts[last]) {
            return last;
        }
        self.parts.partition_point(is_behind).saturating_sub(1)
    }

    /// Adds a deadline.
    ///
    /// # Panics
    /// If the deadline is already present.
    #[inline]
    pub(super) fn insert(&mut self, deadline: Deadline) {
        self.len += 1;
        let at = self.part_of(&deadline);
        let part = &mut self.parts[at];
        let is_last = part.back() < Some(&deadline);
        if bounds::DEADLINES_PER_PART_MAX.is_reached_by(part.len()) {
            return self.insert_into_full(at, deadline);
        }
        if is_last {
            part.push_back(deadline);
        } else {
            part.insert(place_in(part, &deadline), deadline);
        }
    }

    /// Starts a new part if `deadline` sorts last in the full part; otherwise splits that part in half.
    fn insert_into_full(&mut self, at: usize, deadline: Deadline) {
        let part = &mut self.parts[at];
        let place = place_in(part, &deadline);
        let len = part.len();
        let mut second = VecDeque::with_capacity(len);
        if place < len {
            second.extend(part.drain(len / 2..));
        }
        match place.checked_sub(part.len()) {
            Some(place) => second.insert(place, deadline),
            None => part.insert(place, deadline),
        }
        self.parts.insert(at + 1, second);
    }

    /// Removes a deadline and returns whether it was present.
    #[inline]
    pub(super) fn remove(&mut self, deadline: Deadline) -> bool {
        let is_first = self.parts[0].front() == Some(&deadline);
        let at = if is_first { 0 } else { self.part_of(&deadline) };
        let part = &mut self.parts[at];
        if is_first {
            part.pop_front();
        } else {
            let Ok(place) = part.binary_search(&deadline) else { return false };
            part.remove(place);
        }
        self.len -= 1;
        if part.len() < bounds::DEADLINES_PER_PART_MAX.get() / 4 {
            self.join(at);
        }
        true
    }

    /// Merges a small part into its predecessor, or drops it if it is empty.
    fn join(&mut self, at: usize) {
        let small = self.parts[at].len();
        if self.parts.len() > 1 && small == 0 {
            self.parts.remove(at);
        } else if at > 0
            && self.parts[at - 1].len() + small <= bounds::DEADLINES_PER_PART_MAX.get() / 2
        {
            let part = self.parts.remove(at).expect("the part exists");
            self.parts[at - 1].extend(part);
        }
    }

    #[inline]
    pub(super) fn first(&self) -> Option<Deadline> {
        self.parts[0].front().copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Deadline> {
        self.parts.iter().flatten().copied()
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }
}

/// The insertion index of a deadline that is not in `part`.
fn place_in(part: &VecDeque<Deadline>, deadline: &Deadline) -> usize {
    part.binary_search(deadline).expect_err("a message is held once")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::LogIndex;
    use alloc::collections::BTreeSet;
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
            let parts = deadlines.parts.len();
            prop_assert!(parts <= 1 + set.len() * 8 / bounds::DEADLINES_PER_PART_MAX.get(), "{parts} for {}", set.len());
            while let Some(first) = set.pop_first() {
                prop_assert_eq!(deadlines.first(), Some(first));
                prop_assert!(deadlines.remove(first));
            }
            prop_assert_eq!((deadlines.first(), deadlines.parts.len()), (None, 1));
        }
    }
}
