//! The invariants of one queue. Slow on purpose: tests and simulations check them after each step.

use super::{BROWSE_INDEX_STRIDE, Queue};
use crate::state::urgency::UrgencyIndex;
use crate::store::message::{MessageState, NO_SLOT, QueueId, Slot};
use crate::store::messages::Messages;

impl Queue {
    /// Checks this queue's part of the invariants and returns how many of its messages are past the dedup window.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub(crate) fn check_invariants(&self, messages: &Messages, queue: QueueId) -> u64 {
        let (mut counts, mut bytes, mut unremembered) = ([0; 3], 0, 0);
        let (mut before, mut fresh, mut since_indexed) = (NO_SLOT, NO_SLOT, 0);
        let mut arrived = None;
        // `returned` and `browse_index` are both in queue order, so one pass can compare them with the list.
        let returned = self.returned.iter().map(|(place, slot)| (*place, *slot));
        let (mut returned, mut browse_index) =
            (returned.peekable(), self.browse_index.keys().copied().peekable());
        for slot in self.messages_after(messages, None) {
            let message = &messages[slot];
            assert!(message.queue == queue, "message_in_its_own_queue");
            assert!(message.previous == before, "list_links_agree");
            let (place, arrival) = (messages.queue_position(slot), messages.enqueued_at(slot));
            let in_order = arrived.is_none_or(|(before, at)| before < place && at <= arrival);
            assert!(in_order, "queue_in_order_of_arrival");
            assert!(
                !message.is_dead_letter() || self.has_dead_letters,
                "dead_letters_are_expected"
            );
            match message.state() {
                MessageState::Available => {
                    counts[0] += 1;
                    bytes += u64::from(message.len);
                }
                MessageState::Leased => counts[1] += 1,
                MessageState::Delayed => counts[2] += 1,
                MessageState::Gone => panic!("gone_message_in_no_queue"),
            }
            if Some(slot) == self.fresh.current_slot() && message.state() == MessageState::Available
            {
                fresh = slot;
            }
            assert!(
                !message.is_never_delivered() || message.state() != MessageState::Leased,
                "a_lease_is_a_delivery"
            );
            let is_returned = fresh == NO_SLOT && message.state() == MessageState::Available;
            let in_returned = returned.next_if_eq(&(place, slot)).is_some();
            assert!(is_returned == in_returned, "returned_is_available_before_the_cursor");
            let in_index = browse_index.next_if_eq(&place).is_some();
            assert!(message.is_indexed() == in_index, "milestones_are_in_the_list");
            since_indexed = if in_index { 0 } else { since_indexed + 1 };
            assert!(since_indexed < BROWSE_INDEX_STRIDE, "milestones_are_close");
            unremembered += u64::from(!message.is_in_dedup_window());
            (before, arrived) = (slot, Some((place, arrival)));
        }
        assert!(before == self.last, "list_links_agree");
        self.fresh.check(messages, self.messages_after(messages, None));
        self.eldest.check(messages, self.messages_after(messages, None));
        assert!(unremembered == self.unremembered, "counts_agree");
        assert!(returned.next().is_none(), "returned_is_available_before_the_cursor");
        assert!(counts == [self.available, self.leased, self.delayed], "counts_agree");
        assert!(bytes == self.bytes, "counts_agree");
        let mut scheduled = super::Volume::default();
        let all = self.messages_after(messages, None);
        all.filter(|it| messages.is_scheduled(*it, &messages[*it]))
            .for_each(|it| scheduled.add(messages[it].len));
        assert!(scheduled == self.scheduled, "counts_agree");
        let sizes = self.messages_after(messages, None).map(|it| u64::from(messages[it].len));
        assert!(sizes.sum::<u64>() == self.held_bytes, "counts_agree");
        assert!(self.sent_total == self.len() + self.removals.total(), "each_removal_has_a_cause");
        assert!(browse_index.next().is_none(), "milestones_are_in_the_list");
        unremembered
    }

    /// Checks that [`oldest_by_age`](Self::oldest_by_age) agrees with a full scan, and that the age index is up to
    /// date.
    pub(crate) fn check_age_index(&self, messages: &Messages) {
        let may_be_dropped = |slot: &Slot| match self.groups {
            Some(_) => messages.extras(*slot).turn != 0,
            None => messages[*slot].state() == MessageState::Available,
        };
        let all = self.messages_after(messages, None).filter(may_be_dropped);
        let oldest = all.map(|slot| (messages.age_key(slot), slot)).min();
        assert!(oldest == self.oldest_by_age(messages), "the_oldest_is_known");
        let is_current =
            |(age_key, slot)| may_be_dropped(slot) && messages.age_key(*slot) == age_key;
        assert!(
            self.aging
                .iter()
                .chain(&self.aging_suspended)
                .map(|(age_key, it)| (*age_key, it))
                .all(is_current),
            "the_oldest_is_known"
        );
    }

    /// Whether the messages that were never delivered are all available and at the end of the queue, as they are
    /// without delays and groups.
    pub(crate) fn ends_with_undelivered(&self, messages: &Messages) -> bool {
        let all = self.messages_after(messages, None).map(|slot| &messages[slot]);
        let mut end = all.skip_while(|message| !message.is_never_delivered());
        end.all(|message| {
            message.is_never_delivered() && message.state() == MessageState::Available
        })
    }

    pub(crate) fn check_tenants(&self, messages: &Messages) {
        let mut all = self.messages_after(messages, None);
        let has_no_part = |slot| {
            self.tenant_of(messages, slot).is_none()
                && messages.tenancy(slot).is_none_or(|it| it.turn.is_none())
        };
        match &self.tenants {
            Some(it) => it.check(messages, all, |name| self.overrides.limits_of(name).concurrency),
            None => assert!(all.all(has_no_part), "tenants_are_counted"),
        }
    }

    pub(crate) fn check_urgency_index(&self, messages: &Messages) {
        let mut rebuilt = UrgencyIndex::default();
        for slot in self.messages_after(messages, None).filter(|it| messages.may_be_extended(*it)) {
            rebuilt.insert(self.kept_indexes(), messages, slot);
        }
        assert!(
            rebuilt == self.urgency.without_suspension(),
            "priorities_and_expiries_are_indexed"
        );
    }
}
