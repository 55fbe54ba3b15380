//! Publishing: a message is stored once, and each queue on its route gets a copy that refers to it.
//! Next: `route`, and `store::messages::copies` for the slots.

use super::route::{Match, Route};
use crate::protocol::accounting::LossCause;
use crate::protocol::dropped::DropCause;
use crate::protocol::message::Sent;
use crate::protocol::outcome::Published;
use crate::protocol::transaction::PutView;
use crate::state::State;
use crate::state::meta::Class;
use crate::store::extension::{CopyOf, Pending, Sharing, Urgency};
use crate::store::message::{DeadLetter, QueueId, Slot};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::ids::{MessageId, Position};
use engine::state_machine::CommandContext;
use hashbrown::hash_table::Entry;

/// What all copies of a message have in common.
#[derive(Clone, Debug)]
pub(super) struct Original {
    pub(super) publication: Slot,
    pub(super) id: MessageId,
    /// The hash of its group; 0 for none.
    pub(super) group: u64,
    pub(super) tenant: Option<Arc<str>>,
    pub(super) urgency: Urgency,
    /// When its own delay ends, if it has one.
    pub(super) due: Option<Hlc>,
}

impl State {
    pub(super) fn publish(
        &mut self,
        context: CommandContext,
        topic: QueueId,
        put: &PutView<'_>,
        route: &Route,
    ) -> Published {
        let accepted = self.store_unless_key_is_known(topic, &put.sending, |state| {
            state.publish_unless_duplicate(context, topic, put, route)
        });
        let copies = if accepted.sent.duplicate { 0 } else { route.queues().count() as u32 };
        Published { accepted, copies }
    }

    /// The publication with this id, or what is remembered of it.
    pub(super) fn find_publication(&self, topic: QueueId, id: MessageId) -> Option<Slot> {
        self.dedup.find(&self.messages, &self.dropped, self.queues[topic].mask.key_for_id(id))
    }

    fn publish_unless_duplicate(
        &mut self,
        context: CommandContext,
        topic: QueueId,
        put: &PutView<'_>,
        route: &Route,
    ) -> Sent {
        let (sent, options) = (&put.sending.sent, &put.sending.options);
        let mask = self.queues[topic].mask;
        let (key, in_sequence) = (mask.key_for_id(sent.id()), self.sequence_key(mask, sent.id()));
        if let Some(receipt) = in_sequence.and_then(|it| self.id_ranges.find(it)) {
            return Sent { receipt, duplicate: true };
        }
        let vacant = match self.dedup.entry(&self.messages, &self.dropped, key) {
            Entry::Vacant(vacant) => vacant,
            Entry::Occupied(known) => {
                return Sent { receipt: self.messages.receipt(*known.get()), duplicate: true };
            }
        };
        let publication =
            self.messages.insert_publication(context, context.offset + sent.offset, sent.len, key);
        vacant.insert(publication);
        let receipt = self.messages.receipt(publication);
        if in_sequence.is_some_and(|it| self.id_ranges.try_add(it, receipt)) {
            self.messages[publication].set_in_dedup_window(false);
            self.unremembered_publications += 1;
        } else {
            self.dedup.add_to_window(publication);
        }
        self.queues[topic].topic_mut().counters.published_total += 1;
        let original = Original {
            publication,
            id: sent.id(),
            group: options.group.as_ref().map_or(0, |name| self.queues.id_scope().hash_group(name)),
            tenant: self.tenant_of_new(sent).map(Into::into),
            urgency: Urgency::new(options.priority, options.ttl_millis, self.now),
            due: (options.delay_millis > 0)
                .then(|| self.delay_end(options.delay_millis, Some(options))),
        };
        for to in &route.matches {
            if to.is_deferred {
                self.queues[to.topic].topic_mut().replay_mut(to.subscription).owed += 1;
                to.queue.into_iter().for_each(|queue| self.note_future_arrival(queue, sent.len));
            } else if let Some((queue, slot)) = self.copy_or_miss(&original, *to, receipt.position)
            {
                self.note_new_message(queue, slot);
            }
        }
        if route.unreadable > 0 {
            // No part of `missed_total`, which counts the copies of matching subscriptions.
            self.record_loss(topic, LossCause::Missed, route.unreadable);
        }
        let is_archive = |topic: &QueueId| self.queues[*topic].topic().subscribers.is_empty();
        if route.matches.is_empty() && !route.retained_by.iter().any(is_archive) {
            self.record_loss(topic, LossCause::Unroutable, 1);
        }
        if !route.retained_by.is_empty() {
            self.retain(&original, put.subject(), route);
        }
        if self.messages.sharing(publication) == (Sharing::Publication { copies: 0 }) {
            self.remove_publication(publication);
        }
        Sent { receipt, duplicate: false }
    }

