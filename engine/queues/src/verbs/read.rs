//! Reads, which change nothing. Next: `lookup` for how a message is found by its id.

use crate::protocol::accounting::MessageDetails;
use crate::protocol::failure::{Failure, FailureCause};
use crate::protocol::message::Browsed;
use crate::protocol::outcome::{Description, Lease, OutcomeDetail, QueueInfo};
use crate::protocol::response::Page;
use crate::protocol::settings::{QueueSettings, Retention};
use crate::state::State;
use crate::store::message::{MessageState, QueueId, Slot};
use crate::store::slab::StateVersion;
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::ids::{MessageId, Position};
use engine::limits;

/// A borrowed summary of a queue's counters and settings; see [`Queues::summaries`](crate::Queues::summaries).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the same as in `QueueInfo` and `QueueSettings`, field by field")]
pub struct Summary<'a> {
    pub name: &'a str,
    pub available: u64,
    pub leased: u64,
    pub delayed: u64,
    pub sent_total: u64,
    pub bytes: u64,
    pub dropped_total: u64,
    pub dead_lettered_total: u64,
    pub retention: &'a Retention,
    pub grouped: bool,
    pub paused: bool,
    /// When the oldest available message came to the queue.
    pub oldest: Option<Hlc>,
    /// All deliveries, repeated ones too. Counted since level 8, like the next two.
    pub delivered_total: u64,
    /// The messages that were acknowledged, or taken without a lease.
    pub acknowledged_total: u64,
    /// The leases that ran out before they were settled.
    pub expired_leases_total: u64,
    /// The groups whose first message is leased or delayed, so that the others wait.
    pub blocked_groups: u64,
    /// Its messages that are in its dead-letter queue now.
    pub dead_letters: u64,
}

impl Summary<'_> {
    fn info(&self) -> QueueInfo {
        QueueInfo {
            name: self.name.into(),
            available: self.available,
            leased: self.leased,
            delayed: self.delayed,
            sent_total: self.sent_total,
            bytes: self.bytes,
            dropped_total: self.dropped_total,
            dead_lettered_total: self.dead_lettered_total,
            retention: self.retention.clone(),
        }
    }
}

