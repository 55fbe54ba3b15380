//! Finds messages by their ids.
//!
//! Messages stored before ids were scoped per queue have a *plain* key, the bare id. A send duplicates such a message
//! if that message is in the target queue, and also if it is gone or a dead letter, because its original queue is then
//! unknown. If several messages of a queue share an id, a lookup returns the one nearest the front.
//! Next: `store::key` for plain keys.

use crate::protocol::send_key::SendKey;
use crate::protocol::views::{MessageView, SentMessageView};
use crate::state::State;
use crate::store::id_range::SequenceKey;
use crate::store::key::MessageIdMask;
use crate::store::message::{QueueId, Slot};
use crate::store::slab::StateVersion;
use engine::ids::{MessageId, Position};

impl State {
    /// Finds the message that a send duplicates, among those stored before ids were scoped per queue. `None` if the
    /// target queue also has the id under its per-queue key.
    #[inline]
    pub(super) fn find_global_id_duplicate(&self, sent: &SentMessageView<'_>) -> Option<Slot> {
        if self.dedup.plain == 0 { None } else { self.search_global_id_duplicate(sent) }
    }

    #[cold]
    fn search_global_id_duplicate(&self, sent: &SentMessageView<'_>) -> Option<Slot> {
        if self.find_scoped_id(sent).is_some() {
            return None;
        }
        let queue = self.queues.find(sent.queue_name());
        let is_duplicate = |slot: &Slot| {
            self.queued_message(*slot)
                .is_none_or(|it| it.is_dead_letter() || Some(it.queue) == queue)
        };
        self.find_by_global_id(sent.id())
            .filter(|slot| !self.is_purged_and_id_expired(*slot))
            .filter(is_duplicate)
    }

    fn find_scoped_id(&self, sent: &SentMessageView<'_>) -> Option<Position> {
        let mask = self.queues.id_scope().mask_for_queue(sent.queue_name());
        self.dedup
            .find(&self.messages, &self.dropped, mask.key_for_id(sent.id()))
            .filter(|slot| !self.is_purged_and_id_expired(*slot))
            .map(|slot| self.messages.position(slot))
            .or_else(|| self.find_in_id_ranges(mask, sent.id()))
    }

    fn find_in_id_ranges(&self, mask: MessageIdMask, id: MessageId) -> Option<Position> {
        Some(self.id_ranges.find(SequenceKey::new(mask, id)?)?.position)
    }

    /// The position of the message that a send, or a publish to `topic`, would duplicate by key or id. Call it only once
    /// ids are scoped per queue.
    pub(super) fn find_duplicated(
        &self,
        sent: &SentMessageView<'_>,
        key: Option<SendKey<'_>>,
        topic: Option<QueueId>,
    ) -> Option<Position> {
        let scope = topic.or_else(|| self.queues.find(sent.queue_name()));
        let by_key = key.zip(scope).and_then(|(key, scope)| {
            let key = self.effective_key(scope, key);
            self.send_keys.find_duplicated(&self.queues, scope, key, self.key_clock())
        });
        let position = |slot| self.messages.position(slot);
        by_key.map(|(_, receipt)| receipt.position).or_else(|| match topic {
            Some(topic) => self
                .find_in_id_ranges(self.queues[topic].mask, sent.id())
                .or_else(|| self.find_publication(topic, sent.id()).map(position)),
            None => self
                .find_scoped_id(sent)
                .or_else(|| self.find_global_id_duplicate(sent).map(position)),
        })
    }

