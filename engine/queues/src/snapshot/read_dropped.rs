//! Reads and checks the parts of a snapshot that concern dropped messages and jobs. Next: `read`.

use super::format::COUNTER_MAX;
use crate::protocol::dropped::{DropCause, DroppedTotals};
use crate::protocol::settings::{QueueSettings, Retention};
use crate::state::State;
use crate::state::dropped::Ledger;
use crate::store::job::Job;
use crate::store::message::{MessageState, QueueId, Slot};
use crate::store::slab::StateVersion;
use alloc::sync::Arc;
use engine::ids::Position;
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
    pub(super) fn restore_job(
        &mut self,
        reader: &SnapshotReader<'_>,
        slot: Slot,
        job: Arc<Job>,
        state: MessageState,
    ) -> Result<(), RestoreError> {
        let queue = &self.queues[self.messages[slot].queue];
        let is_cancellable = |command: Position| {
            let before = Position { offset: command.offset.wrapping_sub(1), ..command };
            let mut later = self.messages.jobs_after(job.home.cancelling(), before);
            state == MessageState::Leased
                && queue.mask.home() == job.home
                && command.offset > 0
                && later.next().is_none_or(|(_, other)| other.cancelled_by != Some(command))
        };
        let is_valid = job.is_within_limits()
            && !queue.is_topic()
            && job.cancelled_by.is_none_or(is_cancellable)
            && (job.result_offset.is_none() || queue.is_finished_queue());
        reader.check(is_valid, "a job contradicts the state of its message")?;
        self.messages.set_job(slot, Some(job));
        Ok(())
    }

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
            && self.queues[message.queue].is_finished_queue()
                == (self.messages.drop_cause(slot) == Some(DropCause::Completed))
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
