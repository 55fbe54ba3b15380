//! Purges: a queue lets go of millions of messages in one step, and later turns free them.
//!
//! Owns the *detached* messages. They are gone for every reply, snapshot and digest, but still have their slots, holds
//! and places in the tables. So members may free them at different times, and no level or format knows of them. Whoever
//! finds a slot through a table asks [`Queues::is_detached`].
//!
//! A detached message keeps the number of its line, which stays as a tombstone if need be. Places only grow within a
//! line, so the last detached place tells its detached messages from later ones.
//! Next: `as_of` for a purge up to an entry, `garbage` for the indexes of the purged queue.

use super::machine::Queues;
use super::messages::{At, NO_SLOT, SlotNo, State, Wait};
use crate::hlc::Hlc;
use crate::ids::Position;
use crate::limits::bounds::{EXPIRIES_PER_ADVANCE_MAX, FREED_PER_STEP_MAX};
use alloc::vec::Vec;

/// A message is in at most this many indexes of its queue, and dropping an item of one is as much cheaper.
const GARBAGE_PER_MESSAGE: usize = 4;

/// The detached messages of all queues, linked as they were in their queues.
#[derive(Debug)]
pub(super) struct Detached {
    first: SlotNo,
    last: SlotNo,
    /// Those whose ids are not remembered: their slots stand for nothing.
    pub(super) past_window: u64,
    /// Whether there may be dead letters among them, which hold references to lines.
    has_letters: bool,
}

impl Default for Detached {
    fn default() -> Self {
        Self { first: NO_SLOT, last: NO_SLOT, past_window: 0, has_letters: false }
    }
}

impl Detached {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.first == NO_SLOT
    }
}

/// The detached messages of one line.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Purged {
    pub(super) count: u64,
    place_last: Position,
}

impl Queues {
    /// Removes all messages of a queue and ends its keys. Returns the number of messages.
    pub(super) fn purge(&mut self, queue: &str) -> u64 {
        let Some(line) = self.find_line(queue) else { return 0 };
        self.end_keys(line);
        let room = self.lines[line as usize].room;
        self.empty_line(line) + room.map_or(0, |room| self.empty_line(room))
    }

    pub(super) fn empty_line(&mut self, line: u32) -> u64 {
        self.detach(line, &[])
    }

    /// Detaches the messages of a line except for its last ones, `kept`. Returns how many.
    pub(super) fn detach(&mut self, number: u32, kept: &[SlotNo]) -> u64 {
        let Self { messages, lines, detached, garbage, .. } = self;
        let line = &mut lines[number as usize];
        let (Some(first), Some(last)) = (line.first(), line.last()) else { return 0 };
        let last = kept.first().map_or(last, |kept| messages[*kept].previous);
        let (count, past_window) = (line.len() - kept.len() as u64, line.past_window);
        detached.has_letters |= line.has_letters;
        line.keep_only(messages, kept, garbage);
        line.purged = Purged { count: line.purged.count + count, place_last: messages.place(last) };
        detached.past_window += past_window - line.past_window;
        (messages[first].previous, messages[last].next) = (detached.last, NO_SLOT);
        match detached.last {
            NO_SLOT => detached.first = first,
            before => messages[before].next = first,
        }
        detached.last = last;
        self.message_count -= count;
        self.accounts.mark(number);
        self.free_detached(FREED_PER_STEP_MAX.cap(usize::try_from(count).unwrap_or(usize::MAX)));
        count
    }

    /// Whether a message whose state is not `Gone` is gone all the same.
    #[inline]
    pub(super) fn is_detached(&self, number: SlotNo) -> bool {
        !self.detached.is_empty() && {
            let Purged { count, place_last } =
                self.lines[self.messages[number].queue as usize].purged;
            count > 0 && self.messages.place(number) <= place_last
        }
    }

    /// The record of a message that is in a queue.
    #[inline]
    pub(super) fn queued(&self, number: SlotNo) -> Option<&Wait> {
        self.messages.wait_at(At::Now, number).filter(|_| !self.is_detached(number))
    }

    /// Whether a message whose state is not `Gone` is in this line.
    #[inline]
    pub(super) fn is_in(&self, number: SlotNo, line: Option<u32>) -> bool {
        Some(self.messages[number].queue) == line && !self.is_detached(number)
    }

    /// Whether a slot stands for nothing: its message is detached and its id is not remembered.
    pub(super) fn is_void(&self, number: SlotNo) -> bool {
        let wait = self.messages.wait_at(At::Now, number);
        wait.is_some_and(|wait| !wait.is_remembered() && self.is_detached(number))
    }

