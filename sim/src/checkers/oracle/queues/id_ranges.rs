//! The reference model of sequence ids: every receipt is kept, and ranges decide only the cost and the expiry.

use super::QueueModel;
use super::queue::{DedupKey, QueueNumber};
use crate::checkers::coverage::probes::{ID_RANGE_INTERRUPTED, ID_RANGE_RETRIED, ID_RANGE_UNEVEN};
use engine::ids::MessageId;
use engine::limits::bounds::{FORGET_PER_ADVANCE_MIN, RANGES_PER_SEQUENCE_MAX};
use engine::limits::usage::weight;
use queues::Receipt;
use queues::sequence_id::SequenceId;
use std::collections::{BTreeMap, VecDeque};

/// Consecutive ids of one entry.
#[derive(Clone, Debug)]
struct IdRange {
    queue: QueueNumber,
    first: SequenceId,
    receipts: Vec<Receipt>,
}

impl IdRange {
    fn gaps(&self) -> impl Iterator<Item = u32> + Clone {
        self.receipts.windows(2).map(|it| it[1].position.offset - it[0].position.offset)
    }

    fn is_even(&self) -> bool {
        self.gaps().min() == self.gaps().max()
    }

    /// Appends the id unless it does not continue this range, or uneven gaps would not fit in two bytes.
    fn try_append(&mut self, id: SequenceId, receipt: Receipt) -> bool {
        if id != self.first.plus(self.receipts.len())
            || receipt.position.index != self.receipts[0].position.index
        {
            return false;
        }
        self.receipts.push(receipt);
        ID_RANGE_UNEVEN.hit_if(!self.is_even());
        self.is_even() || self.gaps().all(|it| it < 1 << 16) || self.receipts.pop().is_none()
    }

    fn state_bytes(&self) -> u64 {
        let gaps =
            weight::ID_GAPS_OVERHEAD_BYTES + self.gaps().count() as u64 * weight::ID_GAP_BYTES;
        weight::ID_RANGE_BYTES + if self.is_even() { 0 } else { gaps }
    }
}

#[derive(Clone, Default, Debug)]
pub(super) struct IdRanges {
    /// Oldest first.
    ranges: VecDeque<IdRange>,
    receipts: BTreeMap<(MessageId, QueueNumber), Receipt>,
    pub(super) state_bytes: u64,
}

impl IdRanges {
    pub(super) fn len(&self) -> u64 {
        self.ranges.len() as u64
    }

    /// Returns whether the id is now in a range.
    fn try_add(&mut self, queue: QueueNumber, id: SequenceId, receipt: Receipt) -> bool {
        let is_sibling = |it: &IdRange| it.queue == queue && it.first.prefix == id.prefix;
        let siblings = self.ranges.iter().filter(|it| is_sibling(it)).count();
        if let Some(newest) = self.ranges.iter_mut().rfind(|it| is_sibling(it)) {
            let before = newest.state_bytes();
            if newest.try_append(id, receipt) {
                self.state_bytes += newest.state_bytes() - before;
                return true;
            }
            ID_RANGE_INTERRUPTED.hit();
        }
        if siblings < RANGES_PER_SEQUENCE_MAX.get() {
            self.ranges.push_back(IdRange { queue, first: id, receipts: vec![receipt] });
            self.state_bytes += weight::ID_RANGE_BYTES;
        }
        siblings < RANGES_PER_SEQUENCE_MAX.get()
    }
}

impl QueueModel {
    /// The receipt of the message that was sent to this queue or topic with this id, while the id is known.
    pub(super) fn receipt_of_id(&self, id: MessageId, queue: QueueNumber) -> Option<Receipt> {
        self.ids.get(&(id, Some(queue))).map(|known| known.receipt).or_else(|| {
            self.id_ranges.receipts.get(&(id, queue)).copied().inspect(|_| ID_RANGE_RETRIED.hit())
        })
    }

    /// Starts the dedup window of the id of a message that was just stored.
    pub(super) fn enter_window(&mut self, name: DedupKey, receipt: Receipt) {
        if let (Some(id), Some(queue)) = (SequenceId::decode(name.0), name.1)
            && self.keeps_dropped()
            && self.id_ranges.try_add(queue, id, receipt)
        {
            self.id_ranges.receipts.insert((name.0, queue), receipt);
            self.leave_window(name);
        } else {
            self.window.push_back((receipt.stamp, name));
        }
    }

    pub(super) fn free_expired_id_ranges(&mut self) {
        let (now, window_millis) = (self.dedup_expiry_time(), self.window_millis);
        let IdRanges { ranges, receipts, state_bytes } = &mut self.id_ranges;
        let is_over = |it: &&IdRange| it.receipts[0].stamp.after_millis(window_millis) < now;
        let due = ranges.iter().take(FORGET_PER_ADVANCE_MIN.get() as usize).take_while(is_over);
        for range in ranges.drain(..due.count()) {
            *state_bytes -= range.state_bytes();
            for steps in 0..range.receipts.len() {
                receipts.remove(&(range.first.plus(steps).encode(), range.queue));
            }
        }
    }
}
