//! Replays in the reference model: a subscription's cursor goes through the messages that its topic retains.

use super::QueueModel;
use super::queue::{QueueNumber, QueuedMessage};
use super::routing::{takes_subject, work_of_trying};
use core::ops::Bound::{Excluded, Unbounded};
use engine::ids::{LogIndex, Position};
use engine::limits::bounds::{REPLAY_BACKLOG_TARGET, REPLAYED_PER_ENTRY_MAX, REPLAYS_MAX};
use engine::queue::{Refusal, SeekTo, Subscription, SubscriptionSettings};

impl QueueModel {
    fn replays(&self) -> impl Iterator<Item = &Subscription> + Clone {
        self.topics.subscriptions.values().filter(|it| it.replayed_to.is_some())
    }

    pub(super) fn check_seek(
        &self,
        topic: &str,
        settings: &SubscriptionSettings,
        to: SeekTo,
        is_replaying: bool,
    ) -> Result<(), Refusal> {
        if to == SeekTo::Now {
            Ok(())
        } else if !self.topics.by_name.get(topic).is_some_and(|it| it.settings.retains()) {
            Err(Refusal::NotRetained)
        } else if settings.filter.is_some() || !settings.conditions.is_empty() {
            Err(Refusal::NeedsBodies)
        } else if !is_replaying && self.replays().count() >= REPLAYS_MAX.get() {
            Err(Refusal::TooManyReplays { max: REPLAYS_MAX.get() as u64 })
        } else {
            Ok(())
        }
    }

    /// Sets a subscription's cursor to the last place that it is to skip.
    pub(super) fn seek(&mut self, id: u64, to: SeekTo) {
        let topic = &self.topics.by_name[&self.topics.subscriptions[&id].topic];
        let last_before = |millis: u64| {
            let retained = self.queues[topic.queue].messages.iter();
            let skipped = retained.take_while(|(_, it)| it.arrival.millis() < millis);
            Some(skipped.last().map(|(place, _)| *place).unwrap_or_default())
        };
        let cursor = match to {
            SeekTo::Now => None,
            SeekTo::Start => Some(Position::default()),
            SeekTo::UnixMillis(millis) => last_before(millis + self.leaps.ahead_millis),
            SeekTo::MillisAgo(millis) => last_before(self.now.millis().saturating_sub(millis)),
            SeekTo::Position(Position { index, offset }) => Some(match offset.checked_sub(1) {
                Some(offset) => Position { index, offset },
                None => Position { index: LogIndex(index.0.saturating_sub(1)), offset: u32::MAX },
            }),
            other => panic!("the reference model does not know {other:?}"),
        };
        self.topics.subscription_mut(id).replayed_to = cursor;
    }

    fn is_replay_ready(&self, it: &Subscription) -> bool {
        let has_room = |queue: QueueNumber| {
            let counts = self.queues[queue].counts;
            counts.available + counts.delayed < REPLAY_BACKLOG_TARGET.get()
                && self.check_share(queue).is_ok()
        };
        !self.is_state_full_without_sessions()
            && self.queue_for_copies(&it.settings).is_none_or(has_room)
    }

    /// Whether a replay would go on in the next log entry.
    #[must_use]
    pub fn has_ready_replay(&self) -> bool {
        self.replays().any(|it| self.is_replay_ready(it))
    }

    /// Continues the replay whose turn it is.
    pub(super) fn continue_replay(&mut self) {
        if self.replays().next().is_some() {
            // A replay's room is judged by what the queues hold after this entry's drops and moves.
            self.cap_requeued_message_counts();
        }
        let ready = self.replays().filter(|it| self.is_replay_ready(it));
        let next = ready.min_by_key(|it| (it.id <= self.topics.replayed_last, it.id));
        let Some(Subscription { id, topic, settings, replayed_to, .. }) = next.cloned() else {
            return;
        };
        self.topics.replayed_last = id;
        let (retained, mut cursor, mut spent) = (self.topics.by_name[&topic].queue, replayed_to, 0);
        while let Some(after) = cursor {
            let mut later = self.queues[retained].messages.range((Excluded(after), Unbounded));
            let Some((&place, message)) = later.next() else {
                cursor = None;
                break;
            };
            if spent >= REPLAYED_PER_ENTRY_MAX.get() || self.has_expired(message) {
                break;
            }
            spent += work_of_trying(&settings, &message.subject);
            cursor = Some(place);
            if takes_subject(&settings, &message.subject) {
                self.replay_message(id, message.clone());
            }
        }
        self.topics.subscription_mut(id).replayed_to = cursor;
    }

    fn replay_message(&mut self, id: u64, mut copy: QueuedMessage) {
        let queue = self.queue_for_copies(&self.topics.subscriptions[&id].settings);
        self.topics.count_copy(id, queue.is_some());
        let Some(queue) = queue else { return };
        copy.receipt.position = copy.origin.expect("a retained message is a copy").position;
        (copy.arrival, copy.arrived_in, copy.subject) = (self.now, self.index, String::new());
        let place = self.place_next;
        self.place_next.offset += 1;
        self.add_copy(copy, id, (queue, place), 0);
    }

    /// Call before a topic drops a retained message: the replays that have not come to it yet miss it. The work of
    /// finding that out counts as drops.
    pub(super) fn note_missed_by_replays(&mut self, retained: QueueNumber, place: Position) {
        let (topic, subject) =
            (&self.queues[retained].name, &self.queues[retained].messages[&place].subject);
        let behind = self.replays().filter(|it| it.topic == *topic && it.replayed_to < Some(place));
        let work: u64 = behind.clone().map(|it| work_of_trying(&it.settings, subject)).sum();
        let ids = behind.filter(|it| takes_subject(&it.settings, subject)).map(|it| it.id);
        Vec::from_iter(ids).into_iter().for_each(|id| self.topics.count_copy(id, false));
        self.drops_left = self.drops_left.saturating_sub(work as u32);
    }
}
