//! Lists, restores and discards dropped messages.
//!
//! Each request examines a bounded number, and returns the filter with which its client continues. That filter ends at
//! the message that was the last at the first request, so a message that is dropped again is not restored again.

use crate::protocol::accounting::RemovalCause;
use crate::protocol::dropped::{
    DropCause, DroppedFilter, DroppedInfo, DroppedPage, DroppedProgress, DroppedStatus,
};
use crate::protocol::response::RelocatedBodies;
use crate::state::State;
use crate::state::meta::Class;
use crate::store::extension::Pending;
use crate::store::message::{QueueId, Slot};
use crate::verbs::settle::queue_position_before_entry;
use alloc::vec::Vec;
use engine::ids::{LogIndex, Position};
use engine::limits::FAILURES_PER_READ_MAX;
use engine::limits::bounds::MOVES_PER_ENTRY_MAX;
use engine::probes::Probe;

const QUEUES_IN_STATUS_MAX: usize = 256;

/// The matches among the next dropped messages of a queue.
#[derive(Default)]
struct Selection {
    /// Each with the `after` that selects it again.
    matches: Vec<(Slot, Option<Position>)>,
    /// The filter for the messages that were not examined.
    filter: DroppedFilter,
    has_more: bool,
}

impl State {
    fn select_dropped(&self, name: &str, mut filter: DroppedFilter) -> Selection {
        let Some(queue) = self.queues.find_dropped_queue(name).map(|it| &self.queues[it]) else {
            return Selection::default();
        };
        let place = |slot| Some(self.messages.queue_position(slot));
        let up_to = filter.up_to.or_else(|| place(queue.last()?));
        let mut later =
            queue.messages_after(&self.messages, filter.after).take_while(|it| place(*it) <= up_to);
        let mut matches = Vec::new();
        self.messages.work.add_allowance(1);
        for slot in later.by_ref().take(MOVES_PER_ENTRY_MAX.get() as usize) {
            self.messages.work.add_allowance(2);
            let millis = self.timeline.utc(self.messages.enqueued_at(slot)).millis();
            if filter.cause.is_none_or(|it| Some(it) == self.messages.drop_cause(slot))
                && filter.id.is_none_or(|it| it == self.id_of_dead_letter(slot))
                && filter.since_millis.is_none_or(|it| it <= millis)
                && filter.until_millis.is_none_or(|it| millis < it)
            {
                matches.push((slot, filter.after));
            }
            filter.after = place(slot);
        }
        Selection {
            matches,
            filter: DroppedFilter { up_to, ..filter },
            has_more: later.next().is_some(),
        }
    }

    pub(crate) fn list_dropped(
        &self,
        name: &str,
        filter: DroppedFilter,
        max: u32,
    ) -> (DroppedPage, RelocatedBodies) {
        let Selection { matches, filter, has_more } = self.select_dropped(name, filter);
        let kept = self.queues.find_dropped_queue(name).map_or(0, |it| self.queues[it].len());
        let mut page = DroppedPage { messages: Vec::new(), rest: has_more.then_some(filter), kept };
        let (mut relocated, mut bytes) = (Vec::new(), 0);
        for (at, (slot, after)) in matches.into_iter().enumerate() {
            bytes += self.messages[slot].len as usize;
            if at == FAILURES_PER_READ_MAX.min(max as usize)
                || at > 0 && self.is_delivery_full(bytes)
            {
                page.rest = Some(DroppedFilter { after, ..filter });
                break;
            }
            relocated.extend(self.messages.moved_to(slot).map(|position| (at, position)));
            page.messages.push(DroppedInfo {
                id: self.id_of_dead_letter(slot),
                receipt: self.messages.receipt(slot),
                len: self.messages[slot].len,
                place: self.messages.queue_position(slot),
                cause: self.messages.drop_cause(slot).expect("it was dropped"),
                dropped_at: self.timeline.utc(self.messages.enqueued_at(slot)),
                attempts: self.messages.deliveries(slot),
                priority: self.messages.urgency(slot).unwrap_or_default().priority,
                last_error: self.messages.failure_cause(slot).cloned(),
            });
        }
        (page, relocated)
    }

