//! Replays in the reference model: a subscription's cursor goes through the messages that its topic retains.

use super::QueueModel;
use super::queue::{QueueNumber, QueuedMessage};
use super::routing::{takes_subject, work_of_trying};
use crate::checkers::coverage::pairs::Transition;
use core::ops::Bound::{Excluded, Unbounded};
use engine::ids::{LogIndex, Position};
use engine::limits::bounds::{REPLAY_BACKLOG_TARGET, REPLAYED_PER_ENTRY_MAX, REPLAYS_MAX};
use queues::{Refusal, SeekTo, Subscription, SubscriptionSettings};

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
    ) -> Result<SeekTo, Refusal> {
        if to == SeekTo::Now {
            Ok(to)
        } else if !self.topics.by_name.get(topic).is_some_and(|it| it.settings.retains()) {
            Err(Refusal::NotRetained)
        } else if settings.filter.is_some() || !settings.conditions.is_empty() {
            Err(Refusal::NeedsBodies)
        } else if !is_replaying && self.replays().count() >= REPLAYS_MAX.get() {
            Err(Refusal::TooManyReplays { max: REPLAYS_MAX.get() as u64 })
        } else {
            self.resolve_seek(self.topics.by_name[topic].queue, to)
        }
    }

    fn resolve_seek(&self, topic: QueueNumber, to: SeekTo) -> Result<SeekTo, Refusal> {
        match to {
            _ if !self.has_contract() => Ok(to),
            SeekTo::UnixMillis(at)
                if at > self.now.millis().saturating_sub(self.leaps.ahead_millis) + 5_000 =>
            {
                Err(Refusal::SeekToFuture)
            }
            SeekTo::Position(copy) if queues::is_copy(copy) => {
                let batch = Vec::from_iter(
                    self.queues[topic].messages.iter().filter(|it| it.0.index == copy.index),
                );
                match (batch.iter().find(|it| it.1.receipt.position >= copy), &batch[..]) {
                    (Some(found), _) | (None, [found]) => Ok(SeekTo::Position(*found.0)),
                    (None, []) => Ok(to),
                    (None, _) => Err(Refusal::AmbiguousPosition),
                }
            }
            _ => Ok(to),
        }
    }

    pub(super) fn adopt_running_replays(&mut self) {
        let here = Position { index: self.index, offset: 0 };
        for id in Vec::from_iter(self.replays().map(|it| it.id)) {
            let replay = self.topics.replays.entry(id).or_default();
            (replay.history, replay.owed_after) = ((Position::default(), here), here);
        }
    }

    pub(super) fn is_replayed(&self, topic: QueueNumber) -> bool {
        self.replays().any(|it| self.topics.by_name[&it.topic].queue == topic)
    }

    /// Whether a subscription gets its copy of a new message only when its replay comes to it.
    pub(super) fn defers_copies(&self, id: u64, to: QueueNumber) -> bool {
        let it = &self.topics.subscriptions[&id];
        it.replayed_to.is_some() && it.settings.target.name() == self.queues[to].name
    }

    fn is_sought(&self, it: &Subscription, place: Position, subject: &str) -> bool {
        let (after, up_to) = self.topics.replays[&it.id].history;
        (!self.has_contract() || after < place && place <= up_to)
            && takes_subject(&it.settings, subject)
    }

    pub(super) fn has_room_for_replay(&self, queue: QueueNumber, len: u32) -> bool {
        (!self.is_state_full_without_sessions() || self.has_reserve_for(&[queue]))
            && self.has_room_for_backlog(queue, len)
    }

    /// Sets a subscription's cursor to the last place that it is to skip.
    pub(super) fn seek(&mut self, id: u64, to: SeekTo) {
        let topic = &self.topics.by_name[&self.topics.subscriptions[&id].topic];
        let last_before = |millis: u64| {
            let retained = self.queues[topic.queue].messages.iter();
            let skipped = retained.take_while(|(_, it)| it.arrival.millis() < millis);
            Some(skipped.last().map(|(place, _)| *place).unwrap_or_default())
        };
        let mut cursor = match to {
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
        let (has_contract, here) = (self.has_contract(), self.place_next);
        let replay = self.topics.replays.entry(id).or_default();
        (replay.history, replay.blocked_len) = ((cursor.unwrap_or(here), here), 0);
        if replay.owed.is_empty() {
            replay.owed_after = here;
        }
        if has_contract && (cursor.is_some() || !replay.owed.is_empty()) {
            cursor = Some(replay.owed_after.min(replay.history.0));
        }
        self.topics.subscription_mut(id).replayed_to = cursor;
    }

    fn is_replay_ready(&self, it: &Subscription) -> bool {
        let has_room = |queue: QueueNumber| {
            let counts = self.queues[queue].counts;
            (self.is_stalled(queue)
                || counts.available + counts.delayed - self.undrainable(queue).0
                    < REPLAY_BACKLOG_TARGET.get())
                && (self.has_contract() || self.check_share(queue).is_ok())
                && self.has_room_for_replay(queue, self.topics.replays[&it.id].blocked_len)
        };
        (self.has_contract() || !self.is_state_full_without_sessions())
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
            let fed = self.replays().filter_map(|it| self.queue_for_copies(&it.settings));
            engine::probes::Probe("a replay's queue loses returned messages in the same entry")
                .hit_if(fed.map(|it| &self.queues[it]).any(|it| it.returned > it.counts.available));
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
        let (mut blocked_len, mut reached) = (0, cursor);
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
            let is_owed = self.topics.replays[&id].owed.contains(&place);
            if is_owed || self.is_sought(&self.topics.subscriptions[&id], place, &message.subject) {
                let to = self.queue_for_copies(&settings).filter(|_| self.has_contract());
                if to.is_some_and(|to| !self.has_room_for_replay(to, message.len)) {
                    blocked_len = message.len;
                    break;
                }
                self.replay_message(id, message.clone());
            }
            (cursor, reached) = (Some(place), Some(place));
        }
        let replay = self.topics.replays.entry(id).or_default();
        (replay.blocked_len, replay.owed_after) =
            (blocked_len, replay.owed_after.max(reached.unwrap_or_default()));
        self.topics.subscription_mut(id).replayed_to = cursor;
    }

    fn replay_message(&mut self, id: u64, mut copy: QueuedMessage) {
        let queue = self.queue_for_copies(&self.topics.subscriptions[&id].settings);
        self.topics.count_copy(id, queue.is_some());
        copy.receipt.position = copy.origin.expect("a retained message is a copy").position;
        self.topics.replays.entry(id).or_default().owed.remove(&copy.receipt.position);
        engine::probes::Probe("a replayed copy has no queue to go to").hit_if(queue.is_none());
        // A copy that is missed uses up a place too.
        let place = self.place_next;
        self.place_next.offset += 1;
        let Some(queue) = queue else {
            if self.keeps_missed_copies(id) {
                let due = copy.due.take();
                self.keep_missed(
                    QueuedMessage { owed_count: 0, subject: String::new(), ..copy },
                    id,
                    due,
                );
            }
            return;
        };
        self.pairs.add(Transition::Replayed, self.queues[queue].traits_of(&copy));
        (copy.arrival, copy.arrived_in, copy.subject) = (self.now, self.index, String::new());
        let due = copy.due.take();
        let position =
            self.add_copy(QueuedMessage { owed_count: 0, ..copy }, id, (queue, place), due);
        let copy = self.message_mut(queue, position);
        if copy.holder.held_until().is_none() {
            let len = copy.len;
            self.tolerate(queue, len);
        }
    }

    /// Call before a topic drops a retained message: the replays that have not come to it yet miss it, unless they
    /// are owed it. The work of finding that out counts as drops.
    pub(super) fn note_missed_by_replays(&mut self, retained: QueueNumber, place: Position) {
        let (topic, subject) =
            (&self.queues[retained].name, &self.queues[retained].messages[&place].subject);
        let behind = self.replays().filter(|it| it.topic == *topic && it.replayed_to < Some(place));
        let work: u64 = behind.clone().map(|it| work_of_trying(&it.settings, subject)).sum();
        let (owed, others): (Vec<_>, Vec<_>) =
            behind.partition(|it| self.topics.replays[&it.id].owed.contains(&place));
        let missed = Vec::from_iter(
            others.iter().filter(|it| self.is_sought(it, place, subject)).map(|it| it.id),
        );
        for id in Vec::from_iter(owed.iter().map(|it| it.id)) {
            self.replay_message(id, self.queues[retained].messages[&place].clone());
        }
        missed.into_iter().for_each(|id| self.topics.count_copy(id, false));
        self.drops_left = self.drops_left.saturating_sub(work as u32);
    }
}
