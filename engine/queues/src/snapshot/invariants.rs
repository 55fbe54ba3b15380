//! The invariants that span the parts of the state. Slow on purpose: tests and simulations check them after each step.

use crate::state::State;
use crate::state::groups::Groups;
use crate::state::queue::Queue;
use crate::store::message::{MessageState, QueuedMessage, Slot};
use crate::store::slab::StateVersion;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use engine::agreement::LEVEL_OPERATIONS;
use engine::ids::Position;

impl State {
    /// Panics with the name of an invariant that does not hold.
    pub(crate) fn check_invariants(&self) {
        let (mut in_queues, mut held) = (0, self.check_purged_messages());
        let mut unremembered = self.detached.unremembered;
        for (id, queue) in self.queues.iter() {
            unremembered += queue.check_invariants(&self.messages, id);
            in_queues += queue.len();
            held += queue.leased + queue.delayed;
            self.check_lease_records(queue);
            queue.check_age_index(&self.messages);
            queue.check_urgency_index(&self.messages);
            queue.check_tenants(&self.messages);
            let is_placed = self.legacy.has_level(LEVEL_OPERATIONS)
                || queue.ends_with_undelivered(&self.messages);
            assert!(is_placed, "fresh_messages_are_the_end");
            let derived = queue.meta.is_grouped().then(|| self.rebuild_groups(queue));
            assert!(queue.groups.as_deref() == derived.as_ref(), "groups_have_their_messages");
        }
        self.dropped.check_invariants(self.queues.iter(), &self.messages);
        assert!(in_queues == self.message_count + self.dropped.count, "counts_agree");
        // Each leased or delayed message was found to have a record in `leases`, so if the counts are equal, `leases`
        // has no extra records.
        assert!(held == self.leases.len() as u64, "held_is_leased_or_delayed");
        self.check_dedup_table(unremembered + self.unremembered_publications, self.check_copies());
        self.id_ranges.check_invariants();
        self.subscriptions.check_invariants(&self.queues);
        self.schedules.check_invariants();
        self.check_drop_schedule();
        self.check_holds();
        self.accounts.check_invariants(&self.queues, &self.send_keys);
        self.queues.check_invariants(self.check_keys());
        self.messages.check_lapsed_leases();
        let queued = self.queues.iter().flat_map(|(_, it)| it.messages_after(&self.messages, None));
        self.messages.check_job_index(queued.chain(self.detached.iter(&self.messages)));
    }

    fn rebuild_groups(&self, queue: &Queue) -> Groups {
        let mut groups = Groups::default();
        for slot in queue.messages_after(&self.messages, None) {
            groups.add_restored_message(&self.messages, slot).expect("ready_groups_have_turns");
        }
        groups
    }

    /// Checks that each leased or delayed message has a matching record in `leases`.
    fn check_lease_records(&self, queue: &Queue) {
        if queue.leased + queue.delayed == 0 {
            return;
        }
        for slot in queue.messages_after(&self.messages, None) {
            let message = &self.messages[slot];
            if !matches!(message.state(), MessageState::Leased | MessageState::Delayed) {
                continue;
            }
            let hold = self.leases.find(self.messages.position(slot));
            let hold = hold.expect("held_is_leased_or_delayed");
            assert!(hold.slot == slot, "hold_names_its_message");
            assert!(hold.token <= self.token_last, "tokens_rise");
            let is_lease = hold.token.0 != 0;
            assert!(
                is_lease == (message.state() == MessageState::Leased),
                "only_a_lease_has_a_token"
            );
        }
    }

    /// Checks that a publication exists exactly while it has copies. Returns the number of copies.
    fn check_copies(&self) -> u64 {
        let mut counts = BTreeMap::new();
        let queues = self.queues.iter().filter(|(_, queue)| queue.has_dead_letters);
        let queued = queues.flat_map(|(_, queue)| queue.messages_after(&self.messages, None));
        for copy in queued
            .chain(self.detached.iter(&self.messages))
            .filter_map(|it| self.messages.copy_of(it))
        {
            *counts.entry(copy.publication).or_insert(0) += 1;
        }
        counts.iter().for_each(|(slot, copies)| self.messages.check_publication(*slot, *copies));
        let unremembered =
            counts.keys().filter(|it| !self.messages[**it].is_in_dedup_window()).count();
        assert!(
            unremembered as u64 == self.unremembered_publications,
            "publications_leave_with_their_copies"
        );
        let mut remembered =
            self.dedup.slots_in_window().filter(|it| self.messages.is_publication(*it));
        assert!(
            remembered.all(|it| counts.contains_key(&it)),
            "publications_leave_with_their_copies"
        );
        counts.values().copied().map(u64::from).sum()
    }

