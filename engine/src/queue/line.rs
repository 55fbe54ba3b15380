//! One queue: its messages in arrival order.
//!
//! Owns the order. All messages of a queue, whatever their states, form one list linked through their slots. A cursor
//! moves along the list as messages are delivered, and skips those that are not available. A message that becomes
//! available before the cursor keeps its place, and is noted as *returned*. Never looks at time.
//! Next: `leases` for when messages return, `dead_letters` for messages from another queue.

use super::age::Birth;
use super::cursor::{Cursor, Kind};
use super::garbage::Garbage;
use super::groups::Groups;
use super::keys::Mask;
use super::life::{History, Life};
use super::messages::{Messages, NO_SLOT, SlotNo, State, Wait};
use super::protocol::command::Retention;
use super::purge::Purged;
use super::retention::Due;
use crate::ids::Position;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;
use xxhash_rust::xxh3::xxh3_64;

/// One in this many messages is a milestone, from which a browse may start.
const MILESTONE_EVERY: u64 = 256;

#[derive(Debug)]
struct Available;

impl Kind for Available {
    #[inline]
    fn has(messages: &Messages, number: SlotNo) -> bool {
        messages[number].state() == State::Available
    }
}

/// Available, and as old as its arrival says.
#[derive(Debug)]
struct NotReborn;

impl Kind for NotReborn {
    #[inline]
    fn has(messages: &Messages, number: SlotNo) -> bool {
        Available::has(messages, number) && !messages.is_reborn(number)
    }
}

/// A queue.
#[derive(Default, Debug)]
pub(super) struct Line {
    pub(super) name: Arc<str>,
    /// The key on which watchers of this queue wait.
    pub(super) key: u64,
    /// Turns the ids of its messages into dedup keys.
    pub(super) mask: Mask,
    first: SlotNo,
    last: SlotNo,
    /// The cursor: the oldest available message that is not among the returned.
    fresh: Cursor<Available>,
    /// Available messages before the cursor, by their places.
    returned: BTreeMap<Position, SlotNo>,
    /// A second cursor, which also passes the messages whose age has begun anew. Those from here on that are not among
    /// the `aging` are in the order of their ages. Not used in a grouped queue.
    eldest: Cursor<NotReborn>,
    /// Available messages that were withheld before, and may be out of that order. In a grouped queue, the first of
    /// each ready group instead.
    pub(super) aging: BTreeMap<Birth, SlotNo>,
    /// A sparse index into the list, so that a browse need not walk from the front. When a milestone is removed, its
    /// successor replaces it.
    milestones: BTreeMap<Position, SlotNo>,
    /// A milestone was removed from the end of the list: the next message appended replaces it.
    is_milestone_due: bool,
    pub(super) available: u64,
    /// Bytes of the available messages.
    pub(super) bytes: u64,
    pub(super) leased: u64,
    pub(super) delayed: u64,
    /// Messages whose ids are not remembered.
    pub(super) past_window: u64,
    pub(super) purged: Purged,
    pub(super) sent_total: u64,
    pub(super) dropped_total: u64,
    pub(super) dead_lettered_total: u64,
    retention: Retention,
    /// Whether the queue has an age, byte or message limit.
    drops_excess: bool,
    /// The number of its dead-letter queue.
    pub(super) dead_letter: Option<u32>,
    /// The number of its waiting room; see `order`.
    pub(super) room: Option<u32>,
    /// Whether it may contain dead letters, whose queue order differs from log order.
    pub(super) has_letters: bool,
    /// A lower bound on when the next message must be dropped; see `retention`.
    pub(super) due: Option<Due>,
    /// Messages that became available since watchers were last woken.
    pub(super) woken: u64,
    /// Its groups, if it is grouped.
    pub(super) groups: Option<Box<Groups>>,
    /// The queues and dead letters that hold its number; see `catalog`.
    pub(super) references: u64,
    pub(super) life: Life,
    pub(super) history: History,
}

/// All queues by number. They are boxed, so that growing the list does not copy hundreds of megabytes.
pub(super) type Lines = Vec<Box<Line>>;

/// The key of a queue's watchers.
pub(super) fn watch_key(name: &str) -> u64 {
    xxh3_64(name.as_bytes())
}

