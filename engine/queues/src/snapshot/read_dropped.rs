//! Reads and checks the parts of a snapshot that concern dropped messages. Next: `read`.

use super::format::COUNTER_MAX;
use crate::protocol::dropped::DroppedTotals;
use crate::protocol::settings::{QueueSettings, Retention};
use crate::state::State;
use crate::state::dropped::Ledger;
use crate::store::message::{MessageState, QueueId, Slot};
use crate::store::slab::StateVersion;
use engine::limits::RETENTION_MILLIS_MAX;
use engine::state_machine::{RestoreError, SnapshotReader};

pub(super) fn read_ledger(reader: &mut SnapshotReader<'_>) -> Result<Ledger, RestoreError> {
    let ledger: Ledger = reader.value("the counters of dropped messages")?;
    let DroppedTotals { restored, deleted, expired, evicted } = ledger.totals;
    let is_valid =
        [restored, deleted, expired, evicted, ledger.added].iter().all(|it| *it <= COUNTER_MAX)
            && ledger.keep_millis <= Some(RETENTION_MILLIS_MAX)
            && ledger.place_last.offset < 1 << 31;
    reader.check(is_valid, "a counter of dropped messages is out of range")?;
    Ok(ledger)
}

impl State {
    /// Counts a message that was just read as live or dropped.
    pub(super) fn count_restored_message(
        &mut self,
        reader: &SnapshotReader<'_>,
        slot: Slot,
    ) -> Result<(), RestoreError> {
        let message = &self.messages[slot];
        let letter =
            self.messages.dead_letter_at(StateVersion::Now, slot).filter(|it| it.dropped.is_some());
        if let Some(copy) = letter.and_then(|_| self.messages.copy_of(slot)) {
            *self.dropped.copies.entry(copy.publication).or_default() += 1;
        }
        if !self.queues[message.queue].is_dropped_queue() {
            self.message_count += 1;
            return Ok(());
        }
        self.dropped.unremembered += u64::from(!message.is_in_dedup_window());
        let is_valid = letter
            .is_some_and(|it| it.queue_position() <= self.dropped.ledger.place_last)
            && message.state() == MessageState::Available
            && self.messages.urgency(slot).is_none_or(|it| it.expiry().is_none());
        reader.check(is_valid, "a dropped message has the state of a live one")
    }

    pub(super) fn finish_dropped_queue(
        &mut self,
        reader: &SnapshotReader<'_>,
        id: QueueId,
    ) -> Result<(), RestoreError> {
        let queue = &self.queues[id];
        let settings = QueueSettings {
            keep_dropped_millis: queue.meta.keep_dropped_millis(),
            ..QueueSettings::default()
        };
        let is_valid = queue.len() > 0
            && queue.references == 0
            && queue.meta.key_scope == 0
            && queue.meta.redrives.is_empty()
            && *queue.retention() == Retention::default()
            && queue.meta.settings.iter().all(|it| **it == settings);
        self.dropped.recount(id, queue, &self.messages);
        reader.check(is_valid, "a list of dropped messages is empty, or has the state of a queue")
    }
}