    pub(in crate::verbs) fn restore_dropped(
        &mut self,
        to: QueueId,
        filter: DroppedFilter,
        max: usize,
    ) -> DroppedProgress {
        let Selection { matches, filter, has_more } =
            self.select_dropped(&self.queues[to].name, filter);
        let mut progress =
            DroppedProgress { rest: has_more.then_some(filter), ..DroppedProgress::default() };
        let undoes_cancellations = filter.cause.is_some() || filter.id.is_some();
        for (slot, after) in matches {
            if !undoes_cancellations && self.messages.drop_cause(slot) == Some(DropCause::Cancelled)
            {
                continue;
            }
            let is_over = progress.count == max as u64;
            progress.is_blocked =
                !is_over && !self.has_room_for_replay(to, self.messages[slot].len);
            if is_over || progress.is_blocked {
                Probe("a restore of dropped messages waits for room").hit_if(progress.is_blocked);
                progress.rest = Some(DroppedFilter { after, ..filter });
                break;
            }
            // A dead letter keeps the failure that made it one.
            let has_failed_elsewhere =
                self.messages.dead_letter_source(slot).is_some_and(|it| it != to);
            let failure =
                self.messages.failure_cause(slot).filter(|_| has_failed_elsewhere).cloned();
            let pending = self.messages.pending(slot).cloned();
            self.resolve_loss(slot);
            self.uncount_dropped(slot);
            self.move_and_reset_deliveries(slot, to, failure);
            if let Some(Pending::Delay(due)) = pending
                && self.is_ahead(due)
            {
                Probe("a restored message waits for the rest of its delay").hit();
                self.messages.work.add_allowance(2);
                self.delay_new_message(slot, due);
            }
            self.accounts.update(&mut self.queues, &self.send_keys);
            progress.count += 1;
        }
        self.dropped.ledger.totals.restored += progress.count;
        self.recount_dropped();
        progress
    }

    /// A filter with nothing but an id also erases the completed jobs with that id.
    pub(in crate::verbs) fn discard_dropped(
        &mut self,
        name: &str,
        filter: DroppedFilter,
    ) -> DroppedProgress {
        let DroppedFilter { id, up_to, .. } = filter;
        let is_by_id = filter == DroppedFilter { id, up_to, ..DroppedFilter::default() };
        let erase =
            |_: &u32| is_by_id && id.is_some_and(|id| self.erase_job_by_id(name, id, up_to));
        let erased = (0..MOVES_PER_ENTRY_MAX.get()).take_while(erase).count();
        let Selection { matches, filter, has_more } = self.select_dropped(name, filter);
        for &(slot, _) in &matches {
            self.resolve_loss(slot);
            self.remove(slot, RemovalCause::Deleted);
        }
        self.dropped.ledger.totals.deleted += matches.len() as u64;
        self.recount_dropped();
        DroppedProgress {
            count: (matches.len() + erased) as u64,
            rest: has_more.then_some(filter),
            is_blocked: false,
        }
    }

    /// An operator has dealt with this dropped message, so nothing is left to report about it.
    fn resolve_loss(&mut self, slot: Slot) {
        if !self.legacy.losses_are_never_resolved()
            && let Some(cause) = self.messages.drop_cause(slot).and_then(DropCause::as_loss)
        {
            let dropped_at = self.timeline.utc(self.messages.enqueued_at(slot));
            self.losses.resolve(cause, &self.queues[self.messages[slot].queue].name, dropped_at);
        }
    }

    /// Removes all that a queue has dropped or completed, or what it had by the log entry `as_of`.
    pub(in crate::verbs) fn purge_dropped(&mut self, name: &str, as_of: Option<LogIndex>) {
        for class in [Class::Dropped, Class::Finished] {
            let Some(id) = self.queues.find_of_class(class, name) else { continue };
            let end = queue_position_before_entry(as_of.unwrap_or(self.index).next());
            let count = self.purge_before(id, end);
            self.dropped.ledger.totals.deleted += if class == Class::Dropped { count } else { 0 };
            self.recount_dropped();
        }
    }

    pub(crate) fn dropped_status(&self) -> DroppedStatus {
        let accounts = self.dropped.accounts(Class::Dropped);
        let largest =
            accounts.largest_first().take(QUEUES_IN_STATUS_MAX).map(|it| &self.queues[it]);
        DroppedStatus {
            keep_millis: self.dropped.default_keep_millis(),
            kept: accounts.count,
            disk_bytes: accounts.disk_bytes,
            memory_bytes: accounts.memory_bytes,
            memory_bytes_max: self.dropped_memory_bytes_max(Class::Dropped),
            totals: self.dropped.ledger.totals,
            queues: largest.map(|it| ((*it.name).into(), it.len())).collect(),
        }
    }
}