    /// Only a queue keeps the keys of tasks apart.
    pub(super) fn effective_key<'a>(&self, scope: QueueId, key: SendKey<'a>) -> SendKey<'a> {
        let is_shared = self.legacy.tasks_share_keys() || self.queues[scope].is_topic();
        SendKey { task: key.task.filter(|_| !is_shared), ..key }
    }

    /// The key under which an id belongs in a range; `None` if it is remembered on its own.
    #[inline]
    pub(super) fn sequence_key(&self, mask: MessageIdMask, id: MessageId) -> Option<SequenceKey> {
        SequenceKey::new(mask, id).filter(|_| !self.legacy.ids_have_no_ranges())
    }

    /// Whether a slot only waits to be freed: its message was purged and its id is outside the dedup window.
    pub(super) fn is_purged_and_id_expired(&self, slot: Slot) -> bool {
        let message = self.messages.queued_at(StateVersion::Now, slot);
        message.is_some_and(|message| !message.is_in_dedup_window() && self.is_detached(slot))
    }

    /// The message with this id that was sent to a queue, wherever it is now.
    fn find_sent_to(&self, queue: QueueId, id: MessageId) -> Option<Slot> {
        self.dedup.find(&self.messages, &self.dropped, self.queues[queue].mask.key_for_id(id))
    }

    /// The message with this id that was stored before ids were scoped per queue.
    fn find_by_global_id(&self, id: MessageId) -> Option<Slot> {
        (self.dedup.plain > 0).then(|| {
            self.dedup.find(&self.messages, &self.dropped, MessageIdMask::IDENTITY.key_for_id(id))
        })?
    }

    /// The first message with this id in a queue or its reorder buffer, whatever its state.
    pub(super) fn find_by_id(&self, queue: QueueId, id: MessageId) -> Option<Slot> {
        self.find_first(queue, id, |_| true)
    }

    /// The message with this id and this position in its receipt. Copies of one message share their id.
    pub(super) fn find_at(
        &self,
        queue: QueueId,
        id: MessageId,
        position: Position,
    ) -> Option<Slot> {
        self.find_first(queue, id, |slot| self.messages.position(*slot) == position)
    }

    pub(super) fn find_first(
        &self,
        queue: QueueId,
        id: MessageId,
        is_wanted: impl Fn(&Slot) -> bool,
    ) -> Option<Slot> {
        let buffer = self.queues[queue].buffer;
        let is_here = |slot: &Slot| {
            self.queued_message(*slot)
                .is_some_and(|it| it.queue == queue || Some(it.queue) == buffer)
        };
        let own = self.find_sent_to(queue, id).filter(is_here);
        if self.dedup.plain == 0 && !self.queues[queue].has_dead_letters {
            return own.filter(is_wanted);
        }
        let key = self.queues[queue].mask.key_for_id(id);
        let letters = self.dead_letters.find(&self.messages, &self.queues, key);
        let letters = letters.filter(|slot| !self.is_detached(*slot));
        let plain = self.dedup.find_all(&self.messages, MessageIdMask::IDENTITY.key_for_id(id));
        let others = plain.filter(is_here).chain(letters);
        own.into_iter()
            .chain(others)
            .filter(is_wanted)
            .min_by_key(|slot| self.messages.queue_position(*slot))
    }

    /// The queued message or publication that `body` encodes, if its body is currently stored at `position`.
    pub(crate) fn find_body(&self, position: Position, body: &[u8]) -> Option<Slot> {
        let MessageView { id, to, .. } = MessageView::parse(body).ok()?;
        let to = core::str::from_utf8(to).ok()?;
        let queue = self.queues.find_including_deleted(to);
        let stored_at =
            |slot| self.messages.moved_to(slot).unwrap_or_else(|| self.messages.position(slot));
        let with_mask =
            |mask: MessageIdMask| self.dedup.find_all(&self.messages, mask.key_for_id(id));
        let masks = queue
            .map(|it| self.queues[it].mask)
            .into_iter()
            .chain((self.dedup.plain > 0).then_some(MessageIdMask::IDENTITY));
        masks
            .flat_map(with_mask)
            .find(|slot| self.queued_message(*slot).is_some() && stored_at(*slot) == position)
            .or_else(|| {
                // The mask depends on the name alone, and so outlives the topic.
                with_mask(self.queues.id_scope().mask_for_topic(to)).find(|slot| {
                    self.messages.is_publication(*slot) && stored_at(*slot) == position
                })
            })
    }
}
