//! One queue: its messages in arrival order.
//!
//! Owns the order. All messages of a queue, whatever their states, form one list linked through their slots. A cursor
//! moves along the list as messages are delivered, and skips those that are not available. A message that becomes
//! available before the cursor keeps its place, and is noted as *returned*. Does not depend on the current time.
//! Next: `leases` for when messages return, `verbs::settle` for messages from another queue.

mod eligibility;
mod invariants;
mod size_limit;

pub(crate) use super::volume::Volume;

use super::cursor::{Cursor, MessageFilter};
use super::drops::DropDeadline;
use super::groups::Groups;
use super::meta::{Class, Namespace, QueueHistory, QueueMeta, SortKey, Timer};
use super::pacing::{Overrides, Pace};
use super::subscribers::Topic;
use super::tenants::Tenants;
use super::urgency::{KeptIndexes, UrgencyIndex};
use crate::protocol::accounting::TopicRouting;
use crate::protocol::reorder;
use crate::protocol::settings::Retention;
use crate::state::removals::Removals;
use crate::store::garbage::Garbage;
use crate::store::key::MessageIdMask;
use crate::store::message::{MessageState, NO_SLOT, QueueId, QueuedMessage, Slot};
use crate::store::messages::Messages;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use core::ops::Bound;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position};

use xxhash_rust::xxh3::xxh3_64;

/// One in this many messages is in the browse index.
const BROWSE_INDEX_STRIDE: u64 = 256;

#[derive(Debug)]
struct AvailableFilter;

impl MessageFilter for AvailableFilter {
    #[inline]
    fn has(messages: &Messages, slot: Slot) -> bool {
        messages[slot].state() == MessageState::Available
    }
}

/// A cursor filter that selects the available messages whose age still counts from their arrival in the queue.
#[derive(Debug)]
struct AvailableWithOriginalAge;

impl MessageFilter for AvailableWithOriginalAge {
    #[inline]
    fn has(messages: &Messages, slot: Slot) -> bool {
        AvailableFilter::has(messages, slot) && !messages.is_age_restarted(slot)
    }
}

/// What an entry of the catalog is.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum QueueKind {
    #[default]
    Ordinary,
    ReorderBuffer,
    /// Its messages are those that it retains.
    Topic,
    /// Its messages are those that the queue of the same name has dropped or completed.
    Dropped(Class),
}

/// A queue's messages that were purged and are not freed yet; see `detached`.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct PurgedMessages {
    pub(crate) count: u64,
    pub(crate) place_last: Position,
}

/// Sorts messages by age: the time from which the age counts (ignoring queue pauses), then the queue position.
type AgeKey = (Hlc, Position);