impl State {
    /// The queues whose names are greater than `after`, in the order of their names.
    pub(crate) fn summaries(
        &self,
        after: Option<&str>,
        with_buffers: bool,
    ) -> impl Iterator<Item = Summary<'_>> {
        self.queues.visible_queues_after(after, with_buffers).map(|queue| {
            self.messages.work.charge(1);
            self.summary(queue)
        })
    }

    fn summary(&self, queue: QueueId) -> Summary<'_> {
        let dead_letters = self.dead_letters.count_from(&self.queues, queue);
        let queue = &self.queues[queue];
        let buffered = queue.buffer.map_or(0, |buffer| self.queues[buffer].delayed);
        Summary {
            name: &queue.name,
            available: queue.available,
            leased: queue.leased,
            delayed: queue.delayed + buffered,
            sent_total: queue.sent_total,
            bytes: queue.bytes,
            dropped_total: queue.dropped_total,
            dead_lettered_total: queue.dead_lettered_total,
            retention: queue.retention(),
            grouped: queue.meta.is_grouped(),
            paused: queue.meta.is_paused(),
            oldest: queue.first_available().map(|slot| self.messages.enqueued_at(slot)),
            delivered_total: queue.history.delivered_total,
            acknowledged_total: queue.history.acknowledged_total,
            expired_leases_total: queue.history.expired_leases_total,
            blocked_groups: queue.groups.as_ref().map_or(0, |groups| groups.blocked_count()),
            dead_letters,
        }
    }

    pub(crate) fn list(&self, after: Option<&str>, with_buffers: bool, max: u32) -> Vec<QueueInfo> {
        let infos: Vec<_> =
            self.summaries(after, with_buffers).take(max as usize).map(|it| it.info()).collect();
        self.messages.work.add_allowance(infos.len() as u64);
        infos
    }

    /// Describes a queue that is visible to clients, with the extra details that cluster level 8 added.
    pub(crate) fn describe(&self, name: &str) -> Option<(Description, Vec<OutcomeDetail>)> {
        let id = self.queues.find(name).filter(|id| !self.queues[*id].is_reorder_buffer())?;
        let queue = &self.queues[id];
        let settings = queue.meta.settings.as_deref().cloned().unwrap_or_default();
        let description = Description {
            settings: QueueSettings { retention: queue.retention().clone(), ..settings },
            revision: queue.meta.revision,
            created: queue.meta.created,
            modified: queue.meta.modified,
            is_ready: queue.ready_count() > 0,
            redrives: queue.meta.redrives.clone(),
            ..Description::new(self.summary(id).info())
        };
        let usage = OutcomeDetail::Usage { bytes: self.accounts.bytes_of(&self.queues, id) };
        let tagged = queue.meta.tagged_settings().into_iter().map(OutcomeDetail::Setting);
        let skipped = queue.history.skipped.iter().cloned().map(OutcomeDetail::Skipped);
        Some((description, skipped.chain([usage]).chain(tagged).collect()))
    }

    /// For each position, the lease on that message of the queue.
    pub(crate) fn find_leases(&self, name: &str, positions: &[Position]) -> Vec<Option<Lease>> {
        let queue = self.queues.find(name);
        let lease = |position: &Position| {
            let hold =
                self.leases.find(*position).filter(|hold| self.is_in_queue(hold.slot, queue))?;
            let is_leased = self.messages[hold.slot].state() == MessageState::Leased;
            is_leased.then_some(Lease { token: hold.token, until: hold.until })
        };
        positions.iter().take(limits::MESSAGES_PER_RECEIVE_MAX).map(lease).collect()
    }

    /// For each id, why that message of the queue became a dead letter.
    pub(crate) fn find_failures(&self, name: &str, ids: &[MessageId]) -> Vec<Option<Failure>> {
        let queue = self.queues.find(name);
        let failure = |id: &MessageId| {
            let mut failure = self.failure(self.find_by_id(queue?, *id)?)?;
            // This reply has no encoding for a rejection; `find_details` has.
            if let FailureCause::Rejected { reason } = failure.cause {
                failure.cause = FailureCause::Nacked { reason };
            }
            Some(failure)
        };
        ids.iter().take(limits::FAILURES_PER_READ_MAX).map(failure).collect()
    }

    pub(crate) fn find_details(
        &self,
        name: &str,
        messages: &[(MessageId, Position)],
    ) -> Vec<Option<MessageDetails>> {
        let queue = self.queues.find(name);
        let details = |&(id, position): &(MessageId, Position)| {
            let slot = self.find_at(queue?, id, position)?;
            let urgency = self.messages.urgency(slot).unwrap_or_default();
            let sent_at = self.messages.origin(slot).map_or(position, |it| it.position);
            let key = self.send_keys.key_of(&self.queues, sent_at, self.now);
            Some(MessageDetails {
                key: key.map(|(key, until)| (key.into(), until)),
                priority: urgency.priority,
                expires_at: urgency.expiry(),
                failure: self.failure(slot),
            })
        };
        messages.iter().take(limits::FAILURES_PER_READ_MAX).map(details).collect()
    }

    fn failure(&self, slot: Slot) -> Option<Failure> {
        let cause = self.messages.failure_cause(slot)?.clone();
        let letter = self.messages.dead_letter_at(StateVersion::Now, slot)?;
        let source = &*self.queues[letter.source()?].name;
        Some(Failure::new(source.into(), letter.stamp, letter.deliveries, cause))
    }

    /// The queue of this name, if a receive would get a message from it now.
    pub(crate) fn find_ready(&self, name: &str) -> Option<QueueId> {
        self.queues.find(name).filter(|queue| self.queues[*queue].ready_count() > 0)
    }

    /// A result page with the queue's first message that has this id, or an empty page.
    pub(crate) fn get(&self, name: &str, id: MessageId) -> Page {
        let mut page = Page::default();
        if let Some(slot) = self.queues.find(name).and_then(|queue| self.find_by_id(queue, id)) {
            self.add_to_page(slot, &mut page);
        }
        page
    }

    pub(crate) fn browse(&self, queue: Option<QueueId>, after: Option<Position>, max: u32) -> Page {
        let (mut page, mut bytes) = (Page::default(), 0);
        let Some(queue) = queue else { return page };
        for slot in self.queues[queue].messages_after(&self.messages, after).take(max as usize) {
            self.messages.work.add_allowance(1);
            bytes += self.messages[slot].len as usize;
            if self.is_delivery_full(bytes) && !page.messages.is_empty() {
                break;
            }
            self.add_to_page(slot, &mut page);
        }
        page
    }

    fn add_to_page(&self, slot: Slot, page: &mut Page) {
        let (message, receipt) = (&self.messages[slot], self.messages.receipt(slot));
        // A message in a reorder buffer has an internal attempt count of 1, which is not a real delivery.
        let is_buffered = self.queues[message.queue].is_reorder_buffer();
        page.relocated
            .extend(self.messages.moved_to(slot).map(|place| (page.messages.len(), place)));
        page.messages.push(Browsed {
            receipt,
            len: message.len,
            attempts: if is_buffered { 0 } else { self.messages.deliveries(slot) },
            unavailable_until: self
                .leases
                .find(receipt.position)
                .map(|it| self.leases.in_log_time(it.until)),
            place: self.messages.queue_position(slot),
        });
    }
}
