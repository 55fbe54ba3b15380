//! Replay: a subscription goes through the messages that its topic retains, and then on with new ones.
//!
//! While it has a cursor, publishes pass it by and are retained behind that cursor. The step that reaches the end drops
//! the cursor, so there is neither a gap nor a double. Each log entry continues one replay, before its commands run.
//!
//! Since level 9, a publish routes and admits a replaying subscription like any other, and only defers its copy. Such a
//! copy is *owed*: it is made even after another seek, and at the latest when the topic drops the message.

use super::publish::Original;
use super::route::Match;
use crate::protocol::outcome::Refusal;
use crate::protocol::pattern;
use crate::protocol::topic::{SeekTo, SubscriptionSettings, is_copy};
use crate::state::State;
use crate::state::subscribers::{Subscriber, TryingWork};
use crate::store::extension::Pending;
use crate::store::message::{MessageState, NO_SLOT, QueueId, Slot};
use crate::verbs::admit::Arrival;
use alloc::vec::Vec;
use core::ops::Bound;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position};
use engine::limits::bounds::{REPLAY_BACKLOG_TARGET, REPLAYED_PER_ENTRY_MAX, REPLAYS_MAX};

/// How far the time of a seek may lie ahead, since the caller's clock may be fast.
const SEEK_SKEW_MILLIS: u64 = 5_000;

/// Why a replay copies a retained message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Claim {
    History,
    Owed,
}

impl State {
    /// Returns `to`, with the position of a copy replaced by that of its publish.
    pub(super) fn check_seek(
        &self,
        topic: Option<QueueId>,
        settings: &SubscriptionSettings,
        is_replaying: bool,
        to: SeekTo,
    ) -> Result<SeekTo, Refusal> {
        if to == SeekTo::Now {
            Ok(to)
        } else if !topic.is_some_and(|topic| self.queues[topic].has_retention_limit()) {
            Err(Refusal::NotRetained)
        } else if settings.reads_messages() {
            Err(Refusal::NeedsBodies)
        } else if !is_replaying && REPLAYS_MAX.is_reached_by(self.subscriptions.replaying.len()) {
            Err(Refusal::TooManyReplays { max: REPLAYS_MAX.get() as u64 })
        } else {
            topic
                .filter(|_| !self.legacy.seeks_are_unchecked())
                .map_or(Ok(to), |topic| self.resolve_seek(topic, to))
        }
    }

    fn resolve_seek(&self, topic: QueueId, to: SeekTo) -> Result<SeekTo, Refusal> {
        let latest_millis =
            self.now.millis().saturating_sub(self.timeline.ahead_millis()) + SEEK_SKEW_MILLIS;
        match to {
            SeekTo::UnixMillis(millis) if millis > latest_millis => Err(Refusal::SeekToFuture),
            SeekTo::Position(copy) if is_copy(copy) => {
                self.find_publish_of(topic, copy).map(SeekTo::Position)
            }
            _ => Ok(to),
        }
    }

    /// A publish numbers its retained copy after those in queues, and a replay numbers its copies after all of the entry.
    fn find_publish_of(&self, topic: QueueId, copy: Position) -> Result<Position, Refusal> {
        self.messages.work.add_allowance(1);
        let later =
            self.queues[topic].messages_after(&self.messages, Some(Position { offset: 0, ..copy }));
        let (mut count, mut last) = (0, copy);
        for slot in later.take_while(|slot| self.messages.position(*slot).index == copy.index) {
            self.messages.work.add_allowance(1);
            (count, last) = (count + 1, self.messages.queue_position(slot));
            if self.messages.position(slot) >= copy {
                return Ok(last);
            }
        }
        if count <= 1 { Ok(last) } else { Err(Refusal::AmbiguousPosition) }
    }