/// A queue.
#[derive(Default, Debug)]
pub(crate) struct Queue {
    pub(crate) name: Arc<str>,
    /// The key on which watchers of this queue wait.
    pub(crate) key: u64,
    pub(crate) kind: QueueKind,
    /// The mask that is XORed with the ids of this queue's messages to give their dedup keys.
    pub(crate) mask: MessageIdMask,
    first: Slot,
    last: Slot,
    /// The delivery cursor: the oldest available message that is not in `returned`.
    fresh: Cursor<AvailableFilter>,
    /// Messages that became available again after the delivery cursor had passed them, by queue position.
    returned: BTreeMap<Position, Slot>,
    /// The cursor that finds the next message to reach the age limit. Like the delivery cursor `fresh`, but it also
    /// skips messages whose age was restarted. From this cursor on, the messages that are not in `aging` are ordered by
    /// age. Not used in a grouped queue.
    eldest: Cursor<AvailableWithOriginalAge>,
    /// An index by age of the available messages that were leased or delayed before, and so may be out of age order. In
    /// a grouped queue, it holds the first message of each ready group instead.
    pub(crate) aging: BTreeMap<AgeKey, Slot>,
    /// Entries moved out of `aging` because their expiry was suspended, so that newer messages behind them can expire.
    aging_suspended: BTreeMap<AgeKey, Slot>,
    /// Up to this place, messages may have arrived while their expiry was suspended. An upper bound; members differ in it.
    pub(crate) late_arrivals_up_to: Option<Position>,
    /// A sparse index into the list, so that a browse need not walk from the front. When an indexed message is removed,
    /// its successor replaces it.
    browse_index: BTreeMap<Position, Slot>,
    /// Whether the next appended message must be added to the browse index, because an indexed message was removed from
    /// the end of the list.
    is_index_due: bool,
    pub(crate) available: u64,
    /// The total size of the available messages, in bytes.
    pub(crate) bytes: u64,
    /// The total size of all its messages.
    pub(crate) held_bytes: u64,
    pub(crate) leased: u64,
    pub(crate) delayed: u64,
    /// The delayed messages without a delivery that counts; see [`awaiting_dates`](Self::awaiting_dates).
    pub(crate) scheduled: Volume,
    /// By how much stored messages have taken the queue beyond its size limits; see `size_limit`.
    pub(crate) tolerated: Volume,
    /// The number of queued messages whose ids are outside the dedup window.
    pub(crate) unremembered: u64,
    pub(crate) purged: PurgedMessages,
    pub(crate) sent_total: u64,
    /// In a finished queue: the jobs that were evicted.
    pub(crate) dropped_total: u64,
    pub(crate) dead_lettered_total: u64,
    pub(crate) removals: Removals,
    pub(crate) routing: TopicRouting,
    retention: Retention,
    /// Whether the queue has an age, byte or message limit.
    drops_excess: bool,
    /// This queue's dead-letter queue.
    pub(crate) dead_letter: Option<QueueId>,
    /// The hidden queue that sorts this queue's messages by send time; see `verbs::reorder`.
    pub(crate) buffer: Option<QueueId>,
    /// Whether the queue may contain dead letters, whose queue order differs from log order.
    pub(crate) has_dead_letters: bool,
    /// A lower bound on when the next message must be dropped; see `drops`.
    pub(crate) due: Option<DropDeadline>,
    /// Messages that became available since watchers were last woken.
    pub(crate) woken: u64,
    /// The queue's message groups, if it delivers by group.
    pub(crate) groups: Option<Box<Groups>>,
    /// The index of tenants, while the queue serves any.
    pub(crate) tenants: Option<Box<Tenants>>,
    pub(crate) overrides: Overrides,
    pub(crate) pace: Pace,
    /// The number of its tenants' debts.
    pub(crate) debts: u64,
    /// Its entry among the timers of `pacing`.
    pub(crate) hold_timer: Option<Hlc>,
    /// The number of other queues and dead letters that refer to this queue's id; see `catalog`.
    pub(crate) references: u64,
    /// Those from its own messages and from dropped ones, which do not put it in use.
    pub(crate) weak_references: u64,
    pub(crate) meta: QueueMeta,
    pub(crate) history: QueueHistory,
    pub(crate) urgency: UrgencyIndex,
    /// The catalog's timer for `history.abandoned_at`.
    pub(crate) abandon_timer: Option<Timer>,
    /// The subscriptions and counters of a topic that exists.
    pub(crate) topic: Option<Box<Topic>>,
}

/// The hash of a queue's name, on which its watchers wait.
pub(crate) fn watch_key(name: &str) -> u64 {
    xxh3_64(name.as_bytes())
}

impl Queue {
    /// A placeholder for a queue that was deleted or is not created yet.
    pub(crate) fn tombstone(name: Arc<str>, mask: MessageIdMask) -> Self {
        let (key, meta, [first, last]) = (watch_key(&name), QueueMeta::deleted(), [NO_SLOT; 2]);
        let kind = reorder::queue_of_buffer(&name)
            .map_or(QueueKind::Ordinary, |_| QueueKind::ReorderBuffer);
        Self { name, key, kind, mask, first, last, meta, ..Self::default() }
    }

    /// Like [`tombstone`](Self::tombstone), for a topic. Nobody watches its key.
    pub(crate) fn topic_tombstone(name: Arc<str>, mask: MessageIdMask) -> Self {
        Self { key: !watch_key(&name), kind: QueueKind::Topic, ..Self::tombstone(name, mask) }
    }

    /// Whether it is a dropped queue of either class.
    pub(crate) fn is_dropped_queue(&self) -> bool {
        matches!(self.kind, QueueKind::Dropped(_))
    }

    pub(crate) fn is_finished_queue(&self) -> bool {
        self.kind == QueueKind::Dropped(Class::Finished)
    }

    /// The class of a dropped queue.
    pub(crate) fn class(&self) -> Class {
        if self.is_finished_queue() { Class::Finished } else { Class::Dropped }
    }

