//! Dead letters: messages that came back from their receivers too often.
//!
//! Owns what happens when a message returns from a receiver. After its last allowed delivery it moves to the end of the
//! dead-letter queue, or is dropped if there is none. It keeps its id, receipt, body, dedup key and the position that
//! names its leases. Only its place is new, and the new queue counts deliveries from zero.
//! Next: `line` for places, `retention` for the dead-letter queue's own limits.
//!
//! A place is a unique [`Position`]. For a sent message it is the position in the log. A nacked dead letter gets a
//! position within the nack command, which has more bytes than messages. A dead letter whose lease expired gets a
//! position past the end of the previous entry, because leases expire before an entry's commands run. So later arrivals
//! always have greater places.
//!
//! A message moves at most once per delivery, so a cycle of dead-letter queues is harmless.

use super::holds::Hold;
use super::machine::Queues;
use super::messages::{At, Letter, SlotNo};
use super::order::is_room;
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, LogIndex, Position};
use crate::limits;

/// An offset past the end of any entry's payload.
const BEHIND_ALL_BYTES: u32 = 1 << 31;

const _: () = assert!(limits::RECORD_PAYLOAD_BYTES_MAX < BEHIND_ALL_BYTES as usize);

/// The first place for messages whose lease has ended when the entry at `index` begins.
pub(super) fn place_before(index: LogIndex) -> Position {
    Position { index: LogIndex(index.0.saturating_sub(1)), offset: BEHIND_ALL_BYTES }
}

impl Queues {
    /// Notes that a hold has ended without an acknowledgement: if it was a lease, it may still be settled.
    pub(super) fn lapse(&mut self, hold: Hold) {
        if self.has_operations && hold.token != LeaseToken::ZERO {
            self.messages.set_lapsed(hold.slot, hold.token);
        }
    }

    /// Ends a delivery: the message becomes available again, or a dead letter.
    pub(super) fn end_delivery(&mut self, now: Hlc, number: SlotNo) {
        if self.is_spent(number) {
            self.give_up(now, number);
        } else {
            self.make_available(number);
        }
    }

    /// Whether a message has reached its queue's delivery limit.
    pub(super) fn is_spent(&self, number: SlotNo) -> bool {
        let wait = &self.messages[number];
        let max = self.lines[wait.queue as usize].retention().max_deliveries;
        max.is_some_and(|max| wait.attempts() >= max)
    }

    fn give_up(&mut self, now: Hlc, number: SlotNo) {
        let wait = self.messages[number].clone();
        let line = &mut self.lines[wait.queue as usize];
        let Some(dead_letter) = line.dead_letter else {
            line.dropped_total += 1;
            self.remove_withheld(number);
            return;
        };
        line.dead_lettered_total += 1;
        let is_room = is_room(&line.name);
        // A message from a waiting room was never delivered, and now enters the queue that it was sent to.
        let (deliveries, sent_to) = match is_room {
            true => (0, Some(dead_letter)),
            false => (self.messages.deliveries(number), self.sent_to(number, &wait)),
        };
        let source = (self.has_calls && !is_room).then_some(wait.queue);
        self.revive(dead_letter);
        let letter = Letter::new(self.place_next, deliveries, now, sent_to).failed_in(source);
        self.move_withheld(number, dead_letter, letter);
    }

    /// The other queue in which a message last failed. For a dead letter from before level 8, the one it was sent to.
    pub(super) fn source(&self, number: SlotNo) -> Option<u32> {
        let letter = self.messages.letter_at(At::Now, number)?;
        let source = letter.source().or(letter.sent_to().filter(|_| letter.deliveries > 0));
        source.filter(|source| *source != self.messages[number].queue)
    }

    /// Moves a message that is hidden from receives and has no hold to the end of the queue `to`.
    /// The `letter` has the next place.
    pub(super) fn move_withheld(&mut self, number: SlotNo, to: u32, letter: Letter) {
        self.leave_group(number);
        self.messages.forget_queue(number);
        let wait = self.messages[number].clone();
        self.lines[wait.queue as usize].unlink(&mut self.messages, number, &wait);
        self.accounts.mark(wait.queue);
        self.accounts.mark(to);
        self.place_next.offset += 1;
        self.unindex_letter(number, &wait);
        self.messages.become_letter(number, to, letter);
        self.index_letter(number);
        self.lines[to as usize].push_letter(&mut self.messages, number);
        self.update_group(to, number);
        self.wake(to);
        self.schedule_drop(to);
    }
}