impl Line {
    /// A line whose queue does not exist, or not yet.
    pub(super) fn tombstone(name: Arc<str>, mask: Mask) -> Self {
        let (key, life, [first, last]) = (watch_key(&name), Life::deleted(), [NO_SLOT; 2]);
        Self { name, key, mask, first, last, life, ..Self::default() }
    }

    /// False for a tombstone that is not needed, or has anything of a queue.
    pub(super) fn fits_its_life(&self) -> bool {
        !self.life.is_deleted
            || self.is_referenced()
                && self.sent_total == 0
                && self.retention == Retention::default()
    }

    /// Whether a queue, a dead letter or a detached message holds its number.
    pub(super) fn is_referenced(&self) -> bool {
        self.references > 0 || self.purged.count > 0
    }

    /// How many receives of one message each would get one now.
    #[inline]
    pub(super) fn ready_count(&self) -> u64 {
        let count = self.groups.as_ref().map_or(self.available, |groups| groups.ready_count());
        if self.life.is_paused() { 0 } else { count }
    }

    /// The counter of messages in `state`, which must not be `Gone`.
    pub(super) fn count_mut(&mut self, state: State) -> &mut u64 {
        match state {
            State::Available => &mut self.available,
            State::Leased => &mut self.leased,
            State::Delayed => &mut self.delayed,
            State::Gone => unreachable!("a message that is gone is in no queue"),
        }
    }

    /// Messages in the queue.
    pub(super) fn len(&self) -> u64 {
        self.available + self.leased + self.delayed
    }

    /// The oldest message.
    pub(super) fn first(&self) -> Option<SlotNo> {
        (self.first != NO_SLOT).then_some(self.first)
    }

    /// The newest message.
    pub(super) fn last(&self) -> Option<SlotNo> {
        (self.last != NO_SLOT).then_some(self.last)
    }

    pub(super) fn retention(&self) -> &Retention {
        &self.retention
    }

    /// Whether the queue has an age, byte or message limit.
    pub(super) fn drops_excess(&self) -> bool {
        self.drops_excess
    }

    /// Sets the limits; `dead_letter` is the number of the queue that `retention` names.
    pub(super) fn set_retention(&mut self, retention: Retention, dead_letter: Option<u32>) {
        let Retention { max_age_millis, max_bytes, max_messages, .. } = retention;
        self.drops_excess = max_age_millis.or(max_bytes).or(max_messages).is_some();
        self.retention = retention;
        self.dead_letter = dead_letter;
    }

    /// Appends a message that was just sent to this queue, which is number `queue`.
    #[inline]
    pub(super) fn push(&mut self, messages: &mut Messages, number: SlotNo, queue: u32, len: u32) {
        messages.begin_waiting(number, Wait::sent(queue, len, self.last));
        self.count_fresh(messages, number, len);
        self.note_eldest(messages, number);
        self.append(messages, number);
    }

    /// Appends a dead letter that was just assigned to this queue.
    pub(super) fn push_letter(&mut self, messages: &mut Messages, number: SlotNo) {
        self.has_letters = true;
        let wait = &mut messages[number];
        (wait.previous, wait.next) = (self.last, NO_SLOT);
        self.past_window += u64::from(!wait.is_remembered());
        let len = wait.len;
        self.count_fresh(messages, number, len);
        self.note_eldest(messages, number);
        self.append(messages, number);
    }

    /// Hands over what may be large of a queue that is not used any more.
    pub(super) fn discard(self, garbage: &mut Garbage) {
        self.fresh.discard(garbage);
        self.eldest.discard(garbage);
        garbage.add(self.returned);
        garbage.add(self.aging);
        garbage.add(self.milestones);
        self.groups.into_iter().for_each(|groups| groups.discard(garbage));
    }

    #[inline]
    fn note_eldest(&mut self, messages: &Messages, number: SlotNo) {
        if self.groups.is_none() {
            self.eldest.on_enter(messages, number);
        }
    }

    fn note_aging(&mut self, messages: &Messages, number: SlotNo) {
        if self.groups.is_none() {
            self.aging.insert(messages.birth(number), number);
        }
    }