    /// Frees up to `max` detached messages, and the garbage of as many.
    pub(super) fn free_detached(&mut self, max: usize) {
        let mut freed = 0;
        while freed < max && !self.detached.is_empty() {
            self.free_message(self.detached.first);
            freed += 1;
        }
        let dropped = self.garbage.drop_some(max.saturating_mul(GARBAGE_PER_MESSAGE));
        self.messages.work.charge(dropped.div_ceil(GARBAGE_PER_MESSAGE) as u64);
        let ration = FREED_PER_STEP_MAX.get();
        self.messages
            .work
            .allow(freed.max(dropped.div_ceil(GARBAGE_PER_MESSAGE)).min(ration) as u64);
    }

    /// Frees a detached message.
    pub(super) fn free_message(&mut self, number: SlotNo) {
        if self.messages[number].state() != State::Available {
            self.end_hold(number);
        }
        let (wait, _) = self.messages.on_gone(number);
        match wait.previous {
            NO_SLOT => self.detached.first = wait.next,
            previous => self.messages[previous].next = wait.next,
        }
        match wait.next {
            NO_SLOT => self.detached.last = wait.previous,
            next => self.messages[next].previous = wait.previous,
        }
        self.detached.past_window -= u64::from(!wait.is_remembered());
        self.detached.has_letters &= !self.detached.is_empty();
        self.release_slot(number, &wait);
        self.lines[wait.queue as usize].purged.count -= 1;
        self.note_if_unneeded(wait.queue);
    }

    /// Frees a slice of the detached messages that the entry at `log_time` would take for queued ones: those whose holds
    /// would use up its expiries, and dead letters that would keep an unused queue. Returns whether none is left.
    pub(super) fn free_obstacles(&mut self, log_time: Hlc) -> bool {
        if self.detached.is_empty() {
            return true;
        }
        let (ration, expiries) = (FREED_PER_STEP_MAX.get(), EXPIRIES_PER_ADVANCE_MAX.get());
        let (mut queued, mut found) = (0, Vec::new());
        for hold in self.leases.due(log_time) {
            match self.is_detached(hold.slot) {
                true => found.push(hold.slot),
                false => queued += 1,
            }
            if queued == expiries || found.len() == ration {
                break;
            }
        }
        self.messages
            .work
            .charge_rationed((queued + found.len()) as u64, (expiries + ration) as u64);
        found.iter().for_each(|number| self.free_message(*number));
        let may_keep_queue = self.detached.has_letters && self.is_ending_referenced(log_time);
        if may_keep_queue {
            self.free_detached(ration);
        }
        self.free_tombstones();
        found.len() < ration && !may_keep_queue
    }

    /// All detached messages. Slow.
    pub(super) fn all_detached(&self) -> impl Iterator<Item = SlotNo> {
        let some = |number: SlotNo| (number != NO_SLOT).then_some(number);
        core::iter::successors(some(self.detached.first), move |it| some(self.messages[*it].next))
    }

    /// The lines in the order of their names, without the tombstones that only detached messages need. Slow.
    pub(super) fn needed_lines(&self) -> Vec<u32> {
        let mut references: Vec<u64> = self.lines.iter().map(|line| line.references).collect();
        for letter in self.all_detached().filter_map(|it| self.messages.letter_at(At::Now, it)) {
            let lines = letter.source().into_iter().chain(letter.sent_to());
            lines.for_each(|line| references[line as usize] -= 1);
        }
        let is_needed = |line: &u32| {
            references[*line as usize] > 0 || !self.lines[*line as usize].life.is_deleted
        };
        self.lines_by_name.values().copied().filter(is_needed).collect()
    }

    /// Checks the list of detached messages. Returns how many of them have a hold.
    pub(super) fn check_detached(&self) -> u64 {
        let mut counts = alloc::vec![0; self.lines.len()];
        let (mut before, mut held, mut past_window) = (NO_SLOT, 0, 0);
        for number in self.all_detached() {
            let wait = &self.messages[number];
            assert!(wait.previous == before, "list_links_agree");
            assert!(self.is_detached(number), "detached_messages_are_recognised");
            assert!(!wait.is_letter() || self.detached.has_letters, "dead_letters_are_expected");
            counts[wait.queue as usize] += 1;
            held += u64::from(wait.state() != State::Available);
            past_window += u64::from(!wait.is_remembered());
            before = number;
        }
        assert!(before == self.detached.last, "list_links_agree");
        assert!(past_window == self.detached.past_window, "counts_agree");
        for (line, count) in self.lines.iter().zip(counts) {
            assert!(line.purged.count == count, "counts_agree");
            let is_queued = line.first().is_none_or(|first| !self.is_detached(first));
            assert!(is_queued, "detached_messages_are_recognised");
        }
        held
    }
}
