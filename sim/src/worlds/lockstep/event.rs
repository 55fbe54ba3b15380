//! The simulation's events, and the queue that orders them.

use crate::scenario::Fault;
use engine::state_machine::divergence::StateDigest;
use engine::storage::disk::JobId;
use std::collections::VecDeque;

/// An event that is scheduled for a point in simulated time.
#[derive(Clone, Debug)]
pub(super) enum Event<E> {
    /// An event that the test (`SimulationTest`) defines and handles itself, such as a message or a client's wake-up.
    Own(E),
    /// A node runs one iteration of its event loop. `life` is the incarnation number of its process.
    Turn { node: u64, life: u64 },
    /// A node's timer fires; ignored if its deadline has changed since.
    Deadline { node: u64, life: u64 },
    /// A disk job is done.
    DiskDone { node: u64, life: u64, job: JobId },
    /// The digest of a node's state reaches another node.
    Digest { from: u64, to: u64, digest: StateDigest },
    /// The scenario's next fault is due.
    Fault(usize),
    /// A later step of a multi-step fault is due, usually the step that undoes the fault.
    FollowUp(Fault),
    /// The fault phase ends, and everything is repaired.
    Repair,
    /// A check for convergence is due.
    Check,
}

/// Events ordered by time, and by insertion within an instant.
///
/// Time only advances, so this is a radix heap (Ahuja et al., "Faster Algorithms for the Shortest Path Problem", JACM
/// 1990). An event's bucket is the highest bit in which its time differs from now. It moves to lower buckets a few
/// times before it is due. Times are compared only within one bucket.
#[derive(Debug)]
pub(super) struct EventQueue<E> {
    now_us: u64,
    /// The events, which stay in their slots until they are due: they are large, and the buckets move often.
    slots: Vec<Option<E>>,
    /// The empty slots.
    free: Vec<usize>,
    /// The slots of the events that are due at the current simulated time.
    due: VecDeque<usize>,
    /// The buckets of future events, each with its time and its slot.
    later: [Vec<(u64, usize)>; u64::BITS as usize],
    /// One bit for each non-empty bucket.
    occupied: u64,
}

impl<E> Default for EventQueue<E> {
    fn default() -> Self {
        let later = core::array::from_fn(|_| Vec::new());
        Self {
            now_us: 0,
            slots: Vec::new(),
            free: Vec::new(),
            due: VecDeque::new(),
            later,
            occupied: 0,
        }
    }
}

impl<E> EventQueue<E> {
    /// Adds an event.
    ///
    /// # Panics
    /// If it is earlier than the last event popped.
    pub(super) fn push(&mut self, at_us: u64, event: E) {
        assert!(at_us >= self.now_us, "nothing happens in the past");
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(event);
        self.file(at_us, slot);
    }

    /// Puts a slot into the bucket for its time.
    fn file(&mut self, at_us: u64, slot: usize) {
        match (at_us ^ self.now_us).checked_ilog2() {
            None => self.due.push_back(slot),
            Some(bit) => {
                self.later[bit as usize].push((at_us, slot));
                self.occupied |= 1 << bit;
            }
        }
    }

    /// Takes the next event and its time.
    pub(super) fn pop(&mut self) -> Option<(u64, E)> {
        if self.due.is_empty() {
            self.advance_to_next_event()?;
        }
        let slot = self.due.pop_front()?;
        self.free.push(slot);
        Some((self.now_us, self.slots[slot].take().expect("a filed slot holds its event")))
    }

    /// Advances time to the next event.
    fn advance_to_next_event(&mut self) -> Option<()> {
        if self.occupied == 0 {
            return None;
        }
        let bit = self.occupied.trailing_zeros();
        self.occupied ^= 1 << bit;
        let mut next = core::mem::take(&mut self.later[bit as usize]);
        self.now_us = next.iter().map(|(at_us, _)| *at_us).min()?;
        // Reinsert in order, so that events of one instant keep their order.
        next.drain(..).for_each(|(at_us, slot)| self.file(at_us, slot));
        // Put the emptied bucket back, to reuse its allocation.
        self.later[bit as usize] = next;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::streams::Stream;
    use std::collections::BTreeMap;

    #[test]
    fn events_of_one_instant_come_in_the_order_of_their_making() {
        let mut queue = EventQueue::<Event<()>>::default();
        queue.push(5, Event::Repair);
        queue.push(3, Event::Fault(0));
        queue.push(3, Event::Fault(1));
        assert!(matches!(queue.pop(), Some((3, Event::Fault(0)))));
        assert!(matches!(queue.pop(), Some((3, Event::Fault(1)))));
        assert!(matches!(queue.pop(), Some((5, Event::Repair))));
        assert!(queue.pop().is_none());
    }

    #[test]
    fn events_come_as_from_an_ordered_map() {
        let (mut queue, mut map) = (EventQueue::default(), BTreeMap::new());
        let (mut stream, mut now_us) = (Stream::new(1, "events"), 0);
        for ordinal in 0..20_000 {
            if stream.one_in(2) {
                let at_us = now_us + stream.skewed(0, 1 << 40);
                queue.push(at_us, ordinal);
                map.insert((at_us, ordinal), ());
            } else {
                let expected = map.pop_first().map(|(event, ())| event);
                assert_eq!(queue.pop(), expected);
                now_us = expected.map_or(now_us, |(at_us, _)| at_us);
            }
        }
        assert!(now_us > 1 << 40, "it came far");
    }
}
