//! Finds dead letters by id in their current queue, and counts their references to the queues that they came from.
//!
//! A dead letter keeps its dedup key, so that a retried send is still a duplicate. Several in one queue may share an
//! id. Dead letters sent before message ids were scoped per queue are not in this index, nor are dropped messages.
//! Next: `verbs::settle` for how a message becomes a dead letter.

use super::catalog::Catalog;
use crate::store::garbage::Garbage;
use crate::store::key::MessageKey;
use crate::store::message::{QueueId, Slot};
use crate::store::messages::Messages;
use crate::store::table::Table;
use alloc::collections::BTreeMap;

#[derive(Default, Debug)]
pub(crate) struct DeadLetterIndex {
    by_id: Table<Slot>,
    /// Their number by the queue in which they failed and the one that holds them, with purged ones until they are freed.
    counts: BTreeMap<(QueueId, QueueId), u64>,
}

/// The key that a dead letter would have if it had been sent to `queue`. It is indexed under the one for its own queue.
fn dedup_key_in_queue(
    messages: &Messages,
    queues: &Catalog,
    slot: Slot,
    queue: QueueId,
) -> MessageKey {
    let sent_to = messages.dead_letter_original_queue(slot).expect("plain keys are not indexed");
    queues[queue].mask.key_for_id(queues[sent_to].mask.id(messages.key(slot)))
}

fn referenced_queues(messages: &Messages, slot: Slot) -> impl Iterator<Item = QueueId> {
    messages.dead_letter_source(slot).into_iter().chain(messages.dead_letter_original_queue(slot))
}

fn is_indexed(messages: &Messages, queues: &Catalog, slot: Slot, queue: QueueId) -> bool {
    messages.dead_letter_original_queue(slot).is_some() && !queues[queue].is_dropped_queue()
}

impl DeadLetterIndex {
    /// Adds a dead letter that has just entered its queue.
    pub(crate) fn insert(&mut self, messages: &Messages, queues: &mut Catalog, slot: Slot) {
        let queue = messages[slot].queue;
        for id in referenced_queues(messages, slot) {
            let is_weak = id == queue || queues[queue].is_dropped_queue();
            queues[id].weak_references += u64::from(is_weak);
            queues.increment_ref_count(id);
        }
        if let Some(source) = messages.dead_letter_source(slot) {
            *self.counts.entry((source, queue)).or_default() += 1;
        }
        if !is_indexed(messages, queues, slot, queue) {
            return;
        }
        let hash_of =
            |slot: &Slot| dedup_key_in_queue(messages, queues, *slot, messages[*slot].queue).hash();
        self.by_id.insert(hash_of(&slot), slot, hash_of);
    }

    /// Removes a dead letter as it leaves `queue`.
    pub(crate) fn remove(
        &mut self,
        messages: &Messages,
        queues: &mut Catalog,
        slot: Slot,
        queue: QueueId,
    ) {
        for id in referenced_queues(messages, slot) {
            let is_weak = id == queue || queues[queue].is_dropped_queue();
            queues[id].weak_references -= u64::from(is_weak);
            queues.release(id);
        }
        if let Some(pair) = messages.dead_letter_source(slot).map(|source| (source, queue)) {
            let count = self.counts.remove(&pair).expect("dead letters are counted");
            self.counts.extend((count > 1).then_some((pair, count - 1)));
        }
        if !is_indexed(messages, queues, slot, queue) {
            return;
        }
        let found = self
            .by_id
            .find_entry(dedup_key_in_queue(messages, queues, slot, queue).hash(), |other| {
                *other == slot
            });
        found.expect("each dead letter is in the table").remove();
    }

    /// The dead letters whose id has this key in their own queue, in any order.
    pub(crate) fn find<'a>(
        &'a self,
        messages: &'a Messages,
        queues: &'a Catalog,
        key: MessageKey,
    ) -> impl Iterator<Item = Slot> {
        let candidates = self.by_id.candidates(key.hash()).copied();
        candidates.filter(move |&it| {
            let has_key_in = |queue| dedup_key_in_queue(messages, queues, it, queue) == key;
            let is_match = has_key_in(messages[it].queue);
            engine::probes::Probe("a lookup by id meets another message with the same hash tag")
                .hit_if(!is_match);
            is_match
        })
    }

    pub(crate) fn contains(&self, messages: &Messages, queues: &Catalog, slot: Slot) -> bool {
        let key = dedup_key_in_queue(messages, queues, slot, messages[slot].queue);
        self.by_id.find(key.hash(), |other| *other == slot).is_some()
    }

    /// How many messages of `source` are in its dead-letter queue.
    pub(crate) fn count_from(&self, queues: &Catalog, source: QueueId) -> u64 {
        let Some(holder) = queues[source].dead_letter else { return 0 };
        self.counts.get(&(source, holder)).map_or(0, |it| queues[holder].len().min(*it))
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.by_id.discard(garbage);
        garbage.add(self.counts);
    }
}