    pub(crate) fn dropped_tombstone(class: Class, name: Arc<str>, mask: MessageIdMask) -> Self {
        Self { kind: QueueKind::Dropped(class), ..Self::tombstone(name, mask) }
    }

    pub(crate) fn namespace(&self) -> Namespace {
        match self.kind {
            QueueKind::Ordinary | QueueKind::ReorderBuffer => Namespace::Queues,
            QueueKind::Topic => Namespace::Topics,
            QueueKind::Dropped(Class::Dropped) => Namespace::DroppedQueues,
            QueueKind::Dropped(Class::Finished) => Namespace::FinishedQueues,
        }
    }

    pub(crate) fn is_topic(&self) -> bool {
        self.kind == QueueKind::Topic
    }

    pub(crate) fn sort_key(&self) -> SortKey {
        (self.namespace(), self.name.clone())
    }

    pub(crate) fn topic(&self) -> &Topic {
        self.topic.as_ref().expect("it is a topic that exists")
    }

    pub(crate) fn topic_mut(&mut self) -> &mut Topic {
        self.topic.as_mut().expect("it is a topic that exists")
    }

    /// Checks a deleted queue: it must still be referenced, and have no message count or limits. True for any other
    /// queue.
    pub(crate) fn is_valid_tombstone(&self) -> bool {
        !self.meta.is_deleted
            || self.is_referenced()
                && self.sent_total == 0
                && self.retention == Retention::default()
    }

    /// Whether another queue, a dead letter or a purged message that awaits freeing refers to this queue's id.
    pub(crate) fn is_referenced(&self) -> bool {
        self.references > 0 || self.purged.count > 0
    }

    /// The counter of messages in `state`, which must not be `Gone`.
    fn count_mut(&mut self, state: MessageState) -> &mut u64 {
        match state {
            MessageState::Available => &mut self.available,
            MessageState::Leased => &mut self.leased,
            MessageState::Delayed => &mut self.delayed,
            MessageState::Gone => unreachable!("a message that is gone is in no queue"),
        }
    }

    /// Messages in the queue.
    pub(crate) fn len(&self) -> u64 {
        self.available + self.leased + self.delayed
    }

    /// The oldest message.
    pub(crate) fn first(&self) -> Option<Slot> {
        (self.first != NO_SLOT).then_some(self.first)
    }

    /// The newest message.
    pub(crate) fn last(&self) -> Option<Slot> {
        (self.last != NO_SLOT).then_some(self.last)
    }

    pub(crate) fn retention(&self) -> &Retention {
        &self.retention
    }

    /// Whether the queue has an age, byte or message limit.
    pub(crate) fn has_retention_limit(&self) -> bool {
        self.drops_excess
    }

    /// Sets the limits; `dead_letter` is the queue that `retention` names.
    pub(crate) fn set_retention(&mut self, retention: Retention, dead_letter: Option<QueueId>) {
        let Retention { max_age_millis, max_bytes, max_messages, .. } = retention;
        self.drops_excess = max_age_millis.or(max_bytes).or(max_messages).is_some();
        let is_lower =
            |new: Option<u64>, old: Option<u64>| new.zip(old).is_some_and(|it| it.0 < it.1);
        if is_lower(max_messages, self.retention.max_messages)
            || is_lower(max_bytes, self.retention.max_bytes)
        {
            self.tolerated = Volume::default();
        }
        self.retention = retention;
        self.dead_letter = dead_letter;
    }

    /// Appends a message that was just sent to this queue, whose id is `queue`.
    #[inline]
    pub(crate) fn push(&mut self, messages: &mut Messages, slot: Slot, queue: QueueId, len: u32) {
        messages.mark_queued(slot, QueuedMessage::newly_sent(queue, len, self.last));
        self.add_available(messages, slot, len);
        self.update_age_cursor(messages, slot);
        self.append(messages, slot);
    }

    /// Appends a dead letter that was just assigned to this queue.
    pub(crate) fn push_dead_letter(&mut self, messages: &mut Messages, slot: Slot) {
        self.has_dead_letters = true;
        let message = &mut messages[slot];
        (message.previous, message.next) = (self.last, NO_SLOT);
        self.unremembered += u64::from(!message.is_in_dedup_window());
        let len = message.len;
        self.add_available(messages, slot, len);
        match messages.is_age_restarted(slot) {
            true => self.add_to_age_index(messages, slot),
            false => self.update_age_cursor(messages, slot),
        }
        self.note_late_arrival(messages, slot);
        self.append(messages, slot);
    }