    /// Appends a copy with this place to the queue of a match, or counts it as missed.
    pub(super) fn copy_or_miss(
        &mut self,
        original: &Original,
        to: Match,
        place: Position,
    ) -> Option<(QueueId, Slot)> {
        let Match { topic, subscription, wrapped, queue, is_fallback, .. } = to;
        let of = CopyOf { publication: original.publication, subscription, wrapped };
        let Some((queue, slot)) =
            queue.and_then(|it| Some((it, self.new_copy(original, of, it, place)?)))
        else {
            self.count_misses(topic, subscription, 1);
            if to.is_kept {
                let name = String::from(self.target_name(&to));
                self.keep_missed_copy(original, of, &name);
            }
            return None;
        };
        self.queues[topic].topic_mut().count_copy(subscription);
        if is_fallback {
            self.record_loss(topic, LossCause::Fallback, 1);
        }
        let due = original
            .due
            .unwrap_or_else(|| self.now.after_millis(self.queues[queue].meta.copy_delay_millis()));
        if self.queues[queue].meta.tracks_all() {
            self.track(slot, queue, original.id);
        }
        self.append_copy(queue, slot, due);
        Some((queue, slot))
    }

    /// Makes a copy that is a dropped message of the queue `name`, which need not exist.
    fn keep_missed_copy(&mut self, original: &Original, of: CopyOf, name: &str) -> Option<()> {
        let meta = self.queues.find(name).map(|it| &self.queues[it].meta);
        // What a deleted queue has dropped keeps its retention.
        let earlier = self.queues.find_dropped_queue(name).map(|it| &self.queues[it]);
        let earlier = earlier.filter(|it| it.first().is_some()).map(|it| &it.meta);
        let own = meta.or(earlier).and_then(|it| it.keep_dropped_millis());
        let due = original.due.or(meta.map(|it| self.now.after_millis(it.copy_delay_millis())));
        let offset = self.messages.take_copy_offset(of.publication)?;
        let (list, place) = self.take_dropped_place(Class::Dropped, name, own)?;
        // The copy's reference holds a tombstone, which gives it the key of its id.
        let queue =
            self.queues.find_including_deleted(name).unwrap_or_else(|| self.queues.add(name));
        let mut letter = DeadLetter::new(place, 0, self.now, Some(queue));
        letter.dropped = Some(DropCause::Missed);
        let key = self.queues[queue].mask.key_for_id(original.id);
        let slot = self.messages.insert_copy(of, (offset, key), list, letter);
        if original.group != 0 {
            self.messages.change_extras(slot, |extras| extras.group = original.group);
        }
        original.tenant.iter().for_each(|it| self.messages.set_tenant(slot, it.clone()));
        let priority = original.urgency.priority;
        self.messages.set_urgency(slot, Urgency { priority, ..Urgency::default() });
        let delay = due.filter(|due| self.is_ahead(*due)).map(Pending::Delay);
        self.messages.set_pending(slot, delay.map(Arc::new));
        *self.dropped.copies.entry(of.publication).or_default() += 1;
        self.dropped.unremembered += 1;
        self.queues.mark_changed(list);
        self.dead_letters.insert(&self.messages, &mut self.queues, slot);
        self.queues[list].push_dead_letter(&mut self.messages, slot);
        Some(())
    }

    fn retain(&mut self, original: &Original, subject: &[u8], route: &Route) {
        let subject = str::from_utf8(subject).expect("parsing checked UTF-8");
        let subject = (!subject.is_empty()).then(|| Arc::<str>::from(subject));
        let of = CopyOf { publication: original.publication, subscription: 0, wrapped: false };
        let place = self.messages.position(original.publication);
        let deferred = Vec::from_iter(route.matches.iter().filter(|it| it.is_deferred));
        for &topic in &route.retained_by {
            let slot =
                self.new_copy(original, of, topic, place).expect("an entry's work is bounded");
            subject.iter().for_each(|subject| self.messages.set_subject(slot, subject.clone()));
            let owed_to = Box::from_iter(
                deferred.iter().filter(|it| it.topic == topic).map(|it| it.subscription),
            );
            if !self.legacy.replay_has_no_bounds()
                && (original.due.is_some() || !owed_to.is_empty())
            {
                self.messages.set_pending(
                    slot,
                    Some(Arc::new(Pending::Copies { due: original.due, owed_to })),
                );
            }
            self.append_copy(topic, slot, self.now);
        }
    }

    /// Allocates a copy; `None` if the positions of its entry are used up.
    fn new_copy(
        &mut self,
        original: &Original,
        of: CopyOf,
        to: QueueId,
        place: Position,
    ) -> Option<Slot> {
        let offset = self.messages.take_copy_offset(of.publication)?;
        let queue = &self.queues[to];
        let mut letter = DeadLetter::new(place, 0, self.now, Some(to));
        letter.is_undated_copy =
            !self.legacy.undated_copies_are_unmarked() && original.due.is_none();
        let slot =
            self.messages.insert_copy(of, (offset, queue.mask.key_for_id(original.id)), to, letter);
        // A copy may move on to a grouped queue.
        if original.group != 0
            && (!self.legacy.copies_lose_their_group()
                || queue.groups.is_some()
                || queue.is_topic())
        {
            self.messages.change_extras(slot, |extras| extras.group = original.group);
        }
        original.tenant.iter().for_each(|it| self.messages.set_tenant(slot, it.clone()));
        self.messages.set_urgency(slot, original.urgency);
        Some(slot)
    }
}
