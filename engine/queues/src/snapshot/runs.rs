//! Splits a queue with dead letters or copies into *runs*: stretches whose messages, and whose publications, are in log
//! order. A snapshot merges runs, so its heap grows with their number and not with that of the messages. A queue of
//! copies is usually one run. Next: `write`.

use crate::store::message::{NO_SLOT, Slot};
use crate::store::messages::Messages;
use crate::store::slab::StateVersion;
use engine::ids::Position;

/// What a walk along a run visits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Walk {
    Messages,
    /// The publications of the run's copies, which are in no list of their own.
    Publications,
}

impl Walk {
    /// The log position at which this walk visits the message in `slot`.
    pub(super) fn position(self, messages: &Messages, at: StateVersion, slot: Slot) -> Position {
        let copy = messages.copy_of_at(at, slot).filter(|_| self == Self::Publications);
        messages.position_at(at, copy.map_or(slot, |copy| copy.publication))
    }
}

fn next_in_queue(messages: &Messages, at: StateVersion, slot: Slot) -> Slot {
    messages.queued_at(at, slot).expect("the message is queued").next
}

pub(super) fn next_in_run(messages: &Messages, at: StateVersion, slot: Slot) -> Option<Slot> {
    let next = Some(next_in_queue(messages, at, slot)).filter(|next| *next != NO_SLOT)?;
    let rises = |walk: Walk| walk.position(messages, at, slot) <= walk.position(messages, at, next);
    (rises(Walk::Messages) && rises(Walk::Publications)).then_some(next)
}

/// Looks through a queue for the messages at which walks begin.
#[derive(Debug)]
pub(super) struct RunSearch {
    pub(super) queue: usize,
    next: Slot,
    is_run_start: bool,
    has_run_a_copy: bool,
}

impl RunSearch {
    pub(super) fn new(queue: usize, first: Slot) -> Self {
        Self { queue, next: first, is_run_start: true, has_run_a_copy: false }
    }

    /// The queue's next message, and the walks that begin at it.
    pub(super) fn step(
        &mut self,
        messages: &Messages,
        at: StateVersion,
    ) -> Option<(Slot, impl Iterator<Item = Walk> + use<>)> {
        let slot = Some(self.next).filter(|slot| *slot != NO_SLOT)?;
        let is_first_copy = !self.has_run_a_copy && messages.copy_of_at(at, slot).is_some();
        let walks = [
            self.is_run_start.then_some(Walk::Messages),
            is_first_copy.then_some(Walk::Publications),
        ];
        self.is_run_start = next_in_run(messages, at, slot).is_none();
        self.has_run_a_copy = (self.has_run_a_copy || is_first_copy) && !self.is_run_start;
        self.next = next_in_queue(messages, at, slot);
        Some((slot, walks.into_iter().flatten()))
    }
}