    #[inline]
    fn count_fresh(&mut self, messages: &Messages, number: SlotNo, len: u32) {
        self.fresh.on_enter(messages, number);
        self.available += 1;
        self.bytes += u64::from(len);
    }

    /// Appends a message of a snapshot, whatever its state. To be called for all messages of the
    /// queue in their order, beginning with a `sent_total` that does not count them, so that the
    /// milestones are where they would be had the messages before them been sent and gone.
    ///
    /// Returns false if the message's state does not fit its deliveries.
    pub(super) fn push_restored(&mut self, messages: &mut Messages, number: SlotNo) -> bool {
        messages[number].previous = self.last;
        let slot = &messages[number];
        let state = slot.state();
        if state == State::Gone || state == State::Leased && slot.is_fresh() {
            return false;
        }
        if slot.is_fresh() && state == State::Available {
            self.count_fresh(messages, number, slot.len);
            match messages.is_reborn(number) {
                true => self.note_aging(messages, number),
                false => self.note_eldest(messages, number),
            }
        } else {
            if state == State::Available {
                self.put_back(messages, number);
                self.bytes += u64::from(slot.len);
            }
            *self.count_mut(state) += 1;
        }
        self.past_window += u64::from(!slot.is_remembered());
        self.append(messages, number);
        true
    }

    /// Links a message at the end of the list. Its `previous` must already be set.
    #[inline]
    fn append(&mut self, messages: &mut Messages, number: SlotNo) {
        match self.last {
            NO_SLOT => self.first = number,
            last => messages[last].next = number,
        }
        self.last = number;
        let is_due = core::mem::take(&mut self.is_milestone_due);
        if is_due || self.sent_total.is_multiple_of(MILESTONE_EVERY) {
            self.add_milestone(messages, number);
        }
        self.sent_total += 1;
    }

    /// Empties the queue, and appends its former last messages `kept` again. The others keep their links.
    pub(super) fn keep_only(
        &mut self,
        messages: &mut Messages,
        kept: &[SlotNo],
        garbage: &mut Garbage,
    ) {
        use core::mem::take;
        garbage.add(take(&mut self.aging));
        garbage.add(take(&mut self.returned));
        garbage.add(take(&mut self.milestones));
        take(&mut self.fresh).discard(garbage);
        take(&mut self.eldest).discard(garbage);
        if let Some(groups) = &mut self.groups {
            take(&mut **groups).discard(garbage);
        }
        let has_letters = self.has_letters && !kept.is_empty();
        let _ = self.detach_all();
        self.has_letters = has_letters;
        self.sent_total -= kept.len() as u64;
        for &number in kept {
            messages.work.charge(1);
            messages[number].next = NO_SLOT;
            messages[number].set_milestone(false);
            assert!(self.push_restored(messages, number), "the message was in the queue");
            if let Some(groups) = &mut self.groups
                && groups.add_with_turn(messages, number)
            {
                self.aging.insert(messages.birth(number), number);
            }
        }
    }

    /// Empties the queue. The returned closure unlinks and yields the former messages one by one.
    pub(super) fn detach_all(&mut self) -> impl FnMut(&mut Messages) -> Option<SlotNo> + use<> {
        let mut next = core::mem::replace(&mut self.first, NO_SLOT);
        (self.last, self.fresh, self.eldest) = (NO_SLOT, Cursor::default(), Cursor::default());
        self.past_window = 0;
        self.aging.clear();
        self.returned.clear();
        self.milestones.clear();
        self.is_milestone_due = false;
        self.has_letters = false;
        (self.available, self.leased, self.delayed, self.bytes) = (0, 0, 0, 0);
        move |messages| {
            let number = (next != NO_SLOT).then_some(next)?;
            let slot = &mut messages[number];
            next = core::mem::replace(&mut slot.next, NO_SLOT);
            slot.previous = NO_SLOT;
            Some(number)
        }
    }

    /// The oldest available message.
    #[inline]
    pub(super) fn first_available(&self) -> Option<SlotNo> {
        let returned = self.returned.first_key_value().map(|(_, number)| *number);
        returned.or(self.fresh.at())
    }