    /// Moves a discarded queue's large containers to `garbage`, to be freed gradually.
    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.fresh.discard(garbage);
        self.eldest.discard(garbage);
        garbage.add(self.returned);
        garbage.add(self.aging);
        garbage.add(self.aging_suspended);
        garbage.add(self.browse_index);
        self.groups.into_iter().for_each(|groups| groups.discard(garbage));
        self.tenants.into_iter().for_each(|tenants| tenants.discard(garbage));
        self.urgency.discard(garbage);
        self.topic.into_iter().for_each(|topic| topic.discard(garbage));
    }

    #[inline]
    fn update_age_cursor(&mut self, messages: &Messages, slot: Slot) {
        if self.groups.is_none() {
            self.eldest.on_enter(messages, slot);
        }
    }

    fn add_to_age_index(&mut self, messages: &Messages, slot: Slot) {
        if self.groups.is_none() {
            self.aging.insert(messages.age_key(slot), slot);
        }
    }

    #[inline]
    fn add_available(&mut self, messages: &Messages, slot: Slot, len: u32) {
        self.fresh.on_enter(messages, slot);
        self.available += 1;
        self.bytes += u64::from(len);
    }

    /// Appends a message of a snapshot, whatever its state. To be called for all messages of the queue in their order,
    /// beginning with a `sent_total` that does not count them, so that the browse index is the same as if the earlier
    /// messages had been sent and removed.
    ///
    /// Returns false if the message's state is inconsistent with its delivery count.
    pub(crate) fn push_restored(&mut self, messages: &mut Messages, slot: Slot) -> bool {
        messages[slot].previous = self.last;
        let message = &messages[slot];
        let state = message.state();
        if state == MessageState::Gone
            || state == MessageState::Leased && message.is_never_delivered()
        {
            return false;
        }
        if message.is_never_delivered() && state == MessageState::Available {
            self.add_available(messages, slot, message.len);
            match messages.is_age_restarted(slot) {
                true => self.add_to_age_index(messages, slot),
                false => self.update_age_cursor(messages, slot),
            }
        } else {
            if state == MessageState::Available {
                self.unhide(messages, slot);
                self.bytes += u64::from(message.len);
            }
            if messages.is_scheduled(slot, message) {
                self.scheduled.add(message.len);
            }
            *self.count_mut(state) += 1;
        }
        self.unremembered += u64::from(!message.is_in_dedup_window());
        self.note_late_arrival(messages, slot);
        self.append(messages, slot);
        true
    }

    fn note_late_arrival(&mut self, messages: &Messages, slot: Slot) {
        if messages[slot].is_dead_letter() && messages.is_age_restarted(slot) {
            self.late_arrivals_up_to = Some(messages.queue_position(slot));
        }
    }

    /// Links a message at the end of the list. Its `previous` must already be set.
    #[inline(always)]
    fn append(&mut self, messages: &mut Messages, slot: Slot) {
        match self.last {
            NO_SLOT => self.first = slot,
            last => messages[last].next = slot,
        }
        self.last = slot;
        let is_due = core::mem::take(&mut self.is_index_due);
        if is_due || self.sent_total.is_multiple_of(BROWSE_INDEX_STRIDE) {
            engine::probes::Probe(
                "a new message replaces a removed last message in the browse index",
            )
            .hit_if(!self.sent_total.is_multiple_of(BROWSE_INDEX_STRIDE));
            self.add_to_index(messages, slot);
        }
        self.sent_total += 1;
        self.held_bytes += u64::from(messages[slot].len);
        if messages.may_be_extended(slot) {
            self.index_extension(messages, slot);
        }
    }

    /// Removes all messages except `kept`, which must be the last ones in the queue. The removed messages stay linked
    /// to each other.
    pub(crate) fn remove_all_except(
        &mut self,
        messages: &mut Messages,
        kept: &[Slot],
        garbage: &mut Garbage,
    ) {
        use core::mem::take;
        garbage.add(take(&mut self.aging));
        garbage.add(take(&mut self.aging_suspended));
        garbage.add(take(&mut self.returned));
        garbage.add(take(&mut self.browse_index));
        take(&mut self.fresh).discard(garbage);
        take(&mut self.eldest).discard(garbage);
        take(&mut self.urgency).discard(garbage);
        if let Some(groups) = &mut self.groups {
            take(&mut **groups).discard(garbage);
        }
        self.has_dead_letters &= !kept.is_empty();
        (self.first, self.last, self.is_index_due) = (NO_SLOT, NO_SLOT, false);
        (self.available, self.leased, self.delayed, self.bytes, self.unremembered) =
            (0, 0, 0, 0, 0);
        (self.held_bytes, self.scheduled) = (0, Volume::default());
        self.sent_total -= kept.len() as u64;
        let old_tenants = self.tenants.take();
        for &slot in kept {
            messages.work.charge(1);
            messages[slot].next = NO_SLOT;
            messages[slot].set_indexed(false);
            assert!(self.push_restored(messages, slot), "the message was in the queue");
            if let Some(groups) = &mut self.groups
                && groups.add_with_stored_rank(messages, slot)
            {
                self.aging.insert(messages.age_key(slot), slot);
            }
            if let Some(old) = &old_tenants
                && let Some(tenants) = self.tenants_for(messages, slot)
            {
                tenants.add_kept(messages, slot, old);
            }
        }
        old_tenants.into_iter().for_each(|tenants| tenants.discard(garbage));
    }

    /// The index of tenants, if the queue has one or needs it for this message.
    pub(crate) fn tenants_for(&mut self, messages: &Messages, slot: Slot) -> Option<&mut Tenants> {
        if self.tenant_of(messages, slot).is_some() {
            self.tenants.get_or_insert_default();
        }
        self.tenants.as_deref_mut()
    }

    /// Updates the groups after a message has entered this queue or changed state, or (if `stays` is false) before it
    /// leaves. Returns whether its group has become ready.
    #[inline(never)]
    pub(crate) fn update_group_membership(
        &mut self,
        messages: &mut Messages,
        slot: Slot,
        stays: bool,
        turn_last: &mut u64,
    ) -> bool {
        let groups = self.groups.as_mut().expect("the queue is grouped");
        if groups.update_membership(messages, slot, stays) {
            let key = messages.age_key(slot);
            self.aging.remove(&key).or_else(|| self.aging_suspended.remove(&key));
        }
        let first = groups.enqueue_if_ready(messages, messages.extras(slot).group, turn_last);
        self.aging.extend(first.map(|first| (messages.age_key(first), first)));
        first.is_some()
    }

    /// Whether a message that belongs to this queue was purged. One comparison suffices, because queue positions only
    /// increase.
    #[inline]
    pub(crate) fn is_message_purged(&self, messages: &Messages, slot: Slot) -> bool {
        self.purged.count > 0 && messages.queue_position(slot) <= self.purged.place_last
    }

    pub(crate) fn is_reorder_buffer(&self) -> bool {
        self.kind == QueueKind::ReorderBuffer
    }

    /// Changes the state of a message that is hidden from receives, and the counters with it.
    #[inline]
    pub(crate) fn set_state(&mut self, messages: &mut Messages, slot: Slot, state: MessageState) {
        let message = &mut messages[slot];
        *self.count_mut(message.state()) -= 1;
        *self.count_mut(state) += 1;
        if message.state() == MessageState::Available {
            self.bytes -= u64::from(message.len);
        }
        if state == MessageState::Available {
            self.bytes += u64::from(message.len);
        }
        let (len, was_delayed) = (message.len, message.state() == MessageState::Delayed);
        if !was_delayed && state != MessageState::Delayed {
            return message.set_state(state);
        }
        if messages.is_scheduled(slot, &messages[slot]) {
            self.scheduled.subtract(len);
        }
        messages[slot].set_state(state);
        if messages.is_scheduled(slot, &messages[slot]) {
            self.scheduled.add(len);
        }
    }

    /// The oldest available message.
    #[inline]
    pub(crate) fn first_available(&self) -> Option<Slot> {
        let returned = self.returned.first_key_value().map(|(_, slot)| *slot);
        returned.or(self.fresh.current_slot())
    }

    /// The available messages after the queue position `after`, in order.
    pub(crate) fn available_after<'a>(
        &'a self,
        messages: &'a Messages,
        after: Option<Position>,
    ) -> impl Iterator<Item = Slot> {
        let from = move |slot: Slot| {
            messages.work.charge(1);
            if slot == NO_SLOT || AvailableFilter::has(messages, slot) {
                return (slot != NO_SLOT).then_some(slot);
            }
            let place = messages.queue_position(slot);
            let returned = self.returned.range((Bound::Excluded(place), Bound::Unbounded)).next();
            returned.map(|(_, it)| *it).or_else(|| self.fresh.next_run_start_after(messages, place))
        };
        let first = self.messages_after(messages, after).next().and_then(from);
        core::iter::successors(first, move |slot| from(messages[*slot].next))
    }

    /// Hides an available message from receives; it keeps its position in the queue.
    #[inline]
    pub(crate) fn hide(&mut self, messages: &Messages, slot: Slot) {
        assert!(messages[slot].state() == MessageState::Available);
        if Some(slot) == self.fresh.current_slot()
            || self.returned.remove(&messages.queue_position(slot)).is_none()
        {
            self.fresh.on_message_leaving(messages, slot);
        }
        if self.groups.is_none() {
            if !self.aging.is_empty() || !self.aging_suspended.is_empty() {
                let key = messages.age_key(slot);
                self.aging.remove(&key).or_else(|| self.aging_suspended.remove(&key));
            }
            self.eldest.on_message_leaving(messages, slot);
        }
    }

    /// The oldest of the messages to which the age limit applies.
    pub(crate) fn oldest_by_age(&self, messages: &Messages) -> Option<(AgeKey, Slot)> {
        let in_order = self.eldest.current_slot().map(|slot| (messages.age_key(slot), slot));
        let aging =
            self.aging.first_key_value().into_iter().chain(self.aging_suspended.first_key_value());
        in_order.into_iter().chain(aging.map(|(age_key, slot)| (*age_key, *slot))).min()
    }

    /// Like [`oldest_by_age`](Self::oldest_by_age), among the messages whose age began after this time and place.
    pub(crate) fn oldest_by_age_after(
        &self,
        messages: &Messages,
        (time, place): AgeKey,
    ) -> Option<(AgeKey, Slot)> {
        let is_in_run = |slot: &Slot| {
            self.eldest.is_before(messages, messages.queue_position(*slot))
                && AvailableWithOriginalAge::has(messages, *slot)
        };
        messages.work.add_allowance(1);
        let next = self.messages_after(messages, Some(place)).next().filter(is_in_run);
        let in_order = next.or_else(|| self.eldest.next_run_start_after(messages, place));
        let aging = self.first_aging_after(time);
        in_order.map(|slot| (messages.age_key(slot), slot)).into_iter().chain(aging).min()
    }

    /// The first entry of the age index whose age began after `time`.
    pub(crate) fn first_aging_after(&self, time: Hlc) -> Option<(AgeKey, Slot)> {
        let later = (Hlc(time.0 + 1), Position::default());
        self.aging.range(later..).next().map(|(age_key, slot)| (*age_key, *slot))
    }

    /// Hides an entry of the age index from [`oldest_by_age_after`](Self::oldest_by_age_after).
    pub(crate) fn suspend_aging(&mut self, key: AgeKey) {
        self.aging_suspended.extend(self.aging.remove_entry(&key));
    }

    /// Makes a leased or delayed message visible to receives again.
    pub(crate) fn unhide(&mut self, messages: &Messages, slot: Slot) {
        let place = messages.queue_position(slot);
        if self.fresh.is_before(messages, place) {
            self.fresh.on_enter(messages, slot);
        } else {
            self.returned.insert(place, slot);
        }
        if self.eldest.is_before(messages, place) && !messages.is_age_restarted(slot) {
            self.eldest.on_enter(messages, slot);
        }
        self.add_to_age_index(messages, slot);
    }

    /// Unlinks a message that has left this queue; `message` is a copy of its record from before it left.
    // Inlined for speed; see `State::remove_hidden`.
    #[inline(always)]
    pub(crate) fn unlink(&mut self, messages: &mut Messages, slot: Slot, message: &QueuedMessage) {
        match message.state() {
            MessageState::Available => {
                self.available -= 1;
                self.bytes -= u64::from(message.len);
            }
            MessageState::Delayed if messages.is_scheduled(slot, message) => {
                self.delayed -= 1;
                self.scheduled.subtract(message.len);
            }
            state => *self.count_mut(state) -= 1,
        }
        self.unremembered -= u64::from(!message.is_in_dedup_window());
        self.held_bytes -= u64::from(message.len);
        if message.is_indexed() {
            self.replace_in_browse_index(messages, slot, message);
        }
        match message.previous {
            NO_SLOT => self.first = message.next,
            previous => messages[previous].next = message.next,
        }
        match message.next {
            NO_SLOT => self.last = message.previous,
            next => messages[next].previous = message.previous,
        }
    }

    fn add_to_index(&mut self, messages: &mut Messages, slot: Slot) {
        messages[slot].set_indexed(true);
        self.browse_index.insert(messages.queue_position(slot), slot);
    }

    /// Replaces a removed message in the browse index with its successor, so that the gaps in the index never grow. No
    /// replacement is needed if the removed message was first in the queue or its predecessor is indexed.
    #[cold]
    fn replace_in_browse_index(
        &mut self,
        messages: &mut Messages,
        slot: Slot,
        message: &QueuedMessage,
    ) {
        self.browse_index.remove(&messages.queue_position_of(slot, message));
        let is_needed = message.previous != NO_SLOT && !messages[message.previous].is_indexed();
        if !is_needed {
            return;
        }
        match message.next {
            NO_SLOT => self.is_index_due = true,
            next => self.add_to_index(messages, next),
        }
    }

    /// The messages after the queue position `after`, in order.
    pub(crate) fn messages_after<'a>(
        &self,
        messages: &'a Messages,
        after: Option<Position>,
    ) -> impl Iterator<Item = Slot> + use<'a> {
        let indexed = after.and_then(|after| self.browse_index.range(..=after).next_back());
        let start = indexed.map_or(self.first, |(_, slot)| *slot);
        // Allow the work meter the steps needed to walk from the indexed message to `after`.
        messages.work.add_allowance(if after.is_some() { BROWSE_INDEX_STRIDE } else { 0 });
        let walk = core::iter::successors((start != NO_SLOT).then_some(start), |slot| {
            messages.work.charge(1);
            let next = messages[*slot].next;
            (next != NO_SLOT).then_some(next)
        });
        walk.skip_while(move |slot| Some(messages.queue_position(*slot)) <= after)
    }

    /// The place of the last message that came before `stamp`. Only for a topic, whose places are in log order.
    pub(crate) fn last_place_before(&self, messages: &Messages, stamp: Hlc) -> Option<Position> {
        let is_early = |slot: &Slot| messages.enqueued_at(*slot) < stamp;
        let start_of = |index| Position { index: LogIndex(index), offset: 0 };
        // Bisects the log: indexed messages are early in the entries before `low`, and not from `high` on.
        let (mut low, mut high) = (0, messages.queue_position(self.last()?).index.0 + 1);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.browse_index.range(start_of(middle)..).next() {
                Some((place, slot)) if is_early(slot) => low = place.index.0 + 1,
                Some(_) | None => high = middle,
            }
        }
        let indexed = self.browse_index.range(..start_of(low)).next_back().map(|(place, _)| *place);
        messages.work.add_allowance(BROWSE_INDEX_STRIDE);
        let last = self.messages_after(messages, indexed).take_while(is_early).last();
        last.map(|slot| messages.queue_position(slot)).or(indexed)
    }

    fn kept_indexes(&self) -> KeptIndexes {
        KeptIndexes {
            priority: self.kind == QueueKind::Ordinary && self.groups.is_none(),
            expiry: self.kind != QueueKind::ReorderBuffer,
        }
    }

    /// Indexes a message that has just entered this queue.
    #[inline(never)]
    pub(crate) fn index_extension(&mut self, messages: &Messages, slot: Slot) {
        self.urgency.insert(self.kept_indexes(), messages, slot);
    }

    /// Updates the indexes after a message has changed its state.
    #[inline(never)]
    pub(crate) fn reindex_urgency(&mut self, messages: &Messages, slot: Slot) {
        self.urgency.update(self.kept_indexes(), messages, slot, messages[slot].state());
    }

    /// Removes a message from the indexes, before it leaves this queue or its urgency changes.
    #[inline(never)]
    pub(crate) fn unindex_extension(&mut self, messages: &Messages, slot: Slot) {
        self.urgency.remove(self.kept_indexes(), messages, slot);
    }
}