    /// Checks that the id table has exactly the messages that are queued or within the dedup window. `unremembered`
    /// counts the queued messages and publications outside that window, and `copies` those that are not in the table.
    fn check_dedup_table(&self, unremembered: u64, copies: u64) {
        let (mut remembered, mut gone) = (0, 0);
        let mut before = Position::default();
        for slot in self.dedup.slots_in_window() {
            let message = self.messages.queued_at(StateVersion::Now, slot);
            assert!(
                message.is_none_or(QueuedMessage::is_in_dedup_window),
                "remembered_is_in_the_window"
            );
            let position = self.messages.position(slot);
            assert!(before < position, "ids_forgotten_in_log_order");
            before = position;
            remembered += 1;
            gone += u64::from(
                self.queued_message(slot).is_none_or(|it| self.queues[it.queue].is_dropped_queue()),
            );
        }
        let slots = self.messages.used_slot_count();
        assert!(slots == self.dedup.len() + copies, "each_slot_is_found_by_its_id");
        assert!(self.retained_removed_id_count() == gone, "slot_is_in_a_queue_or_remembered");
        assert!(slots == remembered + unremembered, "slot_is_in_a_queue_or_remembered");
    }

    /// Checks the messages that are purged but not yet freed. Returns how many of them are leased or delayed.
    fn check_purged_messages(&self) -> u64 {
        self.detached.check_invariants(&self.messages);
        let (mut counts, mut held) = (vec![0; self.queues.id_count()], 0);
        for slot in self.detached.iter(&self.messages) {
            assert!(self.is_detached(slot), "detached_messages_are_recognised");
            counts[self.messages[slot].queue.index()] += 1;
            held += u64::from(self.messages[slot].state() != MessageState::Available);
        }
        for ((_, queue), count) in self.queues.iter().zip(counts) {
            assert!(queue.purged.count == count, "counts_agree");
            let is_queued = queue.first().is_none_or(|first| !self.is_detached(first));
            assert!(is_queued, "detached_messages_are_recognised");
        }
        held
    }

    /// Checks the count of message ids that predate per-queue ids, and the index of dead letters. Returns, for each
    /// queue, how many dead letters were sent to it or failed in it.
    fn check_keys(&self) -> Vec<u64> {
        let mut references = vec![0; self.queues.id_count()];
        let (mut plain, mut indexed) = (0, 0);
        let has_global_ids = |slot: Slot| {
            self.queues.id_scope().predates_per_queue_ids(self.messages.position(slot).index)
        };
        let queued =
            self.queues.iter().flat_map(|(_, queue)| queue.messages_after(&self.messages, None));
        for slot in queued.chain(self.detached.iter(&self.messages)) {
            plain += u64::from(has_global_ids(slot) && !self.messages[slot].is_in_dedup_window());
            assert!(
                self.original_queue(slot).is_some() != has_global_ids(slot),
                "ids_are_plain_or_of_a_queue"
            );
            let Some(letter) = self.messages.dead_letter_at(StateVersion::Now, slot) else {
                continue;
            };
            letter
                .source()
                .into_iter()
                .chain(letter.sent_to())
                .for_each(|id| references[id.index()] += 1);
            if letter.sent_to().is_some()
                && !self.queues[self.messages[slot].queue].is_dropped_queue()
            {
                indexed += 1;
                let is_found = self.dead_letters.contains(&self.messages, &self.queues, slot);
                assert!(is_found, "letters_are_found_by_their_ids");
            }
        }
        plain += self.dedup.slots_in_window().filter(|slot| has_global_ids(*slot)).count() as u64;
        let counted = if self.queues.id_scope().is_per_queue() { plain } else { 0 };
        assert!(counted == self.dedup.plain, "plain_ids_are_counted");
        assert!(indexed == self.dead_letters.len(), "letters_are_found_by_their_ids");
        references
    }
}
