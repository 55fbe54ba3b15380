//! Schedules when each queue must next drop a message to enforce its retention limits.
//!
//! One ordered set holds the limited queues, each under a lower bound of its due time. Receives do not update the set:
//! an outdated time is recomputed when it comes due. Next: `verbs::retention` for the rule.

use super::meta::SortKey;
use crate::store::garbage::Garbage;
use crate::store::message::{QueueId, Slot};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::ids::Position;
use engine::limits::bounds::DROPS_PER_ENTRY_MAX;

/// When the oldest available message of a queue is to be dropped, and its queue position as a tie-breaker.
pub(crate) type DropDeadline = (Hlc, Position);

/// The schedule of drops, with at most one item per queue.
#[derive(Debug)]
pub(crate) struct DropSchedule {
    /// Copies of one message have the same place in several queues, so names break ties. Ids differ between members.
    due: BTreeMap<(DropDeadline, SortKey), QueueId>,
    /// How many more messages may be dropped while the current log entry is applied.
    pub(crate) budget: u32,
    /// After expiry was suspended: the queues from this id on may be due earlier than they are scheduled.
    pub(crate) outdated_from: Option<usize>,
    /// The messages of the current command that are larger than their queue's byte limit.
    pub(crate) oversized: Vec<Slot>,
}

impl DropSchedule {
    pub(crate) fn new() -> Self {
        Self {
            due: BTreeMap::new(),
            budget: DROPS_PER_ENTRY_MAX.get(),
            outdated_from: None,
            oversized: Vec::new(),
        }
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.due);
    }

    /// The earliest time at which a drop may be due.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Hlc> {
        self.due.first_key_value().map(|(((at, _), _), _)| *at)
    }

    /// Resets the budget at the start of an entry.
    pub(crate) fn renew_budget(&mut self) {
        DROPS_PER_ENTRY_MAX.note_if(self.budget == 0);
        self.budget = DROPS_PER_ENTRY_MAX.get();
    }

    /// Reschedules a queue to `due`. `known` is the queue's own copy of its scheduled time, and is updated.
    pub(crate) fn reschedule(
        &mut self,
        (queue, key): (QueueId, SortKey),
        known: &mut Option<DropDeadline>,
        due: Option<DropDeadline>,
    ) {
        let mut key = (DropDeadline::default(), key);
        if let Some(before) = core::mem::replace(known, due) {
            key.0 = before;
            self.due.remove(&key);
        }
        self.due.extend(due.map(|due| ((due, key.1), queue)));
    }

    /// The scheduled drops, earliest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (DropDeadline, QueueId)> {
        self.due.iter().map(|((due, _), queue)| (*due, *queue))
    }

    pub(crate) fn contains(&self, due: DropDeadline, queue: QueueId, key: SortKey) -> bool {
        self.due.get(&(due, key)) == Some(&queue)
    }
}