    /// The available messages after a place, in order.
    pub(super) fn available_after<'a>(
        &'a self,
        messages: &'a Messages,
        after: Option<Position>,
    ) -> impl Iterator<Item = SlotNo> {
        let from = move |number: SlotNo| {
            messages.work.charge(1);
            if number == NO_SLOT || Available::has(messages, number) {
                return (number != NO_SLOT).then_some(number);
            }
            let place = messages.place(number);
            let returned = self.returned.range((Bound::Excluded(place), Bound::Unbounded)).next();
            returned.map(|(_, it)| *it).or_else(|| self.fresh.start_after(messages, place))
        };
        let first = self.after(messages, after).next().and_then(from);
        core::iter::successors(first, move |number| from(messages[*number].next))
    }

    /// Hides an available message from receives; it keeps its place.
    #[inline]
    pub(super) fn withhold(&mut self, messages: &Messages, number: SlotNo) {
        assert!(messages[number].state() == State::Available);
        if Some(number) == self.fresh.at()
            || self.returned.remove(&messages.place(number)).is_none()
        {
            self.fresh.on_leave(messages, number);
        }
        if self.groups.is_none() {
            if !self.aging.is_empty() {
                self.aging.remove(&messages.birth(number));
            }
            self.eldest.on_leave(messages, number);
        }
    }

    /// Of the messages that may be dropped for their age, the one whose age began first.
    pub(super) fn longest_waiting(&self, messages: &Messages) -> Option<(Birth, SlotNo)> {
        let in_order = self.eldest.at().map(|number| (messages.birth(number), number));
        let aging = self.aging.first_key_value().map(|(birth, number)| (*birth, *number));
        in_order.into_iter().chain(aging).min()
    }

    /// Checks that [`longest_waiting`](Self::longest_waiting) can rely on what it reads.
    pub(super) fn check_ages(&self, messages: &Messages) {
        let may_be_dropped = |number: &SlotNo| match self.groups {
            Some(_) => messages.extras(*number).turn != 0,
            None => messages[*number].state() == State::Available,
        };
        let all = self.after(messages, None).filter(may_be_dropped);
        let oldest = all.map(|number| (messages.birth(number), number)).min();
        assert!(oldest == self.longest_waiting(messages), "the_oldest_is_known");
        let is_current =
            |(birth, number)| may_be_dropped(number) && messages.birth(*number) == birth;
        assert!(
            self.aging.iter().map(|(birth, it)| (*birth, it)).all(is_current),
            "the_oldest_is_known"
        );
    }

    /// Shows a withheld message to receives again.
    pub(super) fn put_back(&mut self, messages: &Messages, number: SlotNo) {
        let place = messages.place(number);
        if self.fresh.is_before(messages, place) {
            self.fresh.on_enter(messages, number);
        } else {
            self.returned.insert(place, number);
        }
        if self.eldest.is_before(messages, place) && !messages.is_reborn(number) {
            self.eldest.on_enter(messages, number);
        }
        self.note_aging(messages, number);
    }

    /// Unlinks a message that has left this queue; `wait` is its last record here.
    // For the reason given at `Queues::remove_withheld`.
    #[inline(always)]
    pub(super) fn unlink(&mut self, messages: &mut Messages, number: SlotNo, wait: &Wait) {
        match wait.state() {
            State::Available => {
                self.available -= 1;
                self.bytes -= u64::from(wait.len);
            }
            state => *self.count_mut(state) -= 1,
        }
        self.past_window -= u64::from(!wait.is_remembered());
        if wait.is_milestone() {
            self.move_milestone(messages, number, wait);
        }
        match wait.previous {
            NO_SLOT => self.first = wait.next,
            previous => messages[previous].next = wait.next,
        }
        match wait.next {
            NO_SLOT => self.last = wait.previous,
            next => messages[next].previous = wait.previous,
        }
    }

    fn add_milestone(&mut self, messages: &mut Messages, number: SlotNo) {
        messages[number].set_milestone(true);
        self.milestones.insert(messages.place(number), number);
    }

    /// Makes the successor of a removed milestone a milestone, unless the removed one was first or directly followed
    /// another. So the gaps between milestones never grow.
    #[cold]
    fn move_milestone(&mut self, messages: &mut Messages, number: SlotNo, wait: &Wait) {
        self.milestones.remove(&messages.place_of(number, wait));
        let is_needed = wait.previous != NO_SLOT && !messages[wait.previous].is_milestone();
        if !is_needed {
            return;
        }
        match wait.next {
            NO_SLOT => self.is_milestone_due = true,
            next => self.add_milestone(messages, next),
        }
    }

    /// The messages after a place, in order.
    pub(super) fn after<'a>(
        &self,
        messages: &'a Messages,
        after: Option<Position>,
    ) -> impl Iterator<Item = SlotNo> + use<'a> {
        let milestone = after.and_then(|after| self.milestones.range(..=after).next_back());
        let start = milestone.map_or(self.first, |(_, number)| *number);
        // The way from the milestone.
        messages.work.allow(if after.is_some() { MILESTONE_EVERY } else { 0 });
        let walk = core::iter::successors((start != NO_SLOT).then_some(start), |number| {
            messages.work.charge(1);
            let next = messages[*number].next;
            (next != NO_SLOT).then_some(next)
        });
        walk.skip_while(move |number| Some(messages.place(*number)) <= after)
    }

    /// Whether the messages that were never delivered are available and last, as they are without delays and groups.
    pub(super) fn ends_with_the_fresh(&self, messages: &Messages) -> bool {
        let waits = self.after(messages, None).map(|number| &messages[number]);
        let mut end = waits.skip_while(|wait| !wait.is_fresh());
        end.all(|wait| wait.is_fresh() && wait.state() == State::Available)
    }

    /// Checks this queue's part of the invariants and returns how many of its messages are past their window.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub(super) fn check_invariants(&self, messages: &Messages, queue: u32) -> u64 {
        let (mut counts, mut bytes, mut past_window) = ([0; 3], 0, 0);
        let (mut before, mut fresh, mut since_milestone) = (NO_SLOT, NO_SLOT, 0);
        let mut arrived = None;
        // Both maps are in queue order, so each message is either a map's next item or absent from it.
        let returned = self.returned.iter().map(|(place, number)| (*place, *number));
        let (mut returned, mut milestones) =
            (returned.peekable(), self.milestones.keys().copied().peekable());
        for number in self.after(messages, None) {
            let slot = &messages[number];
            assert!(slot.queue == queue, "message_in_its_own_queue");
            assert!(slot.previous == before, "list_links_agree");
            let (place, arrival) = (messages.place(number), messages.arrival(number));
            let in_order = arrived.is_none_or(|(before, at)| before < place && at <= arrival);
            assert!(in_order, "queue_in_order_of_arrival");
            assert!(!slot.is_letter() || self.has_letters, "dead_letters_are_expected");
            match slot.state() {
                State::Available => {
                    counts[0] += 1;
                    bytes += u64::from(slot.len);
                }
                State::Leased => counts[1] += 1,
                State::Delayed => counts[2] += 1,
                State::Gone => panic!("gone_message_in_no_queue"),
            }
            if Some(number) == self.fresh.at() && slot.state() == State::Available {
                fresh = number;
            }
            assert!(!slot.is_fresh() || slot.state() != State::Leased, "a_lease_is_a_delivery");
            let is_returned = fresh == NO_SLOT && slot.state() == State::Available;
            let in_returned = returned.next_if_eq(&(place, number)).is_some();
            assert!(is_returned == in_returned, "returned_is_available_before_the_cursor");
            let in_milestones = milestones.next_if_eq(&place).is_some();
            assert!(slot.is_milestone() == in_milestones, "milestones_are_in_the_list");
            since_milestone = if in_milestones { 0 } else { since_milestone + 1 };
            assert!(since_milestone < MILESTONE_EVERY, "milestones_are_close");
            past_window += u64::from(!slot.is_remembered());
            (before, arrived) = (number, Some((place, arrival)));
        }
        assert!(before == self.last, "list_links_agree");
        self.fresh.check(messages, self.after(messages, None));
        self.eldest.check(messages, self.after(messages, None));
        assert!(past_window == self.past_window, "counts_agree");
        assert!(returned.next().is_none(), "returned_is_available_before_the_cursor");
        assert!(counts == [self.available, self.leased, self.delayed], "counts_agree");
        assert!(bytes == self.bytes, "counts_agree");
        assert!(milestones.next().is_none(), "milestones_are_in_the_list");
        past_window
    }
}