    pub(super) fn seek(&mut self, topic: QueueId, id: u64, to: SeekTo) {
        let now = self.now.millis();
        let before = |millis: u64| {
            let stamp = Hlc::from_millis(millis.min(now + 1));
            self.queues[topic].last_place_before(&self.messages, stamp).unwrap_or_default()
        };
        let mut cursor = match to {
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
        if !self.legacy.replay_has_no_bounds() {
            let (replay, here) = (self.queues[topic].topic_mut().replay_mut(id), self.place_next);
            (replay.history, replay.blocked_bytes) = ((cursor.unwrap_or(here), here), 0);
            if replay.owed == 0 {
                replay.owed_after = here;
            }
            // A position may lie ahead, where it would pass over what is published next.
            cursor =
                cursor.or((replay.owed > 0).then_some(here)).map(|it| it.min(replay.owed_after));
        }
        self.subscriptions.set_cursor(&mut self.queues, id, cursor);
    }

    /// The replay that the next entry continues, if any has room for copies.
    pub(super) fn next_replay(&self) -> Option<u64> {
        let (all, last) = (&self.subscriptions.replaying, self.subscriptions.replayed_last);
        if all.is_empty() {
            return None;
        }
        let has_room = |id: &u64| {
            let bytes = self.subscriptions.get(&self.queues, *id).1.replay.blocked_bytes;
            let Some(to) = self.replay_match(*id).queue else {
                return !self.legacy.replay_ignores_size()
                    || !self.is_state_full_without_sessions();
            };
            (self.is_stalled(to)
                || !REPLAY_BACKLOG_TARGET.is_reached_by(
                    self.queues[to].available + self.queues[to].delayed
                        - self.undrainable(to).count,
                ))
                && self.has_room_for_replay(to, bytes)
        };
        all.range((Bound::Excluded(last), Bound::Unbounded))
            .chain(all.range(..=last))
            .copied()
            .find(has_room)
    }

    /// Whether a queue and the cluster have room for a message that adds to the state.
    pub(super) fn has_room_for_replay(&self, to: QueueId, bytes: u32) -> bool {
        (!self.is_state_full_without_sessions() || self.has_reserve_for([to]))
            && (!self.legacy.replay_ignores_size() || self.full_share(to).is_none())
            && self.has_room(to, Arrival::Backlog { bytes })
    }

    fn replay_match(&self, id: u64) -> Match {
        let (topic, subscriber) = self.subscriptions.get(&self.queues, id);
        self.match_of(topic, id, &subscriber.settings, |_| true)
    }

    pub(super) fn continue_replay(&mut self) {
        self.accounts.update(&mut self.queues, &self.send_keys);
        let Some(id) = self.next_replay() else { return };
        self.subscriptions.replayed_last = id;
        let to @ Match { topic, .. } = self.replay_match(id);
        let mut cursor = self.queues[topic].topic().subscribers[&id].cursor;
        self.messages.work.add_allowance(1);
        let mut next = self.queues[topic].messages_after(&self.messages, cursor).next();
        let (mut spent, mut blocked_bytes) = (0, 0);
        while let Some(slot) =
            next.filter(|it| !REPLAYED_PER_ENTRY_MAX.is_reached_by(spent) && !self.is_expired(*it))
        {
            let (claim, work) = self.try_retained(topic, id, slot);
            spent += work;
            if let Some(claim) = claim {
                let bytes = self.messages[slot].len;
                if !self.legacy.replay_ignores_size()
                    && to.queue.is_some_and(|it| !self.has_room_for_replay(it, bytes))
                {
                    blocked_bytes = bytes;
                    break;
                }
                self.replay_message(to, slot, claim);
                self.accounts.update(&mut self.queues, &self.send_keys);
            }
            cursor = Some(self.messages.queue_position(slot));
            next = Some(self.messages[slot].next).filter(|next| *next != NO_SLOT);
        }
        if !self.legacy.replay_has_no_bounds() {
            let replay = self.queues[topic].topic_mut().replay_mut(id);
            (replay.blocked_bytes, replay.owed_after) =
                (blocked_bytes, replay.owed_after.max(cursor.unwrap_or_default()));
        }
        self.subscriptions.set_cursor(&mut self.queues, id, next.and(cursor));
    }

    fn replay_message(&mut self, to: Match, slot: Slot, claim: Claim) {
        let copy =
            self.copy_or_miss(&self.original_of_retained(to.topic, slot), to, self.place_next);
        if let Some((queue, copy)) = copy
            && self.messages[copy].state() == MessageState::Available
        {
            self.note_stored_arrival(queue, self.messages[copy].len);
        }
        self.place_next.offset += 1;
        let replay = self.queues[to.topic].topic_mut().replay_mut(to.subscription);
        replay.owed = replay.owed.saturating_sub(u64::from(claim == Claim::Owed));
    }

    /// Whether a subscription takes a retained message, and the work of finding out.
    fn try_retained(&self, topic: QueueId, id: u64, slot: Slot) -> (Option<Claim>, u64) {
        let Subscriber { settings, replay, .. } = &self.queues[topic].topic().subscribers[&id];
        let subject = self.messages.subject(slot).map_or(&[][..], |subject| subject.as_bytes());
        let words: Vec<_> = pattern::words(subject).collect();
        let work = TryingWork::of(settings).for_words(words.len());
        self.messages.work.charge_with_limit(work, work);
        let (place, (after, up_to)) = (self.messages.queue_position(slot), replay.history);
        if place > replay.owed_after && self.pending_copies(slot).1.contains(&id) {
            return (Some(Claim::Owed), work);
        }
        let is_sought = self.legacy.replay_has_no_bounds() || after < place && place <= up_to;
        let is_match =
            is_sought && settings.pattern.as_ref().is_none_or(|it| pattern::matches(it, &words));
        (is_match.then_some(Claim::History), work)
    }

    fn pending_copies(&self, slot: Slot) -> (Option<Hlc>, &[u64]) {
        match self.messages.pending(slot) {
            Some(Pending::Copies { due, owed_to }) => (*due, owed_to),
            Some(Pending::DeadLetter(..) | Pending::Delay(_) | Pending::Snooze) | None => {
                (None, &[])
            }
        }
    }

    fn original_of_retained(&self, topic: QueueId, slot: Slot) -> Original {
        Original {
            publication: self.messages.copy_of(slot).expect("a topic holds copies").publication,
            id: self.queues[topic].mask.id(self.messages.key(slot)),
            group: self.messages.extras(slot).group,
            tenant: self.messages.tenant(slot).cloned(),
            urgency: self.messages.urgency(slot).unwrap_or_default(),
            due: self.pending_copies(slot).0,
        }
    }

    /// Before a retained message is dropped: copies it for each replay that is owed it, and counts it as missed by the
    /// others that were still to take it. Returns the work of that.
    pub(super) fn settle_replays_before_drop(&mut self, topic: QueueId, slot: Slot) -> u64 {
        let (place, mut work) = (self.messages.queue_position(slot), 0);
        for id in self.queues[topic].topic().replaying.clone() {
            let subscriber = &self.queues[topic].topic().subscribers[&id];
            if subscriber.cursor < Some(place) {
                let (claim, trying) = self.try_retained(topic, id, slot);
                work += trying;
                match claim {
                    Some(Claim::Owed) => {
                        self.replay_message(self.replay_match(id), slot, Claim::Owed)
                    }
                    Some(Claim::History) => self.count_misses(topic, id, 1),
                    None => {}
                }
            }
        }
        work
    }
}
