//! Replay: a subscription goes through the messages that its topic retains, and then on with new ones.
//!
//! While it has a cursor, publishes pass it by and are retained behind that cursor. The step that reaches the end drops
//! the cursor, so there is neither a gap nor a double. Each log entry continues one replay, before its commands run.

use super::publish::Original;
use super::route::Match;
use crate::hlc::Hlc;
use crate::ids::{LogIndex, Position};
use crate::limits::bounds::{REPLAY_BACKLOG_TARGET, REPLAYED_PER_ENTRY_MAX, REPLAYS_MAX};
use crate::queue::protocol::outcome::Refusal;
use crate::queue::protocol::pattern;
use crate::queue::protocol::topic::{SeekTo, SubscriptionSettings};
use crate::queue::state::State;
use crate::queue::state::subscribers::TryingWork;
use crate::queue::store::message::{NO_SLOT, QueueId, Slot};
use alloc::vec::Vec;
use core::ops::Bound;

impl State {
    pub(super) fn check_seek(
        &self,
        topic: Option<QueueId>,
        settings: &SubscriptionSettings,
        is_replaying: bool,
        to: SeekTo,
    ) -> Result<(), Refusal> {
        if to == SeekTo::Now {
            Ok(())
        } else if !topic.is_some_and(|topic| self.queues[topic].has_retention_limit()) {
            Err(Refusal::NotRetained)
        } else if settings.reads_messages() {
            Err(Refusal::NeedsBodies)
        } else if !is_replaying && REPLAYS_MAX.is_reached_by(self.subscriptions.replaying.len()) {
            Err(Refusal::TooManyReplays { max: REPLAYS_MAX.get() as u64 })
        } else {
            Ok(())
        }
    }

    pub(super) fn seek(&mut self, topic: QueueId, id: u64, to: SeekTo) {
        let now = self.now.millis();
        let before = |millis: u64| {
            let stamp = Hlc::from_millis(millis.min(now + 1));
            self.queues[topic].last_place_before(&self.messages, stamp).unwrap_or_default()
        };
        let cursor = match to {
            SeekTo::Now => None,
            SeekTo::Start => Some(Position::default()),
            SeekTo::UnixMillis(millis) => {
                Some(before(millis.saturating_add(self.timeline.ahead_millis())))
            }
            SeekTo::MillisAgo(millis) => Some(before(now.saturating_sub(millis))),
            SeekTo::Position(Position { index, offset: 0 }) => {
                Some(Position { index: LogIndex(index.0.saturating_sub(1)), offset: u32::MAX })
            }
            SeekTo::Position(Position { index, offset }) => {
                Some(Position { index, offset: offset - 1 })
            }
        };
        self.subscriptions.set_cursor(&mut self.queues, id, cursor);
    }

    /// The replay that the next entry continues, if any has room for copies.
    pub(super) fn next_replay(&self) -> Option<u64> {
        let (all, last) = (&self.subscriptions.replaying, self.subscriptions.replayed_last);
        if all.is_empty() || self.is_state_full_without_sessions() {
            return None;
        }
        let has_room = |id: &u64| {
            self.destination(&self.subscriptions.get(&self.queues, *id).1.settings).is_none_or(
                |to| {
                    let backlog = self.queues[to].available + self.queues[to].delayed;
                    !REPLAY_BACKLOG_TARGET.is_reached_by(backlog) && self.full_share(to).is_none()
                },
            )
        };
        all.range((Bound::Excluded(last), Bound::Unbounded))
            .chain(all.range(..=last))
            .copied()
            .find(has_room)
    }

    pub(super) fn continue_replay(&mut self) {
        self.accounts.update(&mut self.queues, &self.send_keys);
        let Some(id) = self.next_replay() else { return };
        self.subscriptions.replayed_last = id;
        let (topic, subscriber) = self.subscriptions.get(&self.queues, id);
        let (settings, mut cursor) = (subscriber.settings.clone(), subscriber.cursor);
        let to = Match {
            topic,
            subscription: id,
            wrapped: settings.wrapped,
            queue: self.destination(&settings),
        };
        self.messages.work.add_allowance(1);
        let mut next = self.queues[topic].messages_after(&self.messages, cursor).next();
        let mut spent = 0;
        while let Some(slot) =
            next.filter(|it| !REPLAYED_PER_ENTRY_MAX.is_reached_by(spent) && !self.is_expired(*it))
        {
            let (is_match, work) = self.try_retained(&settings, slot);
            spent += work;
            if is_match {
                self.copy_or_miss(&self.original_of_retained(topic, slot), to, self.place_next);
                self.place_next.offset += 1;
            }
            cursor = Some(self.messages.queue_position(slot));
            next = Some(self.messages[slot].next).filter(|next| *next != NO_SLOT);
        }
        self.subscriptions.set_cursor(&mut self.queues, id, next.and(cursor));
    }

    /// Whether a subscription takes a retained message, and the work of finding out.
    fn try_retained(&self, settings: &SubscriptionSettings, slot: Slot) -> (bool, u64) {
        let subject = self.messages.subject(slot).map_or(&[][..], |subject| subject.as_bytes());
        let words: Vec<_> = pattern::words(subject).collect();
        let work = TryingWork::of(settings).for_words(words.len());
        self.messages.work.charge_with_limit(work, work);
        (settings.pattern.as_ref().is_none_or(|it| pattern::matches(it, &words)), work)
    }

    fn original_of_retained(&self, topic: QueueId, slot: Slot) -> Original {
        Original {
            publication: self.messages.copy_of(slot).expect("a topic holds copies").publication,
            id: self.queues[topic].mask.id(self.messages.key(slot)),
            group: self.messages.extras(slot).group,
            urgency: self.messages.urgency(slot).unwrap_or_default(),
            delay_millis: 0,
        }
    }

    /// Before a retained message is dropped: counts it as missed by each replay that was still to take it. Returns the
    /// work of that.
    pub(super) fn count_misses_of_replays(&mut self, topic: QueueId, slot: Slot) -> u64 {
        let (place, mut work) = (self.messages.queue_position(slot), 0);
        for id in self.queues[topic].topic().replaying.clone() {
            let subscriber = &self.queues[topic].topic().subscribers[&id];
            if subscriber.cursor < Some(place) {
                let (is_match, trying) = self.try_retained(&subscriber.settings, slot);
                work += trying;
                if is_match {
                    self.queues[topic].topic_mut().count_miss(id);
                }
            }
        }
        work
    }
}
